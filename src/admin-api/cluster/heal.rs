//! `mc admin heal`: manual heal jobs and the status of background healing.

use std::collections::BTreeMap;

use s3_types::{ErrorCode, S3Error};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::cluster::info::{drive_json, parity};
use crate::context::AdminContext;
use crate::deployment::heal::{HealJobError, HealRequest, HealScope, HealState, HealedKey};
use crate::deployment::{Drive, DriveState, Node, NodeState};
use crate::request::from_json;
use crate::response::{AdminResponse, format_time, json_response};

/// Heal options sent by clients.
///
/// `remove` and `recreate` are ignored, because heal always removes uncommitted records and
/// restores everything that a drive is missing.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Options {
    recursive: bool,
    dry_run: bool,
    scan_mode: u8,
}

/// The `scanMode` value that requests reading every shard.
const DEEP_SCAN_MODE: u8 = 2;

/// A heal operation as parsed from the path and query.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum HealOp {
    Start { scope: HealScope, force: bool },
    Status(String),
    Stop(HealScope),
}

pub(crate) async fn heal(op: HealOp, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let options: Options = match ctx.body.is_empty() {
        true => Options::default(),
        false => from_json(&ctx.body)?,
    };
    let is_status = matches!(op, HealOp::Status(_));
    let request = match op {
        HealOp::Status(token) => HealRequest::Status(token),
        HealOp::Stop(scope) => HealRequest::Stop(scope),
        HealOp::Start { scope, force } => HealRequest::Start {
            include_objects: options.recursive || !scope.prefix.is_empty(),
            deep: options.scan_mode == DEEP_SCAN_MODE,
            dry_run: options.dry_run,
            scope,
            force,
        },
    };
    let report = ctx.deployment.heal(request).await;
    let report = report.map_err(|error| match error {
        HealJobError::AlreadyRunning => ErrorCode::XMinioHealAlreadyRunning,
        HealJobError::NoSuchJob => ErrorCode::XMinioHealNoSuchProcess,
        HealJobError::NoSuchBucket => ErrorCode::NoSuchBucket,
    })?;
    let started = format_time(report.started_ms);
    if !is_status {
        return json_response(
            &json!({ "clientToken": report.token, "clientAddress": "", "startTime": started }),
        );
    }
    let (summary, detail) = match &report.state {
        HealState::Running => ("running", ""),
        HealState::Finished => ("finished", ""),
        HealState::Stopped(reason) => ("stopped", reason.as_str()),
    };
    json_response(&json!({
        "summary": summary,
        "detail": detail,
        "startTime": started,
        "settings": { "recursive": options.recursive, "dryRun": options.dry_run, "scanMode": options.scan_mode },
        "items": report.keys.iter().map(result_item).collect::<Vec<_>>(),
    }))
}

/// Formats a heal result. Clients only count the drive states, so their order is arbitrary.
fn result_item(key: &HealedKey) -> Value {
    let (data, parity) = key.shards;
    let drives = |healthy: usize| {
        let drive = |index| json!({ "state": if index < healthy { "ok" } else { "missing" } });
        json!({ "drives": (0..data + parity).map(drive).collect::<Vec<_>>() })
    };
    let mut item = json!({
        "type": "object",
        "bucket": key.bucket,
        "object": key.key,
        "objectSize": key.size,
        "dataBlocks": data,
        "parityBlocks": parity,
        "diskCount": data + parity,
    });
    match &key.healthy_drives {
        Ok((before, after)) => {
            item["before"] = drives(*before);
            item["after"] = drives(*after);
        }
        Err(reason) => {
            item["detail"] = reason.as_str().into();
            (item["before"], item["after"]) = (drives(0), drives(0));
        }
    }
    item
}

/// Returns the status of background healing.
pub(crate) async fn background_status(ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let (nodes, pools) = (ctx.deployment.nodes(), ctx.deployment.pools());
    let offline = nodes.iter().filter(|node| node.state == NodeState::Offline);
    let offline: Vec<&String> = offline.map(|node| &node.address).collect();
    let host_metrics = ctx.deployment.host_metrics().await;
    let mut sets: BTreeMap<(usize, usize), Vec<Value>> = BTreeMap::new();
    let counts = host_metrics
        .values()
        .flatten()
        .map(|host_metrics| host_metrics.heal_scan);
    let (scanned, total) = slowest_progress(counts);
    let damaged = ctx.deployment.damaged_count();
    for node in &nodes {
        for drive in &node.drives {
            let mut entry = drive_json(drive);
            let drive_metrics = host_metrics
                .get(&node.address)
                .and_then(|it| it.as_ref().ok()?.drives.get(&drive.path));
            if let Some(drive_metrics) =
                drive_metrics.filter(|_| drive.state == DriveState::Healing)
            {
                entry["usedspace"] = rebuilt_bytes(drive, &nodes, (scanned, total)).into();
                entry["heal_info"] = json!({
                    "started": format_time(drive_metrics.since_ms),
                    "last_update": format_time(ctx.now.as_millis()),
                    "objects_total_count": total.max(scanned),
                    "items_healed": scanned,
                    "items_failed": damaged,
                });
            }
            sets.entry((drive.position.0, drive.position.1))
                .or_default()
                .push(entry);
        }
    }
    let set = |((pool, set), disks): ((usize, usize), Vec<Value>)| json!({ "id": format!("{pool}-{set}"), "pool_index": pool, "set_index": set, "disks": disks });
    let (standard, reduced) = parity(&pools);
    json_response(&json!({
        "offline_nodes": offline,
        "damaged_versions": damaged,
        "sets": sets.into_iter().map(set).collect::<Vec<_>>(),
        "sc_parity": { "STANDARD": standard, "REDUCED_REDUNDANCY": reduced },
    }))
}

/// Estimates how many bytes of a drive are rebuilt, from the progress of the heal scan.
///
/// `mc admin heal` shows a drive's used space, relative to its set, as the progress. The real
/// figure includes preallocated and foreign files, so an empty drive could look complete.
fn rebuilt_bytes(drive: &Drive, nodes: &[Node], (scanned, total): (u64, u64)) -> u64 {
    let set = |drive: &Drive| (drive.position.0, drive.position.1);
    let peers = nodes.iter().flat_map(|node| &node.drives);
    let peers = peers.filter(|peer| set(peer) == set(drive) && peer.state == DriveState::Healthy);
    let used = |drive: &Drive| drive.space.map(|(size, free)| size.saturating_sub(free));
    let percent = (scanned.saturating_mul(100) / total.max(1)).min(99);
    let estimate = peers.filter_map(used).min().unwrap_or(0) / 100 * percent;
    estimate.min(used(drive).unwrap_or(0))
}

/// Returns the `(scanned, total)` counts of the node with the most keys left.
///
/// Each node scans all keys and heals its own share, so that node determines a rebuild's progress.
fn slowest_progress(counts: impl Iterator<Item = (u64, u64)>) -> (u64, u64) {
    let last = counts.max_by_key(|&(scanned, total)| (total.saturating_sub(scanned), total));
    last.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rebuild_progress_follows_slowest_node() {
        let counts = [(90, 90), (20, 100), (60, 100)];
        assert_eq!(slowest_progress(counts.into_iter()), (20, 100));
    }
}
