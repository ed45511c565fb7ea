//! Removes orphans: unreferenced shard files left by crashes, lost commits and failed unlinks.
//!
//! A batch lists the files that it may have made unreferenced in the metadata KV. So do startup,
//! for the files of an interrupted batch, and the full sweep. These are only candidates:
//! [`remove_if_orphan`] alone decides whether one is removed.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use types::{DataId, DataLocation, SequenceNumber};

use super::committer::{Committer, LogSpace};
use super::compactor::{remove_obsolete_files, run_job};
use super::entry::RebuildState;
use super::keys;
use super::queue::Job;
use super::segment::WritePurpose;
use super::shared::{EngineState, ReadExtent};
use super::sweep::Sweep;
use crate::api::{Error, MetaWrite};
use crate::files::{ShardFileId, decode_file_ids, encode_file_ids, fan_out};
use crate::index::ReadMode;
use crate::record_key::RecordKey;

/// The prefix of the candidate lists' keys. The batch number follows in 16 hexadecimal digits.
const KEY_PREFIX: &str = "drive/orphans/";
/// Upper bound on the size of a list's log entry, excluding its value.
const LIST_OVERHEAD: usize = 128;
/// A batch with a longer list requests a full sweep instead.
const MAX_LIST_BYTES: usize = 4 << 20;
/// Lists that are checked and deleted together.
const MAX_PAGE_LISTS: usize = 2048;
/// No further list is loaded once this many candidates are in memory.
const MAX_PAGE_FILES: usize = 1 << 14;
/// Younger files are kept unless they predate this startup, because a retried commit can still use
/// them.
const MIN_ORPHAN_AGE: Duration = Duration::from_secs(2 * 3600);
/// Delay of the check after startup or a new candidate. Many removals then share a directory sync.
const CHECK_DELAY: Duration = Duration::from_secs(30);
/// Delay before the candidates that were pinned, too young or undecidable are checked again.
const RETRY_DELAY: Duration = MIN_ORPHAN_AGE;
/// Minimum time between two full sweeps.
const MIN_SWEEP_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// How long the collector works before it pauses for as long.
const TIME_SLICE: Duration = Duration::from_millis(50);
/// How long to wait for the current batch. After a timeout the file is left for the next check.
const BATCH_LOCK_TIMEOUT: Duration = Duration::from_secs(1);

impl Committer {
    /// Adds the list of the batch's orphan candidates as its last entry. If it does not fit, a full
    /// sweep replaces it, so that a full drive can still delete.
    pub(super) fn prepare_orphan_candidates(&mut self, space: LogSpace) {
        let pending = &self.pending;
        let value = encode_file_ids(
            pending
                .obsolete_files
                .iter()
                .chain(&pending.orphan_candidates),
        );
        if value.is_empty() {
            return;
        }
        let body_len = pending.buffer.len() + LIST_OVERHEAD + value.len();
        let fits = value.len() <= MAX_LIST_BYTES
            && self
                .log
                .fits(self.log.batch_len(body_len), WritePurpose::Maintenance);
        let write = MetaWrite {
            key: format!("{KEY_PREFIX}{:016x}", self.log.end().next_batch).into(),
            value: Some(value.into()),
        };
        if !fits || self.prepare_meta(&[write], space).is_err() {
            self.shared.shards.request_sweep();
        }
    }
}

/// The candidate lists that are being checked.
#[derive(Default)]
struct CandidatePage {
    /// The unchecked files, each with the key of its list.
    files: Vec<(ShardFileId, Bytes)>,
    /// The keys of the lists that have no undecided file so far.
    finished: BTreeSet<Bytes>,
    /// The directories to sync before those lists are deleted.
    fan_outs: BTreeSet<u8>,
    /// Whether no list followed when the page was loaded.
    is_last: bool,
}

/// Checks candidates and runs full sweeps in small steps, because it shares the compactor thread.
pub(super) struct OrphanCollector<'a> {
    shared: &'a EngineState,
    opened: Instant,
    /// When the next step is due, if there is work.
    due: Option<Instant>,
    /// When to start again at the first list.
    retry_at: Option<Instant>,
    /// The lowest index key of the lists that have not been loaded.
    next_list: Vec<u8>,
    page: Option<CandidatePage>,
    sweep: Option<Sweep>,
    sweep_not_before: Instant,
    sweep_memory: usize,
}

