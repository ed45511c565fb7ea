//! Finds out from the modification times on a node's drives whether MinIO runs or has written.
//!
//! MinIO holds no lock, and keeps no file open. Its releases of 2023 to 2025 were seen to write
//! below `.minio.sys/tmp` at their start, for every change, every 15 seconds while idle, and every
//! minute while they only serve reads.

use std::fs;
use std::fs::DirEntry;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use minio_drives::SYSTEM_BUCKET;
use node_drives::directories::INSPECT_TIMEOUT;
use parking_lot::Mutex;
use server_host::clock_ms;
use tokio::time::Instant;

use crate::directories::for_each_drive;
use crate::free::{Format, bucket_directories};

/// How long the drives must be unchanged to show that MinIO has stopped.
const QUIET_PERIOD: Duration = Duration::from_secs(70);
/// Written by an orderly shutdown, and removed at the next start, since the end of 2024.
const SHUTDOWN_FILE: &str = "buckets/.heal/mrf/list.bin";
/// How long after that file MinIO may still finish its last writes, in milliseconds.
const SHUTDOWN_TIME_MS: u64 = 2000;

/// What the drives of one node show of a MinIO process.
#[derive(Debug, Clone, Copy, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Activity {
    /// Whether any of them has MinIO's system directory.
    pub(crate) has_minio: bool,
    /// The time of MinIO's last sign of life, in Unix milliseconds.
    pub(crate) last_ms: u64,
    /// The seconds until it is certain that MinIO has stopped.
    pub(crate) wait_seconds: u64,
    /// Whether that wait follows a change that this process has seen happen.
    pub(crate) is_running: bool,
}

/// The latest value of [`Activity::last_ms`], and when this process first saw it.
struct Observation {
    last_ms: u64,
    since: Instant,
    is_change: bool,
}

/// The result of a search for MinIO's writes.
#[derive(Default)]
struct Search {
    covered_ms: u64,
    activity_ms: u64,
    changed: Vec<PathBuf>,
}

/// Watches the MinIO drives of this node.
#[derive(Default)]
pub(crate) struct Watch {
    observation: Mutex<Option<Observation>>,
    /// Locked during a search.
    search: tokio::sync::Mutex<Search>,
}

impl Watch {
    /// Looks for signs of a running MinIO, with a few system calls per drive.
    pub(crate) async fn activity(&self, drives: &[PathBuf]) -> Activity {
        let found = for_each_drive(drives, INSPECT_TIMEOUT, read_times).await;
        let found = Vec::from_iter(found.into_iter().flatten().flatten());
        let newest_ms = found.iter().map(|times| times.0).max().unwrap_or(0);
        let shutdown_ms = found.iter().filter_map(|times| times.1).max();
        let mut observation = self.observation.lock();
        // The maximum also falls when a drive fails.
        let earlier = observation.take_if(|seen| seen.last_ms < newest_ms);
        let seen = observation.get_or_insert_with(|| Observation {
            last_ms: newest_ms,
            since: Instant::now(),
            is_change: earlier.is_some(),
        });
        // A file server's clock may differ, so a change that was seen counts from that moment.
        let age = Duration::from_millis(clock_ms().saturating_sub(seen.last_ms));
        let quiet = if shutdown_ms.is_some_and(|ms| ms + SHUTDOWN_TIME_MS >= seen.last_ms) {
            QUIET_PERIOD
        } else if seen.is_change {
            seen.since.elapsed()
        } else {
            seen.since.elapsed().max(age)
        };
        let wait_seconds = QUIET_PERIOD.as_secs().saturating_sub(quiet.as_secs());
        Activity {
            has_minio: !found.is_empty(),
            last_ms: seen.last_ms,
            wait_seconds,
            is_running: seen.is_change && wait_seconds > 0,
        }
    }

    /// Returns the drives with objects, identities or settings that are newer than `covered_ms`.
    ///
    /// Reads all their directories, but only if MinIO has run since then and since the last search.
    /// `checks_plain_files` also does so where other programs may have written objects.
    pub(crate) async fn find_writes(
        &self,
        drives: &[PathBuf],
        (covered_ms, activity_ms): (u64, u64),
        checks_plain_files: bool,
    ) -> Vec<PathBuf> {
        let mut search = self.search.lock().await;
        if search.covered_ms != covered_ms {
            *search = Search {
                covered_ms,
                activity_ms: covered_ms,
                changed: Vec::new(),
            };
        }
        let has_run = activity_ms > search.activity_ms;
        if search.changed.is_empty() && (has_run || checks_plain_files) {
            let check = move |drive: &Path| {
                let format = Format::read(drive);
                !format.is_freed && (has_run || format.is_plain) && has_writes(drive, covered_ms)
            };
            let found = for_each_drive(drives, Duration::MAX, check).await;
            let changed = drives.iter().zip(found);
            let changed = changed.filter(|(_, found)| *found != Some(false));
            search.changed = changed.map(|(drive, _)| drive.clone()).collect();
            search.activity_ms = search.activity_ms.max(activity_ms);
        }
        search.changed.clone()
    }
}

fn modified_ms(path: &Path) -> Option<u64> {
    let time = fs::symlink_metadata(path).ok()?.modified().ok()?;
    let millis = time.duration_since(UNIX_EPOCH).ok()?.as_millis();
    u64::try_from(millis).ok()
}

fn entries(directory: &Path) -> impl Iterator<Item = DirEntry> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}

/// Returns the times of MinIO's last activity and its shutdown, if this is one of its drives.
fn read_times(drive: &Path) -> Option<(u64, Option<u64>)> {
    let system = drive.join(SYSTEM_BUCKET);
    if !system.is_dir() || Format::read(drive).is_freed {
        return None;
    }
    let temporary = system.join("tmp");
    let inner = entries(&temporary).filter_map(|entry| modified_ms(&entry.path()));
    let newest_ms = inner.chain(modified_ms(&temporary)).max();
    Some((
        newest_ms.unwrap_or(0),
        modified_ms(&system.join(SHUTDOWN_FILE)),
    ))
}

fn has_writes(drive: &Path, since_ms: u64) -> bool {
    let system = drive.join(SYSTEM_BUCKET);
    let settings = entries(&system.join("buckets")).map(|entry| entry.path().join(".metadata.bin"));
    let buckets = bucket_directories(drive).unwrap_or_default();
    // A directory that was moved onto the drive keeps its modification time.
    let was_moved = |bucket: &PathBuf| {
        let seconds = fs::symlink_metadata(bucket).map_or(0, |found| found.ctime());
        u64::try_from(seconds).is_ok_and(|seconds| seconds > since_ms / 1000)
    };
    if buckets.iter().any(was_moved) {
        return true;
    }
    let mut roots = settings.chain([system.join("config")]).chain(buckets);
    roots.any(|root| has_newer(&root, since_ms))
}

/// Returns whether `path` or anything below it was modified after `since_ms`.
fn has_newer(path: &Path, since_ms: u64) -> bool {
    let is_newer = |path: &Path| modified_ms(path).is_some_and(|ms| ms > since_ms);
    is_newer(path)
        || entries(path).any(|entry| {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                has_newer(&entry.path(), since_ms)
            } else {
                is_newer(&entry.path())
            }
        })
}
