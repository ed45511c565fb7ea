//! Tests of durability and restore on a single node with in-memory drives.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use auth::Owner;
use cluster_state::{
    Backup, ClusterSecret, ClusterState, ClusterStateConfig, Command, CommandError, Error,
    LocalRaftState, ProposeError, StateCipher,
};
use drive::{Drive, Fault, MemoryDrive};
use tokio::time::timeout;
use types::{Epoch, NodeId};

fn new_drives(count: u8) -> Vec<Arc<MemoryDrive>> {
    let drive = |drive_index| Arc::new(MemoryDrive::at(drive_index));
    (0..count).map(drive).collect()
}

async fn open(
    drives: &[Arc<MemoryDrive>],
    secret: &ClusterSecret,
) -> Result<Arc<ClusterState>, Error> {
    let dyn_drives = drives
        .iter()
        .map(|drive| Arc::clone(drive) as Arc<dyn Drive>)
        .collect();
    let handle = ClusterState::open(ClusterStateConfig::single_node(
        dyn_drives,
        secret.clone(),
        NodeId::new(1),
    ))
    .await?;
    handle.wait_ready(Duration::from_secs(10)).await?;
    Ok(handle)
}

fn create(name: &str) -> Command {
    Command::CreateBucket {
        name: name.into(),
        id: 1,
        created_ms: 1,
        object_lock: false,
    }
}

#[tokio::test]
async fn committed_changes_survive_power_loss() {
    let drives = new_drives(4);
    let secret = ClusterSecret::generate().unwrap();
    let handle = open(&drives, &secret).await.unwrap();
    for number in 0..20 {
        handle
            .propose(create(&format!("bucket-{number}")))
            .await
            .unwrap();
        assert!(
            handle
                .view()
                .buckets
                .contains_key(&format!("bucket-{number}"))
        );
    }
    let again = handle.propose(create("bucket-3")).await;
    assert_eq!(
        again,
        Err(ProposeError::Rejected(CommandError::BucketExists))
    );
    let before = handle.view();
    handle.close().await;
    drives.iter().for_each(|drive| drive.crash());
    let handle = open(&drives, &secret).await.unwrap();
    assert_eq!(handle.view(), before);
    let later = handle.propose(create("later")).await.unwrap();
    assert!(
        before
            .buckets
            .values()
            .all(|bucket| bucket.created_epoch() < later)
    );
}

#[tokio::test]
async fn oversized_command_is_rejected_before_append() {
    let drives = new_drives(3);
    let secret = ClusterSecret::generate().unwrap();
    let handle = open(&drives, &secret).await.unwrap();
    let long = handle.propose(create(&"x".repeat(4 << 20))).await;
    assert!(matches!(
        long,
        Err(ProposeError::Rejected(CommandError::Full))
    ));
    handle.propose(create("short")).await.unwrap();
}

#[tokio::test]
async fn state_survives_log_compaction() {
    let drives = new_drives(3);
    let secret = ClusterSecret::generate().unwrap();
    let handle = open(&drives, &secret).await.unwrap();
    for number in 0..1_200 {
        handle
            .propose(create(&format!("bucket-{number}")))
            .await
            .unwrap();
    }
    let before = handle.view();
    handle.close().await;
    let handle = open(&drives, &secret).await.unwrap();
    assert_eq!(handle.view(), before);
}

#[tokio::test]
async fn minority_of_drives_can_be_lost_and_is_repaired() {
    let drives = new_drives(4);
    let secret = ClusterSecret::generate().unwrap();
    let handle = open(&drives, &secret).await.unwrap();
    handle.propose(create("one")).await.unwrap();
    drives[3].inject_fault(Fault::Offline);
    handle.propose(create("two")).await.unwrap();
    handle.close().await;
    drives[3].clear_fault(Fault::Offline);
    drives[0].wipe();
    let handle = open(&drives, &secret).await.unwrap();
    assert_eq!(handle.view().buckets.len(), 2);
    handle.close().await;
    // The wiped and the stale drive were repaired, so another drive can fail now.
    drives[1].wipe();
    let handle = open(&drives, &secret).await.unwrap();
    assert_eq!(handle.view().buckets.len(), 2);
}

