//! Handles HTTP requests during startup, when the port is already open for peers. Probes report
//! that the node is starting, and other requests wait briefly before they fail with the reason.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{Either, Full};
use iam::IncomingBody;
use server_http::listen::{Caller, Service};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::health::{HealthView, Probe};
use crate::log_buffer::LogBuffer;
use crate::router::probe_response;

const NOT_INITIALIZED_BODY: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error>\
    <Code>XMinioServerNotInitialized</Code>\
    <Message>The server is starting, and is {reason}. Please try again.</Message></Error>";
const STARTING_PAGE: &str = include_str!("starting.html");
/// The reason until the node has logged one.
const DEFAULT_REASON: &str = "opening its drives and the cluster state";

/// How long a client request waits for startup, which usually finishes sooner.
const STARTUP_WAIT: Duration = Duration::from_secs(5);
/// The same after a restart in place. It is below the read timeout of the common SDKs.
const RESTART_WAIT: Duration = Duration::from_secs(30);

/// Holds back requests until the real service is installed.
pub struct StartupGate<S> {
    service: Arc<OnceLock<S>>,
    open: watch::Sender<bool>,
    is_restart: bool,
    /// Provides the reason for the delay. `None` on a port that must not reveal the node's status.
    log: Option<Arc<LogBuffer>>,
}

impl<S> Clone for StartupGate<S> {
    fn clone(&self) -> Self {
        Self {
            service: Arc::clone(&self.service),
            open: self.open.clone(),
            is_restart: self.is_restart,
            log: self.log.clone(),
        }
    }
}

impl<S> StartupGate<S> {
    /// Creates a closed gate. After a restart in place, requests wait longer, and so do those to
    /// the admin API, so that clients see no error.
    pub fn new(is_restart: bool, log: &Arc<LogBuffer>) -> Self {
        Self {
            log: Some(Arc::clone(log)),
            ..Self::without_status(is_restart)
        }
    }

    /// Creates a closed gate that serves no health probes and gives no reason for the delay.
    pub fn without_status(is_restart: bool) -> Self {
        Self {
            service: Arc::default(),
            open: watch::Sender::new(false),
            is_restart,
            log: None,
        }
    }

    fn holds_back(&self, path: &str) -> bool {
        self.log.is_none()
            || !path.starts_with("/minio/")
            || self.is_restart && path.starts_with("/minio/admin/")
    }

    /// Installs `service` and releases the waiting requests.
    pub fn open(&self, service: S) {
        // Called once, at the end of startup.
        let _ = self.service.set(service);
        self.open.send_replace(true);
    }

    async fn wait_until_open(&self) -> Option<&S> {
        let mut open = self.open.subscribe();
        let wait = if self.is_restart {
            RESTART_WAIT
        } else {
            STARTUP_WAIT
        };
        let _ = timeout(wait, open.wait_for(|open| *open)).await;
        self.service.get()
    }
}

impl<S: Service> Service for StartupGate<S> {
    type Body = Either<Full<Bytes>, S::Body>;

    async fn call(&self, request: Request<IncomingBody>, caller: Caller) -> Response<Self::Body> {
        let service = match self.service.get() {
            None if !self.holds_back(request.uri().path()) => None,
            None => self.wait_until_open().await,
            service => service,
        };
        match service {
            Some(service) => service.call(request, caller).await.map(Either::Right),
            None if self.log.is_none() => {
                unavailable_response(&request, "not ready yet").map(Either::Left)
            }
            None => {
                let reason = self.log.as_ref().and_then(|log| log.wait_reason());
                starting_response(&request, reason.as_deref().unwrap_or(DEFAULT_REASON))
                    .map(Either::Left)
            }
        }
    }
}

/// Returns whether a browser is loading a page. Some SDKs accept HTML too, but sign their requests.
fn is_page_load<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    let accept = headers.get(ACCEPT).and_then(|value| value.to_str().ok());
    request.method() == Method::GET
        && accept.is_some_and(|types| types.contains("text/html"))
        && !headers.contains_key(AUTHORIZATION)
}

/// Returns the response of a node that is live but not ready. `reason` completes "This node is".
pub fn starting_response<B>(request: &Request<B>, reason: &str) -> Response<Full<Bytes>> {
    if let Some(probe) = Probe::parse(request.uri().path(), request.uri().query()) {
        return probe_response(probe, &HealthView::default(), None);
    }
    unavailable_response(request, reason)
}

fn unavailable_response<B>(request: &Request<B>, reason: &str) -> Response<Full<Bytes>> {
    let (template, content_type) = if is_page_load(request) {
        (STARTING_PAGE, "text/html; charset=utf-8")
    } else {
        (NOT_INITIALIZED_BODY, "application/xml")
    };
    let body = template.replace("{reason}", &quick_xml::escape::escape(reason));
    let mut response = Response::new(Full::from(body));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
    response
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test]
    async fn only_browsers_get_a_page_and_the_reason_is_escaped() {
        let browser = || Request::get("/").header(ACCEPT, "text/html,*/*");
        for (request, start) in [
            (browser(), "<!doctype"),
            (browser().header(AUTHORIZATION, "AWS4"), "<?xml"),
            (Request::get("/"), "<?xml"),
        ] {
            let response = starting_response(&request.body(()).unwrap(), "<b>");
            let body = response.collect().await.unwrap().to_bytes();
            let body = String::from_utf8_lossy(&body);
            assert!(
                body.starts_with(start) && body.contains("&lt;b&gt;"),
                "{body}"
            );
        }
    }

    #[test]
    fn starting_node_is_live_but_not_ready() {
        let table = [
            ("/minio/health/live", 200),
            ("/minio/health/ready", 503),
            ("/minio/health/cluster", 503),
            ("/bucket/key", 503),
        ];
        for (path, status) in table {
            assert_eq!(
                starting_response(&Request::get(path).body(()).unwrap(), "")
                    .status()
                    .as_u16(),
                status,
                "{path}"
            );
        }
    }
}
