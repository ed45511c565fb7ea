//! Commits a record: sends it to every drive of the set and acknowledges it once W drives have it.
//! A commit is never abandoned while its lease lasts (commit rule 4, one commit at a time).

mod current_version;
pub(crate) mod recovery;
pub(crate) mod reencode;
mod responses;
pub(crate) mod rewrite;
pub(crate) mod upload;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use drive::{Commit, CommitAck, Record, RecordKey};
use futures_util::Stream;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use quorum::{
    CommitTally, DriveMask, ProtocolRule, TallyStatus, is_rule_disabled, is_write_quorum,
};
use tokio::time::{Instant, timeout};
use types::{DataLocation, RecordHeader, RecordKind, SequenceNumber, VersionId, WriteSet};

use crate::commit::reencode::{needs_reencoding, reencode};
use crate::commit::responses::{IndexedResponse, PendingResponses};
use crate::commit::rewrite::{first_extent, rebuild_shard_files};
use crate::error::{Cause, Error};
use crate::protocol::heal::HealDepth;
use crate::record::version_mac::attach_mac;
use crate::set::ErasureSet;
use crate::set::key_locks::KeyGuard;
use crate::set::leaseholder::Lease;
use crate::set::namespace::Namespace;
use crate::set::position::Position;
use crate::set::queue_hooks::{CommitEntries, EntrySource};
use crate::set::write_set::STALL_TIMEOUT;
use crate::shards::inline::KeyRef;
use crate::shards::unstage::UnsentFiles;

/// How often commit watermarks are sent to the drives.
const WATERMARK_INTERVAL: Duration = Duration::from_millis(100);

/// How long a client waits for the write quorum before it receives 503. The commit continues.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a client waits for retries after an attempt has missed the quorum. Drives that have
/// just failed are reported offline about a second later.
const RETRY_WINDOW: Duration = Duration::from_secs(4);
/// The delay before a record is resent to the drives that failed.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The lease moved after the write was sequenced. The record may be on some drives, and the new
/// leaseholder's recovery read decides its outcome.
const LEASE_LOST_DURING_COMMIT: Error = Error::Unavailable(Cause::FencedDuringCommit);

/// The data that a commit sends to the drives.
#[derive(Clone)]
pub(crate) struct CommitPayload {
    pub(crate) record_key: Arc<RecordKey>,
    pub(crate) record: Arc<Record>,
    /// The frame for each drive, if the shards are inline.
    pub(crate) inline: Vec<Option<Bytes>>,
    /// The drives that have the shard files which the commit requires, if any. The others receive
    /// theirs from heal, or earlier if the commit cannot finish without them.
    pub(crate) ready: DriveMask,
}

impl ErasureSet {
    /// Sequences a record and commits it under the lease in which the change was decided.
    ///
    /// This is the last step of every visible change. The record gets the lease's next sequence
    /// number, unless it already has one from this lease. A `created_seq` of zero means that the
    /// record creates a new version, and a version ID of zero that it takes its `created_seq`.
    pub(crate) fn commit(
        self: &Arc<Self>,
        guard: KeyGuard,
        lease: Lease,
        payload: CommitPayload,
    ) -> impl Future<Output = Result<RecordHeader, Error>> {
        self.commit_with_entries(guard, lease, payload, EntrySource::Nothing)
    }

