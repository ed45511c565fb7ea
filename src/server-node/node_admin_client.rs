//! The client side of the node admin RPC.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use membership::{Member, Membership};
use rpc::{Peers, Service};
use server_cluster::ClusterHandle;
use types::NodeId;

use crate::node_request::{NodeRequest, decode_response};

/// Default time limit for a response.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// A peer, and its response or a one-line error message.
pub type PeerResponse = (NodeId, Result<Vec<u8>, String>);

/// Sends admin requests to the other nodes of the cluster.
#[derive(Clone)]
pub struct NodeAdminClient {
    node_id: NodeId,
    members: Arc<Membership>,
    peers: Arc<Peers>,
}

impl NodeAdminClient {
    /// Creates a client that shares the node's connections to its peers.
    pub fn new(cluster_handle: &ClusterHandle) -> Self {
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
    pub fn members(&self) -> &Membership {
        &self.members
    }

    /// Returns the last round-trip time to each peer, by address.
    pub(crate) fn pings(&self) -> BTreeMap<String, Option<Duration>> {
        self.peers.round_trip_times()
    }

    /// Returns the live nodes other than this one.
    pub fn live_peers(&self) -> impl Iterator<Item = Member> + use<> {
        let node_id = self.node_id;
        self.members
            .live_members()
            .filter(move |member| member.node != node_id)
    }

    /// Sends a request to one node.
    ///
    /// # Errors
    ///
    /// Returns a one-line message if the node does not respond in time or the request fails.
    pub fn call<'a>(
        &'a self,
        node: NodeId,
        request: &'a NodeRequest,
    ) -> BoxFuture<'a, Result<Vec<u8>, String>> {
        Box::pin(async move { self.call_with_timeout(node, request, DEFAULT_TIMEOUT).await })
    }

    /// Like [`Self::call`], with a custom time limit.
    ///
    /// # Errors
    ///
    /// The same as [`Self::call`].
    pub fn call_with_timeout<'a>(
        &'a self,
        node: NodeId,
        request: &'a NodeRequest,
        time_limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<u8>, String>> {
        Box::pin(async move {
            let request = serde_json::to_vec(request).map_err(|error| error.to_string())?;
            let call = self
                .peers
                .call(node, Service::Node, request.into(), time_limit);
            decode_response(call.await.map_err(|error| error.to_string())?.into())
        })
    }

    /// Sends a request to all live peers concurrently.
    pub fn broadcast<'a>(&'a self, request: &'a NodeRequest) -> BoxFuture<'a, Vec<PeerResponse>> {
        Box::pin(async move {
            let calls = self
                .live_peers()
                .map(async |member| (member.node, self.call(member.node, request).await));
            join_all(calls).await
        })
    }
}