impl<'a> OrphanCollector<'a> {
    pub(super) fn new(shared: &'a EngineState, sweep_memory: usize) -> Self {
        let opened = Instant::now();
        // Startup has just read these blocks, so a drive without candidates can stay idle.
        let prefix = keys::meta_key(KEY_PREFIX.as_bytes());
        let iter = shared.tree().iter_from(&prefix);
        let is_empty = iter.is_ok_and(|mut iter| iter.next_with_prefix(&prefix) == Ok(None));
        Self {
            shared,
            opened,
            due: (!is_empty).then_some(opened + CHECK_DELAY),
            retry_at: None,
            next_list: Vec::new(),
            page: None,
            sweep: None,
            sweep_not_before: opened,
            sweep_memory,
        }
    }

    /// Returns the time until the next step is due.
    pub(super) fn time_until_due(&self) -> Duration {
        self.due.map_or(Duration::MAX, |due| {
            due.saturating_duration_since(Instant::now())
        })
    }

    /// Removes orphans for one time slice. Performs no I/O unless a slice is due.
    pub(super) fn poll(&mut self) {
        let started = Instant::now();
        if self.due.is_some_and(|due| due <= started) {
            let mut has_more = true;
            while has_more && started.elapsed() < TIME_SLICE {
                has_more = self.step();
            }
            self.due = has_more.then(|| Instant::now() + started.elapsed());
        }
        if self
            .retry_at
            .take_if(|retry_at| *retry_at <= started)
            .is_some()
        {
            self.next_list.clear();
            self.set_has_candidates(true);
        }
        if self.is_sweep_due()
            || self
                .shared
                .tasks
                .with_state(|tasks| tasks.has_orphan_candidates)
        {
            self.due.get_or_insert(started + CHECK_DELAY);
        }
    }

    fn set_has_candidates(&self, has_candidates: bool) {
        self.shared
            .tasks
            .with_state(|tasks| tasks.has_orphan_candidates = has_candidates);
    }

    fn is_sweep_due(&self) -> bool {
        self.shared.shards.sweep_requests() > 0 && self.sweep_not_before <= Instant::now()
    }

    /// Performs one step, and returns whether more work remains.
    fn step(&mut self) -> bool {
        let shared = self.shared;
        if !may_remove_orphans(shared) {
            self.sweep = None;
            self.set_has_candidates(true);
            return false;
        }
        if !self.is_sweep_due() {
            return self.check_candidates().unwrap_or_else(|error| {
                tracing::debug!(%error, "failed to check for orphaned shard files");
                self.retry_at.get_or_insert(Instant::now() + RETRY_DELAY);
                false
            });
        }
        let sweep = self
            .sweep
            .get_or_insert_with(|| Sweep::new(shared, self.sweep_memory));
        match sweep.step(shared) {
            Ok(true) => return true,
            Ok(false) => tracing::debug!("finished the sweep for orphaned shard files"),
            Err(error) => tracing::info!(%error, "postponed the sweep for orphaned shard files"),
        }
        self.sweep = None;
        self.sweep_not_before = Instant::now() + MIN_SWEEP_INTERVAL;
        true
    }

    /// Checks one file, syncs one directory, or deletes the finished lists of a page.
    fn check_candidates(&mut self) -> Result<bool, Error> {
        let shared = self.shared;
        let mut page = self.page.take().map_or_else(|| self.load_page(), Ok)?;
        if let Some((file, list)) = page.files.pop() {
            let min_age = MIN_ORPHAN_AGE.min(self.opened.elapsed());
            if remove_if_orphan(shared, file, min_age) == Ok(true) {
                page.fan_outs.insert(fan_out(file.0));
            } else {
                page.finished.remove(&list);
                self.retry_at.get_or_insert(Instant::now() + RETRY_DELAY);
            }
        } else if let Some(fan_out) = page.fan_outs.pop_first() {
            shared.shards.sync_removals(fan_out)?;
        } else {
            if !page.finished.is_empty() {
                let deletions = page
                    .finished
                    .into_iter()
                    .map(|key| MetaWrite { key, value: None });
                run_job(shared, |reply_tx| Job::Meta(deletions.collect(), reply_tx))?;
            }
            return Ok(!page.is_last);
        }
        self.page = Some(page);
        Ok(true)
    }

