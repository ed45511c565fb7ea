//! Heals one record key: rewrites missing records and shards under their existing sequence numbers
//! (commit rule 11, heal), and discards obsolete records (commit rules 6, retention, and 8,
//! tombstone collection).
//!
//! Heal decides the key's state under its lock. Reading and writing shards can take minutes, so
//! heal releases the lock when a client waits, and continues without it. That is safe, because its
//! records were decided under the same lease and look like delayed messages to a drive. It discards
//! records and reports a loss only while it holds the lock: a concurrently replaced version also
//! lacks shards. After such a release it does not check intact versions again, so that a round
//! eventually fits between two client requests.
//!
//! A long history is healed in the same way, one [window](windows) at a time.

pub(crate) mod damage;
pub(crate) mod forward;
mod lost;
mod parts;
mod pass;
pub(crate) mod rebuild;
pub(crate) mod redundancy;
pub(crate) mod scan;
mod scope;
pub(crate) mod scrub;
mod windows;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use drive::{
    Discard, DriveRecord, DriveRecords, Fence, InlineFrames, KeySpace, NO_SHARD, RecordKey,
    RecordsRequest, VersionSelector,
};
use futures_util::StreamExt;
use futures_util::future::join_all;
use parking_lot::Mutex;
use quorum::{
    DecidedRecord, DriveMask, HealPlan, History, ProtocolRule, QuorumResponses, RecoveryDecision,
    ShardHealth, is_rule_disabled,
};
use tokio::time::{Instant, timeout};
use types::{BucketId, DataLocation, ObjectKey, RecordHeader, RecordKind, SequenceNumber, Slot};

use crate::commit::recovery::lacks_shards;
use crate::commit::replicate_record;
use crate::commit::rewrite::{Rebuilder, first_extent, rebuild_payload, recommit};
use crate::counters::HealEvent;
use crate::error::{Cause, Error};
use crate::heal::lost::{DamageList, RepairRound};
use crate::heal::parts::{VersionRepair, too_few_valid_shards};
use crate::heal::windows::{HealWindow, LongHistory, RoundInput};
use crate::multipart::cleanup::{NOT_ALL_RESPOND, clean_up_orphan_part, confirm_closed};
use crate::protocol::heal::{DamageKind, DamagedVersion, HealDepth, KeyHealReport};
use crate::record::metadata::Extent;
use crate::set::key_locks::{KeyGuard, LockPriority};
use crate::set::leaseholder::{FENCED, Lease};
use crate::set::unhealed::UnhealedState;
use crate::set::{DriveResponses, ErasureSet};
use crate::shards::inline::{self, KeyRef};

/// How often heal checks whether a client is waiting for the key's lock.
const YIELD_INTERVAL: Duration = Duration::from_millis(500);
/// The limit to which that interval grows for a busy key during a rebuild. From then on, heal
/// releases the lock only to read and write shards.
const REBUILD_YIELD_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// Whether heal repairs what it finds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HealMode {
    Repair,
    /// Only report, and change no more than a read would.
    DryRun,
}

impl KeyHealReport {
    pub(crate) fn add(&mut self, repair: &VersionRepair) {
        self.repaired += repair.repaired;
        self.stale_after = self.stale_after.union(repair.stale);
    }
}

/// The maximum number of tombstones per discard, because a drive's log entries are limited in size.
const TOMBSTONE_BATCH_LEN: usize = 256;
/// Each round performs one kind of action, and the last one only verifies.
const MAX_ROUNDS: usize = 6;

/// The key that is being healed.
pub(crate) struct HealTarget<'a> {
    pub(crate) set: &'a Arc<ErasureSet>,
    pub(crate) key_ref: KeyRef,
    depth: HealDepth,
    pub(crate) mode: HealMode,
    /// [`ErasureSet::awaits_source`] before the key was read.
    awaited_source: bool,
    /// Whether a drive had a record without its shard file.
    file_missing: AtomicBool,
    /// The damaged versions that the last round found.
    pub(crate) damaged: Mutex<DamageList>,
    /// The last damaged version in the newer windows of a long history.
    newer_damage: DamageList,
    /// Whether a round has released the lock to a client.
    has_yielded: bool,
    /// How long one step of a round may keep a client waiting.
    yield_interval: Duration,
    /// The records in which earlier rounds found no bad shard.
    intact: Mutex<BTreeMap<SequenceNumber, ShardCheck>>,
}