    /// Like [`Self::commit`], with the queue entries from `source`. Every change that clients can
    /// observe must be committed with an [`EntrySource::Change`].
    pub(crate) async fn commit_with_entries(
        self: &Arc<Self>,
        guard: KeyGuard,
        lease: Lease,
        mut payload: CommitPayload,
        source: EntrySource<'_>,
    ) -> Result<RecordHeader, Error> {
        debug_assert!(
            guard.protects(&payload.record_key) || is_rule_disabled(ProtocolRule::HealTakesKeyLock),
            "commit does not hold the lock of its key"
        );
        let mut unsent = UnsentFiles::of_record(self, &payload.record);
        let mut header = payload.record.header;
        let write_set = self.wait_until_committable(&header, payload.ready).await?;
        if header.created_seq == SequenceNumber::ZERO || matches!(source, EntrySource::Change(_)) {
            // If the lease has ended or the format level lags, the sender retries with the same file.
            unsent.keep();
        }
        self.check_format_level(&payload.record)?;
        let keeps_old_seq = is_rule_disabled(ProtocolRule::RecommitWithNewSeq)
            && header.seq != SequenceNumber::ZERO;
        if header.seq.epoch != lease.epoch && !keeps_old_seq {
            header.seq = self.leaseholder.next_seq(lease)?;
            header.write_set = write_set;
        }
        let is_new_version = header.created_seq == SequenceNumber::ZERO;
        if is_new_version {
            header.created_seq = header.seq;
            if header.version == VersionId::Versioned(SequenceNumber::ZERO) {
                header.version = VersionId::Versioned(header.seq);
            }
        }
        let record = Arc::make_mut(&mut payload.record);
        record.header = header;
        if let Some(version_mac) = &self.services.version_mac
            && is_new_version
        {
            attach_mac(version_mac, record);
        }
        let was_unrepaired = self.unhealed.is_unrepaired(&payload.record_key);
        let record_key = Arc::clone(&payload.record_key);
        // The sequence number of a refused change must not hold back the watermarks.
        let withdraw = |_: &Error| {
            self.leaseholder
                .mark_fully_replicated(lease.fence.slot, header.seq)
        };
        let entries = self
            .queue
            .prepare_entries(self, &record_key, &header, source);
        let entries = entries.inspect_err(withdraw)?;
        unsent.keep();
        let pending = PendingCommit::send(self, Some(guard), lease, payload, entries);
        CommitHandle(Some(pending)).wait_for_quorum().await?;
        if let EntrySource::Change(source) = source {
            self.queue.report_committed(&record_key, &header, source);
        }
        if was_unrepaired {
            self.counters.count_damage_change();
        }
        if header.kind == RecordKind::Tombstone {
            self.counters.count_tombstone();
        }
        Ok(header)
    }

    /// Like [`Self::check_committable`], but waits briefly for drives that the encoding node
    /// already saw.
    async fn wait_until_committable(
        &self,
        header: &RecordHeader,
        ready: DriveMask,
    ) -> Result<WriteSet, Error> {
        if let Ok(write_set) = self.check_committable(header, ready) {
            return Ok(write_set);
        }
        let is_committable = || self.check_committable(header, ready).is_ok();
        self.poll_drive_status(header.class, is_committable).await;
        self.check_committable(header, ready)
    }

    /// Returns the record's write set, or fails if the commit could not finish (commit rule 4, one
    /// commit at a time).
    ///
    /// A commit with too few shards may begin if it can create the others or re-encode the object.
    pub(crate) fn check_committable(
        &self,
        header: &RecordHeader,
        ready: DriveMask,
    ) -> Result<WriteSet, Error> {
        let (header, healthy) = self.assign_write_set(header, ready);
        let can_repair = || {
            let is_readable = match header.location {
                DataLocation::Inline => true,
                DataLocation::File => {
                    self.writable_drives(header.kind).intersection(ready).len()
                        >= header.geometry.data()
                }
                DataLocation::None | DataLocation::Parts => false,
            };
            is_readable
                && (healthy.len() >= header.write_quorum() || needs_reencoding(self, &header))
        };
        if quorum::can_start_commit(healthy.intersection(ready).len(), &header) || can_repair() {
            Ok(header.write_set)
        } else {
            Err(self.write_error(header.kind))
        }
    }
}

/// A commit that a request is waiting for. Dropping the handle passes an unfinished commit to the
/// [`BackgroundCommitter`].
struct CommitHandle(Option<PendingCommit>);

