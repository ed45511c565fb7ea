//! Counts the index blocks that scans visit.

use std::sync::Arc;

use types::VersionId;

use super::LocalDrive;
use super::tests::{commit, formatted_dir, mark_committed, open_drive, runtime, test_key};
use crate::api::{Commit, Drive, Scan, VersionSelector};
use crate::record_key::{KeySpace, RecordKey};

fn write_run(drive: &LocalDrive, commits: impl Iterator<Item = Commit>) {
    runtime().block_on(async {
        let commits: Vec<_> = commits.collect();
        for batch in commits.chunks(500) {
            let replies: Vec<_> = batch
                .iter()
                .map(|next| drive.commit(next.clone()))
                .collect();
            for reply in replies {
                reply.await.unwrap();
            }
        }
    });
    drive.flush();
}

/// Returns the lowest cost of several attempts, which excludes background work.
fn blocks_visited(drive: &LocalDrive, mut operation: impl FnMut()) -> u64 {
    let measure = |_| {
        let before = drive.stats().blocks_visited;
        operation();
        drive.stats().blocks_visited.wrapping_sub(before)
    };
    (0..3).map(measure).min().unwrap()
}

/// Checks the sequences of the current versions under `prefix`, and returns the cost of the scan.
fn scan_cost(drive: &LocalDrive, prefix: &str, expected: &[u64]) -> u64 {
    let scan = Scan {
        start: Vec::new(),
        prefix: RecordKey::prefix(test_key("k").bucket(), KeySpace::Objects, prefix),
        delimiter: None,
        selector: VersionSelector::Latest,
        max_records: 100,
    };
    blocks_visited(drive, || {
        let page = runtime().block_on(async { drive.scan(scan.clone()).await });
        let records = page.unwrap().records.into_iter();
        let found: Vec<_> = records.map(|record| record.header.seq.sequence).collect();
        assert_eq!(found, expected);
    })
}

#[test]
fn scan_skips_runs_outside_its_prefix() {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    for day in 1..=5 {
        write_run(
            &drive,
            std::iter::once(commit(&format!("{day}/log"), day, 0)),
        );
    }
    for day in 1..=5 {
        assert!(scan_cost(&drive, &format!("{day}/"), &[day]) <= 2);
    }
    scan_cost(&drive, "", &[1, 2, 3, 4, 5]);
}

fn version(key: &str, sequence: u64) -> Commit {
    let mut next = commit(key, sequence, 0);
    let header = &mut Arc::make_mut(&mut next.record).header;
    header.version = VersionId::Versioned(header.seq);
    next
}

#[test]
fn scan_seeks_past_noncurrent_versions() {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    let history = (1..=3_000).map(|sequence| version("k", sequence));
    // This is the first key that can follow the history.
    write_run(&drive, history.chain([version("k\u{1}", 3_001)]));
    mark_committed(&drive, 2_980);
    let expected: Vec<_> = (2_980..=3_000).rev().chain([3_001]).collect();
    assert!(scan_cost(&drive, "k", &expected) <= 3 * drive.stats().runs);
}
