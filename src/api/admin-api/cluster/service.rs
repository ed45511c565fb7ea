//! Service control (restart, stop, freeze) and the listing of key locks.

use std::collections::BTreeSet;

use admin_types::diagnostics::LockEntry;
use admin_types::service::{NodeResult, ServiceResponse};
use s3_types::{ErrorCode, S3Error};

use crate::cluster::update::start_and_stage;
use crate::context::AdminContext;
use crate::deployment::rollout::{RolloutAction, RolloutOptions};
use crate::deployment::{LockedKey, ServiceAction};
use crate::response::{AdminResponse, empty_response, format_time, json_response};

/// The response format of a service request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServiceReply {
    /// No body, as old clients expect.
    Empty,
    /// The result of each node.
    PerNode,
    /// Lists the nodes without performing the action.
    DryRun,
}

pub(crate) async fn control(
    action: ServiceAction,
    reply: ServiceReply,
    options: RolloutOptions,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let node_result = |host, err| NodeResult { host, err };
    let results = match reply {
        ServiceReply::DryRun => {
            let nodes = ctx.deployment.nodes().into_iter();
            nodes.map(|node| node_result(node.address, None)).collect()
        }
        // A single node restarts without a rollout, which also works while it is read-only.
        _ if action == ServiceAction::Restart && ctx.deployment.nodes().len() > 1 => {
            let nodes = start_and_stage(RolloutAction::Restart, options, ctx)
                .await?
                .nodes
                .into_iter();
            let nodes = nodes.filter(|node| !node.phase.is_empty());
            nodes.map(|node| node_result(node.address, None)).collect()
        }
        ServiceReply::Empty | ServiceReply::PerNode => {
            let by_node = ctx.deployment.service(action).await;
            if let Some(Err(reason)) = by_node.values().min_by_key(|result| result.is_err()) {
                // The action failed on every node.
                return Err(S3Error::new(ErrorCode::OperationAborted, reason.clone()));
            }
            let by_node = by_node.into_iter();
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

/// Returns a locked key as `bucket/key`.
fn object_path(locked: &LockedKey, ctx: &AdminContext) -> Option<String> {
    let (name, _) = ctx.state.buckets.by_id(locked.bucket)?;
    Some(format!("{name}/{}", locked.key))
}

/// Succeeds if none of `paths` is locked.
///
/// Locks cannot go stale, because each ends with its request or its node. They are therefore never
/// broken.
pub(crate) async fn force_unlock(
    paths: &BTreeSet<String>,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let locked = ctx.deployment.locked_keys().await;
    let mut locked = locked.iter().filter_map(|locked| object_path(locked, ctx));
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
pub(crate) async fn top_locks(
    count_max: usize,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let mut locked = ctx.deployment.locked_keys().await;
    locked.sort_by_key(|locked| std::cmp::Reverse(locked.held_for));
    let lock = |locked: &LockedKey| {
        let held_ms = u64::try_from(locked.held_for.as_millis()).ok()?;
        Some(LockEntry {
            time: format_time(ctx.now.as_millis().saturating_sub(held_ms)),
            elapsed: held_ms * 1_000_000,
            resource: object_path(locked, ctx)?,
            kind: "WRITE".to_owned(),
            owner: locked.node.clone(),
            serverlist: vec![locked.node.clone()],
        })
    };
    let locks = locked.iter().filter_map(lock).take(count_max);
    json_response(&locks.collect::<Vec<_>>())
}
