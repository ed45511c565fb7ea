//! Tests of multi-node Raft groups, with in-memory drives and network.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "cluster/installations.rs"]
mod installations;
#[path = "cluster/net.rs"]
mod net;
#[path = "cluster/recovery.rs"]
mod recovery;
#[path = "cluster/secret_rotation.rs"]
mod secret_rotation;
#[path = "cluster/snapshots.rs"]
mod snapshots;

use std::sync::Arc;
use std::time::Duration;

use cluster_state::{
    ClusterSecret, ClusterState, ClusterStateConfig, Command, CommandError, Credential, LeaseGrant,
    PositionedDrive, ProposeError,
};
use drive::{Fault, MemoryDrive};
use futures_util::future::join_all;
use net::{Cluster, create};
use tokio::time::{Instant, sleep, timeout};
use types::{DriveNumber, NodeId, Slot};

const TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test]
async fn change_through_any_node_is_visible_on_all() {
    let cluster = Cluster::bootstrap(3).await;
    let mut last = 0;
    for round in 0..5 {
        for node in 1..=3 {
            let name = format!("bucket-{round}-{node}");
            let epoch = cluster.node(node).propose(create(&name)).await.unwrap();
            assert!(epoch.as_u64() > last, "epochs must increase");
            last = epoch.as_u64();
            for other in 1..=3 {
                let view = cluster.node(other).view();
                assert_eq!(
                    view.buckets[&name].created_epoch().as_u64(),
                    last,
                    "node {other}"
                );
            }
        }
    }
    let leaders = (1..=3).filter(|node| cluster.node(*node).is_leader());
    assert_eq!(leaders.count(), 1);
}

#[tokio::test]
async fn only_one_concurrent_bucket_creation_succeeds() {
    let cluster = Cluster::bootstrap(5).await;
    for round in 0..10 {
        let name = format!("bucket-{round}");
        let proposals = (1..=5).map(|node| {
            let handle = cluster.node(node);
            let name = name.clone();
            async move { handle.propose(create(&name)).await }
        });
        let responses = join_all(proposals).await;
        let created = responses.iter().filter(|response| response.is_ok()).count();
        let already_exists = Err(ProposeError::Rejected(CommandError::BucketExists));
        let rejected = responses
            .iter()
            .filter(|response| **response == already_exists)
            .count();
        assert_eq!((created, rejected), (1, 4), "{responses:?}");
    }
}

