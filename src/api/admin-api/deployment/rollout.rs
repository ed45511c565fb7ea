//! Requests for rolling updates, rolling restarts and node drains.

use admin_types::update::UpdateStatus;
use bytes::Bytes;
use s3_types::S3Error;

use crate::deployment::AdminFuture;

/// Starts, controls and describes rollouts, through any node.
pub trait RolloutControl {
    /// Performs a request, and returns the resulting status.
    fn rollout(
        &self,
        action: RolloutAction,
        options: RolloutOptions,
    ) -> AdminFuture<Result<UpdateStatus, S3Error>>;

    /// Returns a newer version that the configured release URL offers.
    fn available_version(&self) -> AdminFuture<Option<String>>;
}

/// What an operator requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RolloutAction {
    /// Changes nothing.
    Status,
    /// Updates to a release, by default the one at the configured URL.
    Update(Option<ReleaseSource>),
    /// Returns to the previous version, by default with the binary that each node has retained.
    Rollback(Option<ReleaseSource>),
    /// Restarts the nodes one at a time.
    Restart,
    /// Takes the node with this address out of service.
    Drain(String),
    /// Returns the node with this address to service.
    Undrain(String),
    /// Stops after the current node.
    Pause,
    /// Continues after a pause or a failure.
    Resume,
    /// Ends the rollout after the current node.
    Cancel,
    /// Enables the formats of the running release, which rules out a rollback.
    Finalize,
}

/// Where a release comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReleaseSource {
    /// The URL of a bundle.
    Url(String),
    /// An uploaded bundle.
    Bundle(Bytes),
    /// Only its version, because the nodes receive it in an image or package.
    Version(String),
}

/// The options of a [`RolloutAction`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RolloutOptions {
    /// Whether an update or rollback ends after staging.
    pub dry_run: bool,
    /// Whether to proceed if the layout cannot spare a node.
    pub allow_downtime: bool,
    /// Whether to skip offline nodes and the availability gates.
    pub force: bool,
    /// Whether the response waits until all nodes have finished staging.
    pub wait_for_staging: bool,
}
