//! The Prometheus endpoint of `mirror --monitoring-address`, with the metric names of `mc`.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::time::sleep;

use crate::error::Error;

const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Counters over all passes of a command.
#[derive(Default)]
pub(crate) struct TransferMetrics {
    /// Copies and removals that were attempted.
    pub(crate) operations: AtomicU64,
    pub(crate) failures: AtomicU64,
    pub(crate) copied_bytes: AtomicU64,
    /// Passes that ended with an error.
    pub(crate) restarts: AtomicU64,
}

impl TransferMetrics {
    /// Serves `/metrics` in the background on `HOST:PORT`, or on all interfaces for `:PORT`.
    pub(crate) async fn serve(self: Arc<Self>, address: &str) -> Result<(), Error> {
        let host = if address.starts_with(':') {
            "0.0.0.0"
        } else {
            ""
        };
        let listener = TcpListener::bind(format!("{host}{address}")).await;
        let listener = listener
            .map_err(|error| Error::Usage(format!("cannot listen on `{address}`: {error}")))?;
        tokio::spawn(async move {
            loop {
                let Ok((stream, _)) = listener.accept().await else {
                    sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                };
                let metrics = Arc::clone(&self);
                let service = service_fn(move |request: Request<Incoming>| {
                    ready(Ok::<_, Infallible>(metrics.respond(request.uri().path())))
                });
                // The timer enables hyper's timeout for idle connections.
                tokio::spawn(
                    http1::Builder::new()
                        .timer(TokioTimer::new())
                        .serve_connection(TokioIo::new(stream), service),
                );
            }
        });
        Ok(())
    }

    fn respond(&self, path: &str) -> Response<String> {
        let mut response = Response::new(String::new());
        if path != "/metrics" {
            *response.status_mut() = StatusCode::NOT_FOUND;
            return response;
        }
        response.headers_mut().insert(
            CONTENT_TYPE,
            HeaderValue::from_static("text/plain; version=0.0.4"),
        );
        for (name, counter) in [
            ("mc_mirror_total_s3ops", &self.operations),
            ("mc_mirror_failed_s3ops", &self.failures),
            ("mc_mirror_total_s3uploaded_bytes", &self.copied_bytes),
            ("mc_mirror_total_restarts", &self.restarts),
        ] {
            let value = counter.load(Relaxed);
            response
                .body_mut()
                .push_str(&format!("# TYPE {name} counter\n{name} {value}\n"));
        }
        response
    }
}
