//! Bootstrap of the Raft group, and management of its membership.
//!
//! Nodes without records bootstrap a group only if a majority of the initial voters is empty and
//! they have never seen a node with an existing group.
//!
//! A node that starts later, or lost its records, is *joining*. It accepts entries only from a
//! leader that other nodes confirm, and votes only after it has caught up. Otherwise it could
//! contradict a vote or acknowledgement that it has lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use openraft::{BasicNode, ChangeMembers, LogId, Vote};
use tokio::time::{Instant, sleep, timeout};

use crate::error::Error;
use crate::handle::{ClusterState, ClusterStateConfig, NodeConfig};
use crate::recovery::{can_supply_state, query_raft_status};
use crate::transport::{RaftRequest, RaftResponse};

/// Maximum number of voters; the other nodes are learners. More voters would slow down commits and
/// add little safety.
const VOTERS_MAX: usize = 7;
/// Timeout of a status request.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// Delay between attempts to join.
const JOIN_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Interval at which the leader checks whether the membership must change.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout of a membership change.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of entries by which a learner may lag when it is promoted.
const PROMOTION_LAG_MAX: u64 = 100;
/// How long a voter may be offline before it is replaced. Longer than a restart takes.
const VOTER_OFFLINE_MAX: Duration = Duration::from_secs(60);
/// Interval between warnings while a node waits for its peers.
const WARN_INTERVAL: Duration = Duration::from_secs(5);

/// Waits until enough peers can supply the state. A node calls this before it discards its own
/// records, because the state would be lost if all nodes did so at once.
pub(crate) async fn wait_for_peer_quorum(config: &ClusterStateConfig) {
    let reason = match config.has_removed_drives {
        true => {
            "a pool was removed from the drive list. If this applies to most nodes, add it back; \
             remove a decommissioned pool one node at a time"
        }
        false => {
            "too many local drives are new. If this applies to most nodes, run `sarsen \
             cluster-state recover` or `restore`"
        }
    };
    let mut peers: Vec<u64> = config.nodes.keys().copied().collect();
    peers.retain(|node| *node != config.node);
    let mut warned = Instant::now();
    while !can_supply_state(
        &query_raft_status(Arc::clone(&config.transport), &peers, STATUS_TIMEOUT).await,
    ) {
        if warned.elapsed() >= WARN_INTERVAL {
            tracing::warn!(
                reason,
                "waiting for other nodes to supply the cluster state"
            );
            warned = Instant::now();
        }
        sleep(JOIN_RETRY_DELAY).await;
    }
}

/// Joins this node to the Raft group, then manages the membership whenever it is the leader.
pub(crate) async fn membership_loop(cluster_state: Weak<ClusterState>) {
    let mut offline = OfflineSince::new();
    loop {
        let Some(cluster_state) = cluster_state.upgrade() else {
            return;
        };
        offline = cluster_state.update_offline(&offline);
        let delay = if cluster_state.is_joining.load(Ordering::SeqCst) {
            if let Err(error) = cluster_state.try_join().await {
                tracing::warn!(%error, "failed to join the Raft group; retrying");
            }
            JOIN_RETRY_DELAY
        } else {
            if cluster_state.is_leader()
                && let Ok(Err(error)) = timeout(
                    RECONCILE_TIMEOUT,
                    cluster_state.reconcile_membership(&offline),
                )
                .await
            {
                tracing::warn!(%error, "failed to change the Raft membership; retrying");
            }
            RECONCILE_INTERVAL
        };
        drop(cluster_state);
        sleep(delay).await;
    }
}

/// The offline nodes, and when each was first seen offline.
type OfflineSince = BTreeMap<u64, Instant>;

/// What a joining node concludes from the status of its peers.
enum Discovery {
    /// A Raft group already exists.
    ExistingCluster,
    /// A majority of the initial voters has no records.
    CanBootstrap,
    /// Too few nodes responded to decide.
    TooFewResponses,
}

impl ClusterState {
    /// Returns the voters of a new group, all from the first pool. The leader adds other nodes
    /// later.
    fn initial_voters(&self) -> BTreeSet<u64> {
        let first = self.nodes.values().flat_map(|node| &node.pools).min();
        let is_initial_voter =
            |node: &NodeConfig| first.is_none_or(|first| node.pools.contains(first));
        let initial_voters = self.nodes.iter().filter(|(_, node)| is_initial_voter(node));
        rank_candidates(initial_voters)
            .into_iter()
            .take(VOTERS_MAX)
            .collect()
    }

