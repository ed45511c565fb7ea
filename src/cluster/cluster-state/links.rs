//! What probes have shown about the links between this node and its peers.
//!
//! A response travels over the caller's connection, so Raft alone cannot detect that a node accepts
//! no connections. Each peer therefore reports whether it can call back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::raft::ProbeResponse;
use tokio::time::Instant;
use types::NodeId;

use crate::contact::Contact;
use crate::member::{MemberId, VoterSets, is_quorum};

/// How long calls to a peer may fail before the link counts as broken. It covers a reconnect.
const LINK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long only the peers may have a quorum before this node counts as isolated. Their reports are
/// up to two probes old.
const ISOLATION_DELAY: Duration = Duration::from_secs(2);
/// Upper bound of the measured latency, and so of every timeout that follows it.
const LATENCY_MAX: Duration = Duration::from_secs(2);
/// A probe that takes this long is late.
const LATE_ROUND_TRIP: Duration = Duration::from_millis(140);
/// How many of the last 32 probes of a slow peer are late.
const LATE_PROBES_MIN: u32 = 3;

/// The last response of a peer.
struct Outbound {
    response: ProbeResponse,
    received_at: Instant,
    round_trip: Duration,
    /// Whether a later probe has failed.
    has_failed: bool,
    /// One bit for each of the last responses of this process, set if it was late. A lost packet
    /// counts too, because TCP often resends it before a probe is late.
    late: u32,
    /// See [`RaftTransport::lost_packets`](crate::RaftTransport::lost_packets).
    lost_packets: u32,
}

/// An uninterrupted series of probes from one process.
struct Inbound {
    first_at: Instant,
    last_at: Instant,
}

/// The state of the links of one node.
#[derive(Default)]
pub(crate) struct Links {
    outbound: BTreeMap<NodeId, Outbound>,
    /// By node and process, because a replaced machine may run beside its successor.
    inbound: BTreeMap<(NodeId, u64), Inbound>,
    /// Whether this node and a quorum of the voters can call each other.
    pub(crate) has_quorum: bool,
    /// Whether it lacks a quorum because of its own links, not because other nodes are down.
    pub(crate) is_isolated: bool,
    /// Since when a peer has had a quorum and this node has not.
    outnumbered_since: Option<Instant>,
    /// The time in which a quorum can receive and store an entry.
    pub(crate) latency: Duration,
    pub(crate) contact: Contact,
}

impl Links {
    pub(crate) fn record_response(
        &mut self,
        node: NodeId,
        response: ProbeResponse,
        sent_at: Instant,
        lost_packets: u32,
    ) {
        self.contact.record(node, response, sent_at);
        let previous = self
            .outbound
            .get(&node)
            .filter(|link| link.response.process == response.process);
        let is_late = |link: &Outbound| {
            sent_at.elapsed() >= LATE_ROUND_TRIP || lost_packets > link.lost_packets
        };
        let link = Outbound {
            late: previous.map_or(0, |link| link.late << 1 | u32::from(is_late(link))),
            lost_packets,
            response,
            received_at: Instant::now(),
            round_trip: sent_at.elapsed(),
            has_failed: false,
        };
        self.outbound.insert(node, link);
    }

    pub(crate) fn record_failure(&mut self, node: NodeId) {
        if let Some(link) = self.outbound.get_mut(&node) {
            link.has_failed = true;
        }
    }

    /// Records a probe from a process. Returns whether this node fails to call that process.
    pub(crate) fn record_request(&mut self, node: NodeId, process: u64) -> bool {
        let now = Instant::now();
        self.inbound
            .retain(|_, series| series.last_at.elapsed() < LINK_TIMEOUT);
        let new_series = Inbound {
            first_at: now,
            last_at: now,
        };
        self.inbound
            .entry((node, process))
            .or_insert(new_series)
            .last_at = now;
        self.is_one_way(node, process)
    }

    fn is_one_way(&self, node: NodeId, process: u64) -> bool {
        let is_calling = self.inbound.get(&(node, process)).is_some_and(|series| {
            series.last_at.elapsed() < LINK_TIMEOUT
                && series.last_at - series.first_at >= LINK_TIMEOUT
        });
        is_calling
            && self
                .working(node)
                .is_none_or(|link| link.response.process != process)
    }

    fn working(&self, node: NodeId) -> Option<&Outbound> {
        let link = self.outbound.get(&node)?;
        (!link.has_failed || link.received_at.elapsed() < LINK_TIMEOUT).then_some(link)
    }

    /// Returns the nodes with a process that calls this node but cannot be called.
    pub(crate) fn one_way_callers(&self) -> BTreeSet<NodeId> {
        let callers = self.inbound.keys();
        let callers = callers.filter(|(node, process)| self.is_one_way(*node, *process));
        callers.map(|(node, _)| *node).collect()
    }

    /// Whether `node` reports that it cannot call this process.
    pub(crate) fn is_unreachable_from(&self, node: NodeId) -> bool {
        self.working(node)
            .is_some_and(|link| link.response.cannot_call_back)
    }

    /// Whether this node and `node` can call each other.
    pub(crate) fn is_two_way(&self, node: NodeId) -> bool {
        self.working(node)
            .is_some_and(|link| !link.response.cannot_call_back)
    }

