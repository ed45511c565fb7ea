//! Keys whose slot relocates between namespaces during client activity.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use drive::{Fault, MemoryDrive};
use layout::DriveRole;
use quorum::ProtocolRule;
use store::{
    Error, EtagPattern, HealDepth, ListRequest, ListedVersion, Preconditions, PutParams, Store,
    UploadsRequest, Versioning, VersionsRequest,
};
use types::{DriveNumber, NamespaceId, RecordKind, VersionId};

use crate::fixture::{
    Config, Fixture, bucket, content, delete, delete_version, fail_other_drive, find, get,
    get_version, grant, headers, headers_in, key, list_keys, list_request, put, put_params,
    quiesce, record_key, slot_of, try_put,
};
use crate::heal_scan::run_scan;
use crate::upload_crashes::crashing_config;
use crate::uploads::{abort, complete, create, part, parts};
use crate::width::{NamespaceRow, Stage, TwoWidths, finalized_services};

/// The expected versions of each key, newest first.
pub(crate) type Model = BTreeMap<&'static str, Vec<(VersionId, Vec<u8>)>>;

impl TwoWidths {
    /// Starts a store that crashes after `commits` single-drive commits.
    fn crashing_store(&self, epoch: u64, stage: Stage, commits: usize) -> Store {
        self.store_with_budget(epoch, stage, &Arc::new(AtomicUsize::new(commits)), &[])
    }

    /// Likewise, but one more commit reaches each drive in `late`.
    pub(crate) fn store_with_budget(
        &self,
        epoch: u64,
        stage: Stage,
        write_budget: &Arc<AtomicUsize>,
        late: &[usize],
    ) -> Store {
        let config = Config {
            layout: self.layout(stage),
            ..crashing_config(&self.all, write_budget, late)
        };
        let store = config.start(finalized_services());
        grant(&store, epoch);
        store
    }

    /// Writes versions of all kinds to the old namespace.
    async fn fill(&self) -> Model {
        let store = self.store(1, Stage::Old);
        let mut model = Model::new();
        for (name, size) in [("empty", 0), ("small", 99), ("file", 200 << 10)] {
            put(&store, name, &content(size, 7)).await;
            model.insert(name, vec![(VersionId::Null, content(size, 7))]);
        }
        // Enough to be moved in batches.
        for seed in 0..7 {
            write(&store, &mut model, "versions", seed).await;
        }
        let id = create(&store, "parts").await.unwrap();
        let two = vec![
            part(&store, "parts", id, 1, &content(140 << 10, 1)).await,
            part(&store, "parts", id, 4, b"end").await,
        ];
        complete(&store, "parts", id, two).await.unwrap();
        let full_content = [content(140 << 10, 1), b"end".to_vec()].concat();
        model.insert("parts", vec![(VersionId::Null, full_content)]);
        put(&store, "gone", b"gone").await;
        delete(&store, "gone").await.unwrap();
        quiesce().await;
        model
    }

    /// Returns whether no drive of a namespace has a live version of the key.
    async fn is_absent(row: &NamespaceRow, name: &str) -> bool {
        for drive in &row.drives {
            let heads = headers_in(drive, row.namespace, name).await;
            let versions: BTreeMap<_, _> = heads
                .iter()
                .rev()
                .map(|header| (header.version, header))
                .collect();
            if versions
                .values()
                .any(|header| header.kind != RecordKind::Tombstone)
            {
                return false;
            }
        }
        true
    }
}

pub(crate) fn versioned_params(size: usize) -> PutParams {
    PutParams {
        versioning: Versioning::Enabled,
        ..put_params(size)
    }
}

/// Writes a version: inline for even seeds, with shard files for odd ones.
pub(crate) async fn write(store: &Store, model: &mut Model, name: &'static str, seed: u64) {
    let bytes = content(
        if seed.is_multiple_of(2) {
            50
        } else {
            150 << 10
        },
        seed,
    );
    let written = try_put(store, name, &versioned_params(bytes.len()), &bytes).await;
    let version = written.unwrap().version;
    model.entry(name).or_default().insert(0, (version, bytes));
}