#[tokio::test]
async fn hung_drive_does_not_block_changes() {
    let drives = new_drives(4);
    let secret = ClusterSecret::generate().unwrap();
    let handle = open(&drives, &secret).await.unwrap();
    drives[1].inject_fault(Fault::Stall);
    for name in ["one", "two"] {
        let result = timeout(Duration::from_secs(5), handle.propose(create(name)));
        result.await.unwrap().unwrap();
    }
    handle.close().await;
    drives[1].clear_fault(Fault::Stall);
    // The stalled drive has caught up, so another drive can fail now.
    drives[0].wipe();
    let handle = open(&drives, &secret).await.unwrap();
    assert_eq!(handle.view().buckets.len(), 2);
}

/// A brief drive outage must not stop Raft, and waiting for drives must not block shutdown.
#[tokio::test]
async fn change_waits_for_offline_drives() {
    let drives = new_drives(4);
    let secret = ClusterSecret::generate().unwrap();
    let handle = open(&drives, &secret).await.unwrap();
    let offline = |offline: bool| {
        for drive in &drives[..3] {
            if offline {
                drive.inject_fault(Fault::Offline);
            } else {
                drive.clear_fault(Fault::Offline);
            }
        }
    };
    offline(true);
    let change = create("waits");
    let mut change = Box::pin(handle.propose(change));
    let early = timeout(Duration::from_millis(300), &mut change).await;
    assert!(early.is_err(), "{early:?}");
    offline(false);
    timeout(Duration::from_secs(10), change)
        .await
        .unwrap()
        .unwrap();
    offline(true);
    let never = timeout(Duration::from_millis(300), handle.propose(create("never"))).await;
    assert!(never.is_err(), "{never:?}");
    let closed = timeout(Duration::from_secs(10), handle.close()).await;
    assert!(closed.is_ok(), "shutdown timed out");
    offline(false);
    let handle = open(&drives, &secret).await.unwrap();
    assert!(handle.view().buckets.contains_key("waits"));
}

#[tokio::test]
async fn open_fails_without_drive_majority_or_with_wrong_secret() {
    let drives = new_drives(4);
    let secret = ClusterSecret::generate().unwrap();
    let handle = open(&drives, &secret).await.unwrap();
    handle.propose(create("one")).await.unwrap();
    handle.close().await;
    drives[0].inject_fault(Fault::Offline);
    drives[1].inject_fault(Fault::Offline);
    assert!(matches!(
        open(&drives, &secret).await,
        Err(Error::TooFewDrives)
    ));
    drives[0].clear_fault(Fault::Offline);
    drives[1].clear_fault(Fault::Offline);
    let other = ClusterSecret::generate().unwrap();
    assert!(matches!(
        open(&drives, &other).await,
        Err(Error::WrongSecret)
    ));
    assert_eq!(
        open(&drives, &secret).await.unwrap().view().buckets.len(),
        1
    );
}

/// Two replaced drives and a stale one are a majority, but lack an acknowledged change.
#[tokio::test]
async fn rebuilding_drives_do_not_count_toward_read_quorum() {
    let drives = new_drives(4);
    let secret = ClusterSecret::generate().unwrap();
    let handle = open(&drives, &secret).await.unwrap();
    drives[3].inject_fault(Fault::Offline);
    handle.propose(create("bucket")).await.unwrap();
    let before = handle.view();
    handle.close().await;
    drives[3].clear_fault(Fault::Offline);
    for drive_index in [0, 1] {
        drives[drive_index].wipe();
        drives[drive_index].inject_fault(Fault::Rebuilding);
    }
    drives[2].inject_fault(Fault::Offline);
    let result = open(&drives, &secret).await;
    assert!(
        matches!(result, Err(Error::TooFewDrives)),
        "the only intact drive online lacks the change"
    );
    drives[2].clear_fault(Fault::Offline);
    let handle = open(&drives, &secret).await.unwrap();
    assert_eq!(handle.view(), before);
}

