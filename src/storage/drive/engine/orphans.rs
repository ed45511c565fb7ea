//! Removes orphans: unreferenced shard files left by crashes, lost commits and failed unlinks.

use std::time::{Duration, Instant};

use types::{DataId, DataLocation};

use super::entry::RebuildState;
use super::shared::{EngineState, ReadExtent};
use crate::api::Error;
use crate::files::{ShardFileEntry, ShardFileIter};
use crate::index::ReadMode;
use crate::record_key::RecordKey;

/// Younger files are kept unless they predate this startup, because a retried commit can still use
/// them.
const MIN_ORPHAN_AGE: Duration = Duration::from_secs(2 * 3600);
/// Time between sweeps over all shard files.
const SWEEP_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Delay of the first sweep after a crash, which loses the list of files awaiting removal.
const DELAY_AFTER_CRASH: Duration = Duration::from_secs(30);
/// Minimum pause after each file, to limit the effect on client requests.
const MIN_PAUSE: Duration = Duration::from_millis(2);
/// How long to wait for the current batch. After a timeout the file is left for the next sweep.
const BATCH_LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// Sweeps the shard files one per step, because a sweep takes hours and shares the compactor
/// thread.
pub(super) struct OrphanSweeper<'a> {
    shared: &'a EngineState,
    opened: Instant,
    walk: Option<ShardFileIter<'a>>,
    /// When to check the next file or start the next sweep.
    due: Instant,
}

impl<'a> OrphanSweeper<'a> {
    pub(super) fn new(shared: &'a EngineState, crashed: bool) -> Self {
        let opened = Instant::now();
        Self {
            shared,
            opened,
            walk: None,
            due: opened
                + if crashed {
                    DELAY_AFTER_CRASH
                } else {
                    SWEEP_INTERVAL
                },
        }
    }

    /// Returns the time until the next step is due.
    pub(super) fn time_until_due(&self) -> Duration {
        self.due.saturating_duration_since(Instant::now())
    }

    /// Performs the next step if it is due. Returns `true` if a new sweep started.
    pub(super) fn step(&mut self) -> bool {
        let started = Instant::now();
        if started < self.due {
            return false;
        }
        // A rebuilding drive may have lost records, so unreferenced files are not necessarily
        // orphans.
        if self.shared.health.rebuild_state() == RebuildState::Rebuilding {
            self.due = started + DELAY_AFTER_CRASH;
            return false;
        }
        let Some(walk) = &mut self.walk else {
            self.walk = Some(self.shared.shards.walk());
            return true;
        };
        let min_age = MIN_ORPHAN_AGE.min(self.opened.elapsed());
        match walk
            .next()
            .map(|file| remove_if_orphan(self.shared, &file?, min_age))
        {
            Some(Ok(())) => {}
            Some(Err(error)) => {
                tracing::debug!(%error, "failed to check whether a shard file is orphaned")
            }
            None => self.walk = None,
        }
        let pause = started.elapsed().max(MIN_PAUSE);
        self.due = Instant::now() + self.walk.as_ref().map_or(SWEEP_INTERVAL, |_| pause);
        false
    }
}

/// Removes a published file if it is at least `min_age` old and no record refers to it.
fn remove_if_orphan(
    shared: &EngineState,
    file: &ShardFileEntry,
    min_age: Duration,
) -> Result<(), Error> {
    let data = file.data;
    let generation = file.generation;
    if let Ok(header) = &file.header
        && header.age >= min_age
        && !shared.pins.is_pinned(data)
        && is_orphan(shared, data, generation, &header.record_key)?
        // Check again with no commit in progress, so that safety does not depend on the clock.
        && let Some(_batch) = shared.batch_lock.try_lock_for(BATCH_LOCK_TIMEOUT)
        && is_orphan(shared, data, generation, &header.record_key)?
    {
        tracing::debug!(%data, generation, "removing orphaned shard file");
        shared.shards.remove(data, generation)?;
        shared.obsolete_files.lock().remove(&(data, generation));
    }
    Ok(())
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
    if is_referenced(shared, record_key, data)? {
        return Ok(false);
    }
    match record_key.object_of_upload() {
        Some(object) => is_referenced(shared, &object, data).map(|referenced| !referenced),
        None => Ok(true),
    }
}

/// Returns whether a record of `record_key` refers to the file.
fn is_referenced(
    shared: &EngineState,
    record_key: &RecordKey,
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

    use bytes::Bytes;
    use types::{BucketId, ObjectKey};

    use super::super::tests::{commit, formatted_dir, open_drive, runtime, seq_at, test_key};
    use super::*;
    use crate::api::{Drive, Record};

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
                let mut stage = drive.stage(header.data_id, staged_for).await.unwrap();
                stage.append(Bytes::from_static(b"x")).await.unwrap();
                stage.finish().await.unwrap();
                let Some(location) = location else {
                    return drop(drive.shared.shards.publish(header.data_id, 0).unwrap());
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
        let sweep = |mut sweeper: OrphanSweeper<'_>| {
            assert!(!sweeper.step() && sweeper.time_until_due() <= DELAY_AFTER_CRASH);
            while sweeper.time_until_due() <= DELAY_AFTER_CRASH {
                sweeper.due = Instant::now();
                sweeper.step();
            }
        };
        let opened = Instant::now().checked_sub(Duration::from_secs(10)).unwrap();
        sweep(OrphanSweeper {
            opened,
            ..OrphanSweeper::new(shared, true)
        });
        assert_eq!(remaining(), [true; 3], "recent files are kept");
        let batch = shared.batch_lock.lock();
        sweep(OrphanSweeper::new(shared, true));
        assert_eq!(remaining(), [true; 3]);
        drop(batch);
        sweep(OrphanSweeper::new(shared, true));
        assert_eq!(remaining(), [true, true, false]);
    }
}