pub(crate) async fn check(store: &Store, model: &Model, label: &str) {
    for (name, versions) in model {
        let current = versions.first().map(|(_, bytes)| bytes.clone());
        let actual = get(store, name).await;
        assert!(
            actual == current.ok_or(Error::NoSuchKey),
            "{label}: {name} {:?}",
            actual.err()
        );
        for (id, bytes) in versions {
            let actual = get_version(store, name, Some(*id)).await;
            assert!(
                actual.as_ref() == Ok(bytes),
                "{label}: {name} {id} {:?}",
                actual.err()
            );
        }
        let request = VersionsRequest {
            keys: ListRequest {
                prefix: (*name).to_owned(),
                ..list_request("", None, 1_000)
            },
            after_version: None,
        };
        let page = store.list_versions(&request).await.unwrap();
        let listed = page.entries.iter().map(|entry| match entry {
            ListedVersion::Version { header, .. } => header.version,
            ListedVersion::Prefix(prefix) => panic!("{prefix}"),
        });
        let expected = versions.iter().map(|(id, _)| *id);
        assert!(listed.eq(expected), "{label}: {name} {:?}", page.entries);
    }
    let live = model.iter().filter(|(_, versions)| !versions.is_empty());
    let live: Vec<&str> = live.map(|(name, _)| *name).collect();
    assert_eq!(list_keys(store).await, live, "{label}");
}

/// Moves keys until nothing is left to move.
pub(crate) async fn relocate_all(store: &Store, label: &str) {
    for _ in 0..5 {
        if run_pass(store.relocator()).await.finished_slots.len() == 1024 {
            return;
        }
        quiesce().await;
        run_scan(store, HealDepth::Records).await;
    }
    panic!("{label}: {:?}", run_pass(store.relocator()).await);
}

#[tokio::test(start_paused = true)]
async fn relocation_applies_the_inline_limit_of_the_destination() {
    for (old, new, files) in [(12, 4, 1), (4, 12, 0)] {
        let widths = TwoWidths::from_old(&Fixture::new(old, 4), new, 4);
        let bytes = content(1 << 20, 1);
        put(&widths.store(1, Stage::Old), "k", &bytes).await;
        let store = widths.store(2, Stage::Relocating);
        relocate_all(&store, "large inline").await;
        assert_eq!(widths.new.drives[0].files().len(), files);
        assert!(get(&widths.store(3, Stage::New), "k").await == Ok(bytes));
    }
}

#[tokio::test(start_paused = true)]
async fn relocation_is_transparent_to_clients() {
    let widths = TwoWidths::new();
    let mut model = widths.fill().await;
    let store = widths.store(2, Stage::Relocating);
    check(&store, &model, "before").await;
    // Existing keys are changed in the source namespace, and new keys go to the target namespace.
    write(&store, &mut model, "versions", 9).await;
    write(&store, &mut model, "fresh", 1).await;
    assert!(TwoWidths::is_absent(&widths.new, "versions").await);
    assert!(TwoWidths::is_absent(&widths.old, "fresh").await);
    check(&store, &model, "under way").await;
    let first = run_pass(store.relocator()).await;
    assert_eq!((first.moved, first.remaining), (5, 0), "in one pass");
    check(&store, &model, "moved").await;
    relocate_all(&store, "all").await;
    check(&store, &model, "moved").await;
    for name in model.keys() {
        assert!(TwoWidths::is_absent(&widths.old, name).await, "{name}");
    }
    write(&store, &mut model, "versions", 10).await;
    write(&store, &mut model, "small", 11).await;
    check(&store, &model, "changed").await;
    drop(store);
    let store = widths.store(3, Stage::New);
    check(&store, &model, "ended").await;
    for _ in 0..3 {
        quiesce().await;
        run_scan(&store, HealDepth::Records).await;
    }
    assert!(run_scan(&store, HealDepth::Shards).await.is_healed());
    widths.purge_old(&store, 3).await;
    check(&store, &model, "purged").await;
    for drive in &widths.old.drives {
        assert!(headers(drive, "versions").await.is_empty() && drive.orphans().is_empty());
    }
    assert!(widths.old.drives[0].files().is_empty());
}

