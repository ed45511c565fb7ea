//! Ledgers that one node begins anew, and what becomes of the nodes of before.

use std::time::Duration;

use ledger::{Command, Grant, Objection};
use tokio::time::{sleep, timeout};

use crate::SOON;
use crate::net::{Cluster, create};

/// Waits until these nodes know the ledger of this generation, vote there, and take changes: each makes a bucket.
async fn joined(cluster: &Cluster, nodes: &[u64], generation: u16, bucket: &str) {
    for node in nodes {
        let ledger = cluster.ledger(*node);
        let joined = async {
            while ledger.view().generation != generation || !ledger.voters().contains(node) {
                sleep(Duration::from_millis(20)).await;
            }
        };
        let joined = timeout(SOON, joined).await;
        assert!(joined.is_ok(), "node {node} knows {:?}", ledger.view());
        ledger.ready(SOON).await.unwrap();
        let made = ledger.propose(create(&format!("{bucket}-{node}"))).await;
        assert_eq!(made.unwrap().generation(), generation, "node {node}");
    }
}

#[tokio::test]
async fn nothing_is_begun_anew_that_goes_on_or_where_less_is_known() {
    let cluster = Cluster::form(4).await;
    cluster.crash(1).await;
    let made = cluster.ledger(2).propose(create("late")).await;
    made.unwrap();
    assert_eq!(cluster.recover(1).await, Err(Objection::Majority));
    cluster.crash(2).await;
    // With this one the two others are a majority.
    assert_eq!(cluster.recover(1).await, Err(Objection::Majority));
    cluster.crash(3).await;
    assert_eq!(cluster.recover(1).await, Err(Objection::KnowsMore(4)));
    // Nothing was changed by any of that.
    for node in [1, 2, 3] {
        cluster.start(node).await;
    }
    cluster.ledger(1).ready(SOON).await.unwrap();
    assert!(cluster.ledger(1).view().buckets.contains_key("late"));
    assert_eq!(cluster.ledger(1).view().generation, 0);
}

#[tokio::test]
async fn a_survivor_begins_anew_and_all_others_join_it() {
    let cluster = Cluster::form(4).await;
    let slots = vec![1, 2];
    let grant = Grant {
        node: 2,
        start: 9,
        slots,
    };
    let grants = vec![grant];
    let lease = cluster.ledger(2).propose(Command::Lease { grants }).await;
    let last = cluster.ledger(1).propose(create("last")).await.unwrap();
    assert!(lease.unwrap() < last);
    // At once: else the rest has a new leader for a moment, whose first entry not all of them get.
    (1..=4).for_each(|node| cluster.cut(node));
    for node in [1, 2, 3] {
        cluster.crash(node).await;
    }
    (1..=4).for_each(|node| cluster.mend(node));
    // Node 4 still runs, and knows as much.
    assert_eq!(cluster.recover(3).await, Ok(3));
    cluster.start(3).await;
    cluster.ledger(3).ready(SOON).await.unwrap();
    let view = cluster.ledger(3).view();
    assert!(
        view.buckets.contains_key("last"),
        "the last change is there"
    );
    assert!(view.leases.is_empty(), "leases are void");
    // One that went on running learns as it is.
    joined(&cluster, &[3, 4], 3, "survivor").await;

    // Those that were lost are back, and more than half of the ledger of before. The new one is away.
    cluster.crash(3).await;
    cluster.crash(4).await;
    cluster.start(1).await;
    cluster.start(2).await;
    let early = cluster.ledger(1).ready(Duration::from_secs(3)).await;
    assert!(early.is_err(), "two of four are no ledger");
    let old = cluster.ledger(1);
    assert!(!old.is_superseded().await, "nobody is there to say so");
    cluster.start(4).await;
    assert!(old.is_superseded().await || old.view().generation == 3);
    assert!(!cluster.ledger(4).is_superseded().await);
    let made = timeout(Duration::from_secs(3), old.propose(create("old"))).await;
    assert!(!matches!(made, Ok(Ok(_))), "node 4 has no part in it");
    cluster.start(3).await;
    joined(&cluster, &[1, 2, 3, 4], 3, "all").await;
    for node in 1..=4 {
        let ledger = cluster.ledger(node);
        ledger.barrier().await.unwrap();
        assert_eq!(ledger.view(), cluster.ledger(3).view(), "node {node}");
    }
    // The log of the new ledger is cut like any other.
    cluster.fill(3, 1_100).await;
    cluster.crash(3).await;
    cluster.start(3).await;
    cluster.ledger(3).ready(SOON).await.unwrap();
    assert_eq!(cluster.ledger(3).view(), cluster.ledger(1).view());
    let created = cluster.ledger(1).view().buckets["all-1"].id();
    assert!(created.as_u64() > last.as_u64(), "epochs grow");
}

