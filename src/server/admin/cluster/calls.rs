//! The call to one or all nodes, including this one.
//!
//! A row that is marked `OnNodes` implements [`NodeHandler`], or this crate does not compile. Its
//! calls travel as JSON in the `Execute` method of `NodeAdmin`.

use std::collections::BTreeMap;
use std::time::Duration;

use admin_types::routes::{self, OnNodes, Request, Route};
use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use proto::admin::{self as pb, JsonDocument};
use rpc::CallError;
use serde::Serialize;
use serde::de::DeserializeOwned;
use server_node::local_node::LocalNode;
use types::NodeId;

use crate::cluster::ClusterAdmin;

/// The usual time limit for the response of a peer.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(10);
/// The error for a request that this node cannot decode.
pub(crate) const UNSUPPORTED: &str =
    "unsupported request; the node may be running a different release";

/// The result of each node, by address. An error is a one-line message.
pub(crate) type ByNode<T> = BTreeMap<String, Result<T, String>>;

/// One node's part of an operation. The node that received the request has authorized it.
///
/// The input and the output are part of the node protocol: see `proto/README.md`.
pub(crate) trait NodeHandler: OnNodes {
    type Input: Serialize + DeserializeOwned + Clone + Send + Sync;
    type Output: Serialize + DeserializeOwned + Send;

    /// Executes the part of `node`, which is this one.
    fn execute(
        input: Self::Input,
        node: &LocalNode,
    ) -> impl Future<Output = Result<Self::Output, String>> + Send;
}

impl ClusterAdmin {
    /// Returns the live nodes other than this one.
    pub(crate) fn live_peers(&self) -> Vec<NodeId> {
        let peers = self.node.admin_client.live_peers();
        peers.map(|member| member.node).collect()
    }

    /// Returns the live peers and this node.
    pub(crate) fn live_node_ids(&self) -> Vec<NodeId> {
        [self.live_peers(), vec![self.node.topology.node_id]].concat()
    }

    /// Has one node execute its part of `R`. The time limit applies only to a peer.
    pub(crate) fn ask<R: NodeHandler>(
        &self,
        node: NodeId,
        input: R::Input,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<R::Output, String>> {
        if node == self.node.topology.node_id {
            return Box::pin(R::execute(input, &self.node));
        }
        let request = to_request::<R>(&input);
        Box::pin(async move { from_document(self.send(node, request?, timeout).await?) })
    }

    /// Has a peer execute its part. A peer that lacks the operation fails like an unreachable one.
    async fn send(
        &self,
        peer: NodeId,
        request: pb::ExecuteRequest,
        timeout: Duration,
    ) -> Result<JsonDocument, String> {
        let client = &self.node.admin_client;
        let response = client.try_call(peer, request.clone(), timeout).await;
        if let Err(CallError::Rejected(_)) = response
            && let Some(response) = self.send_to_level_9(peer, &request, timeout).await
        {
            return response;
        }
        response.map_err(|error| error.to_string())
    }

    /// Calls `nodes` concurrently.
    pub(crate) async fn ask_each<R: NodeHandler>(
        &self,
        nodes: Vec<NodeId>,
        input: R::Input,
        timeout: Duration,
    ) -> BTreeMap<NodeId, Result<R::Output, String>> {
        let call = |node: &NodeId| self.ask::<R>(*node, input.clone(), timeout);
        let calls = Vec::from_iter(nodes.iter().map(call));
        let results = join_all(calls).await;
        nodes.into_iter().zip(results).collect()
    }

    /// Calls all nodes of the deployment. Those that are not live fail at once, and those that
    /// were drained and switched off are omitted.
    pub(crate) async fn ask_all<R: NodeHandler>(
        &self,
        input: R::Input,
        timeout: Duration,
    ) -> ByNode<R::Output> {
        let own = self.node.topology.node_id;
        let (mut addresses, mut live) = (self.addresses(), self.live_node_ids());
        addresses.retain(|node, _| !self.node.cluster_state.is_absent(*node));
        addresses.insert(own, self.address(own));
        live.retain(|node| addresses.contains_key(node));
        let mut results = self.ask_each::<R>(live, input, timeout).await;
        let unreachable = || Err("node is unreachable".to_owned());
        let result = |(node, address)| (address, results.remove(&node).unwrap_or_else(unreachable));
        addresses.into_iter().map(result).collect()
    }
}

/// Returns the name of an operation on the wire.
pub(crate) fn operation_name(route: &Route) -> String {
    format!("{} {}", route.method, route.path)
}

fn to_request<R: NodeHandler>(input: &R::Input) -> Result<pb::ExecuteRequest, String> {
    Ok(pb::ExecuteRequest {
        operation: operation_name(R::ROUTE),
        input: to_document(input)?.json,
    })
}

type Executor = fn(Bytes, &LocalNode) -> BoxFuture<'_, Result<JsonDocument, String>>;

fn execute_as<R: NodeHandler>(
    input: Bytes,
    node: &LocalNode,
) -> BoxFuture<'_, Result<JsonDocument, String>> {
    Box::pin(async move {
        let input = serde_json::from_slice(&input).map_err(|_| UNSUPPORTED)?;
        to_document(&R::execute(input, node).await?)
    })
}

macro_rules! executors {
    (@ $name:ident OnNodes) => {
        (routes::$name::ROUTE, execute_as::<routes::$name>)
    };
    ($($name:ident $(: $marker:ident)?,)*) => {
        const EXECUTORS: &[(&Route, Executor)] = &[$($(executors!(@ $name $marker),)?)*];
    };
}
admin_types::with_all_requests!(executors);

fn find_executor(operation: &str) -> Option<&'static (&'static Route, Executor)> {
    let mut executors = EXECUTORS.iter();
    executors.find(|(route, _)| operation_name(route) == operation)
}

/// Executes this node's part of an operation for a peer.
pub(crate) async fn serve(
    request: pb::ExecuteRequest,
    node: &LocalNode,
) -> Result<JsonDocument, String> {
    let (_, execute) = find_executor(&request.operation).ok_or(UNSUPPORTED)?;
    execute(request.input, node).await
}

pub(crate) fn to_document(value: &impl Serialize) -> Result<JsonDocument, String> {
    let json = serde_json::to_vec(value).map_err(|error| error.to_string())?;
    Ok(JsonDocument { json: json.into() })
}

/// Parses a document that another node returned.
fn from_document<T: DeserializeOwned>(document: JsonDocument) -> Result<T, String> {
    serde_json::from_slice(&document.json).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_names_its_row_and_carries_its_input() {
        let request = to_request::<routes::GetMetricsHistory>(&(100, 10)).unwrap();
        assert_eq!(
            (&*request.operation, &*request.input),
            ("GET metrics-history", &b"[100,10]"[..])
        );
        let (route, _) = find_executor(&request.operation).unwrap();
        assert_eq!(route.path, "metrics-history");
    }

    #[test]
    fn peer_cannot_call_a_row_that_has_no_part_on_nodes() {
        assert!(find_executor("GET jobs").is_some());
        for operation in ["POST jobs", "PUT add-user", "jobs", ""] {
            assert!(find_executor(operation).is_none(), "{operation}");
        }
    }
}
