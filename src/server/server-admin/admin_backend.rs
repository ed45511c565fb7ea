//! Implements the admin API's view of the deployment, from gossip, the cluster state and node admin
//! RPC.

mod damage;
mod diagnostics;
mod events;
mod lifecycle_preview;
mod monitoring;
mod providers;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use admin_api::{
    AbandonPlan, AdminFuture, Deployment, Drive, DriveState, HealJobError, HealReport, HealRequest,
    LockedKey, Node, NodeState, Pool, ReportedStatus, RolloutAction, RolloutControl,
    RolloutOptions, ServiceAction, UsageSnapshot,
};
use admin_types::update::UpdateStatus;
use membership::{NodeDriveStatus, NodeStatus};
use proto::{Convert, admin as pb};
use s3_types::S3Error;
use server_config::Config;
use server_host::interfaces;
use server_node::cluster::{ClusterHandle, ServingStatus};
use server_node::drives::discovery::SetLayout;
use server_node::drives::drive_handle::DriveHandle;
use server_node::drives::status::drive_report;
use server_node::local_node::LocalNode;
use server_node::rebalance;
use server_telemetry::delivery::Outboxes;
use settings::Settings;
use tokio::sync::Mutex;
use types::{BucketId, NodeId, Timestamp};

use crate::node_admin::from_document;
use crate::pool_admin;
use crate::update::Updater;

/// The backend of the admin API, which gathers data from all nodes.
pub struct ClusterAdmin {
    node: Arc<LocalNode>,
    updater: Arc<Updater>,
    /// The startup configuration, without runtime settings.
    config: Config,
    started: Instant,
    /// Allows one speed test at a time, since concurrent ones would distort each other.
    speed_test_lock: Arc<Mutex<()>>,
}

/// Whether a node is alive, and its last reported status.
type NodeReport = (bool, NodeStatus);

impl ClusterAdmin {
    /// Creates the backend. `cluster_handle` is `None` in a single-node deployment.
    pub fn new(
        config: &Config,
        node: &Arc<LocalNode>,
        updater: &Arc<Updater>,
        cluster_handle: Option<&ClusterHandle>,
    ) -> Self {
        // Use the permanent node and pool numbers, which may differ from the argument order.
        let config = cluster_handle.map_or(config, |cluster_handle| {
            &cluster_handle.publisher.node_config.config
        });
        Self {
            node: Arc::clone(node),
            updater: Arc::clone(updater),
            config: config.clone(),
            started: Instant::now(),
            speed_test_lock: Arc::default(),
        }
    }

    /// Returns every `host:port` that is known to reach a node of this deployment.
    fn known_endpoints(&self) -> Vec<String> {
        let mut endpoints: Vec<String> = self
            .config
            .nodes
            .values()
            .map(ToString::to_string)
            .collect();
        for address in &self.node.listening {
            let all = address.ip().is_unspecified().then(interfaces);
            let ips = all.into_iter().flatten().chain([address.ip()]);
            endpoints.extend(ips.map(|ip| SocketAddr::new(ip, address.port()).to_string()));
        }
        endpoints
    }

    /// Returns the last reported status of each node.
    fn node_reports(&self) -> BTreeMap<NodeId, NodeReport> {
        let topology = &self.node.topology;
        let Some(admin_client) = &self.node.admin_client else {
            let status = NodeStatus {
                version: release::VERSION.to_owned(),
                ready: true,
                uptime_s: self.started.elapsed().as_secs(),
                live_nodes: BTreeSet::from([topology.node_id.as_u64()]),
                drives: topology
                    .local_handles()
                    .map(|handle| drive_report(handle))
                    .collect(),
                certificate_expiry: self.node.certificate_expiry_s(),
                node_ca: self.node.node_ca.applied_version().0,
                ..NodeStatus::default()
            };
            return BTreeMap::from([(topology.node_id, (true, status))]);
        };
        let members = admin_client.members().view().into_iter();
        members
            .map(|member| (member.node, (member.alive, member.status)))
            .collect()
    }

    /// Returns a node's client address.
    fn address(&self, node: NodeId) -> String {
        let configured = self.config.nodes.get(&node).map(ToString::to_string);
        let listen_address = || self.node.listening.first().map(ToString::to_string);
        configured.or_else(listen_address).unwrap_or_default()
    }

    /// Returns the client addresses of all nodes.
    fn addresses(&self) -> BTreeMap<NodeId, String> {
        let nodes = self.node.topology.nodes().into_iter();
        nodes.map(|node| (node, self.address(node))).collect()
    }