fn as_dyn_drives(drives: &[Arc<MemoryDrive>]) -> Vec<Arc<dyn Drive>> {
    drives.iter().map(|drive| Arc::clone(drive) as _).collect()
}

#[tokio::test]
async fn backup_is_restored_over_unreadable_state() {
    let drives = new_drives(4);
    let secret = ClusterSecret::generate().unwrap();
    let handle = open(&drives, &secret).await.unwrap();
    let grant = Command::GrantAllSlots {
        node: NodeId::new(1),
        incarnation: 7,
    };
    handle.propose(grant).await.unwrap();
    let first = handle.propose(create("first")).await.unwrap();
    let file = handle.back_up().await.unwrap();
    let lost = handle.propose(create("lost")).await.unwrap();
    handle.close().await;
    let (_, backup) = Backup::parse(&file)
        .unwrap()
        .decrypt(&StateCipher::new(&secret))
        .unwrap();
    let mut used = 0;
    for round in 1..=3 {
        // Replace the records with ones encrypted under an unknown secret.
        let unknown = ClusterSecret::generate().unwrap();
        let other = LocalRaftState::clear(as_dyn_drives(&drives), &unknown.into())
            .await
            .unwrap();
        other
            .force_new_cluster(NodeId::new(1), backup.clone(), 0)
            .await
            .unwrap();
        let result = LocalRaftState::read(as_dyn_drives(&drives), &StateCipher::new(&secret)).await;
        assert!(matches!(result, Err(Error::WrongSecret)));

        let local = LocalRaftState::clear(as_dyn_drives(&drives), &StateCipher::new(&secret))
            .await
            .unwrap();
        let state = backup.clone().merge_for_restore(&local.state());
        let generation = local
            .force_new_cluster(NodeId::new(1), state, used)
            .await
            .unwrap();
        assert!(generation > used, "round {round}");
        used = generation;
        drives.iter().for_each(|drive| drive.crash());
        let handle = open(&drives, &secret).await.unwrap();
        let view = handle.view();
        assert_eq!(
            view.buckets["first"].created_epoch().as_u64(),
            first.as_u64()
        );
        assert_eq!((view.buckets.len(), view.leases.len()), (1, 0));
        let again = handle.propose(create("lost")).await.unwrap();
        assert_eq!(again.generation(), generation);
        assert!(again > lost, "a recreated bucket must get a new ID");
        handle.close().await;
    }
}

#[tokio::test]
async fn restore_keeps_buckets_created_after_backup() {
    let drives = new_drives(4);
    let secret = ClusterSecret::generate().unwrap();
    let handle = open(&drives, &secret).await.unwrap();
    handle.propose(create("first")).await.unwrap();
    let file = handle.back_up().await.unwrap();
    let since = handle.propose(create("since")).await.unwrap();
    handle.close().await;
    let (_, backup) = Backup::parse(&file)
        .unwrap()
        .decrypt(&StateCipher::new(&secret))
        .unwrap();
    let local = LocalRaftState::read(as_dyn_drives(&drives), &StateCipher::new(&secret))
        .await
        .unwrap();
    let state = backup.merge_for_restore(&local.state());
    local
        .force_new_cluster(NodeId::new(1), state, 0)
        .await
        .unwrap();
    let handle = open(&drives, &secret).await.unwrap();
    let view = handle.view();
    assert_eq!(
        view.buckets["since"].created_epoch().as_u64(),
        since.as_u64()
    );
    assert!(view.buckets.contains_key("first") && view.generation == 1);
    // Sessions revoked after the backup must stay revoked.
    let restore_epoch = Epoch::new(view.generation, 0);
    for owner in [
        Owner::Root,
        Owner::Federated("openid=ann".to_owned(), BTreeSet::new()),
    ] {
        let since = view.identities.sessions_since(&owner, None);
        assert_eq!(since, Some(restore_epoch), "{owner:?}");
    }
}
