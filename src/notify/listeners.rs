//! The subscribers to this node's live events, such as `mc watch`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use parking_lot::RwLock;
use proto::admin::ListenFilter;
use s3_types::EventFilter;
use tokio::sync::mpsc;

use crate::event::Occurrence;

/// How many events of this node may wait for one listener. It misses any further ones.
const BUFFER_LEN: usize = 2048;

/// The events that a listener selects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenRequest {
    /// The bucket's name, or `None` for all buckets.
    pub bucket: Option<String>,
    /// The event names and keys.
    pub filter: EventFilter,
}

proto::convert!(
    ListenRequest,
    ListenFilter,
    |request| ListenFilter {
        bucket: request.bucket.clone(),
        events: request.filter.events.clone(),
        prefix: request.filter.prefix.clone(),
        suffix: request.filter.suffix.clone(),
    },
    |message| Some(Self {
        bucket: message.bucket,
        filter: EventFilter {
            events: message.events,
            prefix: message.prefix,
            suffix: message.suffix,
        },
    })
);

struct Listener {
    request: ListenRequest,
    lines: mpsc::Sender<Bytes>,
    has_missed_events: AtomicBool,
}

impl Listener {
    /// Returns its key in [`ByBucket`].
    fn bucket(&self) -> &str {
        self.request.bucket.as_deref().unwrap_or(ALL_BUCKETS)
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
    pub fn subscribe(self: &Arc<Self>, request: ListenRequest) -> BoxStream<'static, Bytes> {
        let (lines, mut receiver) = mpsc::channel(BUFFER_LEN);
        let listener = Arc::new(Listener {
            request,
            lines,
            has_missed_events: AtomicBool::new(false),
        });
        let mut all = self.all.write();
        let same_bucket = all.entry(listener.bucket().to_owned()).or_default();
        same_bucket.push(Arc::clone(&listener));
        self.count.fetch_add(1, Relaxed);
        let registration = Registration(Arc::clone(self), listener);
        let lines = stream::poll_fn(move |context| {
            let _registration = &registration;
            receiver.poll_recv(context)
        });
        lines.boxed()
    }

    /// Returns the number of listeners.
    pub fn count(&self) -> usize {
        self.count.load(Relaxed)
    }

    /// Returns the number of events that listeners have missed because they read too slowly.
    pub fn missed_events(&self) -> u64 {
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
        for listener in of_bucket(&all, occurrence.bucket.0).filter(|it| it.selects(occurrence)) {
            let line = line.get_or_insert_with(|| render().into());
            if let Err(mpsc::error::TrySendError::Full(_)) = listener.lines.try_send(line.clone()) {
                self.missed.fetch_add(1, Relaxed);
                if !listener.has_missed_events.swap(true, Relaxed) {
                    let bucket = occurrence.bucket.0;
                    tracing::warn!(bucket, "event listener reads too slowly and misses events");
                }
            }
        }
    }
}

/// Returns the bucket of the event in one line of [`Listeners::subscribe`].
pub fn bucket_of_line(line: &[u8]) -> Option<String> {
    let document: serde_json::Value = serde_json::from_slice(line).ok()?;
    let name = document.pointer("/Records/0/s3/bucket/name")?;
    name.as_str().map(str::to_owned)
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
        let mut lines = listeners.subscribe(ListenRequest {
            bucket: Some("a".to_owned()),
            filter: EventFilter {
                events: vec!["s3:BucketRemoved:*".to_owned()],
                ..EventFilter::default()
            },
        });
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
        drop(lines);
        assert!(!listeners.includes_bucket("a"));
    }
}
