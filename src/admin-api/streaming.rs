//! Streaming responses, and the trace and log subscriptions that use them.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use auth::Action;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};
use http_body::{Body, Frame};
use http_body_util::Either;
use s3_types::{ErrorCode, Query, S3Error};
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Interval, MissedTickBehavior, interval};
use types::parse_duration;

use crate::context::{AdminContext, AdminResponse};
use crate::unsupported;

/// Maximum number of concurrent streaming responses per node.
const STREAMS_MAX: usize = 32;
/// How often an idle stream sends a space, so that proxies keep the connection open.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Number of past log lines sent if the request has no `limit`.
const DEFAULT_LOG_LINES: usize = 10;

/// A subscription to trace events or logs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamRequest {
    /// Trace events (`mc admin trace`).
    Trace {
        /// The event kinds to include.
        kinds: BTreeSet<TraceKind>,
        /// Whether to include only failed operations.
        #[serde(rename = "failed")]
        errors_only: bool,
        /// Operations faster than this are omitted.
        #[serde(rename = "took_min")]
        min_duration: Duration,
    },
    /// Log lines (`mc admin logs`).
    Logs {
        /// Restricts the stream to the node with this address.
        node: Option<String>,
        /// Number of past lines to send first, per node.
        last: usize,
    },
}

/// A kind of trace event. The values are MinIO's trace type bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TraceKind {
    /// Requests to the node's own drives.
    Storage = 1 << 1,
    /// Client requests.
    #[serde(rename = "Clients")]
    S3 = 1 << 2,
    /// Health probes and metrics scrapes.
    Internal = 1 << 3,
    /// Keys that were scanned and found healthy.
    Scanner = 1 << 4,
    /// Keys that needed healing.
    Healing = 1 << 6,
    /// Log events about migration between pools.
    #[serde(rename = "Moves")]
    Rebalance = 1 << 10,
    /// Log events about the server itself, from startup onwards.
    #[serde(rename = "Start")]
    Bootstrap = 1 << 12,
    /// Log events about master keys and re-wrap jobs.
    #[serde(rename = "Keys")]
    Kms = 1 << 15,
}

/// The query parameters that select each kind.
const TRACE_PARAMS: [(&str, TraceKind); 12] = [
    ("batch-keyrotation", TraceKind::Kms),
    ("bootstrap", TraceKind::Bootstrap),
    ("decommission", TraceKind::Rebalance),
    ("formatting", TraceKind::Bootstrap),
    ("healing", TraceKind::Healing),
    ("internal", TraceKind::Internal),
    ("kms", TraceKind::Kms),
    ("os", TraceKind::Storage),
    ("rebalance", TraceKind::Rebalance),
    ("s3", TraceKind::S3),
    ("scanner", TraceKind::Scanner),
    ("storage", TraceKind::Storage),
];

impl StreamRequest {
    /// Parses the query of a trace request.
    pub(crate) fn parse_trace(query: &Query) -> Result<Self, S3Error> {
        let is_set = |name: &str| query.value(name) == Some("true");
        let kinds = TRACE_PARAMS
            .iter()
            .filter(|(name, _)| is_set(name) || is_set("all"));
        let mut kinds: BTreeSet<TraceKind> = kinds.map(|(_, kind)| *kind).collect();
        if kinds.is_empty() {
            if query
                .pairs()
                .any(|(name, value)| name != "err" && value == "true")
            {
                return Err(unsupported::not_implemented(unsupported::EVENTS));
            }
            // Old clients do not specify a kind.
            kinds.insert(TraceKind::S3);
        }
        let min_duration = match query.value("threshold").filter(|text| !text.is_empty()) {
            Some(text) => parse_duration(text).ok_or(ErrorCode::XMinioAdminInvalidArgument)?,
            None => Duration::ZERO,
        };
        Ok(Self::Trace {
            kinds,
            errors_only: is_set("err"),
            min_duration,
        })
    }

    /// Parses the query of a log request.
    pub(crate) fn parse_logs(query: &Query) -> Result<Self, S3Error> {
        let value = |name: &str| query.value(name).filter(|value| !value.is_empty());
        let last = value("limit").map(str::parse).transpose();
        let last = last.map_err(|_| ErrorCode::XMinioAdminInvalidArgument)?;
        Ok(Self::Logs {
            node: value("node").map(str::to_owned),
            // `mc` sends 0 if the user gave no limit.
            last: last.filter(|last| *last > 0).unwrap_or(DEFAULT_LOG_LINES),
        })
    }
}

/// Streams trace events or logs until the client disconnects.
pub(crate) fn subscribe(
    mut request: StreamRequest,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    // Bootstrap traces expose most of the log, so they need the permission to read logs.
    if let StreamRequest::Trace { kinds, .. } = &mut request
        && let Err(denied) = ctx.authorize(Action::ConsoleLog)
        && kinds.remove(&TraceKind::Bootstrap)
        && kinds.is_empty()
    {
        return Err(denied);
    }
    ctx.streams
        .stream_lines(|| ctx.deployment.subscribe(request))
}

