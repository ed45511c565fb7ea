//! Probes every peer once a second, for its reachability, identity, latency and clock.

use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::Duration;

use proto::raft::ProbeResponse;
use tokio::time::{Instant, sleep};
use types::{NodeId, Timestamp};

use crate::handle::ClusterState;
use crate::transport::{RaftRequest, RaftResponse};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval after a failure. It is short because startup waits for the first responses.
const PROBE_RETRY_DELAY: Duration = Duration::from_millis(200);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Probes one peer until it is removed or the handle is dropped.
pub(crate) async fn probe_loop(cluster_state: Weak<ClusterState>, peer: NodeId) {
    while let Some(cluster_state) = cluster_state.upgrade()
        && cluster_state.nodes().contains_key(&peer)
    {
        let responded = cluster_state.probe(peer).await;
        cluster_state.evaluate_links();
        drop(cluster_state);
        let delay = if responded {
            PROBE_INTERVAL
        } else {
            PROBE_RETRY_DELAY
        };
        sleep(delay).await;
    }
}

impl ClusterState {
    async fn probe(&self, peer: NodeId) -> bool {
        let sent_at = Instant::now();
        let request = RaftRequest::Probe(self.process);
        let time_limit = self.scaled(PROBE_TIMEOUT);
        let Ok(RaftResponse::Probe(response)) = self.client(peer).call(&request, time_limit).await
        else {
            self.links.lock().record_failure(peer);
            return false;
        };
        // The reading counts as taken now, so it errs toward the past: by too much if this process
        // was paused.
        if sent_at.elapsed() <= time_limit {
            let wall = Timestamp::from_millis(response.wall_clock_ms);
            let cluster = response.cluster_time_ms.map(Timestamp::from_millis);
            self.time.observe(peer, wall, cluster, Instant::now());
        }
        let lost_packets = self.raw_transport.lost_packets(peer);
        self.links
            .lock()
            .record_response(peer, response, sent_at, lost_packets);
        true
    }

    pub(crate) fn evaluate_links(&self) {
        let voters = self.voter_sets();
        let sync_time = self.sync_time();
        self.links.lock().evaluate(self.node, &voters, sync_time);
    }

    pub(crate) fn probe_response(&self, from: NodeId, process: u64) -> ProbeResponse {
        let cannot_call_back = self.links.lock().record_request(from, process);
        let has_quorum = self.links.lock().has_quorum;
        ProbeResponse {
            process: self.process,
            member: (!self.is_detached()).then_some(self.member.0),
            can_vote: self.can_vote(),
            cannot_call_back,
            has_quorum,
            sync_ms: u32::try_from(self.sync_time().as_millis()).unwrap_or(u32::MAX),
            wall_clock_ms: self.time.local_now().as_millis(),
            cluster_time_ms: self.time.confirmed_now().map(Timestamp::as_millis),
            membership_index: self.with_metrics(|metrics| {
                let logged = metrics.membership_config.log_id().as_ref();
                logged.map_or(0, |entry| entry.index)
            }),
        }
    }

    /// See [`Links::scale`](crate::links::Links::scale).
    pub(crate) fn scaled(&self, base: Duration) -> Duration {
        self.links.lock().scale(base)
    }

    /// Whether this node has contact with peers, but no quorum that it can call and be called by.
    /// Such a node neither leads nor holds leases.
    pub fn is_isolated(&self) -> bool {
        self.links.lock().is_isolated
    }

    /// Whether `peer` reports that it cannot call this process.
    pub fn is_unreachable_from(&self, peer: NodeId) -> bool {
        self.links.lock().is_unreachable_from(peer)
    }

    /// Whether this node and `peer` can call each other.
    pub fn is_linked_with(&self, peer: NodeId) -> bool {
        self.links.lock().is_two_way(peer)
    }

    /// Whether `peer` has recently responded more slowly than other peers.
    pub fn is_slow_peer(&self, peer: NodeId) -> bool {
        self.links.lock().is_slow(peer)
    }

    /// Returns the nodes with a process that calls this node, but does not respond at the node's
    /// address.
    pub fn one_way_callers(&self) -> BTreeSet<NodeId> {
        self.links.lock().one_way_callers()
    }

    /// Returns the average duration of this node's recent Raft log writes, or zero without any.
    pub fn sync_time(&self) -> Duration {
        self.log.sync_time()
    }
}
