//! Server, storage and usage information in MinIO's response formats.

mod advice;
mod fault_map;
mod health_info;
mod history;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use admin_types::events::TargetStatus;
use admin_types::info::{
    BucketUsageInfo, Count, CountedUsage, DataUsage, DriveInfo, ErasureSummary, NodeInfo,
    NodeReport, ObjectCounts, ServerInfo, ServiceStatus, Services, SetCapacity, Size, StatusById,
    StorageInfo,
};
use admin_types::routes;
use cluster_state::State;
use node_drives::sharing::drives_per_disk;
use s3_types::S3Error;
use server_node::bucket_usage::UsageSnapshot;
use tokio::time::timeout;
use types::{BucketUsage, NodeId};

use self::advice::report_for_caller;
use crate::cluster::ClusterAdmin;
use crate::cluster::status::{Drive, DriveState, Node};
use crate::context::AdminContext;
use crate::handler::Handler;
use crate::kms::master_keys::cached_kms_status;
use crate::response::format_time;

/// Timeout of the LDAP probe. It is short because server info is needed most when a dependency
/// hangs.
const LDAP_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

impl Handler for routes::GetServerInfo {
    async fn handle(self, ctx: &AdminContext) -> Result<ServerInfo, S3Error> {
        let admin = &ctx.admin;
        let targets_and_facts = async {
            (
                admin.node.event_targets().await,
                admin.facts_for_caller().await,
            )
        };
        let (mut info, (targets, facts)) = tokio::join!(server_info(admin, ctx), targets_and_facts);
        // The requests for the facts may have found a node to be down.
        set_drive_states(&mut info, admin);
        info.capacity = facts.capacity.clone();
        info.fault_tolerance = Some(admin.node.assess().tolerance);
        info.drives_per_disk = Some(drives_per_disk(
            &admin.node.layout_view().rows,
            &admin.node.drive_reports(),
        ));
        info.advisor = Some(report_for_caller(facts, &info.services.ldap, ctx));
        add_event_targets(&mut info, targets);
        info.available_version = admin.updater.available_version().await;
        Ok(info)
    }
}

/// Adds the enabled notification targets.
fn add_event_targets(info: &mut ServerInfo, targets: Vec<TargetStatus>) {
    let mut by_kind: BTreeMap<String, StatusById> = BTreeMap::new();
    for target in targets
        .into_iter()
        .filter(|target| !target.endpoint.is_empty())
    {
        let status = Some(target.state);
        let entry = BTreeMap::from([(target.id, ServiceStatus { status })]);
        by_kind.entry(target.kind).or_default().push(entry);
        info.sqs_arn.push(target.arn);
    }
    info.services.notifications = by_kind.into_iter().map(|entry| [entry].into()).collect();
}

/// Builds the part of the server info that the health report also includes.
pub(crate) async fn server_info(admin: &ClusterAdmin, ctx: &AdminContext) -> ServerInfo {
    let snapshot = admin.usage().await;
    let total = snapshot.map(|snapshot| total_usage(&snapshot, &ctx.state));
    let count = |count| Count { count };
    let mut info = ServerInfo {
        mode: "online".to_owned(),
        deployment_id: ctx.state.deployment.clone(),
        buckets: count(ctx.state.buckets.len() as u64),
        objects: total.map(|total| count(total.objects)),
        versions: total.map(|total| count(total.versions)),
        delete_markers: total.map(|total| count(total.delete_markers)),
        usage: total.map(|total| Size { size: total.bytes }),
        services: services(admin, ctx).await,
        ..ServerInfo::default()
    };
    set_drive_states(&mut info, admin);
    info
}

/// Sets the parts of the server info that describe the nodes and their drives.
fn set_drive_states(info: &mut ServerInfo, admin: &ClusterAdmin) {
    let (nodes, addresses) = (admin.nodes(), admin.addresses());
    let drives = || nodes.iter().flat_map(|node| &node.drives);
    let online_disks = drives().filter(|drive| drive.is_online()).count();
    let layout = admin.erasure_layout(&nodes);
    info.backend = ErasureSummary {
        backend_type: "Erasure".to_owned(),
        online_disks,
        offline_disks: drives().count() - online_disks,
        standard_parity: layout.standard_parity,
        reduced_parity: layout.reduced_parity,
        total_sets: layout.total_sets,
        total_drives_per_set: layout.drives_per_set,
    };
    info.servers = Vec::from_iter(nodes.iter().map(|node| node_info(node, &addresses)));
    info.pools = [(0, capacity_by_set(drives()))].into();
}

fn state_label(is_online: bool) -> String {
    if is_online { "online" } else { "offline" }.to_owned()
}

/// Checks the LDAP server, if one is configured.
pub(crate) async fn probe_ldap(ctx: &AdminContext) -> ServiceStatus {
    let Some(provider) = &ctx.ldap else {
        return ServiceStatus::default();
    };
    let probed = timeout(LDAP_PROBE_TIMEOUT, provider.probe()).await;
    ServiceStatus {
        status: Some(state_label(matches!(probed, Ok(Ok(()))))),
    }
}

