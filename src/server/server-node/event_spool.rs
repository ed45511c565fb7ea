//! Keeps the events of reads and buckets in the same kind of queue as audit records.

use std::sync::Arc;

use admin_types::events::NodeBacklogReport;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use notify::{QueueAction, QueueSelection, Spool, SpoolCounts, SpoolOpener, describe_spooled};
use server_telemetry::delivery::{Consumer, DiskQueue, Outbox, RecordSelection, Undelivered};

struct OutboxSpool(Outbox);

impl Spool for OutboxSpool {
    fn push(&self, line: Bytes, len_max: u64) {
        self.0.push_line(line, len_max);
    }

    fn counts(&self) -> SpoolCounts {
        let stats = self.0.stats();
        SpoolCounts {
            waiting: stats.queued,
            dead_letters: stats.dead_letters,
            dropped: stats.lost,
            is_dropping: stats.is_dropping,
        }
    }

    fn manage(
        &self,
        action: QueueAction,
        selection: QueueSelection,
    ) -> BoxFuture<'_, NodeBacklogReport> {
        let selection = RecordSelection {
            bucket: selection.bucket,
            only_dead_letters: selection.only_dead_letters,
            describe: describe_spooled,
        };
        self.0.manage(action, selection).boxed()
    }

    fn flush(&self) -> BoxFuture<'_, ()> {
        self.0.flush().boxed()
    }
}

/// Returns the function that opens spools in `disk`.
pub(super) fn opener(disk: DiskQueue) -> SpoolOpener {
    Box::new(move |name, send| {
        let consumer: Consumer = Box::new(move |lines| {
            let sent = send(lines).map(|unsent| Undelivered {
                failed: unsent.failed,
                refused: unsent.refused,
                expired: Vec::new(),
            });
            sent.boxed()
        });
        Arc::new(OutboxSpool(Outbox::to_consumer(name, consumer, &disk)))
    })
}
