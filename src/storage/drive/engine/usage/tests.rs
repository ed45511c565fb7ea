//! Compares the usage counters with a full count of the drive's records.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use types::{
    BucketId, NamespaceId, ObjectKey, RecordHeader, RecordKind, Slot, SlotMask, VersionId,
};

use super::{
    Accuracy, Correction, MAX_CORRECTED_ENTRIES_IF_FULL, is_full_count_due, prepare_flush,
};
use crate::api::{Commit, Discard, Drive, Record, Scan, VersionSelector};
use crate::encryption::tests::secret;
use crate::engine::checkpoint::{run_path, runs_directory};
use crate::engine::log::LogPosition;
use crate::engine::tests::{commit, formatted_dir, identity, mark_committed, runtime, seq_at};
use crate::engine::{LocalDrive, Options, RebuildState, keys};
use crate::files::TempDir;
use crate::record_key::{KeySpace, RecordKey};
use crate::usage::{DriveUsage, UsageCounters};

/// A drive, and the commits that it has received.
struct Fixture {
    drive: LocalDrive,
    dir: TempDir,
    runtime: tokio::runtime::Runtime,
    history: Vec<Commit>,
}

fn open(dir: &TempDir) -> LocalDrive {
    let mut options = Options::new(secret());
    options.limits.max_segment_len = 4 << 20;
    LocalDrive::open(dir.path(), &identity(), &options).unwrap()
}

fn object(bucket: u64, name: u16) -> RecordKey {
    let key = ObjectKey::parse(&format!("key {name:05}")).unwrap();
    RecordKey::object(BucketId::from_u64(bucket), &key)
}

/// Spreads keys over three slots, including the one that `mark_committed` applies to.
fn slot_of(key: &RecordKey) -> Slot {
    let sum: u16 = key.as_bytes().iter().copied().map(u16::from).sum();
    Slot::new(commit("unused", 1, 0).fence.slot.number() + sum % 3)
}

/// Returns the slot of one key, and all other slots.
fn split_masks() -> Vec<SlotMask> {
    let one = slot_of(&object(1, 0)).into();
    vec![one, SlotMask::all().without(one)]
}

impl Fixture {
    fn new() -> Self {
        let dir = formatted_dir();
        Self {
            drive: open(&dir),
            dir,
            runtime: runtime(),
            history: Vec::new(),
        }
    }

    /// Stops the drive without flushing, and opens it again.
    fn crash(self) -> Self {
        self.drive.abandon();
        Self {
            drive: open(&self.dir),
            ..self
        }
    }

    fn restart(self) -> Self {
        self.drive.close();
        self.crash()
    }

    /// Makes flushes skip the counters and the stamp, until the drive is opened again.
    fn disable_counters(&self) {
        self.drive.flush();
        self.drive.shared.usage.state.lock().is_disabled = true;
    }

    /// Builds the next commit: an empty null version, as modified by `edit`.
    fn next_commit(&mut self, key: RecordKey, edit: impl FnOnce(&mut RecordHeader)) -> Commit {
        let mut next = commit("unused", self.history.len() as u64 + 1, 0);
        let mut record = Record::clone(&next.record);
        edit(&mut record.header);
        next.fence.slot =
            slot_of(&key.in_namespace(NamespaceId::ZERO)).in_namespace(key.namespace());
        next.record_key = Arc::new(key);
        next.record = Arc::new(record);
        self.history.push(next.clone());
        next
    }

    fn commit(&mut self, key: RecordKey, edit: impl FnOnce(&mut RecordHeader)) {
        let next = self.next_commit(key, edit);
        self.runtime.block_on(self.drive.commit(next)).unwrap();
    }

    /// Writes objects of 10 bytes to bucket 1.
    fn put_all(&mut self, names: std::ops::Range<u16>) {
        let submit = |name| {
            let next = self.next_commit(object(1, name), |header| header.size = 10);
            self.drive.commit(next)
        };
        for reply in names.map(submit).collect::<Vec<_>>() {
            self.runtime.block_on(reply).unwrap();
        }
    }

