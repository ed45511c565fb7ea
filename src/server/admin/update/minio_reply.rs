//! Answers the update requests of MinIO's clients, which print success for any 200 response and do
//! not poll the status. The response therefore waits until the first node has been verified.
//!
//! If the node that holds the request must restart first, it returns 503. `mc` then repeats the
//! request, which is matched to the same update.

use std::sync::Arc;
use std::time::Duration;

use admin_types::update::UpdateStatus;
use rollout::{Goal, Phase, Rollout, RolloutState, Status};
use s3_types::{ErrorCode, S3Error};
use server_node::local_node::LocalNode;
use tokio::time::timeout;

use crate::update::{Process, ReleaseSource, RolloutOptions, Updater};

/// The longest wait after staging. Together, both stay below the ten minutes that `mc` waits.
const WAIT_MAX: Duration = Duration::from_secs(7 * 60);
/// How long after a restart a request counts as a retry, even if its update has ended.
const RETRY_WINDOW: Duration = Duration::from_secs(60);

/// The update request of a MinIO client.
pub(crate) struct MinioUpdate {
    pub(crate) source: Option<ReleaseSource>,
    pub(crate) options: RolloutOptions,
    /// Whether the client repeats the request after a 503. Those from before 2024 do not.
    pub(crate) is_repeated: bool,
}

/// Returns the ID of the update whose request the previous process could not answer, if any.
pub(super) fn interrupted_update(node: &LocalNode, process: &Process) -> Option<u64> {
    let state = node.cluster_state.view();
    let rollout = state.rollouts.unfinished()?;
    let is_interrupted = process.is_restarted()
        && rollout.caller_node == Some(node.cluster_state.node())
        && !rollout.has_changed_a_node();
    is_interrupted.then_some(rollout.id)
}

impl Updater {
    /// Starts an update, or finds the one that an earlier attempt of the request started.
    ///
    /// # Errors
    ///
    /// Those of [`Self::update`], and `XMinioAdminUpdateApplyFailure` if no node has been updated.
    pub(crate) async fn update_for_minio_client(
        self: &Arc<Self>,
        op: &MinioUpdate,
    ) -> Result<UpdateStatus, S3Error> {
        let restarting = || {
            let message = "The node is restarting; see `sarsen admin update status`.";
            S3Error::new(ErrorCode::ServiceUnavailable, message)
        };
        let mut draining = self.node.draining.clone();
        if *draining.borrow() {
            return Err(restarting());
        }
        if !self.is_retry(op).await {
            let options = RolloutOptions {
                wait_for_staging: true,
                ..op.options
            };
            self.update(op.source.clone(), options).await?;
        }
        let id = self.state().current.map(|rollout| rollout.id);
        let outcome = |state: &RolloutState| match &state.current {
            Some(rollout) if Some(rollout.id) == id => has_succeeded(rollout),
            _ => Some(false),
        };
        tokio::select! {
            _ = timeout(WAIT_MAX, self.wait_for(|state| outcome(state).is_some())) => {}
            _ = draining.wait_for(|draining| *draining) => {}
        }
        let outcome = outcome(&self.state());
        let status = self.status().await;
        let is_restarting = *draining.borrow();
        match outcome {
            Some(true) => Ok(status),
            // These clients do not repeat the request, so a single node could never succeed.
            None if is_restarting && !op.is_repeated && status.nodes.len() == 1 => Ok(status),
            None if is_restarting => Err(restarting()),
            _ => Err(describe_failure(status)),
        }
    }

    /// Returns whether the current rollout is the update that `op` requests.
    async fn is_retry(&self, op: &MinioUpdate) -> bool {
        let url = match &op.source {
            Some(ReleaseSource::Url(url)) => Some(url),
            None => self.config.update.url.as_ref(),
            _ => None,
        };
        let (Some(url), Some(rollout)) = (url, self.state().current) else {
            return false;
        };
        let Goal::Update(target) = &rollout.goal else {
            return false;
        };
        let is_unanswered = self.unanswered_update.lock().take() == Some(rollout.id)
            && self.serving_since.elapsed() < RETRY_WINDOW;
        (rollout.is_in_progress() || is_unanswered)
            && rollout.caller_node.is_some()
            && rollout.dry_run == op.options.dry_run
            && self
                .query_version(url)
                .await
                .is_ok_and(|version| version == target.version)
    }
}

/// Returns the result to report for an update, or `None` if the client must wait.
fn has_succeeded(rollout: &Rollout) -> Option<bool> {
    let needs_operator = rollout
        .turn()
        .is_some_and(|(_, node)| node.phase == Phase::WaitingForImage);
    match rollout.status {
        Status::Done => Some(true),
        Status::Running if rollout.has_changed_a_node() => Some(true),
        Status::Staging | Status::Running if !needs_operator => None,
        _ => Some(false),
    }
}

fn describe_failure(status: UpdateStatus) -> S3Error {
    let message = status.rollout.map_or_else(String::new, |rollout| {
        let summary = if rollout.in_progress {
            "The update continues, but no node has been updated yet".to_owned()
        } else {
            format!("The update is {}", rollout.state)
        };
        let text = format!("{summary}: {}", rollout.message);
        let text = text.trim_end_matches([':', ' ']);
        format!("{text}. See `sarsen admin update status`.")
    });
    S3Error::new(ErrorCode::XMinioAdminUpdateApplyFailure, message)
}