    /// Whether a node has drives in an active pool. True for all nodes before bootstrap.
    pub(crate) fn is_in_active_pool(&self, node: u64) -> bool {
        let state = self.view();
        let pools = self.nodes.get(&node).map(|node| &node.pools);
        let mut pools = pools.into_iter().flatten();
        state.assignments.is_empty() || pools.any(|pool| state.has_pool(*pool))
    }

    fn update_offline(&self, before: &OfflineSince) -> OfflineSince {
        let live = (self.live_nodes)();
        let is_offline = |node: &&u64| **node != self.node && !live.contains(node);
        let since = |node: &u64| before.get(node).copied().unwrap_or_else(Instant::now);
        let offline = self.nodes.keys().filter(is_offline);
        offline.map(|node| (*node, since(node))).collect()
    }

    /// Returns the nodes selected by `include` that may be voters, best first. Nodes that have only
    /// drained pools are skipped, because they may be removed.
    fn voter_candidates(&self, include: impl Fn(&u64) -> bool) -> Vec<u64> {
        let state = self.view();
        let is_active = |pool: &u16| state.has_pool(*pool) && !state.pools.drained.contains(pool);
        let eligible = self
            .nodes
            .iter()
            .filter(|(number, node)| include(number) && node.pools.iter().any(is_active));
        let eligible = break_tie(rank_candidates(eligible), &self.nodes);
        if eligible.is_empty() {
            self.initial_voters().into_iter().collect()
        } else {
            eligible
        }
    }

    /// Makes one attempt to join or bootstrap the Raft group.
    async fn try_join(&self) -> Result<(), Error> {
        let failed = |error: &dyn std::fmt::Display| Error::Raft(error.to_string());
        let is_initialized = self.raft.is_initialized().await;
        if is_initialized.map_err(|error| failed(&error))? {
            // A leader is replicating to this node. After a barrier, it has every committed entry.
            if self.barrier().await.is_ok() {
                self.enable_voting().await?;
            }
            return Ok(());
        }
        let initial_voters = self.initial_voters();
        if !initial_voters.contains(&self.node) || self.has_seen_cluster.load(Ordering::SeqCst) {
            return Ok(());
        }
        match self.discover_cluster(&initial_voters).await {
            // Persist this: the node with the state may be stopped next for a forced recovery, and
            // this one must not bootstrap meanwhile.
            Discovery::ExistingCluster => {
                self.machine.save_seen_cluster().await?;
                self.has_seen_cluster.store(true, Ordering::SeqCst);
            }
            Discovery::CanBootstrap => {
                self.enable_voting().await?;
                let members = initial_voters
                    .iter()
                    .map(|node| (*node, BasicNode::default()));
                let initialized = self.raft.initialize(members.collect::<BTreeMap<_, _>>());
                initialized.await.map_err(|error| failed(&error))?;
            }
            Discovery::TooFewResponses => {}
        }
        Ok(())
    }