/// The version must reference the part's files from after the re-encoding.
#[tokio::test(start_paused = true)]
async fn relocation_survives_target_drive_failure_while_copying_parts() {
    let widths = TwoWidths::new();
    let before = widths.store(1, Stage::Old);
    let bytes = content(3_000, 1);
    let id = create(&before, "k").await.unwrap();
    let only = part(&before, "k", id, 1, &bytes).await;
    complete(&before, "k", id, vec![only]).await.unwrap();
    drop(before);
    let store = widths.store(2, Stage::Relocating);
    let drives = &widths.new.drives;
    drives[2].inject_fault(Fault::LateCommits);
    let fail_drive = async {
        while drives[0].files().is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        drives[2].inject_fault(Fault::Offline);
        drives[2].crash();
    };
    let (stats, ()) = tokio::join!(run_pass(store.relocator()), fail_drive);
    assert_eq!(stats.moved, 1);
    assert_eq!(find(&store, "k").await.unwrap().header.geometry.parity(), 2);
    assert_eq!(get(&store, "k").await, Ok(bytes));
}

/// Returns the number of listed uploads.
pub(crate) async fn open_uploads(store: &Store) -> usize {
    let request = UploadsRequest {
        bucket: bucket(),
        prefix: String::new(),
        after: None,
        delimiter: None,
        max_entries: 10,
        includes_internal: false,
    };
    store
        .multipart()
        .list(&request)
        .await
        .unwrap()
        .entries
        .len()
}

/// An older upload that appears in the source namespace must not make that the key's owner again.
#[tokio::test(start_paused = true)]
async fn interrupted_upload_creation_does_not_hide_later_upload() {
    let widths = TwoWidths::new();
    let bytes = content(200 << 10, 1);
    // The record reaches two of four drives: enough to be completed, but not those that a scan
    // reads first.
    let before = widths.store_with_budget(1, Stage::Old, &Arc::default(), &[2, 3]);
    let created = tokio::time::timeout(Duration::from_secs(30), create(&before, "k")).await;
    assert!(!matches!(created, Ok(Ok(_))));
    drop(before);
    let store = widths.store(2, Stage::Relocating);
    let id = create(&store, "k").await.unwrap();
    assert_eq!(open_uploads(&store).await, 1);
    widths.old.drives[0].inject_fault(Fault::Offline);
    assert_eq!(open_uploads(&store).await, 2, "the first upload appears");
    widths.old.drives[0].clear_fault(Fault::Offline);
    let only = part(&store, "k", id, 1, &bytes).await;
    complete(&store, "k", id, vec![only]).await.unwrap();
    assert!(get(&store, "k").await == Ok(bytes));
    // Nor does it redirect the shards of a later write to the source namespace.
    let bytes = content(200 << 10, 2);
    put(&store, "k", &bytes).await;
    relocate_all(&store, "k").await;
    assert_eq!(
        open_uploads(&store).await,
        1,
        "it has moved, and will expire"
    );
    assert!(get(&store, "k").await == Ok(bytes));
}

/// The scan sees no object and, a page later, no open upload. That must not finish the slot's
/// relocation.
#[tokio::test(start_paused = true)]
async fn upload_completed_behind_relocation_scan_is_moved() {
    let widths = TwoWidths::new();
    let before = widths.store(1, Stage::Old);
    let id = create(&before, "a").await.unwrap();
    let only = part(&before, "a", id, 1, b"bytes").await;
    let names = (0..1_200).map(|number| format!("b{number}"));
    for name in names.filter(|name| slot_of(name) != slot_of("a")) {
        put(&before, &name, b"").await;
    }
    quiesce().await;
    drop(before);
    let store = widths.store(2, Stage::Relocating);
    let mut pass = store.relocator().pass(None);
    while pass.stats().visited == 0 {
        pass.step().await;
    }
    complete(&store, "a", id, vec![only]).await.unwrap();
    while pass.step().await {}
    let stats = pass.stats();
    let has_ended = stats
        .finished_slots
        .iter()
        .any(|(slot, _)| *slot == slot_of("a"));
    assert!(!has_ended || TwoWidths::is_absent(&widths.old, "a").await);
    relocate_all(&store, "the rest").await;
    assert!(TwoWidths::is_absent(&widths.old, "a").await);
    assert_eq!(get(&store, "a").await, Ok(b"bytes".to_vec()));
}

