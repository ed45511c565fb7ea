//! Staged files are freed unless they are committed, and a relocation stays within the free space.

use std::sync::Arc;
use std::time::Duration;

use drive::{
    Drive, Fault, Fence, InlineFrames, MemoryDrive, RecordsRequest, Status, VersionSelector,
};
use store::{Cause, DriveSpace, Error, PutParams, Store, StoreServices, Versioning};
use tokio::time::sleep;
use types::{DriveNumber, Epoch, VersionId};

use crate::fixture::{
    Fixture, content, delete_version, get, get_version, grant, headers, put, put_params, quiesce,
    record_key, slot_of, try_put,
};
use crate::relocation::{relocate_all, run_pass};
use crate::width::{Stage, TwoWidths};

const KIB: usize = 1 << 10;

fn assert_nothing_staged(drives: &[MemoryDrive]) {
    let staged = Vec::from_iter(drives.iter().map(|drive| drive.staged_files().len()));
    assert_eq!(staged, vec![0; drives.len()], "staged files");
}

async fn put_version(store: &Store, name: &str, bytes: &[u8]) -> Result<VersionId, Error> {
    let params = PutParams {
        versioning: Versioning::Enabled,
        ..put_params(bytes.len())
    };
    Ok(try_put(store, name, &params, bytes).await?.version)
}

/// Starts a PUT, and runs `interfere` after its shards are staged and before they are committed.
async fn put_with_late_commits(
    fixture: &Fixture,
    interfere: impl Future<Output = ()>,
) -> Result<VersionId, Error> {
    let (store, drives) = (fixture.store(1), &fixture.drives);
    for drive in drives {
        drive.inject_fault(Fault::LateCommits);
    }
    let release = async {
        sleep(Duration::from_millis(100)).await;
        assert_eq!(drives[0].staged_files().len(), 1);
        interfere.await;
        for drive in drives {
            drive.clear_fault(Fault::LateCommits);
        }
    };
    let bytes = content(300 * KIB, 1);
    let (written, ()) = tokio::join!(put_version(&store, "k", &bytes), release);
    quiesce().await;
    written
}

#[tokio::test(start_paused = true)]
async fn drive_that_refuses_a_commit_does_not_keep_the_staged_file() {
    let fixture = Fixture::new(2, 2);
    let fill = async { fixture.drives[0].inject_fault(Fault::Full) };
    put_with_late_commits(&fixture, fill).await.unwrap();
    assert_nothing_staged(&fixture.drives);
}

#[tokio::test(start_paused = true)]
async fn commit_that_loses_its_lease_frees_its_staged_files() {
    let fixture = Fixture::new(2, 2);
    let take_over = async {
        for drive in &fixture.drives {
            let (slot, epoch) = (slot_of("k"), Epoch::new(0, 2));
            let read = drive.read_records(RecordsRequest {
                raise_fence: Some(Fence { slot, epoch }),
                slot,
                record_key: record_key("k"),
                selector: VersionSelector::Latest,
                frames: InlineFrames::Small,
                membership: Epoch::default(),
            });
            read.await.unwrap();
        }
    };
    assert_eq!(
        put_with_late_commits(&fixture, take_over).await,
        Err(Error::Unavailable(Cause::FencedDuringCommit))
    );
    assert_nothing_staged(&fixture.drives);
}

