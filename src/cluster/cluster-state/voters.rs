//! Bootstrap of the Raft group, and management of its membership.
//!
//! Nodes without records bootstrap a group only if a majority of the initial voters is empty and
//! they have never seen a node with an existing group.
//!
//! A node that starts later, or lost its records, is a new installation with a new [`MemberId`].
//! The leader adds it as a learner, and then moves its predecessor's vote to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use layout::Labels;
use openraft::{BasicNode, ChangeMembers};
use support::tick;
use tokio::time::{Instant, sleep, timeout};
use types::NodeId;

use crate::error::Error;
use crate::handle::{ClusterState, ClusterStateConfig, NodeConfig};
use crate::member::MemberId;
use crate::recovery::{can_supply_state, query_raft_status};
use crate::transport::PeerRaftStatus;

/// Maximum number of voters; the other nodes are learners. More voters would slow down commits and
/// add little safety.
const VOTERS_MAX: usize = 7;
/// The fewest voters that keep a majority when one of them fails.
const FAULT_TOLERANT_VOTERS_MIN: usize = 3;
/// Timeout of a status request.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an empty node leaves the bootstrap to each one with a lower number. Concurrent
/// bootstraps are safe, but cost an election.
const BOOTSTRAP_STAGGER: Duration = Duration::from_secs(2);
/// Delay between attempts to join.
const JOIN_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Interval at which the leader checks whether the membership must change.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(250);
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
    let mut peers: Vec<NodeId> = config.nodes.keys().copied().collect();
    peers.retain(|node| *node != config.node);
    let mut warned = Instant::now();
    while !can_supply_state(
        &query_raft_status(Arc::clone(&config.transport), &peers, STATUS_TIMEOUT).await,
    ) {
        if warned.elapsed() >= WARN_INTERVAL {
            tracing::warn!(
                reason = "too many local drives are new or outdated. If this applies to most nodes, \
                          run `sarsen cluster-state recover` or `restore`",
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
    let mut can_bootstrap_since = None;
    while let Some(cluster_state) = cluster_state.upgrade() {
        offline = cluster_state.update_offline(&offline);
        let delay = if cluster_state.log.last().is_none() || !cluster_state.can_vote() {
            if let Err(error) = cluster_state.try_join(&mut can_bootstrap_since).await {
                tracing::warn!(%error, "failed to join the Raft group; retrying");
            }
            sleep(JOIN_RETRY_DELAY)
        } else {
            let time_limit = cluster_state.scaled(RECONCILE_TIMEOUT);
            if cluster_state.is_leader()
                && let Ok(Err(error)) =
                    timeout(time_limit, cluster_state.reconcile_membership(&offline)).await
            {
                tracing::warn!(%error, "failed to change the Raft membership; retrying");
            }
            tick(RECONCILE_INTERVAL)
        };
        drop(cluster_state);
        delay.await;
    }
}

/// The offline nodes, and when each was first seen offline.
type OfflineSince = BTreeMap<NodeId, Instant>;

/// Returns the first members of a new group, if a majority of the `initial_voters` has responded.
///
/// Two nodes may obtain different results. Their quorums still overlap, because both sets have one
/// member for each node, and a placeholder never votes.
fn initial_members(
    initial_voters: &BTreeSet<NodeId>,
    nodes: &BTreeMap<NodeId, PeerRaftStatus>,
) -> Option<BTreeMap<MemberId, BasicNode>> {
    let present = initial_voters
        .iter()
        .filter(|node| nodes.contains_key(node));
    let member = |node: &NodeId| {
        let member = nodes.get(node).map(|status| status.member);
        (
            member.unwrap_or(MemberId::placeholder(*node)),
            BasicNode::default(),
        )
    };
    (2 * present.count() > initial_voters.len())
        .then(|| initial_voters.iter().map(member).collect())
}

impl ClusterState {
    /// Returns the voters of a new group. The leader adds other nodes later.
    fn initial_voters(&self) -> BTreeSet<NodeId> {
        let ranked = rank_candidates(self.nodes().iter());
        ranked.into_iter().take(VOTERS_MAX).collect()
    }

    fn update_offline(&self, before: &OfflineSince) -> OfflineSince {
        let live = (self.live_nodes)();
        let is_offline = |node: &&NodeId| **node != self.node && !live.contains(node);
        let since = |node: &NodeId| before.get(node).copied().unwrap_or_else(Instant::now);
        let nodes = self.nodes();
        let offline = nodes.keys().filter(is_offline);
        offline.map(|node| (*node, since(node))).collect()
    }

    /// Returns the nodes selected by `include` that may be voters, best first. Nodes that have only
    /// draining drives are skipped, because they may be removed, and so are lost nodes.
    fn voter_candidates(&self, include: impl Fn(&NodeId) -> bool) -> Vec<NodeId> {
        let state = self.view();
        let nodes = self.nodes();
        let eligible = nodes
            .iter()
            .filter(|(number, _)| include(number) && !state.is_node_transient(**number));
        let ranked = without_lost(rank_candidates(eligible), |node| state.is_node_lost(node));
        let labeled =
            |node: &NodeId| (*node, state.node_labels(*node).cloned().unwrap_or_default());
        let labeled = Vec::from_iter(ranked.iter().map(labeled));
        let eligible = if labeled
            .iter()
            .all(|(_, labels)| *labels == Labels::default())
        {
            ranked
        } else {
            spread_over_domains(labeled)
        };
        if eligible.is_empty() {
            self.initial_voters().into_iter().collect()
        } else {
            eligible
        }
    }

    /// Makes one attempt to join or bootstrap the Raft group.
    async fn try_join(&self, can_bootstrap_since: &mut Option<Instant>) -> Result<(), Error> {
        if !self.can_vote() {
            // A leader is replicating to this node. After a barrier, it has every committed entry.
            if self.barrier().await.is_ok() {
                self.machine.save_rejoining(false).await?;
                self.is_rejoining.store(false, Ordering::SeqCst);
            }
            return Ok(());
        }
        let initial_voters = self.initial_voters();
        if !initial_voters.contains(&self.node) || self.has_seen_cluster.load(Ordering::SeqCst) {
            return Ok(());
        }
        // Only initial voters count toward the majority, but any node may hold a state that they
        // lost.
        let nodes = self.survey().await;
        if nodes.values().any(|status| status.bootstrapped) {
            // Persist this: the node with the state may be stopped next for a forced recovery, and
            // this one must not bootstrap meanwhile.
            self.machine.save_seen_cluster().await?;
            self.has_seen_cluster.store(true, Ordering::SeqCst);
        } else if let Some(members) = initial_members(&initial_voters, &nodes) {
            let goes_first = |(node, status): &(&NodeId, &PeerRaftStatus)| {
                **node < self.node || status.last.is_some()
            };
            let delay = nodes
                .iter()
                .filter(goes_first)
                .map(|_| BOOTSTRAP_STAGGER)
                .sum();
            let since = can_bootstrap_since.get_or_insert_with(Instant::now);
            if since.elapsed() >= delay && self.log.vote().is_none() && !self.is_isolated() {
                self.raft.initialize(members).await.map_err(Error::raft)?;
            }
        }
        Ok(())
    }

    /// Whether this node responds to candidates.
    pub(crate) fn can_vote(&self) -> bool {
        !self.is_detached() && !self.is_rejoining.load(Ordering::SeqCst)
    }

    /// Whether this installation is a committed member, and no other one holds the node's vote.
    pub(crate) fn has_joined(&self) -> bool {
        let members = self.machine.membership();
        let is_predecessor = |voter: MemberId| voter.node() == self.node && voter != self.member;
        self.can_vote()
            && members.get_node(&self.member).is_some()
            && !members.voter_ids().any(is_predecessor)
    }

    /// Whether a reachable node has a newer generation. If so, changes made in this node's
    /// generation will be discarded, even if it still has a quorum.
    pub fn is_superseded(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let local = self.view().generation;
            let nodes = self.survey().await;
            nodes.values().any(|status| status.generation > local)
        })
    }

    /// Stops voting after a forced recovery on another node, until this node has caught up with the
    /// new leader.
    pub(crate) async fn rejoin_after_recovery(&self) -> Result<(), Error> {
        if self.can_vote() && self.log.last().is_some() {
            tracing::warn!(
                "cluster state was recovered or restored on another node; resynchronizing"
            );
            self.machine.save_rejoining(true).await?;
            self.is_rejoining.store(true, Ordering::SeqCst);
        }
        Ok(())
    }

    /// Returns a node's address for messages, or its number if it is not configured.
    pub(crate) fn node_address(&self, node: NodeId) -> String {
        match self.nodes().get(&node) {
            Some(config) if !config.address.is_empty() => config.address.clone(),
            _ => format!("node {node}"),
        }
    }

    /// Returns the [`Self::node_address`] of each node.
    pub(crate) fn node_addresses(&self, nodes: &BTreeSet<NodeId>) -> Vec<String> {
        nodes.iter().map(|node| self.node_address(*node)).collect()
    }

    /// Returns the installation that responds at a node's address, and whether it can vote.
    fn installation(&self, node: NodeId) -> Option<(MemberId, bool)> {
        if node == self.node {
            return Some((self.member, true));
        }
        self.links.lock().installation(node)
    }

    /// Makes at most one membership change as the leader: adds new installations as learners,
    /// removes departed learners, or changes the voters.
    async fn reconcile_membership(&self, offline: &OfflineSince) -> Result<(), Error> {
        let metrics = self.with_metrics(Clone::clone);
        let is_settled = metrics.local_committed.is_some_and(|committed| {
            committed.leader_id == metrics.vote.leader_id
                && Some(committed) >= *metrics.membership_config.log_id()
        });
        if !is_settled {
            return Ok(());
        }
        let members = metrics.membership_config.membership();
        let voters: BTreeSet<MemberId> = members.voter_ids().collect();
        let nodes = self.nodes();
        let running = || nodes.keys().filter_map(|node| self.installation(*node));
        let added: BTreeMap<MemberId, BasicNode> = running()
            .filter(|(member, _)| members.get_node(member).is_none())
            .map(|(member, _)| (member, BasicNode::default()))
            .collect();
        let has_departed = |learner: &MemberId| {
            self.is_removed(learner.node())
                || self
                    .installation(learner.node())
                    .is_some_and(|(current, _)| current != *learner)
        };
        let departed = BTreeSet::from_iter(members.non_write_voter_ids().filter(has_departed));
        let change = if let [_, goal] = &members.get_joint_config()[..] {
            // Finish a joint consensus that was interrupted after its first entry. Until then,
            // every commit needs a majority of both voter sets.
            ChangeMembers::ReplaceAllVoters(goal.clone())
        } else if !added.is_empty() {
            ChangeMembers::AddNodes(added)
        } else if !departed.is_empty() {
            ChangeMembers::RemoveNodes(departed)
        } else {
            let last = metrics.last_log_index.unwrap_or(0);
            let progress = metrics.replication.unwrap_or_default();
            let is_caught_up = |member: &MemberId| {
                let matching = progress.get(member).copied().flatten();
                matching.is_some_and(|matching| matching.index + PROMOTION_LAG_MAX >= last)
            };
            let ready = running().filter(|(member, can_vote)| *can_vote && is_caught_up(member));
            let ready = ready.map(|(member, _)| (member.node(), member)).collect();
            let next = self.choose_voters(&voters, &ready, offline);
            if next == voters {
                return Ok(());
            }
            let nodes = next.iter().map(|voter| voter.node()).collect();
            tracing::info!(voters = ?self.node_addresses(&nodes), "changing Raft voters");
            ChangeMembers::ReplaceAllVoters(next)
        };
        let changed = self.raft.change_membership(change, true).await;
        changed.map(drop).map_err(Error::raft)
    }

    /// Returns the next voters, at most one for each node. `ready` has the installations that have
    /// caught up, by node; each takes over the vote of its predecessor.
    fn choose_voters(
        &self,
        voters: &BTreeSet<MemberId>,
        ready: &BTreeMap<NodeId, MemberId>,
        offline: &OfflineSince,
    ) -> BTreeSet<MemberId> {
        let by_node = BTreeMap::from_iter(voters.iter().map(|voter| (voter.node(), *voter)));
        let nodes = by_node.keys().copied().collect();
        let candidates = self.voter_candidates(|_| true);
        let mut next = next_voters(&nodes, &candidates, |node| ready.contains_key(node));
        if next == nodes && candidates.len() > VOTERS_MAX {
            let is_eligible = |node: &NodeId| {
                offline
                    .get(node)
                    .is_none_or(|since| since.elapsed() < VOTER_OFFLINE_MAX)
            };
            let is_healthy =
                |node: &NodeId| !offline.contains_key(node) && ready.contains_key(node);
            next = swap_voter(&nodes, &self.voter_candidates(is_eligible), is_healthy);
        }
        if !has_live_majority(&next, |node| !offline.contains_key(node)) {
            next = nodes;
        }
        let member_of = |node| ready.get(node).or(by_node.get(node)).copied();
        next.iter().filter_map(member_of).collect()
    }
}

