//! The state of the console, and the context that its route handlers receive.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use http::header::{ACCEPT, HOST};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, Uri};
use http_body_util::{BodyExt, Limited};
use iam::IncomingBody;
use s3_types::Query;
use serde::de::DeserializeOwned;
use server_config::{ConsoleConfig, TrustedProxies};
use server_http::console_counters::ConsoleCounters;
use server_http::counters::Metrics;
use server_http::listen::{Caller, Scheme};
use sts::LoginThrottle;
use tokio::time::timeout;

use crate::api_client::{ApiClient, Credentials};
use crate::assets::AssetPack;
use crate::backend::Backend;
use crate::cookie::CookieJar;
use crate::error::Error;

/// Maximum size of a sign-in request, in bytes.
const JSON_LEN_MAX: usize = 32 << 10;
/// Timeout for receiving a sign-in request.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The startup configuration of a [`Console`].
pub struct ConsoleOptions {
    /// The console's flags and environment variables.
    pub config: ConsoleConfig,
    /// The proxies whose forwarding headers are accepted.
    pub proxies: TrustedProxies,
    /// The deployment ID, which distinguishes the cookies of deployments on one host.
    pub deployment: String,
    /// The port of this node's S3 API.
    pub s3_port: u16,
    /// The browser application.
    pub assets: AssetPack,
    /// The node's counters.
    pub metrics: Arc<Metrics>,
}

/// The HTTP service on the console port.
pub struct Console {
    pub(crate) options: ConsoleOptions,
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) throttle: LoginThrottle,
    /// Counts sign-ins from a random start, to give sessions different revoke types.
    pub(crate) sign_ins: AtomicU32,
}

impl Console {
    /// Creates the service.
    pub fn new(options: ConsoleOptions, backend: Arc<dyn Backend>) -> Self {
        Self {
            options,
            backend,
            throttle: LoginThrottle::default(),
            sign_ins: getrandom::u32().unwrap_or_default().into(),
        }
    }

    pub(crate) fn counters(&self) -> &ConsoleCounters {
        &self.options.metrics.console
    }
}

/// A browser request without its body.
pub(crate) struct RequestContext<'a> {
    pub(crate) console: &'a Console,
    pub(crate) head: &'a Parts,
    pub(crate) query: Query,
    /// The client, as trusted proxies report it.
    pub(crate) caller: Caller,
}

impl RequestContext<'_> {
    /// Returns a client that makes API calls on behalf of this request.
    pub(crate) fn client(&self, credentials: Option<Credentials>) -> ApiClient {
        ApiClient::new(&self.console.backend, self.head, self.caller, credentials)
    }

    pub(crate) fn cookies(&self) -> CookieJar<'_> {
        CookieJar {
            backend: &*self.console.backend,
            deployment: &self.console.options.deployment,
            headers: &self.head.headers,
            is_https: self.caller.scheme == Scheme::Https,
        }
    }

    /// Returns a query parameter that must be present and not empty.
    pub(crate) fn required(&self, name: &str) -> Result<&str, Error> {
        let value = self.query.value(name).filter(|value| !value.is_empty());
        value.ok_or_else(|| Error::invalid(format!("The parameter {name} is missing.")))
    }

    /// Returns the console's base URL, given the address of the page that is signing in.
    ///
    /// # Errors
    ///
    /// Fails on a sub-path that the server is not configured for. The page may then share its
    /// origin with objects that are not sandboxed.
    pub(crate) fn base_url(&self, page_url: &str) -> Result<String, Error> {
        let invalid = || Error::invalid("pageUrl must be the HTTP(S) URL of the console.");
        let text = page_url.split(['?', '#']).next().unwrap_or_default();
        let url: Uri = text.parse().map_err(|_| invalid())?;
        let (Some(scheme @ ("http" | "https")), Some(host)) = (url.scheme_str(), url.authority())
        else {
            return Err(invalid());
        };
        let (directory, _) = url.path().rsplit_once('/').unwrap_or_default();
        let base = format!("{scheme}://{host}{directory}/");
        if !directory.is_empty() && self.console.options.config.sub_path().is_none() {
            return Err(Error::invalid(format!(
                "The console is served from a sub-path that the server is not configured for. Set \
                 SARSEN_BROWSER_REDIRECT_URL={base} on every node and restart them."
            )));
        }
        Ok(base)
    }
}

/// Reads a small JSON body from a caller that may be unauthenticated.
pub(crate) async fn read_json<T: DeserializeOwned>(body: IncomingBody) -> Result<T, Error> {
    let read = timeout(BODY_TIMEOUT, Limited::new(body, JSON_LEN_MAX).collect()).await;
    let Ok(Ok(body)) = read else {
        return Err(Error::invalid(
            "The request body is incomplete or too large.",
        ));
    };
    // The parser's message is dropped because it may quote a password.
    serde_json::from_slice(&body.to_bytes())
        .map_err(|_| Error::invalid("The request body is not the expected JSON document."))
}

/// Returns whether a request is a browser's navigation to a page.
pub(crate) fn accepts_html(headers: &HeaderMap) -> bool {
    headers
        .get(ACCEPT)
        .is_some_and(|types| types.as_bytes().starts_with(b"text/html"))
}

/// Returns the URL of another port on the host that a request names, without a final slash.
pub(crate) fn url_of_port(headers: &HeaderMap, scheme: Scheme, port: u16) -> Option<String> {
    let authority = Authority::try_from(headers.get(HOST)?.as_bytes()).ok()?;
    let scheme = match scheme {
        Scheme::Http => "http",
        Scheme::Https => "https",
    };
    Some(format!("{scheme}://{}:{port}", authority.host()))
}
