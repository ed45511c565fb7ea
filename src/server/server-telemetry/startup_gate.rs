//! Handles HTTP requests during startup, when the port is already open for peers. Probes report
//! that the node is starting, and S3 requests wait briefly.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::{Either, Full};
use iam::IncomingBody;
use server_http::listen::{Caller, Service};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::health::{HealthView, Phase, Probe, RaftMargin};
use crate::router::probe_response;

const NOT_INITIALIZED_BODY: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error>\
    <Code>XMinioServerNotInitialized</Code>\
    <Message>The server is starting. Please try again.</Message></Error>";

/// How long a client request waits for startup, which usually finishes sooner.
const STARTUP_WAIT: Duration = Duration::from_secs(5);
/// The same after a restart in place. It is below the read timeout of the common SDKs.
const RESTART_WAIT: Duration = Duration::from_secs(30);

/// Holds back requests until the real service is installed.
pub struct StartupGate<S> {
    service: Arc<OnceLock<S>>,
    open: watch::Sender<bool>,
    is_restart: bool,
}

impl<S> Clone for StartupGate<S> {
    fn clone(&self) -> Self {
        Self {
            service: Arc::clone(&self.service),
            open: self.open.clone(),
            is_restart: self.is_restart,
        }
    }
}

impl<S> StartupGate<S> {
    /// Creates a closed gate. After a restart in place, requests wait longer, and so do those to
    /// the admin API, so that clients see no error.
    pub fn new(is_restart: bool) -> Self {
        Self {
            service: Arc::default(),
            open: watch::Sender::new(false),
            is_restart,
        }
    }

    fn holds_back(&self, path: &str) -> bool {
        !path.starts_with("/minio/") || self.is_restart && path.starts_with("/minio/admin/")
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
            None => {
                starting_response(request.uri().path(), request.uri().query()).map(Either::Left)
            }
        }
    }
}

fn starting_response(path: &str, query: Option<&str>) -> Response<Full<Bytes>> {
    if let Some(probe) = Probe::parse(path, query) {
        return probe_response(
            probe,
            &HealthView {
                phase: Phase::Starting,
                sets: Vec::new(),
                raft_margin: RaftMargin::Spare,
                may_be_partitioned: false,
                blocker: None,
                default_classes: true,
            },
        );
    }
    let mut response = Response::new(Full::from(NOT_INITIALIZED_BODY));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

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
                starting_response(path, None).status().as_u16(),
                status,
                "{path}"
            );
        }
    }
}
