//! Tests that the committer does not read from the disk when the caches are cold.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use types::{DataLocation, RecordKind};

use super::tests::{
    commit, commit_file, discard_of, formatted_dir, identity, mark_committed, open_drive, runtime,
    sequences, try_records, wait_until,
};
use super::{LocalDrive, Options};
use crate::api::{Commit, Drive, Error};
use crate::encryption::tests::secret;
use crate::files::TempDir;

const KEYS: u64 = 600;

/// Returns a key so long that an index block holds only about 15.
fn name(number: u64) -> String {
    format!("{number:04}{}", "x".repeat(1000))
}

fn sample() -> impl Iterator<Item = u64> {
    (1..=KEYS).rev().step_by(15)
}

async fn commit_all(drive: &LocalDrive, commits: impl Iterator<Item = Commit>) {
    for reply in Vec::from_iter(commits.map(|commit| drive.commit(commit))) {
        reply.await.unwrap();
    }
}

fn evict_pages(path: &Path) {
    for directory in ["index/runs", "index/log"] {
        for entry in fs::read_dir(path.join(directory)).unwrap() {
            if let Ok(file) = fs::File::open(entry.unwrap().path()) {
                rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
            }
        }
    }
}

/// Returns a drive with inline objects and two with files, none of which is cached.
fn cold_drive() -> (TempDir, LocalDrive, [Commit; 2]) {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    let with_files = runtime().block_on(async {
        commit_all(
            &drive,
            (1..=KEYS).map(|number| commit(&name(number), number, 1)),
        )
        .await;
        [
            commit_file(&drive, "file", KEYS + 1, DataLocation::File).await,
            commit_file(&drive, "parts", KEYS + 2, DataLocation::Parts).await,
        ]
    });
    drive.close();
    drop(drive);
    let drive = open_drive(dir.path());
    evict_pages(dir.path());
    (dir, drive, with_files)
}

/// Overwrites half of the sample, and deletes the other half.
fn supersede_sample(drive: &LocalDrive) {
    let commits = sample().zip(2 * KEYS..).map(|(number, sequence)| {
        let mut commit = commit(&name(number), sequence, 1);
        if sequence % 2 == 0 {
            let header = &mut Arc::make_mut(&mut commit.record).header;
            header.kind = RecordKind::Tombstone;
            header.location = DataLocation::None;
            commit.inline = None;
        }
        commit
    });
    runtime().block_on(commit_all(drive, commits));
}

fn assert_sample_is_pruned(drive: &LocalDrive) {
    runtime().block_on(drive.probe_write()).unwrap();
    wait_until(|| !drive.shared.prune_backlog.lock().is_loading);
    for number in sample() {
        let records = runtime()
            .block_on(try_records(drive, &name(number)))
            .unwrap();
        assert!(records.len() == 1 && records[0].header.seq.sequence > KEYS);
    }
}

#[test]
fn overwrites_and_deletes_are_pruned_without_committer_reads() {
    let (_dir, drive, _) = cold_drive();
    supersede_sample(&drive);
    mark_committed(&drive, 3 * KEYS);
    assert_sample_is_pruned(&drive);
    assert_eq!(drive.stats().committer_reads, 0);
}

#[test]
fn replayed_overwrites_are_pruned_without_committer_reads() {
    let (dir, drive, _) = cold_drive();
    // No thread is started for the backlog, so the crash loses it.
    drive.shared.prune_backlog.lock().is_loading = true;
    supersede_sample(&drive);
    mark_committed(&drive, 3 * KEYS);
    runtime().block_on(drive.probe_write()).unwrap();
    drop(drive);
    evict_pages(dir.path());
    let drive = open_drive(dir.path());
    assert_sample_is_pruned(&drive);
    assert_eq!(drive.stats().committer_reads, 0);
}

#[test]
fn pruning_completes_without_block_cache() {
    let (dir, drive, _) = cold_drive();
    drop(drive);
    let mut options = Options::new(secret());
    options.limits.cache_bytes = 0;
    let drive = LocalDrive::open(dir.path(), &identity(), &options).unwrap();
    supersede_sample(&drive);
    mark_committed(&drive, 3 * KEYS);
    assert_sample_is_pruned(&drive);
}

#[test]
fn discards_need_no_committer_reads() {
    let (_dir, drive, with_files) = cold_drive();
    let inline = sample().map(|number| commit(&name(number), number, 1));
    for commit in with_files.into_iter().chain(inline) {
        runtime()
            .block_on(drive.discard(discard_of(&commit)))
            .unwrap();
        let key = str::from_utf8(commit.record_key.key()).unwrap();
        assert!(runtime().block_on(sequences(&drive, key)).is_empty());
    }
    assert_eq!(drive.stats().committer_reads, 0);
}

#[test]
fn repeated_commits_are_compared_without_committer_reads() {
    let (_dir, drive, with_files) = cold_drive();
    runtime().block_on(async {
        for number in sample() {
            let mut different = commit(&name(number), number, 1);
            Arc::make_mut(&mut different.record).metadata = "\x01other".into();
            let result = drive.commit(different).await;
            assert!(matches!(result, Err(Error::SequenceConflict(_))));
        }
        commit_all(&drive, with_files.into_iter()).await;
        for _ in 0..2 {
            commit_file(&drive, "file", KEYS + 1, DataLocation::File).await;
        }
    });
    assert_eq!(drive.stats().committer_reads, 0);
}

#[test]
fn discard_does_not_overtake_parked_commit_of_its_key() {
    let (_dir, drive, [file, _]) = cold_drive();
    runtime().block_on(async {
        // The index block is now cached, but the shard file's header is not.
        try_records(&drive, "file").await.unwrap();
        let committed = drive.commit(file.clone());
        drive.discard(discard_of(&file)).await.unwrap();
        committed.await.unwrap();
        assert!(sequences(&drive, "file").await.is_empty());
    });
}

#[test]
fn committer_reads_and_counts_what_was_not_prefetched() {
    let (_dir, drive, [file, _]) = cold_drive();
    let (reply_tx, reply_rx) = tokio::sync::oneshot::channel();
    let job = super::queue::Job::Commit(Box::new(file.clone()), reply_tx);
    drive.shared.queue.park(&file.record_key, job);
    drive.shared.queue.resume(&file.record_key);
    reply_rx.blocking_recv().unwrap().unwrap();
    assert!(drive.stats().committer_reads > 0);
}

#[test]
fn discarded_tombstone_does_not_uncover_records_that_await_pruning() {
    let (_dir, drive, _) = cold_drive();
    // No thread is started for the backlog. The drops need several batches.
    drive.shared.prune_backlog.lock().is_loading = true;
    let tombstone = |number| super::disk_full_tests::tombstone(&name(number), 2 * KEYS + number);
    runtime().block_on(async {
        commit_all(&drive, (1..=KEYS).map(tombstone)).await;
        mark_committed(&drive, 3 * KEYS);
        let discard = |number| drive.discard(discard_of(&tombstone(number)));
        for (number, reply) in (1..).zip(Vec::from_iter((1..=KEYS).map(discard))) {
            reply.await.unwrap();
            assert!(
                sequences(&drive, &name(number)).await.is_empty(),
                "{number}"
            );
        }
    });
}
