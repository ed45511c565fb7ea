//! What the console changes on the S3 port.

use futures_util::FutureExt;
use http::header::{AUTHORIZATION, CONTENT_SECURITY_POLICY, LOCATION};
use http::{HeaderValue, Request, Response, StatusCode};
use iam::{IncomingBody, RequestInfo};
use server_config::ConsoleConfig;
use server_http::listen::{Caller, Service};

use crate::context::{accepts_html, url_of_port};

/// Redirects browsers from the root of the S3 API to the console, and sandboxes S3 responses if the
/// two may share an origin.
pub struct BrowserSupport<S> {
    inner: S,
    config: ConsoleConfig,
    console_port: Option<u16>,
}

impl<S> BrowserSupport<S> {
    /// Wraps the service of the S3 port. `console_port` is `None` if the console is off.
    pub fn new(inner: S, config: ConsoleConfig, console_port: Option<u16>) -> Self {
        Self {
            inner,
            config,
            console_port,
        }
    }

    /// Returns the console's URL if the request is an anonymous navigation to `/`.
    fn redirect_target(
        &self,
        request: &Request<IncomingBody>,
        caller: Caller,
    ) -> Option<HeaderValue> {
        let port = self
            .console_port
            .filter(|_| self.config.redirects_browsers)?;
        let uri = request.uri();
        let headers = request.headers();
        let is_root = uri.path() == "/" && uri.query().is_none();
        if !is_root || !accepts_html(headers) || headers.contains_key(AUTHORIZATION) {
            return None;
        }
        let configured = self.config.public_url.as_ref().map(ToString::to_string);
        configured
            .or_else(|| url_of_port(headers, caller.scheme, port))?
            .parse()
            .ok()
    }
}

impl<S: Service> Service for BrowserSupport<S> {
    type Body = S::Body;

    fn call(
        &self,
        request: Request<IncomingBody>,
        caller: Caller,
    ) -> impl Future<Output = Response<S::Body>> + Send {
        let target = self.redirect_target(&request, caller);
        self.inner.call(request, caller).map(move |mut response| {
            // The root of a virtual-hosted bucket is a different operation.
            if let Some(target) = target
                && let Some(info) = response.extensions().get::<RequestInfo>()
                && info.operation == Some("ListBuckets")
            {
                *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
                response.headers_mut().insert(LOCATION, target);
            }
            if self.config.sub_path().is_some() {
                let sandbox = HeaderValue::from_static("sandbox");
                response
                    .headers_mut()
                    .insert(CONTENT_SECURITY_POLICY, sandbox);
            }
            response
        })
    }
}
