//! Clusters whose snapshots need several chunks.

use std::time::Duration;

use cluster_state::{
    ClusterState, Command, Principal, ProposeError, SNAPSHOT_INTERVAL_ENTRIES, SnapshotStats,
};
use drive::Fault;
use tokio::time::{sleep, timeout};

use crate::net::{Cluster, create};

const TIMEOUT: Duration = Duration::from_secs(120);
const POLICIES: usize = 120;

/// Adds about 2.4 MB that compress to half, and enough entries to make a snapshot due.
async fn grow(cluster: &Cluster, node: u64) {
    let small = usize::try_from(SNAPSHOT_INTERVAL_ENTRIES).unwrap() - 2 * POLICIES;
    cluster.create_buckets(node, small).await;
    let handle = cluster.node(node);
    for number in 0..POLICIES {
        let name = format!("large-{number}");
        let hash = |part| blake3::hash(format!("{name}/{part}").as_bytes()).to_string();
        let policy = Some((0..310).map(hash).collect());
        handle.propose(create(&name)).await.unwrap();
        let command = Command::SetBucketPolicy { name, policy };
        handle.propose(command).await.unwrap();
    }
}

async fn wait_until(handle: &ClusterState, is_reached: impl Fn(SnapshotStats) -> bool) {
    let reached = async {
        while !is_reached(handle.snapshot_stats()) {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TIMEOUT, reached).await.unwrap();
}

fn is_large(stats: SnapshotStats) -> bool {
    stats.bytes > 2 << 20
}

#[tokio::test(start_paused = true)]
async fn changes_commit_while_snapshots_fail_and_the_snapshot_is_retried() {
    let cluster = Cluster::new(1);
    cluster.start_single_node(1).await;
    let handle = cluster.node(1);
    let drives = cluster.memory_drives(1);
    handle.wait_ready(TIMEOUT).await.unwrap();
    drives
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Full));
    grow(&cluster, 1).await;
    wait_until(&handle, |stats| stats.failures == 2).await;
    handle.propose(create("meanwhile")).await.unwrap();
    assert!(!handle.lacks_drives() && !handle.is_stalled());
    drives
        .iter()
        .for_each(|drive| drive.clear_fault(Fault::Full));
    wait_until(&handle, is_large).await;
    assert_eq!(handle.snapshot_stats().log_entries, 0);

    cluster.crash(1).await;
    cluster.start_single_node(1).await;
    cluster.node(1).wait_ready(TIMEOUT).await.unwrap();
    assert!(is_large(cluster.node(1).snapshot_stats()));
    assert!(cluster.node(1).view() == handle.view());
}

#[tokio::test(start_paused = true)]
async fn tenants_cannot_grow_the_log_without_bound_while_snapshots_fail() {
    let cluster = Cluster::new(1);
    cluster.start_single_node(1).await;
    let handle = cluster.node(1);
    let drives = cluster.memory_drives(1);
    handle.wait_ready(TIMEOUT).await.unwrap();
    drives
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Full));
    grow(&cluster, 1).await;
    wait_until(&handle, |stats| stats.failures > 0).await;
    let is_logged = async |command| {
        let result = handle.propose_as(Principal::Tenant("eve".to_owned()), command);
        !matches!(result.await, Err(ProposeError::Unavailable(_)))
    };
    // There is no such bucket, but refused commands are logged too.
    let name = "x".repeat(1 << 17);
    let id = handle.view().buckets["large-0"].id();
    for policy in [Some(String::new()), None] {
        let name = name.clone();
        let command = Command::SetBucketPolicy { name, policy }.for_bucket("large-0", id);
        for count in 0..9 {
            assert_eq!(is_logged(command.clone()).await, count < 8);
        }
    }
    handle.propose(create("by-root")).await.unwrap();
    drives
        .iter()
        .for_each(|drive| drive.clear_fault(Fault::Full));
    wait_until(&handle, is_large).await;
    assert!(is_logged(create("by-tenant")).await);
}

/// The transfer and the installation each outlast the election timeout.
#[tokio::test(start_paused = true)]
async fn a_voter_installs_a_slow_snapshot_without_an_election() {
    let cluster = Cluster::bootstrap(3).await;
    let leader = cluster.leader().await;
    let lagging = cluster.nodes_except(&[leader])[0];
    cluster.crash(lagging).await;
    grow(&cluster, leader).await;
    wait_until(&cluster.node(leader), is_large).await;

    cluster.delay_snapshot_chunks(Duration::from_millis(1100));
    let drives = cluster.memory_drives(lagging);
    drives
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Full));
    let elections = cluster.vote_requests();
    cluster.start(lagging).await;
    let handle = cluster.node(lagging);
    wait_until(&handle, |stats| stats.failures == 3).await;
    drives
        .iter()
        .for_each(|drive| drive.clear_fault(Fault::Full));
    wait_until(&handle, is_large).await;
    handle.wait_ready(TIMEOUT).await.unwrap();
    sleep(Duration::from_secs(3)).await;
    assert_eq!(cluster.vote_requests(), elections);
    assert!(handle.view() == cluster.node(leader).view());

    // The election timer runs again: only this node will hold the last entry.
    let other = cluster.nodes_except(&[leader, lagging])[0];
    cluster.crash(other).await;
    handle.propose(create("last")).await.unwrap();
    cluster.crash(leader).await;
    // Without a majority of its drives, a node downloads the snapshot of a peer.
    cluster.wipe(leader);
    let drives = &cluster.memory_drives(leader)[..2];
    drives
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    for node in [other, leader] {
        cluster.start(node).await;
    }
    cluster.node(leader).wait_ready(TIMEOUT).await.unwrap();
    assert!(cluster.node(leader).is_detached());
    assert!(cluster.node(leader).view() == handle.view());
}