/// Orders nodes by preference as voters: the first of each host, then the second, so that a host
/// failure costs few votes.
fn rank_candidates<'a>(nodes: impl Iterator<Item = (&'a NodeId, &'a NodeConfig)>) -> Vec<NodeId> {
    let mut hosts: BTreeMap<&str, usize> = BTreeMap::new();
    let rank = |(node, config): (&NodeId, &'a NodeConfig)| {
        let host = config.address.rsplit_once(':').map_or("", |(host, _)| host);
        let count = hosts.entry(host).or_default();
        *count += 1;
        (*count, *node)
    };
    let ranked: BTreeSet<(usize, NodeId)> = nodes.map(rank).collect();
    ranked.into_iter().map(|(_, node)| node).collect()
}

/// Removes lost nodes from the candidates, so that they no longer count as failed voters.
///
/// Returns all candidates if fewer than [`FAULT_TOLERANT_VOTERS_MIN`] would remain. The return of
/// a lost node can then still restore a majority.
fn without_lost(candidates: Vec<NodeId>, is_lost: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
    let remaining = Vec::from_iter(candidates.iter().copied().filter(|node| !is_lost(*node)));
    if remaining.len() >= FAULT_TOLERANT_VOTERS_MIN {
        remaining
    } else {
        candidates
    }
}

