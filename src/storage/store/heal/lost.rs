//! Heals keys that have lost or undecidable versions.
//!
//! A rebuilding drive receives the record of such a version without a shard, so that it can vote
//! without denying the version. The record keeps its sequence number and is therefore never marked
//! committed by this. Drives thus retain the record that it replaced, which is repaired as well.
//!
//! A presumed record goes only to the positions that may have lost it. One whose source may still
//! return does not finish its rebuild instead (counterexample 30).

use std::sync::Arc;

use bytes::Bytes;
use drive::{InlineFrames, NO_SHARD, RecordsRequest, VersionSelector};
use quorum::{DecidedRecord, DriveMask, History, QuorumResponses};
use types::{DataLocation, RecordHeader};

use crate::commit::rewrite::fetch_record;
use crate::commit::{CommitPayload, replicate_record};
use crate::error::{Cause, Error};
use crate::heal::parts::VersionRepair;
use crate::heal::{HealMode, HealTarget};
use crate::protocol::heal::{DamageKind, DamagedVersion, KeyHealReport};
use crate::record::header_only;
use crate::set::DriveResponses;
use crate::set::leaseholder::Lease;

/// The input of one round of repairs.
pub(crate) struct RepairRound<'a> {
    pub(crate) lease: Lease,
    /// The responses. Their votes omit records whose metadata is damaged.
    pub(crate) responses: &'a DriveResponses,
    /// The votes from which the history was decided.
    pub(crate) votes: &'a QuorumResponses,
}

/// Damaged versions, newest first.
#[derive(Clone, Default)]
pub(crate) struct DamageList {
    pub(crate) versions: Vec<DamagedVersion>,
    /// Whether the last one would revert to the next version in the history.
    needs_previous: bool,
}