/// The states of a record's shards by drive index.
struct ShardCheck {
    /// The drives that had responded, and those that had the record.
    drives: (DriveMask, DriveMask),
    shards: Vec<ShardHealth>,
}

/// Checks a key on all drives, rewrites what is missing, discards obsolete records and verifies the
/// result.
pub(crate) async fn heal(
    set: &Arc<ErasureSet>,
    record_key: &Arc<RecordKey>,
    slot: Slot,
    depth: HealDepth,
    mode: HealMode,
) -> Result<KeyHealReport, Error> {
    Ok(heal_and_report(set, record_key, slot, depth, mode).await?.0)
}

/// Like [`heal`], and also returns the damaged versions.
pub(crate) async fn heal_and_report(
    set: &Arc<ErasureSet>,
    record_key: &Arc<RecordKey>,
    slot: Slot,
    depth: HealDepth,
    mode: HealMode,
) -> Result<(KeyHealReport, Vec<DamagedVersion>), Error> {
    let key_ref = KeyRef {
        record_key: Arc::clone(record_key),
        slot,
    };
    let unhealed_state = set.unhealed.get(record_key.as_bytes());
    let is_unrepaired = unhealed_state == Some(UnhealedState::Unrepaired);
    // While a drive is offline, do not reread a merely suspected key in every heal scan.
    let needs_verification =
        is_unrepaired || (unhealed_state.is_some() && set.offline_count() == 0);
    let depth = if needs_verification {
        HealDepth::Shards
    } else {
        depth
    };
    let mut target = HealTarget {
        set,
        key_ref,
        depth,
        mode,
        awaited_source: set.awaits_source(),
        file_missing: AtomicBool::new(false),
        damaged: Mutex::default(),
        newer_damage: DamageList::default(),
        has_yielded: false,
        yield_interval: YIELD_INTERVAL,
        intact: Mutex::default(),
    };
    let started = Instant::now();
    let report = target.run().await;
    let is_lost = report.as_ref().is_ok_and(|report| report.lost > 0);
    let mut damaged = target.damaged.into_inner().versions;
    damaged.retain(|_| report.is_ok());
    let file_missing = target.file_missing.into_inner();
    if file_missing && !is_unrepaired {
        // Other files may be missing too.
        set.request_full_file_check();
    }
    if depth == HealDepth::Shards || !damaged.is_empty() || file_missing {
        set.record_heal_result(record_key, &report);
    }
    if is_lost {
        set.counters.count_unrecoverable();
    }
    for damage in &damaged {
        let object = set.object_name(record_key);
        let version = damage.header.version;
        match damage.kind {
            DamageKind::Lost => {
                tracing::error!(object, %version, "object version is unrecoverable: too few valid shards remain");
            }
            DamageKind::Undecidable => {
                tracing::warn!(object, %version, "object version is undecidable: it depends on drives that are offline");
            }
        }
    }
    (set.services.heal_observer)(&HealEvent {
        record_key,
        duration: started.elapsed(),
        result: &report,
    });
    Ok((report?, damaged))
}

/// Heal released the lock to a client before it had determined the key's state.
const YIELDED_TO_CLIENT: Error = Error::Unavailable(Cause::HealPreempted);

/// The outcome of one heal round.
enum RoundOutcome {
    Done,
    /// Something changed or is uncertain. Contains the guard unless the lock was released.
    Continue(Option<KeyGuard>),
    /// The history is too long for one read. Heal surveys its headers and then repairs each window.
    Survey(LongHistory),
}

/// Returns whether a drive could read all of its records of a key.
fn all_records_intact(records: &DriveRecords) -> bool {
    records.iter().all(|response| response.record.is_some())
}

/// Returns whether every drive responded and could read all of its records.
fn all_responses_intact(responses: &DriveResponses) -> bool {
    let mut by_drive = responses.records.iter();
    by_drive.all(|records| records.as_ref().is_some_and(all_records_intact))
}