/// Returns the status of this node's KMS, LDAP server and webhooks.
async fn services(admin: &ClusterAdmin, ctx: &AdminContext) -> Services {
    let status = |is_up| ServiceStatus {
        status: Some(state_label(is_up)),
    };
    let ldap = probe_ldap(ctx).await;
    let webhooks = admin.node.sources.sinks.audit.webhooks();
    let of_kind = |kind: &str| {
        let webhooks = webhooks.iter().filter(|(name, _)| name.starts_with(kind));
        webhooks
            .map(|(name, is_up)| BTreeMap::from([(name.clone(), status(*is_up))]))
            .collect()
    };
    Services {
        kms_status: vec![cached_kms_status(&admin.node.keyring)],
        ldap,
        audit: of_kind("audit"),
        logger: of_kind("logger"),
        notifications: Vec::new(),
    }
}

fn node_info(node: &Node, addresses: &BTreeMap<NodeId, String>) -> NodeInfo {
    let report = node.status.as_ref().map(|status| {
        let network = addresses.iter().map(|(peer, address)| {
            let is_reachable = status.live_nodes.contains(peer);
            (address.clone(), state_label(is_reachable))
        });
        let expiry = status.certificate_expiry;
        NodeReport {
            version: status.version.clone(),
            uptime: Some(status.uptime_s),
            state_age: status.staleness_s,
            network: network.collect(),
            certificate_expiry: expiry.map(|secs| format_time(secs.saturating_mul(1000))),
        }
    });
    let state = match &node.status {
        Some(status) if status.ready => "online",
        Some(_) => "initializing",
        None => "offline",
    };
    NodeInfo {
        state: state.to_owned(),
        endpoint: node.address.clone(),
        unused: node.is_unused,
        report,
        drives: node.drives.iter().map(drive_info).collect(),
        pool_number: 1,
        pool_numbers: BTreeSet::from([1]),
    }
}

pub(crate) fn drive_info(drive: &Drive) -> DriveInfo {
    let state = match drive.state {
        DriveState::Healthy | DriveState::Healing => "ok",
        DriveState::ReadOnly => "faulty",
        DriveState::Offline => "offline",
    };
    DriveInfo {
        endpoint: drive.endpoint.clone(),
        path: drive.path.clone(),
        uuid: drive.id.clone(),
        state: state.to_owned(),
        pool_index: 0,
        set_index: drive.set,
        disk_index: drive.index,
        shared_by: drive.shared_by,
        totalspace: drive.space.map(|(total, _)| total),
        usedspace: drive.space.map(|(total, free)| total.saturating_sub(free)),
        availspace: drive.space.map(|(_, free)| free),
        drained: drive.is_drained,
        healing: drive.state == DriveState::Healing,
        heal_info: None,
    }
}

/// Returns the raw capacity and usage of each erasure set.
fn capacity_by_set<'a>(drives: impl Iterator<Item = &'a Drive>) -> BTreeMap<usize, SetCapacity> {
    let mut sets: BTreeMap<usize, SetCapacity> = BTreeMap::new();
    for drive in drives {
        let set = sets.entry(drive.set).or_default();
        let (total, free) = drive.space.unwrap_or_default();
        set.id = drive.set;
        set.raw_capacity += total;
        set.raw_usage += total.saturating_sub(free);
        set.heal_disks += u64::from(drive.state == DriveState::Healing);
    }
    sets
}

impl Handler for routes::GetStorageInfo {
    async fn handle(self, ctx: &AdminContext) -> Result<StorageInfo, S3Error> {
        let admin = &ctx.admin;
        let nodes = admin.nodes();
        let drives = nodes.iter().flat_map(|node| &node.drives);
        Ok(StorageInfo {
            disks: drives.map(drive_info).collect(),
            backend: admin.erasure_layout(&nodes),
        })
    }
}

/// Sums the usage of the buckets that still exist.
fn total_usage(snapshot: &UsageSnapshot, state: &State) -> BucketUsage {
    let buckets = snapshot.buckets();
    let mut total = BucketUsage::default();
    for bucket in state.buckets.values() {
        total += buckets.get(&bucket.id()).copied().unwrap_or_default();
    }
    total
}

impl Handler for routes::GetDataUsage {
    async fn handle(self, ctx: &AdminContext) -> Result<DataUsage, S3Error> {
        let admin = &ctx.admin;
        let snapshot = admin.usage().await;
        let nodes = admin.nodes();
        let drives = nodes.iter().flat_map(|node| &node.drives);
        let spaces = drives.filter_map(|drive| drive.space);
        let (total, free) = spaces.fold((0, 0), |sum, space| (sum.0 + space.0, sum.1 + space.1));
        Ok(DataUsage {
            buckets_count: ctx.state.buckets.len(),
            counted: snapshot.map(|snapshot| counted_usage(&snapshot, &ctx.state)),
            capacity: total,
            free_capacity: free,
            used_capacity: total - free,
        })
    }
}

fn counted_usage(snapshot: &UsageSnapshot, state: &State) -> CountedUsage {
    let counts = |usage: &BucketUsage| ObjectCounts {
        objects_count: usage.objects,
        versions_count: usage.versions,
        delete_markers_count: usage.delete_markers,
    };
    let total = total_usage(snapshot, state);
    let mut counted = CountedUsage {
        last_update: format_time(snapshot.counted_ms),
        counts: counts(&total),
        objects_total_size: total.bytes,
        ..CountedUsage::default()
    };
    let buckets = snapshot.buckets();
    for (name, bucket) in &state.buckets {
        if let Some(usage) = buckets.get(&bucket.id()) {
            let size = usage.bytes;
            let counts = counts(usage);
            counted.buckets_sizes.insert(name.to_string(), size);
            counted
                .buckets_usage_info
                .insert(name.to_string(), BucketUsageInfo { size, counts });
        }
    }
    counted
}
