//! Adapts the S3 handler to the HTTP server: request limits, freezing and load tracking.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use admission::{BucketRequest, Connection, Traffic};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use http_body::{Body, Frame, SizeHint};
use iam::{IncomingBody, OutcomeInBody};
use s3_api::{ResponseBody, S3Handler, S3HandlerConfig};
use s3_types::Domains;
use server_config::{Config, Limits};
use server_http::client_load::ClientLoadGuard;
use server_http::counters::Metrics;
use server_http::listen::{Caller, Service, abort_code, to_client_connection};
use server_telemetry::router::operation;
use tokio::sync::{mpsc, watch};

use crate::local_node::LocalNode;

/// By default, one concurrent request is allowed per this many bytes of memory, within the bounds
/// below. A request holds up to a quarter of it.
const MEMORY_PER_REQUEST: u64 = 8 << 20;
const REQUESTS_MIN: usize = 4;
/// The upper bound follows the number of cores, and counts at least `CORES_MIN` of them.
const REQUESTS_PER_CORE: usize = 64;
const CORES_MIN: usize = 8;
/// Under a bandwidth limit, a response is sent in pieces of this size, to keep the pauses short.
const PACED_PIECE_LEN: usize = 32 << 10;

/// Returns the default number of request slots for a process that may use `memory` bytes and
/// `cores` cores.
pub fn default_request_slots(memory: u64, cores: usize) -> usize {
    let slots = usize::try_from(memory / MEMORY_PER_REQUEST).unwrap_or(usize::MAX);
    slots.clamp(REQUESTS_MIN, cores.max(CORES_MIN) * REQUESTS_PER_CORE)
}

/// Connects an S3 handler to the components of a node. Its event streams are empty.
pub fn s3_handler_config(node: &Arc<LocalNode>, config: &Config) -> S3HandlerConfig {
    let weak = Arc::downgrade(node);
    S3HandlerConfig {
        store: Arc::clone(&node.store),
        cluster_state: Arc::clone(&node.cluster_state),
        iam: Arc::clone(&node.iam),
        keyring: Arc::clone(&node.keyring),
        replicator: Arc::clone(&node.replicator),
        encryption: config.keys.default_encryption.clone(),
        region: config.region.clone(),
        domains: Domains::new(config.domains.iter().map(String::as_str)),
        website: config.website_endpoint(),
        body_idle_timeout: config.limits.idle_timeout,
        quotas: Arc::clone(&node.quotas),
        free_space: Box::new(move || weak.upgrade().map_or(0, |node| node.usable_space().1)),
        ignored_acls: Arc::clone(&node.ignored_acls),
        notifier: Arc::clone(&node.sources.notifier),
        subscribe: Box::new(|_| mpsc::channel(1).1),
    }
}

/// Passes requests to the S3 handler, which acquires a request slot after authentication.
pub struct S3Service {
    handler: Arc<S3Handler>,
    metrics: Arc<Metrics>,
    /// Whether an operator has frozen the service. Requests wait while this is set.
    frozen: watch::Receiver<bool>,
}

impl S3Service {
    /// Creates the service, and applies the request limit to admission control.
    pub fn new(
        config: S3HandlerConfig,
        metrics: Arc<Metrics>,
        default_request_slots: usize,
        limits: &Limits,
        frozen: watch::Receiver<bool>,
    ) -> Self {
        let slots = limits.requests_max.unwrap_or(default_request_slots);
        metrics
            .admission
            .set_request_limit(slots, limits.queue_timeout);
        Self {
            handler: Arc::new(S3Handler::new(config)),
            metrics,
            frozen,
        }
    }
}

impl Service for S3Service {
    type Body = TrackedBody;

    async fn call(
        &self,
        mut request: Request<IncomingBody>,
        caller: Caller,
    ) -> Response<TrackedBody> {
        let started = Instant::now();
        let caller = to_client_connection(caller);
        if *self.frozen.borrow() {
            // The sender lives as long as the process.
            let _ = self.frozen.clone().wait_for(|frozen| !frozen).await;
        }
        let load = self.metrics.demand.track_request();
        let tracker = self.metrics.buckets.track_request();
        request.extensions_mut().insert(tracker.clone());
        let connection = request.extensions().get::<Arc<Connection>>().cloned();
        let response = self.handler.call(request, caller).await;
        tracker.record_response(response.status().as_u16(), started.elapsed());
        tracker.set_running(response.extensions().get::<OutcomeInBody>().is_some());
        let operation = operation(response.extensions());
        // An open event stream must not slow down maintenance.
        let is_listening = operation.is_some_and(|name| name.starts_with("Listen"));
        response.map(|body| TrackedBody {
            body,
            traffic: connection.and_then(|connection| connection.traffic()),
            unsent: Bytes::new(),
            pause: None,
            operation,
            tracker,
            metrics: Arc::clone(&self.metrics),
            _load: (!is_listening).then_some(load),
        })
    }
}

/// A response body that counts and paces its bytes, and counts as client load until it ends.
pub struct TrackedBody {
    body: ResponseBody,
    traffic: Option<Arc<Traffic>>,
    /// Data that was read from `body`, and waits for bandwidth.
    unsent: Bytes,
    /// Ends when the next piece of `unsent` may be sent.
    pause: Option<BoxFuture<'static, ()>>,
    operation: Option<&'static str>,
    tracker: BucketRequest,
    metrics: Arc<Metrics>,
    _load: Option<ClientLoadGuard>,
}

impl TrackedBody {
    /// Returns the next part of `unsent` once the bandwidth limits allow it.
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Bytes> {
        let is_limited = |traffic: &&Arc<Traffic>| {
            self.pause.is_some() || !traffic.try_transfer(self.unsent.len())
        };
        let Some(traffic) = self.traffic.as_ref().filter(is_limited).cloned() else {
            return Poll::Ready(std::mem::take(&mut self.unsent));
        };
        let len = self.unsent.len().min(PACED_PIECE_LEN);
        let pause = self
            .pause
            .get_or_insert_with(|| Box::pin(async move { traffic.transfer(len).await }));
        ready!(pause.as_mut().poll(context));
        self.pause = None;
        Poll::Ready(self.unsent.split_to(len))
    }
}

impl Body for TrackedBody {
    type Data = Bytes;
    type Error = <ResponseBody as Body>::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if self.unsent.is_empty() {
            let polled = ready!(Pin::new(&mut self.body).poll_frame(context));
            if let (Some(Err(error)), Some(operation)) = (&polled, self.operation) {
                let status = abort_code(error).status().as_u16();
                self.metrics.record_status(operation, status);
                self.tracker.record_status(status);
            }
            let Some(Ok(frame)) = polled else {
                self.tracker.set_running(false);
                return Poll::Ready(polled);
            };
            // S3 responses have no trailers.
            self.unsent = frame.into_data().unwrap_or_default();
        }
        let piece = ready!(self.poll_piece(context));
        self.tracker.record_sent(piece.len());
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.unsent.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let unread = self.body.size_hint().exact();
        unread.map_or_else(SizeHint::default, |len| {
            SizeHint::with_exact(len + self.unsent.len() as u64)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_number_of_slots_follows_memory_and_cores() {
        assert_eq!(
            [0, 256 << 20, u64::MAX].map(|memory| default_request_slots(memory, 2)),
            [4, 32, 512]
        );
        assert_eq!(
            [8 << 30, u64::MAX].map(|memory| default_request_slots(memory, 32)),
            [1024, 2048]
        );
    }
}
