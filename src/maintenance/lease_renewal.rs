//! Renews leases so that tombstones can be garbage-collected.
//!
//! A tombstone is collected only under a later lease than its own (commit rule 8, tombstone
//! collection), so tombstones would accumulate on a node that never restarts. The heal scan that
//! follows a renewal collects them.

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
/// Fewer tombstones than this do not slow listings noticeably.
const TOMBSTONES_MIN: u64 = 10_000;
/// A heal scan visits every record key, so it pays off only with at least one tombstone per this
/// many keys.
const KEYS_PER_TOMBSTONE_MAX: u64 = 10;
/// A renewal waits until nothing has been deleted for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(300);
/// Time since the last renewal after which the quiet period is no longer required.
const QUIET_WAIT_MAX: Duration = Duration::from_secs(6 * 3600);

/// Renews this process's leases whenever enough tombstones have accumulated. Runs forever.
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
                        "renewed leases so that tombstones can be garbage-collected"
                    );
                    backlog = TombstoneBacklog::new(written, now);
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to renew leases for tombstone collection")
                }
            }
        }
    })
}

/// Returns grants that reassign each slot held by the store to its leaseholder in the cluster
/// state.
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

/// Tracks the tombstones written since the last renewal.
struct TombstoneBacklog {
    /// The store's tombstone counter at the last renewal.
    count_at_renewal: u64,
    renewed_at: Instant,
    /// The latest value of the counter, and when it was first observed.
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
            "too few for the number of keys"
        );
        assert!(backlog.is_due(10_005, 100_000, start + 2 * QUIET_PERIOD));
        assert!(
            backlog.is_due(20_000, 0, start + QUIET_WAIT_MAX),
            "overdue despite ongoing deletions"
        );
    }
}