#[tokio::test(start_paused = true)]
async fn failed_move_frees_the_copies_that_it_has_staged() {
    let widths = TwoWidths::new();
    let before = widths.store(1, Stage::Old);
    for seed in 0..3 {
        let bytes = content(200 * KIB, seed);
        put_version(&before, "k", &bytes).await.unwrap();
    }
    quiesce().await;
    let oldest = headers(&widths.old.drives[0], "k").await.pop().unwrap();
    for drive in &widths.old.drives {
        assert!(drive.remove_shard(oldest.data_id));
    }
    let store = widths.store(2, Stage::Relocating);
    assert_eq!(run_pass(store.relocator()).await.remaining, 1);
    assert_eq!(store.relocator().obstacles().error, Some(Error::Damaged));
    quiesce().await;
    assert_nothing_staged(&widths.all.drives);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_copied_while_the_old_row_has_no_majority() {
    let widths = TwoWidths::from_old(&Fixture::new(1, 1), 2, 2);
    let bytes = content(300 * KIB, 1);
    put(&widths.store(1, Stage::Old), "k", &bytes).await;
    quiesce().await;
    widths.old.drives[0].inject_fault(Fault::Offline);
    let store = widths.store(2, Stage::Relocating);
    assert_eq!(run_pass(store.relocator()).await.remaining, 1);
    assert_eq!(widths.old.drives[1].shard_read_count(), 0);
    assert_nothing_staged(&widths.all.drives);
    widths.old.drives[0].clear_fault(Fault::Offline);
    relocate_all(&store, "returned").await;
    assert!(get(&store, "k").await == Ok(bytes));
}

/// Stores 2,400 KiB of shards on each of four drives of 3,400 KiB, and adds an empty fifth for 3+2.
async fn nearly_full(names: &[&str]) -> (TwoWidths, Vec<VersionId>) {
    let widths = TwoWidths::from_old(&Fixture::new(2, 2), 3, 2);
    let (store, mut versions) = (widths.store(1, Stage::Old), Vec::new());
    for name in names {
        let bytes = content(4_800 * KIB / names.len(), 1);
        versions.push(put_version(&store, name, &bytes).await.unwrap());
    }
    quiesce().await;
    for drive in &widths.all.drives {
        drive.set_capacity(Some(3_400 << 10));
    }
    (widths, versions)
}

/// Reports the space of the drives to `store` every second while `work` runs.
async fn with_reports<T>(widths: &TwoWidths, store: &Store, work: impl Future<Output = T>) -> T {
    let measure = |drive: &MemoryDrive| {
        let total = drive.capacity().unwrap();
        let free = total.saturating_sub(drive.used_bytes());
        DriveSpace { total, free }
    };
    let report = async {
        loop {
            let drives = DriveNumber::all().zip(widths.all.drives.iter().map(measure));
            store.relocator().report_space(drives, 1);
            sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        biased;
        () = report => unreachable!(),
        result = work => result,
    }
}

#[tokio::test(start_paused = true)]
async fn keys_that_do_not_fit_together_move_one_after_another() {
    let names = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let (widths, _) = nearly_full(&names).await;
    let store = widths.store(2, Stage::Relocating);
    let stats = with_reports(&widths, &store, run_pass(store.relocator())).await;
    assert_eq!((stats.moved, stats.remaining), (8, 0));
    assert_nothing_staged(&widths.all.drives);
    for name in names {
        assert!(get(&store, name).await == Ok(content(600 * KIB, 1)));
    }
}

#[tokio::test(start_paused = true)]
async fn key_that_does_not_fit_is_reported_and_leaves_the_space_to_clients() {
    let (widths, versions) = nearly_full(&["k"; 12]).await;
    let store = widths.store(2, Stage::Relocating);
    let work = async {
        assert_eq!(run_pass(store.relocator()).await.remaining, 1);
        assert_eq!(widths.old.drives[0].shard_read_count(), 0);
        let shortages = store.relocator().obstacles().space_shortages;
        assert!(
            shortages.keys().eq(&[0, 1, 2, 3].map(DriveNumber::new)),
            "{shortages:?}"
        );
        assert_eq!(
            shortages[&DriveNumber::new(0)] / 100_000,
            16,
            "a third of 4,800 KiB"
        );
        put(&store, "other", &content(300 * KIB, 2)).await;
        for version in &versions[..4] {
            let deleted = delete_version(&store, "k", Versioning::Enabled, Some(*version));
            deleted.await.unwrap();
        }
        quiesce().await;
        relocate_all(&store, "after deleting versions").await;
    };
    with_reports(&widths, &store, work).await;
    assert_eq!(store.relocator().obstacles(), <_>::default());
    let kept = get_version(&store, "k", Some(versions[4])).await;
    assert!(kept == Ok(content(400 * KIB, 1)));
}

#[tokio::test(start_paused = true)]
async fn full_drive_grows_into_a_set() {
    let widths = TwoWidths::from_old(&Fixture::new(1, 0), 2, 2);
    let before = widths.store(1, Stage::Old);
    for name in ["a", "b", "c"] {
        put(&before, name, &content(300 * KIB, 1)).await;
    }
    quiesce().await;
    let capacity = widths.old.drives[0].used_bytes();
    for drive in &widths.all.drives {
        drive.set_capacity(Some(capacity));
    }
    assert_eq!(widths.old.drives[0].status(), Status::Full);
    let store = widths.store(2, Stage::Relocating);
    with_reports(&widths, &store, relocate_all(&store, "full drive")).await;
    assert!(get(&store, "a").await == Ok(content(300 * KIB, 1)));
}

/// With one sync for each copy and each tombstone, the write would time out waiting for the key.
#[tokio::test(start_paused = true)]
async fn key_with_a_long_history_stays_writable_while_it_moves() {
    let widths = TwoWidths::new();
    let before = widths.store(1, Stage::Old);
    let oldest = put_version(&before, "k", b"oldest").await.unwrap();
    for _ in 0..400 {
        put_version(&before, "k", b"bytes").await.unwrap();
    }
    quiesce().await;
    let services = StoreServices {
        history_window_len: store::HISTORY_WINDOW_LEN,
        ..StoreServices::fixture()
    };
    let store = Arc::new(widths.config(Stage::Relocating).start(services));
    grant(&store, 2);
    let drives = widths.all.drives.clone();
    let syncs = tokio::spawn(async move {
        loop {
            for drive in &drives {
                drive.clear_fault(Fault::LateCommits);
                drive.inject_fault(Fault::LateCommits);
            }
            sleep(Duration::from_millis(50)).await;
        }
    });
    quiesce().await;
    let write = async {
        sleep(Duration::from_millis(500)).await;
        assert_eq!(store.counters().moved_keys(), 0, "the key is still moving");
        put_version(&store, "k", b"new").await
    };
    let (stats, written) = tokio::join!(run_pass(store.relocator()), write);
    syncs.abort();
    assert_eq!((stats.moved, written.err()), (1, None));
    assert_eq!(get(&store, "k").await.unwrap(), b"new");
    let first = get_version(&store, "k", Some(oldest)).await;
    assert_eq!(first.unwrap(), b"oldest");
}