/// A drive that resumes after a corrupt range does not count as fully scanned.
#[tokio::test(start_paused = true)]
async fn relocation_does_not_finish_after_scan_with_gaps() {
    let widths = TwoWidths::new();
    let before = widths.store(1, Stage::Old);
    for name in ["a", "b"] {
        put(&before, name, b"bytes").await;
    }
    quiesce().await;
    let drive = &widths.old.drives[0];
    let header = headers(drive, "a").await[0];
    assert!(drive.corrupt_index_entry(&record_key("a"), header.created_seq, header.seq));
    let store = widths.store(2, Stage::Relocating);
    assert!(run_pass(store.relocator()).await.finished_slots.is_empty());
    relocate_all(&store, "healed").await;
}

#[tokio::test(start_paused = true)]
async fn preconditions_are_checked_in_both_namespaces() {
    let widths = TwoWidths::new();
    widths.fill().await;
    let store = widths.store(2, Stage::Relocating);
    put(&store, "fresh", b"fresh").await;
    let preconditions = Preconditions::IfMatch(EtagPattern::Any);
    for name in ["small", "fresh"] {
        assert_eq!(
            store
                .check_preconditions(bucket(), &key(name), &preconditions)
                .await,
            Ok(())
        );
    }
    let gone = store
        .check_preconditions(bucket(), &key("gone"), &preconditions)
        .await;
    assert_eq!(gone, Err(Error::NoSuchKey));
}

#[tokio::test(start_paused = true)]
async fn namespace_map_change_during_listing_omits_no_upload_or_part() {
    let widths = TwoWidths::new();
    let ahead = widths.store(1, Stage::New);
    let id = create(&ahead, "a").await.unwrap();
    let first = part(&ahead, "a", id, 1, b"first").await;
    quiesce().await;
    drop(ahead);
    let store = widths.store(2, Stage::Old);
    let old = &widths.old.drives;
    old.iter()
        .for_each(|drive| drive.inject_fault(Fault::Stall));
    let update_map = async {
        widths.apply(&store, Stage::Relocating);
        old.iter().for_each(|drive| drive.clear_fault(Fault::Stall));
    };
    let (open, listed, ()) = tokio::join!(open_uploads(&store), parts(&store, "a", id), update_map);
    assert_eq!(open, 1);
    assert_eq!(listed, Ok(vec![first]));
}

#[tokio::test(start_paused = true)]
async fn late_relocation_tombstone_is_harmless_after_copy_is_rolled_back() {
    for size in [99, 200 << 10] {
        let widths = TwoWidths::new();
        let bytes = content(size, 1);
        put(&widths.store(1, Stage::Old), "k", &bytes).await;
        quiesce().await;
        // The copy reaches its three drives, the tombstone one.
        let stage = Stage::Relocating;
        interrupt_move(&widths, stage, 4).await;
        let marked = drives_with(&widths.old, RecordKind::Tombstone).await;
        assert_eq!(marked.len(), 1);
        marked[0].inject_fault(Fault::Offline);
        let new = PutParams {
            preconditions: Preconditions::IfNoneMatch(EtagPattern::Any),
            ..put_params(1)
        };
        let rejected = try_put(&widths.store(3, stage), "k", &new, b"x").await;
        assert_eq!(rejected.err(), Some(Error::PreconditionFailed));
        assert!(TwoWidths::is_absent(&widths.new, "k").await);
        marked[0].clear_fault(Fault::Offline);
        let store = widths.store(4, stage);
        relocate_all(&store, "k").await;
        let read = get(&store, "k").await;
        assert!(read.expect("object is lost") == bytes, "{size}");
    }
}

#[test]
#[should_panic(expected = "object is lost: NoSuchKey")]
fn copy_rollback_without_recommit_is_caught() {
    quorum::disable_rule(ProtocolRule::RecommitBeforeCopyRollback);
    late_relocation_tombstone_is_harmless_after_copy_is_rolled_back();
}