    fn usage(&self) -> Option<DriveUsage> {
        self.usage_in(vec![SlotMask::all()])?.pop()
    }

    fn usage_in(&self, masks: Vec<SlotMask>) -> Option<Vec<DriveUsage>> {
        let usage = self
            .runtime
            .block_on(self.drive.usage(NamespaceId::ZERO, 0..u64::MAX, masks));
        usage.unwrap()
    }

    fn stored_bytes(&self) -> Vec<u64> {
        let bytes = self
            .runtime
            .block_on(self.drive.stored_bytes_by_slot(NamespaceId::ZERO));
        bytes.unwrap().unwrap()
    }

    /// Replaces stored counters with 7 bytes.
    fn falsify(&self, id: keys::UsageId) {
        let value = keys::usage_value(UsageCounters {
            bytes: 7,
            ..UsageCounters::default()
        });
        let tree = self.drive.shared.tree();
        tree.active
            .write()
            .insert(&keys::usage_key(id), Some(&value));
    }

    /// Returns the bytes in bucket 1.
    fn bytes(&self) -> Option<u64> {
        Some(self.usage()?.buckets[&BucketId::from_u64(1)].bytes)
    }

    fn step_full_count(&self) -> bool {
        let has_more = self.runtime.block_on(self.drive.advance_usage_full_count());
        has_more.unwrap()
    }

    fn finish_full_count(&self) {
        while self.drive.shared.usage.state.lock().accuracy != Accuracy::Exact {
            if !self.step_full_count() {
                self.drive.flush();
            }
        }
    }

    /// Counts usage from a scan of all records, without the code under test.
    fn count_all(&self, mask: SlotMask) -> BTreeMap<BucketId, UsageCounters> {
        let scan = Scan {
            start: Vec::new(),
            prefix: Vec::new(),
            delimiter: None,
            selector: VersionSelector::All,
            max_records: usize::MAX,
            membership: types::Epoch::default(),
        };
        let page = self.runtime.block_on(self.drive.scan(scan)).unwrap();
        let mut keys: BTreeMap<RecordKey, BTreeMap<VersionId, RecordHeader>> = BTreeMap::new();
        for record in &page.records {
            let range = record.record_key.start as usize..record.record_key.end as usize;
            let key = RecordKey::from_bytes(&page.key_bytes[range]).unwrap();
            let versions = keys.entry(key).or_default();
            let header = record.header;
            let newest = versions.entry(header.version).or_insert(header);
            *newest = std::cmp::max_by_key(*newest, header, |header| header.seq);
        }
        let mut buckets: BTreeMap<BucketId, UsageCounters> = BTreeMap::new();
        for (key, versions) in keys {
            let mut live: Vec<_> = versions.into_values().collect();
            live.retain(|header| header.kind != RecordKind::Tombstone);
            live.sort_by_key(|header| Reverse(header.created_seq));
            if !live.is_empty() && mask.contains(slot_of(&key)) {
                count_key(buckets.entry(key.bucket()).or_default(), key.space(), &live);
            }
        }
        buckets.retain(|_, counters| !counters.is_zero());
        buckets
    }

    fn assert_matches_full_count(&self) {
        let expected = |mask| DriveUsage {
            buckets: self.count_all(mask),
            lag: Duration::ZERO,
        };
        let split = Vec::from_iter(split_masks().into_iter().map(expected));
        assert_eq!(self.usage_in(split_masks()).as_ref(), Some(&split));
        assert_eq!(self.usage(), Some(expected(SlotMask::all())));
        let stored = self.stored_bytes();
        for (mask, usage) in split_masks().into_iter().zip(split) {
            let is_empty = mask.iter().all(|slot| stored[slot.index()] == 0);
            assert_eq!(is_empty, usage.buckets.is_empty());
        }
    }
}