    /// Describes a drive from its node's reports. `pool` is an index into the listed pools, not a
    /// pool number.
    fn drive(
        &self,
        set: &SetLayout<Arc<DriveHandle>>,
        (pool, index): (usize, usize),
        reports: &[NodeDriveStatus],
    ) -> Drive {
        let (handle, number) = (&set.drives[index], u8::try_from(index).unwrap_or(u8::MAX));
        let pos = (set.id.0, set.id.1, number);
        let report = reports
            .iter()
            .find(|report| (report.pool, report.set, report.index) == pos);
        let state = report.map_or("offline", |report| report.state.as_str());
        let view = self.node.cluster_state.view();
        let known = view
            .assignments
            .get(&pos)
            .map(|handle| handle.drive.clone());
        let known = known.filter(|drive| !drive.is_empty());
        let path = handle.path().display().to_string();
        let node = self.config.nodes.get(&handle.node());
        let node = node.map_or_else(String::new, |node| format!("{}://{node}", node.scheme));
        Drive {
            position: (pool, usize::from(set.id.1), index),
            endpoint: format!("{node}{path}"),
            path,
            // Prefer the assigned ID, because a missing drive cannot report its own.
            id: known
                .or_else(|| report.map(|report| report.drive.clone()))
                .unwrap_or_default(),
            state: match state {
                "online" | "full" => DriveState::Healthy,
                "joining" => DriveState::Healing,
                "read-only" => DriveState::ReadOnly,
                _ => DriveState::Offline,
            },
            space: report
                .map(|report| (report.total, report.free))
                .filter(|(total, _)| *total > 0),
        }
    }
}

impl RolloutControl for ClusterAdmin {
    fn rollout(
        &self,
        action: RolloutAction,
        options: RolloutOptions,
    ) -> AdminFuture<Result<UpdateStatus, S3Error>> {
        Arc::clone(&self.updater).handle(action, options)
    }

    fn available_version(&self) -> AdminFuture<Option<String>> {
        let updater = Arc::clone(&self.updater);
        Box::pin(async move { updater.available_version().await })
    }
}

impl Deployment for ClusterAdmin {
    fn pools(&self) -> Vec<Pool> {
        let mut pools: BTreeMap<u16, Pool> = BTreeMap::new();
        for set in &self.node.topology.sets {
            let pool = pools.entry(set.id.0).or_insert_with(|| Pool {
                number: set.id.0,
                args: set.pattern.clone(),
                summary: pool_admin::summarize(&self.node, set.id.0),
                time_left: pool_admin::estimate_time_left(&self.node, set.id.0),
                sets: 0,
                drives: set.drives.len(),
                standard: self.node.classes(set).standard,
                reduced: self.node.classes(set).reduced,
            });
            pool.sets += 1;
        }
        pools.into_values().collect()
    }

    fn nodes(&self) -> Vec<Node> {
        let (topology, reports) = (&self.node.topology, self.node_reports());
        let mut drives: BTreeMap<NodeId, Vec<Drive>> = BTreeMap::new();
        let numbers: BTreeSet<u16> = topology.sets.iter().map(|set| set.id.0).collect();
        for set in &topology.sets {
            let pool = numbers
                .iter()
                .take_while(|number| **number < set.id.0)
                .count();
            for (index, handle) in set.drives.iter().enumerate() {
                let reported = reports.get(&handle.node()).filter(|(alive, _)| *alive);
                let reported = reported.map_or(&[][..], |(_, status)| &status.drives);
                let drive = self.drive(set, (pool, index), reported);
                drives.entry(handle.node()).or_default().push(drive);
            }
        }
        let nodes = drives.keys().copied().collect::<Vec<_>>();
        let reported = |status: &NodeStatus| ReportedStatus {
            version: status.version.clone(),
            uptime: Duration::from_secs(status.uptime_s),
            staleness: Duration::from_secs(status.staleness_s),
            certificate_expiry: status
                .certificate_expiry
                .map(|seconds| Timestamp::from_millis(seconds.saturating_mul(1000))),
            node_ca: cluster_state::CaVersion(status.node_ca),
            reachable: nodes
                .iter()
                .map(|node| {
                    (
                        self.address(*node),
                        status.live_nodes.contains(&node.as_u64()),
                    )
                })
                .collect(),
        };
        let node = |(node, drives): (NodeId, Vec<Drive>)| {
            let status = reports.get(&node).filter(|(alive, _)| *alive);
            let status = status.map(|(_, status)| status);
            Node {
                address: self.address(node),
                state: match status {
                    Some(status) if status.ready => NodeState::Online,
                    Some(_) => NodeState::Starting,
                    None => NodeState::Offline,
                },
                report: status.map(reported),
                drives,
            }
        };
        drives.into_iter().map(node).collect()
    }

    fn usage(&self) -> AdminFuture<Option<UsageSnapshot>> {
        let node = Arc::clone(&self.node);
        Box::pin(async move {
            let newest = node.newest_usage().await;
            (newest.counted_ms > 0).then(|| UsageSnapshot {
                counted_at: Timestamp::from_millis(newest.counted_ms),
                buckets: newest.buckets(),
            })
        })
    }

    fn check_decommission(&self, pool: u16, drain: bool) -> AdminFuture<Result<(), String>> {
        let node = Arc::clone(&self.node);
        Box::pin(async move {
            match drain {
                true => rebalance::check_can_drain(&node, pool).await,
                false => rebalance::check_can_fill(&node, pool),
            }
        })
    }

    fn plan_abandon(&self, pool: u16) -> AdminFuture<Result<AbandonPlan, String>> {
        let node = Arc::clone(&self.node);
        Box::pin(async move { pool_admin::plan_abandon(&node, pool).await })
    }