#[tokio::test(start_paused = true)]
async fn interrupted_copy_stays_hidden_after_relocation_is_reversed() {
    let widths = TwoWidths::new();
    put(&widths.store(1, Stage::New), "k", b"first").await;
    quiesce().await;
    // The copy reaches two drives of four: enough to be finished, and few enough to be missed.
    interrupt_move(&widths, Stage::Reversed, 2).await;
    let offline = drives_with(&widths.old, RecordKind::Object).await;
    assert_eq!(offline.len(), 2);
    offline
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    let reversed = Stage::Relocating;
    let written = try_put(&widths.store(3, reversed), "k", &put_params(6), b"second").await;
    offline
        .iter()
        .for_each(|drive| drive.clear_fault(Fault::Offline));
    let store = widths.store(4, reversed);
    let acknowledged = if written.is_ok() { "second" } else { "first" };
    // Read before a relocation pass cleans up. Any two of the remaining drives include one with the
    // copy.
    let without = fail_other_drive(&widths.old.drives, &offline);
    assert_eq!(
        get(&store, "k").await.unwrap(),
        acknowledged.as_bytes(),
        "stale read"
    );
    without.clear_fault(Fault::Offline);
    relocate_all(&store, "k").await;
    assert_eq!(get(&store, "k").await, Ok(acknowledged.into()));
}

#[test]
#[should_panic(expected = "stale read")]
fn keeping_hidden_copy_is_caught() {
    quorum::disable_rule(ProtocolRule::PurgeHiddenCopies);
    interrupted_copy_stays_hidden_after_relocation_is_reversed();
}

/// Interrupts the move of an object and its delete marker, then reverses the relocation. The process
/// that deletes the copies crashes after `commits` single-drive commits.
async fn check_reversal_keeps_object_deleted(commits: usize) {
    let widths = TwoWidths::new();
    let store = widths.store(1, Stage::New);
    // The null version, because a reader confirms the copy of any other in the second set.
    put(&store, "k", b"old").await;
    let marked = delete_version(&store, "k", Versioning::Enabled, None).await;
    assert!(marked.is_ok());
    quiesce().await;
    // The marker's copy reaches all four drives, the object's two.
    interrupt_move(&widths, Stage::Reversed, 6).await;
    let with_copy = drives_with(&widths.old, RecordKind::Object).await;
    assert_eq!(with_copy.len(), 2);
    with_copy[0].inject_fault(Fault::Offline);
    let reversed = Stage::Relocating;
    let mover = widths.crashing_store(3, reversed, commits);
    run_pass(mover.relocator()).await;
    drop(mover);
    with_copy[0].clear_fault(Fault::Offline);
    fail_other_drive(&widths.old.drives, &with_copy);
    let got = get(&widths.store(4, reversed), "k").await;
    assert!(got.is_err(), "deleted object is visible");
    assert!(matches!(got, Err(Error::DeleteMarker { .. })), "{got:?}");
}

#[tokio::test(start_paused = true)]
async fn interrupted_copy_does_not_outlive_copy_of_its_delete_marker() {
    check_reversal_keeps_object_deleted(usize::MAX).await;
}

#[tokio::test(start_paused = true)]
async fn interrupted_purge_does_not_expose_object_behind_delete_marker() {
    // Only the first tombstone is sent.
    check_reversal_keeps_object_deleted(4).await;
}

#[tokio::test(start_paused = true)]
async fn interrupted_put_does_not_separate_key_from_its_upload() {
    let widths = TwoWidths::new();
    let stage = Stage::Relocating;
    let wait = Duration::from_secs(30);
    let before = widths.store_with_budget(1, Stage::Old, &Arc::default(), &[2, 3]);
    let _ = tokio::time::timeout(wait, create(&before, "k")).await;
    drop(before);
    // The upload stays hidden, and the put reaches two drives of the target namespace.
    let writer = widths.crashing_store(2, stage, 2);
    let _ = tokio::time::timeout(wait, try_put(&writer, "k", &put_params(3), b"cut")).await;
    drop(writer);
    let with_copy = drives_with(&widths.new, RecordKind::Object).await;
    assert_eq!(with_copy.len(), 2);
    let offline = [with_copy[0], &widths.old.drives[0]];
    offline
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    let id = create(&widths.store(3, stage), "k").await.unwrap();
    with_copy[0].clear_fault(Fault::Offline);
    let store = widths.store(4, stage);
    let only = part(&store, "k", id, 1, b"x").await;
    complete(&store, "k", id, vec![only]).await.unwrap();
}

