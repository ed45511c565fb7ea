//! Forwards the page's S3 and admin calls. Only listed headers pass, in both directions.

use auth::url_decode;
use http::header::CACHE_CONTROL;
use http::{HeaderMap, Method};
use iam::IncomingBody;
use sts::encode_form;

use crate::api_client::{ApiClient, ApiRequest, Credentials, request_info};
use crate::context::RequestContext;
use crate::error::Error;
use crate::objects::{Disposition, set_content_headers};
use crate::response::ConsoleResponse;
use crate::session::{Session, SignInMethod, throttle_password};

/// Carries the percent-encoded password for an operation that a session may not perform.
const PASSWORD_HEADER: &str = "x-sarsen-password";
/// Carries the `Cache-Control` to store. Browsers add their own to conditional requests.
const CACHE_CONTROL_HEADER: &str = "x-sarsen-cache-control";
/// Name prefixes of the forwarded request headers. Signing replaces those of the signature.
const REQUEST_HEADERS: [&str; 7] = [
    "content-",
    "expires",
    "if-",
    "range",
    "x-amz-",
    "x-minio-force-delete",
    "x-sarsen-if-",
];
/// Name prefixes of the forwarded response headers.
const RESPONSE_HEADERS: [&str; 12] = [
    "accept-ranges",
    "connection",
    "content-",
    "etag",
    "expires",
    "last-modified",
    "retry-after",
    "x-amz-",
    "x-minio-",
    s3_types::REVISION,
    s3_types::WARNING_HEADER,
    s3_types::WEBSITE_URL_HEADER,
];

/// Forwards an S3 call. The bucket and key are in the query, because browsers normalize paths.
pub(crate) async fn forward_s3(
    ctx: &RequestContext<'_>,
    client: &ApiClient,
    body: IncomingBody,
) -> Result<ConsoleResponse, Error> {
    let query = ctx
        .query
        .pairs()
        .filter(|(name, _)| !matches!(*name, "bucket" | "key"));
    let query: Vec<_> = query.collect();
    // An empty key must not turn an object operation into one on its bucket.
    let key = ctx
        .query
        .value("key")
        .map(|_| ctx.required("key"))
        .transpose()?;
    let request = match (ctx.query.value("bucket"), key) {
        (None, None) if ctx.head.method == Method::GET => ApiRequest {
            path: "/".to_owned(),
            query: encode_form(&query),
            ..ApiRequest::default()
        },
        _ => ApiRequest::s3(ctx.required("bucket")?, key.unwrap_or_default(), &query)?,
    };
    let request = ApiRequest { body, ..request };
    forward(
        ctx,
        client,
        request,
        key.unwrap_or_default(),
        Disposition::Attachment,
    )
    .await
}

/// Serves an object to a link, image, media element or frame.
pub(crate) async fn download(
    ctx: &RequestContext<'_>,
    client: &ApiClient,
    bucket: &str,
    key: &str,
    version: Option<&str>,
) -> Result<ConsoleResponse, Error> {
    let request = ApiRequest::s3(bucket, key, version.map(|id| ("versionId", id)).as_slice())?;
    let disposition = match ctx.query.value("inline") {
        Some(_) => Disposition::InlineIfSafe,
        None => Disposition::Attachment,
    };
    forward(ctx, client, request, key, disposition).await
}

/// Forwards a call to `path` in the admin or KMS API.
pub(crate) async fn forward_admin(
    ctx: &RequestContext<'_>,
    path: String,
    body: IncomingBody,
) -> Result<ConsoleResponse, Error> {
    let session = Session::from_request(ctx)?;
    let request = ApiRequest {
        method: ctx.head.method.clone(),
        path,
        query: encode_form(&ctx.query.pairs().collect::<Vec<_>>()),
        headers: select_headers(&ctx.head.headers, &["content-", s3_types::IF_REVISION]),
        body,
    };
    let mut response = match ctx.head.headers.get(PASSWORD_HEADER) {
        None => ctx.client(Some(session.credentials)).send(request).await?,
        Some(_) if session.method != SignInMethod::Password => {
            return Err(Error::invalid(
                "This operation needs a local password. Sign in as root or as a local user.",
            ));
        }
        Some(password) => {
            let password = password.to_str().ok().and_then(url_decode);
            let password = password.ok_or_else(Error::invalid_credentials)?;
            let client = ctx.client(Some(Credentials::long_term(&session.user, &password)));
            throttle_password(ctx, &session.user, client.send(request)).await?
        }
    };
    *response.headers_mut() = select_headers(response.headers(), &RESPONSE_HEADERS);
    Ok(response)
}

/// Sends an S3 request with the browser's method and headers.
async fn forward(
    ctx: &RequestContext<'_>,
    client: &ApiClient,
    mut request: ApiRequest,
    key: &str,
    disposition: Disposition,
) -> Result<ConsoleResponse, Error> {
    request.method = ctx.head.method.clone();
    request.headers = select_headers(&ctx.head.headers, &REQUEST_HEADERS);
    if let Some(value) = ctx.head.headers.get(CACHE_CONTROL_HEADER) {
        request.headers.insert(CACHE_CONTROL, value.clone());
    }
    let mut response = client.send(request).await?;
    let mut headers = select_headers(response.headers(), &RESPONSE_HEADERS);
    let operation = request_info(&response).and_then(|info| info.operation);
    if response.status().is_success() && matches!(operation, Some("GetObject" | "HeadObject")) {
        set_content_headers(&mut headers, response.headers(), key, disposition);
    }
    *response.headers_mut() = headers;
    Ok(response)
}

fn select_headers(headers: &HeaderMap, prefixes: &[&str]) -> HeaderMap {
    headers
        .iter()
        .filter(|(name, _)| {
            prefixes
                .iter()
                .any(|prefix| name.as_str().starts_with(prefix))
        })
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}