/// Reorders ranked candidates so that zones alternate, and racks within each zone.
///
/// With three or more zones, or else racks, it then drops candidates until none of these domains
/// holds half of the votes. The others keep a majority when one fails.
fn spread_over_domains(mut nodes: Vec<(NodeId, Labels)>) -> Vec<NodeId> {
    let same_rack: fn(&Labels, &Labels) -> bool = Labels::eq;
    let same_zone: fn(&Labels, &Labels) -> bool = |one, other| one.zone == other.zone;
    let mut protected = None;
    for is_same in [same_rack, same_zone] {
        let with_round = |(at, node): (usize, &(NodeId, Labels))| {
            let earlier = nodes
                .iter()
                .take(at)
                .filter(|other| is_same(&other.1, &node.1));
            (earlier.count(), node.clone())
        };
        let mut rounds = Vec::from_iter(nodes.iter().enumerate().map(with_round));
        rounds.sort_by_key(|(round, _)| *round);
        if rounds.iter().filter(|(round, _)| *round == 0).count() >= 3 {
            protected = Some(is_same);
        }
        nodes = rounds.into_iter().map(|(_, node)| node).collect();
    }
    while let Some(is_same) = protected {
        let voters = nodes.iter().take(VOTERS_MAX);
        let holds_half = |node: &(NodeId, Labels)| {
            2 * voters
                .clone()
                .filter(|other| is_same(&other.1, &node.1))
                .count()
                >= voters.len()
        };
        let Some(dropped) = nodes.iter().rposition(holds_half) else {
            break;
        };
        nodes.remove(dropped);
    }
    nodes.into_iter().map(|(node, _)| node).collect()
}