#[test]
#[should_panic(expected = "deleted object is visible")]
fn purging_delete_marker_first_is_caught() {
    quorum::disable_rule(ProtocolRule::PurgeOldestFirst);
    interrupted_purge_does_not_expose_object_behind_delete_marker();
}

#[test]
#[should_panic(expected = "deleted object is visible")]
fn purging_only_delete_marker_is_caught() {
    quorum::disable_rule(ProtocolRule::PurgeHiddenCopies);
    interrupted_copy_does_not_outlive_copy_of_its_delete_marker();
}

/// Relocates the only key in epoch 2, and crashes after `commits` single-drive commits.
async fn interrupt_move(widths: &TwoWidths, stage: Stage, commits: usize) {
    let mover = widths.crashing_store(2, stage, commits);
    assert_eq!(run_pass(mover.relocator()).await.remaining, 1);
}

/// Returns the drives that have a record of this kind for the key `k`.
async fn drives_with(row: &NamespaceRow, kind: RecordKind) -> Vec<&MemoryDrive> {
    let mut matching = Vec::new();
    for drive in &row.drives {
        if headers_in(drive, row.namespace, "k")
            .await
            .iter()
            .any(|header| header.kind == kind)
        {
            matching.push(drive);
        }
    }
    matching
}

/// What comes after a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AfterCrash {
    Nothing,
    /// Every key is written again, or gets another version.
    Write,
    /// Every key is deleted, or loses its oldest version.
    Delete,
    /// The relocation is reversed.
    Reverse,
}

#[tokio::test(start_paused = true)]
async fn crash_at_any_point_of_relocation_loses_and_resurrects_nothing() {
    // A read quorum may miss the drives that receive a late commit.
    let late: [&[usize]; 2] = [&[], &[3]];
    for action in [
        AfterCrash::Nothing,
        AfterCrash::Write,
        AfterCrash::Delete,
        AfterCrash::Reverse,
    ] {
        for late in late {
            for writes in (0..).step_by(11) {
                let label = format!("{action:?} after {writes} writes, {late:?}");
                if run_interrupted_relocation(writes, late, action, &label).await {
                    assert!(writes > 60, "{label}");
                    break;
                }
            }
        }
    }
}

/// Returns whether the relocation finished before the crash.
async fn run_interrupted_relocation(
    writes: usize,
    late: &[usize],
    action: AfterCrash,
    label: &str,
) -> bool {
    let widths = TwoWidths::new();
    let mut model = widths.fill().await;
    let write_budget = Arc::new(AtomicUsize::new(writes));
    let store = widths.store_with_budget(2, Stage::Relocating, &write_budget, late);
    let stats = run_pass(store.relocator()).await;
    quiesce().await;
    let survived = write_budget.swap(0, Ordering::Relaxed) > 0;
    drop(store);
    widths.all.crash();
    // The next process initially cannot reach the drives that received a late commit.
    let offline: Vec<_> = late
        .iter()
        .map(|drive_index| &widths.all.drives[*drive_index])
        .collect();
    offline
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    let (stage, end) = match action {
        AfterCrash::Reverse => (Stage::Reversed, Stage::Old),
        _ => (Stage::Relocating, Stage::New),
    };
    let store = widths.store(3, stage);
    check(&store, &model, label).await;
    let all: Vec<&'static str> = model.keys().copied().collect();
    for name in all {
        match action {
            AfterCrash::Nothing | AfterCrash::Reverse => {}
            AfterCrash::Write if name == "versions" => write(&store, &mut model, name, 20).await,
            AfterCrash::Write => {
                put(&store, name, b"again").await;
                model.insert(name, vec![(VersionId::Null, b"again".to_vec())]);
            }
            AfterCrash::Delete => {
                let (oldest, _) = model.get_mut(name).unwrap().pop().unwrap();
                let gone = delete_version(&store, name, Versioning::Enabled, Some(oldest)).await;
                gone.unwrap();
            }
        }
    }
    check(&store, &model, label).await;
    offline
        .iter()
        .for_each(|drive| drive.clear_fault(Fault::Offline));
    quiesce().await;
    check(&store, &model, label).await;
    relocate_all(&store, label).await;
    check(&store, &model, label).await;
    drop(store);
    let store = widths.store(4, end);
    check(&store, &model, label).await;
    assert!(
        !survived || (stats.moved, stats.remaining) == (5, 0),
        "{label}: {stats:?}"
    );
    survived
}

