//! The subscribers to this node's live events, such as `mc watch`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};

use admission::{Account, AdmissionControl, CallerClass, Resource};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use parking_lot::RwLock;
use proto::admin::ListenFilter;
use s3_types::EventFilter;
use serde::Deserialize;
use tokio::sync::mpsc;
use types::RecordHeader;

use crate::event::Occurrence;

/// How many events of this node may wait for one listener. It misses any further ones.
const BUFFER_LEN: usize = 2048;
/// The same in bytes, so that one stalled listener does not use up the share of its account.
const BUFFER_BYTES_MAX: usize = 4 << 20;

/// The events that a listener selects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenRequest {
    /// The bucket's name, or `None` for all buckets.
    pub bucket: Option<String>,
    /// The event names and keys.
    pub filter: EventFilter,
    /// The account that is charged for buffered events.
    pub account: Account,
}

proto::convert!(
    ListenRequest,
    ListenFilter,
    |request| ListenFilter {
        bucket: request.bucket.clone(),
        events: request.filter.events.clone(),
        prefix: request.filter.prefix.clone(),
        suffix: request.filter.suffix.clone(),
        user: request.account.user.to_string(),
        caller_class: request.account.class.name().to_owned(),
    },
    |message| Some(Self {
        bucket: message.bucket,
        filter: EventFilter {
            events: message.events,
            prefix: message.prefix,
            suffix: message.suffix,
        },
        account: Account {
            class: CallerClass::ALL
                .into_iter()
                .find(|class| class.name() == message.caller_class)
                .unwrap_or_default(),
            user: message.user.into(),
        },
    })
);

struct Listener {
    request: ListenRequest,
    lines: mpsc::Sender<Bytes>,
    buffered_bytes: AtomicUsize,
    admission: Arc<AdmissionControl>,
    has_missed_events: AtomicBool,
}

impl Listener {
    /// Returns its key in [`ByBucket`].
    fn bucket(&self) -> &str {
        self.request.bucket.as_deref().unwrap_or(ALL_BUCKETS)
    }

    /// Buffers a line. Returns `None` if the listener or its account has no room.
    fn try_send(&self, line: &Bytes) -> Option<()> {
        let place = self.lines.try_reserve().ok()?;
        if self.buffered_bytes.load(Relaxed) >= BUFFER_BYTES_MAX {
            return None;
        }
        let permit =
            self.admission
                .try_acquire(Resource::EventMemory, &self.request.account, line.len())?;
        self.buffered_bytes.fetch_add(line.len(), Relaxed);
        place.send(permit.attach_to(line.clone()));
        Some(())
    }

    fn selects(&self, occurrence: &Occurrence<'_>) -> bool {
        self.request.filter.matches(occurrence.name, occurrence.key)
    }
}

/// Listeners by bucket name, so that they do not slow down other buckets. No list is empty.
type ByBucket = BTreeMap<String, Vec<Arc<Listener>>>;
const ALL_BUCKETS: &str = "";

fn of_bucket<'a>(
    all: &'a ByBucket,
    name: &str,
) -> impl Iterator<Item = &'a Arc<Listener>> + use<'a> {
    [all.get(name), all.get(ALL_BUCKETS)]
        .into_iter()
        .flatten()
        .flatten()
}

/// The listeners of all nodes, each of which subscribes here too. Publishing never blocks.
#[derive(Default)]
pub struct Listeners {
    all: RwLock<ByBucket>,
    /// The number of listeners, so that requests take no lock while there is no listener.
    count: AtomicUsize,
    missed: AtomicU64,
}

/// Removes a listener when it is dropped.
struct Registration(Arc<Listeners>, Arc<Listener>);

impl Drop for Registration {
    fn drop(&mut self) {
        let mut all = self.0.all.write();
        if let Some(same_bucket) = all.get_mut(self.1.bucket()) {
            same_bucket.retain(|listener| !Arc::ptr_eq(listener, &self.1));
            if same_bucket.is_empty() {
                all.remove(self.1.bucket());
            }
        }
        self.0.count.fetch_sub(1, Relaxed);
    }
}

