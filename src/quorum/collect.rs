//! What may be taken away for good: collected tombstones (rule 8), rows that were never
//! committed, and rows that a settled newer one of their version replaced (rule 6).

use std::collections::{BTreeMap, BTreeSet};

use types::{Epoch, Head, Order};

use crate::ballot::{Ballot, Sighting, Want};
use crate::history::{Decided, History};
use crate::left_out::{Rule, left_out};
use crate::touch::{Touch, first_touch};

/// Rows that one drive may discard, by birth and order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Discardable {
    /// The drive.
    pub place: usize,
    /// The rows, as it answered them.
    pub rows: Vec<(Order, Order)>,
}

/// Rule 8. `ballot` holds answers to [`Want::All`], raised to the epoch `now` of the holder's lease. For each tombstone among
/// `versions` whose time has come, the rows to discard on every drive, in one entry each: the tombstone, and void rows, which
/// nothing but its birth may keep from coming back. Older rows of its version go
/// first: on a drive that misses the collection, a later version voids the tombstone, and not them.
pub fn collectable(ballot: &Ballot, versions: &[Decided], now: Epoch) -> Vec<Vec<(Order, Order)>> {
    let is_due = |version: &&Decided| {
        let head = &version.head;
        let later = head.order.epoch < now || left_out(Rule::CollectLater);
        let is_alone = |place: usize| ballot.of_version(place, head.version).eq([head]);
        version.is_tombstone() && later && (0..ballot.drives()).all(is_alone)
    };
    let due: Vec<&Decided> = versions.iter().filter(is_due).collect();
    if due.is_empty() || ballot.voters().len() < ballot.drives() {
        return Vec::new();
    }
    let Touch::Decided(history) = first_touch(ballot, Want::All) else {
        return Vec::new();
    };
    let with_void = |tombstone: &Decided| {
        let rows = history.void.iter().chain([&tombstone.head]);
        let rows: BTreeSet<_> = rows.map(name).collect();
        rows.into_iter().collect()
    };
    due.into_iter().map(with_void).collect()
}

/// What a first touch proved to be of no use, by drive: rows older than a committed one of their
/// version that the same drive holds (one that lacks the newer row keeps the older until heal has
/// brought it, way 3), and void rows, once all drives voted. Before that a later touch may find
/// more shards of a void row and finish it, and a late discard would take one away again.
/// Leftovers of a drive that joins go at once: it must not vote with them (way 16).
pub fn discardable(ballot: &Ballot, history: &History) -> Vec<Discardable> {
    let heads = history.versions.iter().map(|version| &version.head);
    let newest: BTreeMap<_, _> = heads.map(|head| (head.version, head)).collect();
    let replaced = |place: usize, row: &Head| {
        let newer = newest.get(&row.version).filter(|it| it.order > row.order);
        newer.is_some_and(|newer| ballot.holders(newer).contains(place))
    };
    let voted = |row: &Head| !ballot.holders(row).and(ballot.voters()).is_empty();
    let heard = ballot.voters().len() == ballot.drives() || left_out(Rule::HearAllBeforeDiscard);
    let of_place = |place: usize| {
        let rows = ballot.rows_of(place);
        let goes = |row: &&Sighting| {
            let void = history.void.contains(&row.head);
            void && (heard || !voted(&row.head)) || replaced(place, &row.head)
        };
        let rows: Vec<_> = rows
            .iter()
            .filter(goes)
            .map(|row| name(&row.head))
            .collect();
        (!rows.is_empty()).then_some(Discardable { place, rows })
    };
    (0..ballot.drives()).filter_map(of_place).collect()
}

