//! A drive's record of which sequence numbers have reached their write quorum.

use std::collections::BTreeMap;

use types::{DriveNumber, Epoch, SequenceNumber, Slot};

use super::batch::MAX_PEERS;
use crate::api::{CommitWatermark, WatermarkUpdate};
use crate::heal_watermarks::HealWatermarks;

/// The bits of a peer entry that hold its log position.
const POSITION_BITS: u32 = 48;
const POSITION_MASK: u64 = (1 << POSITION_BITS) - 1;

/// The commit watermarks and floors of all slots, and the peers' log positions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Watermarks {
    slots: BTreeMap<Slot, SlotWatermarks>,
    peers: [u64; MAX_PEERS],
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct SlotWatermarks {
    floor: Epoch,
    epochs: BTreeMap<Epoch, (u64, u64)>,
}

impl Watermarks {
    /// Returns whether `seq` is marked committed in `slot`.
    pub(super) fn covers(&self, slot: Slot, seq: SequenceNumber) -> bool {
        self.slots.get(&slot).is_some_and(|marks| {
            seq.epoch < marks.floor
                || marks
                    .epochs
                    .get(&seq.epoch)
                    .is_some_and(|(committed, _)| seq.sequence <= *committed)
        })
    }

    /// Returns the heal watermark of each slot that has a floor.
    pub(super) fn heal_watermarks(&self) -> HealWatermarks {
        let slots = self.slots.iter();
        let slots = slots.filter(|(_, marks)| marks.floor > Epoch::default());
        slots
            .map(|(slot, marks)| {
                let (_, complete) = marks.epochs.get(&marks.floor).copied().unwrap_or_default();
                (*slot, SequenceNumber::new(marks.floor, complete))
            })
            .collect()
    }

    /// Applies a watermark. Returns `true` if the stored one advanced.
    pub(super) fn advance(&mut self, mark: &CommitWatermark) -> bool {
        let slot = self.slots.entry(mark.slot).or_default();
        let (committed, complete) = slot.epochs.entry(mark.epoch).or_default();
        let advanced = mark.committed > *committed || mark.complete > *complete;
        *committed = mark.committed.max(*committed);
        *complete = mark.complete.max(*complete);
        advanced
    }

    /// Applies a floor and drops the watermarks below it. Returns `true` if the floor advanced.
    pub(super) fn raise_floor(&mut self, slot: Slot, epoch: Epoch) -> bool {
        let floor = self.slots.get(&slot).map(|marks| marks.floor);
        if epoch <= floor.unwrap_or_default() {
            return false;
        }
        let slot = self.slots.entry(slot).or_default();
        slot.floor = epoch;
        slot.epochs = slot.epochs.split_off(&epoch);
        true
    }

    /// Records a peer's log position, unless a higher one is stored. It displaces any other peer whose
    /// number is equal modulo [`MAX_PEERS`].
    pub(super) fn record_peer(&mut self, drive: DriveNumber, position: u64) {
        let block = u64::from(drive.as_u16()) / MAX_PEERS as u64;
        self.record_peer_entry(
            drive.index() % MAX_PEERS,
            block << POSITION_BITS | position.min(POSITION_MASK),
        );
    }

    /// Like [`Self::record_peer`], for an entry of [`Self::peers`].
    pub(super) fn record_peer_entry(&mut self, index: usize, entry: u64) {
        if let Some(current) = self.peers.get_mut(index)
            && entry & POSITION_MASK > 0
            && (entry > *current || entry >> POSITION_BITS != *current >> POSITION_BITS)
        {
            *current = entry;
        }
    }

    /// Returns the stored form of the peers: `drive number / 16 (16 bits) ‖ log position (48 bits)`,
    /// at the index `drive number % 16`.
    pub(super) fn peers(&self) -> &[u64; MAX_PEERS] {
        &self.peers
    }

