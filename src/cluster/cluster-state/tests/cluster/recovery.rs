//! Tests of forced recovery, and of how nodes of the old generation rejoin.

use std::time::Duration;

use cluster_state::{Command, LeaseGrant, RecoveryCheckError};
use tokio::time::{sleep, timeout};
use types::{NodeId, Slot};

use crate::TIMEOUT;
use crate::net::{Cluster, create};

/// Waits until `nodes` are voters in `generation`, and creates a bucket through each.
async fn wait_joined(cluster: &Cluster, nodes: &[u64], generation: u16, bucket: &str) {
    for node in nodes {
        let handle = cluster.node(*node);
        let joined = async {
            while handle.view().generation != generation
                || !handle.voters().contains(&NodeId::new(*node))
            {
                sleep(Duration::from_millis(20)).await;
            }
        };
        let joined = timeout(TIMEOUT, joined).await;
        assert!(
            joined.is_ok(),
            "node {node} did not join; its state is {:?}",
            handle.view()
        );
        handle.wait_ready(TIMEOUT).await.unwrap();
        let result = handle.propose(create(&format!("{bucket}-{node}"))).await;
        assert_eq!(result.unwrap().generation(), generation, "node {node}");
    }
}

#[tokio::test]
async fn recovery_is_rejected_with_quorum_or_more_recent_peer() {
    let cluster = Cluster::bootstrap(4).await;
    cluster.crash(1).await;
    let result = cluster.node(2).propose(create("late")).await;
    result.unwrap();
    assert_eq!(
        cluster.recover(1).await,
        Err(RecoveryCheckError::QuorumAvailable)
    );
    cluster.crash(2).await;
    // Node 1 and the two running nodes still form a majority.
    assert_eq!(
        cluster.recover(1).await,
        Err(RecoveryCheckError::QuorumAvailable)
    );
    cluster.crash(3).await;
    assert_eq!(
        cluster.recover(1).await,
        Err(RecoveryCheckError::PeerAhead(NodeId::new(4)))
    );
    // The rejected attempts must not have changed anything.
    for node in [1, 2, 3] {
        cluster.start(node).await;
    }
    cluster.node(1).wait_ready(TIMEOUT).await.unwrap();
    assert!(cluster.node(1).view().buckets.contains_key("late"));
    assert_eq!(cluster.node(1).view().generation, 0);
}

#[tokio::test]
async fn all_nodes_join_recovered_survivor() {
    let cluster = Cluster::bootstrap(4).await;
    let slots = vec![Slot::new(1), Slot::new(2)];
    let grant = LeaseGrant {
        node: NodeId::new(2),
        incarnation: 9,
        slots,
    };
    let grants = vec![grant];
    let lease = cluster
        .node(2)
        .propose(Command::GrantLeases { grants })
        .await;
    let last = cluster.node(1).propose(create("last")).await.unwrap();
    assert!(lease.unwrap() < last);
    // Isolate all nodes first. Otherwise the survivors could briefly elect a leader whose first
    // entry reaches only some of them.
    (1..=4).for_each(|node| cluster.isolate(node));
    for node in [1, 2, 3] {
        cluster.crash(node).await;
    }
    (1..=4).for_each(|node| cluster.reconnect(node));
    // Node 4 is still running, with the same log.
    assert_eq!(cluster.recover(3).await, Ok(3));
    cluster.start(3).await;
    cluster.node(3).wait_ready(TIMEOUT).await.unwrap();
    let view = cluster.node(3).view();
    assert!(
        view.buckets.contains_key("last"),
        "the last change must survive"
    );
    assert!(view.leases.is_empty(), "leases must be cleared");
    // A running node joins without a restart.
    wait_joined(&cluster, &[3, 4], 3, "survivor").await;

    // The lost nodes return while the nodes of the new generation are offline.
    cluster.crash(3).await;
    cluster.crash(4).await;
    cluster.start(1).await;
    cluster.start(2).await;
    let early = cluster.node(1).wait_ready(Duration::from_secs(3)).await;
    assert!(early.is_err(), "two of four nodes are not a quorum");
    let old = cluster.node(1);
    assert!(!old.is_superseded().await, "no recovered node is reachable");
    cluster.start(4).await;
    assert!(old.is_superseded().await || old.view().generation == 3);
    assert!(!cluster.node(4).is_superseded().await);
    let result = timeout(Duration::from_secs(3), old.propose(create("old"))).await;
    assert!(
        !matches!(result, Ok(Ok(_))),
        "node 4 must not vote in the old generation"
    );
    cluster.start(3).await;
    wait_joined(&cluster, &[1, 2, 3, 4], 3, "all").await;
    for node in 1..=4 {
        let handle = cluster.node(node);
        handle.barrier().await.unwrap();
        assert_eq!(handle.view(), cluster.node(3).view(), "node {node}");
    }
    // Log compaction must work in the new generation.
    cluster.create_buckets(3, 1_100).await;
    cluster.crash(3).await;
    cluster.start(3).await;
    cluster.node(3).wait_ready(TIMEOUT).await.unwrap();
    assert_eq!(cluster.node(3).view(), cluster.node(1).view());
    let created = cluster.node(1).view().buckets["all-1"].created_epoch();
    assert!(created.as_u64() > last.as_u64(), "epochs must increase");
}

