//! Server, storage and usage information in MinIO's response formats.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_state::{State, weak_password_warning};
use s3_types::{ErrorCode, S3Error};
use serde::Serialize;
use serde_json::{Value, json};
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
    let mut info = server_info_json(ctx).await?;
    let mut availability = ctx.deployment.availability();
    info["faultTolerance"] = json!(availability.tolerance);
    // Only root sees this warning, because it would help other users to guess the secret key.
    let root = ctx
        .state
        .root
        .as_ref()
        .filter(|root| root.access_key == ctx.access_key());
    if let Some(warning) = root.and_then(|root| weak_password_warning(&root.secret_key)) {
        availability.warnings.push(warning);
    }
    if !availability.warnings.is_empty() {
        info["warnings"] = json!(availability.warnings);
    }
    json_response(&info)
}

/// Builds the part of the server info that the health report also includes.
pub(crate) async fn server_info_json(ctx: &AdminContext) -> Result<Value, S3Error> {
    #[derive(Serialize)]
    struct Info<'a> {
        mode: &'static str,
        #[serde(rename = "deploymentID")]
        deployment: &'a str,
        buckets: Value,
        #[serde(flatten)]
        totals: Option<Value>,
        services: Value,
        backend: Value,
        servers: Vec<Server<'a>>,
        pools: BTreeMap<usize, BTreeMap<usize, Value>>,
    }
    let (pools, nodes) = (ctx.deployment.pools(), ctx.deployment.nodes());
    let snapshot = ctx.deployment.usage().await;
    let totals = snapshot.map(|snapshot| {
        let all = total_usage(&snapshot, &ctx.state);
        json!({
            "objects": { "count": all.objects },
            "versions": { "count": all.versions },
            "deletemarkers": { "count": all.delete_markers },
            "usage": { "size": all.bytes },
        })
    });
    let drives = || nodes.iter().flat_map(|node| &node.drives);
    let online = drives().filter(|drive| is_online(drive)).count();
    let info = Info {
        mode: "online",
        deployment: &ctx.state.deployment,
        buckets: json!({ "count": ctx.state.buckets.len() }),
        totals,
        services: services(ctx).await,
        backend: json!({
            "backendType": "Erasure",
            "onlineDisks": online,
            "offlineDisks": drives().count() - online,
            "standardSCParity": parity(&pools).0,
            "rrSCParity": parity(&pools).1,
            "totalSets": sets(&pools),
            "totalDrivesPerSet": drives_per_set(&pools),
        }),
        servers: nodes.iter().map(Server::new).collect(),
        pools: capacity_by_set(drives()),
    };
    serde_json::to_value(&info).map_err(|_| ErrorCode::InternalError.into())
}

/// Returns the status of this node's KMS, LDAP server and webhooks.
async fn services(ctx: &AdminContext) -> Value {
    let status = |is_up: bool| json!({ "status": if is_up { "online" } else { "offline" } });
    let mut services =
        json!({ "kmsStatus": [master_keys::cached_status(&ctx.keyring)], "ldap": {} });
    if let Some(ldap) = &ctx.ldap {
        let probed = timeout(LDAP_PROBE_TIMEOUT, ldap.probe()).await;
        services["ldap"] = status(matches!(probed, Ok(Ok(()))));
    }
    let webhooks = ctx.deployment.webhooks();
    for kind in ["audit", "logger"] {
        let of_kind = webhooks.iter().filter(|(name, _)| name.starts_with(kind));
        let entries = of_kind.map(|(name, is_up)| json!({ name: status(*is_up) }));
        services[kind] = entries.collect();
    }
    services
}

/// A node in MinIO's response format.
#[derive(Serialize)]
struct Server<'a> {
    state: &'static str,
    endpoint: &'a str,
    #[serde(flatten)]
    report: Option<Value>,
    drives: Vec<Value>,
    #[serde(rename = "poolNumber")]
    pool: usize,
    #[serde(rename = "poolNumbers")]
    pools: BTreeSet<usize>,
}

impl<'a> Server<'a> {
    fn new(node: &'a Node) -> Self {
        let report = node.report.as_ref().map(|report| {
            let reachable = report.reachable.iter();
            let reachable =
                reachable.map(|(node, reachable)| (node, if *reachable { "online" } else { "offline" }));
            let network: BTreeMap<&String, &str> = reachable.collect();
            json!({
                "version": report.version,
                "uptime": report.uptime.as_secs(),
                "stateAge": report.staleness.as_secs(),
                "network": network,
                "certificateExpiry": report.certificate_expiry.map(|at| format_time(at.as_millis())),
            })
        });
        let pools: BTreeSet<usize> = node
            .drives
            .iter()
            .map(|drive| drive.position.0 + 1)
            .collect();
        Self {
            state: match node.state {
                NodeState::Online => "online",
                NodeState::Starting => "initializing",
                NodeState::Offline => "offline",
            },
            endpoint: &node.address,
            report,
            drives: node.drives.iter().map(drive_json).collect(),
            pool: pools.first().copied().unwrap_or(0),
            pools,
        }
    }
}

fn is_online(drive: &Drive) -> bool {
    matches!(drive.state, DriveState::Healthy | DriveState::Healing)
}

