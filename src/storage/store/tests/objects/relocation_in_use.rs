//! Keys that relocate with open uploads, or while clients append to their long histories.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use drive::Fault;
use store::{
    Cause, Error, EtagPattern, HealDepth, Part, Preconditions, Store, StoreServices, Versioning,
};
use tokio::time::{Instant, sleep};
use types::SequenceNumber;

use crate::fixture::{
    bucket, content, delete_version, get, grant, key, list_keys, put, quiesce, try_put,
};
use crate::heal_scan::run_scan;
use crate::lease_change::HookedDrive;
use crate::relocation::{
    Model, check, open_uploads, relocate_all, run_pass, versioned_params, write,
};
use crate::upload_crashes::crashing_config;
use crate::uploads::{abort, complete, complete_params, create, part, parts, try_part, upload};
use crate::width::{Stage, TwoWidths, finalized_services};

const COMMIT_DELAY: Duration = Duration::from_millis(20);
/// The write was staged for the set that the key has just left. Clients retry it.
const RELOCATED: Error = Error::Unavailable(Cause::KeyRelocated);

/// Starts a relocating store with slow commits, which crashes once `write_budget` is used up.
fn slow_store(widths: &TwoWidths, write_budget: &Arc<AtomicUsize>) -> Store {
    let mut config = crashing_config(&widths.all, write_budget, &[]);
    config.layout = widths.layout(Stage::Relocating);
    for drive in &mut config.drives {
        *drive = Arc::new(HookedDrive::with_commit_delay(
            Arc::clone(drive),
            COMMIT_DELAY,
        ));
    }
    let store = config.start(finalized_services());
    grant(&store, 2);
    store
}

fn unlimited() -> Arc<AtomicUsize> {
    Arc::new(AtomicUsize::new(usize::MAX))
}

/// An open upload of `k`, as its client knows it.
struct OpenUpload {
    id: SequenceNumber,
    parts: Vec<Part>,
    content: Vec<u8>,
}

impl OpenUpload {
    async fn start(store: &Store, part_count: u16) -> Self {
        let mut open = Self {
            id: create(store, "k").await.unwrap(),
            parts: Vec::new(),
            content: Vec::new(),
        };
        for _ in 0..part_count {
            open.add_part(store).await;
        }
        open
    }

    async fn add_part(&mut self, store: &Store) {
        let number = u16::try_from(self.parts.len() + 1).unwrap();
        let bytes = content(3_000, self.id.sequence ^ u64::from(number));
        self.parts
            .push(match try_part(store, "k", self.id, number, &bytes).await {
                Err(RELOCATED) => part(store, "k", self.id, number, &bytes).await,
                result => result.unwrap(),
            });
        self.content.extend(bytes);
    }

    async fn assert_listed(&self, store: &Store, label: &str) {
        let identify = |part: &Part| (part.extent.number, part.extent.md5, part.modified);
        let listed = parts(store, "k", self.id).await.unwrap();
        let expected = self.parts.iter().map(identify);
        assert!(
            listed.iter().map(identify).eq(expected),
            "{label}: {listed:?}"
        );
        let found = upload(store, "k", self.id).await.unwrap();
        assert_eq!(found.metadata.headers[0].1, "text/plain", "{label}");
    }

    async fn complete(self, store: &Store, label: &str) {
        let completed = complete(store, "k", self.id, self.parts).await;
        assert_eq!(completed.err(), None, "{label}");
        assert!(get(store, "k").await == Ok(self.content), "{label}");
        let closed = upload(store, "k", self.id).await;
        assert_eq!(closed, Err(Error::NoSuchUpload), "{label}");
    }
}

