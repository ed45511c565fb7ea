//! An operator's actions on what one node has queued for a target outside the erasure sets: the
//! events of reads and buckets, audit records and log lines.

use admin_types::events::NodeBacklogReport;
use admin_types::routes;
use notify::{QueueAction, QueueSelection, TargetName};
use serde::{Deserialize, Serialize};
use server_node::local_node::LocalNode;

use crate::cluster::calls::NodeHandler;

/// What to do with undelivered events.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum BacklogAction {
    List,
    Retry,
    Purge,
}

impl From<BacklogAction> for QueueAction {
    fn from(action: BacklogAction) -> Self {
        match action {
            BacklogAction::List => Self::List,
            BacklogAction::Retry => Self::Retry,
            BacklogAction::Purge => Self::Purge,
        }
    }
}

/// A request to list, retry or discard the undelivered events of one target.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct BacklogRequest {
    pub(super) action: BacklogAction,
    /// The ARN of a notification target, or the name of an audit or log target.
    pub(super) arn: String,
    /// `None` for all buckets.
    pub(super) bucket: Option<String>,
    pub(super) only_dead_letters: bool,
}

/// Returns `None` if the node has no such target.
impl NodeHandler for routes::ListEvents {
    type Input = BacklogRequest;
    type Output = Option<NodeBacklogReport>;

    async fn execute(request: BacklogRequest, node: &LocalNode) -> Result<Self::Output, String> {
        let action = request.action.into();
        let (bucket, only_dead_letters) = (request.bucket, request.only_dead_letters);
        let Some(name) = TargetName::parse_arn(&request.arn) else {
            let audit = &node.sources.sinks.audit;
            let report = audit.manage(&request.arn, action, bucket, only_dead_letters);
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
}