    fn load_page(&mut self) -> Result<CandidatePage, Error> {
        self.set_has_candidates(false);
        let prefix = keys::meta_key(KEY_PREFIX.as_bytes());
        let start = std::cmp::max(&self.next_list, &prefix);
        let mut iter = self.shared.tree().iter_from(start)?;
        let mut page = CandidatePage::default();
        while page.finished.len() < MAX_PAGE_LISTS && page.files.len() < MAX_PAGE_FILES {
            let Some((key, value)) = iter.next_with_prefix(&prefix)? else {
                page.is_last = true;
                break;
            };
            self.next_list = [key, &[0]].concat();
            let list = Bytes::copy_from_slice(keys::meta_name(key).unwrap_or_default());
            let files = decode_file_ids(keys::parse_meta(value).unwrap_or_default());
            page.files
                .extend(files.into_iter().map(|file| (file, list.clone())));
            page.finished.insert(list);
        }
        // This saves reading the headers of the newest candidates.
        remove_obsolete_files(self.shared);
        Ok(page)
    }
}

/// A rebuilding drive may have lost records, so its unreferenced files are not necessarily orphans.
fn may_remove_orphans(shared: &EngineState) -> bool {
    shared.health.rebuild_state() == RebuildState::InSync && shared.health.check_write().is_ok()
}

/// Removes a published file if it is at least `min_age` old and no record refers to it. Returns
/// `false` if it must be checked again later.
fn remove_if_orphan(
    shared: &EngineState,
    file: ShardFileId,
    min_age: Duration,
) -> Result<bool, Error> {
    let (data, generation) = file;
    let header = match shared.shards.read_info(file) {
        // A file with a damaged header stays, because its record key is unknown.
        Err(Error::Missing | Error::Corrupt(_)) => return Ok(true),
        header => header?,
    };
    if !is_orphan(shared, data, generation, &header.record_key)? {
        return Ok(true);
    }
    if header.age >= min_age
        && !shared.pins.is_pinned(data)
        // Check again with no commit in progress, so that safety does not depend on the clock.
        && let Some(_batch) = shared.batch_lock.try_lock_for(BATCH_LOCK_TIMEOUT)
        && is_orphan(shared, data, generation, &header.record_key)?
        && may_remove_orphans(shared)
    {
        tracing::debug!(%data, generation, "removing orphaned shard file");
        shared.shards.remove(data, generation)?;
        shared.obsolete_files.lock().remove(&file);
        return Ok(true);
    }
    Ok(false)
}

fn is_orphan(
    shared: &EngineState,
    data: DataId,
    generation: u32,
    record_key: &RecordKey,
) -> Result<bool, Error> {
    if shared.generation(data, ReadMode::Point)? != generation {
        return Ok(true);
    }
    if is_referenced(shared, record_key, SequenceNumber::ZERO, data)? {
        return Ok(false);
    }
    match record_key.object_of_upload().zip(record_key.upload_id()) {
        Some((object, upload)) => Ok(!is_referenced(shared, &object, upload, data)?),
        None => Ok(true),
    }
}

