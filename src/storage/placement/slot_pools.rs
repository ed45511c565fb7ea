//! Assigns slots to pools in proportion to their capacity (decision 0010).

use types::Slot;

/// Foreign data is ignored unless the pools' usable fractions differ by more than one over this
/// value, because the size of the stored objects is only an estimate.
const TOLERANCE_DIVISOR: u64 = 10;

/// The capacity and usage of a pool in bytes, excluding parity.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PoolCapacity {
    /// Total capacity.
    pub total: u64,
    /// Free space.
    pub free: u64,
    /// Estimated size of the stored objects. All other used space is foreign data.
    pub stored: u64,
}

impl PoolCapacity {
    fn usable(&self) -> u64 {
        self.free.saturating_add(self.stored).min(self.total)
    }
}

/// Returns each pool's weight: the bytes that it can devote to objects, free or already used.
///
/// If slots are assigned in this proportion, all pools fill up at the same time. Total capacities
/// are used instead if all pools have a similar fraction of foreign data.
pub fn pool_weights(pools: &[PoolCapacity]) -> Vec<u64> {
    let usable_permille = |capacity: &PoolCapacity| {
        (u128::from(capacity.usable()) * 1000).checked_div(capacity.total.into())
    };
    let shares = pools.iter().filter_map(usable_permille);
    let spread = shares.clone().max().unwrap_or(0) - shares.min().unwrap_or(0);
    if spread * u128::from(TOLERANCE_DIVISOR) > 1000 {
        pools.iter().map(PoolCapacity::usable).collect()
    } else {
        pools.iter().map(|capacity| capacity.total).collect()
    }
}

/// Returns the owning pool of each slot, with slot counts proportional to `weights`.
///
/// The pools are interleaved (smooth weighted round-robin), so every leaseholder has slots in each
/// pool.
pub fn assign_pools(weights: &[u64]) -> Vec<u16> {
    let total: i128 = weights.iter().copied().map(i128::from).sum();
    // If all weights are zero, treat the pools as equal.
    let shares: Vec<i128> = match total {
        0 => vec![1; weights.len()],
        _ => weights.iter().copied().map(i128::from).collect(),
    };
    let total: i128 = shares.iter().sum();
    let mut credit = vec![0i128; shares.len()];
    let next = |_| {
        credit
            .iter_mut()
            .zip(&shares)
            .for_each(|(credit, share)| *credit += share);
        let best = (0u16..).zip(&mut credit);
        let best = best.max_by_key(|(pool, credit)| (**credit, std::cmp::Reverse(*pool)));
        best.map_or(0, |(pool, credit)| {
            *credit -= total;
            pool
        })
    };
    (0..Slot::COUNT).map(next).collect()
}