/// The state of a commit in flight.
struct PendingCommit {
    set: Arc<ErasureSet>,
    lease: Lease,
    payload: CommitPayload,
    tally: CommitTally,
    /// Empty once the commit is decided.
    entries: CommitEntries,
    responses: PendingResponses<CommitAck>,
    failed: Vec<usize>,
    /// Whether the record is multipart, and a drive was rebuilding when the commit started.
    started_in_rebuild: bool,
    /// The drives that failed the previous attempt; `None` during the first.
    failed_before: Option<DriveMask>,
    /// The sequence numbers of earlier records that this commit has replaced.
    replaced: Vec<SequenceNumber>,
    /// Whether a drive rejected the fence and the rejection has not been handled yet.
    fenced: bool,
    decided: bool,
    /// Held until the commit is decided.
    guard: Option<KeyGuard>,
}

/// The outcome of one commit attempt.
enum CommitState {
    Committed,
    NoQuorum,
    LeaseLost,
}

/// Sends a record under its existing sequence number and waits for all responses, without retries.
/// Returns the number of drives that stored it, and those that rejected it as full.
pub(crate) async fn replicate_record(
    set: &Arc<ErasureSet>,
    lease: Lease,
    payload: CommitPayload,
) -> (u64, DriveMask) {
    let mut pending = PendingCommit::send(set, None, lease, payload, CommitEntries::default());
    let full = pending.drain_responses().await;
    let stored = u64::try_from(pending.tally.acknowledged().len()).unwrap_or(0);
    (stored, full)
}

impl CommitHandle {
    /// Waits until W drives have the record. The commit continues if this times out or is
    /// cancelled.
    async fn wait_for_quorum(mut self) -> Result<(), Error> {
        let Some(pending) = self.0.as_mut() else {
            return Ok(());
        };
        match timeout(CLIENT_TIMEOUT, pending.await_with_retries()).await {
            Ok(CommitState::Committed) => Ok(()),
            Ok(CommitState::LeaseLost) => Err(LEASE_LOST_DURING_COMMIT),
            Ok(CommitState::NoQuorum) if pending.any_drive_full() => Err(Error::Full),
            Ok(CommitState::NoQuorum) => Err(Error::Unavailable(Cause::CommitQuorum)),
            Err(_) => Err(Error::Unavailable(Cause::CommitTimeout)),
        }
    }
}

impl Drop for CommitHandle {
    fn drop(&mut self) {
        let Some(pending) = self.0.take() else { return };
        if is_rule_disabled(ProtocolRule::NeverAbandonCommit) {
            return;
        }
        if pending.decided && pending.responses.is_empty() {
            pending.close();
        } else {
            let sender = pending.set.background_commits.clone();
            // The channel closes only during shutdown. The next leaseholder then decides the
            // outcome.
            let _ = sender.send(Box::pin(pending.finish()));
        }
    }
}

impl Drop for PendingCommit {
    fn drop(&mut self) {
        self.unstage_unacknowledged();
    }
}

impl PendingCommit {
    /// Frees the record's staged file on the drives that have not stored it, because it is not sent
    /// again. A request that is still in flight may then fail, like one that was lost.
    fn unstage_unacknowledged(&self) {
        let header = &self.payload.record.header;
        if header.location == DataLocation::File {
            let drives = self.payload.ready.without(self.tally.acknowledged());
            self.set.unstage(header.data_id, drives);
        }
    }

    /// Starts a commit by sending the record to all ready drives.
    fn send(
        set: &Arc<ErasureSet>,
        guard: Option<KeyGuard>,
        lease: Lease,
        payload: CommitPayload,
        entries: CommitEntries,
    ) -> Self {
        let is_multipart = payload.record.header.location == DataLocation::Parts;
        let started_in_rebuild = is_multipart && set.has_rebuilding_drive();
        let mut pending = Self {
            tally: CommitTally::new(&payload.record.header, set.len()),
            set: Arc::clone(set),
            lease,
            payload,
            entries,
            responses: PendingResponses::new(),
            failed: Vec::new(),
            started_in_rebuild,
            failed_before: None,
            replaced: Vec::new(),
            fenced: false,
            decided: false,
            guard,
        };
        for drive_index in 0..set.len() {
            pending.send_to(drive_index);
        }
        pending
    }

