//! An operator's actions on what one node has queued for a target outside the erasure sets: the
//! events of reads and buckets, audit records and log lines.

use admin_api::BacklogOp;
use admin_types::events::NodeBacklogReport;
use notify::{QueueAction, QueueSelection, TargetName};
use proto::admin::{BacklogAction, BacklogRequest};
use server_node::local_node::LocalNode;

pub(crate) fn to_request(op: &BacklogOp) -> BacklogRequest {
    let action = match op.action {
        QueueAction::List => BacklogAction::List,
        QueueAction::Retry => BacklogAction::Retry,
        QueueAction::Purge => BacklogAction::Purge,
    };
    BacklogRequest {
        action: action.into(),
        target: op.arn.clone(),
        bucket: op.bucket.clone(),
        only_dead_letters: op.only_dead_letters,
    }
}

/// Executes a request on this node. Returns `None` if the node has no such target.
pub(crate) async fn execute(
    node: &LocalNode,
    request: BacklogRequest,
) -> Result<Option<NodeBacklogReport>, String> {
    let action = match request.action() {
        BacklogAction::List => QueueAction::List,
        BacklogAction::Retry => QueueAction::Retry,
        BacklogAction::Purge => QueueAction::Purge,
        BacklogAction::Unspecified => return Err("unsupported action".to_owned()),
    };
    let (bucket, only_dead_letters) = (request.bucket, request.only_dead_letters);
    let Some(name) = TargetName::parse_arn(&request.target) else {
        let audit = &node.sources.sinks.audit;
        let report = audit.manage(&request.target, action, bucket, only_dead_letters);
        return Ok(report.await);
    };
    let selection = QueueSelection {
        target: name.queue_id(),
        bucket,
        only_dead_letters,
    };
    let spool = node.sources.notifier.spool(selection.target);
    Ok(Some(spool.manage(action, selection).await))
}