fn name(head: &Head) -> (Order, Order) {
    (head.born, head.order)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, changed, deleted, fresh, null, settled, versioned, votes};

    fn decide(ballot: &Ballot) -> History {
        match first_touch(ballot, Want::All) {
            Touch::Decided(history) => history,
            other => panic!("{other:?}"),
        }
    }

    fn may_collect(
        ballot: &Ballot,
        tombstone: &Decided,
        now: Epoch,
    ) -> Option<Vec<(Order, Order)>> {
        collectable(ballot, &[*tombstone], now).pop()
    }

    fn later() -> Epoch {
        Epoch::new(0, 2)
    }

    #[test]
    fn a_tombstone_is_collected_in_a_later_epoch_from_all_drives() {
        let object = null(1, 2).at(1);
        let gone = deleted(object, 2);
        let rows = [settled(gone)];
        let ballot = votes(&[Some(&rows), Some(&rows), Some(&rows)]);
        let history = decide(&ballot);
        let tombstone = history.versions[0];
        assert_eq!(
            may_collect(&ballot, &tombstone, later()),
            Some(vec![(at(1), at(2))])
        );
        assert_eq!(
            may_collect(&ballot, &tombstone, gone.order.epoch),
            None,
            "way 8: its own epoch"
        );

        let mut silent = ballot.clone();
        silent.failed(2);
        assert_eq!(
            may_collect(&silent, &tombstone, later()),
            None,
            "one drive may have more"
        );
        let mut joining = ballot.clone();
        joining.joining(2, rows.to_vec());
        assert_eq!(
            may_collect(&joining, &tombstone, later()),
            None,
            "one drive does not vote"
        );
        let mut behind = ballot.clone();
        behind.voted(2, vec![settled(object)]);
        assert_eq!(
            may_collect(&behind, &tombstone, later()),
            None,
            "one drive lacks it"
        );
        behind.voted(2, vec![settled(gone), settled(object)]);
        assert_eq!(
            may_collect(&behind, &tombstone, later()),
            None,
            "one drive has what it took away"
        );
        let mut ahead = ballot.clone();
        ahead.voted(2, vec![fresh(null(1, 2).at(3)), settled(gone)]);
        assert_eq!(
            may_collect(&ahead, &tombstone, later()),
            None,
            "one drive has something newer"
        );
        let living = Decided {
            head: object,
            ..tombstone
        };
        assert_eq!(
            may_collect(&ballot, &living, later()),
            None,
            "not a tombstone"
        );
    }

    #[test]
    fn collection_takes_along_what_the_collected_version_kept_void() {
        let (first, second) = (versioned(1, 2).at(1), versioned(1, 2).after(9, 1));
        let void = versioned(1, 2).after(5, 1);
        let gone = deleted(second, 10);
        let rows = [settled(gone), settled(first)];
        let more = [settled(gone), fresh(void), settled(first)];
        let ballot = votes(&[Some(&rows), Some(&more), Some(&rows)]);
        let tombstone = decide(&ballot).versions[0];
        let expected = Some(vec![(at(5), at(5)), (at(9), at(10))]);
        assert_eq!(may_collect(&ballot, &tombstone, later()), expected);
    }

    #[test]
    fn collection_waits_for_a_history_that_is_open_elsewhere() {
        let (first, second) = (versioned(1, 2).at(1), versioned(1, 2).after(9, 1));
        let gone = deleted(first, 4);
        let rows = [fresh(second), settled(gone)];
        let ballot = votes(&[Some(&rows[1..]), Some(&rows), Some(&rows[1..])]);
        let tombstone = Decided::from(&ballot.seen(Want::All).unwrap()[1]);
        assert!(tombstone.is_tombstone());
        assert_eq!(may_collect(&ballot, &tombstone, later()), None);
    }

    #[test]
    fn only_void_and_replaced_rows_are_discarded() {
        let object = null(3, 2).at(1);
        let change = changed(object, 2);
        let void = null(3, 2).at(3);
        let ballot = votes(&[
            Some(&[fresh(void), settled(change), settled(object)]),
            Some(&[fresh(change), fresh(object)]),
            Some(&[fresh(object)]),
            Some(&[]),
            Some(&[fresh(change)]),
        ]);
        let history = decide(&ballot);
        assert_eq!(history.void, [void]);
        let expected = [
            Discardable {
                place: 0,
                rows: vec![(at(3), at(3)), (at(1), at(1))],
            },
            Discardable {
                place: 1,
                rows: vec![(at(1), at(1))],
            },
        ];
        assert_eq!(
            discardable(&ballot, &history),
            expected,
            "place 2 lacks the newer row"
        );
    }

    #[cfg(feature = "mutants")]
    #[test]
    #[should_panic(expected = "the silent one may have a second shard")]
    fn a_discard_before_all_were_heard_is_caught() {
        crate::leave_out(Rule::HearAllBeforeDiscard);
        nothing_is_discarded_below_a_row_that_may_yet_be_lost();
    }

    #[test]
    fn nothing_is_discarded_below_a_row_that_may_yet_be_lost() {
        let mut ballot = votes(&[
            Some(&[fresh(null(2, 2).at(2)), fresh(null(2, 2).at(1))]),
            Some(&[fresh(null(2, 2).at(1))]),
            Some(&[fresh(null(2, 2).at(1))]),
            Some(&[fresh(null(2, 2).at(1))]),
        ]);
        let history = decide(&ballot);
        assert_eq!(history.versions[0].head.order, at(1));
        let void = Discardable {
            place: 0,
            rows: vec![(at(2), at(2))],
        };
        assert_eq!(discardable(&ballot, &history), [void]);
        ballot.failed(3);
        let history = decide(&ballot);
        assert_eq!(history.void.len(), 1);
        assert_eq!(
            discardable(&ballot, &history),
            [],
            "the silent one may have a second shard"
        );
        ballot.failed(2);
        assert_eq!(
            first_touch(&ballot, Want::All),
            Touch::Wait,
            "the silent two may have it"
        );
    }
}
