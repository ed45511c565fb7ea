//! Raft and request forwarding transports over the simulated network.

use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, RaftTransport, RaftTransportError, TransportFuture};
use futures_util::future::join_all;
use proto::forward::{ForwardRequest, ForwardResponse};
use store::{ForwardError, ForwardFuture, ForwardTransport};
use tokio::sync::watch;
use tokio::time::timeout;
use types::{NodeId, Slot};

use crate::mutants::Mutant;
use crate::net::{CallError, Process, Traffic};
use crate::world::World;

/// The timeout of a forwarded request.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(45);

/// Returns the one-based node ID for a node index.
pub(crate) fn node_id(node: usize) -> NodeId {
    NodeId::new(u64::try_from(node).unwrap() + 1)
}

/// Sends Raft messages to other nodes.
pub(crate) struct SimRaftTransport(pub(crate) Arc<World>, pub(crate) Process);

impl RaftTransport for SimRaftTransport {
    fn call(
        &self,
        to: NodeId,
        request: proto::raft::Request,
        time_limit: Duration,
    ) -> TransportFuture {
        let world = Arc::clone(&self.0);
        let local = self.1;
        let node = usize::try_from(to.as_u64() - 1).unwrap();
        let handler = move || async move {
            world
                .cluster_state(node)?
                .handle_request(node_id(local.node), request)
                .await
                .ok()
        };
        let call = self.0.net.call_node(local, node, Traffic::Control, handler);
        Box::pin(async move {
            match timeout(time_limit, call).await {
                Ok(Ok(Some(response))) => Ok(response),
                Ok(Ok(None) | Err(CallError::NotSent)) => {
                    Err(RaftTransportError::Unreachable("refused".into()))
                }
                _ => Err(RaftTransportError::NoResponse("no response".into())),
            }
        })
    }
}

/// Forwards requests to the leaseholders named in this node's cluster state.
pub(crate) struct SimForwarder {
    pub(crate) world: Arc<World>,
    pub(crate) local: Process,
    pub(crate) cluster_state: Arc<ClusterState>,
    pub(crate) synced_index: watch::Receiver<u64>,
}

impl SimForwarder {
    fn send_to_node(
        &self,
        node: usize,
        request: ForwardRequest,
    ) -> ForwardFuture<Result<ForwardResponse, ForwardError>> {
        let world = Arc::clone(&self.world);
        let handler = move || async move {
            let services = world.services(node)?;
            let drain = Some(services.store.decode_forwarded(request.clone()))
                .filter(|request| request.is_drain());
            match drain.filter(|_| world.plan.mutant == Some(Mutant::DrainWithoutCatchUp)) {
                Some(drain) => Some(services.store.handle_forwarded(drain).await),
                None => {
                    maintenance::handle_forwarded(&services.bucket_state, &services.store, request)
                        .await
                        .ok()
                }
            }
        };
        let call = self
            .world
            .net
            .call_node(self.local, node, Traffic::Data, handler);
        Box::pin(async move {
            match timeout(FORWARD_TIMEOUT, call).await {
                Ok(Ok(Some(response))) => Ok(response),
                Ok(Ok(None) | Err(CallError::NotSent)) => {
                    Err(ForwardError::NotExecuted("not reached".into()))
                }
                _ => Err(ForwardError::OutcomeUnknown("no response".into())),
            }
        })
    }
}

impl ForwardTransport for SimForwarder {
    fn send(
        &self,
        slot: Slot,
        request: ForwardRequest,
    ) -> ForwardFuture<Result<ForwardResponse, ForwardError>> {
        let lease = self.cluster_state.view().leases.get(slot.index()).copied();
        let nodes = 0..self.world.net.nodes();
        let leaseholder =
            lease.and_then(|lease| nodes.clone().find(|node| node_id(*node) == lease.node));
        match leaseholder.filter(|node| *node != self.local.node) {
            Some(node) if self.world.plan.mutant == Some(Mutant::SendTwice) => {
                let first = self.send_to_node(node, request.clone());
                let second = self.send_to_node(node, request);
                Box::pin(async move {
                    match first.await {
                        Err(ForwardError::OutcomeUnknown(_)) => second.await,
                        response => response,
                    }
                })
            }
            Some(node) => self.send_to_node(node, request),
            None => Box::pin(async {
                Err(ForwardError::NotExecuted(
                    "the lease is being transferred".into(),
                ))
            }),
        }
    }

    fn broadcast(
        &self,
        request: ForwardRequest,
    ) -> ForwardFuture<Vec<Result<ForwardResponse, ForwardError>>> {
        let nodes = 0..self.world.net.nodes();
        let others = nodes.filter(|node| *node != self.local.node);
        let responses: Vec<_> = others
            .map(|node| self.send_to_node(node, request.clone()))
            .collect();
        // Drop failures: gossip could have declared any unresponsive node dead, and it would then
        // not be contacted.
        let keep_successful =
            |responses: Vec<Result<_, _>>| responses.into_iter().filter(Result::is_ok).collect();
        Box::pin(async move { keep_successful(join_all(responses).await) })
    }

    fn catch_up(&self) -> ForwardFuture<bool> {
        Box::pin(maintenance::catch_up(
            Arc::clone(&self.cluster_state),
            self.synced_index.clone(),
        ))
    }
}
