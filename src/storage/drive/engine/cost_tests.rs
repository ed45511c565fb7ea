//! Counts the index blocks that scans and commits visit.

use std::sync::Arc;

use types::{DataLocation, Foreign, ForeignOrigin, RecordKind, VersionId};

use super::LocalDrive;
use super::tests::{
    commit, formatted_dir, mark_committed, open_drive, read_selected, runtime, seq_at, test_key,
    wait_until,
};
use crate::api::{Commit, Discard, Drive, Error, Scan, ShardRead, StageRequest, VersionSelector};
use crate::record_key::{KeySpace, RecordKey};
use crate::window::Window;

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
        membership: types::Epoch::default(),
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

/// Returns a later record of the same version: a metadata update or a tombstone.
fn update(earlier: &Commit, sequence: u64, kind: RecordKind) -> Commit {
    let mut next = earlier.clone();
    let record = Arc::make_mut(&mut next.record);
    record.header.seq = seq_at(sequence);
    record.header.kind = kind;
    if kind == RecordKind::Tombstone {
        record.header.location = DataLocation::None;
        record.files = Arc::new([]);
    }
    next
}

/// Commits a record, and waits until it is the only one that `selector` finds.
fn supersede(drive: &LocalDrive, next: Commit, selector: VersionSelector) {
    let sequence = next.record.header.seq.sequence;
    runtime().block_on(drive.commit(next)).unwrap();
    mark_committed(drive, sequence);
    runtime().block_on(drive.probe_write()).unwrap();
    wait_until(|| !drive.shared.prune_backlog.lock().is_loading);
    let records = runtime().block_on(read_selected(drive, "k", selector));
    assert_eq!(records.unwrap().len(), 1);
}

fn change_version(drive: &LocalDrive, earlier: &Commit, sequence: u64, kind: RecordKind) {
    let selector = VersionSelector::CreatedAt(earlier.record.header.created_seq);
    supersede(drive, update(earlier, sequence, kind), selector);
}

#[test]
fn version_is_changed_without_reading_a_long_history() {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    write_run(&drive, (1..=5_000).map(|sequence| version("k", sequence)));
    let history = blocks_visited(&drive, || {
        runtime()
            .block_on(read_selected(
                &drive,
                "k",
                VersionSelector::Headers(Window::whole()),
            ))
            .unwrap();
    });
    let mut created = 2_000;
    let change = blocks_visited(&drive, || {
        created += 1;
        change_version(
            &drive,
            &version("k", created),
            created + 5_000,
            RecordKind::Tombstone,
        );
    });
    let repeat = blocks_visited(&drive, || {
        runtime().block_on(drive.commit(version("k", 7))).unwrap();
    });
    assert!(
        2 * change.max(repeat) < history,
        "{change}, {repeat} of {history}"
    );
    let mut conflicting = version("k", 7);
    Arc::make_mut(&mut conflicting.record).header.size = 1;
    let rejected = runtime().block_on(drive.commit(conflicting));
    assert_eq!(rejected, Err(Error::SequenceConflict(seq_at(7))));
}

#[test]
fn files_in_a_long_history_stay_until_their_last_record_is_removed() {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    let data = |file| version("k", file).record.header.data_id;
    let with_file = |sequence, location, file| {
        let mut next = version("k", sequence);
        let record = Arc::make_mut(&mut next.record);
        record.header.location = location;
        record.header.data_id = data(file);
        record.files = Arc::new([data(file)]);
        next.inline = None;
        next
    };
    let exists = |file| {
        let read = ShardRead {
            data: data(file),
            offset: 0,
            len: 1,
            direct: false,
        };
        let reader = drive.read_shards(Arc::new([read.data]));
        runtime().block_on(async { reader.read(read).await.is_ok() })
    };
    runtime().block_on(async {
        for file in [2, 3] {
            let mut stager = drive
                .stage(StageRequest::new(data(file), test_key("k")))
                .await
                .unwrap();
            stager.append(vec![1; 100].into()).await.unwrap();
            stager.finish().await.unwrap();
        }
    });
    let single = with_file(2, DataLocation::File, 2);
    let completed = with_file(3, DataLocation::Parts, 3);
    let completed_again = with_file(4, DataLocation::Parts, 3);
    let oldest = [&commit("k", 1, 0), &single, &completed, &completed_again].map(Commit::clone);
    write_run(
        &drive,
        oldest
            .into_iter()
            .chain((5..200).map(|sequence| version("k", sequence))),
    );
    change_version(&drive, &single, 200, RecordKind::Object);
    change_version(&drive, &completed, 201, RecordKind::Tombstone);
    assert!(exists(2) && exists(3));
    change_version(&drive, &single, 202, RecordKind::Tombstone);
    change_version(&drive, &completed_again, 203, RecordKind::Tombstone);
    assert!(!exists(2) && !exists(3));
    supersede(&drive, commit("k", 204, 0), VersionSelector::Null);
}