    fn send_to(&mut self, drive_index: usize) {
        let drive = self.set.drives.get(drive_index);
        let Some(drive) = drive.filter(|_| self.payload.ready.contains(drive_index)) else {
            self.tally.add_failure(drive_index);
            return self.failed.push(drive_index);
        };
        let reply = drive.commit(Commit {
            fence: self.lease.fence,
            record_key: Arc::clone(&self.payload.record_key),
            record: Arc::clone(&self.payload.record),
            inline: self.payload.inline.get(drive_index).cloned().flatten(),
            queued: self.entries.entries.clone(),
            row_position: None,
        });
        self.responses.push(drive_index, reply);
    }

    fn any_drive_full(&self) -> bool {
        let full = |drive: &Position| drive.status() == drive::Status::Full;
        self.set.drives.iter().any(full)
    }

    async fn await_attempt(&mut self) -> CommitState {
        loop {
            if self.tally.status() == TallyStatus::Committed {
                self.on_committed();
                return CommitState::Committed;
            }
            if self.fenced {
                // Cancel-safe: `fenced` stays set, so the next caller resumes here.
                let Some(refreshed) = self.set.handle_fenced(self.lease).await else {
                    self.on_lease_lost();
                    return CommitState::LeaseLost;
                };
                self.restart(refreshed);
            }
            if self.responses.is_empty() {
                return CommitState::NoQuorum;
            }
            let Some(responses) = self.next_responses().await else {
                return CommitState::NoQuorum;
            };
            for (drive_index, response) in responses {
                match response {
                    Ok(ack) => self.on_ack(drive_index, ack),
                    Err(drive::Error::Fenced { .. }) => {
                        self.tally.add_failure(drive_index);
                        self.failed.push(drive_index);
                        self.fenced = true;
                    }
                    Err(error) => self.on_error(drive_index, &error),
                }
            }
        }
    }

    /// Waits for responses. Returns `None` if required drives stall and the others can commit the
    /// version with another write set.
    async fn next_responses(&mut self) -> Option<Vec<IndexedResponse<CommitAck>>> {
        let header = &self.payload.record.header;
        let missing = self.tally.missing_acks();
        if header.write_quorum() == header.geometry.write_quorum_min() {
            return Some(self.responses.next(missing).await);
        }
        loop {
            // The first period ends with the responses of the other drives, the second with none.
            if let Ok(responses) = timeout(STALL_TIMEOUT / 2, self.responses.next(missing)).await {
                return Some(responses);
            }
            self.set.exclude(self.responses.pending(), header.class);
            if !self.can_reach_quorum() && self.set.can_write_objects(header.class) {
                return None;
            }
        }
    }

    /// Returns whether the healthy drives can still commit the record as it was sent.
    fn can_reach_quorum(&self) -> bool {
        let header = &self.payload.record.header;
        let healthy = self
            .set
            .healthy_for(header)
            .intersection(self.payload.ready);
        is_write_quorum(header, healthy.union(self.tally.acknowledged()))
    }

    /// Resends the record to all drives under `lease`. Earlier acknowledgements are discarded,
    /// because a drive may have been replaced since (counterexample 7).
    fn restart(&mut self, lease: Lease) {
        debug_assert!(
            lease.epoch == self.lease.epoch && lease.fence.epoch >= self.lease.fence.epoch,
            "commit restarts under another lease or a lower fence"
        );
        self.lease = lease;
        self.fenced = false;
        self.tally = CommitTally::new(&self.payload.record.header, self.set.len());
        self.responses = PendingResponses::new();
        self.failed.clear();
        for drive_index in 0..self.set.len() {
            self.send_to(drive_index);
        }
    }

    fn on_ack(&mut self, drive_index: usize, ack: CommitAck) {
        self.tally.add_ack(drive_index);
        self.set
            .record_log_position(drive_index, self.lease.fence.epoch, ack.position);
    }