/// Counts the live versions of a key, newest first.
fn count_key(counters: &mut UsageCounters, space: KeySpace, live: &[RecordHeader]) {
    let overhead: u64 = live
        .iter()
        .map(|header| 1024_u64.saturating_sub(header.size))
        .sum();
    match space {
        KeySpace::Uploads => {
            counters.uploads += 1;
            counters.charged_objects += 1;
            counters.overhead_bytes += overhead;
        }
        KeySpace::Parts => counters.part_bytes += live[0].size + overhead,
        KeySpace::Objects => {
            counters.charged_objects += live.len() as u64;
            counters.overhead_bytes += overhead;
            let has_id = |header: &&RecordHeader| header.version != VersionId::Null;
            let objects = || {
                live.iter()
                    .filter(|header| header.kind == RecordKind::Object)
            };
            counters.bytes += objects().map(|header| header.size).sum::<u64>();
            objects()
                .filter(|header| header.size > 0)
                .for_each(|header| counters.parities[header.geometry.parity()] += 1);
            counters.versions += objects().filter(has_id).count() as u64;
            counters.delete_markers += (live.len() - objects().count()) as u64;
            let versions = live.iter().filter(has_id).count() as u64;
            counters.distribution.add_key(versions);
            let noncurrent = live[1..].iter().filter(|it| it.kind == RecordKind::Object);
            counters.noncurrent_bytes += noncurrent.map(|header| header.size).sum::<u64>();
            if live[0].kind == RecordKind::Object {
                counters.objects += 1;
                counters.distribution.add_object(live[0].size);
            }
        }
    }
}

/// One step of a random history. An `Index` selects an earlier commit.
#[derive(Debug, Clone)]
enum Step {
    /// Writes a new version, with a version ID if the flag is set.
    Create(RecordKey, RecordKind, bool, u64),
    /// Writes a newer record of a version: a tombstone if the flag is set.
    Update(prop::sample::Index, bool),
    /// Sends a commit again, as heal does.
    Repeat(prop::sample::Index),
    Discard(prop::sample::Index),
    MarkCommitted,
    Flush,
    /// Crashes, during a flush if the flag is set.
    Crash(bool),
    Restart,
    RollBack,
    RequestFullCount,
    AdvanceFullCount,
}

fn steps() -> impl Strategy<Value = Step> {
    let key = (1..3_u64, 0..6_u16).prop_map(|(bucket, name)| {
        let id = BucketId::from_u64(bucket);
        let key = ObjectKey::parse("k").unwrap();
        match name {
            0 => RecordKey::upload(id, &key, seq_at(1)),
            1 => RecordKey::part(id, &key, seq_at(1), 1),
            _ => object(bucket, name),
        }
    });
    let kind = prop_oneof![3 => Just(RecordKind::Object), 1 => Just(RecordKind::DeleteMarker)];
    let size = (0..32_u32).prop_map(|bits| (1_u64 << bits) - 1);
    let index = any::<prop::sample::Index>;
    let engine_steps = vec![
        Step::MarkCommitted,
        Step::Flush,
        Step::Flush,
        Step::AdvanceFullCount,
        Step::AdvanceFullCount,
    ];
    let rare_steps = vec![
        Step::Crash(false),
        Step::Crash(true),
        Step::Restart,
        Step::RollBack,
        Step::RequestFullCount,
    ];
    prop_oneof![
        8 => (key, kind, any::<bool>(), size).prop_map(|args| Step::Create(args.0, args.1, args.2, args.3)),
        4 => (index(), prop::bool::weighted(0.7)).prop_map(|args| Step::Update(args.0, args.1)),
        1 => index().prop_map(Step::Repeat),
        2 => index().prop_map(Step::Discard),
        6 => prop::sample::select(engine_steps),
        2 => prop::sample::select(rare_steps),
    ]
}

