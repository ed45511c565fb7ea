//! Routes the requests on the console port.

use futures_util::future::BoxFuture;
use http::header::{AUTHORIZATION, STRICT_TRANSPORT_SECURITY};
use http::request::Parts;
use http::{Method, Request, StatusCode};
use iam::IncomingBody;
use s3_types::{Query, S3Error};
use serde_json::json;
use server_http::listen::{Caller, Scheme, Service};
use server_http::proxies::resolve_caller;

use crate::api_client::ApiClient;
use crate::context::{Console, RequestContext, url_of_port};
use crate::error::Error;
use crate::links::{self, Link};
use crate::response::{
    ConsoleBody, ConsoleResponse, add_default_headers, bytes_response, json_response, redirect,
};
use crate::session::{self, Session};
use crate::{archive, assets, gateway, manual, oidc, website};

/// Proves that a request comes from the console's origin. Another origin would need a CORS
/// preflight to set it, and the console grants none.
const CSRF_HEADER: &str = "x-sarsen-console";

impl Service for Console {
    type Body = ConsoleBody;

    fn call(
        &self,
        request: Request<IncomingBody>,
        caller: Caller,
    ) -> impl Future<Output = ConsoleResponse> + Send {
        // Boxed so that the future is compiled in this crate and not again in the caller's.
        let response: BoxFuture<'_, ConsoleResponse> = Box::pin(async move {
            let (head, body) = request.into_parts();
            let caller = resolve_caller(&self.options.proxies, caller, &head.headers);
            let result = route(self, &head, body, caller).await;
            let mut response = result.unwrap_or_else(Error::into_response);
            add_default_headers(response.headers_mut());
            if caller.scheme == Scheme::Https
                && let Some(hsts) = self.backend.settings().hsts.clone()
            {
                response
                    .headers_mut()
                    .insert(STRICT_TRANSPORT_SECURITY, hsts);
            }
            let path = head.uri.path();
            let label = route_label(strip_sub_path(self, path).unwrap_or(path));
            self.counters().record_request(label, response.status());
            response
        });
        response
    }
}

async fn route(
    console: &Console,
    head: &Parts,
    body: IncomingBody,
    caller: Caller,
) -> Result<ConsoleResponse, Error> {
    let authorization = head.headers.get(AUTHORIZATION);
    if authorization.is_some_and(|value| value.as_bytes().starts_with(b"AWS")) {
        return Ok(reject_s3_client(console.options.s3_port));
    }
    let ctx = &RequestContext {
        console,
        head,
        query: Query::parse(head.uri.query().unwrap_or_default())?,
        caller,
    };
    let path = head.uri.path();
    let path = match strip_sub_path(console, path) {
        Some("") => return Ok(redirect(&format!("{path}/"))),
        rest => rest.unwrap_or(path),
    };
    let path = path.trim_start_matches('/');
    match path.split_once('/') {
        Some(("api", route)) => route_api(ctx, route, body).await,
        Some(("s", route)) => route_link(ctx, route, body).await,
        _ if !is_read(ctx) => Err(Error::not_found()),
        Some(("manual", page)) => manual::serve(ctx, page).await,
        _ if path == "manual" => Ok(redirect("manual/")),
        _ if path == oidc::CALLBACK_PATH => Ok(oidc::callback(ctx).await),
        _ => assets::serve(ctx, path).await,
    }
}

/// Removes the configured sub-path, unless a proxy has done so.
fn strip_sub_path<'a>(console: &Console, path: &'a str) -> Option<&'a str> {
    let rest = path.strip_prefix(console.options.config.sub_path()?)?;
    (rest.is_empty() || rest.starts_with('/')).then_some(rest)
}

/// Returns the value of the `route` label in metrics.
fn route_label(path: &str) -> &'static str {
    let mut segments = path.trim_start_matches('/').split('/');
    match (segments.next(), segments.next()) {
        (Some("api"), Some("s3")) => "s3",
        (Some("api"), Some("admin" | "kms")) => "admin",
        (Some("api"), Some("download")) => "download",
        (Some("api"), Some("zip")) => "zip",
        (Some("api"), Some("config" | "session" | "oidc")) | (Some(oidc::CALLBACK_PATH), None) => {
            "session"
        }
        (Some("s"), Some(_)) => "link",
        _ => "other",
    }
}