    /// Whether `node` is often late, and far more often than another peer. If all peers are late,
    /// the cause is this node or the distance between them.
    pub(crate) fn is_slow(&self, node: NodeId) -> bool {
        let late = |node: &NodeId| Some(self.working(*node)?.late.count_ones());
        let fewest = self.outbound.keys().filter_map(late).min().unwrap_or(0);
        late(&node) >= Some(LATE_PROBES_MIN * (1 + fewest))
    }

    /// Returns the installation that responds at a node's address, and whether it can vote.
    pub(crate) fn installation(&self, node: NodeId) -> Option<(MemberId, bool)> {
        let link = self.outbound.get(&node).filter(|link| !link.has_failed)?;
        let member = MemberId(link.response.member?);
        (member.node() == node).then_some((member, link.response.can_vote))
    }

    /// Extends a timeout that suits a fast cluster by the measured sync and round-trip times.
    pub(crate) fn scale(&self, base: Duration) -> Duration {
        base + 4 * self.latency
    }

    /// Updates the public fields. `sync_time` is the recent duration of a local log write.
    pub(crate) fn evaluate(&mut self, local_node: NodeId, voters: &VoterSets, sync_time: Duration) {
        let is_linked =
            |voter: MemberId| voter.node() == local_node || self.is_two_way(voter.node());
        let has_quorum = is_quorum(voters, is_linked);
        let lacks_quorum = !has_quorum && !voters.is_empty();
        let working = || self.outbound.keys().filter_map(|node| self.working(*node));
        let is_unreachable = working().any(|link| link.response.cannot_call_back);
        let is_outnumbered = lacks_quorum && working().any(|link| link.response.has_quorum);

        let voter_nodes = BTreeSet::from_iter(voters.iter().flatten().map(|voter| voter.node()));
        let mut latencies: Vec<Duration> = voter_nodes
            .iter()
            .filter_map(|node| self.working(*node))
            .map(|link| link.round_trip + Duration::from_millis(link.response.sync_ms.into()))
            .chain([sync_time])
            .collect();
        latencies.sort_unstable();
        latencies.truncate(voter_nodes.len() / 2 + 1);
        self.latency = latencies.pop().unwrap_or_default().min(LATENCY_MAX);

        let since = self.outnumbered_since.unwrap_or_else(Instant::now);
        self.outnumbered_since = is_outnumbered.then_some(since);
        self.has_quorum = has_quorum;
        self.is_isolated =
            !has_quorum && is_unreachable || is_outnumbered && since.elapsed() >= ISOLATION_DELAY;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn healthy() -> ProbeResponse {
        ProbeResponse {
            process: 7,
            has_quorum: true,
            ..ProbeResponse::default()
        }
    }

    /// Returns the links of node 1 of four, after its first peers have sent `responses` for a while.
    async fn links_after(responses: &[ProbeResponse]) -> Links {
        let mut links = Links::default();
        for _ in 0..4 {
            for (node, response) in (2..).map(NodeId::new).zip(responses) {
                links.record_response(node, *response, Instant::now(), 0);
            }
            links.evaluate(
                NodeId::new(1),
                &vec![(1..=4).map(MemberId).collect()],
                Duration::ZERO,
            );
            advance(SECOND).await;
        }
        links
    }

    #[tokio::test(start_paused = true)]
    async fn node_is_isolated_only_if_its_own_links_cost_it_the_quorum() {
        let blocked = ProbeResponse {
            cannot_call_back: true,
            ..healthy()
        };
        let survivor = ProbeResponse {
            has_quorum: false,
            ..healthy()
        };
        assert!(
            links_after(&[blocked, blocked, healthy()])
                .await
                .is_isolated
        );
        assert!(links_after(&[healthy()]).await.is_isolated);
        assert!(
            !links_after(&[blocked, healthy(), healthy()])
                .await
                .is_isolated
        );
        assert!(!links_after(&[survivor]).await.is_isolated);
    }

    #[tokio::test(start_paused = true)]
    async fn second_process_of_a_node_is_reported_after_the_time_for_a_reconnect() {
        let mut links = links_after(&[healthy()]).await;
        for second in 0..6 {
            assert!(!links.record_request(NodeId::new(2), 7));
            assert_eq!(links.record_request(NodeId::new(2), 8), second >= 3);
            advance(SECOND).await;
        }
        advance(10 * SECOND).await;
        assert!(
            !links.record_request(NodeId::new(2), 8),
            "this node may have been paused"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn peer_that_keeps_losing_packets_is_slow_although_its_probes_are_prompt() {
        let mut links = Links::default();
        let mut probe = |lost_packets: [u32; 2]| {
            for (node, lost) in (2..).map(NodeId::new).zip(lost_packets) {
                links.record_response(node, healthy(), Instant::now(), lost);
            }
            [2, 3].map(|node| links.is_slow(NodeId::new(node)))
        };
        // Node 3 loses one burst, and then reconnects.
        for lost_packets in [[0, 0], [1, 40], [2, 0]] {
            assert_eq!(probe(lost_packets), [false, false]);
        }
        for lost in 3..6 {
            probe([lost, 0]);
        }
        assert_eq!(probe([6, 0]), [true, false]);
        for _ in 0..30 {
            probe([6, 0]);
        }
        assert_eq!(probe([6, 0]), [false, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_node_raises_the_latency_only_if_the_quorum_needs_it() {
        let slow = ProbeResponse {
            sync_ms: 1000,
            ..healthy()
        };
        assert!(
            links_after(&[slow, healthy(), healthy()])
                .await
                .latency
                .is_zero()
        );
        assert_eq!(links_after(&[slow, healthy()]).await.latency, SECOND);
    }
}
