//! Balances slot leases across live server processes.

use std::collections::{BTreeMap, BTreeSet};

use types::{NodeId, Slot, StartId};

/// Identifies a process that can hold leases, by its node and start ID.
pub type LeaseholderId = (NodeId, StartId);

/// Returns the grants that give every slot a live leaseholder, with slot counts that differ by at
/// most one.
///
/// As few slots as possible move, because the keys of a moved slot need new recovery reads.
///
/// `current` lists the leaseholders by slot number; slots beyond its end are unassigned. The result
/// is sorted and contains each process and slot at most once. It is empty if nothing needs to
/// change or no process is live.
pub fn balance_leases(
    current: &[Option<LeaseholderId>],
    live: &[LeaseholderId],
) -> Vec<(LeaseholderId, Vec<Slot>)> {
    let live: BTreeSet<LeaseholderId> = live.iter().copied().collect();
    if live.is_empty() {
        return Vec::new();
    }
    let mut slots: BTreeMap<LeaseholderId, Vec<Slot>> =
        live.iter().map(|owner| (*owner, Vec::new())).collect();
    let mut free = Vec::new();
    for slot in Slot::all() {
        let owner = current.get(slot.index()).copied().flatten();
        match owner.and_then(|owner| slots.get_mut(&owner)) {
            Some(owned) => owned.push(slot),
            None => free.push(slot),
        }
    }
    let shares = target_counts(&slots);
    for (owner, share) in &shares {
        let owned = slots.entry(*owner).or_default();
        free.extend(owned.split_off(owned.len().min(*share)));
    }
    free.sort_unstable();
    let mut free = free.into_iter();
    let grants = shares.into_iter().map(|(owner, share)| {
        let missing = share - slots.get(&owner).map_or(0, Vec::len);
        (owner, free.by_ref().take(missing).collect())
    });
    grants
        .filter(|(_, slots): &(_, Vec<_>)| !slots.is_empty())
        .collect()
}

