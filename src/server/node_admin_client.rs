//! What a node asks of all others on behalf of an operator.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use membership::{Member, Membership};
use rpc::{Peers, Service};
use types::NodeId;

use crate::cluster::ClusterHandle;
use crate::node_admin::{NodeRequest, decode_response};

/// How long an answer may take.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// The other nodes, if there are any.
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

    /// This node.
    pub(crate) fn node_id(&self) -> NodeId {
        self.node_id
    }

    /// All nodes, as they say of themselves.
    pub(crate) fn members(&self) -> &Membership {
        &self.members
    }

    /// How long each took to answer last, by its address.
    pub(crate) fn pings(&self) -> BTreeMap<String, Option<Duration>> {
        self.peers.round_trip_times()
    }

    /// Those that live.
    pub(crate) fn live_peers(&self) -> impl Iterator<Item = Member> + use<> {
        let node_id = self.node_id;
        self.members
            .live_members()
            .filter(move |member| member.node != node_id)
    }

    /// Asks one of them; says in one line why there is no answer.
    pub(crate) async fn call(
        &self,
        node: NodeId,
        request: &NodeRequest,
    ) -> Result<Vec<u8>, String> {
        self.call_with_timeout(node, request, DEFAULT_TIMEOUT).await
    }

    /// The same of something that takes its time.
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

    /// Asks all that live.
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
