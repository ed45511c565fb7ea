//! Server, storage and usage information in MinIO's response formats.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use admin_types::events::TargetStatus;
use admin_types::info::{
    BucketUsageInfo, Count, CountedUsage, DataUsage, DriveInfo, ErasureLayout, ErasureSummary,
    NodeInfo, NodeReport, ObjectCounts, ServerInfo, ServiceStatus, Services, SetCapacity, Size,
    StatusById, StorageInfo,
};
use cluster_state::{State, weak_password_warning};
use s3_types::S3Error;
use tokio::time::timeout;
use types::BucketUsage;

use crate::context::AdminContext;
use crate::deployment::{Drive, DriveState, Node, NodeState, Pool, UsageSnapshot};
use crate::kms::master_keys;
use crate::response::{AdminResponse, format_time, json_response};

/// Timeout of the LDAP probe. It is short because server info is needed most when a dependency
/// hangs.
const LDAP_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the server info for `mc admin info`.
pub(crate) async fn info(ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let targets = ctx.deployment.local_event_targets();
    let (mut info, targets) = tokio::join!(server_info(ctx), targets);
    let availability = ctx.deployment.availability();
    info.fault_tolerance = Some(availability.tolerance);
    info.warnings = availability.warnings;
    add_event_targets(&mut info, targets);
    info.warnings.extend(super::standby::warnings(
        &ctx.deployment.replicator().site_status().await,
    ));
    info.available_version = ctx.deployment.available_version().await;
    // Only root sees this warning, because it would help other users to guess the secret key.
    let root = ctx
        .state
        .root
        .as_ref()
        .filter(|root| root.access_key == ctx.access_key());
    let warning = root.and_then(|root| weak_password_warning(&root.secret_key));
    info.warnings.extend(warning);
    json_response(&info)
}

/// Adds the enabled notification targets, and a warning for each backlog that is stuck.
fn add_event_targets(info: &mut ServerInfo, targets: Vec<TargetStatus>) {
    info.warnings
        .extend(targets.iter().filter_map(TargetStatus::warning));
    let mut by_kind: BTreeMap<String, StatusById> = BTreeMap::new();
    for target in targets.into_iter().filter(|it| !it.endpoint.is_empty()) {
        let status = Some(target.state);
        let entry = BTreeMap::from([(target.id, ServiceStatus { status })]);
        by_kind.entry(target.kind).or_default().push(entry);
        info.sqs_arn.push(target.arn);
    }
    info.services.notifications = by_kind.into_iter().map(|it| [it].into()).collect();
}

/// Builds the part of the server info that the health report also includes.
pub(crate) async fn server_info(ctx: &AdminContext) -> ServerInfo {
    let (pools, nodes) = (ctx.deployment.pools(), ctx.deployment.nodes());
    let snapshot = ctx.deployment.usage().await;
    let total = snapshot.map(|snapshot| total_usage(&snapshot, &ctx.state));
    let count = |count| Count { count };
    let drives = || nodes.iter().flat_map(|node| &node.drives);
    let online_disks = drives().filter(|drive| is_online(drive)).count();
    let (standard_parity, reduced_parity) = parity(&pools);
    ServerInfo {
        mode: "online".to_owned(),
        deployment_id: ctx.state.deployment.clone(),
        buckets: count(ctx.state.buckets.len() as u64),
        objects: total.map(|total| count(total.objects)),
        versions: total.map(|total| count(total.versions)),
        delete_markers: total.map(|total| count(total.delete_markers)),
        usage: total.map(|total| Size { size: total.bytes }),
        services: services(ctx).await,
        backend: ErasureSummary {
            backend_type: "Erasure".to_owned(),
            online_disks,
            offline_disks: drives().count() - online_disks,
            standard_parity,
            reduced_parity,
            total_sets: pools.iter().map(|pool| pool.sets).collect(),
            total_drives_per_set: pools.iter().map(|pool| pool.drives).collect(),
        },
        servers: nodes.iter().map(node_info).collect(),
        pools: capacity_by_set(drives()),
        ..ServerInfo::default()
    }
}

fn state_label(is_online: bool) -> String {
    if is_online { "online" } else { "offline" }.to_owned()
}

/// Returns the status of this node's KMS, LDAP server and webhooks.
async fn services(ctx: &AdminContext) -> Services {
    let status = |is_up| ServiceStatus {
        status: Some(state_label(is_up)),
    };
    let mut ldap = ServiceStatus::default();
    if let Some(provider) = &ctx.ldap {
        let probed = timeout(LDAP_PROBE_TIMEOUT, provider.probe()).await;
        ldap = status(matches!(probed, Ok(Ok(()))));
    }
    let webhooks = ctx.deployment.webhooks();
    let of_kind = |kind: &str| {
        let webhooks = webhooks.iter().filter(|(name, _)| name.starts_with(kind));
        webhooks
            .map(|(name, is_up)| BTreeMap::from([(name.clone(), status(*is_up))]))
            .collect()
    };
    Services {
        kms_status: vec![master_keys::cached_status(&ctx.keyring)],
        ldap,
        audit: of_kind("audit"),
        logger: of_kind("logger"),
        notifications: Vec::new(),
    }
}

