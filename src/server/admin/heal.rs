//! `mc admin heal`: manual heal jobs and the status of background healing.

mod damage;

use std::collections::BTreeMap;

use admin_types::heal::{
    BackgroundHealStatus, DEEP_SCAN, DriveStates, HealItem, HealJob, HealOptions, HealStatus,
    ItemState, SetHealStatus,
};
use admin_types::info::{DriveInfo, RebuildProgress};
use admin_types::routes;
use node_join::ServingStatus;
use s3_types::{ErrorCode, S3Error};
use server_node::heal_request::{
    HealJobError, HealReport, HealRequest, HealScope, HealState, HealedKey,
};
use server_node::local_node::LocalNode;

use crate::cluster::ClusterAdmin;
use crate::cluster::calls::{NodeHandler, PEER_TIMEOUT};
use crate::cluster::status::{Drive, DriveState, Node};
use crate::context::AdminContext;
use crate::handler::Handler;
use crate::response::{AdminResponse, format_time, json_response};
use crate::status::drive_info;

/// Returns the token of the job that a request polls, unless it starts or stops one.
fn polled_token(request: &routes::Heal) -> Option<&str> {
    request.token.as_deref().filter(|_| !request.force_stop)
}

fn to_job_request(request: &routes::Heal, options: &HealOptions) -> HealRequest {
    let (bucket, prefix) = request
        .scope
        .split_once('/')
        .unwrap_or((&request.scope, ""));
    let scope = HealScope {
        bucket: Some(bucket.to_owned()).filter(|bucket| !bucket.is_empty()),
        prefix: prefix.to_owned(),
    };
    match polled_token(request) {
        Some(token) => HealRequest::Status(token.to_owned()),
        None if request.force_stop => HealRequest::Stop(scope),
        None => HealRequest::Start {
            include_objects: options.recursive || !scope.prefix.is_empty(),
            deep: options.scan_mode == DEEP_SCAN,
            dry_run: options.dry_run,
            scope,
            force: request.force_start,
        },
    }
}

impl Handler for routes::Heal {
    fn is_change(&self) -> bool {
        polled_token(self).is_none()
    }

    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let options = if ctx.body.is_empty() {
            HealOptions::default()
        } else {
            ctx.json_body()?
        };
        let report = send_to_job(to_job_request(&self, &options), &ctx.admin).await;
        let report = report.map_err(|error| match error {
            HealJobError::AlreadyRunning => ErrorCode::XMinioHealAlreadyRunning,
            HealJobError::NoSuchJob => ErrorCode::XMinioHealNoSuchProcess,
            HealJobError::NoSuchBucket => ErrorCode::NoSuchBucket,
        })?;
        let start_time = format_time(report.started_ms);
        if polled_token(&self).is_none() {
            return json_response(&HealJob {
                client_token: report.token,
                client_address: String::new(),
                start_time,
            });
        }
        let (summary, detail) = match &report.state {
            HealState::Running => ("running", ""),
            HealState::Finished => ("finished", ""),
            HealState::Stopped(reason) => ("stopped", reason.as_str()),
        };
        json_response(&HealStatus {
            summary: summary.to_owned(),
            detail: detail.to_owned(),
            start_time,
            settings: options,
            items: report.keys.into_iter().map(result_item).collect(),
        })
    }
}

impl NodeHandler for routes::Heal {
    type Input = HealRequest;
    type Output = HealReport;

    async fn execute(request: HealRequest, node: &LocalNode) -> Result<Self::Output, String> {
        let report = node.heal_jobs.handle(request);
        report.map_err(|error| format!("heal request failed: {error:?}"))
    }
}

/// Starts a job on this node, or polls or stops it on the node that runs it.
async fn send_to_job(
    request: HealRequest,
    admin: &ClusterAdmin,
) -> Result<HealReport, HealJobError> {
    let local = admin.node.heal_jobs.handle(request.clone());
    if local.is_ok()
        && matches!(request, HealRequest::Start { deep, dry_run, .. } if deep && !dry_run)
    {
        admin.node.topology.request_verification();
    }
    if local != Err(HealJobError::NoSuchJob) {
        return local;
    }
    let peers = admin
        .ask_each::<routes::Heal>(admin.live_peers(), request, PEER_TIMEOUT)
        .await;
    peers.into_values().flatten().next().map_or(local, Ok)
}

/// Returns how many lost or undecidable versions the last heal scans found.
pub(crate) fn count_damaged(admin: &ClusterAdmin) -> u64 {
    let mut peers = admin.live_nodes();
    peers.remove(&admin.node.topology.node_id);
    peers
        .values()
        .map(|status| status.heal)
        .chain([admin.node.heal_status()])
        .flat_map(|heal| [heal.lost, heal.undecidable])
        .fold(0, u64::saturating_add)
}

