//! Tests of replaced nodes, and of nodes whose drives are missing or outdated.

use drive::{Fault, MemoryDrive};
use tokio::time::{sleep, timeout};

use crate::TIMEOUT;
use crate::net::{Cluster, create};

async fn assert_all_have(cluster: &Cluster, nodes: &[u64], bucket: &str) {
    for node in nodes {
        let handle = cluster.node(*node);
        handle.wait_ready(TIMEOUT).await.unwrap();
        assert!(handle.view().buckets.contains_key(bucket), "node {node}");
    }
}

#[tokio::test(start_paused = true)]
async fn replaced_machine_cannot_elect_a_node_that_missed_entries() {
    let mut cluster = Cluster::bootstrap(3).await;
    cluster.crash(3).await;
    let old_drives = cluster.swap_drives(3, vec![MemoryDrive::at(0)]);
    cluster.start(3).await;
    cluster.node(3).wait_ready(TIMEOUT).await.unwrap();
    cluster.crash(2).await;
    cluster.node(1).propose(create("kept")).await.unwrap();
    cluster.crash(1).await;
    cluster.crash(3).await;

    cluster.swap_drives(3, old_drives);
    cluster.start(2).await;
    cluster.start(3).await;
    assert!(cluster.node(2).propose(create("never")).await.is_err());
    cluster.start(1).await;
    assert_all_have(&cluster, &[1, 2, 3], "kept").await;
}

#[tokio::test(start_paused = true)]
async fn every_node_can_be_replaced_as_soon_as_the_previous_one_is_ready() {
    let cluster = Cluster::bootstrap(3).await;
    cluster.node(1).propose(create("kept")).await.unwrap();
    for node in [1, 2, 3, 1, 3, 2] {
        cluster.crash(node).await;
        cluster.wipe(node);
        cluster.start(node).await;
        assert_all_have(&cluster, &[node], "kept").await;
    }
}

#[tokio::test(start_paused = true)]
async fn recovery_is_advised_for_lost_records_but_not_for_silent_nodes() {
    let cluster = Cluster::bootstrap(3).await;
    for node in [2, 3] {
        cluster.crash(node).await;
        cluster.wipe(node);
    }
    cluster.start(2).await;
    assert!(!cluster.node(1).needs_recovery().await);
    cluster.start(3).await;
    assert!(cluster.node(1).needs_recovery().await);
}

#[tokio::test(start_paused = true)]
async fn nodes_keep_their_votes_with_one_of_two_drives() {
    let cluster = Cluster::new(3).with_state_directories(2).start_all().await;
    for node in 1..=3 {
        cluster.memory_drives(node)[0].inject_fault(Fault::Offline);
    }
    cluster.node(1).propose(create("kept")).await.unwrap();
    for node in 1..=3 {
        cluster.crash(node).await;
        cluster.start(node).await;
    }
    cluster.crash(1).await;
    assert_all_have(&cluster, &[2, 3], "kept").await;
}

#[tokio::test(start_paused = true)]
async fn node_does_not_vote_with_the_drive_that_missed_entries() {
    for loses_position in [false, true] {
        restart_on_outdated_drive(loses_position).await;
    }
}

#[tokio::test(start_paused = true)]
async fn one_of_two_drives_suffices_once_the_position_is_recorded() {
    let cluster = Cluster::new(2).with_state_directories(2).start_all().await;
    cluster.node(1).propose(create("first")).await.unwrap();
    *cluster.positions[&2].is_read_only.lock() = true;
    cluster.memory_drives(2)[0].inject_fault(Fault::Offline);
    assert!(cluster.node(1).propose(create("early")).await.is_err());
    *cluster.positions[&2].is_read_only.lock() = false;
    sleep(TIMEOUT).await;
    cluster.node(1).propose(create("kept")).await.unwrap();
    cluster.crash(1).await;
    cluster.crash(2).await;
    let recovered =
        cluster_state::LocalRaftState::read(cluster.drives(2), &cluster.ciphers[&2]).await;
    assert!(recovered.unwrap().state().buckets.contains_key("kept"));
}

async fn restart_on_outdated_drive(loses_position: bool) {
    let cluster = Cluster::new(3).with_state_directories(2).start_all().await;
    let [outdated, current] = cluster.memory_drives(3) else {
        panic!("two drives");
    };
    cluster.crash(2).await;
    outdated.inject_fault(Fault::Offline);
    cluster.node(1).propose(create("kept")).await.unwrap();
    cluster.crash(1).await;
    cluster.crash(3).await;
    outdated.clear_fault(Fault::Offline);
    current.inject_fault(Fault::Offline);
    if loses_position {
        *cluster.positions[&3].position.lock() = cluster_state::RaftPosition::default();
    }

    cluster.start(2).await;
    assert!(timeout(TIMEOUT, cluster.start(3)).await.is_err());
    cluster.start(1).await;
    cluster.start(3).await;
    assert_all_have(&cluster, &[1, 2, 3], "kept").await;
}

#[tokio::test(start_paused = true)]
async fn nodes_without_their_mounts_neither_bootstrap_nor_reject_the_real_drives_later() {
    let mut cluster = Cluster::new(3).with_state_directories(1).start_all().await;
    cluster.node(1).propose(create("kept")).await.unwrap();
    for node in 1..=3 {
        cluster.crash(node).await;
    }
    let real = [1, 2].map(|node| (node, cluster.swap_drives(node, vec![MemoryDrive::at(0)])));
    cluster.start(1).await;
    cluster.start(2).await;
    assert!(cluster.node(1).wait_ready(TIMEOUT).await.is_err());
    for (node, drives) in real {
        cluster.crash(node).await;
        cluster.swap_drives(node, drives);
        timeout(TIMEOUT, cluster.start(node)).await.unwrap();
    }
    assert_all_have(&cluster, &[1, 2], "kept").await;
}

#[tokio::test(start_paused = true)]
async fn either_of_two_nodes_serves_the_last_change_alone() {
    for (survivor, other) in [(1, 2), (2, 1)] {
        let cluster = Cluster::bootstrap(2).await;
        let root = cluster_state::Credential::random().unwrap();
        for node in [1, 2] {
            cluster.node(node).present_root(root.clone()).await.unwrap();
        }
        cluster.node(other).propose(create("kept")).await.unwrap();
        cluster.crash(1).await;
        cluster.crash(2).await;
        cluster.start(survivor).await;
        let handle = cluster.node(survivor);
        assert!(handle.try_read_only().await);
        assert_all_have(&cluster, &[survivor], "kept").await;
        assert!(handle.propose(create("never")).await.is_err());
        cluster.start(other).await;
        sleep(TIMEOUT).await;
        assert!(handle.is_read_only_over().await);
    }
}