/// Returns the next voter set: the voters that are still candidates, plus the best candidates that
/// have caught up. No voter is demoted until that set has more than half of its target size.
///
/// Two voters tolerate no failure. While a third candidate catches up, an outgoing voter therefore
/// keeps its vote. If that one is unplugged, the other two still form a majority.
fn next_voters(
    voters: &BTreeSet<NodeId>,
    candidates: &[NodeId],
    is_caught_up: impl Fn(&NodeId) -> bool,
) -> BTreeSet<NodeId> {
    let mut next: BTreeSet<NodeId> = voters.clone();
    next.retain(|node| candidates.contains(node));
    let free = VOTERS_MAX.saturating_sub(next.len());
    let promotable = candidates
        .iter()
        .filter(|node| !voters.contains(node) && is_caught_up(node));
    next.extend(promotable.take(free));
    let has_majority = 2 * next.len() > candidates.len().min(VOTERS_MAX);
    if next.len() + 1 == FAULT_TOLERANT_VOTERS_MIN && candidates.len() > next.len() {
        let outgoing = voters.difference(&next).copied().find(is_caught_up);
        next.extend(outgoing);
    }
    if has_majority || next.is_superset(voters) {
        next
    } else {
        voters.clone()
    }
}

/// Returns whether a change to these voters could commit. Raft stops until it does.
fn has_live_majority(voters: &BTreeSet<NodeId>, is_live: impl Fn(&NodeId) -> bool) -> bool {
    2 * voters.iter().filter(|node| is_live(node)).count() > voters.len()
}

