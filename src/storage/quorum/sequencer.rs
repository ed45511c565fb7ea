//! Sequence number allocation and commit watermarks for one lease (rules 1 and 6).

use std::collections::BTreeMap;

use types::{Epoch, SequenceNumber};

/// Issues the sequence numbers of one slot lease and tracks how far their records are replicated.
///
/// A restarted process needs a new lease and a new sequencer, because sequence numbers must never
/// repeat (counterexample 10). The sequencer is dropped when the lease is lost; the watermarks it
/// reported remain valid.
#[derive(Debug, Clone)]
pub struct Sequencer {
    epoch: Epoch,
    last: u64,
    /// Issued, but not yet on a write quorum.
    uncommitted: RangeSet,
    /// Issued, but not yet on all drives.
    incomplete: RangeSet,
}

impl Sequencer {
    /// Creates the sequencer for the lease granted at `epoch`.
    pub fn new(epoch: Epoch) -> Self {
        Self {
            epoch,
            last: 0,
            uncommitted: RangeSet::default(),
            incomplete: RangeSet::default(),
        }
    }

    /// Issues the next sequence number. The watermarks stay below it until it is marked.
    pub fn issue(&mut self) -> SequenceNumber {
        self.last += 1;
        self.uncommitted.push(self.last);
        self.incomplete.push(self.last);
        SequenceNumber::new(self.epoch, self.last)
    }

    /// Returns the highest sequence number issued or skipped.
    pub fn last(&self) -> SequenceNumber {
        SequenceNumber::new(self.epoch, self.last)
    }

    /// Skips all sequence numbers up to and including `seq`. Ignores those of other leases.
    pub fn skip_to(&mut self, seq: SequenceNumber) {
        if seq.epoch == self.epoch {
            self.last = self.last.max(seq.sequence);
        }
    }

    /// Records that `seq` is on a write quorum. Ignores sequence numbers of other leases.
    pub fn mark_committed(&mut self, seq: SequenceNumber) {
        if seq.epoch == self.epoch {
            self.uncommitted.remove(seq.sequence);
        }
    }

    /// Records that `seq` is on all drives of its set, which implies that it is committed.
    pub fn mark_complete(&mut self, seq: SequenceNumber) {
        if seq.epoch == self.epoch {
            self.uncommitted.remove(seq.sequence);
            self.incomplete.remove(seq.sequence);
        }
    }

    /// Releases a sequence number that was never sent to a drive, as if it had not been issued.
    ///
    /// Do not call this if the record may have reached a drive: it must then hold back the
    /// watermarks until the lease ends.
    pub fn withdraw(&mut self, seq: SequenceNumber) {
        self.mark_complete(seq);
    }

    /// Records that a heal scan found everything up to and including `sequence` on all drives.
    pub fn mark_complete_through(&mut self, sequence: u64) {
        self.uncommitted.remove_through(sequence);
        self.incomplete.remove_through(sequence);
    }

    /// Returns whether `seq` belongs to this lease and is on a write quorum.
    pub fn is_committed(&self, seq: SequenceNumber) -> bool {
        seq.epoch == self.epoch
            && (1..=self.last).contains(&seq.sequence)
            && !self.uncommitted.contains(seq.sequence)
    }

    /// Returns the `(committed, complete)` watermarks, which never decrease.
    ///
    /// Every issued sequence number up to the first is on a write quorum, and every one up to the
    /// second is on all drives.
    pub fn watermarks(&self) -> (u64, u64) {
        let watermark = |ranges: &RangeSet| ranges.first().map_or(self.last, |first| first - 1);
        (watermark(&self.uncommitted), watermark(&self.incomplete))
    }
}

/// A set of integers, stored as disjoint inclusive ranges that map first to last.
///
/// A drive that is offline for a day therefore costs one entry rather than one per write.
#[derive(Debug, Clone, Default)]
struct RangeSet(BTreeMap<u64, u64>);

impl RangeSet {
    /// Adds a number, which must be greater than all others in the set.
    fn push(&mut self, number: u64) {
        if let Some(mut range) = self.0.last_entry()
            && *range.get() + 1 == number
        {
            *range.get_mut() = number;
        } else {
            self.0.insert(number, number);
        }
    }

    fn remove(&mut self, number: u64) {
        let Some((&first, &last)) = self.0.range(..=number).next_back() else {
            return;
        };
        if last < number {
            return;
        }
        if first == number {
            self.0.remove(&first);
        } else {
            self.0.insert(first, number - 1);
        }
        if number < last {
            self.0.insert(number + 1, last);
        }
    }

    fn remove_through(&mut self, number: u64) {
        while let Some(range) = self.0.first_entry().filter(|range| *range.key() <= number) {
            let last = range.remove();
            if last > number {
                self.0.insert(number + 1, last);
            }
        }
    }

