//! Serves share links. A link's token is a service account, whose policy decides what it can reach.

use admin_types::links::{LinkKind, SharedResource, split_token};
use admin_types::routes::DescribeOwnLink;
use auth::url_encode;
use http::StatusCode;

use crate::api_client::{ApiClient, ApiRequest, Credentials, read_document};
use crate::context::{RequestContext, accepts_html};
use crate::error::{Error, auth_result};
use crate::gateway;
use crate::response::{ConsoleResponse, redirect};

/// A valid share link.
pub(crate) struct Link {
    pub(crate) client: ApiClient,
    pub(crate) resource: SharedResource,
}

impl Link {
    /// Verifies a token. An access key that is not a link is rejected.
    pub(crate) async fn resolve(ctx: &RequestContext<'_>, token: &str) -> Result<Self, Error> {
        let result = Self::fetch(ctx, token).await;
        ctx.console.counters().record_link_use(auth_result(&result));
        result
    }

    async fn fetch(ctx: &RequestContext<'_>, token: &str) -> Result<Self, Error> {
        let unknown = || {
            let message = "This link has expired or was revoked. Ask its sender for a new one.";
            Error::new(StatusCode::NOT_FOUND, "NoSuchLink", message)
        };
        let (access_key, secret_key) = split_token(token).ok_or_else(unknown)?;
        let client = ctx.client(Some(Credentials::long_term(access_key, secret_key)));
        let request = ApiRequest::admin(&DescribeOwnLink)?;
        let fetch = async { read_document(client.send(request).await?).await };
        let document = fetch.await.map_err(|error| {
            if error.status.is_client_error() {
                unknown()
            } else {
                error
            }
        })?;
        let resource = serde_json::from_slice(&document).map_err(Error::internal)?;
        Ok(Self { client, resource })
    }
}

/// Downloads a shared object. Other links open a page.
pub(crate) async fn open(ctx: &RequestContext<'_>, token: &str) -> Result<ConsoleResponse, Error> {
    let result = match Link::resolve(ctx, token).await {
        Ok(Link { client, resource }) if resource.target.kind == LinkKind::Object => {
            let target = resource.target;
            let version = target.version_id.as_deref();
            gateway::download(ctx, &client, &target.bucket, &target.key, version).await
        }
        Ok(_) => Ok(redirect(&page_url("../", token))),
        Err(error) => Err(error),
    };
    explain_failure(ctx, token, "../", result)
}

/// Sends a browser whose download has failed to the link's page, which explains the error.
///
/// `root` is the console's URL, relative to that of the request.
pub(crate) fn explain_failure(
    ctx: &RequestContext<'_>,
    token: &str,
    root: &str,
    result: Result<ConsoleResponse, Error>,
) -> Result<ConsoleResponse, Error> {
    let status = match &result {
        Ok(response) => response.status(),
        Err(error) => error.status,
    };
    // A browser that resumes a download handles these itself.
    let is_resumed = matches!(status.as_u16(), 412 | 416);
    if status.as_u16() < 400 || is_resumed || !accepts_html(&ctx.head.headers) {
        return result;
    }
    let page = page_url(root, token);
    Ok(redirect(&format!("{page}&failed={}", status.as_u16())))
}

fn page_url(root: &str, token: &str) -> String {
    format!("{root}#/shared?token={}", url_encode(token))
}
