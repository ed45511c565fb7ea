//! The flusher thread: writes memtables to runs, prepares spare segments and runs periodic checks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::checkpoint::Checkpointer;
use super::queue::{Force, Job};
use super::segment::TARGET_SPARES;
use super::shared::TaskState;
use super::usage;
use crate::api::Error;
use crate::index::{MergeIter, ReadMode};
use crate::os_error::from_io;

/// A non-empty memtable is flushed after this long without another flush.
const IDLE_FLUSH_DELAY: Duration = Duration::from_secs(5);
/// How long commit watermarks may wait for a batch before one is written for them.
const WATERMARK_SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// A drive is full when no more than this many inodes are free.
const MIN_FREE_INODES: u64 = 64;
/// How long an idle drive sleeps between checks: other programs can fill or remount its disk.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How often a full or hung drive is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the drive closes.
pub(super) fn run(checkpointer: &Arc<Checkpointer>) {
    let shared = &checkpointer.shared;
    let mut active_since: Option<(Instant, u64)> = None;
    loop {
        let is_idle = || {
            !shared.tasks.with_state(|tasks| has_periodic_work(tasks)) && !shared.health.is_full()
        };
        if is_idle() {
            shared.tasks.wait(Some(IDLE_CHECK_INTERVAL), |tasks| {
                has_urgent_work(tasks) || has_periodic_work(tasks)
            });
        }
        if !is_idle() {
            shared
                .tasks
                .wait(Some(WATERMARK_SYNC_INTERVAL), has_urgent_work);
        }
        if shared.tasks.with_state(|tasks| tasks.stop) {
            return;
        }
        let prepared = prepare_spares(checkpointer);
        if !flush_all(checkpointer) || !prepared {
            // The disk is probably full, and space may be freed meanwhile. If flushing still works,
            // wake up for the next flush, which may free enough by itself.
            shared.tasks.wait(Some(RETRY_INTERVAL), |tasks| {
                let has_work = tasks.manifest_due || !tasks.frozen.is_empty();
                tasks.stop || !tasks.flush_failed && has_work
            });
        }
        check_disk(checkpointer);
        shared.record_kv_position();
        zero_fill_spares(checkpointer);
        if shared
            .tasks
            .with_state(|tasks| std::mem::take(&mut tasks.watermarks_pending))
        {
            let (reply_tx, _) = oneshot::channel();
            shared.queue.push(Job::Sync(Force::No, reply_tx));
        }
        if shared
            .tasks
            .with_state(|tasks| std::mem::take(&mut tasks.probe_due))
        {
            // Test a write. If it fails too, the drive goes offline instead of reporting all of its
            // data as corrupt.
            let (reply_tx, _) = oneshot::channel();
            shared.queue.push(Job::Sync(Force::Yes, reply_tx));
        }
        if shared.tasks.with_state(|tasks| tasks.hung) {
            probe_hung_drive(checkpointer);
        }
        freeze_if_idle(checkpointer, &mut active_since);
    }
}

/// Returns whether any work needs the periodic timer.
fn has_periodic_work(tasks: &TaskState) -> bool {
    tasks.memtable_dirty || tasks.watermarks_pending || tasks.hung || tasks.probe_due
}

fn has_urgent_work(tasks: &TaskState) -> bool {
    tasks.stop || tasks.manifest_due || tasks.segments_changed || !tasks.frozen.is_empty()
}