    /// Whether a reachable node has a newer generation. If so, changes made in this node's
    /// generation will be discarded, even if it still has a quorum.
    pub fn is_superseded(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let local = self.view().generation;
            let peers = self.nodes.keys().filter(|node| **node != self.node);
            let newer = join_all(peers.map(|node| async move {
                let client = self.client(*node);
                let reply = timeout(STATUS_TIMEOUT, client.call(&RaftRequest::Status, STATUS_TIMEOUT)).await;
                matches!(reply, Ok(Ok(RaftResponse::Status { generation, .. })) if generation > local)
            }));
            newer.await.contains(&true)
        })
    }

    /// Stops voting after a forced recovery on another node, until this node has caught up with the
    /// new leader.
    pub(crate) async fn rejoin_after_recovery(&self) -> Result<(), Error> {
        if !self.is_joining.load(Ordering::SeqCst) {
            tracing::warn!(
                "cluster state was recovered or restored on another node; resynchronizing"
            );
            self.raft.runtime_config().elect(false);
            self.machine.save_joining(true).await?;
            self.is_joining.store(true, Ordering::SeqCst);
        }
        Ok(())
    }

    async fn enable_voting(&self) -> Result<(), Error> {
        self.raft.runtime_config().elect(true);
        self.machine.save_joining(false).await?;
        self.is_joining.store(false, Ordering::SeqCst);
        Ok(())
    }

    async fn discover_cluster(&self, initial_voters: &BTreeSet<u64>) -> Discovery {
        // Only initial voters count toward the majority, but any node may hold a state that they
        // lost.
        let peers = self.nodes.keys().filter(|node| **node != self.node);
        let responses = join_all(peers.map(|node| async move {
            let client = self.client(*node);
            let reply = timeout(
                STATUS_TIMEOUT,
                client.call(&RaftRequest::Status, STATUS_TIMEOUT),
            )
            .await;
            (initial_voters.contains(node), reply)
        }));
        let mut empty_nodes = 1;
        for (is_initial_voter, reply) in responses.await {
            match reply {
                Ok(Ok(RaftResponse::Status {
                    bootstrapped: true, ..
                })) => return Discovery::ExistingCluster,
                Ok(Ok(RaftResponse::Status {
                    bootstrapped: false,
                    ..
                })) if is_initial_voter => empty_nodes += 1,
                _ => {}
            }
        }
        if empty_nodes > initial_voters.len() / 2 {
            Discovery::CanBootstrap
        } else {
            Discovery::TooFewResponses
        }
    }

    /// Checks that a joining node may accept entries from `leader`.
    ///
    /// A node that lost its vote may have helped to elect a later leader, and must not help the
    /// deposed one to commit. Voters confirm the leader by reporting no later vote. The check
    /// passes once the remaining voters are too few to have elected another leader.
    pub(crate) async fn confirm_leader(
        &self,
        leader: u64,
        leader_vote: Vote<u64>,
        leader_generation: u16,
    ) -> Result<(), Error> {
        if !self.is_joining.load(Ordering::SeqCst) || self.log.vote().is_some() {
            return Ok(());
        }
        let peers = self.nodes.keys().filter(|node| **node != self.node);
        let query = |node: &u64| {
            let (node, client) = (*node, self.client(*node));
            async move {
                (
                    node,
                    client.call(&RaftRequest::Status, STATUS_TIMEOUT).await,
                )
            }
        };
        let mut replies: FuturesUnordered<_> = peers.map(query).collect();
        let (mut voter_sets, mut confirmed_by) = (Vec::new(), BTreeSet::new());
        while let Some((node, reply)) = replies.next().await {
            if let Ok(RaftResponse::Status {
                generation,
                vote: Some(vote),
                voters,
                ..
            }) = reply
                && generation == leader_generation
                && vote.leader_id() <= leader_vote.leader_id()
            {
                confirmed_by.insert(node);
                if node == leader {
                    voter_sets = voters;
                }
            }
            let are_too_few =
                |all: &BTreeSet<u64>| 2 * all.difference(&confirmed_by).count() <= all.len();
            if !voter_sets.is_empty() && voter_sets.iter().all(are_too_few) {
                return Ok(());
            }
        }
        self.unconfirmed_leader_warning.call_once(|| {
            tracing::warn!(
                leader = self.node_address(leader),
                confirmed_by = ?self.node_addresses(&confirmed_by),
                "node has no cluster state; waiting for more nodes to confirm the Raft leader"
            );
        });
        Err(Error::Rejected("too few nodes confirm this leader"))
    }

    /// Returns a node's address for messages, or its number if it is not configured.
    pub(crate) fn node_address(&self, node: u64) -> String {
        match self.nodes.get(&node) {
            Some(config) if !config.address.is_empty() => config.address.clone(),
            _ => format!("node {node}"),
        }
    }

    /// Returns the [`Self::node_address`] of each node.
    pub(crate) fn node_addresses(&self, nodes: &BTreeSet<u64>) -> Vec<String> {
        nodes.iter().map(|node| self.node_address(*node)).collect()
    }

    /// Makes at most one membership change as the leader: adds a learner, removes departed nodes,
    /// or changes the voters.
    async fn reconcile_membership(&self, offline: &OfflineSince) -> Result<(), Error> {
        let failed = |error: &dyn std::fmt::Display| Error::Raft(error.to_string());
        let metrics = self.raft.metrics().borrow().clone();
        let members = metrics.membership_config.membership();
        // Finish a joint consensus that was interrupted after its first entry. Until then, every
        // commit needs a majority of both voter sets.
        if let [_, goal] = &members.get_joint_config()[..] {
            let finished = self.raft.change_membership(goal.clone(), true);
            finished.await.map_err(|error| failed(&error))?;
            return Ok(());
        }
        let unknown = |node: &&u64| members.get_node(node).is_none();
        if let Some(node) = self.nodes.keys().find(unknown) {
            let added = self.raft.add_learner(*node, BasicNode::default(), false);
            added.await.map_err(|error| failed(&error))?;
            return Ok(());
        }
        let voters: BTreeSet<u64> = members.voter_ids().collect();
        let departed = members.nodes().map(|(node, _)| *node);
        let departed =
            departed.filter(|node| self.removed_nodes.contains(node) && !voters.contains(node));
        let departed: BTreeSet<u64> = departed.collect();
        if !departed.is_empty() {
            let removed = self
                .raft
                .change_membership(ChangeMembers::RemoveNodes(departed), true);
            removed.await.map_err(|error| failed(&error))?;
            return Ok(());
        }
        let last = metrics.last_log_index.unwrap_or(0);
        let progress = metrics.replication.unwrap_or_default();
        let is_caught_up = |node: &u64| {
            let matching: Option<LogId<u64>> = progress.get(node).copied().flatten();
            matching.is_some_and(|matching| matching.index + PROMOTION_LAG_MAX >= last)
        };
        let candidates = self.voter_candidates(|_| true);
        let mut next = next_voters(&voters, &candidates, is_caught_up);
        if next == voters && candidates.len() > VOTERS_MAX {
            let is_eligible = |node: &u64| {
                offline
                    .get(node)
                    .is_none_or(|since| since.elapsed() < VOTER_OFFLINE_MAX)
            };
            let is_healthy = |node: &u64| !offline.contains_key(node) && is_caught_up(node);
            next = swap_voter(&voters, &self.voter_candidates(is_eligible), is_healthy);
        }
        if next != voters {
            tracing::info!(voters = ?self.node_addresses(&next), "changing Raft voters");
            let changed = self.raft.change_membership(next, true);
            changed.await.map_err(|error| failed(&error))?;
        }
        Ok(())
    }
}

