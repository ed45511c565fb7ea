//! The events of reads, and MinIO's listen API, which streams live events.
//!
//! The events of writes originate on the leaseholder, in the `notify` crate.

use std::sync::Arc;
use std::time::Duration;

use auth::{Action, Resource};
use bytes::Bytes;
use futures_util::future::ready;
use futures_util::stream::{self, StreamExt};
use http::StatusCode;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use notify::{ListenRequest, Occurrence, subject_of_line};
use s3_types::{ErrorCode, EventName, Op, S3Error};
use store::StoredVersion;
use tokio::sync::mpsc;
use tokio::time::timeout;
use types::{BucketName, ByteRange, ObjectKey, VersionId};

use crate::handler::S3Handler;
use crate::request::S3Request;
use crate::request::authorization::{look_up, version_conditions};
use crate::response::S3Response;

/// How often an idle stream sends a space, if the client requested no `ping`.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a stream counts after its end: the other nodes keep its listener for up to this long.
const STREAM_LINGER: Duration = Duration::from_secs(30);
/// The keep-alive for clients that requested a `ping`.
const EMPTY_DOCUMENT: &str = "{\"Records\":null}\n";

/// Sends the event of a read to the matching rules and listeners, if any.
pub(crate) fn publish_read(
    handler: &S3Handler,
    req: &S3Request,
    name: EventName,
    bucket: &BucketName,
    key: &ObjectKey,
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
    if let Some(bucket) = op.bucket() {
        check_listing_not_denied(
            &req,
            bucket,
            params.filter.prefix.as_deref().unwrap_or_default(),
        )?;
    }
    let connection = &req.body_state.admission;
    let permit = connection.try_acquire(admission::Resource::EventStreams, 1)?;
    connection.hold(permit.with_linger(STREAM_LINGER));
    let keep_alive = match params.ping {
        Some(interval) => (interval, EMPTY_DOCUMENT),
        None => (KEEP_ALIVE_INTERVAL, " "),
    };
    let events = EventStream {
        lines: (handler.subscribe)(ListenRequest {
            bucket: op.bucket().map(|name| name.as_str().to_owned()),
            filter: params.filter.clone(),
            account: connection.account(),
        }),
        keep_alive,
        handler: Arc::clone(handler),
        req,
        has_all_buckets: op.bucket().is_none(),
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
        let lines = self.without_denied_events(lines).await;
        Some(if lines.is_empty() {
            keep_alive.into()
        } else {
            lines
        })
    }

    /// Removes the events that the caller's policies hide, and any that cannot be checked.
    async fn without_denied_events(&self, lines: Bytes) -> Bytes {
        let mut allowed = Vec::new();
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            self.req.ctx.yield_if_busy().await;
            if self.check_event(line).await.is_some() {
                allowed.push(line);
            }
        }
        // The original bytes stay charged to the caller until they are written.
        if allowed.iter().map(|line| line.len()).sum::<usize>() == lines.len() {
            return lines;
        }
        allowed.concat().into()
    }

    /// Checks an event against the caller's policies. Returns `None` if the stream must omit it.
    async fn check_event(&self, line: &[u8]) -> Option<()> {
        let S3Request { ctx, state, .. } = &self.req;
        let (bucket, object) = subject_of_line(line)?;
        let key = object.key.as_str();
        let bucket = BucketName::parse(&bucket).ok()?;
        if self.has_all_buckets {
            let resource = Resource::Bucket(bucket.clone());
            ctx.check_not_denied(state, Action::ListenBucketNotification, &resource)
                .ok()?;
            ctx.authorize(state, Action::ListenNotification, resource)
                .ok()?;
        }
        check_listing_not_denied(&self.req, &bucket, key).ok()?;
        if key.is_empty() {
            return Some(());
        }
        if let Some(folder) = key.rfind('/').and_then(|end| key.get(..=end)) {
            check_listing_not_denied(&self.req, &bucket, folder).ok()?;
        }
        let key = ObjectKey::parse(key).ok()?;
        let version = VersionId::parse(&object.version_id).ok();
        let resource = Resource::Object(bucket.clone(), key.clone());
        let policies = ctx.policy_set(state, &resource).ok()?;
        let mut tags = Vec::new();
        if policies.uses_object_tags() && !object.e_tag.is_empty() {
            // The tags of a version that was deleted or replaced are unknown, so it is omitted.
            let id = state.buckets.get(bucket.as_str())?.id();
            let found = look_up(&self.handler, id, &key, version.or(Some(VersionId::Null))).await;
            tags = found
                .ok()?
                .filter(|found| object.describes(&found.header))?
                .metadata
                .tags;
        }
        let conditions = version_conditions(version, &tags);
        for action in [Action::GetObject, Action::ListenBucketNotification] {
            ctx.check_not_denied_by(&policies, action, &resource, &conditions)
                .ok()?;
        }
        Some(())
    }
}

/// Fails if a policy denies the listing of a prefix, whose keys a stream would reveal.
fn check_listing_not_denied(
    req: &S3Request,
    bucket: &BucketName,
    prefix: &str,
) -> Result<(), S3Error> {
    let resource = Resource::Bucket(bucket.clone());
    req.ctx.with_key("s3:prefix", prefix).check_not_denied(
        &req.state,
        Action::ListBucket,
        &resource,
    )
}
