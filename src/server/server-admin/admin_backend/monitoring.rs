//! Collects the fault-tolerance map, the metrics history and the load of tenants.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admin_api::{AdminFuture, AssumedFailures, ByNode, Monitoring, SamplesByNode};
use admin_types::fault_map::{FaultMap, MapDrive, MapNode, MapSet};
use admin_types::tenants::{Activity, Scope};
use drive::{Drive, Status};
use futures_util::future::join_all;
use proto::Method;
use proto::admin as pb;
use serde::de::DeserializeOwned;
use server_node::drives::drive_handle::DriveHandle;
use server_node::fault_tolerance;
use server_node::local_node::{LocalNode, all_drives};

use crate::admin_backend::ClusterAdmin;
use crate::node_admin::{activity, from_document};

/// Timeout for the samples of a peer. It is short so that one hung node does not block the charts.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);

impl ClusterAdmin {
    /// Collects a document from each node: by `request` from peers, and by `local` from this one.
    fn collect<M, T>(
        &self,
        request: M,
        local: impl Fn(&LocalNode) -> T + Send + Sync + 'static,
    ) -> AdminFuture<ByNode<T>>
    where
        M: Method<pb::Request, Response = pb::JsonDocument> + Copy + Send + Sync + 'static,
        T: DeserializeOwned + Send + 'static,
    {
        let (node, addresses) = (Arc::clone(&self.node), self.addresses());
        let reports = self.node_reports();
        Box::pin(async move {
            let results = addresses.into_iter().map(async |(target, address)| {
                let is_alive = reports.get(&target).is_some_and(|(alive, _)| *alive);
                let document = match &node.admin_client {
                    _ if target == node.topology.node_id => Ok(local(&node)),
                    Some(client) if is_alive => {
                        let response = client.call_with_timeout(target, request, PEER_TIMEOUT);
                        response.await.and_then(from_document)
                    }
                    _ => Err("node is unreachable".to_owned()),
                };
                (address, document)
            });
            join_all(results).await.into_iter().collect()
        })
    }

    fn drive_name(&self, handle: &DriveHandle) -> String {
        format!("{}{}", self.address(handle.node()), handle.path().display())
    }

    fn map_nodes(&self, failures: &AssumedFailures) -> Vec<MapNode> {
        let (reports, raft) = (self.node_reports(), &self.node.cluster_state);
        let (voters, leader) = (raft.voters(), raft.leader());
        let nodes = self.addresses().into_iter().map(|(node, address)| {
            let online = reports.get(&node).is_some_and(|(alive, _)| *alive);
            MapNode {
                online,
                voter: voters.contains(&node.as_u64()),
                leader: online && leader == Some(node.as_u64()),
                assumed_failed: failures.nodes.contains(&address),
                address,
            }
        });
        nodes.collect()
    }
}

impl Monitoring for ClusterAdmin {
    fn fault_map(&self, failures: &AssumedFailures) -> FaultMap {
        let node = &self.node;
        let is_failed = |handle: &DriveHandle| {
            failures.nodes.contains(&self.address(handle.node()))
                || failures.drives.contains(&self.drive_name(handle))
        };
        let nodes = self.map_nodes(failures);
        let stops_node = nodes.iter().any(|it| it.online && it.assumed_failed);
        let (tolerance, by_set) = fault_tolerance::simulate(node, &is_failed, stops_node);
        let space: BTreeMap<_, _> = all_drives(&node.topology, node.admin_client.as_ref())
            .iter()
            .map(|it| ((it.pool, it.set, it.index), (it.total, it.free)))
            .collect();
        let describe_drive = |handle: &Arc<DriveHandle>| {
            let (at, state) = (handle.identity(), state_name(&handle.status()));
            let space = space.get(&(at.pool, at.set, at.drive_index)).copied();
            let (total_bytes, free_bytes) =
                space.filter(|_| state != "offline").unwrap_or_default();
            MapDrive {
                id: self.drive_name(handle),
                node: self.address(handle.node()),
                path: handle.path().display().to_string(),
                state: state.to_owned(),
                assumed_failed: is_failed(handle),
                total_bytes,
                free_bytes,
                holds_object: None,
            }
        };
        let sets = node.topology.sets.iter().zip(by_set);
        let sets = sets.map(|(set, tolerance)| MapSet {
            pool: set.id.0,
            set: set.id.1,
            data: node.classes(set).standard.data(),
            parity: node.classes(set).standard.parity(),
            in_use: node.store.is_pool_in_use(set.id.0),
            read: tolerance.read,
            write: tolerance.write,
            drives: set.drives.iter().map(describe_drive).collect(),
        });
        FaultMap {
            tolerance,
            nodes,
            sets: sets.collect(),
            ..FaultMap::default()
        }
    }

    fn metrics_history(&self, since_s: u64, step_s: u64) -> AdminFuture<SamplesByNode> {
        let request = pb::MetricsHistoryRequest { since_s, step_s };
        self.collect(request, move |node| {
            node.samples.downsample(since_s, step_s)
        })
    }

    fn activity(&self, scope: Scope) -> AdminFuture<ByNode<Vec<Activity>>> {
        let request = pb::ActivityRequest {
            buckets: scope == Scope::Bucket,
        };
        self.collect(request, move |node| activity(node, request))
    }
}

fn state_name(status: &Status) -> &'static str {
    match status {
        Status::Online => "online",
        Status::Rebuilding => "healing",
        Status::ReadOnly => "readOnly",
        Status::Full => "full",
        Status::Offline(_) => "offline",
    }
}