/// Returns the fewest `(slot, new pool)` moves that make slot counts proportional to `weights`.
///
/// `owners` is the current pool of each slot. Slots in `relocating` are not moved.
pub fn plan_slot_moves(owners: &[u16], relocating: &[Slot], weights: &[u64]) -> Vec<(Slot, u16)> {
    let owner = |slot: &Slot| owners.get(slot.index()).copied().unwrap_or(0);
    let slots = || (0..Slot::COUNT).map(Slot::new);
    let mut deficit = vec![0i32; weights.len()];
    for pool in self::assign_pools(weights) {
        deficit
            .get_mut(usize::from(pool))
            .into_iter()
            .for_each(|deficit| *deficit += 1);
    }
    let mut owned = vec![0i32; weights.len()];
    for slot in slots() {
        let pool = usize::from(owner(&slot));
        deficit
            .get_mut(pool)
            .into_iter()
            .for_each(|deficit| *deficit -= 1);
        owned
            .get_mut(pool)
            .into_iter()
            .for_each(|owned| *owned += 1);
    }
    let surplus: Vec<i32> = deficit.iter().map(|deficit| (-deficit).max(0)).collect();
    let mut credit = vec![0i32; weights.len()];
    let mut moves = Vec::new();
    for slot in slots().filter(|slot| !relocating.contains(slot)) {
        let pool = usize::from(owner(&slot));
        let (Some(credit), Some(owned), Some(surplus)) =
            (credit.get_mut(pool), owned.get(pool), surplus.get(pool))
        else {
            continue;
        };
        *credit += surplus;
        if *credit < *owned {
            continue;
        }
        *credit -= owned;
        let target = (0u16..)
            .zip(&mut deficit)
            .max_by_key(|(_, deficit)| **deficit);
        if let Some((pool, deficit)) = target.filter(|(_, deficit)| **deficit > 0) {
            *deficit -= 1;
            moves.push((slot, pool));
        }
    }
    moves
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

    use super::*;

    fn counts(owners: &[u16], pools: usize) -> Vec<i128> {
        let count = |pool| {
            owners
                .iter()
                .filter(|owner| usize::from(**owner) == pool)
                .count()
        };
        (0..pools).map(|pool| count(pool) as i128).collect()
    }

    #[test]
    fn weights_exclude_foreign_data() {
        let capacity = |total, free, stored| PoolCapacity {
            total,
            free,
            stored,
        };
        let empty = capacity(100, 100, 0);
        let removed = PoolCapacity::default();
        assert_eq!(
            pool_weights(&[capacity(100, 10, 85), empty, removed]),
            [100, 100, 0]
        );
        assert_eq!(
            pool_weights(&[capacity(100, 10, 20), empty, removed]),
            [30, 100, 0]
        );
        assert_eq!(
            pool_weights(&[capacity(100, 31, 0), capacity(100, 30, 0)]),
            [100, 100]
        );
    }

    #[test]
    fn slots_are_proportional_to_weights() {
        let table: [(&[u64], &[i128]); 6] = [
            (&[7], &[1024]),
            (&[5, 5], &[512, 512]),
            (&[0, 0, 0, 0], &[256; 4]),
            (&[u64::MAX, 0], &[1024, 0]),
            (&[3 << 40, 1 << 40], &[768, 256]),
            (&[u64::MAX; 3], &[342, 341, 341]),
        ];
        for (free, expected) in table {
            assert_eq!(
                counts(&assign_pools(free), free.len()),
                expected,
                "{free:?}"
            );
        }
    }

    #[test]
    fn pools_are_interleaved() {
        let owners = assign_pools(&[1 << 40, 1 << 40]);
        assert!(owners.chunks(2).all(|pair| pair == [0, 1]));
    }

    fn apply_moves(before: &[u16], moves: &[(Slot, u16)]) -> Vec<u16> {
        let mut owners = before.to_vec();
        moves
            .iter()
            .for_each(|(slot, pool)| owners[slot.index()] = *pool);
        owners
    }

    #[test]
    fn rebalances_when_pool_is_added_or_removed() {
        let one = vec![0; 1024];
        let half = plan_slot_moves(&[], &[], &[5, 5]);
        assert_eq!(half.len(), 512);
        let two = apply_moves(&one, &half);
        assert!(
            two.chunks(4).all(|some| counts(some, 2) == [2, 2]),
            "scattered"
        );
        assert!(plan_slot_moves(&two, &[], &[5, 5]).is_empty());
        let three = apply_moves(&two, &plan_slot_moves(&two, &[], &[5, 5, 5]));
        assert_eq!(counts(&three, 3), [342, 341, 341]);
        let moved = plan_slot_moves(&three, &[], &[0, 5, 5]);
        assert_eq!(moved.len(), 342);
        assert_eq!(counts(&apply_moves(&three, &moved), 3), [0, 512, 512]);
        let busy: Vec<Slot> = (0..Slot::COUNT).map(Slot::new).collect();
        assert!(plan_slot_moves(&three, &busy, &[0, 5, 5]).is_empty());
    }

    proptest! {
        #[test]
        fn moves_minimum_number_of_slots(
            before in proptest::collection::vec(0u16..5, 1024),
            weights in proptest::collection::vec(0u64..1000, 5),
        ) {
            let moved = plan_slot_moves(&before, &[], &weights);
            let now = counts(&before, 5);
            let then = counts(&apply_moves(&before, &moved), 5);
            prop_assert_eq!(&then, &counts(&assign_pools(&weights), 5));
            let more: i128 = then.iter().zip(&now).map(|(then, now)| (then - now).max(0)).sum();
            prop_assert_eq!(moved.len() as i128, more);
        }

        #[test]
        fn slot_counts_stay_close_to_weights(free in proptest::collection::vec(any::<u64>(), 1..20)) {
            let total: i128 = free.iter().copied().map(i128::from).sum();
            for (share, count) in free.iter().zip(counts(&assign_pools(&free), free.len())) {
                let off = count * total - 1024 * i128::from(*share);
                prop_assert!(off.abs() <= total * free.len() as i128, "{count}");
            }
        }
    }
}