fn node_info(node: &Node) -> NodeInfo {
    let report = node.report.as_ref().map(|report| {
        let reachable = report.reachable.iter();
        let network = reachable.map(|(node, is_up)| (node.clone(), state_label(*is_up)));
        let expiry = report.certificate_expiry;
        NodeReport {
            version: report.version.clone(),
            uptime: Some(report.uptime.as_secs()),
            state_age: report.staleness.as_secs(),
            network: network.collect(),
            certificate_expiry: expiry.map(|at| format_time(at.as_millis())),
        }
    });
    let pools = node.drives.iter().map(|drive| drive.position.0 + 1);
    let pool_numbers: BTreeSet<usize> = pools.collect();
    let state = match node.state {
        NodeState::Online => "online",
        NodeState::Starting => "initializing",
        NodeState::Offline => "offline",
    };
    NodeInfo {
        state: state.to_owned(),
        endpoint: node.address.clone(),
        report,
        drives: node.drives.iter().map(drive_info).collect(),
        pool_number: pool_numbers.first().copied().unwrap_or(0),
        pool_numbers,
    }
}

fn is_online(drive: &Drive) -> bool {
    matches!(drive.state, DriveState::Healthy | DriveState::Healing)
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
        pool_index: drive.position.0,
        set_index: drive.position.1,
        disk_index: drive.position.2,
        totalspace: drive.space.map(|(total, _)| total),
        usedspace: drive.space.map(|(total, free)| total.saturating_sub(free)),
        availspace: drive.space.map(|(_, free)| free),
        healing: drive.state == DriveState::Healing,
        heal_info: None,
    }
}

/// Returns the raw capacity and usage of each erasure set, by pool.
fn capacity_by_set<'a>(
    drives: impl Iterator<Item = &'a Drive>,
) -> BTreeMap<usize, BTreeMap<usize, SetCapacity>> {
    let mut pools: BTreeMap<usize, BTreeMap<usize, SetCapacity>> = BTreeMap::new();
    for drive in drives {
        let (pool, id, _) = drive.position;
        let set = pools.entry(pool).or_default().entry(id).or_default();
        let (total, free) = drive.space.unwrap_or_default();
        set.id = id;
        set.raw_capacity += total;
        set.raw_usage += total.saturating_sub(free);
        set.heal_disks += u64::from(drive.state == DriveState::Healing);
    }
    pools
}

/// Returns the status of every drive.
pub(crate) fn storage_info(ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let nodes = ctx.deployment.nodes();
    let drives = nodes.iter().flat_map(|node| &node.drives);
    json_response(&StorageInfo {
        disks: drives.map(drive_info).collect(),
        backend: backend(&nodes, &ctx.deployment.pools()),
    })
}

/// Describes the erasure coding layout, for storage info and account info.
pub(crate) fn backend(nodes: &[Node], pools: &[Pool]) -> ErasureLayout {
    let count = |online: bool| {
        let is_counted = |drive: &&Drive| is_online(drive) == online;
        let drives = |node: &Node| node.drives.iter().filter(is_counted).count();
        nodes
            .iter()
            .map(|node| (node.address.clone(), drives(node)))
            .collect()
    };
    let all = |number: fn(&Pool) -> usize| pools.iter().map(number).collect();
    let (standard_parity, reduced_parity) = parity(pools);
    ErasureLayout {
        kind: 2,
        online_disks: count(true),
        offline_disks: count(false),
        standard_data: all(|pool| pool.standard.data()),
        standard_parities: all(|pool| pool.standard.parity()),
        standard_parity,
        reduced_data: all(|pool| pool.reduced.data()),
        reduced_parities: all(|pool| pool.reduced.parity()),
        reduced_parity,
        total_sets: all(|pool| pool.sets),
        drives_per_set: all(|pool| pool.drives),
    }
}

/// Returns the lowest `STANDARD` and `REDUCED_REDUNDANCY` parity of all pools.
pub(crate) fn parity(pools: &[Pool]) -> (usize, usize) {
    let least = |parity: fn(&Pool) -> usize| pools.iter().map(parity).min().unwrap_or(0);
    (
        least(|pool| pool.standard.parity()),
        least(|pool| pool.reduced.parity()),
    )
}

/// Sums the usage of the buckets that still exist.
fn total_usage(snapshot: &UsageSnapshot, state: &State) -> BucketUsage {
    let mut total = BucketUsage::default();
    for bucket in state.buckets.values() {
        total += snapshot
            .buckets
            .get(&bucket.id())
            .copied()
            .unwrap_or_default();
    }
    total
}

/// Returns the usage of each bucket and the total capacity.
pub(crate) async fn data_usage(ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let snapshot = ctx.deployment.usage().await;
    let nodes = ctx.deployment.nodes();
    let drives = nodes.iter().flat_map(|node| &node.drives);
    let spaces = drives.filter_map(|drive| drive.space);
    let (total, free) = spaces.fold((0, 0), |sum, space| (sum.0 + space.0, sum.1 + space.1));
    json_response(&DataUsage {
        buckets_count: ctx.state.buckets.len(),
        counted: snapshot.map(|snapshot| counted_usage(&snapshot, &ctx.state)),
        capacity: total,
        free_capacity: free,
        used_capacity: total - free,
    })
}

fn counted_usage(snapshot: &UsageSnapshot, state: &State) -> CountedUsage {
    let counts = |usage: &BucketUsage| ObjectCounts {
        objects_count: usage.objects,
        versions_count: usage.versions,
        delete_markers_count: usage.delete_markers,
    };
    let total = total_usage(snapshot, state);
    let mut counted = CountedUsage {
        last_update: format_time(snapshot.counted_at.as_millis()),
        counts: counts(&total),
        objects_total_size: total.bytes,
        ..CountedUsage::default()
    };
    for (name, bucket) in &state.buckets {
        if let Some(usage) = snapshot.buckets.get(&bucket.id()) {
            let (size, counts) = (usage.bytes, counts(usage));
            counted.buckets_sizes.insert(name.to_string(), size);
            counted
                .buckets_usage_info
                .insert(name.to_string(), BucketUsageInfo { size, counts });
        }
    }
    counted
}
