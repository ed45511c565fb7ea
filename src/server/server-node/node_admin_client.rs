//! The client side of the node admin RPC.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use membership::{Member, Membership};
use node_join::ClusterHandle;
use proto::Method;
use proto::admin::Request;
use rpc::{CallError, Peers, RpcServer, Traffic};
use types::NodeId;

/// Default time limit for a response.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends admin requests to the other nodes, of which there may be none.
#[derive(Clone)]
pub struct NodeAdminClient {
    node_id: NodeId,
    members: Arc<Membership>,
    peers: Arc<Peers>,
    server: Arc<RpcServer>,
}

impl NodeAdminClient {
    /// Creates a client that shares the node's connections to its peers.
    pub(crate) fn new(cluster_handle: &ClusterHandle) -> Self {
        Self {
            node_id: cluster_handle.process.0,
            members: Arc::clone(&cluster_handle.publisher.members),
            peers: Arc::clone(&cluster_handle.peers),
            server: Arc::clone(&cluster_handle.host),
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

    /// Returns the totals of all connections to and from other nodes.
    pub(crate) fn traffic(&self) -> Traffic {
        [self.peers.traffic(), self.server.traffic()]
            .into_iter()
            .sum()
    }

    pub(crate) fn has_unresolved_peers(&self) -> bool {
        self.peers.has_unresolved_names()
    }

    /// Returns the live nodes other than this one.
    pub fn live_peers(&self) -> impl Iterator<Item = Member> + use<> {
        let node_id = self.node_id;
        self.members
            .live_members()
            .filter(move |member| member.node != node_id)
    }

    /// Sends a request to one node. An error is a one-line message.
    pub async fn call<M: Method<Request>>(
        &self,
        node: NodeId,
        request: M,
    ) -> Result<M::Response, String> {
        self.call_with_timeout(node, request, DEFAULT_TIMEOUT).await
    }

    /// Like [`Self::call`], with a custom time limit.
    pub async fn call_with_timeout<M: Method<Request>>(
        &self,
        node: NodeId,
        request: M,
        time_limit: Duration,
    ) -> Result<M::Response, String> {
        let response = self.peers.call_admin(node, request, time_limit).await;
        response.map_err(|error| error.to_string())
    }

    /// Like [`Self::call_with_timeout`], but an error tells whether the request was executed.
    pub async fn try_call<M: Method<Request>>(
        &self,
        node: NodeId,
        request: M,
        time_limit: Duration,
    ) -> Result<M::Response, CallError> {
        self.peers.call_admin(node, request, time_limit).await
    }

    /// Sends a request to all live peers concurrently.
    pub async fn broadcast<M: Method<Request> + Clone>(
        &self,
        request: M,
    ) -> Vec<(NodeId, Result<M::Response, String>)> {
        let calls = self.live_peers().map(move |member| {
            let call = self.call(member.node, request.clone());
            async move { (member.node, call.await) }
        });
        join_all(calls).await
    }
}
