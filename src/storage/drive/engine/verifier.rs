//! Finds and repairs damage on a standalone drive before a second fault makes it permanent.

use std::io;
use std::ops::{ControlFlow, Range};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::batch::ALIGN;
use super::checkpoint::Checkpointer;
use super::index_value::LogLocation;
use super::parity::parity_of;
use super::replay::{LoadedBatch, SegmentReader};
use super::segment::{FIRST_BATCH_OFFSET, Segment};
use super::shared::EngineState;
use crate::api::Error;
use crate::os_error::from_io;

/// How many of the newest log segments are verified at startup.
const STARTUP_SEGMENTS: usize = 2;
/// How long the verifier works between pauses.
const WORK_SLICE: Duration = Duration::from_millis(100);
/// How long it pauses, to leave the disk to clients.
const PAUSE: Duration = Duration::from_millis(900);
/// Distances before a damaged record at which the search for its batch begins, in bytes.
const SEARCH_DISTANCES: [u64; 3] = [256 << 10, 4 << 20, u64::MAX];

/// Verifies the drive at startup and on request, until it closes.
pub(super) fn run(checkpointer: &Checkpointer) {
    let tasks = &checkpointer.shared.tasks;
    let mut max_segments = STARTUP_SEGMENTS;
    while verify(checkpointer, max_segments).is_continue() {
        tasks.wait(None, |tasks| tasks.stop || tasks.verify);
        tasks.with_state(|tasks| tasks.verify = false);
        max_segments = usize::MAX;
    }
}

/// Verifies the metadata and the newest log segments. Breaks if the drive closes.
pub(super) fn verify(checkpointer: &Checkpointer, max_segments: usize) -> ControlFlow<()> {
    let shared = &checkpointer.shared;
    let mut slice_start = Instant::now();
    let mut throttle = || {
        if slice_start.elapsed() > WORK_SLICE {
            shared.tasks.wait(Some(PAUSE), |tasks| tasks.stop);
            slice_start = Instant::now();
        }
        if shared.tasks.with_state(|tasks| tasks.stop) {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };
    let log_failure = |result: Result<(), Error>| {
        if let Err(error) = result {
            tracing::warn!(%error, "failed to verify a drive file");
        }
    };
    throttle()?;
    log_failure(shared.root.repair_bootstrap_files());
    log_failure(checkpointer.repair_manifests());
    let runs = shared.tree().runs.clone();
    for run in runs {
        run.verify(&mut throttle)?;
        shared.schedule_run_repairs();
        if run.is_damaged() {
            shared.tasks.update(|tasks| tasks.compaction_due = true);
        }
    }
    // By number: a segment cannot be recycled while it is referenced.
    let ids: Vec<u64> = shared
        .segments
        .all()
        .iter()
        .map(|segment| segment.id)
        .collect();
    for id in ids.into_iter().rev().take(max_segments) {
        if let Some(segment) = shared.segments.get(id) {
            let read = read_batches(shared, &segment, 0..u64::MAX, |_| throttle());
            log_failure(read.map_err(|error| from_io(&error)));
        }
        throttle()?;
    }
    ControlFlow::Continue(())
}

/// Reads from disk the batches that begin within `range`, repairing what parity covers.
/// Batches that are beyond repair are skipped.
pub(super) fn read_batches(
    shared: &EngineState,
    segment: &Segment,
    range: Range<u64>,
    mut visit: impl FnMut(&LoadedBatch) -> ControlFlow<()>,
) -> io::Result<()> {
    let segments = &shared.segments;
    let end = range.end.min(segment.used.load(Ordering::Acquire));
    let mut pos = range.start.max(FIRST_BATCH_OFFSET.into()) / ALIGN as u64 * ALIGN as u64;
    let Some(opened) = segments.reopen(segment)? else {
        return Ok(());
    };
    let direct = segments.open_direct(segment.id, false)?;
    let mut reader = SegmentReader::bypassing_cache(&opened, shared.drive, direct)?;
    reader.enable_repair(segments, usize::MAX);
    let mut previous: Option<LoadedBatch> = None;
    while pos < end {
        let Some(batch) = reader.load(pos)? else {
            pos = reader.find_later_batch(pos, 0)?.unwrap_or(end);
            continue;
        };
        // A one-block gap between consecutive batches is a damaged parity block.
        if let Some(previous) = previous
            && previous.crc == batch.header.prev_crc
            && previous.end + ALIGN as u64 == pos
        {
            segments.repair_block(segment.id, previous.end, &parity_of(&previous.bytes));
        }
        if visit(&batch).is_break() {
            break;
        }
        pos = batch.end;
        previous = Some(batch);
    }
    Ok(())
}

/// Reconstructs the first `len` bytes of a damaged record from the parity of its batch.
pub(super) fn recover_record(
    shared: &EngineState,
    segment: &Segment,
    location: LogLocation,
    len: usize,
) -> Option<Vec<u8>> {
    let offset = u64::from(location.offset);
    let mut record = None;
    let mut found_batch = false;
    for distance in SEARCH_DISTANCES {
        let range = offset.saturating_sub(distance)..offset;
        let read = read_batches(shared, segment, range, |batch| {
            let start = usize::try_from(offset - batch.start).unwrap_or(usize::MAX);
            let bytes = batch.bytes.get(start..).and_then(|rest| rest.get(..len));
            record = bytes.map(<[u8]>::to_vec);
            found_batch = true;
            ControlFlow::Continue(())
        });
        if read.is_err() || found_batch || distance >= offset {
            break;
        }
    }
    record
}