#[tokio::test]
async fn empty_nodes_that_saw_survivor_do_not_bootstrap_while_it_is_stopped() {
    let cluster = Cluster::bootstrap(3).await;
    let leader = cluster.leader().await;
    let [other, survivor] = cluster.nodes_except(&[leader])[..] else {
        panic!("three nodes");
    };
    let result = cluster.node(survivor).propose(create("old")).await;
    result.unwrap();
    for node in [leader, other] {
        cluster.crash(node).await;
        cluster.wipe(node);
    }
    for node in [leader, other] {
        cluster.start(node).await;
    }
    sleep(Duration::from_secs(2)).await;
    for node in 1..=3 {
        cluster.crash(node).await;
    }
    assert_eq!(
        cluster.recover(other).await,
        Err(RecoveryCheckError::NoLocalState)
    );
    for node in [leader, other] {
        cluster.start(node).await;
    }
    let ready = cluster.node(other).wait_ready(Duration::from_secs(3)).await;
    assert!(ready.is_err(), "a second Raft group was bootstrapped");
    let generation = cluster.recover(survivor).await.unwrap();
    cluster.start(survivor).await;
    wait_joined(&cluster, &[1, 2, 3], generation, "all").await;
    assert!(cluster.node(other).view().buckets.contains_key("old"));
}

/// A partitioned majority looks like a lost one. It must not continue alongside the new generation.
#[tokio::test]
async fn partitioned_majority_discards_its_state_after_recovery() {
    let cluster = Cluster::bootstrap(3).await;
    cluster.crash(1).await;
    cluster.isolate(1);
    assert_eq!(cluster.recover(1).await, Ok(1));
    cluster.start(1).await;
    cluster.node(1).wait_ready(TIMEOUT).await.unwrap();
    cluster.node(1).propose(create("new")).await.unwrap();
    cluster.node(2).propose(create("given-up")).await.unwrap();
    cluster.reconnect(1);
    wait_joined(&cluster, &[1, 2, 3], 1, "all").await;
    for node in 1..=3 {
        let view = cluster.node(node).view();
        let has_bucket = |name: &str| view.buckets.contains_key(name);
        assert!(has_bucket("new") && !has_bucket("given-up"), "node {node}");
    }
}

/// When two nodes recover independently, the higher generation wins.
#[tokio::test]
async fn concurrent_recoveries_converge() {
    let cluster = Cluster::bootstrap(3).await;
    for node in 1..=3 {
        cluster.crash(node).await;
    }
    assert_eq!(cluster.recover(1).await, Ok(1));
    assert_eq!(cluster.recover(2).await, Ok(2));
    for node in [1, 2, 3] {
        cluster.start(node).await;
    }
    wait_joined(&cluster, &[1, 2, 3], 2, "all").await;
}

/// If the group stayed in joint consensus, it would depend on node 1 permanently.
#[tokio::test]
async fn interrupted_voter_change_is_completed() {
    let cluster = Cluster::bootstrap(3).await;
    cluster.node(1).propose(create("first")).await.unwrap();
    for node in 1..=3 {
        cluster.crash(node).await;
    }
    let generation = cluster.recover(1).await.unwrap();
    for node in 1..=3 {
        cluster.start(node).await;
    }
    assert!(cluster.block_voter_changes(Duration::from_secs(9)).await > 0);
    wait_joined(&cluster, &[1, 2, 3], generation, "before").await;
    sleep(Duration::from_secs(3)).await;
    cluster.crash(1).await;
    wait_joined(&cluster, &[2, 3], generation, "after").await;
}

/// This happens when most nodes start without their mounts, and learn of the deployment from a node
/// that has not opened its cluster state yet.
#[tokio::test]
async fn empty_nodes_of_existing_deployment_do_not_bootstrap() {
    let mut cluster = Cluster::bootstrap(3).await;
    for node in 1..=3 {
        cluster.crash(node).await;
    }
    cluster.was_bootstrapped = true;
    for node in [1, 2] {
        cluster.wipe(node);
        cluster.start(node).await;
    }
    let ready = cluster.node(1).wait_ready(Duration::from_secs(3)).await;
    assert!(ready.is_err());
}