/// Formats a drive in MinIO's response format.
pub(crate) fn drive_json(drive: &Drive) -> Value {
    let mut disk = json!({
        "endpoint": drive.endpoint,
        "path": drive.path,
        "uuid": drive.id,
        "state": match drive.state {
            DriveState::Healthy | DriveState::Healing => "ok",
            DriveState::ReadOnly => "faulty",
            DriveState::Offline => "offline",
        },
        "pool_index": drive.position.0,
        "set_index": drive.position.1,
        "disk_index": drive.position.2,
    });
    if let Some((total, free)) = drive.space {
        disk["totalspace"] = total.into();
        disk["usedspace"] = total.saturating_sub(free).into();
        disk["availspace"] = free.into();
    }
    if drive.state == DriveState::Healing {
        disk["healing"] = true.into();
    }
    disk
}

/// Returns the raw capacity and usage of each erasure set, by pool.
fn capacity_by_set<'a>(
    drives: impl Iterator<Item = &'a Drive>,
) -> BTreeMap<usize, BTreeMap<usize, Value>> {
    let mut capacities: BTreeMap<usize, BTreeMap<usize, [u64; 3]>> = BTreeMap::new();
    for drive in drives {
        let (pool, set, _) = drive.position;
        let capacity = capacities.entry(pool).or_default().entry(set).or_default();
        let (total, free) = drive.space.unwrap_or_default();
        capacity[0] += total;
        capacity[1] += total.saturating_sub(free);
        capacity[2] += u64::from(drive.state == DriveState::Healing);
    }
    let to_entry = |(set, [total, used, healing]): (usize, [u64; 3])| {
        let set_info =
            json!({ "id": set, "rawCapacity": total, "rawUsage": used, "healDisks": healing });
        (set, set_info)
    };
    let pool = |(pool, sets): (usize, BTreeMap<usize, [u64; 3]>)| {
        (pool, sets.into_iter().map(to_entry).collect())
    };
    capacities.into_iter().map(pool).collect()
}

/// Returns the status of every drive.
pub(crate) fn storage_info(ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let nodes = ctx.deployment.nodes();
    let drives = nodes.iter().flat_map(|node| &node.drives);
    json_response(
        &json!({ "Disks": drives.map(drive_json).collect::<Vec<_>>(), "Backend": backend(&nodes, &ctx.deployment.pools()) }),
    )
}

/// Describes the erasure coding layout, for storage info and account info.
pub(crate) fn backend(nodes: &[Node], pools: &[Pool]) -> Value {
    let count = |online: bool| -> BTreeMap<&String, usize> {
        let drives = |node: &Node| {
            node.drives
                .iter()
                .filter(|drive| is_online(drive) == online)
                .count()
        };
        nodes
            .iter()
            .map(|node| (&node.address, drives(node)))
            .collect()
    };
    let all = |number: fn(&Pool) -> usize| pools.iter().map(number).collect::<Vec<_>>();
    json!({
        // 2 is MinIO's erasure backend. The other types are file system and gateway.
        "Type": 2,
        "OnlineDisks": count(true),
        "OfflineDisks": count(false),
        "StandardSCData": all(|pool| pool.standard.data()),
        "StandardSCParities": all(|pool| pool.standard.parity()),
        "RRSCData": all(|pool| pool.reduced.data()),
        "RRSCParities": all(|pool| pool.reduced.parity()),
        "TotalSets": sets(pools),
        "DrivesPerSet": drives_per_set(pools),
        "StandardSCParity": parity(pools).0,
        "RRSCParity": parity(pools).1,
    })
}

fn sets(pools: &[Pool]) -> Vec<usize> {
    pools.iter().map(|pool| pool.sets).collect()
}

fn drives_per_set(pools: &[Pool]) -> Vec<usize> {
    pools.iter().map(|pool| pool.drives).collect()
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
    let mut usage = json!({ "bucketsCount": ctx.state.buckets.len() });
    if let Some(snapshot) = ctx.deployment.usage().await {
        let all = total_usage(&snapshot, &ctx.state);
        let counted = ctx.state.buckets.iter();
        let counted =
            counted.filter_map(|(name, bucket)| Some((name, snapshot.buckets.get(&bucket.id())?)));
        let (mut buckets, mut sizes) = (BTreeMap::new(), BTreeMap::new());
        for (name, totals) in counted {
            sizes.insert(name, totals.bytes);
            buckets.insert(
                name,
                json!({
                    "size": totals.bytes,
                    "objectsCount": totals.objects,
                    "versionsCount": totals.versions,
                    "deleteMarkersCount": totals.delete_markers,
                }),
            );
        }
        usage["lastUpdate"] = format_time(snapshot.counted_at.as_millis()).into();
        usage["objectsCount"] = all.objects.into();
        usage["versionsCount"] = all.versions.into();
        usage["deleteMarkersCount"] = all.delete_markers.into();
        usage["objectsTotalSize"] = all.bytes.into();
        usage["bucketsUsageInfo"] = json!(buckets);
        // Older clients read this field.
        usage["bucketsSizes"] = json!(sizes);
    }
    let (nodes, mut capacity) = (ctx.deployment.nodes(), (0, 0));
    for (total, free) in nodes
        .iter()
        .flat_map(|node| &node.drives)
        .filter_map(|drive| drive.space)
    {
        capacity = (capacity.0 + total, capacity.1 + free);
    }
    usage["capacity"] = capacity.0.into();
    usage["freeCapacity"] = capacity.1.into();
    usage["usedCapacity"] = (capacity.0 - capacity.1).into();
    json_response(&usage)
}
