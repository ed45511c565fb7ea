//! The client side of the node admin RPC.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use membership::{Member, Membership};
use rpc::{Peers, Service};
use types::NodeId;

use crate::cluster::ClusterHandle;
use crate::node_admin::{NodeRequest, decode_response};

/// Default time limit for a response.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends admin requests to the other nodes of the cluster.
#[derive(Clone)]
pub(crate) struct NodeAdminClient {
    node_id: NodeId,
    members: Arc<Membership>,
    peers: Arc<Peers>,
}

impl NodeAdminClient {
    pub(crate) fn new(cluster_handle: &ClusterHandle) -> Self {
        Self {
            node_id: cluster_handle.process.0,
            members: Arc::clone(&cluster_handle.publisher.members),
            peers: Arc::clone(&cluster_handle.peers),
        }
    }

    /// Returns the local node's ID.
    pub(crate) fn node_id(&self) -> NodeId {
        self.node_id
    }

    /// Returns the gossip view of all nodes.
    pub(crate) fn members(&self) -> &Membership {
        &self.members
    }

    /// Returns the last round-trip time to each peer, by address.
    pub(crate) fn pings(&self) -> BTreeMap<String, Option<Duration>> {
        self.peers.round_trip_times()
    }

    /// Returns the live nodes other than this one.
    pub(crate) fn live_peers(&self) -> impl Iterator<Item = Member> + use<> {
        let node_id = self.node_id;
        self.members
            .live_members()
            .filter(move |member| member.node != node_id)
    }

    /// Sends a request to one node. An error is a one-line message.
    pub(crate) async fn call(
        &self,
        node: NodeId,
        request: &NodeRequest,
    ) -> Result<Vec<u8>, String> {
        self.call_with_timeout(node, request, DEFAULT_TIMEOUT).await
    }

    /// Like [`Self::call`], with a custom time limit.
    pub(crate) async fn call_with_timeout(
        &self,
        node: NodeId,
        request: &NodeRequest,
        time_limit: Duration,
    ) -> Result<Vec<u8>, String> {
        let request = serde_json::to_vec(request).map_err(|error| error.to_string())?;
        let call = self
            .peers
            .call(node, Service::Node, request.into(), time_limit);
        decode_response(call.await.map_err(|error| error.to_string())?.into())
    }

    /// Sends a request to all live peers concurrently.
    pub(crate) async fn broadcast(
        &self,
        request: &NodeRequest,
    ) -> Vec<(NodeId, Result<Vec<u8>, String>)> {
        let calls = self
            .live_peers()
            .map(async |member| (member.node, self.call(member.node, request).await));
        join_all(calls).await
    }
}