    /// Applies all parts of an update.
    pub(super) fn apply(&mut self, update: &WatermarkUpdate) {
        for mark in &update.watermarks {
            self.advance(mark);
        }
        for (slot, epoch) in &update.floors {
            self.raise_floor(*slot, *epoch);
        }
        for (drive_index, position) in &update.peer_positions {
            self.record_peer(*drive_index, *position);
        }
    }

    /// Returns the whole state as one update.
    pub(super) fn to_update(&self) -> WatermarkUpdate {
        let mut update = WatermarkUpdate {
            peer_positions: known_positions(&self.peers),
            ..WatermarkUpdate::default()
        };
        for (&slot, marks) in &self.slots {
            if marks.floor > Epoch::default() {
                update.floors.push((slot, marks.floor));
            }
            update
                .watermarks
                .extend(marks.epochs.iter().map(|(epoch, (committed, complete))| {
                    CommitWatermark {
                        slot,
                        epoch: *epoch,
                        committed: *committed,
                        complete: *complete,
                    }
                }));
        }
        update
    }

    /// Drops all watermarks and floors, after the log was found damaged. Peer positions are kept.
    pub(super) fn clear(&mut self) {
        self.slots.clear();
    }
}

/// Returns `(drive number, log position)` for each peer whose position is known.
pub(super) fn known_positions(peers: &[u64; MAX_PEERS]) -> Vec<(DriveNumber, u64)> {
    let decode = |(index, entry): (u64, u64)| {
        let drive = u16::try_from((entry >> POSITION_BITS) * MAX_PEERS as u64 + index).ok()?;
        Some((DriveNumber::new(drive), entry & POSITION_MASK))
    };
    let peers = (0..).zip(*peers).filter_map(decode);
    peers.filter(|(_, position)| *position > 0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_displaces_only_one_with_the_same_entry() {
        let mut marks = Watermarks::default();
        for (drive, position) in [(1, 9), (2, 5), (33, 4), (33, 3), (2, 6), (18, 0)] {
            marks.record_peer(DriveNumber::new(drive), position);
        }
        assert_eq!(
            known_positions(marks.peers()),
            [(DriveNumber::new(33), 4), (DriveNumber::new(2), 6)]
        );
    }

    #[test]
    fn floor_of_zero_leaves_the_watermarks_unchanged() {
        let mut marks = Watermarks::default();
        assert!(!marks.raise_floor(Slot::new(3), Epoch::default()));
        assert_eq!(marks, Watermarks::default());
    }

    #[test]
    fn watermarks_and_floors_are_monotonic() {
        let slot = Slot::new(3);
        let epoch = |index| Epoch::new(0, index);
        let seq = |index, sequence| SequenceNumber::new(epoch(index), sequence);
        let mark = |index, committed| CommitWatermark {
            slot,
            epoch: epoch(index),
            committed,
            complete: 0,
        };
        let mut committed = Watermarks::default();
        assert!(!committed.covers(slot, seq(2, 1)));
        assert!(committed.advance(&mark(2, 5)));
        assert!(!committed.advance(&mark(2, 4)));
        assert!(committed.covers(slot, seq(2, 5)) && !committed.covers(slot, seq(2, 6)));
        assert!(!committed.covers(slot, seq(1, 1)), "another epoch");
        assert!(!committed.covers(Slot::new(4), seq(2, 1)), "another slot");
        assert!(committed.raise_floor(slot, epoch(2)));
        assert!(committed.covers(slot, seq(1, u64::MAX)) && !committed.covers(slot, seq(2, 6)));
        assert!(!committed.raise_floor(slot, epoch(1)));
        let mut restored = Watermarks::default();
        let update = committed.to_update();
        update
            .watermarks
            .iter()
            .for_each(|mark| assert!(restored.advance(mark)));
        update
            .floors
            .iter()
            .for_each(|(slot, epoch)| assert!(restored.raise_floor(*slot, *epoch)));
        assert_eq!(restored, committed);
    }
}