/// Returns whether a drive still has a null or foreign version that a record with a lower
/// `created_seq` superseded.
///
/// That version may never have committed, yet it sorts first in the drive's index. Below a commit
/// floor it would be mistaken for the current version.
fn is_shadowed(votes: &QuorumResponses, history: &History) -> bool {
    let headers = history.versions.iter().map(|version| version.header);
    let recreatable = headers.filter(|header| !header.has_native_id());
    let created: BTreeMap<_, _> = recreatable
        .map(|header| (header.version, header.created_seq))
        .collect();
    let shadows = |record: &RecordHeader| {
        created
            .get(&record.version)
            .is_some_and(|seq| *seq < record.created_seq)
    };
    let mut drive_indices = votes.responded().iter();
    drive_indices.any(|drive_index| {
        votes
            .records_of(drive_index)
            .iter()
            .any(|record| shadows(&record.header))
    })
}

impl HealTarget<'_> {
    /// Heals the key or one window of it. Stops early if it returns a history to survey.
    async fn run_rounds(
        &mut self,
        mut window: Option<&mut HealWindow<'_>>,
        report: &mut KeyHealReport,
    ) -> Result<Option<LongHistory>, Error> {
        let mut unreadable = Vec::new();
        let mut stale_before = None;
        let mut held = None;
        let mut rounds = 0;
        // A window may spend one round before it is widened.
        let max_rounds = MAX_ROUNDS + usize::from(window.is_some());
        while rounds < max_rounds + unreadable.len() {
            rounds += 1;
            let guard = match held.take() {
                Some(guard) => guard,
                None => {
                    let guard = self.lock().await?;
                    if let Some(cleanup) = self.clean_up_if_orphan(&guard).await? {
                        *report = cleanup;
                        return Ok(None);
                    }
                    guard
                }
            };
            let round = self.run_round(guard, window.as_deref_mut(), &mut unreadable, report);
            let round = match round.await {
                Err(error) if error == YIELDED_TO_CLIENT && self.extend_yield_interval() => {
                    continue;
                }
                result => result?,
            };
            // A round that completes an interrupted commit counts no versions.
            if report.versions > 0 {
                report.stale_before = *stale_before.get_or_insert(report.stale_after);
            }
            match round {
                RoundOutcome::Done => return Ok(None),
                RoundOutcome::Survey(history) => return Ok(Some(history)),
                RoundOutcome::Continue(kept) => held = kept,
            }
            if held.is_none() {
                self.has_yielded = true;
                self.extend_yield_interval();
            }
        }
        held.map(|_| None).ok_or(YIELDED_TO_CLIENT)
    }

    /// Gives later rounds more time if a drive is rebuilding, because one unhealed key keeps it out
    /// of the quorum. Returns whether the interval has grown.
    fn extend_yield_interval(&mut self) -> bool {
        let can_grow =
            self.yield_interval < REBUILD_YIELD_INTERVAL_MAX && self.set.has_rebuilding_drive();
        if can_grow {
            self.yield_interval *= 2;
        }
        can_grow
    }

    /// Awaits `work`, or returns `None` if it is slow and a client is waiting for the lock.
    async fn cancel_if_contended<T>(
        &self,
        guard: &KeyGuard,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut work = pin!(work);
        loop {
            match timeout(self.yield_interval, &mut work).await {
                Ok(result) => return Some(result),
                Err(_) if guard.has_waiting_client() => return None,
                Err(_) => {}
            }
        }
    }

    /// Awaits a step that needs the lock. Like [`Self::cancel_if_contended`], except that a rebuild
    /// eventually keeps clients waiting. The drives' timeouts limit that wait.
    async fn run_locked<T>(
        &self,
        guard: &KeyGuard,
        work: impl Future<Output = T>,
    ) -> Result<T, Error> {
        if self.yield_interval >= REBUILD_YIELD_INTERVAL_MAX {
            return Ok(work.await);
        }
        let result = self.cancel_if_contended(guard, work).await;
        result.ok_or(YIELDED_TO_CLIENT)
    }

    /// Runs `work` to completion, but releases the lock if it is slow and a client is waiting.
    /// Returns the guard if it is still held.
    async fn unlock_if_contended<T>(
        &self,
        guard: KeyGuard,
        work: impl Future<Output = T>,
    ) -> (T, Option<KeyGuard>) {
        let mut work = pin!(work);
        if let Some(result) = self.cancel_if_contended(&guard, &mut work).await {
            return (result, Some(guard));
        }
        drop(guard);
        (work.await, None)
    }

    fn object_name(&self) -> String {
        self.set.object_name(&self.key_ref.record_key)
    }

    async fn lock(&self) -> Result<KeyGuard, Error> {
        let unrelated_key = || {
            let key = ObjectKey::parse("-").ok()?;
            Some(Arc::new(RecordKey::object(BucketId::from_u64(0), &key)))
        };
        let mutant_key = is_rule_disabled(ProtocolRule::HealTakesKeyLock)
            .then(unrelated_key)
            .flatten();
        let lock_key = mutant_key.as_ref().unwrap_or(&self.key_ref.record_key);
        self.set
            .leaseholder
            .lock_with_priority(lock_key, LockPriority::Heal)
            .await
    }

    /// Removes the key instead of healing it, if it is a part of a closed upload.
    async fn clean_up_if_orphan(&self, guard: &KeyGuard) -> Result<Option<KeyHealReport>, Error> {
        let record_key = &self.key_ref.record_key;
        let Some(upload) = record_key.upload_of_part() else {
            return Ok(None);
        };
        let cleanup = match confirm_closed(self.set, guard, &Arc::new(upload)).await {
            Ok(None) => return Ok(None),
            Ok(Some(lease)) => clean_up_orphan_part(self.set, record_key, lease).await,
            Err(error) if error == NOT_ALL_RESPOND => Err(error),
            Err(error) => return Err(error),
        };
        let mut report = KeyHealReport::unknown(self.set.len());
        match cleanup {
            Ok(cleanup) if cleanup.done => {
                report.stale_after = DriveMask::NONE;
                report.clean = !cleanup.retained;
            }
            Ok(_) => {}
            // The part stays until every drive can report the records of its object. That must not
            // delay a rebuild: no drive needs a leftover part to join the read quorum.
            Err(Error::Damaged) => report.stale_after = DriveMask::NONE,
            Err(error) if error == NOT_ALL_RESPOND => report.stale_after = DriveMask::NONE,
            Err(error) => return Err(error),
        }
        Ok(Some(report))
    }

    /// Reads the key from all drives and performs the most urgent action. `unreadable` collects the
    /// records that cannot be completed.
    async fn run_round(
        &self,
        guard: KeyGuard,
        mut window: Option<&mut HealWindow<'_>>,
        unreadable: &mut Vec<SequenceNumber>,
        report: &mut KeyHealReport,
    ) -> Result<RoundOutcome, Error> {
        let slot = self.key_ref.slot;
        let lease = self.set.leaseholder.lease(slot)?;
        let read = self.read_round(lease, window.as_deref_mut(), unreadable);
        let RoundInput {
            mut responses,
            votes,
            decision,
            may_collect,
        } = match self.run_locked(&guard, read).await?? {
            ControlFlow::Continue(input) => input,
            ControlFlow::Break(history) => return Ok(RoundOutcome::Survey(history)),
        };
        let mut history = match decision {
            RecoveryDecision::Decided(history) => history,
            RecoveryDecision::Recommit { header, sources } => {
                let record_key = &self.key_ref.record_key;
                match recommit(self.set, &guard, lease, record_key, &header, sources).await {
                    Err(error) if lacks_shards(&error) && !unreadable.contains(&header.seq) => {
                        unreadable.push(header.seq)
                    }
                    result => result?,
                }
                return Ok(RoundOutcome::Continue(Some(guard)));
            }
            RecoveryDecision::Conflict(seq) => {
                tracing::error!(
                    ?seq,
                    object = self.object_name(),
                    "protocol violation: two leaseholders used the same epoch"
                );
                return Err(Error::Unavailable(Cause::ConflictingRecords));
            }
            RecoveryDecision::Wait | RecoveryDecision::ReadAllVersions => {
                return Err(Error::Unavailable(Cause::ReadQuorum));
            }
        };
        self.exclude_corrupt_records(&mut responses);
        let round = RepairRound {
            lease,
            responses: &responses,
            votes: &votes,
        };
        let has_repaired = report.repaired > 0;
        let repaired = self
            .unlock_if_contended(guard, self.repair(&round, &mut history, report))
            .await;
        let is_unexpected = match repaired.0 {
            Ok(repairs_again) => report.is_damaged() || has_repaired && repairs_again,
            Err(_) => true,
        };
        if is_unexpected && window.is_some_and(|window| window.widen_if_replaceable(&votes)) {
            return Ok(RoundOutcome::Continue(repaired.1));
        }
        // Another round cannot help offline drives.
        let online_drives_healthy = !report.is_damaged()
            && report
                .stale_after
                .intersection(responses.votes.responded())
                .is_empty();
        // Obsolete records are discarded only under the lock, so try one more, shorter round.
        let is_final = self.mode == HealMode::DryRun || self.has_yielded;
        let is_finished = report.clean && is_final || online_drives_healthy;
        let guard = match repaired {
            (Ok(false), Some(guard)) if self.mode == HealMode::Repair => guard,
            (Ok(false), guard) if guard.is_some() || is_finished => {
                return Ok(RoundOutcome::Done);
            }
            (Err(error), Some(_)) => return Err(error),
            (_, guard) => return Ok(RoundOutcome::Continue(guard)),
        };
        let discard = self.discard(lease, &votes, &history, may_collect, report);
        Ok(if self.run_locked(&guard, discard).await? {
            RoundOutcome::Continue(Some(guard))
        } else {
            RoundOutcome::Done
        })
    }

    /// Removes from the votes the records of which only the header is readable. Such a record is
    /// evidence of a commit, but its drive still needs a new copy.
    fn exclude_corrupt_records(&self, responses: &mut DriveResponses) {
        for (drive_index, records) in responses.records.iter().enumerate() {
            let Some(records) = records
                .as_ref()
                .filter(|records| !all_records_intact(records))
            else {
                continue;
            };
            tracing::warn!(
                drive = self.set.endpoint(drive_index),
                object = self.object_name(),
                "record is corrupt"
            );
            let intact = records.iter().filter(|response| response.record.is_some());
            let intact = intact.cloned().collect();
            let replicas = self.set.replica_records(self.key_ref.slot, &intact);
            responses.votes.add_rebuilding(drive_index, replicas);
        }
    }

    /// Performs fenced reads on every drive, and concatenates each drive's records.
    ///
    /// `errors` has one entry per drive and collects their failures. A drive that already has one
    /// is not queried.
    async fn read_drives(
        &self,
        lease: Lease,
        selectors: &[VersionSelector],
        errors: &mut [Option<drive::Error>],
    ) -> Result<DriveResponses, Error> {
        let set = self.set;
        let request = |selector: &VersionSelector| RecordsRequest {
            raise_fence: Some(lease.fence),
            slot: self.key_ref.slot,
            record_key: Arc::clone(&self.key_ref.record_key),
            selector: *selector,
            frames: InlineFrames::All,
            membership: types::Epoch::default(),
        };
        let roles: Vec<_> = (0..set.len())
            .map(|drive_index| set.quorum_role(drive_index))
            .collect();
        let mut reads = Vec::new();
        for (drive, error) in set.drives.iter().zip(errors.iter().cloned()) {
            reads.push(async move {
                error.map_or(Ok(()), Err)?;
                let mut records = DriveRecords::new();
                for selector in selectors {
                    records.extend(drive.read_records(request(selector)).await?);
                }
                Ok::<_, drive::Error>(records)
            });
        }
        let results = join_all(reads).await;
        let mut responses = DriveResponses::new(set.len());
        let drive_indices = roles.into_iter().enumerate().zip(errors);
        for (((drive_index, role), error), response) in drive_indices.zip(results) {
            *error = response.as_ref().err().cloned();
            match response {
                Ok(records) => {
                    let request = request(&VersionSelector::All);
                    set.add_response(&request, &mut responses, drive_index, role, records);
                }
                Err(drive::Error::Fenced { .. }) => {
                    set.handle_fenced(lease).await;
                    return Err(FENCED);
                }
                // The drive does not count toward quorum, but it receives a new copy.
                Err(drive::Error::Corrupt(reason)) => {
                    tracing::warn!(
                        drive = set.endpoint(drive_index),
                        reason,
                        object = self.object_name(),
                        "record is corrupt"
                    );
                    responses.votes.add_rebuilding(drive_index, Vec::new());
                }
                Err(_) => responses.votes.add_failure(drive_index),
            }
        }
        Ok(responses)
    }

    /// Counts the versions and rewrites missing replicas, each independently of the others. Returns
    /// whether any was rewritten.
    ///
    /// Removes the versions from `history` whose older records must be retained.
    async fn repair(
        &self,
        round: &RepairRound<'_>,
        history: &mut History,
        report: &mut KeyHealReport,
    ) -> Result<bool, Error> {
        let responses = round.responses;
        report.versions = 0;
        report.healthy = 0;
        report.lost = 0;
        report.undecidable = 0;
        report.stale_after = DriveMask::all(self.set.len()).without(responses.readable());
        let before = report.repaired;
        *history = self.repair_versions(round, history, report).await?;
        // A rebuilding drive must not count toward quorum while it has records that were removed
        // during its absence.
        let leftovers = quorum::discardable_records(&responses.votes, history);
        let leftovers = leftovers.iter().map(|leftover| leftover.drive_index);
        report.stale_after = report.stale_after.union(leftovers.collect());
        (before..report.repaired).for_each(|_| self.set.counters.count_repair());
        report.clean = all_responses_intact(responses)
            && report.healthy == report.versions
            && history.void.is_empty();
        report.clean &= !is_shadowed(&responses.votes, history);
        report.clean |= is_rule_disabled(ProtocolRule::UncheckedIsNotHealthy);
        Ok(report.repaired > before)
    }

    /// Checks one record and its shards, and rewrites them on those `targets` that lack them.
    pub(crate) async fn repair_shards(
        &self,
        lease: Lease,
        responses: &DriveResponses,
        version: &DecidedRecord,
        targets: DriveMask,
    ) -> Result<VersionRepair, Error> {
        let header = &version.header;
        let mut repair = VersionRepair::default();
        if responses.votes.drives_with(header).is_empty() && !version.is_tombstone() {
            // The metadata is damaged on every drive that responded.
            repair.lost = responses.votes.responded().len() == self.set.len();
            repair.unavailable = !repair.lost;
            return Ok(repair);
        }
        if header.location == DataLocation::Parts {
            return self.heal_parts(lease, responses, version, targets).await;
        }
        let shards = self.check_shards_once(header, responses).await?;
        match quorum::plan_heal(&responses.votes, version, &shards) {
            HealPlan::Healthy => {
                repair.healthy = true;
                self.set
                    .leaseholder
                    .mark_fully_replicated(self.key_ref.slot, header.seq);
            }
            HealPlan::Repair {
                sources,
                targets: stale,
            } => {
                repair.stale = stale.intersection(targets);
                // Reading the sources is wasted if the stale drives are full.
                let writable = repair
                    .stale
                    .intersection(self.set.writable_drives(header.kind));
                if self.mode == HealMode::Repair && !writable.is_empty() {
                    // A drive does not let a new record reference a file whose record is gone, so
                    // stale drives get new files.
                    let set = self.set;
                    let payload = rebuild_payload(
                        set,
                        &self.key_ref,
                        header,
                        sources.without(stale),
                        repair.stale,
                        Rebuilder::Heal(responses),
                    )
                    .await?;
                    (repair.repaired, _) = replicate_record(set, lease, payload).await;
                }
            }
            HealPlan::Unrecoverable { .. } => repair.lost = true,
            HealPlan::Wait { unknown } => {
                let bad =
                    (0..shards.len()).filter(|index| shards.get(*index) == Some(&ShardHealth::Bad));
                let damaged = responses
                    .readable()
                    .without(responses.votes.drives_with(header));
                repair.stale = unknown.union(bad.collect()).union(damaged);
                repair.unavailable =
                    !shards.is_empty() && too_few_valid_shards(&shards, header.geometry);
            }
        }
        Ok(repair)
    }

    /// Removes collectable tombstones, or else void and superseded records. Returns whether another
    /// round is needed.
    async fn discard(
        &self,
        lease: Lease,
        votes: &QuorumResponses,
        history: &History,
        may_collect: bool,
        report: &mut KeyHealReport,
    ) -> bool {
        // Parts are left to the upload's cleanup, because an object may reference their files.
        // Relocating keys keep their tombstones: a listing that scanned one set too early must see
        // that the key has left the other.
        let is_relocating = self.set.relocating_slots.read().contains(self.key_ref.slot);
        if may_collect && self.key_ref.record_key.space() != KeySpace::Parts && !is_relocating {
            let all: Vec<usize> = (0..self.set.len()).collect();
            let mut due = history.versions.clone();
            let key = &self.key_ref.record_key;
            due.retain(|it| it.is_tombstone() && !self.set.refuses_late_requests(key, &it.header));
            let collectable = quorum::collectable_tombstones(votes, &due, lease.epoch);
            for batch in collectable.chunks(TOMBSTONE_BATCH_LEN) {
                if self.discard_on(lease.fence, &all, &batch.concat()).await < all.len() {
                    // The next heal finds the remaining copies void, or replicates and collects
                    // them again. The key is listed because a heal watermark may cover them.
                    self.set.unhealed.mark_suspected(&self.key_ref.record_key);
                    report.clean = false;
                    return false;
                }
                report.collected_tombstones += u64::try_from(batch.len()).unwrap_or(0);
            }
            if !collectable.is_empty() {
                return true;
            }
        }
        let mut discarded = 0;
        for discardable in quorum::discardable_records(votes, history) {
            let succeeded = self
                .discard_on(
                    lease.fence,
                    &[discardable.drive_index],
                    &discardable.records,
                )
                .await;
            discarded += succeeded * discardable.records.len();
        }
        report.discarded_records += u64::try_from(discarded).unwrap_or(0);
        discarded > 0
    }

    /// Discards records on the given drives, in one log entry each. Returns the number of drives
    /// that succeeded.
    async fn discard_on(
        &self,
        fence: Fence,
        drive_indices: &[usize],
        records: &[(SequenceNumber, SequenceNumber)],
    ) -> usize {
        let discard = |drive_index: &usize| {
            let reply = self.set.drives.get(*drive_index).map(|drive| {
                drive.discard(Discard {
                    fence,
                    record_key: Arc::clone(&self.key_ref.record_key),
                    records: records.to_vec(),
                    keep: [].into(),
                })
            });
            async move {
                match reply {
                    Some(reply) => reply.await.is_ok(),
                    None => false,
                }
            }
        };
        let succeeded = join_all(drive_indices.iter().map(discard)).await;
        succeeded.into_iter().filter(|succeeded| *succeeded).count()
    }

    /// Like [`Self::check_shards`], but once clients compete for the lock, reuses an earlier result
    /// without bad shards if the same drives have the record.
    async fn check_shards_once(
        &self,
        header: &RecordHeader,
        responses: &DriveResponses,
    ) -> Result<Vec<ShardHealth>, Error> {
        let votes = &responses.votes;
        let drives = (votes.responded(), votes.drives_with(header));
        if self.has_yielded
            && let Some(check) = self.intact.lock().get(&header.seq)
            && check.drives == drives
        {
            return Ok(check.shards.clone());
        }
        let shards = self.check_shards(header, responses).await?;
        let is_intact = |(drive_index, shard): (usize, &ShardHealth)| match shard {
            ShardHealth::Bad => false,
            ShardHealth::Unknown => !drives.0.contains(drive_index),
            _ => true,
        };
        if shards.iter().enumerate().all(is_intact) {
            let shards = shards.clone();
            let check = ShardCheck { drives, shards };
            self.intact.lock().insert(header.seq, check);
        }
        Ok(shards)
    }

    /// Returns the state of a record's shards by drive index. Empty for a record without shards.
    async fn check_shards(
        &self,
        header: &RecordHeader,
        responses: &DriveResponses,
    ) -> Result<Vec<ShardHealth>, Error> {
        if header.kind != RecordKind::Object || header.location == DataLocation::None {
            return Ok(Vec::new());
        }
        let record = responses.record_or_fetch(self.set, &self.key_ref, header);
        let record = record.await?;
        let extent = first_extent(&record)?;
        if extent.data_location == DataLocation::File {
            let shards = self.check_file_shards(&extent, responses).await;
            self.detect_missing_files(header, &extent, responses, &shards)
                .await;
            return Ok(shards);
        }
        Ok(self.check_inline_shards(&extent, header, responses).await)
    }

    /// Distinguishes missing shard files from corrupt ones. Files tend to disappear in bulk,
    /// whereas bit rot is isolated.
    async fn detect_missing_files(
        &self,
        header: &RecordHeader,
        extent: &Extent,
        responses: &DriveResponses,
        shards: &[ShardHealth],
    ) {
        let had_file =
            |replica: &DriveRecord| replica.record.is_some() && replica.inline != Some(NO_SHARD);
        for (drive_index, shard) in shards.iter().enumerate() {
            if *shard == ShardHealth::Bad
                && responses.replica(drive_index, header).is_some_and(had_file)
            {
                let files =
                    self.set
                        .extent_reader(&self.key_ref.record_key, self.key_ref.slot, extent);
                let is_missing = files.check_file(drive_index).await == ShardHealth::Bad;
                self.file_missing.fetch_or(is_missing, Ordering::Relaxed);
            }
        }
    }

    /// Returns the state of an extent's shard files by drive index.
    pub(crate) async fn check_file_shards(
        &self,
        extent: &Extent,
        responses: &DriveResponses,
    ) -> Vec<ShardHealth> {
        let key_ref = &self.key_ref;
        let mut shards = self
            .set
            .extent_reader(&key_ref.record_key, key_ref.slot, extent);
        if self.depth == HealDepth::Shards {
            shards = shards.with_read_ahead(&self.set.verify_budget).await;
        }
        let shards = &shards;
        let state = |drive_index: usize| async move {
            match (
                responses.votes.responded().contains(drive_index),
                self.depth,
            ) {
                (false, _) => ShardHealth::Unknown,
                (true, HealDepth::Shards) => shards.verify(drive_index).await,
                (true, HealDepth::Records) => shards.check_file(drive_index).await,
            }
        };
        join_all((0..self.set.len()).map(state)).await
    }

    /// Returns the state of an inline record's frames by drive index. Fetches the frames that the
    /// response for a long history omitted.
    async fn check_inline_shards(
        &self,
        extent: &Extent,
        header: &RecordHeader,
        responses: &DriveResponses,
    ) -> Vec<ShardHealth> {
        let verify = |drive_index, frame| inline::shard_state(self.set, extent, drive_index, frame);
        let state = |drive_index: usize| match responses.replica(drive_index, header) {
            _ if !responses.votes.responded().contains(drive_index) => Some(ShardHealth::Unknown),
            Some(replica) if replica.record.is_some() => {
                Some(verify(drive_index, Some(replica.inline.clone()?)))
            }
            _ => Some(ShardHealth::Bad),
        };
        let mut states: Vec<_> = (0..self.set.len()).map(state).collect();
        let mut replicas = None;
        while states.contains(&None) {
            let fetch = || {
                self.set.fetch_replicas(
                    &self.key_ref.record_key,
                    self.key_ref.slot,
                    header,
                    InlineFrames::All,
                )
            };
            let Some((drive_index, replica)) = replicas.get_or_insert_with(fetch).next().await
            else {
                break;
            };
            if let Some(state @ None) = states.get_mut(drive_index) {
                *state = Some(
                    replica
                        .map_or_else(|state| state, |replica| verify(drive_index, replica.inline)),
                );
            }
        }
        let known = |state: Option<ShardHealth>| state.unwrap_or(ShardHealth::Unknown);
        states.into_iter().map(known).collect()
    }
}