    fn on_error(&mut self, drive_index: usize, error: &drive::Error) {
        if matches!(error, drive::Error::SequenceConflict(_)) {
            let drive = self.set.endpoint(drive_index);
            tracing::error!(drive, %error, "protocol violation: two leaseholders used the same epoch");
        } else if matches!(error, drive::Error::Offline(_)) {
            // Offline drives are logged once, where the failure is detected.
            tracing::debug!(drive_index, %error, "failed to commit record on drive");
        } else {
            let drive = self.set.endpoint(drive_index);
            tracing::warn!(drive, %error, "failed to commit record on drive");
        }
        if matches!(error, drive::Error::NotStaged(_)) {
            self.payload.ready.remove(drive_index);
        }
        if is_rule_disabled(ProtocolRule::CountOnlySuccesses) {
            self.tally.add_ack(drive_index);
        } else {
            self.tally.add_failure(drive_index);
        }
        self.failed.push(drive_index);
    }

    fn on_committed(&mut self) {
        debug_assert!(
            is_write_quorum(&self.payload.record.header, self.tally.acknowledged()),
            "commit is acknowledged without its write quorum"
        );
        if !self.decided {
            self.decided = true;
            let slot = self.lease.fence.slot;
            // First, because a repair removes the entries of a committed record unless they are
            // pending.
            let (set, entries) = (&self.set, std::mem::take(&mut self.entries));
            set.queue.publish(set, self.lease, entries, &self.replaced);
            self.set
                .leaseholder
                .mark_committed(slot, self.payload.record.header.seq);
            for seq in self.replaced.drain(..) {
                // The replaced record is obsolete on every drive and must not hold back the
                // watermarks.
                self.set.leaseholder.mark_committed(slot, seq);
                self.set.leaseholder.mark_fully_replicated(slot, seq);
            }
            self.track_replication();
            self.set
                .track_extra_parity(&self.payload.record_key, &self.payload.record);
            self.guard = None;
        }
    }

    /// Tracks the version as possibly under-replicated if some drives failed or have no shard file.
    /// Drives that have not responded yet are assumed to store their shard.
    fn track_replication(&self) {
        if !self.failed.is_empty() {
            let replicas =
                DriveMask::all(self.set.len()).without(self.failed.iter().copied().collect());
            let CommitPayload {
                record_key, record, ..
            } = &self.payload;
            let slot = self.lease.fence.slot;
            self.set
                .track_replication(record_key, slot, &record.header, replicas);
        }
    }

    /// Ends the commit. The new leaseholder's recovery read completes or voids its records.
    fn on_lease_lost(&mut self) {
        self.decided = true;
        self.failed.clear();
        self.responses = PendingResponses::new();
        self.guard = None;
    }