async fn route_api(
    ctx: &RequestContext<'_>,
    route: &str,
    body: IncomingBody,
) -> Result<ConsoleResponse, Error> {
    // Browsers send `SameSite` cookies from sibling domains and other ports, where websites may be.
    let site = ctx.head.headers.get("sec-fetch-site");
    if site.is_some_and(|site| site != "same-origin" && site != "none") {
        let message = "Another website sent this request. Open the console and try again there.";
        return Err(Error::new(
            StatusCode::FORBIDDEN,
            "CrossSiteRequest",
            message,
        ));
    }
    // Links and media elements cannot set headers.
    let is_download = is_read(ctx) && matches!(route, "download" | "zip");
    if !is_download && !ctx.head.headers.contains_key(CSRF_HEADER) {
        let message = "The request has no X-Sarsen-Console header. Check that proxies forward it.";
        return Err(Error::new(
            StatusCode::FORBIDDEN,
            "CrossSiteRequest",
            message,
        ));
    }
    for (prefix, api) in [("admin/", "/minio/admin/v3/"), ("kms/", "/minio/kms/v1/")] {
        if let Some(route) = route.strip_prefix(prefix) {
            return gateway::forward_admin(ctx, format!("{api}{route}"), body).await;
        }
    }
    match (&ctx.head.method, route) {
        (&Method::GET, "config") => Ok(describe_config(ctx)),
        (&Method::GET, "session") => Ok(Session::from_request(ctx)?.describe()),
        (&Method::POST, "session") => session::sign_in(ctx, body).await,
        (&Method::DELETE, "session") => Ok(session::sign_out(ctx).await),
        (&Method::POST, "oidc") => oidc::start(ctx, body).await,
        (&Method::GET, "website") => {
            let client = ctx.client(Some(Session::from_request(ctx)?.credentials));
            website::probe(ctx, &client).await
        }
        _ => {
            let client = ctx.client(Some(Session::from_request(ctx)?.credentials));
            route_objects(ctx, client, route, body).await
        }
    }
}

async fn route_link(
    ctx: &RequestContext<'_>,
    route: &str,
    body: IncomingBody,
) -> Result<ConsoleResponse, Error> {
    match route.split_once('/') {
        None if is_read(ctx) => links::open(ctx, route).await,
        None => Err(Error::not_found()),
        Some((token, route)) => {
            let result = match Link::resolve(ctx, token).await {
                Ok(link) if route == "info" && is_read(ctx) => {
                    Ok(json_response(&json!(link.resource)))
                }
                Ok(link) => route_objects(ctx, link.client, route, body).await,
                Err(error) => Err(error),
            };
            match route {
                "download" | "zip" => links::explain_failure(ctx, token, "../../", result),
                _ => result,
            }
        }
    }
}

/// Handles the routes that sessions and share links have in common.
async fn route_objects(
    ctx: &RequestContext<'_>,
    client: ApiClient,
    route: &str,
    body: IncomingBody,
) -> Result<ConsoleResponse, Error> {
    match route {
        "s3" => gateway::forward_s3(ctx, &client, body).await,
        "download" if is_read(ctx) => {
            gateway::download(
                ctx,
                &client,
                ctx.required("bucket")?,
                ctx.required("key")?,
                ctx.query.value("versionId"),
            )
            .await
        }
        "zip" if is_read(ctx) => archive::download(ctx, client).await,
        _ => Err(Error::not_found()),
    }
}

/// Builds the response for an S3 client that was configured with the console's port.
fn reject_s3_client(s3_port: u16) -> ConsoleResponse {
    let message = format!("This is the console port. Send S3 requests to the API port, {s3_port}.");
    let document = S3Error::invalid_request(message).to_xml("/", "", "");
    let mut response = bytes_response("application/xml", document.into());
    *response.status_mut() = StatusCode::BAD_REQUEST;
    response
}

fn is_read(ctx: &RequestContext<'_>) -> bool {
    matches!(ctx.head.method, Method::GET | Method::HEAD)
}

/// Returns what the page needs before sign-in. Any caller can read it.
fn describe_config(ctx: &RequestContext<'_>) -> ConsoleResponse {
    let options = &ctx.console.options;
    let settings = ctx.console.backend.settings();
    let providers = settings.oidc.iter().map(|provider| {
        let config = provider.config();
        let name = config.name.as_str();
        let default = if name.is_empty() { "SSO" } else { name };
        let label = config.code_flow.display_name.as_deref().unwrap_or(default);
        json!({"name": name, "displayName": label})
    });
    let server_url = match &options.config.server_url {
        Some(url) => Some(url.to_string().trim_end_matches('/').to_owned()),
        None => url_of_port(&ctx.head.headers, ctx.caller.scheme, options.s3_port),
    };
    json_response(&json!({
        "ldap": settings.has_ldap,
        "oidc": providers.collect::<Vec<_>>(),
        "consoleUrl": options.config.public_url.as_ref().map(ToString::to_string),
        "serverUrl": server_url,
        "region": settings.region,
    }))
}