/// Limits concurrent streaming responses, which the request limit stops counting once they start.
#[derive(Clone)]
pub(crate) struct StreamLimiter(Arc<Semaphore>);

impl Default for StreamLimiter {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(STREAMS_MAX)))
    }
}

impl StreamLimiter {
    /// Streams lines, with keep-alive spaces, until the channel closes or the client disconnects.
    pub(crate) fn stream_lines(
        &self,
        lines: impl FnOnce() -> mpsc::Receiver<Bytes>,
    ) -> Result<AdminResponse, S3Error> {
        let mut keep_alive = interval(KEEP_ALIVE_INTERVAL);
        // Do not catch up on ticks missed while lines were being sent.
        keep_alive.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.start_stream(lines, Some(keep_alive))
    }

    /// Streams a slowly produced body unchanged, without keep-alive spaces.
    pub(crate) fn stream_raw(
        &self,
        parts: impl FnOnce() -> mpsc::Receiver<Bytes>,
    ) -> Result<AdminResponse, S3Error> {
        self.start_stream(parts, None)
    }

    fn start_stream(
        &self,
        lines: impl FnOnce() -> mpsc::Receiver<Bytes>,
        keep_alive: Option<Interval>,
    ) -> Result<AdminResponse, S3Error> {
        let permit = Arc::clone(&self.0).try_acquire_owned();
        let permit = permit.map_err(|_| ErrorCode::SlowDown)?;
        let mut response = Response::new(Either::Right(StreamingBody {
            lines: lines(),
            keep_alive,
            _permit: permit,
        }));
        let kind = HeaderValue::from_static("application/json");
        response.headers_mut().insert(CONTENT_TYPE, kind);
        Ok(response)
    }
}

/// The body of a streaming response.
pub struct StreamingBody {
    lines: mpsc::Receiver<Bytes>,
    /// `None` if the format does not allow spaces between chunks.
    keep_alive: Option<Interval>,
    _permit: OwnedSemaphorePermit,
}

impl Body for StreamingBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Poll::Ready(line) = self.lines.poll_recv(context) {
            return Poll::Ready(line.map(|line| Ok(Frame::data(line))));
        }
        let space = Frame::data(Bytes::from_static(b" "));
        match &mut self.keep_alive {
            Some(keep_alive) => keep_alive.poll_tick(context).map(|_| Some(Ok(space))),
            None => Poll::Pending,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(query: &str) -> Result<StreamRequest, ErrorCode> {
        let query = Query::parse(query).unwrap();
        StreamRequest::parse_trace(&query).map_err(|error| error.code)
    }

    #[test]
    fn parses_trace_queries_of_old_and_new_clients() {
        let trace = |kinds: &[TraceKind], errors_only, millis| {
            Ok(StreamRequest::Trace {
                kinds: kinds.iter().copied().collect(),
                errors_only,
                min_duration: Duration::from_millis(millis),
            })
        };
        for (query, expected) in [
            ("", trace(&[TraceKind::S3], false, 0)),
            (
                "all=true&err=false",
                trace(&TRACE_PARAMS.map(|(_, kind)| kind), false, 0),
            ),
            (
                "s3=true&err=true&threshold=5ms",
                trace(&[TraceKind::S3], true, 5),
            ),
            (
                "internal=true&os=true&threshold=1m0.5s",
                trace(&[TraceKind::Internal, TraceKind::Storage], false, 60_500),
            ),
            ("ilm=true", Err(ErrorCode::NotImplemented)),
            ("threshold=5", Err(ErrorCode::XMinioAdminInvalidArgument)),
            ("threshold=-5s", Err(ErrorCode::XMinioAdminInvalidArgument)),
        ] {
            assert_eq!(parse(query), expected, "{query}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn idle_stream_sends_keep_alives() {
        use http_body_util::BodyExt;

        let limiter = StreamLimiter::default();
        let (sender, lines) = mpsc::channel(1);
        let mut body = limiter.stream_lines(|| lines).unwrap().into_body();
        let mut next = async || {
            body.frame()
                .await
                .map(|frame| frame.unwrap().into_data().unwrap())
        };
        assert_eq!(next().await.unwrap(), " ");
        assert_eq!(next().await.unwrap(), " ");
        sender.send(Bytes::from_static(b"{}\n")).await.unwrap();
        drop(sender);
        assert_eq!(next().await.unwrap(), "{}\n");
        assert_eq!(next().await, None, "the stream must end with its channel");
    }

    #[test]
    fn concurrent_streams_are_limited() {
        let runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = { runtime }.enable_time().build().unwrap();
        let _runtime = runtime.enter();
        let limiter = StreamLimiter::default();
        let open = || limiter.stream_lines(|| mpsc::channel(1).1);
        let responses: Vec<_> = (0..STREAMS_MAX).map(|_| open().unwrap()).collect();
        assert_eq!(open().err().unwrap().code, ErrorCode::SlowDown);
        drop(responses);
        assert!(open().is_ok());
    }
}