    fn sync_leaseholders(&self) -> AdminFuture<Result<(), String>> {
        let node = Arc::clone(&self.node);
        Box::pin(async move {
            let result = maintenance::sync_leaseholders(&node.cluster_state, &node.store).await;
            result.map_err(|error| error.to_string())
        })
    }

    fn replicator(&self) -> &replication::Replicator {
        &self.node.replicator
    }

    fn locked_keys(&self) -> AdminFuture<Vec<LockedKey>> {
        let mut locked = vec![(self.node.topology.node_id, self.node.locked_keys())];
        let admin_client = self.node.admin_client.clone();
        let addresses = self.addresses();
        Box::pin(async move {
            let peers = match &admin_client {
                Some(admin_client) => admin_client.broadcast(pb::LockedKeysRequest {}).await,
                None => Vec::new(),
            };
            locked.extend(
                peers
                    .into_iter()
                    .filter_map(|(node, response)| Some((node, response.ok()?.keys))),
            );
            let convert = |(node, keys): (NodeId, Vec<pb::LockedKey>)| {
                let node = addresses.get(&node).cloned().unwrap_or_default();
                keys.into_iter().map(move |locked| LockedKey {
                    bucket: BucketId::from_u64(locked.bucket),
                    key: locked.key,
                    held_for: Duration::from_millis(locked.held_ms),
                    node: node.clone(),
                })
            };
            locked.into_iter().flat_map(convert).collect()
        })
    }

    fn service(&self, action: ServiceAction) -> AdminFuture<BTreeMap<String, Result<(), String>>> {
        let (node, admin_client) = (Arc::clone(&self.node), self.node.admin_client.clone());
        let (addresses, updater) = (self.addresses(), Arc::clone(&self.updater));
        Box::pin(async move {
            let address = |node| addresses.get(&node).cloned().unwrap_or_default();
            let node_id = node.topology.node_id;
            if action == ServiceAction::Restart
                && let Err(reason) = updater.check_installed().await
            {
                return BTreeMap::from([(address(node_id), Err(reason))]);
            }
            let mut results = BTreeMap::from([(node_id, Ok(()))]);
            if let Some(admin_client) = &admin_client {
                let action = action.to_proto();
                let peers = admin_client
                    .broadcast(pb::ControlServiceRequest { action })
                    .await;
                results.extend(
                    peers
                        .into_iter()
                        .map(|(node, response)| (node, response.map(drop))),
                );
            }
            node.control.apply(action);
            for node in addresses
                .keys()
                .filter(|_| action == ServiceAction::Unfreeze)
            {
                let no_response = || Err("node is unreachable and may still be frozen".to_owned());
                results.entry(*node).or_insert_with(no_response);
            }
            results
                .into_iter()
                .map(|(node, result)| (address(node), result))
                .collect()
        })
    }

    fn heal(&self, command: HealRequest) -> AdminFuture<Result<HealReport, HealJobError>> {
        let (node, admin_client) = (Arc::clone(&self.node), self.node.admin_client.clone());
        Box::pin(async move {
            let local = node.heal_jobs.handle(command.clone());
            if let (
                Ok(_),
                HealRequest::Start {
                    deep: true,
                    dry_run: false,
                    ..
                },
            ) = (&local, &command)
            {
                node.topology.request_verification();
            }
            let (Err(HealJobError::NoSuchJob), Some(admin_client)) = (&local, admin_client) else {
                return local;
            };
            // The job may have been started on another node.
            let request: pb::HealRequest = command.to_proto();
            let mut responses = admin_client.broadcast(request).await.into_iter();
            let report = responses.find_map(|(_, response)| response.and_then(from_document).ok());
            report.map_or(local, Ok)
        })
    }

    fn validate_settings(&self, settings: &Settings) -> Result<(), String> {
        let checked = self.config.validate_settings(settings);
        let all = checked.map_err(|error| error.to_string())?.webhooks;
        all.audit.iter().chain(&all.log).try_for_each(|webhook| {
            Outboxes::check(webhook, &all.ca_paths)
                .map_err(|error| format!("{}: {error}", webhook.name))
        })
    }

    fn probe_providers(&self, old: &Settings, new: &Settings) -> AdminFuture<Result<(), String>> {
        let old = self
            .config
            .with_settings(old)
            .unwrap_or_else(|_| self.config.clone());
        let new = self
            .config
            .with_settings(new)
            .map_err(|error| error.to_string());
        let (nodes, state) = (self.known_endpoints(), self.node.cluster_state.view());
        Box::pin(async move {
            let new = new?;
            providers::reject_self_references(&old, &new, &nodes).await?;
            events::check_changed_targets(&old, &new, &state).await?;
            providers::probe(old.identity, new.identity).await
        })
    }

    fn env_override(&self, name: &str) -> Option<(String, String)> {
        let setting = self.config.env_override(name)?;
        Some((setting.name, setting.value))
    }

    fn env_targets(&self, name: &str) -> BTreeSet<String> {
        self.config.env_targets(name)
    }
}
