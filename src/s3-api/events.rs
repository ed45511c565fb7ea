//! The events of reads, and MinIO's listen API, which streams live events.
//!
//! The events of writes originate on the leaseholder, in the `notify` crate.

use std::sync::Arc;
use std::time::Duration;

use auth::{Action, Identity, Resource};
use bytes::Bytes;
use futures_util::future::ready;
use futures_util::stream::{self, StreamExt};
use http::StatusCode;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use notify::{ListenRequest, Occurrence, StreamSlot, bucket_of_line};
use s3_types::{ErrorCode, EventName, Op, S3Error};
use store::StoredVersion;
use tokio::sync::mpsc;
use tokio::time::timeout;
use types::{BucketName, ByteRange, ObjectKey};

use crate::handler::S3Handler;
use crate::request::S3Request;
use crate::response::S3Response;

/// How often an idle stream sends a space, if the client requested no `ping`.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// The keep-alive for clients that requested a `ping`.
const EMPTY_DOCUMENT: &str = "{\"Records\":null}\n";

/// Sends the event of a read to the matching rules and listeners, if any.
pub(crate) fn publish_read(
    handler: &S3Handler,
    req: &S3Request,
    (name, bucket, key): (EventName, &BucketName, &ObjectKey),
    found: &StoredVersion,
    range: Option<ByteRange>,
) {
    let Some(settings) = req.state.buckets.get(bucket.as_str()) else {
        return;
    };
    let occurrence = Occurrence {
        name,
        bucket: (bucket.as_str(), settings.id()),
        key: key.as_str(),
        sequence: found.header.seq,
        header: Some(&found.header),
        metadata: Some(&found.metadata),
        range,
    };
    let rules = settings.notification_rules();
    handler
        .notifier
        .publish(rules, &occurrence, || req.event_context());
}

/// Handles `ListenBucketNotification` and `ListenNotification`.
pub(crate) fn listen(
    handler: &Arc<S3Handler>,
    op: &Op,
    req: S3Request,
) -> Result<S3Response, S3Error> {
    let params = match op {
        Op::ListenNotification(params) => params,
        Op::ListenBucketNotification(op) => req.bucket(&op.bucket).map(|_| &op.listen)?,
        _ => return Err(ErrorCode::InternalError.into()),
    };
    let user = match req.ctx.identity() {
        // This keeps root apart from anonymous callers.
        Identity::Root(_) => "*",
        identity => identity.user().unwrap_or_default(),
    };
    let (permit, slot) = handler
        .notifier
        .stream_slots()
        .acquire(user)
        .ok_or_else(|| {
            let message = "This node has too many recent event streams. Wait, or use another node.";
            S3Error::new(ErrorCode::SlowDown, message)
        })?;
    req.body_state.admission.hold(permit);
    let keep_alive = match params.ping {
        Some(interval) => (interval, EMPTY_DOCUMENT),
        None => (KEEP_ALIVE_INTERVAL, " "),
    };
    let events = EventStream {
        lines: (handler.subscribe)(ListenRequest {
            bucket: op.bucket().map(|name| name.as_str().to_owned()),
            filter: params.filter.clone(),
        }),
        keep_alive,
        handler: Arc::clone(handler),
        req,
        has_all_buckets: op.bucket().is_none(),
        _slot: slot,
    };
    // Proxies may hold back the headers until the body starts.
    let first = stream::once(ready(Bytes::from(keep_alive.1)));
    let rest = stream::unfold(events, async |mut events| {
        Some((events.next_chunk().await?, events))
    });
    Ok(S3Response::empty(StatusCode::OK)
        .with_header(CONTENT_TYPE, "text/event-stream")
        .with_header(CACHE_CONTROL, "no-cache")
        .with_header_str("x-accel-buffering", "no")
        .with_unsized_stream(first.chain(rest).map(Ok).boxed()))
}

/// The body of a listen response.
struct EventStream {
    lines: mpsc::Receiver<Bytes>,
    /// The interval and the text of keep-alives.
    keep_alive: (Duration, &'static str),
    handler: Arc<S3Handler>,
    req: S3Request,
    has_all_buckets: bool,
    _slot: StreamSlot,
}

impl EventStream {
    /// Returns the next events or a keep-alive. The stream ends when the node stops, the bucket is
    /// deleted, or the caller is no longer authorized.
    async fn next_chunk(&mut self) -> Option<Bytes> {
        let (interval, keep_alive) = self.keep_alive;
        let lines = match timeout(interval, self.lines.recv()).await {
            Ok(lines) => lines?,
            Err(_) => Bytes::new(),
        };
        let authorized = self.req.reauthorize(&self.handler).await;
        authorized.ok()?;
        let lines = match self.has_all_buckets {
            true => self.without_denied_buckets(&lines).await,
            false => lines,
        };
        Some(if lines.is_empty() {
            keep_alive.into()
        } else {
            lines
        })
    }

    /// Removes the events of the buckets that the caller's policies exclude.
    async fn without_denied_buckets(&mut self, lines: &[u8]) -> Bytes {
        let (ctx, state) = (&self.req.ctx, &self.req.state);
        let is_allowed = |name: BucketName| {
            let bucket = Resource::Bucket(name);
            ctx.check_not_denied(state, Action::ListenBucketNotification, &bucket)
                .is_ok()
                && ctx
                    .authorize(state, Action::ListenNotification, bucket)
                    .is_ok()
        };
        let mut allowed = Vec::new();
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            ctx.yield_if_busy().await;
            let name = bucket_of_line(line).and_then(|name| BucketName::parse(&name).ok());
            if name.is_some_and(is_allowed) {
                allowed.extend_from_slice(line);
            }
        }
        allowed.into()
    }
}