/// Flushes all frozen memtables and writes the manifest if it is due. Returns `false` on failure.
pub(super) fn flush_all(checkpointer: &Checkpointer) -> bool {
    let tasks = &checkpointer.shared.tasks;
    let mut flushed = Ok(());
    while flushed.is_ok() && tasks.with_state(|tasks| !tasks.frozen.is_empty()) {
        let shared = &checkpointer.shared;
        // The reserve is on the drive, so releasing it frees nothing in the metadata directory.
        flushed = if shared.is_metadata_dir_full() {
            flush_one(checkpointer)
        } else {
            shared.reserve.retry_if_full(|| flush_one(checkpointer))
        };
    }
    if flushed.is_ok() && tasks.with_state(|tasks| tasks.manifest_due) {
        flushed = checkpointer
            .shared
            .reserve
            .retry_if_full(|| checkpointer.update(|_| {}));
        tasks.update(|tasks| {
            tasks.manifest_due = flushed.is_err();
            tasks.compaction_due = true;
        });
    }
    // An update wakes all of the drive's threads, which an idle drive must avoid.
    if tasks.with_state(|tasks| tasks.flush_failed != flushed.is_err()) {
        tasks.update(|tasks| tasks.flush_failed = flushed.is_err());
    }
    if let Err(error) = &flushed {
        checkpointer.handle_error("flush the index", error);
    }
    flushed.is_ok()
}

/// Writes the oldest frozen memtable to a run.
fn flush_one(checkpointer: &Checkpointer) -> Result<(), Error> {
    let shared = &checkpointer.shared;
    let tree = shared.tree();
    let Some(table) = tree.frozen.last().cloned() else {
        return Ok(());
    };
    let frozen = shared.tasks.with_state(|tasks| {
        let frozen = tasks.frozen.front()?;
        let segments = frozen.segments.clone();
        let max_seq = frozen.max_seq.clone();
        Some((frozen.end, frozen.frozen_at, segments, max_seq))
    });
    let Some((end, frozen_at, segments, max_seq)) = frozen else {
        return Ok(());
    };
    let flushed_usage = usage::prepare_flush(shared, &tree, &table, end);
    let tables = [Arc::clone(&flushed_usage.entries), table];
    let entries: usize = tables.iter().map(|table| table.read().len()).sum();
    let run = if entries == 0 {
        None
    } else {
        shared.failpoints.hit("flush.before-run");
        let (id, path) = checkpointer.allocate_run();
        let written = checkpointer
            .create_run(id, entries as u64)
            .and_then(|mut writer| {
                let mut merge = MergeIter::new(tables, [], &[], ReadMode::Scan)?;
                while let Some((key, value)) = merge.next_entry()? {
                    writer.add(key, value)?;
                }
                writer.finish()
            });
        let opened = written.and_then(|meta| Ok((checkpointer.open_run(&path, &meta)?, meta)));
        if opened.is_err() {
            // If this fails, the next startup removes the partial file.
            checkpointer.remove_run(id);
        }
        shared.failpoints.hit("flush.after-run");
        Some(opened?)
    };
    checkpointer.update(|update| {
        let manifest = update.manifest();
        manifest.replay = end;
        manifest.segments = segments;
        manifest.max_seq = max_seq;
        if let Some((run, meta)) = run {
            manifest.runs.insert(0, meta);
            update.tree().runs.insert(0, run);
        }
        update.tree().frozen.pop();
    })?;
    shared.usage.finish_flush(&flushed_usage, frozen_at);
    // The compactor may have new work, and the replay position is now past any damage found at
    // startup.
    shared.tasks.update(|tasks| {
        tasks.compaction_due = true;
        tasks.damaged = false;
        // When space is low, write another manifest to release what only the previous one needs.
        tasks.manifest_due |= shared.is_low_on_space();
    });
    Ok(())
}

/// Creates the missing spare segments. Returns `false` on failure, usually for lack of space.
fn prepare_spares(checkpointer: &Checkpointer) -> bool {
    let shared = &checkpointer.shared;
    shared
        .tasks
        .with_state(|tasks| tasks.segments_changed = false);
    let created = shared
        .segments
        .create_spares(TARGET_SPARES, shared.missing_reserve());
    if let Err(error) = &created {
        checkpointer.handle_error("create a log segment", &from_io(error));
        // Reclaim space from sparse segments.
        shared.tasks.update(|tasks| tasks.compaction_due = true);
    }
    created.is_ok()
}