fn apply(mut fixture: Fixture, step: Step) -> Fixture {
    let Fixture { drive, runtime, .. } = &fixture;
    match step {
        Step::Create(key, kind, has_id, size) => fixture.commit(key, |header| {
            header.kind = kind;
            header.size = size;
            if has_id {
                header.version = VersionId::Versioned(header.seq);
            }
        }),
        Step::Update(index, is_deletion) => {
            let earlier = index.get(&fixture.history).clone();
            fixture.commit(RecordKey::clone(&earlier.record_key), |header| {
                let seq = std::mem::replace(header, earlier.record.header).seq;
                header.seq = seq;
                if is_deletion {
                    header.kind = RecordKind::Tombstone;
                }
            });
        }
        Step::Repeat(index) => {
            let earlier = index.get(&fixture.history).clone();
            runtime.block_on(drive.commit(earlier)).unwrap();
        }
        Step::Discard(index) => {
            let earlier = index.get(&fixture.history);
            let discard = Discard {
                fence: earlier.fence,
                record_key: Arc::clone(&earlier.record_key),
                records: vec![(earlier.record.header.created_seq, earlier.record.header.seq)],
                keep: Arc::new([]),
            };
            runtime.block_on(drive.discard(discard)).unwrap();
        }
        Step::MarkCommitted => {
            mark_committed(drive, fixture.history.len() as u64);
            runtime.block_on(drive.probe_write()).unwrap();
        }
        Step::Flush => drive.flush(),
        Step::Crash(is_flushing) => {
            if is_flushing {
                drive.freeze().blocking_recv().unwrap().unwrap();
            }
            return fixture.crash();
        }
        Step::Restart => return fixture.restart(),
        Step::RollBack => {
            fixture.disable_counters();
            fixture.put_all(2..4);
            return fixture.restart();
        }
        Step::RequestFullCount => drive.request_verification(),
        Step::AdvanceFullCount => drop(fixture.step_full_count()),
    }
    fixture
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 16, max_shrink_iters: 64, ..Default::default() })]

    #[test]
    fn counters_match_full_count_in_random_histories(
        history in prop::collection::vec(steps(), 40..160),
    ) {
        let mut fixture = Fixture::new();
        fixture.put_all(2..3);
        let mut was_rolled_back = false;
        for step in history {
            was_rolled_back |= matches!(step, Step::RollBack);
            fixture = apply(fixture, step);
            if !was_rolled_back || fixture.usage().is_some() {
                fixture.assert_matches_full_count();
            }
        }
        fixture.finish_full_count();
        fixture.assert_matches_full_count();
    }
}

#[test]
fn restart_and_crash_need_no_full_count() {
    let mut fixture = Fixture::new();
    fixture.put_all(0..5);
    fixture = fixture.restart();
    // This flush has an empty memtable, but moves the replay position.
    let probed = fixture.runtime.block_on(fixture.drive.probe_write());
    probed.unwrap();
    fixture = fixture.restart();
    fixture.put_all(3..8);
    fixture = fixture.crash();
    assert!(!is_full_count_due(&fixture.drive.shared));
    assert_eq!(fixture.bytes(), Some(80));
}

#[test]
fn drive_without_stamp_is_counted_once_while_writes_continue() {
    let mut fixture = Fixture::new();
    fixture.disable_counters();
    fixture.put_all(0..100);
    fixture = fixture.restart();
    assert_eq!(fixture.bytes(), None);
    // A flush does not validate the counters.
    fixture.put_all(100..101);
    fixture = fixture.restart();
    assert!(fixture.step_full_count());
    fixture.put_all(90..120);
    fixture.drive.flush();
    assert_eq!(fixture.bytes(), None);
    fixture.finish_full_count();
    fixture = fixture.crash();
    assert!(!is_full_count_due(&fixture.drive.shared));
    assert_eq!(fixture.bytes(), Some(1_200));
}

#[test]
fn verification_corrects_wrong_counters() {
    let mut fixture = Fixture::new();
    fixture.put_all(0..5);
    fixture.drive.flush();
    let stored_bytes = fixture.stored_bytes();
    for bucket in [1, 2] {
        fixture.falsify((bucket, None));
    }
    for bucket in [0, 1, 5, 6, 9] {
        fixture.falsify((bucket, Some(slot_of(&object(1, 0)))));
    }
    fixture.drive.flush();
    fixture.drive.request_verification();
    assert_eq!(
        fixture.bytes(),
        Some(7),
        "reported until they are corrected"
    );
    fixture.finish_full_count();
    assert_eq!(fixture.stored_bytes(), stored_bytes);
    fixture.commit(object(9, 0), |_| {});
    fixture.drive.flush();
    fixture.assert_matches_full_count();
}