#[tokio::test(start_paused = true)]
async fn open_uploads_move_with_their_key_and_complete_afterwards() {
    for has_version in [false, true] {
        let widths = TwoWidths::new();
        let before = widths.store(1, Stage::Old);
        if has_version {
            put(&before, "k", &content(200 << 10, 1)).await;
        }
        let mut first = OpenUpload::start(&before, 2).await;
        let second = OpenUpload::start(&before, 1).await;
        let empty = OpenUpload::start(&before, 0).await;
        // A failed completion leaves its upload open.
        let absent = Preconditions::IfMatch(EtagPattern::Any);
        let absent = if has_version {
            Preconditions::IfNoneMatch(EtagPattern::Any)
        } else {
            absent
        };
        let params = complete_params(second.parts.clone(), Versioning::Off, absent);
        let (multipart, name) = (before.multipart(), key("k"));
        multipart
            .complete(bucket(), &name, second.id, &params)
            .await
            .unwrap_err();
        drop(before);

        relocate_all(&widths.store(2, Stage::Relocating), "uploads").await;
        let store = widths.store(3, Stage::New);
        widths.purge_old(&store, 3).await;
        run_scan(&store, HealDepth::Shards).await;
        assert_eq!(open_uploads(&store).await, 3);
        first.add_part(&store).await;
        for open in [first, second] {
            open.assert_listed(&store, "moved").await;
            open.complete(&store, "moved").await;
            // An overwrite during the cleanup of the parts leaves files to a real drive's orphan scan.
            quiesce().await;
        }
        abort(&store, "k", empty.id).await.unwrap();
        quiesce().await;
        put(&store, "k", b"inline").await;
        quiesce().await;
        // A drive drops superseded records with its next write.
        put(&store, "other", b"inline").await;
        assert!(widths.new.drives[0].files().is_empty());
    }
}

/// A node of format level 9 would not look for the upload in the other set.
#[tokio::test(start_paused = true)]
async fn open_upload_keeps_its_key_until_the_update_is_finalized() {
    let widths = TwoWidths::new();
    let start_at_level_9 = |epoch, stage| {
        let store = widths.config(stage).start(StoreServices::fixture());
        grant(&store, epoch);
        store
    };
    let mut open = OpenUpload::start(&start_at_level_9(1, Stage::Old), 1).await;
    let store = start_at_level_9(2, Stage::Relocating);
    put(&store, "k", &content(200 << 10, 3)).await;
    let stats = run_pass(store.relocator()).await;
    assert_eq!((stats.finished_slots.len(), stats.open_uploads), (1023, 1));
    open.add_part(&store).await;
    assert!(widths.new.drives[0].files().is_empty());
    open.complete(&store, "level 9").await;
    quiesce().await;
    relocate_all(&store, "level 9").await;
}