/// Returns how many slots each process should hold. The remainder goes to those that already hold
/// the most.
fn target_counts(slots: &BTreeMap<LeaseholderId, Vec<Slot>>) -> BTreeMap<LeaseholderId, usize> {
    let all = usize::from(Slot::COUNT);
    let process_count = slots.len();
    let mut by_count: Vec<_> = slots
        .iter()
        .map(|(owner, owned)| (owned.len(), *owner))
        .collect();
    by_count.sort_unstable_by_key(|(count, owner)| (std::cmp::Reverse(*count), *owner));
    let ranked = by_count.into_iter().enumerate();
    let share = |(rank, (_, owner))| {
        (
            owner,
            all / process_count + usize::from(rank < all % process_count),
        )
    };
    ranked.map(share).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

    use super::*;

    fn process(node: u64) -> LeaseholderId {
        (NodeId::new(node), StartId::new(node * 100))
    }

    fn processes(count: u64) -> Vec<LeaseholderId> {
        (1..=count).map(process).collect()
    }

    /// Returns each slot's leaseholder after rebalancing.
    fn apply_grants(
        current: &[Option<LeaseholderId>],
        live: &[LeaseholderId],
    ) -> Vec<Option<LeaseholderId>> {
        let mut after = current.to_vec();
        after.resize(usize::from(Slot::COUNT), None);
        for (owner, slots) in balance_leases(current, live) {
            for slot in slots {
                assert_ne!(
                    after[slot.index()],
                    Some(owner),
                    "slot granted to its current leaseholder"
                );
                after[slot.index()] = Some(owner);
            }
        }
        after
    }

    fn counts(current: &[Option<LeaseholderId>], live: &[LeaseholderId]) -> Vec<usize> {
        let count = |owner| {
            current
                .iter()
                .filter(|current| **current == Some(owner))
                .count()
        };
        live.iter().map(|owner| count(*owner)).collect()
    }

    fn count_moved_slots(
        before: &[Option<LeaseholderId>],
        after: &[Option<LeaseholderId>],
    ) -> usize {
        let pairs = before.iter().zip(after);
        pairs.filter(|(before, after)| before != after).count()
    }

    #[test]
    fn single_process_gets_all_slots() {
        let grants = balance_leases(&[], &processes(1));
        assert_eq!(grants.len(), 1);
        assert_eq!(grants[0].0, process(1));
        assert_eq!(grants[0].1, Slot::all().collect::<Vec<_>>());
    }

    #[test]
    fn no_grants_without_live_processes() {
        assert!(balance_leases(&[Some(process(1))], &[]).is_empty());
    }

    #[test]
    fn moves_only_slots_of_dead_process() {
        let before = apply_grants(&[], &processes(4));
        assert_eq!(counts(&before, &processes(4)), [256; 4]);
        let after = apply_grants(&before, &processes(3));
        assert_eq!(count_moved_slots(&before, &after), 256);
        assert_eq!(counts(&after, &processes(3)), [342, 341, 341]);
    }

    #[test]
    fn restarted_node_needs_new_grants() {
        let before = apply_grants(&[], &processes(2));
        let restarted = [process(1), (NodeId::new(2), StartId::new(7))];
        let after = apply_grants(&before, &restarted);
        assert_eq!(count_moved_slots(&before, &after), 512);
        assert_eq!(counts(&after, &restarted), [512, 512]);
    }

    #[test]
    fn new_process_takes_only_its_share() {
        let before = apply_grants(&[], &processes(3));
        let after = apply_grants(&before, &processes(4));
        assert_eq!(count_moved_slots(&before, &after), 256);
        assert_eq!(counts(&after, &processes(4)), [256; 4]);
    }

    /// Returns the maximum number of slots that need not move, by trying every distribution of the
    /// remainder.
    fn max_unmoved(counts: &[usize]) -> usize {
        let all = usize::from(Slot::COUNT);
        let live = counts.len();
        let choices = (0u32..1 << live).filter(|more| more.count_ones() as usize == all % live);
        let stay = |more: u32| {
            let share = |at: usize| all / live + usize::from(more & (1 << at) != 0);
            let kept = counts
                .iter()
                .enumerate()
                .map(|(at, count)| share(at).min(*count));
            kept.sum::<usize>()
        };
        choices
            .map(stay)
            .max()
            .expect("at least one distribution exists")
    }

    proptest! {
        #[test]
        fn balances_with_minimum_moves(
            weights in proptest::collection::vec(0u8..9, 1..9),
            picks in proptest::collection::vec(any::<u16>(), 0..=usize::from(Slot::COUNT)),
            alive in 1u32..256,
        ) {
            // Weights make the initial assignment uneven. Weight 0 stands for unassigned slots.
            let pool: Vec<Option<LeaseholderId>> = (1..).zip(&weights).flat_map(|(node, weight)| {
                let owner = (*weight > 0).then(|| process(node));
                std::iter::repeat_n(owner, usize::from(*weight).max(1))
            }).collect();
            let current: Vec<_> = picks.iter().map(|pick| pool[usize::from(*pick) % pool.len()]).collect();
            let live: Vec<_> = (1..=8).filter(|node| alive & (1 << (node - 1)) != 0).map(process).collect();

            let after = apply_grants(&current, &live);
            let have = counts(&after, &live);
            prop_assert_eq!(have.iter().sum::<usize>(), usize::from(Slot::COUNT));
            prop_assert!(have.iter().max().unwrap() - have.iter().min().unwrap() <= 1);
            let stayed = after.iter().zip(&current).filter(|(after, current)| after == current).count();
            prop_assert_eq!(stayed, max_unmoved(&counts(&current, &live)));

            prop_assert!(balance_leases(&after, &live).is_empty(), "already balanced");
            let reordered: Vec<_> = live.iter().rev().chain(&live).copied().collect();
            prop_assert_eq!(balance_leases(&current, &reordered), balance_leases(&current, &live));
        }
    }
}