    fn contains(&self, number: u64) -> bool {
        self.0
            .range(..=number)
            .next_back()
            .is_some_and(|(_, last)| number <= *last)
    }

    fn first(&self) -> Option<u64> {
        self.0.first_key_value().map(|(first, _)| *first)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::{any, prop_assert_eq, proptest};

    use super::*;

    fn new_sequencer() -> Sequencer {
        Sequencer::new(Epoch::new(2, 7))
    }

    #[test]
    fn watermarks_stop_at_oldest_pending_sequence_number() {
        let mut sequencer = new_sequencer();
        let seqs: Vec<_> = (0..4).map(|_| sequencer.issue()).collect();
        assert_eq!(seqs[0], SequenceNumber::new(Epoch::new(2, 7), 1));
        assert!(seqs.is_sorted());
        sequencer.mark_committed(seqs[1]);
        sequencer.mark_complete(seqs[2]);
        assert_eq!(
            sequencer.watermarks(),
            (0, 0),
            "the first is not on W drives yet"
        );
        assert!(sequencer.is_committed(seqs[1]) && !sequencer.is_committed(seqs[0]));
        sequencer.mark_committed(seqs[0]);
        assert_eq!(sequencer.watermarks(), (3, 0));
        sequencer.mark_complete(seqs[0]);
        sequencer.withdraw(seqs[3]);
        assert_eq!(sequencer.watermarks(), (4, 1));
        sequencer.mark_complete_through(3);
        assert_eq!(sequencer.watermarks(), (4, 4));
        assert!(
            !sequencer.is_committed(SequenceNumber::new(Epoch::new(2, 7), 5)),
            "never issued"
        );
    }

    #[test]
    fn skipped_numbers_do_not_hold_back_watermarks() {
        let mut sequencer = new_sequencer();
        let first = sequencer.issue();
        sequencer.skip_to(SequenceNumber::new(Epoch::new(2, 7), 9));
        sequencer.skip_to(SequenceNumber::new(Epoch::new(2, 7), 5));
        sequencer.skip_to(SequenceNumber::new(Epoch::new(2, 6), 99));
        assert_eq!(
            (sequencer.watermarks(), sequencer.last().sequence),
            ((0, 0), 9)
        );
        assert_eq!(sequencer.issue().sequence, 10);
        sequencer.mark_complete(first);
        assert_eq!(sequencer.watermarks(), (9, 9));
    }

    #[test]
    fn ignores_sequence_numbers_of_other_leases() {
        let mut sequencer = new_sequencer();
        sequencer.issue();
        let other = SequenceNumber::new(Epoch::new(2, 6), 1);
        sequencer.mark_committed(other);
        sequencer.mark_complete(other);
        assert_eq!(sequencer.watermarks(), (0, 0));
        assert!(!sequencer.is_committed(other));
    }

    #[test]
    fn long_drive_outage_uses_one_range() {
        let mut sequencer = new_sequencer();
        for _ in 0..100_000 {
            let seq = sequencer.issue();
            sequencer.mark_committed(seq);
        }
        assert_eq!(
            (sequencer.uncommitted.0.len(), sequencer.incomplete.0.len()),
            (0, 1)
        );
        assert_eq!(sequencer.watermarks(), (100_000, 0));
    }

    proptest! {
        #[test]
        fn watermarks_match_reference_model(steps in proptest::collection::vec(any::<(u8, u8)>(), 0..200)) {
            let mut sequencer = new_sequencer();
            let mut uncommitted = BTreeSet::new();
            let mut incomplete = BTreeSet::new();
            let mut last = 0;
            for (step, pick) in steps {
                let sequence = u64::from(pick) % (last + 1);
                let seq = SequenceNumber::new(Epoch::new(2, 7), sequence);
                match step % 8 {
                    0..=3 => {
                        last = sequencer.issue().sequence;
                        uncommitted.insert(last);
                        incomplete.insert(last);
                    }
                    4 | 5 => {
                        sequencer.mark_committed(seq);
                        uncommitted.remove(&sequence);
                    }
                    6 => {
                        sequencer.mark_complete(seq);
                        uncommitted.remove(&sequence);
                        incomplete.remove(&sequence);
                    }
                    _ => {
                        sequencer.mark_complete_through(sequence);
                        uncommitted.retain(|pending| *pending > sequence);
                        incomplete.retain(|pending| *pending > sequence);
                    }
                }
                let watermark = |set: &BTreeSet<u64>| set.first().map_or(last, |first| first - 1);
                prop_assert_eq!(sequencer.watermarks(), (watermark(&uncommitted), watermark(&incomplete)));
                for sequence in 1..=last {
                    let committed = sequencer.is_committed(SequenceNumber::new(Epoch::new(2, 7), sequence));
                    prop_assert_eq!(committed, !uncommitted.contains(&sequence));
                }
            }
        }
    }
}
