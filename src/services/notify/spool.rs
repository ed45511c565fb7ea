//! The events that belong to no commit: those of reads and of buckets. They wait in a queue of the
//! node that served the request, in memory and then on its disks.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use notify_targets::{Message, NamespaceChange, SendError};
use store::TargetId;
use support::Backoff;
use tokio::time::sleep;

use crate::delivery::BATCH_LEN;
use crate::notifier::Notifier;

/// The pauses after a batch of which no event was delivered.
const PAUSE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));

/// A queue of lines on this node.
pub trait Spool: Send + Sync {
    /// Appends a line. It is dropped and counted if the spool has `len_max` lines, or no room.
    fn push(&self, line: Bytes, len_max: u64);

    /// Returns the numbers of waiting and of dropped lines.
    fn counts(&self) -> (u64, u64);
}

/// Receives the oldest lines of a spool, which are removed once it has finished.
pub type SpoolConsumer = Box<dyn Fn(Vec<Bytes>) -> BoxFuture<'static, ()> + Send + Sync>;

/// Opens the spool with a name, including what earlier processes have left in it.
pub type SpoolOpener = Box<dyn Fn(&str, SpoolConsumer) -> Arc<dyn Spool> + Send + Sync>;

pub(crate) fn encode(message: &Message) -> Bytes {
    let record = String::from_utf8_lossy(&message.record);
    let fields = [
        &*message.event_name,
        &message.key,
        &message.event_time,
        &record,
    ];
    serde_json::to_vec(&fields).unwrap_or_default().into()
}

fn decode(line: &[u8]) -> Option<Message> {
    let [event_name, key, event_time, record]: [String; 4] = serde_json::from_slice(line).ok()?;
    let record = Bytes::from(record);
    Some(Message {
        namespace: NamespaceChange::of_event(&event_name, &record),
        event_name,
        key,
        event_time,
        record,
    })
}

/// Returns the consumer that sends lines to a target.
pub(crate) fn consumer(notifier: Weak<Notifier>, target: TargetId) -> SpoolConsumer {
    Box::new(move |lines| {
        let notifier = notifier.clone();
        Box::pin(async move {
            let mut failures = 0;
            for lines in lines.chunks(BATCH_LEN) {
                if deliver(&notifier, target, lines).await {
                    failures = 0;
                } else {
                    failures += 1;
                    sleep(PAUSE_BACKOFF.delay_after(failures)).await;
                }
            }
        })
    })
}

/// Sends events once. Those to be retried return to the end of the spool, so that they block no
/// others. Returns whether any has left it.
async fn deliver(notifier: &Weak<Notifier>, target: TargetId, lines: &[Bytes]) -> bool {
    let Some(notifier) = notifier.upgrade() else {
        // The process is exiting, and the next one sends what is on disk.
        return std::future::pending().await;
    };
    let (spool, counters, courier) = notifier.spool_of(target);
    let batch = Vec::from_iter(lines.iter().filter_map(|line| decode(line)));
    let results = match courier {
        Ok(Some(courier)) => courier.send(&batch).await,
        Ok(None) => vec![
            Err(SendError::Rejected(
                "the target is disabled or removed".into()
            ));
            batch.len()
        ],
        Err(reason) => vec![Err(SendError::Unavailable(reason)); batch.len()],
    };
    let (mut sent, mut retried, mut error) = (0, 0, None);
    for (index, message) in batch.iter().enumerate() {
        match results.get(index) {
            Some(Ok(())) => sent += 1,
            Some(Err(SendError::Refused(reason) | SendError::Rejected(reason))) => {
                error = Some(reason.as_str());
            }
            Some(Err(SendError::Unavailable(_))) | None => {
                spool.push(encode(message), u64::MAX);
                retried += 1;
            }
        }
    }
    let dropped = (lines.len() - sent - retried) as u64;
    counters.sent.fetch_add(sent as u64, Relaxed);
    if dropped > 0 {
        counters.count_dropped(dropped, error.unwrap_or("the event is malformed"));
    }
    retried < lines.len()
}
