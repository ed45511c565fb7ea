//! Renews leases so that tombstones can be garbage-collected.
//!
//! A tombstone is collected only under a later lease than its own (commit rule 8, tombstone
//! collection), so tombstones would accumulate on a node that never restarts. The heal scan that
//! follows a renewal collects them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, Command, LeaseGrant, State};
use futures_util::future::{BoxFuture, join};
use store::Store;
use support::tick;
use tokio::time::{Instant, sleep};
use types::{NodeId, Slot};

use crate::stats::MaintenanceStats;

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Fewer tombstones than this do not slow listings noticeably.
const TOMBSTONES_MIN: u64 = 10_000;
/// A heal scan visits every record key, so it pays off only with at least one tombstone per this
/// many keys.
const KEYS_PER_TOMBSTONE_MAX: u64 = 100;
/// A renewal waits for a poll interval with at most this many new tombstones, so that collection
/// does not compete with a mass deletion, and steady deletions do not cause frequent heal scans.
const QUIET_TOMBSTONES_MAX: u64 = 10;
/// Time since the last renewal after which it waits neither for that nor for heal.
const WAIT_MAX: Duration = Duration::from_secs(6 * 3600);

/// How often to check whether an import waits for a renewal.
const REQUEST_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Requested renewals average at most one per this time, because each causes a heal scan.
const REQUEST_INTERVAL: Duration = Duration::from_secs(600);
/// How many requested renewals may follow each other without that delay.
const REQUEST_BURST: u32 = 10;

/// Renews this process's leases whenever enough tombstones have accumulated, or one keeps a deleted
/// version from being restored. Runs forever.
pub fn renew_leases(
    cluster_state: Arc<ClusterState>,
    store: Arc<Store>,
    stats: Arc<MaintenanceStats>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        join(
            renew_for_backlog(&cluster_state, &store, &stats),
            renew_on_request(&cluster_state, &store),
        )
        .await;
    })
}

async fn renew_for_backlog(cluster_state: &ClusterState, store: &Store, stats: &MaintenanceStats) {
    let mut backlog = TombstoneBacklog::new(0, Instant::now());
    loop {
        sleep(POLL_INTERVAL).await;
        let written = store.counters().tombstones();
        let now = Instant::now();
        // Collection needs all drives, and a renewal would invalidate a running heal scan.
        let should_wait =
            store.healer().is_degraded() || store.counters().has_retained_tombstones();
        if backlog.is_due(written, stats.last_scan_keys(), should_wait, now)
            && renew(cluster_state, store).await
        {
            backlog = TombstoneBacklog::new(written, now);
        }
    }
}

async fn renew_on_request(cluster_state: &ClusterState, store: &Store) {
    let mut busy_until = Instant::now();
    loop {
        tick(REQUEST_POLL_INTERVAL).await;
        let now = Instant::now();
        let is_allowed = busy_until < now + REQUEST_INTERVAL * REQUEST_BURST;
        if store.counters().take_renewal_request()
            && is_allowed
            && store.healer().has_all_drives()
            && renew(cluster_state, store).await
        {
            busy_until = busy_until.max(now) + REQUEST_INTERVAL;
            // Imports repeat their request until the store has applied the grant.
            sleep(REQUEST_POLL_INTERVAL).await;
            store.counters().take_renewal_request();
        }
    }
}

/// Returns whether the renewal succeeded.
async fn renew(cluster_state: &ClusterState, store: &Store) -> bool {
    let grants = renewal_grants(&cluster_state.view(), store);
    let result = cluster_state.propose(Command::GrantLeases { grants }).await;
    match &result {
        Ok(_) => tracing::info!("renewed leases so that tombstones can be garbage-collected"),
        Err(error) => tracing::warn!(%error, "failed to renew leases for tombstone collection"),
    }
    result.is_ok()
}

/// Returns grants that reassign each slot held by the store to its leaseholder in the cluster
/// state. A slot in which a multipart version is being copied waits for the next renewal.
fn renewal_grants(state: &State, store: &Store) -> Vec<LeaseGrant> {
    let mut held: BTreeMap<(NodeId, u64), Vec<Slot>> = BTreeMap::new();
    for (slot, lease) in Slot::all().zip(&state.leases) {
        if store.can_renew_lease(slot) {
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
    /// The counter at the last poll.
    count_at_poll: u64,
}

impl TombstoneBacklog {
    fn new(written: u64, now: Instant) -> Self {
        Self {
            count_at_renewal: written,
            renewed_at: now,
            count_at_poll: written,
        }
    }

    fn is_due(&mut self, written: u64, record_keys: u64, should_wait: bool, now: Instant) -> bool {
        let recent = written - std::mem::replace(&mut self.count_at_poll, written);
        let backlog = written - self.count_at_renewal;
        let has_settled = recent <= QUIET_TOMBSTONES_MAX;
        backlog >= TOMBSTONES_MIN.max(record_keys / KEYS_PER_TOMBSTONE_MAX)
            && (has_settled && !should_wait || now - self.renewed_at >= WAIT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_needs_enough_settled_tombstones_or_timeout() {
        let start = Instant::now();
        let mut backlog = TombstoneBacklog::new(5, start);
        assert!(
            !backlog.is_due(10_004, 0, false, start + WAIT_MAX),
            "too few"
        );
        assert!(!backlog.is_due(20_000, 0, false, start), "more may follow");
        assert!(
            !backlog.is_due(20_000, 5_000_000, false, start),
            "too few for the number of keys"
        );
        assert!(!backlog.is_due(20_000, 0, true, start), "heal comes first");
        assert!(
            backlog.is_due(20_010, 1_000_000, false, start),
            "a trickle does not delay it"
        );
        assert!(backlog.is_due(40_000, 0, true, start + WAIT_MAX), "overdue");
    }

    #[test]
    fn steady_deletions_delay_renewal_until_timeout() {
        let start = Instant::now();
        let mut backlog = TombstoneBacklog::new(0, start);
        let due_after = (1..10_000_u32)
            .find(|&poll| {
                let now = start + POLL_INTERVAL * poll;
                backlog.is_due(u64::from(poll) * 100, 0, false, now)
            })
            .map(|poll| POLL_INTERVAL * poll);
        assert_eq!(due_after, Some(WAIT_MAX));
    }
}
