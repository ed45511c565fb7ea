//! Keeps the events of reads and buckets in the same kind of queue as audit records.

use std::sync::Arc;

use bytes::Bytes;
use notify::{Spool, SpoolOpener};
use server_telemetry::delivery::{DiskQueue, Outbox};

/// The bytes of events that wait only in memory, so that reads normally cause no writes.
const UNSYNCED_MAX: u64 = 8 << 20;

struct OutboxSpool(Outbox);

impl Spool for OutboxSpool {
    fn push(&self, line: Bytes, len_max: u64) {
        self.0.push_line(line, len_max);
    }

    fn counts(&self) -> (u64, u64) {
        let stats = self.0.stats();
        (stats.queued, stats.lost)
    }
}

/// Returns the function that opens spools in `disk`.
pub(super) fn opener(disk: DiskQueue) -> SpoolOpener {
    Box::new(move |name, consumer| {
        let outbox = Outbox::to_consumer(name, consumer, &disk, UNSYNCED_MAX);
        Arc::new(OutboxSpool(outbox))
    })
}