#[tokio::test(start_paused = true)]
async fn key_moves_although_overlapping_uploads_outpace_the_copy() {
    for parts_per_upload in [3, 10_000] {
        let widths = TwoWidths::new();
        let before = widths.store(1, Stage::Old);
        let mut open = [
            OpenUpload::start(&before, 30).await,
            OpenUpload::start(&before, 1).await,
        ];
        drop(before);
        let store = slow_store(&widths, &unlimited());
        let has_finished = Cell::new(false);
        let client = async {
            while !has_finished.get() {
                for upload in &mut open {
                    upload.add_part(&store).await;
                    upload.assert_listed(&store, "during the move").await;
                    if upload.parts.len() >= parts_per_upload {
                        let next = OpenUpload::start(&store, 1).await;
                        std::mem::replace(upload, next)
                            .complete(&store, "during")
                            .await;
                    }
                    assert_eq!(open_uploads(&store).await, 2);
                }
            }
        };
        let relocate = async {
            relocate_all(&store, "busy").await;
            has_finished.set(true);
        };
        tokio::join!(client, relocate);
        let store = widths.store(3, Stage::New);
        for upload in open {
            upload.complete(&store, "after the move").await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn crash_at_any_point_of_an_upload_move_loses_no_part() {
    let late: [&[usize]; 2] = [&[], &[3]];
    for stages in [
        (Stage::Relocating, Stage::New),
        (Stage::Reversed, Stage::Old),
    ] {
        for (late, is_job_paused) in late.into_iter().zip([true, false]) {
            let mut writes = 0;
            while !interrupt_upload_move(writes, late, stages, is_job_paused).await {
                writes += 1;
            }
            assert!(writes > 20);
        }
    }
}

/// Returns whether the key moved before the crash.
async fn interrupt_upload_move(
    writes: usize,
    late: &[usize],
    (stage, end): (Stage, Stage),
    is_job_paused: bool,
) -> bool {
    let label = &format!("{writes} writes, {late:?}, {stage:?}, paused: {is_job_paused}");
    let widths = TwoWidths::new();
    let before = widths.store(1, Stage::Old);
    put(&before, "k", b"older").await;
    let mut first = OpenUpload::start(&before, 1).await;
    let mut second = OpenUpload::start(&before, 1).await;
    quiesce().await;
    drop(before);
    let write_budget = Arc::new(AtomicUsize::new(writes));
    let mover = widths.store_with_budget(2, Stage::Relocating, &write_budget, late);
    run_pass(mover.relocator()).await;
    quiesce().await;
    let survived = write_budget.swap(0, Ordering::Relaxed) > 0;
    drop(mover);
    widths.all.crash();

    let offline = || late.iter().map(|number| &widths.all.drives[*number]);
    offline().for_each(|drive| drive.inject_fault(Fault::Offline));
    let store = widths.store(3, stage);
    run_scan(&store, HealDepth::Records).await;
    assert_eq!(open_uploads(&store).await, 2, "{label}");
    first.add_part(&store).await;
    offline().for_each(|drive| drive.clear_fault(Fault::Offline));
    run_scan(&store, HealDepth::Records).await;
    if !is_job_paused {
        relocate_all(&store, label).await;
    }
    first.assert_listed(&store, label).await;
    second.assert_listed(&store, label).await;
    first.complete(&store, label).await;
    second.add_part(&store).await;
    relocate_all(&store, label).await;
    let store = widths.store(4, end);
    assert_eq!(open_uploads(&store).await, 1, "{label}");
    second.complete(&store, label).await;
    survived
}

#[tokio::test(start_paused = true)]
async fn lost_part_does_not_keep_its_upload_from_moving() {
    let widths = TwoWidths::new();
    let mut open = OpenUpload::start(&widths.store(1, Stage::Old), 2).await;
    let lost = open.parts.pop().unwrap().extent.data;
    open.content.truncate(3_000);
    assert!(
        widths
            .old
            .drives
            .iter()
            .all(|drive| drive.remove_shard(lost))
    );
    let store = widths.store(2, Stage::Relocating);
    assert_eq!(
        run_pass(store.relocator()).await.remaining,
        1,
        "grace period"
    );
    sleep(Duration::from_secs(31)).await;
    relocate_all(&store, "lost part").await;
    open.assert_listed(&store, "lost part").await;
    open.add_part(&store).await;
    open.complete(&store, "lost part").await;
}

async fn write_history(widths: &TwoWidths, len: u64) -> Model {
    let (store, mut model) = (widths.store(1, Stage::Old), Model::new());
    for seed in 0..len {
        write(&store, &mut model, "k", 2 * seed).await;
    }
    quiesce().await;
    model
}

#[tokio::test(start_paused = true)]
async fn pause_of_writers_does_not_grow_with_the_history() {
    for len in [100, 400] {
        let widths = TwoWidths::new();
        let mut model = write_history(&widths, len).await;
        let store = slow_store(&widths, &unlimited());
        let (has_finished, mut longest, mut retries) = (Cell::new(false), Duration::ZERO, 0);
        let mut markers = Vec::new();
        let client = async {
            for seed in (0..).take_while(|_| !has_finished.get()) {
                let started = Instant::now();
                if seed % 3 == 2 {
                    let deleted = delete_version(&store, "k", Versioning::Enabled, None).await;
                    markers.push(deleted.unwrap().version);
                    longest = longest.max(started.elapsed());
                    let read = get(&store, "k").await;
                    assert!(
                        matches!(read, Err(Error::DeleteMarker { .. })),
                        "stale read"
                    );
                    assert!(list_keys(&store).await.is_empty(), "stale listing");
                } else {
                    let bytes = content(if seed % 3 == 0 { 50 } else { 150 << 10 }, seed);
                    let params = versioned_params(bytes.len());
                    let mut written = try_put(&store, "k", &params, &bytes).await;
                    if written.as_ref().err() == Some(&RELOCATED) {
                        retries += 1;
                        written = try_put(&store, "k", &params, &bytes).await;
                    }
                    longest = longest.max(started.elapsed());
                    assert!(get(&store, "k").await.as_ref() == Ok(&bytes), "stale read");
                    assert_eq!(list_keys(&store).await, ["k"], "stale listing");
                    let versions = model.get_mut("k").unwrap();
                    versions.insert(0, (written.unwrap().version, bytes));
                }
                sleep(3 * COMMIT_DELAY).await;
            }
        };
        let relocate = async {
            assert_eq!(run_pass(store.relocator()).await.moved, 1);
            has_finished.set(true);
        };
        tokio::join!(client, relocate);
        // In simulated time. The whole move of the shorter history takes more than 50 commits.
        assert!(
            longest <= 12 * COMMIT_DELAY && retries <= 1,
            "{len}: {longest:?}, {retries}"
        );
        for marker in markers {
            delete_version(&store, "k", Versioning::Enabled, marker)
                .await
                .unwrap();
        }
        relocate_all(&store, "appended").await;
        check(&widths.store(3, Stage::New), &model, "appended").await;
    }
}

#[tokio::test(start_paused = true)]
async fn crash_at_any_point_of_a_move_keeps_appended_versions() {
    for (stage, end) in [
        (Stage::Relocating, Stage::New),
        (Stage::Reversed, Stage::Old),
    ] {
        for writes in (0..).step_by(3) {
            let label = &format!("{writes} writes, {stage:?}");
            let widths = TwoWidths::new();
            let mut model = write_history(&widths, 12).await;
            let write_budget = Arc::new(AtomicUsize::new(writes));
            let mover = slow_store(&widths, &write_budget);
            let (has_finished, mut unacknowledged) = (Cell::new(false), None);
            let client = async {
                for seed in (100..).take_while(|_| !has_finished.get()) {
                    sleep(COMMIT_DELAY).await;
                    let bytes = content(50, seed);
                    let Ok(written) = try_put(&mover, "k", &versioned_params(50), &bytes).await
                    else {
                        unacknowledged = Some(bytes);
                        break;
                    };
                    model
                        .get_mut("k")
                        .unwrap()
                        .insert(0, (written.version, bytes));
                }
            };
            let relocate = async {
                run_pass(mover.relocator()).await;
                has_finished.set(true);
            };
            tokio::join!(client, relocate);
            let survived = write_budget.swap(0, Ordering::Relaxed) > 0;
            drop(mover);
            widths.all.crash();

            let store = widths.store(3, stage);
            run_scan(&store, HealDepth::Records).await;
            let current = get(&store, "k").await.unwrap();
            if unacknowledged.as_ref() == Some(&current) {
                let found = crate::fixture::find(&store, "k").await.unwrap();
                model
                    .get_mut("k")
                    .unwrap()
                    .insert(0, (found.header.version, current));
            }
            check(&store, &model, label).await;
            write(&store, &mut model, "k", 1_000).await;
            relocate_all(&store, label).await;
            check(&widths.store(4, end), &model, label).await;
            if survived {
                assert!(model["k"].len() > 16, "{label}");
                break;
            }
        }
    }
}
