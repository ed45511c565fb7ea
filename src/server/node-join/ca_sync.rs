//! Fetches the node CA and the cluster secret after a missed rotation, and exchanges certificates
//! during a rotation.
//!
//! Nodes with different CAs cannot connect, so both travel through the join exchange. The caller
//! proves the current root credential, and needs a cluster secret to decrypt the response.

use std::sync::Arc;
use std::time::Duration;

use cluster_state::CaPhase;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use node_drives::topology::Topology;
use proto::Message;
use proto::bootstrap::NodeCaResponse;
use rpc::{JOIN_ALPN, JoinError, Peers, Probe};
use support::tick;
use tokio::time::{Instant, sleep};
use types::NodeId;

use crate::messages::BootstrapRequest;
use crate::node_ca::CaManager;
use crate::peer_acceptor::PeerAcceptor;

/// How long unresponsive peers may delay a start.
const STARTUP_PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const FETCH_RETRY_INTERVAL: Duration = Duration::from_secs(3);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Keeps this node's CA compatible with that of its peers.
pub(crate) struct CaSync {
    acceptor: Arc<PeerAcceptor>,
    topology: Arc<Topology>,
    ca: Arc<CaManager>,
    last_warning: Option<Instant>,
}

impl CaSync {
    pub(crate) fn new(
        acceptor: &Arc<PeerAcceptor>,
        topology: &Arc<Topology>,
        ca: &Arc<CaManager>,
    ) -> Self {
        Self {
            acceptor: Arc::clone(acceptor),
            topology: Arc::clone(topology),
            ca: Arc::clone(ca),
            last_warning: None,
        }
    }

    /// Fetches a newer CA, if a peer has one, before this node accepts any node connection.
    pub(crate) async fn check_at_startup(&mut self) {
        let mut probes = self.probe(|_| true, STARTUP_PROBE_TIMEOUT);
        let mut agreeing = 1;
        let mut mismatched = Vec::new();
        while 2 * agreeing <= self.topology.nodes().len() {
            match probes.next().await {
                Some((_, Probe::Current | Probe::Previous)) => agreeing += 1,
                Some((node, Probe::OtherCa)) => mismatched.push(node),
                Some((_, Probe::Unreachable)) => {}
                None => break,
            }
        }
        self.fetch(&mismatched).await;
    }

    /// Probes the peers without a connection, and all peers while certificates are reissued.
    pub(crate) async fn run(mut self, peers: Arc<Peers>) {
        loop {
            tick(PROBE_INTERVAL).await;
            let version = self.ca.version();
            let is_reissuing = version.phase() == CaPhase::Reissuing;
            let probes = self.probe(
                |node| is_reissuing || !peers.is_reachable(node),
                PROBE_TIMEOUT,
            );
            let mut results: Vec<_> = probes.collect().await;
            results.retain(|(_, result)| *result != Probe::Current);
            if !results.iter().any(|(node, _)| peers.is_reachable(*node)) {
                self.ca.confirm(version);
            }
            results.retain(|(_, result)| *result == Probe::OtherCa);
            let mut mismatched: Vec<NodeId> = results.into_iter().map(|(node, _)| node).collect();
            if self.acceptor.lacks_secret() {
                mismatched = Vec::from_iter(self.topology.nodes());
                mismatched.retain(|node| *node != self.topology.node_id);
            }
            if !mismatched.is_empty() && !self.fetch(&mismatched).await && !is_reissuing {
                sleep(FETCH_RETRY_INTERVAL).await;
            }
        }
    }

    fn probe(
        &self,
        is_wanted: impl Fn(NodeId) -> bool,
        time_limit: Duration,
    ) -> FuturesUnordered<BoxFuture<'static, (NodeId, Probe)>> {
        let probes = FuturesUnordered::new();
        for (node, address) in self.topology.addresses() {
            if node != self.topology.node_id && is_wanted(node) {
                let credentials = self.ca.credentials().clone();
                let probe =
                    async move { (node, credentials.probe(node, &address, time_limit).await) };
                probes.push(probe.boxed());
            }
        }
        probes
    }

    /// Asks `nodes` in turn. Returns whether one of them supplied what this node lacks.
    async fn fetch(&mut self, nodes: &[NodeId]) -> bool {
        if nodes.is_empty() {
            return false;
        }
        let request = BootstrapRequest::GetNodeCa(self.ca.version()).encode();
        let keys = self.acceptor.root_keys().await;
        let addresses = self.topology.addresses();
        for address in nodes.iter().filter_map(|node| addresses.get(node)) {
            let response =
                rpc::join::call(JOIN_ALPN, address, &keys, &request, FETCH_TIMEOUT).await;
            let decode = |bytes: Vec<u8>| NodeCaResponse::decode(&bytes[..]).unwrap_or_default();
            let remedy = match response.map(decode) {
                Ok(response) if response.record.is_empty() => continue,
                Ok(response) => match self.ca.import(&response, address).await {
                    Ok(()) if self.acceptor.lacks_secret() => continue,
                    Ok(()) => return true,
                    Err(remedy) => remedy,
                },
                Err(JoinError::WrongKey) => {
                    "if this node missed a rotation, restart it with the current root credential, and the current SARSEN_CLUSTER_SECRET if it has one; if it was also restored or recovered, that discards the changes that its peers have accepted since".to_owned()
                }
                Err(error) => {
                    tracing::debug!(address, %error, "failed to fetch the node CA");
                    continue;
                }
            };
            if self
                .last_warning
                .is_none_or(|at| at.elapsed() > WARNING_INTERVAL)
            {
                self.last_warning = Some(Instant::now());
                tracing::warn!(address, remedy, "cannot fetch the node CA from a peer");
            }
        }
        false
    }
}