/// Returns whether the file belongs to a version of `record_key` that was created from `since` on.
fn is_referenced(
    shared: &EngineState,
    record_key: &RecordKey,
    since: SequenceNumber,
    data: DataId,
) -> Result<bool, Error> {
    let bytes = record_key.as_bytes();
    let mut parts = Vec::new();
    let mut referenced = false;
    shared.tree().visit_records(
        bytes,
        None,
        shared.run_keys.filter_hash(bytes),
        ReadMode::Point,
        |_, value| {
            if value.header.created_seq < since {
                return false;
            }
            match value.header.location {
                DataLocation::File => referenced |= value.header.data_id == data,
                DataLocation::Parts => parts.push(value),
                DataLocation::None | DataLocation::Inline => {}
            }
            !referenced
        },
    )?;
    for value in parts {
        let record = shared.read_log(value.location, ReadExtent::RecordOnly)?;
        referenced |= record
            .decrypt(&shared.log_keys, &value)?
            .file_ids()
            .any(|file| file == data);
    }
    Ok(referenced)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::{BucketId, ObjectKey};

    use super::super::LocalDrive;
    use super::super::tests::{
        commit, commit_file, discard_of, formatted_dir, open_drive, runtime, seq_at, test_key,
    };
    use super::*;
    use crate::api::StageRequest;
    use crate::api::{Commit, Drive, Record};

    #[test]
    fn removes_only_old_unreferenced_files_between_batches() {
        let dir = formatted_dir();
        let drive = open_drive(dir.path());
        let key = ObjectKey::parse("parts").unwrap();
        let part = Arc::new(RecordKey::part(BucketId::from_u64(7), &key, seq_at(1), 1));
        let files = [
            ("whole", test_key("whole"), Some(DataLocation::File)),
            ("parts", part, Some(DataLocation::Parts)),
            ("none", test_key("none"), None),
        ];
        let mut ids = Vec::new();
        for (sequence, (key, staged_for, location)) in (2..).zip(files) {
            let mut commit = commit(key, sequence, 1);
            let mut header = commit.record.header;
            ids.push(header.data_id);
            runtime().block_on(async {
                let mut stage = drive
                    .stage(StageRequest::new(header.data_id, staged_for))
                    .await
                    .unwrap();
                stage.append(Bytes::from_static(b"x")).await.unwrap();
                stage.finish().await.unwrap();
                let Some(location) = location else {
                    return drop(
                        drive
                            .shared
                            .shards
                            .publish(header.data_id, None, 0)
                            .unwrap(),
                    );
                };
                header.location = location;
                let files = [header.data_id].into();
                let metadata = Bytes::new();
                commit.record = Arc::new(Record {
                    header,
                    files,
                    metadata,
                });
                commit.inline = None;
                drive.commit(commit).await.unwrap();
            });
        }
        let shared = &drive.shared;
        let remaining =
            || Vec::from_iter(ids.iter().map(|data| shared.shards.len(*data, 0).is_ok()));
        let collect = |opened| {
            shared.shards.request_sweep();
            let mut collector = OrphanCollector::new(shared, 0);
            collector.opened = opened;
            while collector.step() {}
        };
        collect(Instant::now().checked_sub(Duration::from_secs(60)).unwrap());
        assert_eq!(remaining(), [true; 3], "recent files are kept");
        assert_eq!(
            candidates(&drive),
            [(ids[2], 0)],
            "only suspects are opened"
        );
        let batch = shared.batch_lock.lock();
        assert_eq!(
            remove_if_orphan(shared, (ids[2], 0), Duration::ZERO),
            Ok(false)
        );
        assert_eq!(remaining(), [true; 3]);
        drop(batch);
        let all = ids.iter().map(|data| (*data, 0)).collect();
        run_job(shared, |reply_tx| Job::AddOrphanCandidates(all, reply_tx)).unwrap();
        collect(Instant::now());
        assert_eq!(remaining(), [true, true, false]);
        assert_eq!(candidates(&drive), []);
    }

    fn candidates(drive: &LocalDrive) -> Vec<ShardFileId> {
        let lists = drive.shared.read_meta(KEY_PREFIX.as_bytes()).unwrap();
        lists
            .iter()
            .flat_map(|(_, list)| decode_file_ids(list))
            .collect()
    }

    /// Runs the collector, and returns the files that remain.
    fn collect_all(drive: &LocalDrive) -> Vec<ShardFileId> {
        let mut collector = OrphanCollector::new(&drive.shared, 0);
        while collector.step() {}
        let list = |number| drive.shared.shards.list_fan_out(number).unwrap();
        (0..=u8::MAX).flat_map(list).collect()
    }

    fn put_file(drive: &LocalDrive, sequence: u64) -> (Commit, ShardFileId) {
        let key = sequence.to_string();
        let commit = runtime().block_on(commit_file(drive, &key, sequence, DataLocation::File));
        let file = (commit.record.header.data_id, 0);
        (commit, file)
    }

    #[test]
    fn crash_leaves_only_pending_removals_and_last_batch_to_check() {
        let dir = formatted_dir();
        let drive = open_drive(dir.path());
        let [(_, live), (discarded, pinned), (_, healed)] =
            [1, 2, 3].map(|sequence| put_file(&drive, sequence));
        let reader = drive.read_shards([pinned.0, healed.0].into());
        runtime()
            .block_on(drive.discard(discard_of(&discarded)))
            .unwrap();
        put_file(&drive, 3);
        assert_eq!(collect_all(&drive).len(), 4, "pinned files are kept");
        drive.flush();
        // The last batch publishes its file, but does not reach the log.
        let log = dir.path().join("index/log/0000000000000001.log");
        let before = std::fs::read(&log).unwrap();
        let (_, uncommitted) = put_file(&drive, 4);
        drive.abandon();
        drop(reader);
        std::fs::write(&log, before).unwrap();

        let drive = open_drive(dir.path());
        runtime().block_on(drive.probe_write()).unwrap();
        assert_eq!(drive.shared.shards.sweep_requests(), 0);
        assert_eq!(candidates(&drive), [pinned, healed, uncommitted]);
        assert_eq!(collect_all(&drive), [live, (healed.0, 1)]);
        drive.abandon();
        let drive = open_drive(dir.path());
        runtime().block_on(drive.probe_write()).unwrap();
        assert_eq!(candidates(&drive), []);
    }

    #[test]
    fn file_kept_by_discard_is_removed_if_no_record_refers_to_it() {
        let dir = formatted_dir();
        let drive = open_drive(dir.path());
        let (commit, file) = put_file(&drive, 1);
        let mut discard = discard_of(&commit);
        discard.keep = [file.0].into();
        runtime().block_on(drive.discard(discard)).unwrap();
        assert_eq!(candidates(&drive), [file]);
        assert_eq!(collect_all(&drive), []);
    }

    #[test]
    fn sweep_runs_once_after_rebuild_even_if_drive_restarts() {
        let dir = formatted_dir();
        let drive = open_drive(dir.path());
        let (_, live) = put_file(&drive, 1);
        runtime().block_on(async {
            for data in [7, 255].map(|byte| DataId::from_bytes([byte; 16])) {
                let stager = drive
                    .stage(StageRequest::new(data, test_key("lost")))
                    .await
                    .unwrap();
                stager.finish().await.unwrap();
                drive.shared.shards.publish(data, None, 0).unwrap();
            }
        });
        assert_eq!(collect_all(&drive).len(), 3, "no sweep was requested");
        let set_state = |state| runtime().block_on(drive.set_rebuild_state(state)).unwrap();
        set_state(RebuildState::Rebuilding);
        let lost = (DataId::from_bytes([7; 16]), 0);
        assert_eq!(
            remove_if_orphan(&drive.shared, lost, Duration::ZERO),
            Ok(false)
        );
        set_state(RebuildState::InSync);
        drive.abandon();
        let drive = open_drive(dir.path());
        assert_eq!(collect_all(&drive), [live]);
        drive.abandon();
        assert_eq!(open_drive(dir.path()).shared.shards.sweep_requests(), 0);
    }

    #[test]
    fn dropping_unreadable_record_requests_sweep() {
        let dir = formatted_dir();
        let drive = open_drive(dir.path());
        let commit = runtime().block_on(commit_file(&drive, "parts", 1, DataLocation::Parts));
        drive.make_log_unreadable();
        drive.shared.shards.request_sweep();
        assert_eq!(collect_all(&drive).len(), 1, "unreadable is not absent");
        runtime()
            .block_on(drive.discard(discard_of(&commit)))
            .unwrap();
        assert_eq!(drive.shared.shards.sweep_requests(), 1);
        assert_eq!(collect_all(&drive), []);
    }
}
