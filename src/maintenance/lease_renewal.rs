//! A tombstone is collected only under a later lease than its own (commit rule 8). So that they do not pile up on a node
//! that never restarts, it has its leases granted anew: the recount that follows collects them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, Command, LeaseGrant, State};
use futures_util::future::BoxFuture;
use store::Store;
use tokio::time::{Instant, sleep};
use types::Slot;

use crate::stats::MaintenanceStats;

const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// Fewer tombstones slow no list down.
const TOMBSTONES_MIN: u64 = 10_000;
/// A recount passes all registers: it is worth that for one tombstone in so many.
const KEYS_PER_TOMBSTONE_MAX: u64 = 10;
/// It waits until nothing was deleted for so long, but no longer than the second.
const QUIET_PERIOD: Duration = Duration::from_secs(300);
const QUIET_WAIT_MAX: Duration = Duration::from_secs(6 * 3600);

/// Renews this process's leases whenever enough was deleted under them. Never ends.
pub fn renew_leases(
    cluster_state: Arc<ClusterState>,
    store: Arc<Store>,
    stats: Arc<MaintenanceStats>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut backlog = TombstoneBacklog::new(0, Instant::now());
        loop {
            sleep(POLL_INTERVAL).await;
            let (written, now) = (store.counters().tombstones(), Instant::now());
            if !backlog.is_due(written, stats.last_scan_keys(), now) {
                continue;
            }
            let grants = renewal_grants(&cluster_state.view(), &store);
            match cluster_state.propose(Command::GrantLeases { grants }).await {
                Ok(_) => {
                    let tombstones = written - backlog.count_at_renewal;
                    tracing::info!(
                        tombstones,
                        "leases were renewed, to collect what was deleted"
                    );
                    backlog = TombstoneBacklog::new(written, now);
                }
                Err(error) => tracing::warn!(%error, "what was deleted is not collected yet"),
            }
        }
    })
}

/// The slots that the store holds, for whom the ledger has them.
fn renewal_grants(state: &State, store: &Store) -> Vec<LeaseGrant> {
    let mut held: BTreeMap<(u64, u64), Vec<u16>> = BTreeMap::new();
    for (slot, lease) in (0..).zip(&state.leases) {
        if store.holds_lease(Slot::new(slot)) {
            held.entry((lease.node, lease.incarnation))
                .or_default()
                .push(slot);
        }
    }
    let grant = |((node, incarnation), slots)| LeaseGrant {
        node,
        incarnation,
        slots,
    };
    held.into_iter().map(grant).collect()
}

/// The tombstones since the last renewal.
struct TombstoneBacklog {
    /// How many had been written by then, and when that was.
    count_at_renewal: u64,
    renewed_at: Instant,
    /// How many there were at the last look, and since when.
    last_change: (u64, Instant),
}

impl TombstoneBacklog {
    fn new(written: u64, now: Instant) -> Self {
        Self {
            count_at_renewal: written,
            renewed_at: now,
            last_change: (written, now),
        }
    }

    fn is_due(&mut self, written: u64, record_keys: u64, now: Instant) -> bool {
        if written != self.last_change.0 {
            self.last_change = (written, now);
        }
        written - self.count_at_renewal >= TOMBSTONES_MIN.max(record_keys / KEYS_PER_TOMBSTONE_MAX)
            && (now - self.last_change.1 >= QUIET_PERIOD || now - self.renewed_at >= QUIET_WAIT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_needs_enough_tombstones_and_quiet_period_or_timeout() {
        let start = Instant::now();
        let mut backlog = TombstoneBacklog::new(5, start);
        assert!(
            !backlog.is_due(10_004, 0, start + QUIET_WAIT_MAX),
            "too few"
        );
        let mut backlog = TombstoneBacklog::new(5, start);
        assert!(
            !backlog.is_due(10_005, 0, start + QUIET_PERIOD),
            "more may follow"
        );
        assert!(
            !backlog.is_due(10_005, 1_000_000, start + 2 * QUIET_PERIOD),
            "of many"
        );
        assert!(backlog.is_due(10_005, 100_000, start + 2 * QUIET_PERIOD));
        assert!(
            backlog.is_due(20_000, 0, start + QUIET_WAIT_MAX),
            "it never rests"
        );
    }
}
