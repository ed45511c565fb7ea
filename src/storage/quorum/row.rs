//! Decisions about moving a position of a slot's row to another drive (commit rule 12, moves).

use crate::drive_mask::DriveMask;

/// Returns whether new drives may be admitted to the `vacated` positions of a row of `drives`.
///
/// `sealed` has the positions whose drives, in the row before the change, durably reject older
/// membership indexes. Every read quorum of that row must either contain one of them, or contain no
/// vacated position. Otherwise it could miss a write that only the new drive completes.
pub fn is_sealed(drives: usize, vacated: DriveMask, sealed: DriveMask) -> bool {
    let unsealed = DriveMask::all(drives).without(sealed);
    vacated.intersection(unsealed).is_empty() || unsealed.len() < drives.div_ceil(2)
}

/// Returns whether a planned move may vacate `position` in a row of `drives`.
///
/// The row has one voter fewer until the move ends, so no other position may be out of the quorum.
pub fn can_vacate(drives: usize, position: usize, voters: DriveMask) -> bool {
    let missing = DriveMask::all(drives).without(voters);
    missing.iter().all(|missing| missing == position)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::QuorumResponses;

    fn subsets(drives: usize) -> impl Iterator<Item = DriveMask> + Clone {
        (0..1 << drives).map(DriveMask::from_bits)
    }

    #[test]
    fn row_is_sealed_exactly_if_no_old_read_quorum_can_use_a_vacated_position() {
        for drives in 1..=6 {
            let read_quorum = QuorumResponses::new(drives).read_quorum();
            for (vacated, sealed) in
                subsets(drives).flat_map(|one| subsets(drives).map(move |other| (one, other)))
            {
                let has_stale_quorum = subsets(drives).any(|quorum| {
                    quorum.len() == read_quorum
                        && quorum.intersection(sealed).is_empty()
                        && !quorum.intersection(vacated).is_empty()
                });
                assert_eq!(is_sealed(drives, vacated, sealed), !has_stale_quorum);
            }
        }
    }

    #[test]
    fn planned_move_waits_for_the_other_positions() {
        let all_but_second = DriveMask::from_bits(0b1101);
        assert!(can_vacate(4, 0, DriveMask::all(4)) && can_vacate(4, 1, all_but_second));
        assert!(!can_vacate(4, 0, all_but_second));
    }
}
