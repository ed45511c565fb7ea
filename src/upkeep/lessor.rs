//! Who holds which slots: the ledger's leader grants those that nobody living holds, and spreads
//! them evenly.

use std::sync::Arc;
use std::time::Duration;

use ledger::{Command, Grant, Ledger, State};
use placement::{Holder, spread};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval};
use types::{NodeId, Slot, StartId};

/// How often leases are looked at while nothing is heard.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Slots that have a living holder move only once the same processes have lived for so long.
const STEADY: Duration = Duration::from_secs(3);

/// Grants slots, whenever this node leads the ledger, to the processes that are `serving`, which come sorted. Ends
/// with the `changes` of these.
pub async fn grant_slots(
    ledger: Arc<Ledger>,
    serving: impl Fn() -> Vec<Holder>,
    mut changes: watch::Receiver<u64>,
) {
    let mut ticks = interval(LOOK_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut living, mut since) = (Vec::new(), Instant::now());
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            changed = changes.changed() => if changed.is_err() { return },
        }
        let now = serving();
        if now != living {
            (living, since) = (now, Instant::now());
        }
        if !ledger.leads() || living.is_empty() {
            continue;
        }
        let grants = due(&ledger.view(), &living, since.elapsed() >= STEADY);
        if grants.is_empty() {
            continue;
        }
        let slots: usize = grants.iter().map(|grant| grant.slots.len()).sum();
        match ledger.propose(Command::Lease { grants }).await {
            Ok(epoch) => tracing::info!(slots, ?epoch, nodes = living.len(), "slots were granted"),
            Err(error) => tracing::warn!(%error, "slots could not be granted"),
        }
    }
}

/// What to grant now.
fn due(state: &State, living: &[Holder], steady: bool) -> Vec<Grant> {
    let holder = |slot: usize| {
        let lease = state.leases.get(slot).filter(|lease| lease.node > 0)?;
        Some((NodeId::new(lease.node), StartId::new(lease.start)))
    };
    let held: Vec<Option<Holder>> = (0..usize::from(Slot::COUNT)).map(holder).collect();
    let lives = |holder: &Option<Holder>| holder.is_some_and(|holder| living.contains(&holder));
    if !steady && held.iter().all(lives) {
        return Vec::new();
    }
    let grant = |((node, start), slots): (Holder, Vec<Slot>)| Grant {
        node: node.as_u64(),
        start: start.as_u64(),
        slots: slots.into_iter().map(Slot::number).collect(),
    };
    spread(&held, living).into_iter().map(grant).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holder(node: u64, start: u64) -> Holder {
        (NodeId::new(node), StartId::new(start))
    }

    #[test]
    fn slots_move_at_once_for_the_dead_and_later_for_evenness() {
        let mut state = State::default();
        let grant = |state: &mut State, index, grants| {
            state.apply(index, &Command::Lease { grants }).unwrap();
        };
        let all = due(&state, &[holder(1, 7)], false);
        assert_eq!(
            all.iter().map(|grant| grant.slots.len()).sum::<usize>(),
            1024
        );
        grant(&mut state, 5, all);
        let two = [holder(1, 7), holder(2, 8)];
        assert_eq!(due(&state, &two, false), []);
        let half = due(&state, &two, true);
        assert_eq!(
            half.iter().map(|grant| grant.slots.len()).sum::<usize>(),
            512
        );
        grant(&mut state, 6, half);
        let restarted = [holder(1, 9), holder(2, 8)];
        let again = due(&state, &restarted, false);
        assert_eq!(
            again.iter().map(|grant| grant.slots.len()).sum::<usize>(),
            512
        );
        assert!(
            again
                .iter()
                .all(|grant| (grant.node, grant.start) == (1, 9))
        );
    }
}
