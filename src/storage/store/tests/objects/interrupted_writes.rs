//! An overwrite is interrupted on one drive of a 2+2 row, and two other positions stop voting.

use std::sync::Arc;
use std::time::Duration;

use drive::{Fault, FormatLevel};
use layout::LayoutChange;
use quorum::ProtocolRule;
use store::{DamageKind, HealDepth, StoreServices};
use tokio::time::timeout;
use types::DriveNumber;

use crate::fixture::{content, get, headers, put, quiesce};
use crate::format_level::ClusterAt;
use crate::heal_scan::run_scan;
use crate::moves::Cluster;

/// The lengths of an inline object and of one with shard files.
const LENGTHS: [usize; 2] = [100, 600 << 10];

fn services() -> StoreServices {
    StoreServices {
        bucket_state: Arc::new(ClusterAt(FormatLevel::V10)),
        ..StoreServices::fixture()
    }
}

async fn with_previous_version() -> Cluster {
    let mut cluster = Cluster::new(2, 2);
    cluster.restart(services());
    put(&cluster.store, "k", b"previous").await;
    quiesce().await;
    cluster
}

/// Overwrites the key on all drives but the `missed` ones, and kills the leaseholder before it
/// sends a commit mark. Returns whether the write was acknowledged.
async fn overwrite(cluster: &mut Cluster, len: usize, missed: &[usize]) -> bool {
    let drives = cluster.fixture.drives.clone();
    let missed = || missed.iter().map(|number| &drives[*number]);
    missed().for_each(|drive| drive.inject_fault(Fault::LateCommits));
    let bytes = content(len, 1);
    let write = timeout(Duration::from_millis(50), put(&cluster.store, "k", &bytes));
    let is_acknowledged = write.await.is_ok();
    cluster.restart(services());
    // The new lease makes the drives reject the delayed commits.
    for drive in missed() {
        let fence = (cluster.store).fence_admitted_drive(Arc::new(drive.clone()), cluster.epoch());
        fence.await.unwrap();
    }
    missed().for_each(|drive| drive.clear_fault(Fault::LateCommits));
    is_acknowledged
}

async fn assert_previous_version(cluster: &Cluster) {
    assert_eq!(cluster.damage("k").await, []);
    assert_eq!(get(&cluster.store, "k").await.unwrap(), b"previous");
}

/// Counterexamples 29 and 30.
#[tokio::test(start_paused = true)]
async fn returning_source_proves_an_interrupted_write_void() {
    for len in LENGTHS {
        let mut cluster = with_previous_version().await;
        assert!(!overwrite(&mut cluster, len, &[0, 2, 3]).await);
        cluster.replace_drive(3).await;
        cluster.give_up_source("k");
        cluster.store.healer().rebuild_all().await;
        assert_eq!(cluster.damage("k").await, [DamageKind::Undecidable]);

        cluster.merge_source().await;
        assert_previous_version(&cluster).await;
        cluster.store.healer().rebuild_all().await;
        assert_eq!(run_scan(&cluster.store, HealDepth::Shards).await.lost, 0);
        for drive in &cluster.fixture.drives[1..] {
            assert_eq!(headers(drive, "k").await.len(), 1);
        }
    }
}

#[test]
#[should_panic(expected = "left: [Lost]")]
fn copy_before_the_merge_is_caught() {
    quorum::disable_rule(ProtocolRule::PresumeAfterMerge);
    returning_source_proves_an_interrupted_write_void();
}

#[test]
#[should_panic(expected = "left: [Undecidable]")]
fn ignoring_a_proof_of_absence_is_caught() {
    quorum::disable_rule(ProtocolRule::AbsenceProofsCount);
    drive_that_was_admitted_before_a_write_proves_it_void();
}

/// Counterexample 29.
#[tokio::test(start_paused = true)]
async fn drive_that_was_admitted_before_a_write_proves_it_void() {
    for len in LENGTHS {
        let mut cluster = with_previous_version().await;
        cluster.replace_drive(3).await;
        cluster.restart(services());
        assert!(!overwrite(&mut cluster, len, &[0, 2, 3]).await);
        cluster.fixture.drives[0].inject_fault(Fault::Offline);
        assert_previous_version(&cluster).await;
    }
}

/// Counterexample 31.
#[tokio::test(start_paused = true)]
async fn void_write_is_discarded_before_a_second_drive_fails() {
    for len in LENGTHS {
        let mut cluster = with_previous_version().await;
        assert!(!overwrite(&mut cluster, len, &[0, 2, 3]).await);
        cluster.fixture.drives[3].inject_fault(Fault::Offline);
        run_scan(&cluster.store, HealDepth::Records).await;
        cluster.replace_drive(0).await;
        assert_previous_version(&cluster).await;
    }
}

#[test]
#[should_panic(expected = "left: [Undecidable]")]
fn keeping_a_refuted_write_is_caught() {
    quorum::disable_rule(ProtocolRule::DiscardRefutedRecords);
    void_write_is_discarded_before_a_second_drive_fails();
}

/// The drives cannot tell these two histories apart, so neither is rolled back.
#[tokio::test(start_paused = true)]
async fn write_that_two_destroyed_drives_may_have_had_is_reported_as_lost() {
    for missed in [&[2][..], &[0, 2, 3]] {
        let mut cluster = with_previous_version().await;
        let is_acknowledged = overwrite(&mut cluster, 100, missed).await;
        assert_eq!(is_acknowledged, missed.len() == 1);
        cluster.replace_drive(3).await;
        cluster.give_up_source("k");
        cluster.store.healer().rebuild_all().await;
        let is_target = |(at, _): &(layout::RowRef, bool)| at.position == 0;
        let rebuilt = cluster.store.mover().rebuilt_positions();
        assert!(!rebuilt.iter().any(is_target), "it would deny the write");

        cluster.change(LayoutChange::Remove {
            drives: [DriveNumber::new(0)].into(),
            are_destroyed: true,
        });
        cluster.store.healer().rebuild_all().await;
        assert!((cluster.store.mover().rebuilt_positions().iter()).any(is_target));
        assert_eq!(cluster.damage("k").await, [DamageKind::Lost]);
        get(&cluster.store, "k").await.unwrap_err();
    }
}

#[tokio::test(start_paused = true)]
async fn source_that_has_lost_data_proves_nothing() {
    let mut cluster = with_previous_version().await;
    assert!(overwrite(&mut cluster, 100, &[2]).await);
    cluster.replace_drive(3).await;
    cluster.give_up_source("k");
    cluster.replace_drive(0).await;
    cluster.merge_source().await;
    cluster.store.healer().rebuild_all().await;
    assert_eq!(cluster.damage("k").await, [DamageKind::Lost]);
}