/// Orders nodes by preference as voters: the first of each host, then the second, so that a host
/// failure costs few votes. Within each round, pools alternate for the same reason.
fn rank_candidates<'a>(nodes: impl Iterator<Item = (&'a u64, &'a NodeConfig)>) -> Vec<u64> {
    let mut hosts: BTreeMap<&str, usize> = BTreeMap::new();
    let mut pools: BTreeMap<(usize, Option<&u16>), usize> = BTreeMap::new();
    let rank = |(node, config): (&u64, &'a NodeConfig)| {
        let host = config.address.rsplit_once(':').map_or("", |(host, _)| host);
        let count = hosts.entry(host).or_default();
        *count += 1;
        let in_pool = pools.entry((*count, config.pools.first())).or_default();
        *in_pool += 1;
        (*count, *in_pool, *node)
    };
    let ranked: BTreeSet<(usize, usize, u64)> = nodes.map(rank).collect();
    ranked.into_iter().map(|(.., node)| node).collect()
}

/// Drops one candidate of a pool that would hold exactly half of four or six votes, so that the
/// others keep a majority without that pool. The number of tolerated node failures is unchanged.
fn break_tie(mut candidates: Vec<u64>, nodes: &BTreeMap<u64, NodeConfig>) -> Vec<u64> {
    let pool_of = |node: &u64| nodes.get(node).and_then(|node| node.pools.first());
    let holds_half = |node: &u64| {
        let peers = candidates.iter().filter(|it| pool_of(it) == pool_of(node));
        2 * peers.count() == candidates.len()
    };
    let dropped = candidates.iter().copied().filter(holds_half).max();
    if (4..VOTERS_MAX).contains(&candidates.len()) {
        candidates.retain(|node| Some(*node) != dropped);
    }
    candidates
}

/// Returns the next voter set: the voters that are still candidates, plus the best candidates that
/// have caught up. No voter is demoted until that set has more than half of its target size.
fn next_voters(
    voters: &BTreeSet<u64>,
    candidates: &[u64],
    is_caught_up: impl Fn(&u64) -> bool,
) -> BTreeSet<u64> {
    let mut next: BTreeSet<u64> = voters.clone();
    next.retain(|node| candidates.contains(node));
    let free = VOTERS_MAX.saturating_sub(next.len());
    let promotable = candidates
        .iter()
        .filter(|node| !voters.contains(node) && is_caught_up(node));
    next.extend(promotable.take(free));
    let has_majority = 2 * next.len() > candidates.len().min(VOTERS_MAX);
    if has_majority || next.is_superset(voters) {
        next
    } else {
        voters.clone()
    }
}