impl Listeners {
    /// Streams this node's events as JSON lines, from now until the stream is dropped.
    pub fn subscribe(
        self: &Arc<Self>,
        request: ListenRequest,
        admission: &Arc<AdmissionControl>,
    ) -> BoxStream<'static, Bytes> {
        let (lines, mut receiver) = mpsc::channel(BUFFER_LEN);
        let listener = Arc::new(Listener {
            request,
            lines,
            buffered_bytes: AtomicUsize::new(0),
            admission: Arc::clone(admission),
            has_missed_events: AtomicBool::new(false),
        });
        let mut all = self.all.write();
        let same_bucket = all.entry(listener.bucket().to_owned()).or_default();
        same_bucket.push(Arc::clone(&listener));
        self.count.fetch_add(1, Relaxed);
        let registration = Registration(Arc::clone(self), listener);
        let lines = stream::poll_fn(move |context| receiver.poll_recv(context));
        let lines = lines.inspect(move |line| {
            let Registration(_, listener) = &registration;
            listener.buffered_bytes.fetch_sub(line.len(), Relaxed);
        });
        lines.boxed()
    }

    /// Returns the number of listeners.
    pub fn count(&self) -> usize {
        self.count.load(Relaxed)
    }

    /// Returns the number of events that listeners have missed because they read too slowly.
    pub(crate) fn missed_events(&self) -> u64 {
        self.missed.load(Relaxed)
    }

    pub(crate) fn includes_bucket(&self, name: &str) -> bool {
        self.count() > 0 && of_bucket(&self.all.read(), name).next().is_some()
    }

    /// Sends an event to the listeners that select it. Calls `render` only if there is one.
    pub(crate) fn publish(&self, occurrence: &Occurrence<'_>, render: impl Fn() -> Vec<u8>) {
        if self.count() == 0 {
            return;
        }
        let mut line: Option<Bytes> = None;
        let all = self.all.read();
        for listener in
            of_bucket(&all, occurrence.bucket.0).filter(|listener| listener.selects(occurrence))
        {
            let line = line.get_or_insert_with(|| render().into_boxed_slice().into());
            if listener.try_send(line).is_none() && !listener.lines.is_closed() {
                self.missed.fetch_add(1, Relaxed);
                if !listener.has_missed_events.swap(true, Relaxed) {
                    let bucket = occurrence.bucket.0;
                    tracing::warn!(bucket, "event listener reads too slowly and misses events");
                }
            }
        }
    }
}

/// The object that an event is about.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct EventObject {
    /// The key. It is empty for an event of a bucket.
    pub key: String,
    /// The version ID. It is empty for the null version.
    pub version_id: String,
    /// The ETag. It is empty if the event does not describe an object's content.
    pub e_tag: String,
    sequencer: String,
}

impl EventObject {
    /// Returns whether the event is about this record, and not one that it has replaced.
    pub fn describes(&self, header: &RecordHeader) -> bool {
        !self.version_id.is_empty() || self.sequencer == hex::encode_upper(header.seq.to_bytes())
    }
}

/// Returns the bucket and the object of the event in one line of [`Listeners::subscribe`].
pub fn subject_of_line(line: &[u8]) -> Option<(String, EventObject)> {
    #[derive(Deserialize)]
    struct Line {
        #[serde(rename = "Records")]
        records: [Record; 1],
    }
    #[derive(Deserialize)]
    struct Record {
        s3: Entities,
    }
    #[derive(Deserialize)]
    struct Entities {
        bucket: Bucket,
        object: EventObject,
    }
    #[derive(Deserialize)]
    struct Bucket {
        name: String,
    }
    let [Record { s3 }] = serde_json::from_slice::<Line>(line).ok()?.records;
    Some((s3.bucket.name, s3.object))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use s3_types::EventName;
    use types::BucketId;

    use super::*;

    #[test]
    fn slow_listener_has_a_bounded_buffer_and_leaves_nothing_behind() {
        let listeners = Arc::<Listeners>::default();
        let mut lines = listeners.subscribe(
            ListenRequest {
                bucket: Some("a".to_owned()),
                filter: EventFilter {
                    events: vec!["s3:BucketRemoved:*".to_owned()],
                    ..EventFilter::default()
                },
                account: Account::default(),
            },
            &Arc::default(),
        );
        let of = |name| {
            Occurrence::of_bucket(
                EventName::BucketRemoved,
                (name, BucketId::from_u64(1)),
                types::Epoch::default(),
            )
        };
        listeners.publish(&of("b"), || panic!("rendered without a listener"));
        (0..BUFFER_LEN + 3).for_each(|_| listeners.publish(&of("a"), Vec::new));
        let buffered = std::iter::from_fn(|| lines.next().now_or_never()).count();
        assert_eq!((buffered, listeners.missed_events()), (BUFFER_LEN, 3));
        (0..5).for_each(|_| listeners.publish(&of("a"), || vec![0; BUFFER_BYTES_MAX / 2]));
        assert_eq!(
            std::iter::from_fn(|| lines.next().now_or_never()).count(),
            2
        );
        drop(lines);
        assert!(!listeners.includes_bucket("a"));
    }
}
