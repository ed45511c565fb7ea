//! Determines which records a heal scan must visit (decision 0063).
//!
//! A slot's heal watermark consists of its *commit floor*, the epoch below which a scan found every
//! record on all drives, and that epoch's `complete` sequence. There are exceptions:
//!
//! - Only a floor covers tombstones and parts, so a later lease examines each once.
//! - No watermark covers a record without its shard, or one whose log entry is lost.
//! - A key with a known bad shard or a partly collected tombstone is always examined.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drive::Drive;
use drive::{HealWatermarks, KeySpace, RecordKey};
use futures_util::future::join_all;
use layout::PositionState;
use types::{DriveNumber, RecordKind, SequenceNumber, Slot, SlotMask};

use crate::list::union_scan::{KeyReplicas, UnionScan};
use crate::set::leaseholder::Lease;
use crate::set::namespace::Namespace;
use crate::set::rows::Row;

/// The records of one namespace that a scan visits: those of some slots, above their heal watermarks.
pub(super) struct ScanScope {
    marks: HealWatermarks,
    /// The drives whose watermarks are known. The others were
    /// offline or rebuilding, and are not scanned even if they return. `None` if all are scanned.
    voters: Option<BTreeSet<DriveNumber>>,
}

impl ScanScope {
    /// Returns the scope with all records of the leased slots.
    pub(super) fn full(leases: &[Lease]) -> Self {
        let slots = leases.iter().map(|lease| lease.fence.slot);
        let marks = slots.map(|slot| (slot, SequenceNumber::ZERO));
        Self {
            marks: marks.collect(),
            voters: None,
        }
    }

    /// Returns the scope with the records of the leased slots that some drive may lack.
    ///
    /// A slot's watermark is the lowest on any drive, so it is also valid for a drive that was
    /// rolled back. A drive that reports none makes the scope full, unless it is being rebuilt.
    pub(super) async fn changes(namespace: &Namespace, leases: &[Lease]) -> Self {
        if leases.is_empty() {
            return Self::full(leases);
        }
        let by_drive = VoterWatermarks::fetch(namespace).await;
        let full = namespace.rescan.full();
        let lowest = |lease: &Lease| {
            let slot = lease.fence.slot;
            let lowest = by_drive.lowest(namespace, slot);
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
            marks: leases.iter().map(lowest).collect(),
            voters: Some(by_drive.0.into_keys().collect()),
        }
    }

    /// Starts scanning the scope at the index key `position`.
    pub(super) fn scan(&self, namespace: &Arc<Namespace>, position: Vec<u8>) -> UnionScan {
        let positions = |row: &Row| match &self.voters {
            Some(voters) => row.select(|state, member| {
                state == PositionState::Serving && voters.contains(&member.number)
            }),
            None => row.occupied(),
        };
        UnionScan::of_positions(&namespace.part(self.slots()), position, positions)
            .above(&self.marks)
    }

    /// Returns the slots of which the scope includes any records.
    pub(super) fn slots(&self) -> SlotMask {
        self.marks.iter().map(|(slot, _)| slot).collect()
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

/// The heal watermarks of the voting drives of a namespace, by drive number.
pub(super) struct VoterWatermarks(BTreeMap<DriveNumber, HealWatermarks>);

impl VoterWatermarks {
    pub(super) async fn fetch(namespace: &Namespace) -> Self {
        let table = namespace.rows.table();
        let voters = Vec::from_iter(
            table
                .holders()
                .map(|holder| &holder.member)
                .filter(|member| member.is_voting()),
        );
        let responses = join_all(voters.iter().map(|member| member.heal_watermarks())).await;
        let online = voters
            .iter()
            .zip(responses)
            .filter(|(_, response)| !matches!(response, Err(drive::Error::Offline(_))));
        Self(
            online
                .map(|(member, response)| (member.number, response.unwrap_or_default()))
                .collect(),
        )
    }

    /// Returns the lowest watermark in a slot's row, or `None` if a drive has none.
    pub(super) fn lowest(&self, namespace: &Namespace, slot: Slot) -> Option<SequenceNumber> {
        let row = namespace.rows.row(slot);
        let serving = row
            .select(|state, _| state == PositionState::Serving)
            .iter();
        let known = serving.filter_map(|position| self.0.get(&row.members[position].number));
        known.map(|marks| marks.get(slot)).min().flatten()
    }
}