#[test]
fn search_of_a_long_history_skips_blocks_without_such_a_record() {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    let foreign_id = seq_at(1 << 40);
    let searches = [
        VersionSelector::Null,
        VersionSelector::Id(foreign_id),
        VersionSelector::FirstLate,
    ];
    let late = |key: &str, sequence| {
        let mut next = version(key, sequence);
        let header = &mut Arc::make_mut(&mut next.record).header;
        header.version = VersionId::Versioned(foreign_id);
        header.foreign = Some(Foreign {
            origin: ForeignOrigin::Import,
            is_late: true,
            nanos: 0,
        });
        next
    };
    let count = |key, selector| {
        let records = runtime().block_on(read_selected(&drive, key, selector));
        records.unwrap().len()
    };
    let history = |key: &'static str, from, to| (from..to).map(move |next| version(key, next));
    let unusual = |key, from| [commit(key, from, 0), late(key, from + 1)].into_iter();
    // These are at the end of a long key in a run, alone in a run, and in the memtable.
    write_run(&drive, unusual("end", 1).chain(history("end", 3, 400)));
    write_run(&drive, unusual("alone", 1_000));
    write_run(
        &drive,
        history("alone", 1_002, 1_400).chain(history("memtable", 2_002, 2_400)),
    );
    write_run(&drive, history("k", 3_000, 9_000));
    for next in unusual("memtable", 2_000) {
        runtime().block_on(drive.commit(next)).unwrap();
    }
    assert_eq!(count("k", VersionSelector::Id(seq_at(3_001))), 1);
    let whole = VersionSelector::Headers(Window::whole());
    let history_cost = blocks_visited(&drive, || assert_eq!(count("k", whole), 6_000));
    for selector in searches {
        for key in ["end", "alone", "memtable"] {
            assert_eq!(count(key, selector), 1, "{key}, {selector:?}");
        }
    }
    let cost = |selector| blocks_visited(&drive, || assert_eq!(count("k", selector), 0));
    let costs = searches.map(cost);
    assert!(
        costs.iter().all(|cost| 3 * cost < history_cost),
        "{costs:?} of {history_cost}"
    );
}

fn foreign(sequence: u64, id: u64) -> Commit {
    let mut next = version("k", sequence);
    let header = &mut Arc::make_mut(&mut next.record).header;
    header.version = VersionId::Versioned(seq_at(1 << 40 | id));
    header.foreign = Some(Foreign {
        origin: ForeignOrigin::Replica,
        is_late: false,
        nanos: 0,
    });
    next
}

fn find_foreign(drive: &LocalDrive, id: u64) -> Vec<u64> {
    let selector = VersionSelector::Id(seq_at(1 << 40 | id));
    let records = runtime().block_on(read_selected(drive, "k", selector));
    let records = records.unwrap().into_iter();
    records.map(|record| record.header.seq.sequence).collect()
}

fn discard(drive: &LocalDrive, commits: impl Iterator<Item = Commit>) {
    let commits: Vec<_> = commits.collect();
    let headers = commits.iter().map(|commit| commit.record.header);
    let discard = Discard {
        fence: commits[0].fence,
        record_key: test_key("k"),
        records: headers
            .map(|header| (header.created_seq, header.seq))
            .collect(),
        keep: [].into(),
    };
    runtime()
        .block_on(async { drive.discard(discard).await })
        .unwrap();
}

#[test]
fn null_and_foreign_versions_are_found_and_changed_without_reading_a_long_history() {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    let history = (2..=20_000).map(|sequence| foreign(sequence, sequence));
    write_run(&drive, [commit("k", 1, 0)].into_iter().chain(history));
    mark_committed(&drive, 20_000);
    let read = |selector| {
        runtime()
            .block_on(read_selected(&drive, "k", selector))
            .unwrap()
    };
    let history = blocks_visited(&drive, || {
        drop(read(VersionSelector::Headers(Window::whole())))
    });
    let mut sequence = 20_000;
    let mut next = || {
        sequence += 1;
        sequence
    };
    let costs = [
        blocks_visited(&drive, || assert_eq!(read(VersionSelector::Null).len(), 1)),
        blocks_visited(&drive, || assert_eq!(find_foreign(&drive, 9_000), [9_000])),
        blocks_visited(&drive, || assert_eq!(find_foreign(&drive, 1), [0; 0])),
        blocks_visited(&drive, || {
            let update = update(&commit("k", 1, 0), next(), RecordKind::Object);
            supersede(&drive, update, VersionSelector::Null);
        }),
        blocks_visited(&drive, || {
            let sequence = next();
            let earlier = foreign(sequence - 10_000, sequence - 10_000);
            change_version(&drive, &earlier, sequence, RecordKind::Tombstone);
        }),
        blocks_visited(&drive, || {
            let created = next() - 15_000;
            discard(&drive, [foreign(created, created)].into_iter());
        }),
    ];
    assert!(
        costs.iter().all(|cost| 3 * cost < history),
        "{costs:?} of {history}"
    );
    for id in (2..5_000).step_by(7) {
        assert_eq!(find_foreign(&drive, id), [id]);
    }
}

#[test]
fn search_does_not_return_a_record_whose_deletion_is_in_a_skipped_block() {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    let history = |sequences: std::ops::Range<u64>| sequences.map(|next| foreign(next, next));
    write_run(&drive, history(1..8_000));
    for start in (100..1_600).step_by(250) {
        discard(&drive, history(start..start + 250));
    }
    drive.flush();
    for id in (50..1_700).step_by(25) {
        let expected = Vec::from_iter((!(100..1_600).contains(&id)).then_some(id));
        assert_eq!(find_foreign(&drive, id), expected);
    }
    runtime().block_on(drive.commit(foreign(200, 200))).unwrap();
    assert_eq!(find_foreign(&drive, 200), [200], "in the memtable");
    drive.flush();
    assert_eq!(find_foreign(&drive, 200), [200], "in a newer run");
}

#[test]
fn discard_does_not_uncover_a_superseded_record_elsewhere_in_a_long_history() {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    let created_again = foreign(2_000, 1);
    let history = (1..2_000).map(|sequence| foreign(sequence, sequence));
    write_run(&drive, history.chain([created_again.clone()]));
    // A restart loses the pending prune.
    drive.abandon();
    let drive = open_drive(dir.path());
    mark_committed(&drive, 2_000);
    assert_eq!(find_foreign(&drive, 1), [2_000, 1]);
    discard(&drive, [created_again].into_iter());
    assert_eq!(find_foreign(&drive, 1), [0; 0]);
}
