//! Middleware that records requests for tracing and auditing, and throttles failed authentication.

pub mod audit;
mod auth_failures;
mod history;
mod record;
mod redact;
mod throttle;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

pub use auth_failures::{AuthFailures, peer_address};
use bytes::Bytes;
use http::{Request, Response};
use http_body::{Body, Frame, SizeHint};
use iam::IncomingBody;
pub use record::RequestRecord;
use server_config::TrustedProxies;
use server_http::listen::{BodyError, Caller, Service, abort_code};
use server_http::proxies::resolve_caller;
use tokio::time::timeout;

use crate::broadcast::Broadcaster;
use crate::delivery::Outbox;
use crate::request_log::audit::Audit;
use crate::request_log::history::ReadHead;

/// How long a request waits for the writer of an audit queue, whose disk may hang.
const WRITER_WAIT_MAX: Duration = Duration::from_secs(2);

/// Wraps a service and records its requests.
pub struct RequestLogger<S> {
    proxies: TrustedProxies,
    inner: S,
    sinks: Arc<RequestSinks>,
}

/// The consumers of request records.
pub struct RequestSinks {
    /// Delivers request records to trace subscribers.
    pub trace: Arc<Broadcaster<Arc<RequestRecord>>>,
    /// The audit targets.
    pub audit: Audit,
    /// Counts and throttles failed authentication.
    pub auth_failures: Arc<AuthFailures>,
}

/// The record of a request in flight. It is published on drop: when the response ends or the client
/// disconnects.
struct PendingRecord {
    sinks: Arc<RequestSinks>,
    audit_targets: Vec<Arc<Outbox>>,
    /// Whether the audit history was on when the request began.
    has_history: bool,
    record: Option<RequestRecord>,
}

impl<S> RequestLogger<S> {
    /// Wraps `inner`. Both it and the records see the client address as resolved through `proxies`.
    pub fn new(proxies: TrustedProxies, inner: S, sinks: Arc<RequestSinks>) -> Self {
        Self {
            proxies,
            inner,
            sinks,
        }
    }
}

impl Drop for PendingRecord {
    fn drop(&mut self) {
        let Some(mut record) = self.record.take() else {
            return;
        };
        record.finish();
        if self.has_history {
            self.sinks.audit.add_to_history(&record);
        }
        self.sinks
            .audit
            .record_request(&record, &self.audit_targets);
        if self.sinks.trace.has_subscribers() {
            self.sinks.trace.publish(Arc::new(record));
        }
    }
}

impl<S: Service<Body: Unpin>> Service for RequestLogger<S> {
    type Body = RecordedBody<S::Body>;

    async fn call(
        &self,
        mut request: Request<IncomingBody>,
        caller: Caller,
    ) -> Response<Self::Body> {
        let mut caller = resolve_caller(&self.proxies, caller, request.headers());
        // Before admission control: a delayed request holds only its connection.
        let failures = &self.sinks.auth_failures;
        let attempt = failures.begin(&mut request, caller.address.ip()).await;
        let audit_targets = self.sinks.audit.targets();
        let recorder = self.sinks.audit.history();
        let has_history = recorder.is_enabled();
        caller.via = history::sender(&request, caller);
        let is_kept = has_history && !history::is_read(request.method());
        let is_recorded =
            is_kept || self.sinks.trace.has_subscribers() || !audit_targets.is_empty();
        let read = (has_history && !is_recorded).then(|| ReadHead::of(&request));
        let mut pending = is_recorded.then(|| {
            let sink = is_kept.then(|| history::object_sink(Arc::clone(recorder), caller));
            PendingRecord {
                sinks: Arc::clone(&self.sinks),
                audit_targets,
                has_history,
                record: Some(RequestRecord::begin(&mut request, caller, sink)),
            }
        });
        let record = pending.as_ref().and_then(|pending| pending.record.as_ref());
        let is_audited = record.is_some_and(|record| !record.is_internal());
        let targets = pending.iter().flat_map(|pending| &pending.audit_targets);
        let behind = Vec::from_iter(
            targets
                .filter(|target| is_audited && target.is_writer_behind())
                .cloned(),
        );
        for target in behind {
            let _ = Box::pin(timeout(WRITER_WAIT_MAX, target.wait_for_writer())).await;
        }
        let response = self.inner.call(request, caller).await;
        attempt.finish(response.extensions().get());
        if let Some(record) = pending.as_mut().and_then(|pending| pending.record.as_mut()) {
            record.set_response(&response);
        }
        if let Some(denial) = read.and_then(|read| read.into_denial(caller, &response)) {
            self.sinks.audit.add_to_history(&denial);
        }
        response.map(|body| RecordedBody { body, pending })
    }
}

/// A response body that counts its bytes and notes its outcome, if the request is being recorded.
pub struct RecordedBody<B> {
    body: B,
    pending: Option<PendingRecord>,
}

impl<B: Body<Data = Bytes, Error: Into<BodyError>> + Unpin> Body for RecordedBody<B> {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        let polled = polled.map_err(Into::<BodyError>::into);
        let record = self
            .pending
            .as_mut()
            .and_then(|pending| pending.record.as_mut());
        if let (Some(record), Poll::Ready(frame)) = (record, &polled) {
            match frame {
                Some(Ok(frame)) => {
                    record.bytes_sent += frame.data_ref().map_or(0, Bytes::len) as u64;
                }
                Some(Err(error)) => record.set_failure(abort_code(error)),
                None => record.is_running = false,
            }
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