/// If both sets used the same sequence number, a later barrier that names one record would prove
/// the other committed.
#[tokio::test(start_paused = true)]
async fn version_in_target_is_sequenced_after_barrier_in_source() {
    let widths = TwoWidths::new();
    let store = widths.store(2, Stage::Relocating);
    widths.old.drives[1].inject_fault(Fault::Offline);
    put(&store, "k", b"fresh").await;
    quiesce().await;
    let barrier = headers(&widths.old.drives[0], "k").await[0];
    let object = headers_in(&widths.new.drives[0], NamespaceId::new(1), "k").await[0];
    assert_eq!(
        (barrier.kind, object.kind),
        (RecordKind::Tombstone, RecordKind::Object)
    );
    assert!(
        barrier.created_seq < object.created_seq,
        "version does not follow the barrier: {barrier:?} {object:?}"
    );
}

#[test]
#[should_panic(expected = "version does not follow the barrier")]
fn independent_sequences_in_both_sets_is_caught() {
    quorum::disable_rule(ProtocolRule::SequencePastOtherSet);
    version_in_target_is_sequenced_after_barrier_in_source();
}

/// Makes one whole pass.
pub(crate) async fn run_pass(relocator: store::Relocator<'_>) -> store::RelocationPassStats {
    let mut pass = relocator.pass(None);
    while pass.step().await {}
    pass.stats().clone()
}

#[tokio::test(start_paused = true)]
async fn step_limits_its_keys_by_their_size() {
    for (size, concurrency, expected) in [(9, 32, 8), (9, 4, 4), (1 << 20, 4, 1)] {
        let widths = TwoWidths::new();
        let old = widths.store(1, Stage::Old);
        for number in 0..9 {
            put(&old, &number.to_string(), &content(size, 1)).await;
        }
        quiesce().await;
        let store = widths.store(2, Stage::Relocating);
        let mut pass = store.relocator().pass(None);
        pass.set_concurrency(concurrency);
        while pass.stats().moved == 0 {
            assert!(pass.step().await);
        }
        assert_eq!(pass.stats().moved, expected, "{size} bytes");
    }
}

/// The position may be from before the slots started to move, or were leased to this process.
#[tokio::test(start_paused = true)]
async fn resumed_pass_finishes_no_slot() {
    let widths = TwoWidths::new();
    put(&widths.store(1, Stage::Old), "k", b"bytes").await;
    quiesce().await;
    let store = widths.store(2, Stage::Relocating);
    let mut pass = store.relocator().pass(Some(&[0, 0, u8::MAX]));
    while pass.step().await {}
    assert_eq!(*pass.stats(), store::RelocationPassStats::default());
}

#[tokio::test(start_paused = true)]
async fn slot_that_starts_moving_behind_the_pass_is_not_finished() {
    let widths = TwoWidths::new();
    let store = widths.store(1, Stage::Old);
    let mut pass = store.relocator().pass(None);
    pass.step().await;
    widths.apply(&store, Stage::Relocating);
    grant(&store, 2);
    while pass.step().await {}
    assert_eq!(
        pass.stats().finished_slots,
        [],
        "the old rows were not scanned"
    );
}

/// Takes the first old drive offline, and starts a store that relocates without it.
fn give_up_first_drive(widths: &TwoWidths, epoch: u64) -> Store {
    widths.old.drives[0].inject_fault(Fault::Offline);
    let mut config = widths.config(Stage::Relocating);
    config
        .layout
        .previous
        .as_mut()
        .unwrap()
        .given_up
        .insert(DriveNumber::new(0));
    let store = config.start(finalized_services());
    grant(&store, epoch);
    store
}

