//! Determines which records a heal scan must visit (decision 0063).

use std::sync::Arc;

use drive::{HealWatermarks, KeySpace, RecordKey};
use futures_util::future::join_all;
use quorum::DriveMask;
use types::{RecordKind, SequenceNumber, Slot};

use crate::list::union_scan::{KeyReplicas, UnionScan};
use crate::record::location::SlotMask;
use crate::set::ErasureSet;
use crate::set::leaseholder::Lease;

/// The records of one set that a scan visits: those of some slots, above their heal watermarks.
pub(super) struct ScanScope {
    marks: Arc<HealWatermarks>,
    /// The drives whose watermarks are unknown because they were offline or rebuilding. They are not
    /// scanned, even if they return.
    offline: DriveMask,
}

impl ScanScope {
    /// Returns the scope with all records of the leased slots.
    pub(super) fn full(leases: &[Lease]) -> Self {
        let slots = leases.iter().map(|lease| lease.fence.slot);
        let marks = slots.map(|slot| (slot, SequenceNumber::ZERO));
        Self {
            marks: Arc::new(marks.collect()),
            offline: DriveMask::NONE,
        }
    }

    /// Returns the scope with the records of the leased slots that some drive may lack.
    ///
    /// A slot's watermark is the lowest on any drive, so it is also valid for a drive that was
    /// rolled back. A drive that reports none makes the scope full, unless it is being rebuilt.
    pub(super) async fn changes(set: &ErasureSet, leases: &[Lease]) -> Self {
        if leases.is_empty() {
            return Self::full(leases);
        }
        let voting = set.voting_drives();
        let responses = join_all(set.drives.iter().map(|drive| drive.heal_watermarks())).await;
        let mut by_drive = Vec::new();
        let mut offline = DriveMask::NONE;
        for (drive_index, response) in responses.into_iter().enumerate() {
            match response {
                _ if !voting.contains(drive_index) => offline.insert(drive_index),
                Err(drive::Error::Offline(_)) => offline.insert(drive_index),
                response => by_drive.push(response.unwrap_or_default()),
            }
        }
        let full = set.rescan.full();
        let lowest = |lease: &Lease| {
            let slot = lease.fence.slot;
            let lowest = by_drive.iter().map(|marks| marks.get(slot)).min().flatten();
            // A forced recovery starts a new generation, and may accept drives that lost writes.
            let is_valid = |mark: &SequenceNumber| {
                mark.epoch.generation() == lease.epoch.generation() && !full.contains(slot)
            };
            (
                slot,
                lowest.filter(is_valid).unwrap_or(SequenceNumber::ZERO),
            )
        };
        Self {
            marks: Arc::new(leases.iter().map(lowest).collect()),
            offline,
        }
    }

    /// Starts scanning the scope at the index key `position`.
    pub(super) fn scan(&self, set: &Arc<ErasureSet>, position: Vec<u8>) -> UnionScan {
        UnionScan::new(set, position)
            .without(self.offline)
            .above(Arc::clone(&self.marks))
    }

    /// Returns whether the scope leaves out any drive.
    pub(super) fn omits_drives(&self) -> bool {
        !self.offline.is_empty()
    }

    /// Returns whether the scope includes any records of a slot.
    pub(super) fn contains(&self, slot: Slot) -> bool {
        self.marks.get(slot).is_some()
    }

    /// Returns the slots of which the scope includes all records.
    pub(super) fn full_slots(&self) -> SlotMask {
        let marks = self.marks.iter();
        let full = marks.filter(|(_, mark)| *mark == SequenceNumber::ZERO);
        full.map(|(slot, _)| slot).collect()
    }

    /// Returns whether the scope omits any records of its slots.
    pub(super) fn is_partial(&self) -> bool {
        self.marks
            .iter()
            .any(|(_, mark)| mark != SequenceNumber::ZERO)
    }

    /// Returns the scan prefix of a closed upload's parts, if the scope may omit some of them.
    /// They are left over if the upload's cleanup was interrupted.
    pub(super) fn omitted_parts(
        &self,
        record_key: &RecordKey,
        slot: Slot,
        replicas: &KeyReplicas,
    ) -> Option<Vec<u8>> {
        let floor = self.marks.get(slot)?.epoch;
        let is_old_upload = record_key.space() == KeySpace::Uploads
            && replicas.headers().any(|header| {
                header.kind == RecordKind::Tombstone && header.created_seq.epoch < floor
            });
        is_old_upload.then(|| record_key.parts_prefix_of_upload())
    }
}