#[test]
fn read_does_bounded_work_and_reports_its_lag() {
    let mut fixture = Fixture::new();
    fixture.put_all(0..1);
    fixture.drive.flush();
    fixture.put_all(1..1_000);
    let usage = fixture.usage().unwrap();
    let bytes = usage.buckets[&BucketId::from_u64(1)].bytes;
    // The flusher also flushes by itself after a few seconds.
    assert_eq!(usage.lag.is_zero(), bytes == 10_000, "{usage:?}");
    fixture.drive.flush();
    fixture.assert_matches_full_count();
}

#[test]
fn read_includes_all_changes_if_drive_is_read_only() {
    let mut fixture = Fixture::new();
    fixture.put_all(0..1_000);
    fixture.drive.shared.health.set_read_only();
    fixture.assert_matches_full_count();
}

#[test]
fn large_correction_waits_while_drive_is_full() {
    let mut fixture = Fixture::new();
    fixture.put_all(0..1);
    fixture.drive.close();
    let shared = &fixture.drive.shared;
    let buckets = MAX_CORRECTED_ENTRIES_IF_FULL + 1;
    let delta = UsageCounters {
        bytes: 7,
        ..UsageCounters::default()
    };
    shared.usage.request_full_count();
    shared.usage.state.lock().correction = Some(Correction {
        deltas: Arc::new((1..).take(buckets).map(|id| ((id, None), delta)).collect()),
        is_last: true,
        invalidations: 0,
    });
    let end = LogPosition {
        segment: 0,
        offset: 0,
        next_batch: 1,
        prev_crc: 0,
    };
    // The second attempt stands for the retry of a flush that filled the disk.
    for (is_full, counters) in [(false, buckets), (true, 0), (false, buckets)] {
        shared.health.set_full(is_full);
        let tree = shared.tree();
        let flush = prepare_flush(shared, &tree, &tree.active, end);
        assert_eq!(flush.entries.read().len(), counters + 1);
        assert_eq!(flush.correction.is_none(), is_full);
        assert_eq!(is_full_count_due(shared), !is_full);
    }
}

#[test]
fn read_returns_only_requested_buckets() {
    let mut fixture = Fixture::new();
    for is_flushed in [false, true] {
        for bucket in 1..5 {
            fixture.commit(object(bucket, u16::from(is_flushed)), |_| {});
        }
        if is_flushed {
            fixture.drive.flush();
        }
        let usage = fixture.runtime.block_on(fixture.drive.usage(
            NamespaceId::ZERO,
            2..4,
            vec![SlotMask::all()],
        ));
        let buckets = usage.unwrap().unwrap().remove(0).buckets.into_keys();
        assert_eq!(buckets.map(BucketId::as_u64).collect::<Vec<_>>(), [2, 3]);
    }
}

#[test]
fn damaged_index_block_does_not_fail_flush_and_causes_full_count() {
    let mut fixture = Fixture::new();
    fixture.put_all(0..1_000);
    fixture.drive.close();
    let runs = fixture.drive.runs();
    let run = runs
        .iter()
        .map(|run| run.meta())
        .max_by_key(|meta| meta.bytes);
    let (id, len) = run.map(|run| (run.id, run.bytes)).unwrap();
    drop(runs);
    let path = run_path(&runs_directory(&fixture.dir.path().join("index")), id);
    let file = std::fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(&[0; 64], len / 2).unwrap();
    fixture = fixture.crash();
    fixture.put_all(0..1_000);
    fixture.drive.flush();
    let state = &fixture.drive.shared.usage.state;
    // The flush misses the keys in the block, and then the compactor discards it.
    let deadline = std::time::Instant::now() + Duration::from_secs(60);
    while state.lock().invalidations < 2 {
        assert!(std::time::Instant::now() < deadline);
        std::thread::sleep(Duration::from_millis(10));
    }
    assert_eq!(fixture.bytes(), None);
    assert_eq!(fixture.drive.rebuild_state(), RebuildState::Rebuilding);
    fixture.finish_full_count();
    assert_eq!(fixture.bytes(), Some(10_000));
}

