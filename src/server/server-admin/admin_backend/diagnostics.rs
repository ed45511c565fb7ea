//! Admin diagnostics: traces, speed tests, host metrics, profiles, sessions and record inspection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admin_api::{
    AdminFuture, Availability, Diagnostics, HostMetrics, HostMetricsByNode, Profile,
    ProfileRequest, RecordsByDrive, SpeedTestRequest, StreamRequest,
};
use auth::Session;
use bytes::Bytes;
use drive::{NEARLY_FULL_PERCENT, used_percent};
use futures_util::future::join_all;
use membership::NodeDriveStatus;
use proto::{Convert, admin as pb};
use server_node::fault_tolerance;
use server_node::local_node::{LocalNode, all_drives};
use server_node::streaming::stream_events;
use server_telemetry::router::MonitoredNode;
use store::DriveInspection;
use tokio::sync::mpsc;
use types::{BucketId, NodeId, ObjectKey};

use crate::admin_backend::ClusterAdmin;
use crate::node_admin::from_document;
use crate::speedtest::{SpeedTestRunner, error_line};

/// Time allowed for a response beyond the profiling duration.
const PROFILE_TIMEOUT_MARGIN: Duration = Duration::from_secs(10);

impl ClusterAdmin {
    /// Returns a warning if the drive is full or nearly full.
    fn space_warning(&self, drive: &NodeDriveStatus) -> Option<String> {
        let usage = match used_percent(drive.total, drive.free) {
            _ if drive.state == "full" => "full".to_owned(),
            percent @ NEARLY_FULL_PERCENT.. => format!("{percent}% full"),
            _ => return None,
        };
        let mut sets = self.node.topology.sets.iter();
        let set = sets.find(|set| set.id == (drive.pool, drive.set))?;
        let handle = set.drives.get(usize::from(drive.index))?;
        let (node, path) = (self.address(handle.node()), handle.path().display());
        Some(format!("drive {node}{path} is {usage}"))
    }
}

impl Diagnostics for ClusterAdmin {
    fn availability(&self) -> Availability {
        let node = &self.node;
        let blocker = node.health().write_blocker();
        let prefix = Availability::WRITE_WARNING_PREFIX;
        let mut warnings = Vec::from_iter(blocker.map(|reason| format!("{prefix}{reason}")));
        warnings.extend(node.node_warnings());
        warnings.extend(fault_tolerance::redundancy_warnings(node));
        warnings.extend(fault_tolerance::layout_warning(node).map(str::to_owned));
        let drives = all_drives(&node.topology, node.admin_client.as_ref());
        warnings.extend(drives.iter().filter_map(|drive| self.space_warning(drive)));
        warnings.extend(self.updater.warnings());
        Availability {
            tolerance: fault_tolerance::remaining(node),
            warnings,
        }
    }

    fn subscribe(&self, filter: StreamRequest) -> mpsc::Receiver<Bytes> {
        let (node, nodes) = (&self.node, self.addresses());
        let admin_client = self.node.admin_client.as_ref();
        stream_events(&filter, &node.sources, admin_client, &nodes, &node.draining)
    }

    fn speed_test(&self, kind: SpeedTestRequest) -> mpsc::Receiver<Bytes> {
        let (sender, receiver) = mpsc::channel(1);
        let Ok(guard) = Arc::clone(&self.speed_test_lock).try_lock_owned() else {
            let busy = error_line("another speed test is running".to_owned());
            // The new channel has capacity for this line.
            let _ = sender.try_send(busy);
            return receiver;
        };
        let test = SpeedTestRunner {
            node: Arc::clone(&self.node),
            nodes: self.addresses(),
        };
        // Run to completion even if the client disconnects, so that the test data is removed.
        tokio::spawn(async move {
            let _guard = guard;
            test.run(kind, &sender).await;
        });
        receiver
    }