/// Zero-fills the next spare segment until other work arrives. This only speeds up syncs, so errors
/// are not fatal.
fn zero_fill_spares(checkpointer: &Checkpointer) {
    let shared = &checkpointer.shared;
    while !shared.tasks.with_state(|tasks| has_urgent_work(tasks)) {
        match shared.segments.zero_fill_step() {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => return tracing::debug!(%error, "failed to zero-fill a log segment"),
        }
    }
}

/// Updates the drive's health from sync failures, the mount flags and free space.
pub(super) fn check_disk(checkpointer: &Checkpointer) {
    let shared = &checkpointer.shared;
    if shared.shards.sync_failed() {
        shared.health.mark_failed("failed to sync a shard file");
    }
    if shared.root.is_read_only() == Ok(true) {
        shared.health.set_read_only();
    }
    // A failure has taken the drive offline.
    let _ = shared.check_external();
    let Ok(space) = shared.measure_space() else {
        return;
    };
    let min_free = shared.segments.sizing().min_free();
    let full = shared.health.is_full();
    // Hysteresis: a full drive needs twice the minimum before it accepts data again.
    let enough = space.free > if full { 2 * min_free } else { min_free }
        && space.inodes_free > MIN_FREE_INODES;
    let is_full = !enough || shared.is_low_on_space() || shared.is_metadata_dir_full();
    shared.health.set_full(is_full);
    shared.health.log_space(&space);
    shared.segments.adapt_to_free_space(space.free);
    // Restore a released reserve before it is needed again, and adapt it to the log's size.
    let reserve_len = shared.segments.reserve_len();
    if reserve_len != shared.reserve.allocated_bytes()
        && space.free > 2 * min_free + shared.missing_reserve()
        && space.inodes_free > MIN_FREE_INODES
        && let Err(error) = shared.reserve.resize(reserve_len)
    {
        tracing::warn!(%error, "failed to allocate the space reserve");
    }
    let keep_free = 2 * min_free + shared.missing_reserve();
    if let Err(error) = shared.segments.grow_spares(keep_free) {
        tracing::debug!(%error, "failed to lengthen a spare log segment");
    }
}

/// Tests whether a hung drive has recovered, with a write, a sync and a metadata read. A read-only
/// drive needs to pass only the read.
fn probe_hung_drive(checkpointer: &Checkpointer) {
    let shared = &checkpointer.shared;
    let (reply_tx, reply_rx) = oneshot::channel();
    shared.queue.push(Job::Sync(Force::Yes, reply_tx));
    let read_only = shared.health.is_read_only();
    // Blocking is acceptable: this thread has no useful work while the disk hangs.
    let wrote = reply_rx.blocking_recv().is_ok_and(|result| result.is_ok());
    if (wrote || read_only)
        && shared.root.check_attached().is_ok()
        && shared.measure_space().is_ok()
    {
        shared.tasks.with_state(|tasks| tasks.hung = false);
        shared.health.clear_hung();
    }
}

/// Freezes a memtable that fills slowly, so that an idle drive uses little memory.
fn freeze_if_idle(checkpointer: &Checkpointer, active_since: &mut Option<(Instant, u64)>) {
    let shared = &checkpointer.shared;
    if !shared.tasks.with_state(|tasks| tasks.memtable_dirty) {
        *active_since = None;
        return;
    }
    let runs = checkpointer.runs().len() as u64;
    match active_since {
        Some((since, seen)) if *seen == runs => {
            // After a crash, only log replay restores the prune backlog.
            if since.elapsed() >= IDLE_FLUSH_DELAY && !shared.prune_backlog.lock().is_loading {
                shared
                    .tasks
                    .with_state(|tasks| tasks.memtable_dirty = false);
                let (reply_tx, _reply_rx) = oneshot::channel();
                shared.queue.push(Job::Freeze(reply_tx));
                *active_since = None;
            }
        }
        _ => *active_since = Some((Instant::now(), runs)),
    }
}