#[tokio::test]
async fn empty_nodes_that_met_a_survivor_found_no_ledger_while_it_is_stopped() {
    let cluster = Cluster::form(3).await;
    let leader = cluster.leader().await;
    let [other, survivor] = cluster.others(&[leader])[..] else {
        panic!("three nodes");
    };
    let made = cluster.ledger(survivor).propose(create("old")).await;
    made.unwrap();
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
    assert_eq!(cluster.recover(other).await, Err(Objection::Nothing));
    for node in [leader, other] {
        cluster.start(node).await;
    }
    let founded = cluster.ledger(other).ready(Duration::from_secs(3)).await;
    assert!(founded.is_err(), "a second ledger");
    let generation = cluster.recover(survivor).await.unwrap();
    cluster.start(survivor).await;
    joined(&cluster, &[1, 2, 3], generation, "all").await;
    assert!(cluster.ledger(other).view().buckets.contains_key("old"));
}

/// Nobody can know that a majority is lost: one that was only cut off must not go on beside the new ledger.
#[tokio::test]
async fn a_majority_that_was_cut_off_gives_its_ledger_up() {
    let cluster = Cluster::form(3).await;
    cluster.crash(1).await;
    cluster.cut(1);
    assert_eq!(cluster.recover(1).await, Ok(1));
    cluster.start(1).await;
    cluster.ledger(1).ready(SOON).await.unwrap();
    cluster.ledger(1).propose(create("new")).await.unwrap();
    cluster.ledger(2).propose(create("given-up")).await.unwrap();
    cluster.mend(1);
    joined(&cluster, &[1, 2, 3], 1, "all").await;
    for node in 1..=3 {
        let view = cluster.ledger(node).view();
        let known = |name: &str| view.buckets.contains_key(name);
        assert!(known("new") && !known("given-up"), "node {node}");
    }
}

/// Two that begin anew at once, each without the other: one of the ledgers goes on.
#[tokio::test]
async fn two_new_ledgers_become_one() {
    let cluster = Cluster::form(3).await;
    for node in 1..=3 {
        cluster.crash(node).await;
    }
    assert_eq!(cluster.recover(1).await, Ok(1));
    assert_eq!(cluster.recover(2).await, Ok(2));
    for node in [1, 2, 3] {
        cluster.start(node).await;
    }
    joined(&cluster, &[1, 2, 3], 2, "all").await;
}

/// Fails if the first of its two entries stays the last: node 1 would be needed for ever.
#[tokio::test]
async fn a_change_of_the_voters_that_was_held_up_is_finished() {
    let cluster = Cluster::form(3).await;
    cluster.ledger(1).propose(create("first")).await.unwrap();
    for node in 1..=3 {
        cluster.crash(node).await;
    }
    let generation = cluster.recover(1).await.unwrap();
    for node in 1..=3 {
        cluster.start(node).await;
    }
    assert!(cluster.hold_up_new_voters(Duration::from_secs(9)).await > 0);
    joined(&cluster, &[1, 2, 3], generation, "before").await;
    sleep(Duration::from_secs(3)).await;
    cluster.crash(1).await;
    joined(&cluster, &[2, 3], generation, "after").await;
}

/// So it is when most nodes come up without their mounts, and hear of the deployment from one whose ledger is not open yet.
#[tokio::test]
async fn empty_nodes_that_know_of_a_ledger_found_no_other() {
    let mut cluster = Cluster::form(3).await;
    for node in 1..=3 {
        cluster.crash(node).await;
    }
    cluster.existed = true;
    for node in [1, 2] {
        cluster.wipe(node);
        cluster.start(node).await;
    }
    let ready = cluster.ledger(1).ready(Duration::from_secs(3)).await;
    assert!(ready.is_err());
}
