//! Which pool is the home of which slot (decision 0010).

use types::Slot;

/// Pools count as equally full of other things unless they differ by one part of their size in so many: what is stored is
/// known only roughly.
const ROUGHLY: u64 = 10;

/// The bytes of a pool, without parity.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Room {
    /// Its size.
    pub total: u64,
    /// What is free.
    pub free: u64,
    /// About what its objects take. The rest is taken by other things.
    pub stored: u64,
}

impl Room {
    fn ours(&self) -> u64 {
        self.free.saturating_add(self.stored).min(self.total)
    }
}

/// What each pool has for objects: what is free there, and what they take already. With slots in this proportion all
/// pools are full at the same time.
pub fn space(rooms: &[Room]) -> Vec<u64> {
    let thousandths = |room: &Room| (u128::from(room.ours()) * 1000).checked_div(room.total.into());
    let parts = rooms.iter().filter_map(thousandths);
    let spread = parts.clone().max().unwrap_or(0) - parts.min().unwrap_or(0);
    match spread * u128::from(ROUGHLY) > 1000 {
        true => rooms.iter().map(Room::ours).collect(),
        false => rooms.iter().map(|room| room.total).collect(),
    }
}

/// The home of each slot, a pool by its number: as many slots for each as its part of the `space` of all
/// pools. A pool's slots lie scattered, so that every holder has some of each pool.
pub fn homes(space: &[u64]) -> Vec<u16> {
    let total: i128 = space.iter().copied().map(i128::from).sum();
    // Of pools that are nothing, none is better than the others.
    let parts: Vec<i128> = match total {
        0 => vec![1; space.len()],
        _ => space.iter().copied().map(i128::from).collect(),
    };
    let total: i128 = parts.iter().sum();
    let mut due = vec![0i128; parts.len()];
    let next = |_| {
        due.iter_mut()
            .zip(&parts)
            .for_each(|(due, part)| *due += part);
        let most = (0u16..).zip(&mut due);
        let most = most.max_by_key(|(pool, due)| (**due, std::cmp::Reverse(*pool)));
        most.map_or(0, |(pool, due)| {
            *due -= total;
            pool
        })
    };
    (0..Slot::COUNT).map(next).collect()
}