/// Replaces one voter that is not among the preferred candidates with a healthy node that is.
///
/// An offline node thus loses its vote and regains it on return, which keeps the votes from
/// collecting on a few hosts. The number of healthy voters never decreases.
fn swap_voter(
    voters: &BTreeSet<NodeId>,
    candidates: &[NodeId],
    is_healthy: impl Fn(&NodeId) -> bool,
) -> BTreeSet<NodeId> {
    let first: BTreeSet<NodeId> = candidates.iter().copied().take(VOTERS_MAX).collect();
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

    fn ids<C: FromIterator<NodeId>>(numbers: impl IntoIterator<Item = u64>) -> C {
        numbers.into_iter().map(NodeId::new).collect()
    }

    fn numbers(nodes: impl IntoIterator<Item = NodeId>) -> Vec<u64> {
        nodes.into_iter().map(NodeId::as_u64).collect()
    }

    #[test]
    fn outgoing_voter_keeps_its_vote_until_a_third_candidate_has_caught_up() {
        let next = |voters: &[u64], lagging: u64| {
            let voters = ids(voters.iter().copied());
            numbers(next_voters(&voters, &[1, 2, 3].map(NodeId::new), |node| {
                node.as_u64() != lagging
            }))
        };
        assert_eq!(next(&[1, 3, 4], 2), [1, 3, 4]);
        assert_eq!(next(&[1, 3, 4, 5], 2), [1, 3, 4], "both may be unplugged");
        assert_eq!(next(&[1, 3, 4], 0), [1, 2, 3]);
    }

    #[test]
    fn demotion_that_leaves_half_of_the_voters_offline_cannot_commit() {
        let voters = ids([1, 2, 3]);
        let next = next_voters(&voters, &[1, 3].map(NodeId::new), |_| true);
        assert!(has_live_majority(&voters, |node| node.as_u64() != 3));
        assert!(!has_live_majority(&next, |node| node.as_u64() != 3));
    }

    #[test]
    fn lost_nodes_are_no_candidates_if_three_others_remain() {
        assert_eq!(
            numbers(without_lost(ids([1, 2, 3, 4]), |node| node.as_u64() == 2)),
            [1, 3, 4]
        );
        assert_eq!(
            numbers(without_lost(ids([1, 2, 3]), |node| node.as_u64() == 2)),
            [1, 2, 3]
        );
    }

    #[test]
    fn only_healthy_nodes_are_promoted() {
        let voters: BTreeSet<NodeId> = ids([1, 2, 3, 4, 5, 8, 9]);
        let all = ids::<Vec<_>>(1..=9);
        let swapped = |unhealthy: &[u64]| {
            swap_voter(&voters, &all, |node| !unhealthy.contains(&node.as_u64()))
        };
        assert_eq!(swapped(&[6, 7, 9]), voters);
        assert_eq!(swapped(&[6, 9]), ids([1, 2, 3, 4, 5, 7, 8]));
        assert_eq!(swapped(&[1]), ids([1, 2, 3, 4, 5, 6, 9]));
    }

    #[test]
    fn none_of_three_hosts_holds_a_majority() {
        let node = |node: u64| {
            let address = format!("host{}:{}", (node - 1) / 4, 9000 + node);
            (NodeId::new(node), NodeConfig { address })
        };
        let nodes: BTreeMap<NodeId, NodeConfig> = (1..=12).map(node).collect();
        let voters = next_voters(&ids([1]), &rank_candidates(nodes.iter()), |_| true);
        assert_eq!(voters, ids([1, 2, 3, 5, 6, 9, 10]));
    }

    #[test]
    fn voters_move_to_remaining_candidates() {
        let set = |nodes: std::ops::RangeInclusive<u64>| ids::<BTreeSet<_>>(nodes);
        let all = |_: &NodeId| true;
        assert_eq!(
            next_voters(&set(1..=1), &ids::<Vec<_>>(1..=4), |node| node.as_u64() < 3),
            set(1..=2)
        );
        assert_eq!(
            next_voters(&set(1..=4), &ids::<Vec<_>>(1..=9), all),
            set(1..=7)
        );
        assert_eq!(
            next_voters(&set(1..=7), &ids::<Vec<_>>(1..=9), all),
            set(1..=7)
        );
        assert_eq!(
            next_voters(&set(1..=7), &ids::<Vec<_>>(5..=8), all),
            set(5..=8)
        );
        let none = |_: &NodeId| false;
        assert_eq!(
            next_voters(&set(1..=7), &ids::<Vec<_>>(6..=9), none),
            set(1..=7),
            "too few are ready"
        );
        assert_eq!(
            next_voters(&set(1..=4), &ids::<Vec<_>>(3..=8), |node| node.as_u64() < 7),
            set(3..=6)
        );
    }

    #[test]
    fn no_zone_or_rack_of_three_holds_half_of_the_votes() {
        // (zone and rack of each node, voters)
        let table: [(&str, &[u64]); 6] = [
            ("/a /a /a /b /b /b /c /c /c", &[1, 4, 7, 2, 5, 8, 3]),
            ("/a /a /a /b /b /c", &[1, 4, 6, 2, 5]),
            ("/a /a /a /a /b /c", &[1, 5, 6]),
            ("/a /a /a /b", &[1, 4, 2, 3]),
            ("x/a x/a x/b y/a y/a z/a", &[1, 4, 6, 3, 5]),
            ("x/a x/a x/a x/a y/a y/a y/b y/b", &[1, 5, 7, 2, 6, 3, 8]),
        ];
        for (domains, expected) in table {
            let labels = domains.split(' ').map(|domain| {
                let (zone, rack) = domain.split_once('/').unwrap();
                Labels {
                    zone: zone.into(),
                    rack: rack.into(),
                }
            });
            let mut voters = spread_over_domains((1..).map(NodeId::new).zip(labels).collect());
            voters.truncate(VOTERS_MAX);
            assert_eq!(numbers(voters), expected, "{domains}");
        }
    }
}