#[test]
fn late_version_counts_as_current_only_if_it_ranks_highest() {
    for (late_ms, objects) in [(1, 0), (3, 1)] {
        let version = |created, kind, millis, is_late| RecordHeader {
            kind,
            version: VersionId::Versioned(types::SequenceNumber::from_bytes([created; 16])),
            modified: types::Timestamp::from_millis(millis),
            foreign: Some(types::Foreign {
                origin: types::ForeignOrigin::Import,
                nanos: 0,
                is_late,
            }),
            ..crate::engine::index_value::tests::sample_header(created.into(), created.into())
        };
        let mut usage = crate::usage::KeyUsage::default();
        usage.add_record(&version(2, RecordKind::Object, late_ms, true), 0);
        usage.add_record(&version(1, RecordKind::DeleteMarker, 2, false), 0);
        let (counters, _) = usage.finish(crate::KeySpace::Objects);
        assert_eq!((counters.objects, counters.versions), (objects, 1));
    }
}

#[test]
fn metadata_is_charged_until_its_version_is_replaced() {
    let mut fixture = Fixture::new();
    for (metadata_len, expected) in [(8_000, 8_000..8_300), (10, 1_024..1_025)] {
        let mut next = fixture.next_commit(object(1, 0), |_| {});
        Arc::make_mut(&mut next.record).metadata = vec![1; metadata_len].into();
        fixture
            .runtime
            .block_on(fixture.drive.commit(next))
            .unwrap();
        fixture.drive.flush();
        let counters = fixture.usage().unwrap().buckets[&BucketId::from_u64(1)];
        assert_eq!((counters.bytes, counters.charged_objects), (0, 1));
        assert!(expected.contains(&counters.overhead_bytes), "{counters:?}");
    }
}

#[test]
fn new_version_is_counted_without_reading_a_whole_long_history() {
    let mut fixture = Fixture::new();
    let versioned = |header: &mut RecordHeader| {
        header.version = VersionId::Versioned(header.seq);
        header.size = header.seq.sequence;
    };
    fixture.put_all(0..1);
    for _ in 0..40 {
        let submit = |_| {
            let next = fixture.next_commit(object(1, 0), versioned);
            fixture.drive.commit(next)
        };
        for reply in (0..500).map(submit).collect::<Vec<_>>() {
            fixture.runtime.block_on(reply).unwrap();
        }
    }
    fixture.drive.flush();
    fixture.commit(object(1, 0), versioned);
    // The history exceeds `MAX_UNFLUSHED_COST`, so reading all of it would report a lag.
    fixture.assert_matches_full_count();
    // This replaces the null version at the other end of the history.
    fixture.put_all(0..1);
    fixture.drive.flush();
    fixture.assert_matches_full_count();
}

#[test]
fn slots_are_read_only_for_partial_masks_and_changed_buckets() {
    let mut fixture = Fixture::new();
    let bytes_in = |fixture: &Fixture, masks| {
        fixture.usage_in(masks).unwrap()[0].buckets[&BucketId::from_u64(1)].bytes
    };
    fixture.put_all(0..3);
    fixture.drive.flush();
    assert_eq!(bytes_in(&fixture, split_masks()), 10);
    fixture.falsify((1, Some(slot_of(&object(1, 0)))));
    fixture.commit(object(2, 0), |_| {});
    fixture.drive.flush();
    assert_eq!(bytes_in(&fixture, split_masks()), 10);
    let occupied = (0..3).map(|name| slot_of(&object(1, name))).collect();
    assert_eq!(bytes_in(&fixture, vec![occupied]), 30);
    assert_eq!(bytes_in(&fixture, split_masks()[..1].to_vec()), 7);
}