/// Replaces one voter that is not among the preferred candidates with a healthy node that is.
///
/// An offline node thus loses its vote and regains it on return, which keeps the votes from
/// collecting on a few hosts. The number of healthy voters never decreases.
fn swap_voter(
    voters: &BTreeSet<u64>,
    candidates: &[u64],
    is_healthy: impl Fn(&u64) -> bool,
) -> BTreeSet<u64> {
    let first: BTreeSet<u64> = candidates.iter().copied().take(VOTERS_MAX).collect();
    let promoted = first.difference(voters).find(|node| is_healthy(node));
    let demoted = voters
        .difference(&first)
        .min_by_key(|node| is_healthy(node));
    let mut next = voters.clone();
    if let Some((demoted, promoted)) = demoted.zip(promoted) {
        next.remove(demoted);
        next.insert(*promoted);
    }
    next
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_healthy_nodes_are_promoted() {
        let voters: BTreeSet<u64> = [1, 2, 3, 4, 5, 8, 9].into();
        let all = Vec::from_iter(1..=9);
        let swapped =
            |unhealthy: &[u64]| swap_voter(&voters, &all, |node| !unhealthy.contains(node));
        assert_eq!(swapped(&[6, 7, 9]), voters);
        assert_eq!(swapped(&[6, 9]), [1, 2, 3, 4, 5, 7, 8].into());
        assert_eq!(swapped(&[1]), [1, 2, 3, 4, 5, 6, 9].into());
    }

    #[test]
    fn none_of_three_hosts_holds_a_majority() {
        let node = |node: u64| {
            let address = format!("host{}:{}", (node - 1) / 4, 9000 + node);
            let pools = [0].into();
            (node, NodeConfig { address, pools })
        };
        let nodes: BTreeMap<u64, NodeConfig> = (1..=12).map(node).collect();
        let voters = next_voters(&[1].into(), &rank_candidates(nodes.iter()), |_| true);
        assert_eq!(voters, [1, 2, 3, 5, 6, 9, 10].into());
    }

    #[test]
    fn votes_are_spread_over_pools_without_a_tie() {
        let voters = |pools: u16, size: u16| {
            let node = |index: u16| {
                let (address, pools) = (format!("host{index}:9000"), [index / size].into());
                (u64::from(index) + 1, NodeConfig { address, pools })
            };
            let nodes: BTreeMap<u64, NodeConfig> = (0..pools * size).map(node).collect();
            let candidates = break_tie(rank_candidates(nodes.iter()), &nodes);
            next_voters(&[1].into(), &candidates, |_| true)
        };
        assert_eq!(voters(1, 4), [1, 2, 3, 4].into());
        assert_eq!(voters(2, 3), [1, 2, 3, 4, 5].into());
        assert_eq!(voters(3, 4), [1, 2, 3, 5, 6, 9, 10].into());
    }

    #[test]
    fn voters_move_to_remaining_candidates() {
        let set = |nodes: std::ops::RangeInclusive<u64>| nodes.collect::<BTreeSet<u64>>();
        let all = |_: &u64| true;
        assert_eq!(
            next_voters(&set(1..=1), &Vec::from_iter(1..=4), |node| *node < 3),
            set(1..=2)
        );
        assert_eq!(
            next_voters(&set(1..=4), &Vec::from_iter(1..=9), all),
            set(1..=7)
        );
        assert_eq!(
            next_voters(&set(1..=7), &Vec::from_iter(1..=9), all),
            set(1..=7)
        );
        assert_eq!(
            next_voters(&set(1..=7), &Vec::from_iter(5..=8), all),
            set(5..=8)
        );
        let none = |_: &u64| false;
        assert_eq!(
            next_voters(&set(1..=7), &Vec::from_iter(6..=9), none),
            set(1..=7),
            "too few are ready"
        );
        assert_eq!(
            next_voters(&set(1..=4), &Vec::from_iter(3..=8), |node| *node < 7),
            set(3..=6)
        );
    }
}
