//! Updates, service control (restart, stop, freeze) and the listing of key locks.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use admin_api::response::{AdminResponse, empty_response, format_time, json_response};
use admin_api::{AdminContext, RolloutAction, RolloutOptions, ServiceReply, UpdateOp, UpdateReply};
use admin_types::diagnostics::LockEntry;
use admin_types::service::{NodeResult, ServiceResponse};
use admin_types::update::{
    NodeUpdateStatus, ServerUpdateResponse, ServerUpdateResult, UpdateStatus,
};
use proto::node_control::ServiceAction;
use proto::{Convert, admin as pb};
use s3_types::{ErrorCode, S3Error};
use types::BucketId;

use super::{ByNode, ClusterAdmin};

/// Starts, controls or describes a rollout.
pub(super) async fn update(
    mut op: UpdateOp,
    admin: &ClusterAdmin,
    _: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    if op.format == UpdateReply::Status {
        return json_response(&admin.updater.handle(op.action, op.options).await?);
    }
    // MinIO's clients cannot confirm, and expect a single node to restart.
    op.options.allow_downtime |= admin.nodes().len() == 1;
    let status = admin.updater.update_for_minio_client(&op).await?;
    let target = status
        .rollout
        .and_then(|rollout| rollout.version)
        .unwrap_or_default();
    let result = |node: NodeUpdateStatus| ServerUpdateResult {
        host: node.address,
        err: (node.from_version == target)
            .then(|| format!("server is already running the latest version: {target}")),
        current_version: node.from_version,
        updated_version: target.clone(),
    };
    let results: Vec<_> = status.nodes.into_iter().map(result).collect();
    match op.format {
        UpdateReply::MinioV1 => {
            json_response(&results.iter().min_by_key(|result| result.err.is_some()))
        }
        _ => json_response(&ServerUpdateResponse {
            dry_run: op.options.dry_run,
            results,
        }),
    }
}

/// Starts a rolling restart for a client that does not poll its status. Fails if staging does.
async fn start_restart(
    mut options: RolloutOptions,
    admin: &ClusterAdmin,
) -> Result<UpdateStatus, S3Error> {
    options.wait_for_staging = true;
    let status = admin
        .updater
        .handle(RolloutAction::Restart, options)
        .await?;
    match status
        .rollout
        .as_ref()
        .filter(|rollout| rollout.state == "halted")
    {
        Some(rollout) => Err(S3Error::new(
            ErrorCode::XMinioAdminUpdateApplyFailure,
            rollout.message.clone(),
        )),
        None => Ok(status),
    }
}

pub(super) async fn control(
    action: ServiceAction,
    reply: ServiceReply,
    options: RolloutOptions,
    admin: &ClusterAdmin,
    _: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let node_result = |host, err| NodeResult { host, err };
    let results = match reply {
        ServiceReply::DryRun => {
            let nodes = admin.nodes().into_iter();
            nodes.map(|node| node_result(node.address, None)).collect()
        }
        // A single node restarts without a rollout, which also works while it is read-only.
        _ if action == ServiceAction::Restart && admin.nodes().len() > 1 => {
            let nodes = start_restart(options, admin).await?.nodes.into_iter();
            let nodes = nodes.filter(|node| !node.phase.is_empty());
            nodes.map(|node| node_result(node.address, None)).collect()
        }
        ServiceReply::Empty | ServiceReply::PerNode => {
            if action == ServiceAction::Restart
                && let Err(reason) = admin.updater.check_installed().await
            {
                return Err(S3Error::new(ErrorCode::OperationAborted, reason));
            }
            let by_node = apply_everywhere(action, admin).await.into_iter();
            by_node
                .map(|(node, result)| node_result(node, result.err()))
                .collect()
        }
    };
    if reply == ServiceReply::Empty {
        return Ok(empty_response());
    }
    let action = match action {
        ServiceAction::Restart => "restart",
        ServiceAction::Stop => "stop",
        ServiceAction::Freeze => "freeze",
        ServiceAction::Unfreeze => "unfreeze",
    };
    json_response(&ServiceResponse {
        action: action.to_owned(),
        dry_run: reply == ServiceReply::DryRun,
        results,
    })
}

/// Applies `action` to all nodes at once.
async fn apply_everywhere(action: ServiceAction, admin: &ClusterAdmin) -> ByNode<()> {
    let request = pb::ControlServiceRequest {
        action: action.to_proto(),
    };
    let mut results = ByNode::from([(admin.address(admin.node.topology.node_id), Ok(()))]);
    for (peer, response) in admin.broadcast(request).await {
        results.insert(admin.address(peer), response.map(drop));
    }
    admin.node.control.apply(action);
    if action == ServiceAction::Unfreeze {
        for address in admin.addresses().into_values() {
            let no_response = || Err("node is unreachable and may still be frozen".to_owned());
            results.entry(address).or_insert_with(no_response);
        }
    }
    results
}

/// Returns the keys with a client write in progress or waiting, on the nodes that respond.
async fn list_locks(admin: &ClusterAdmin, ctx: &AdminContext) -> Vec<LockEntry> {
    let mut by_node = vec![(admin.node.topology.node_id, admin.node.locked_keys())];
    for (peer, response) in admin.broadcast(pb::LockedKeysRequest {}).await {
        by_node.extend(response.map(|response| (peer, response.keys)));
    }
    let mut locks = Vec::new();
    for (node, keys) in by_node {
        locks.extend(keys.into_iter().filter_map(|locked| {
            let (bucket, _) = ctx.state.buckets.by_id(BucketId::from_u64(locked.bucket))?;
            Some(LockEntry {
                time: format_time(ctx.now.as_millis().saturating_sub(locked.held_ms)),
                elapsed: locked.held_ms.saturating_mul(1_000_000),
                resource: format!("{bucket}/{}", locked.key),
                kind: "WRITE".to_owned(),
                owner: admin.address(node),
                serverlist: vec![admin.address(node)],
            })
        }));
    }
    locks
}

/// Succeeds if none of `paths` is locked.
///
/// Locks cannot go stale, because each ends with its request or its node. They are therefore never
/// broken.
pub(super) async fn force_unlock(
    paths: &BTreeSet<String>,
    admin: &ClusterAdmin,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let locks = list_locks(admin, ctx).await;
    let mut locked = locks.into_iter().map(|lock| lock.resource);
    match locked.find(|path| paths.contains(path)) {
        None => Ok(empty_response()),
        Some(path) => {
            let reason = format!(
                "A write to {path} is in progress. The lock is released when it completes."
            );
            Err(S3Error::new(ErrorCode::OperationAborted, reason))
        }
    }
}

/// Lists the keys that have been locked the longest.
pub(super) async fn top_locks(
    count_max: usize,
    admin: &ClusterAdmin,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let mut locks = list_locks(admin, ctx).await;
    locks.sort_by_key(|lock| Reverse(lock.elapsed));
    locks.truncate(count_max);
    json_response(&locks)
}