/// Formats a heal result. Clients only count the drive states, so their order is arbitrary.
fn result_item(key: HealedKey) -> HealItem {
    let (data, parity) = key.shards;
    let states = |healthy: usize| {
        let drive = |index| ItemState {
            state: if index < healthy { "ok" } else { "missing" }.to_owned(),
            ..ItemState::default()
        };
        let drives = Some((0..data + parity).map(drive).collect());
        DriveStates { drives }
    };
    let (before, after) = *key.healthy_drives.as_ref().unwrap_or(&(0, 0));
    HealItem {
        kind: "object".to_owned(),
        bucket: key.bucket,
        object: key.key,
        object_size: key.size,
        data_blocks: data,
        parity_blocks: parity,
        disk_count: Some(data + parity),
        detail: key.healthy_drives.err(),
        before: states(before),
        after: states(after),
    }
}

impl Handler for routes::GetBackgroundHealStatus {
    async fn handle(self, ctx: &AdminContext) -> Result<BackgroundHealStatus, S3Error> {
        let admin = &ctx.admin;
        let nodes = admin.nodes();
        let offline = nodes.iter().filter(|node| node.status.is_none());
        let offline_nodes = offline.map(|node| node.address.clone()).collect();
        let host_metrics = admin.host_metrics().await;
        let mut sets: BTreeMap<usize, Vec<DriveInfo>> = BTreeMap::new();
        let damaged = count_damaged(admin);
        for node in &nodes {
            for drive in &node.drives {
                let mut entry = drive_info(drive);
                let metrics = host_metrics.get(&node.address);
                if drive.state == DriveState::Healing
                    && let Some(Ok(metrics)) = metrics
                    && let Some(drive_metrics) = metrics.drives.get(&drive.path)
                {
                    // A drive is rebuilt by its own node.
                    let (scanned, total) = metrics.heal_scan;
                    let bytes_done = rebuilt_bytes(drive, &nodes, scanned, total);
                    entry.usedspace = Some(bytes_done);
                    entry.heal_info = Some(RebuildProgress {
                        started: format_time(drive_metrics.since_ms),
                        last_update: format_time(ctx.now.as_millis()),
                        objects_total_count: total.max(scanned),
                        items_healed: scanned,
                        items_failed: damaged,
                        bytes_done,
                    });
                }
                sets.entry(drive.set).or_default().push(entry);
            }
        }
        let sets = sets.into_iter().map(|(set, disks)| SetHealStatus {
            id: format!("0-{set}"),
            pool_index: 0,
            set_index: set,
            disks,
        });
        let classes = admin.node.store.classes();
        let parities = [
            ("STANDARD", classes.standard.parity()),
            ("REDUCED_REDUNDANCY", classes.reduced.parity()),
        ];
        Ok(BackgroundHealStatus {
            offline_nodes,
            damaged_versions: damaged,
            sets: sets.collect(),
            sc_parity: parities
                .map(|(class, parity)| (class.to_owned(), parity))
                .into(),
        })
    }
}

/// Estimates how many bytes of a drive are rebuilt, from the progress of its rebuild.
///
/// `mc admin heal` shows a drive's used space, relative to its set, as the progress. The real
/// figure includes preallocated and foreign files, so an empty drive could look complete.
fn rebuilt_bytes(drive: &Drive, nodes: &[Node], scanned: u64, total: u64) -> u64 {
    let peers = nodes.iter().flat_map(|node| &node.drives);
    let peers = peers.filter(|peer| peer.set == drive.set && peer.state == DriveState::Healthy);
    let used = |drive: &Drive| drive.space.map(|(size, free)| size.saturating_sub(free));
    let percent = (scanned.saturating_mul(100) / total.max(1)).min(99);
    let estimate = peers.filter_map(used).min().unwrap_or(0) / 100 * percent;
    estimate.min(used(drive).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_heal_start_status_and_stop() {
        let scope = |bucket: Option<&str>, prefix: &str| HealScope {
            bucket: bucket.map(str::to_owned),
            prefix: prefix.to_owned(),
        };
        let start = |scope: HealScope, force| HealRequest::Start {
            include_objects: !scope.prefix.is_empty(),
            deep: false,
            dry_run: false,
            scope,
            force,
        };
        for (target, expected) in [
            ("heal/", start(scope(None, ""), false)),
            ("heal/b?forceStart=true", start(scope(Some("b"), ""), true)),
            (
                "heal/b/a%20b/c?clientToken=",
                start(scope(Some("b"), "a b/c"), false),
            ),
            ("heal/b/?clientToken=t", HealRequest::Status("t".to_owned())),
            (
                "heal/b/?clientToken=t&forceStop=true",
                HealRequest::Stop(scope(Some("b"), "")),
            ),
        ] {
            let request: routes::Heal = crate::handler::parse_for_test(target).unwrap();
            assert_eq!(
                request.is_change(),
                !matches!(expected, HealRequest::Status(_))
            );
            assert_eq!(
                to_job_request(&request, &HealOptions::default()),
                expected,
                "{target}"
            );
        }
    }
}