/// The slots that get a new home, and which, so that each pool has its part by `space` again: as few as
/// possible. Those that are `on_the_move` stay as they are.
pub fn moves(homes: &[u16], on_the_move: &[Slot], space: &[u64]) -> Vec<(Slot, u16)> {
    let home = |slot: &Slot| homes.get(slot.index()).copied().unwrap_or(0);
    let slots = || (0..Slot::COUNT).map(Slot::new);
    let mut lack = vec![0i32; space.len()];
    for pool in self::homes(space) {
        lack.get_mut(usize::from(pool))
            .into_iter()
            .for_each(|lack| *lack += 1);
    }
    let mut has = vec![0i32; space.len()];
    for slot in slots() {
        let pool = usize::from(home(&slot));
        lack.get_mut(pool).into_iter().for_each(|lack| *lack -= 1);
        has.get_mut(pool).into_iter().for_each(|has| *has += 1);
    }
    let gives: Vec<i32> = lack.iter().map(|lack| (-lack).max(0)).collect();
    let mut due = vec![0i32; space.len()];
    let mut moves = Vec::new();
    for slot in slots().filter(|slot| !on_the_move.contains(slot)) {
        let pool = usize::from(home(&slot));
        let (Some(due), Some(has), Some(gives)) =
            (due.get_mut(pool), has.get(pool), gives.get(pool))
        else {
            continue;
        };
        *due += gives;
        if *due < *has {
            continue;
        }
        *due -= has;
        let takes = (0u16..).zip(&mut lack).max_by_key(|(_, lack)| **lack);
        if let Some((pool, lack)) = takes.filter(|(_, lack)| **lack > 0) {
            *lack -= 1;
            moves.push((slot, pool));
        }
    }
    moves
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

    fn counts(homes: &[u16], pools: usize) -> Vec<i128> {
        let count = |pool| {
            homes
                .iter()
                .filter(|home| usize::from(**home) == pool)
                .count()
        };
        (0..pools).map(|pool| count(pool) as i128).collect()
    }

    #[test]
    fn what_other_things_take_is_no_space() {
        let room = |total, free, stored| Room {
            total,
            free,
            stored,
        };
        let (empty, out) = (room(100, 100, 0), Room::default());
        assert_eq!(space(&[room(100, 10, 85), empty, out]), [100, 100, 0]);
        assert_eq!(space(&[room(100, 10, 20), empty, out]), [30, 100, 0]);
        assert_eq!(space(&[room(100, 31, 0), room(100, 30, 0)]), [100, 100]);
    }

    #[test]
    fn pools_get_slots_as_they_have_space() {
        let table: [(&[u64], &[i128]); 6] = [
            (&[7], &[1024]),
            (&[5, 5], &[512, 512]),
            (&[0, 0, 0, 0], &[256; 4]),
            (&[u64::MAX, 0], &[1024, 0]),
            (&[3 << 40, 1 << 40], &[768, 256]),
            (&[u64::MAX; 3], &[342, 341, 341]),
        ];
        for (free, expected) in table {
            assert_eq!(counts(&homes(free), free.len()), expected, "{free:?}");
        }
    }

    #[test]
    fn a_range_of_slots_has_some_of_each_pool() {
        let homes = homes(&[1 << 40, 1 << 40]);
        assert!(homes.chunks(2).all(|pair| pair == [0, 1]));
    }

    fn after(before: &[u16], moves: &[(Slot, u16)]) -> Vec<u16> {
        let mut homes = before.to_vec();
        moves
            .iter()
            .for_each(|(slot, pool)| homes[slot.index()] = *pool);
        homes
    }

    #[test]
    fn a_pool_that_comes_takes_its_part_and_one_that_goes_gives_all() {
        let one = vec![0; 1024];
        let half = moves(&[], &[], &[5, 5]);
        assert_eq!(half.len(), 512);
        let two = after(&one, &half);
        assert!(
            two.chunks(4).all(|some| counts(some, 2) == [2, 2]),
            "scattered"
        );
        assert!(moves(&two, &[], &[5, 5]).is_empty());
        let three = after(&two, &moves(&two, &[], &[5, 5, 5]));
        assert_eq!(counts(&three, 3), [342, 341, 341]);
        let moved = moves(&three, &[], &[0, 5, 5]);
        assert_eq!(moved.len(), 342);
        assert_eq!(counts(&after(&three, &moved), 3), [0, 512, 512]);
        let busy: Vec<Slot> = (0..Slot::COUNT).map(Slot::new).collect();
        assert!(moves(&three, &busy, &[0, 5, 5]).is_empty());
    }

    proptest! {
        #[test]
        fn as_few_slots_move_as_possible(
            before in proptest::collection::vec(0u16..5, 1024),
            space in proptest::collection::vec(0u64..1000, 5),
        ) {
            let moved = moves(&before, &[], &space);
            let (now, then) = (counts(&before, 5), counts(&after(&before, &moved), 5));
            prop_assert_eq!(&then, &counts(&homes(&space), 5));
            let more: i128 = then.iter().zip(&now).map(|(then, now)| (then - now).max(0)).sum();
            prop_assert_eq!(moved.len() as i128, more);
        }

        #[test]
        fn no_pool_is_far_from_its_part(free in proptest::collection::vec(any::<u64>(), 1..20)) {
            let total: i128 = free.iter().copied().map(i128::from).sum();
            for (part, count) in free.iter().zip(counts(&homes(&free), free.len())) {
                let off = count * total - 1024 * i128::from(*part);
                prop_assert!(off.abs() <= total * free.len() as i128, "{count}");
            }
        }
    }
}