    /// Waits for the outcome and retries within [`RETRY_WINDOW`], because the remaining drives may
    /// suffice after a failure.
    async fn await_with_retries(&mut self) -> CommitState {
        let mut deadline = None;
        loop {
            let state = self.await_attempt().await;
            if !matches!(state, CommitState::NoQuorum) {
                return state;
            }
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + RETRY_WINDOW);
            let is_full = self.any_drive_full()
                && !self.set.can_write_objects(self.payload.record.header.class);
            if is_full || Instant::now() >= deadline {
                return state;
            }
            // Boxed to keep the future of a commit without faults small.
            Box::pin(self.retry()).await;
        }
    }

    /// Resends the record to the drives that failed, or replaces it if they are required and down.
    async fn retry(&mut self) {
        let header = self.payload.record.header;
        let ready = self.payload.ready;
        let failed: DriveMask = self.failed.iter().copied().collect();
        let failed_before = self.failed_before.replace(failed);
        if failed_before.is_some() || self.can_reach_quorum() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        // Check the lease locally, because the drives to retry may be unable to report a newer
        // fence.
        if self.set.leaseholder.lease(self.lease.fence.slot) != Ok(self.lease) {
            // A move may raise the fence during every delay, so the next repair must not wait.
            self.failed_before = None;
            self.fenced = true;
            return;
        }
        if header.adds_shards() {
            // A drive without a shard file has already failed once, during the upload.
            let failing_drives = failed_before.unwrap_or(failed.without(ready));
            self.set
                .exclude(failed.intersection(failing_drives), header.class);
        }
        if !self.can_reach_quorum() && self.reencode().await {
            return;
        }
        match self.rebuild_missing_files().await {
            Ok(()) => {}
            // The record can never reach W and would block the key forever. Release the lease
            // before the lock (counterexample 11), so that the next lease's recovery read decides.
            Err(Error::Damaged) => {
                tracing::warn!(
                    object = self.set.object_name(&self.payload.record_key),
                    "shard files of an unacknowledged write are lost; releasing the lease"
                );
                self.set.leaseholder.release_lease(self.lease);
                self.fenced = true;
                return;
            }
            Err(error) => {
                tracing::warn!(%error, "failed to rebuild shard files for a pending commit")
            }
        }
        if !self.can_reach_quorum() && self.change_write_set() {
            return;
        }
        let to_retry = std::mem::take(&mut self.failed);
        self.tally = CommitTally::for_retry(&self.tally);
        for drive_index in to_retry {
            self.send_to(drive_index);
        }
    }

    /// Replaces the record with one that has more parity, if only that can commit.
    async fn reencode(&mut self) -> bool {
        let set = &self.set;
        let payload = &self.payload;
        if !needs_reencoding(set, &payload.record.header) {
            return false;
        }
        let key_ref = KeyRef {
            record_key: Arc::clone(&payload.record_key),
            slot: self.lease.fence.slot,
        };
        match reencode(set, set, &key_ref, &payload.record, &payload.inline).await {
            Ok(payload) => self.replace(payload),
            Err(error) => {
                tracing::warn!(%error, "failed to re-encode a write for the remaining drives");
                false
            }
        }
    }

    /// Replaces the record with one that waits for other drives, if those can commit it.
    fn change_write_set(&mut self) -> bool {
        let CommitPayload { record, ready, .. } = &self.payload;
        let (header, healthy) = self.set.assign_write_set(&record.header, *ready);
        is_write_quorum(&header, healthy.intersection(*ready)) && self.replace(self.payload.clone())
    }

    /// Continues with another record of the same version, under the next sequence number.
    fn replace(&mut self, mut payload: CommitPayload) -> bool {
        let is_reencoded = payload.record.header.data_id != self.payload.record.header.data_id;
        let Ok(seq) = self.set.leaseholder.next_seq(self.lease) else {
            drop(UnsentFiles::of_record(&self.set, &payload.record));
            return false;
        };
        if is_reencoded {
            self.unstage_unacknowledged();
        }
        let (header, _) = self
            .set
            .assign_write_set(&payload.record.header, payload.ready);
        Arc::make_mut(&mut payload.record).header = RecordHeader { seq, ..header };
        self.replaced.push(self.payload.record.header.seq);
        self.payload = payload;
        self.entries.set_seq(seq);
        self.restart(self.lease);
        true
    }

    /// Retries until W drives have the record or the lease ends, then waits for the remaining
    /// drives.
    async fn finish(mut self) {
        loop {
            match self.await_attempt().await {
                CommitState::LeaseLost => return,
                CommitState::Committed => break,
                CommitState::NoQuorum => Box::pin(self.retry()).await,
            }
        }
        // Excluded drives still receive every record, which shows whether they have recovered.
        let excluded = self.set.excluded_drives();
        if !excluded.is_empty()
            && timeout(STALL_TIMEOUT, self.drain_responses())
                .await
                .is_err()
        {
            let stalled = excluded.intersection(self.responses.pending());
            self.set.extend_exclusions(stalled);
        }
        self.drain_responses().await;
        self.close();
    }

    /// Waits for all outstanding responses. Returns the drives that rejected the record as full.
    async fn drain_responses(&mut self) -> DriveMask {
        let mut full = DriveMask::NONE;
        while !self.responses.is_empty() {
            for (drive_index, response) in self.responses.next(usize::MAX).await {
                if response == Err(drive::Error::Full) {
                    full.insert(drive_index);
                }
                match response {
                    Ok(ack) => self.on_ack(drive_index, ack),
                    Err(error) => self.on_error(drive_index, &error),
                }
            }
        }
        full
    }

    /// Rebuilds the shard files of the drives that lack them.
    ///
    /// A drive that staged its file may have failed permanently, and a started commit must be able
    /// to finish. Fails with [`Error::Damaged`] if too few files remain.
    async fn rebuild_missing_files(&mut self) -> Result<(), Error> {
        let CommitPayload {
            record_key,
            record,
            ready,
            ..
        } = &self.payload;
        let missing = DriveMask::all(self.set.len()).without(*ready);
        let sources = self.tally.acknowledged();
        let needed = record.header.geometry.data();
        if record.header.location != DataLocation::File || missing.is_empty() {
            return Ok(());
        }
        let readable = sources
            .iter()
            .filter(|drive_index| !self.set.is_offline(*drive_index));
        if readable.count() < needed && (record.header.adds_shards() || ready.len() < needed) {
            // Drives that did not respond may still have their files. However, a record that can
            // never commit must not block its key until they return.
            let is_void = !is_write_quorum(&record.header, DriveMask::all(self.set.len()))
                && self.set.can_write_objects(record.header.class);
            let may_finish = ready.len() >= needed && !is_void;
            return may_finish.then_some(()).ok_or(Error::Damaged);
        }
        let key_ref = KeyRef {
            record_key: Arc::clone(record_key),
            slot: self.lease.fence.slot,
        };
        let extent = first_extent(record)?;
        let rebuilt =
            rebuild_shard_files(&self.set, &key_ref, &extent, sources, missing, None).await?;
        self.payload.ready = self.payload.ready.union(rebuilt);
        Ok(())
    }

    /// After the last response, marks the record as fully replicated or queues its key for heal.
    fn close(&self) {
        let slot = self.lease.fence.slot;
        let seq = self.payload.record.header.seq;
        // A rebuilding drive accepts a multipart record without the parts that its predecessor
        // stored, and the rebuild skips a record that all drives have.
        let may_lack_parts = self.started_in_rebuild
            || self.payload.record.header.location == DataLocation::Parts
                && self.set.has_rebuilding_drive();
        if self.failed.is_empty() && !may_lack_parts {
            // The mark has no effect once the lease has ended.
            debug_assert!(
                self.tally.is_complete() || self.set.leaseholder.last_seq(self.lease).is_err(),
                "record is marked fully replicated without an acknowledgement from every drive"
            );
            self.set.leaseholder.mark_fully_replicated(slot, seq);
        } else {
            self.track_replication();
            self.set
                .heal_queue
                .push(&self.payload.record_key, slot, HealDepth::Records);
        }
    }
}

