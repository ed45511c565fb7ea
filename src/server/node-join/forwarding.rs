//! Forwards requests to the leaseholder of a slot.

use std::sync::Arc;

use cluster_state::ClusterState;
use futures_util::future::join_all;
use membership::Membership;
use proto::forward::{ForwardRequest, ForwardResponse};
use rpc::CallError;
use store::{ForwardError, ForwardFuture, ForwardTransport};
use tokio::sync::watch;
use types::{NodeId, Slot};

use crate::handle::ClusterHandle;
use crate::relay::Relay;

/// Looks up leaseholders in the cluster state and sends them forwarded requests.
pub(crate) struct LeaseRouter {
    node_id: NodeId,
    cluster_state: Arc<ClusterState>,
    members: Arc<Membership>,
    relay: Arc<Relay>,
    /// The last Raft index that has been applied to the store.
    applied: watch::Receiver<u64>,
}

impl LeaseRouter {
    /// Creates the router, and starts relaying the requests of peers.
    pub(crate) fn new(handle: &ClusterHandle, applied: watch::Receiver<u64>) -> Self {
        let members = &handle.publisher.members;
        let relay = Relay::new(Arc::clone(&handle.peers), Arc::clone(members));
        handle.host.register_service(Arc::<Relay>::clone(&relay));
        Self {
            node_id: handle.process.0,
            cluster_state: Arc::clone(&handle.publisher.cluster_state),
            members: Arc::clone(members),
            relay,
            applied,
        }
    }
}

fn map_call_error(
    response: Result<ForwardResponse, CallError>,
) -> Result<ForwardResponse, ForwardError> {
    response.map_err(|error| match error {
        CallError::Unreachable(reason) | CallError::Rejected(reason) => {
            ForwardError::NotExecuted(reason)
        }
        CallError::NoResponse(reason) | CallError::Failed(reason) => {
            ForwardError::OutcomeUnknown(reason)
        }
    })
}

impl ForwardTransport for LeaseRouter {
    fn send(
        &self,
        slot: Slot,
        request: ForwardRequest,
    ) -> ForwardFuture<Result<ForwardResponse, ForwardError>> {
        let lease = self.cluster_state.view().leases.get(slot.index()).copied();
        let leaseholder = lease.map(|lease| lease.node);
        let Some(leaseholder) =
            leaseholder.filter(|node| *node != NodeId::NONE && *node != self.node_id)
        else {
            let reason = "the slot is being handed over".to_owned();
            return Box::pin(async { Err(ForwardError::NotExecuted(reason)) });
        };
        let relay = Arc::clone(&self.relay);
        Box::pin(async move { map_call_error(relay.send(leaseholder, request).await) })
    }

    fn broadcast(
        &self,
        request: ForwardRequest,
    ) -> ForwardFuture<Vec<Result<ForwardResponse, ForwardError>>> {
        let live = self.members.live_members();
        let peers = live.filter(|member| member.node != self.node_id);
        let calls: Vec<_> = peers
            .map(|member| {
                let relay = Arc::clone(&self.relay);
                let request = request.clone();
                async move { map_call_error(relay.send(member.node, request).await) }
            })
            .collect();
        Box::pin(join_all(calls))
    }

    fn catch_up(&self) -> ForwardFuture<bool> {
        Box::pin(maintenance::catch_up(
            Arc::clone(&self.cluster_state),
            self.applied.clone(),
        ))
    }
}