#[test]
fn cached_sums_are_refreshed_if_changes_in_two_slots_cancel_out() {
    let mut fixture = Fixture::new();
    for sizes in [[10, 20], [20, 10]] {
        for (name, size) in (0..).zip(sizes) {
            fixture.commit(object(1, name), |header| header.size = size);
        }
        fixture.drive.flush();
        fixture.assert_matches_full_count();
    }
}

#[test]
fn stored_bytes_include_shards_and_records_of_all_key_spaces() {
    let mut fixture = Fixture::new();
    let (bucket, name) = (BucketId::from_u64(2), ObjectKey::parse("k").unwrap());
    for (key, size) in [
        (object(1, 0), 1 << 20),
        (RecordKey::upload(bucket, &name, seq_at(1)), 0),
        (RecordKey::part(bucket, &name, seq_at(1), 1), 5 << 20),
    ] {
        let slot = slot_of(&key).index();
        let before = fixture.stored_bytes()[slot];
        fixture.commit(key, |header| header.size = size);
        // The records have two data shards.
        let overhead = fixture.stored_bytes()[slot] - before - size / 2;
        assert!((200..600).contains(&overhead), "{overhead}");
        fixture.drive.flush();
    }
}

#[test]
fn namespaces_are_counted_separately() {
    let sizes = [(0, 1 << 20), (1, 2 << 20), (63, 3 << 20)];
    let check = |Fixture { drive, runtime, .. }: &Fixture| {
        for (namespace, size) in sizes {
            let namespace = NamespaceId::new(namespace);
            for (masks, keys) in [(vec![SlotMask::all()], 3), (split_masks(), 1)] {
                let usage = runtime.block_on(drive.usage(namespace, 0..u64::MAX, masks));
                let buckets = usage.unwrap().unwrap().remove(0).buckets;
                let bytes = buckets.iter().map(|(id, sum)| (id.as_u64(), sum.bytes));
                assert_eq!(Vec::from_iter(bytes), [(1, keys * size)]);
            }
            let stored = runtime.block_on(drive.stored_bytes_by_slot(namespace));
            let stored = stored.unwrap().unwrap()[slot_of(&object(1, 0)).index()];
            assert!((size / 2..size / 2 + 600).contains(&stored), "{stored}");
        }
    };
    let mut fixture = Fixture::new();
    for (namespace, size) in sizes {
        let namespace = NamespaceId::new(namespace);
        for key in (0..3).map(|name| object(1, name).in_namespace(namespace)) {
            fixture.commit(key, |header| header.size = size);
        }
    }
    check(&fixture);
    fixture = fixture.restart();
    check(&fixture);
    fixture.falsify((1 << 56 | 1, None));
    fixture.commit(object(1, 0).in_namespace(NamespaceId::new(2)), |_| {});
    fixture.drive.flush();
    fixture.drive.request_verification();
    fixture.finish_full_count();
    check(&fixture);
}

#[test]
fn partial_correction_does_not_validate_counters() {
    let mut fixture = Fixture::new();
    fixture.disable_counters();
    for bucket in 1..8 {
        fixture.commit(object(bucket, 0), |_| {});
    }
    fixture = fixture.restart();
    while fixture.drive.shared.usage.flushes() == 0 && fixture.step_full_count() {}
    fixture = fixture.restart();
    assert_eq!(fixture.usage(), None);
    fixture.finish_full_count();
    fixture.assert_matches_full_count();
}

#[test]
fn counters_round_trip_and_omit_zeros() {
    let mut counters = UsageCounters {
        bytes: 300,
        objects: 1,
        ..UsageCounters::default()
    };
    assert_eq!(keys::usage_value(counters), [0x15, 0b101, 0xac, 2, 1]);
    for (shift, field) in counters.fields_mut().enumerate() {
        *field = u64::MAX >> shift;
    }
    assert_eq!(keys::parse_usage(&keys::usage_value(counters)), counters);
}
