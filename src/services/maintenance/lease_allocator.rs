//! The lease allocator. On the Raft leader, it grants slots that have no live leaseholder and
//! balances slots across processes.

use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, Command, LeaseGrant, State};
use placement::{LeaseholderId, balance_leases};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval};
use types::{NodeId, Slot, StartId};

/// How often leases are checked in the absence of membership changes.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the set of live processes must be stable before slots move only for balance.
const REBALANCE_DELAY: Duration = Duration::from_secs(3);

/// Grants slots to the serving processes while this node is the Raft leader.
///
/// `serving` must return a sorted list. `changes` signals that it may have changed, and the
/// function returns when that channel closes.
pub async fn run_lease_allocator(
    cluster_state: Arc<ClusterState>,
    serving: impl Fn() -> Vec<LeaseholderId>,
    mut changes: watch::Receiver<u64>,
) {
    let mut ticks = interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut live = Vec::new();
    let mut stable_since = Instant::now();
    // The applied index at which the leases last suited the live processes.
    let mut balanced_at = None;
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            changed = changes.changed() => if changed.is_err() { return },
        }
        let current = serving();
        if current != live {
            live = current;
            stable_since = Instant::now();
            balanced_at = None;
        }
        let applied = Some(*cluster_state.watch_applied().borrow());
        if !cluster_state.is_leader() || live.is_empty() || balanced_at == applied {
            continue;
        }
        let is_stable = stable_since.elapsed() >= REBALANCE_DELAY;
        let grants = plan_grants(&cluster_state.view(), &live, is_stable);
        if grants.is_empty() {
            balanced_at = applied.filter(|_| is_stable);
            continue;
        }
        let slots: usize = grants.iter().map(|grant| grant.slots.len()).sum();
        match cluster_state.propose(Command::GrantLeases { grants }).await {
            Ok(epoch) => tracing::info!(slots, ?epoch, nodes = live.len(), "granted slot leases"),
            Err(error) => {
                tracing::warn!(%error, "failed to grant leases on slots (key partitions)");
            }
        }
    }
}

/// Returns the grants to propose. Until membership is stable, there are none unless a slot lacks a
/// live leaseholder.
fn plan_grants(state: &State, live: &[LeaseholderId], is_stable: bool) -> Vec<LeaseGrant> {
    let owner = |slot: usize| {
        let lease = state
            .leases
            .get(slot)
            .filter(|lease| lease.node != NodeId::NONE)?;
        Some((lease.node, StartId::new(lease.incarnation)))
    };
    let held: Vec<Option<LeaseholderId>> = (0..usize::from(Slot::COUNT)).map(owner).collect();
    let is_live = |owner: &Option<LeaseholderId>| owner.is_some_and(|owner| live.contains(&owner));
    if !is_stable && held.iter().all(is_live) {
        return Vec::new();
    }
    let grant = |((node, start), slots): (LeaseholderId, Vec<Slot>)| LeaseGrant {
        node,
        incarnation: start.as_u64(),
        slots,
    };
    balance_leases(&held, live).into_iter().map(grant).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(node: u64, start: u64) -> LeaseholderId {
        (NodeId::new(node), StartId::new(start))
    }

    #[test]
    fn fails_over_immediately_but_rebalances_only_when_stable() {
        let mut state = State::default();
        let grant = |state: &mut State, index, grants| {
            state
                .apply(index, &Command::GrantLeases { grants })
                .unwrap();
        };
        let all = plan_grants(&state, &[process(1, 7)], false);
        assert_eq!(
            all.iter().map(|grant| grant.slots.len()).sum::<usize>(),
            1024
        );
        grant(&mut state, 5, all);
        let two = [process(1, 7), process(2, 8)];
        assert_eq!(plan_grants(&state, &two, false), []);
        let half = plan_grants(&state, &two, true);
        assert_eq!(
            half.iter().map(|grant| grant.slots.len()).sum::<usize>(),
            512
        );
        grant(&mut state, 6, half);
        let restarted = [process(1, 9), process(2, 8)];
        let regranted = plan_grants(&state, &restarted, false);
        assert_eq!(
            regranted
                .iter()
                .map(|grant| grant.slots.len())
                .sum::<usize>(),
            512
        );
        assert!(
            regranted
                .iter()
                .all(|grant| (grant.node, grant.incarnation) == (NodeId::new(1), 9))
        );
    }
}