impl HealTarget<'_> {
    /// Repairs and counts all versions, and records the damaged ones.
    ///
    /// Returns the history of those versions whose older records may be discarded.
    pub(crate) async fn repair_versions(
        &self,
        round: &RepairRound<'_>,
        history: &History,
        report: &mut KeyHealReport,
    ) -> Result<History, Error> {
        let mut intact = history.clone();
        intact.versions.clear();
        let DamageList {
            versions: mut damaged,
            mut needs_previous,
        } = self.newer_damage.clone();
        for version in &history.versions {
            let header = version.header;
            let is_presumed = history.presumed.contains(&header);
            let repair = self.repair_record(round, version, is_presumed).await?;
            report.add(&repair);
            if repair.repaired == 0 && repair.is_readable() && !is_presumed {
                let key = &self.key_ref;
                self.set
                    .track_unrepaired(&key.record_key, key.slot, &header, repair.stale);
            }
            report.versions += 1;
            report.healthy += u64::from(repair.healthy && !is_presumed);
            let is_readable = repair.is_readable() && !is_presumed;
            if !version.is_tombstone()
                && std::mem::take(&mut needs_previous)
                && let Some(newer) = damaged.last_mut()
            {
                newer.previous = is_readable.then_some(header);
            }
            if is_readable || version.marked_committed {
                intact.versions.push(*version);
            }
            let all_responded = round.votes.responded().len() == self.set.len();
            let is_lost = repair.lost && !self.awaits_source();
            let kind = if is_lost && (all_responded || !is_presumed) {
                DamageKind::Lost
            } else if is_presumed
                || repair.lost
                || repair.unavailable && is_unconfirmed(round.responses, version)
            {
                DamageKind::Undecidable
            } else {
                continue;
            };
            let mut damage = DamagedVersion {
                header,
                kind,
                previous: None,
            };
            needs_previous = version.marked_committed
                || !self.repair_replaced(round, &mut damage, report).await?;
            report.lost += u64::from(damage.kind == DamageKind::Lost);
            report.undecidable += u64::from(damage.kind == DamageKind::Undecidable);
            damaged.push(damage);
        }
        *self.damaged.lock() = DamageList {
            versions: damaged,
            needs_previous,
        };
        Ok(intact)
    }

    /// Returns whether a drive outside the row may have the shards that this heal found missing.
    fn awaits_source(&self) -> bool {
        self.awaited_source || self.set.awaits_source()
    }

    /// Repairs the records that a damaged one replaced. Returns whether it replaced any content.
    async fn repair_replaced(
        &self,
        round: &RepairRound<'_>,
        damage: &mut DamagedVersion,
        report: &mut KeyHealReport,
    ) -> Result<bool, Error> {
        let mut newer = damage.header;
        let mut replaces_content = false;
        while let Some(history) = quorum::history_before(round.votes, &newer) {
            let mut versions = history.versions.iter();
            let Some(older) = versions.find(|version| version.header.version == newer.version)
            else {
                break;
            };
            let is_presumed = history.presumed.contains(&older.header);
            let repair = self.repair_record(round, older, is_presumed).await?;
            report.add(&repair);
            if older.is_tombstone() {
                break;
            }
            replaces_content |=
                older.header.created_seq != damage.header.created_seq || repair.is_readable();
            if repair.is_readable() {
                damage.previous.get_or_insert(older.header);
            } else if !repair.lost {
                // The previous content may return with a drive.
                damage.kind = DamageKind::Undecidable;
            }
            if older.marked_committed || repair.is_readable() && !is_presumed {
                break;
            }
            newer = older.header;
        }
        Ok(replaces_content)
    }

    /// Repairs one record, or copies it without shards if that is impossible.
    async fn repair_record(
        &self,
        round: &RepairRound<'_>,
        version: &DecidedRecord,
        is_presumed: bool,
    ) -> Result<VersionRepair, Error> {
        let header = &version.header;
        let lease = round.lease;
        let responses = round.responses;
        let (targets, awaited) = if is_presumed {
            let awaited = round.votes.awaited_proofs(header);
            let awaited = awaited.without(round.votes.drives_with(header));
            (round.votes.may_have_lost(header), awaited)
        } else {
            (DriveMask::all(self.set.len()), DriveMask::NONE)
        };
        let lacks = |drive_index: &usize| responses.replica(*drive_index, header).is_none();
        let missing: DriveMask = responses
            .readable()
            .intersection(targets)
            .iter()
            .filter(lacks)
            .collect();
        let mut repair = self
            .repair_shards(lease, responses, version, targets)
            .await?;
        if repair.unavailable && (is_presumed || is_unconfirmed(responses, version)) {
            repair.stale = DriveMask::NONE;
        } else if !repair.lost {
            repair.stale = repair.stale.union(missing).union(awaited);
            return Ok(repair);
        }
        repair.stale = repair.stale.union(missing).union(awaited);
        if self.mode == HealMode::Repair && !missing.is_empty() && repair.repaired == 0 {
            let payload = self.without_shards(responses, header, missing).await?;
            (repair.repaired, _) = replicate_record(self.set, lease, payload).await;
        }
        Ok(repair)
    }

    async fn without_shards(
        &self,
        responses: &DriveResponses,
        header: &RecordHeader,
        ready: DriveMask,
    ) -> Result<CommitPayload, Error> {
        let record_key = &self.key_ref.record_key;
        let slot = self.key_ref.slot;
        let mut inline = vec![Some(NO_SHARD); self.set.len()];
        for (drive_index, frame) in inline.iter_mut().enumerate() {
            if ready.contains(drive_index) && header.location == DataLocation::Inline {
                *frame = self
                    .find_inline_frame(responses, header, drive_index)
                    .await?;
            }
        }
        Ok(CommitPayload {
            record_key: Arc::clone(record_key),
            record: match fetch_record(self.set, record_key, slot, header).await {
                Err(Error::Damaged) => header_only(*header),
                record => record?,
            },
            inline,
            ready,
        })
    }

    /// Returns a drive's inline frame from any record with the same data. A drive that missed a
    /// metadata update has it only in the older record, which is dropped once the new one arrives.
    async fn find_inline_frame(
        &self,
        responses: &DriveResponses,
        header: &RecordHeader,
        drive_index: usize,
    ) -> Result<Option<Bytes>, Error> {
        let mut records = responses
            .votes
            .records_of(drive_index)
            .iter()
            .map(|record| &record.header);
        let same_data = records.find(|record| {
            record.location == DataLocation::Inline && record.data_id == header.data_id
        });
        let (Some(same_data), Some(drive)) = (same_data, self.set.drives.get(drive_index)) else {
            return Ok(Some(NO_SHARD));
        };
        let records = drive.read_records(RecordsRequest {
            raise_fence: None,
            slot: self.key_ref.slot,
            record_key: Arc::clone(&self.key_ref.record_key),
            selector: VersionSelector::Exact(same_data.created_seq, same_data.seq),
            frames: InlineFrames::All,
            membership: types::Epoch::default(),
        });
        let read_error = |_| Error::Unavailable(Cause::ShardUnreadable);
        let found = records.await.map_err(read_error)?.pop();
        Ok(found.and_then(|record| record.inline).or(Some(NO_SHARD)))
    }
}

/// Whether a record may owe its write quorum to copies without shards.
fn is_unconfirmed(responses: &DriveResponses, version: &DecidedRecord) -> bool {
    let mut copies = version
        .drives
        .iter()
        .filter_map(|drive_index| responses.replica(drive_index, &version.header));
    !version.marked_committed && copies.any(|copy| copy.inline == Some(NO_SHARD))
}
