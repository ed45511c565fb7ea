//! The scrub of one partition of a namespace, which verifies every shard.

use futures_util::future::BoxFuture;

use crate::heal::pass::{KeyPass, PassKind, PassPosition, PassStep};
use crate::heal::scan::ScanStats;
use crate::protocol::heal::HealDepth;
use crate::set::namespace::Partition;

/// An incremental scrub of one partition. Each key is verified by its current leaseholder, which also
/// tracks what it cannot repair.
pub struct Scrub {
    part: Partition,
    pass: KeyPass,
    stats: ScanStats,
    is_resumed: bool,
    has_skipped_drive: bool,
}

impl Scrub {
    pub(crate) fn new(part: Partition, position: Option<&[u8]>) -> Self {
        let position = position.map(PassPosition::decode).unwrap_or_default();
        Self {
            part: part.clone(),
            is_resumed: position.visited().is_some(),
            has_skipped_drive: false,
            pass: KeyPass::new(part, PassKind::Scrub, position),
            stats: ScanStats::default(),
        }
    }

    /// Returns the statistics since this value was created.
    pub fn stats(&self) -> ScanStats {
        self.stats
    }

    /// Returns whether a drive was offline or unreadable for some keys since this value was created.
    pub fn has_skipped_drive(&self) -> bool {
        self.has_skipped_drive
    }

    /// Returns an opaque position from which any node can continue.
    pub fn position(&self) -> Vec<u8> {
        self.pass.position().encode()
    }

    /// Reads a part of the index, or verifies some keys. Returns `false` at the end.
    pub fn step(&mut self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let namespace = &self.part.namespace;
            match self.pass.step().await {
                PassStep::Reading => {}
                PassStep::BatchRead(batch) => {
                    self.has_skipped_drive |= batch
                        .slots
                        .values()
                        .any(|slot| slot.fully_scanned.len() < namespace.width());
                }
                PassStep::Healed(results) => {
                    for (key, report) in results {
                        self.stats.keys += 1;
                        self.stats.add_result(namespace, &key.record_key, &report);
                        if report.is_err() && !namespace.leaseholder.holds(key.slot) {
                            // The queue retries until the leaseholder responds.
                            namespace
                                .heal_queue
                                .push(&key.record_key, key.slot, HealDepth::Shards);
                        }
                    }
                }
                PassStep::Finished => {
                    self.stats.complete = !self.is_resumed && !self.has_skipped_drive;
                    return false;
                }
            }
            true
        })
    }
}