/// A task that finishes the commits for which no request is waiting. It ends when the set is
/// dropped.
pub(crate) struct BackgroundCommitter {
    incoming: tokio::sync::mpsc::UnboundedReceiver<BoxFuture<'static, ()>>,
    running: FuturesUnordered<BoxFuture<'static, ()>>,
}

impl BackgroundCommitter {
    pub(crate) fn new(
        incoming: tokio::sync::mpsc::UnboundedReceiver<BoxFuture<'static, ()>>,
    ) -> Self {
        Self {
            incoming,
            running: FuturesUnordered::new(),
        }
    }
}

impl Future for BackgroundCommitter {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut closed = false;
        loop {
            match self.incoming.poll_recv(context) {
                Poll::Ready(Some(commit)) => self.running.push(commit),
                Poll::Ready(None) => {
                    closed = true;
                    break;
                }
                Poll::Pending => break,
            }
        }
        while let Poll::Ready(Some(())) = Pin::new(&mut self.running).poll_next(context) {}
        if closed && self.running.is_empty() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }
}

/// Sends commit watermarks and samples drive status periodically, until the namespace is dropped.
pub(crate) async fn run_watermark_loop(namespace: std::sync::Weak<Namespace>) {
    let mut ticks = tokio::time::interval(WATERMARK_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(namespace) = namespace.upgrade() else {
            return;
        };
        send_watermarks(&namespace);
        namespace.observe_majorities();
    }
}

/// Sends the commit watermarks that have advanced since the last call to all drives.
pub(crate) fn send_watermarks(namespace: &Namespace) {
    let watermarks = namespace.leaseholder.take_watermarks();
    if !watermarks.is_empty() {
        namespace.send_marks(&watermarks, &[]);
    }
}