#[tokio::test(start_paused = true)]
async fn version_that_is_lost_with_a_destroyed_drive_does_not_keep_its_key() {
    for size in [99, 200 << 10] {
        let widths = TwoWidths::from_old(&Fixture::new(4, 1), 2, 1);
        let before = widths.store(1, Stage::Old);
        let mut versions = Vec::new();
        for seed in 0..2 {
            let (params, bytes) = (versioned_params(size), content(size, seed));
            versions.push(
                try_put(&before, "k", &params, &bytes)
                    .await
                    .unwrap()
                    .version,
            );
        }
        quiesce().await;
        let drive = &widths.old.drives[1];
        let lost = headers(drive, "k").await.pop().unwrap();
        let damage = |drive: &MemoryDrive| {
            drive.remove_shard(lost.data_id)
                || drive.corrupt_inline(&record_key("k"), lost.created_seq, lost.seq, 0)
        };
        // One more than the parity covers, together with the first drive.
        let damaged = &widths.old.drives[1..=lost.geometry.parity()];
        assert!(damaged.iter().all(damage));

        let store = give_up_first_drive(&widths, 2);
        let mut layout = widths.layout(Stage::Relocating);
        layout
            .previous
            .as_mut()
            .unwrap()
            .given_up
            .insert(DriveNumber::new(0));
        for role in [DriveRole::Draining, DriveRole::Removed] {
            layout.drives[0].role = role;
            store.apply_layout(&layout, &[], || {});
            assert_eq!(run_pass(store.relocator()).await.remaining, 1);
            tokio::time::sleep(Duration::from_secs(31)).await;
            let moved = run_pass(store.relocator()).await.moved;
            assert_eq!(moved == 1, role == DriveRole::Removed, "{size} {role:?}");
        }
        relocate_all(&store, "destroyed").await;
        assert!(get(&store, "k").await == Ok(content(size, 1)));
        let read = get_version(&store, "k", Some(versions[0])).await;
        assert_eq!(read.err(), Some(Error::Damaged));
    }
}

/// Starts an upload of `k` whose record reaches only one old drive.
async fn interrupt_upload_creation(widths: &TwoWidths, drive: usize) {
    let store = widths.store_with_budget(2, Stage::Old, &Arc::default(), &[drive]);
    let _ = tokio::time::timeout(Duration::from_secs(30), create(&store, "k")).await;
}

#[tokio::test(start_paused = true)]
async fn closed_and_interrupted_uploads_do_not_wait_for_a_lost_drive() {
    let widths = TwoWidths::new();
    let model = widths.fill().await;
    interrupt_upload_creation(&widths, 1).await;
    let store = give_up_first_drive(&widths, 3);
    let open = create(&store, "small").await.unwrap();
    part(&store, "small", open, 1, b"part").await;
    // No heal scan runs, because it may complete the interrupted creation.
    assert_eq!(run_pass(store.relocator()).await.moved, 5);
    assert_eq!(run_pass(store.relocator()).await.finished_slots.len(), 1024);
    abort(&store, "small", open).await.unwrap();
    check(&widths.store(4, Stage::New), &model, "ended").await;
}

/// The returning drive reveals an upload, which makes the source own the key again.
#[tokio::test(start_paused = true)]
async fn return_of_a_lost_drive_attracts_no_write_to_a_finished_slot() {
    let widths = TwoWidths::from_old(&Fixture::new(2, 1), 2, 1);
    interrupt_upload_creation(&widths, 0).await;
    let store = give_up_first_drive(&widths, 3);
    relocate_all(&store, "lost drive").await;
    widths.old.drives[0].clear_fault(Fault::Offline);
    widths.old.drives[2].inject_fault(Fault::Offline);
    assert_eq!(open_uploads(&store).await, 1);
    let written = try_put(&store, "k", &put_params(1), b"x").await;
    assert!(written.is_err() && !store.holds_lease(slot_of("k")));
    assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
}