/// Without deduplication, the retry would fail because the first attempt created the bucket.
#[tokio::test]
async fn proposal_applies_once_when_responses_are_lost() {
    let cluster = Cluster::bootstrap(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.nodes_except(&[leader])[0];
    cluster.drop_responses_to(follower, 2);
    for number in 0..5 {
        let name = format!("bucket-{number}");
        let result = cluster.node(follower).propose(create(&name)).await;
        assert!(result.is_ok(), "{result:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn isolated_leader_is_replaced_and_catches_up() {
    let cluster = Cluster::bootstrap(3).await;
    cluster.node(1).propose(create("before")).await.unwrap();
    let old = cluster.leader().await;
    let others = cluster.nodes_except(&[old]);
    let isolated_at = Instant::now();
    cluster.isolate(old);
    let pending = cluster.node(old);
    let pending = tokio::spawn(async move { pending.propose(create("cut-off")).await });
    let result = cluster.node(others[0]).propose(create("after")).await;
    let elapsed = isolated_at.elapsed();
    result.unwrap();
    assert!(elapsed < Duration::from_secs(3), "took {elapsed:?}");
    assert!(
        !cluster.node(old).is_leader(),
        "the leader lease must have expired"
    );
    assert!(cluster.node(old).barrier().await.is_err());
    assert!(!cluster.node(old).view().buckets.contains_key("after"));

    cluster.reconnect(old);
    cluster.node(old).wait_ready(TIMEOUT).await.unwrap();
    assert!(cluster.node(old).view().buckets.contains_key("after"));
    // The proposal was retried until it reached the new leader.
    pending.await.unwrap().unwrap();
    for node in 1..=3 {
        let handle = cluster.node(node);
        handle.barrier().await.unwrap();
        assert_eq!(handle.view().buckets.len(), 3, "node {node}");
    }
}

/// Proposes a change through every node, and checks that `node` sees each.
async fn assert_participates(cluster: &Cluster, node: u64) {
    let handle = cluster.node(node);
    for through in cluster.nodes_except(&[]) {
        let name = format!("through-{through}");
        let result = cluster.node(through).propose(create(&name)).await;
        result.unwrap();
        handle.barrier().await.unwrap();
        assert!(handle.view().buckets.contains_key(&name));
    }
}

#[tokio::test(start_paused = true)]
async fn node_partitioned_from_leader_uses_proxy() {
    let cluster = Cluster::bootstrap(4).await;
    sleep(TIMEOUT).await;
    let leader = cluster.leader().await;
    let partitioned = cluster.nodes_except(&[leader])[0];
    cluster.cut_link(leader, partitioned);
    assert_participates(&cluster, partitioned).await;
    sleep(TIMEOUT).await;
    assert!(cluster.node(partitioned).staleness() < Duration::from_secs(3));
}

#[tokio::test(start_paused = true)]
async fn node_serves_without_drives_and_refills_replacements() {
    for leads in [true, false] {
        let cluster = Cluster::bootstrap(3).await;
        sleep(TIMEOUT).await;
        let leader = cluster.leader().await;
        let node = if leads { leader } else { leader % 3 + 1 };
        let memory_drives = cluster.memory_drives(node);
        let handle = cluster.node(node);
        memory_drives
            .iter()
            .for_each(|memory_drive| memory_drive.inject_fault(Fault::Offline));
        assert_participates(&cluster, node).await;
        assert!(!handle.is_leader());
        cluster.wipe(node);
        memory_drives
            .iter()
            .for_each(|memory_drive| memory_drive.clear_fault(Fault::Offline));
        sleep(TIMEOUT).await;
        assert_eq!(handle.repair_copies().await.unwrap().len(), 3);
        // The node can vote and has all entries, so it forms a quorum with one other node.
        let others = cluster.nodes_except(&[node]);
        cluster.crash(others[0]).await;
        cluster.crash(node).await;
        cluster.start(node).await;
        cluster.node(node).propose(create("later")).await.unwrap();
        assert_eq!(cluster.node(node).view().buckets.len(), 4);
    }
}

#[tokio::test]
async fn staleness_grows_while_node_is_isolated() {
    let cluster = Cluster::bootstrap(3).await;
    let leader = cluster.leader().await;
    let others = cluster.nodes_except(&[leader]);
    let isolated = cluster.node(others[0]);
    let second = Duration::from_secs(1);
    cluster.isolate(others[0]);
    let result = cluster.node(leader).propose(create("missed")).await;
    result.unwrap();
    sleep(3 * second).await;
    assert!(
        isolated.staleness() >= 3 * second,
        "{:?}",
        isolated.staleness()
    );
    assert!(cluster.node(leader).staleness() < 3 * second);
    cluster.reconnect(others[0]);
    let current = async {
        while isolated.staleness() > 2 * second {
            sleep(second / 100).await;
        }
    };
    timeout(TIMEOUT, current).await.unwrap();
    assert!(
        isolated.view().buckets.contains_key("missed"),
        "staleness must be reset only after catching up"
    );
}

#[tokio::test]
async fn barrier_makes_changes_of_other_nodes_visible() {
    let cluster = Cluster::bootstrap(3).await;
    let leader = cluster.leader().await;
    let others = cluster.nodes_except(&[leader]);
    for number in 0..20 {
        // With no live nodes reported, a change is acknowledged before the peers apply it.
        cluster.hide_live_nodes();
        let name = format!("bucket-{number}");
        cluster
            .node(others[0])
            .propose(create(&name))
            .await
            .unwrap();
        let barriers = (0..10).map(|_| async {
            let handle = cluster.node(others[1]);
            handle.barrier().await.unwrap();
            assert!(handle.view().buckets.contains_key(&name));
        });
        join_all(barriers).await;
    }
}

#[tokio::test]
async fn state_survives_crash_of_all_nodes() {
    let cluster = Cluster::bootstrap(3).await;
    cluster.node(2).propose(create("one")).await.unwrap();
    let slots = vec![Slot::new(1), Slot::new(2)];
    let grants = vec![LeaseGrant {
        node: NodeId::new(2),
        incarnation: 9,
        slots,
    }];
    let epoch = cluster
        .node(3)
        .propose(Command::GrantLeases { grants })
        .await;
    for node in 1..=3 {
        cluster.crash(node).await;
    }
    for node in 1..=3 {
        cluster.start(node).await;
    }
    for node in 1..=3 {
        let handle = cluster.node(node);
        handle.wait_ready(TIMEOUT).await.unwrap();
        let view = handle.view();
        assert!(view.buckets.contains_key("one"));
        assert_eq!(view.leases[2].grant_epoch, epoch.clone().unwrap());
        assert_eq!(
            (view.leases[1].node, view.leases[3].node),
            (NodeId::new(2), NodeId::NONE)
        );
    }
    cluster.node(1).propose(create("two")).await.unwrap();
}

#[tokio::test]
async fn lagging_node_catches_up_by_snapshot() {
    let cluster = Cluster::bootstrap(3).await;
    let leader = cluster.leader().await;
    let lagging = cluster.nodes_except(&[leader])[0];
    cluster.crash(lagging).await;
    cluster.create_buckets(leader, 1_300).await;
    cluster.start(lagging).await;
    let handle = cluster.node(lagging);
    handle.wait_ready(TIMEOUT).await.unwrap();
    assert_eq!(handle.view(), cluster.node(leader).view());
    // The installed snapshot must survive a restart.
    cluster.crash(lagging).await;
    cluster.start(lagging).await;
    cluster.node(lagging).wait_ready(TIMEOUT).await.unwrap();
    assert_eq!(cluster.node(lagging).view(), cluster.node(leader).view());
    cluster
        .node(lagging)
        .propose(create("later"))
        .await
        .unwrap();
}

/// The first node has already compacted its log when the others join.
#[tokio::test]
async fn single_node_expands_to_three() {
    let cluster = Cluster::new(3);
    cluster.start_single_node(1).await;
    cluster.node(1).wait_ready(TIMEOUT).await.unwrap();
    cluster.create_buckets(1, 1_300).await;
    cluster.crash(1).await;
    for node in [2, 3, 1] {
        cluster.start(node).await;
    }
    for node in 1..=3 {
        cluster.node(node).wait_ready(TIMEOUT).await.unwrap();
        assert_eq!(cluster.node(node).view().buckets.len(), 1_300);
    }
    cluster.node(3).propose(create("later")).await.unwrap();
    // The new nodes must become voters, or there would be no quorum without the first.
    let voting = async {
        while cluster.node(1).voters().len() < 3 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TIMEOUT, voting).await.unwrap();
    cluster.crash(1).await;
    cluster.node(3).propose(create("without")).await.unwrap();
}

#[tokio::test]
async fn wiped_node_catches_up_before_voting() {
    let cluster = Cluster::bootstrap(3).await;
    let leader = cluster.leader().await;
    let wiped = cluster.nodes_except(&[leader])[0];
    let behind = cluster.nodes_except(&[leader])[1];
    cluster.crash(behind).await;
    cluster.node(wiped).propose(create("kept")).await.unwrap();
    cluster.crash(wiped).await;
    cluster.wipe(wiped);
    cluster.crash(leader).await;
    // Only the leader has the entry now. The other two must not form a quorum without it.
    cluster.start(behind).await;
    cluster.start(wiped).await;
    let early = cluster
        .node(behind)
        .wait_ready(Duration::from_secs(4))
        .await;
    assert!(early.is_err());
    cluster.start(leader).await;
    for node in 1..=3 {
        cluster.node(node).wait_ready(TIMEOUT).await.unwrap();
        assert!(cluster.node(node).view().buckets.contains_key("kept"));
    }
}

#[tokio::test(start_paused = true)]
async fn wiped_node_does_not_follow_deposed_leader() {
    let cluster = Cluster::bootstrap(3).await;
    let old = cluster.leader().await;
    let wiped = cluster.nodes_except(&[old])[0];
    let other = cluster.nodes_except(&[old])[1];
    cluster.isolate(old);
    cluster.node(other).propose(create("kept")).await.unwrap();
    cluster.crash(wiped).await;
    cluster.wipe(wiped);
    cluster.reconnect(old);
    cluster.isolate(other);
    cluster.start(wiped).await;
    let stale = cluster.node(old).wait_ready(Duration::from_secs(4)).await;
    assert!(
        stale.is_err(),
        "a deposed leader and a wiped node must not form a quorum"
    );
    cluster.reconnect(other);
    for node in 1..=3 {
        cluster.node(node).wait_ready(TIMEOUT).await.unwrap();
        assert!(cluster.node(node).view().buckets.contains_key("kept"));
    }
}

#[tokio::test]
async fn majority_bootstraps_and_last_node_joins_later() {
    let cluster = Cluster::new(3);
    cluster.start(1).await;
    let alone = cluster.node(1).wait_ready(Duration::from_secs(1)).await;
    assert!(alone.is_err());
    cluster.start(3).await;
    cluster.node(1).wait_ready(TIMEOUT).await.unwrap();
    cluster.node(1).propose(create("early")).await.unwrap();
    cluster.start(2).await;
    cluster.node(2).wait_ready(TIMEOUT).await.unwrap();
    assert!(cluster.node(2).view().buckets.contains_key("early"));
}

#[tokio::test]
async fn eighth_node_is_a_learner() {
    let cluster = Cluster::bootstrap(8).await;
    assert_eq!(cluster.node(8).voters().len(), 7);
    cluster.node(8).propose(create("bucket")).await.unwrap();
    for node in 1..=8 {
        assert!(cluster.node(node).view().buckets.contains_key("bucket"));
    }
}

#[tokio::test(start_paused = true)]
async fn learners_replace_offline_voters_until_they_return() {
    let cluster = Cluster::bootstrap(9).await;
    let bootstrap = Command::Bootstrap {
        deployment: String::new(),
        drives: vec![PositionedDrive {
            number: DriveNumber::new(0),
            drive: String::new(),
        }],
        layout: Box::default(),
    };
    cluster.node(9).propose(bootstrap).await.unwrap();
    let voters = || Vec::from_iter(cluster.node(9).voters().into_iter().map(NodeId::as_u64));
    cluster.crash(1).await;
    cluster.crash(2).await;
    sleep(Duration::from_secs(30)).await;
    assert_eq!(
        voters(),
        Vec::from_iter(1..=7),
        "voters must be kept during a short outage"
    );
    sleep(Duration::from_secs(60)).await;
    assert_eq!(voters(), Vec::from_iter(3..=9));
    // Five of the first seven are gone now.
    for node in 3..=5 {
        cluster.crash(node).await;
    }
    sleep(TIMEOUT).await;
    cluster.node(9).propose(create("bucket")).await.unwrap();
    join_all((1..=5).map(|node| cluster.start(node))).await;
    sleep(TIMEOUT).await;
    assert_eq!(voters(), Vec::from_iter(1..=7));
    assert!(cluster.node(1).view().buckets.contains_key("bucket"));
}

#[tokio::test]
async fn wiped_voters_do_not_bootstrap_while_learner_has_state() {
    let cluster = Cluster::bootstrap(8).await;
    cluster.node(8).propose(create("before")).await.unwrap();
    cluster.node(8).barrier().await.unwrap();
    for node in 1..=7 {
        cluster.crash(node).await;
        cluster.wipe(node);
    }
    join_all((1..=7).map(|node| cluster.start(node))).await;
    let ready = cluster.node(1).wait_ready(Duration::from_secs(4)).await;
    assert!(ready.is_err(), "a second Raft group was bootstrapped");
}

#[tokio::test(start_paused = true)]
async fn detached_node_follows_a_compacted_log_and_never_votes() {
    let cluster = Cluster::bootstrap(3).await;
    cluster.crash(3).await;
    cluster.create_buckets(1, 1200).await;
    for memory_drive in &cluster.memory_drives(3)[..2] {
        memory_drive.inject_fault(Fault::Offline);
    }
    cluster.start(3).await;
    let detached = cluster.node(3);
    detached.wait_ready(TIMEOUT).await.unwrap();
    detached.propose(create("later")).await.unwrap();
    assert_eq!(detached.view(), cluster.node(1).view());
    assert_eq!(detached.voters().len(), 3);
    cluster.crash(2).await;
    assert!(cluster.node(1).propose(create("never")).await.is_err());
    assert!(!detached.try_read_only().await, "only one log is readable");
}

#[tokio::test(start_paused = true)]
async fn half_of_the_drives_yield_the_last_change_unless_one_was_emptied() {
    let memory_drives = [0, 1, 2, 3].map(MemoryDrive::at);
    let drives = memory_drives
        .iter()
        .map(|memory_drive| Arc::new(memory_drive.clone()) as _);
    let config = ClusterStateConfig::single_node(
        drives.collect(),
        ClusterSecret::generate().unwrap(),
        NodeId::new(1),
    );
    let handle = ClusterState::open(config.clone()).await.unwrap();
    handle.wait_ready(TIMEOUT).await.unwrap();
    let root = Credential::random().unwrap();
    handle.present_root(root).await.unwrap();
    memory_drives[0].inject_fault(Fault::Offline);
    handle.propose(create("last")).await.unwrap();
    handle.close().await;
    memory_drives[0].clear_fault(Fault::Offline);
    memory_drives[2..]
        .iter()
        .for_each(|memory_drive| memory_drive.inject_fault(Fault::Offline));
    let read_only = ClusterState::open_detached(config.clone()).await.unwrap();
    assert_eq!(read_only.view(), handle.view());
    assert!(read_only.propose(create("never")).await.is_err());
    read_only.close().await;
    memory_drives[1].wipe();
    memory_drives[1].inject_fault(Fault::Rebuilding);
    assert!(ClusterState::open_detached(config).await.is_err());
}