    fn host_metrics(&self) -> AdminFuture<HostMetricsByNode> {
        let (node, admin_client) = (Arc::clone(&self.node), self.node.admin_client.clone());
        let addresses = self.addresses();
        Box::pin(async move {
            let mut results: BTreeMap<NodeId, Result<HostMetrics, String>> = BTreeMap::new();
            if let Some(admin_client) = admin_client {
                let peers = admin_client
                    .broadcast(pb::HostMetricsRequest {})
                    .await
                    .into_iter();
                results
                    .extend(peers.map(|(node, response)| (node, response.and_then(from_document))));
            }
            results.insert(node.topology.node_id, Ok(node.host_metrics().await));
            let no_response = || Err("node is unreachable".to_owned());
            let with_address =
                |(node, address)| (address, results.remove(&node).unwrap_or_else(no_response));
            addresses.into_iter().map(with_address).collect()
        })
    }

    fn profile(
        &self,
        mode: ProfileRequest,
    ) -> AdminFuture<BTreeMap<String, Result<Profile, String>>> {
        let time = match mode {
            ProfileRequest::Timed(time) => time,
            ProfileRequest::Start | ProfileRequest::Stop => Duration::ZERO,
        };
        let (node, addresses) = (Arc::clone(&self.node), self.addresses());
        Box::pin(async move {
            let results = addresses.into_iter().map(async |(target, address)| {
                let results = match &node.admin_client {
                    Some(admin_client) if target != node.topology.node_id => {
                        let request: pb::ProfileRequest = mode.to_proto();
                        let response = admin_client
                            .call_with_timeout(target, request, time + PROFILE_TIMEOUT_MARGIN)
                            .await;
                        response.map(|response| response.reports)
                    }
                    _ => node.profiler.run(mode).await,
                };
                (address, results)
            });
            join_all(results).await.into_iter().collect()
        })
    }

    fn sessions(&self, only: Option<String>) -> AdminFuture<BTreeMap<String, Session>> {
        let node = Arc::clone(&self.node);
        Box::pin(async move {
            let peers = node.admin_client.iter().flat_map(|all| all.live_peers());
            let mut live: Vec<_> = peers.map(|member| member.node).collect();
            live.push(node.topology.node_id);
            let all = live
                .into_iter()
                .map(|target| list_sessions(target, only.as_deref(), &node));
            let all = join_all(all).await;
            all.into_iter()
                .flatten()
                .map(|session| (session.access_key.clone(), session))
                .collect()
        })
    }

    fn inspect(
        &self,
        bucket: BucketId,
        key: ObjectKey,
    ) -> AdminFuture<Result<RecordsByDrive, String>> {
        let (node, addresses) = (Arc::clone(&self.node), self.addresses());
        Box::pin(async move {
            let found = node.store.inspect(bucket, &key).await;
            let found = found.map_err(|error| error.to_string())?.into_iter();
            let with_address = |DriveInspection { drive, records }: DriveInspection| {
                let handle = node.topology.handle(drive.0, drive.1)?;
                let address = addresses.get(&handle.node()).map_or("", String::as_str);
                Some((format!("{address}{}", handle.path().display()), records))
            };
            Ok(found.filter_map(with_address).collect())
        })
    }

    fn webhooks(&self) -> BTreeMap<String, bool> {
        self.node.sources.sinks.audit.webhooks()
    }

    fn wait_for_shutdown(&self) -> AdminFuture<()> {
        let mut draining = self.node.draining.clone();
        Box::pin(async move {
            // An error means that the sender was dropped, so the node is stopping anyway.
            let _ = draining.wait_for(|draining| *draining).await;
        })
    }
}

/// Lists one node's sessions. If a request fails, returns the pages received so far.
async fn list_sessions(target: NodeId, only: Option<&str>, node: &LocalNode) -> Vec<Session> {
    let mut all: Vec<Session> = Vec::new();
    loop {
        let after = all
            .last()
            .map_or_else(String::new, |last| last.access_key.clone());
        let page = match &node.admin_client {
            Some(admin_client) if target != node.topology.node_id => {
                let only = only.map(str::to_owned);
                let request = pb::SessionsRequest { after, only };
                let response = admin_client.call(target, request).await;
                response.and_then(from_document).unwrap_or_default()
            }
            _ => node.sessions(&after, only),
        };
        if page.is_empty() {
            return all;
        }
        all.extend(page);
    }
}
