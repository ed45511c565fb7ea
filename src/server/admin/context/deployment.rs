//! The interface between the admin router and the running node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use auth::Session;
use futures_util::future::BoxFuture;
use s3_types::S3Error;
use settings::Settings;

use crate::context::AdminContext;
use crate::node_op::NodeOp;
use crate::response::AdminResponse;

/// The running node, which `server-admin` provides.
///
/// A new route that needs drives, objects or peers becomes a [`NodeOp`], and needs no new method.
pub trait Deployment: Send + Sync + 'static {
    /// Executes an authorized operation.
    ///
    /// # Errors
    ///
    /// Returns the error to send to the client.
    fn handle(
        self: Arc<Self>,
        op: NodeOp,
        ctx: &AdminContext,
    ) -> BoxFuture<'_, Result<AdminResponse, S3Error>>;

    /// Returns the sessions known to live nodes, by access key. Some may have been revoked.
    ///
    /// `only` selects one access key, user or federated user.
    fn sessions(&self, only: Option<String>) -> BoxFuture<'_, BTreeMap<String, Session>>;

    /// Waits until all writes use the bucket configuration committed so far.
    ///
    /// # Errors
    ///
    /// Returns the reason if this cannot be confirmed.
    fn sync_leaseholders(&self) -> BoxFuture<'_, Result<(), String>>;

    /// Checks that nodes can apply `settings`.
    ///
    /// # Errors
    ///
    /// Returns a description of the invalid setting.
    fn validate_settings(&self, settings: &Settings) -> Result<(), String>;

    /// Describes the failures that new objects would no longer survive with `settings`, if any.
    fn tolerance_loss(&self, settings: &Settings) -> Option<String>;

    /// Tests the external endpoints that differ between `old` and `new`.
    ///
    /// # Errors
    ///
    /// Fails if an OIDC provider, LDAP server or notification target does not respond, if a webhook
    /// points to a node of this deployment, or if a bucket has a rule for a removed target.
    fn probe_providers(&self, old: &Settings, new: &Settings) -> BoxFuture<'_, Result<(), String>>;

    /// Returns the full name and value of the environment variable that overrides a setting on this
    /// node. `name` has no `SARSEN_` or `MINIO_` prefix.
    fn env_override(&self, name: &str) -> Option<(String, String)>;

    /// Returns the target suffixes with which variable `name` is set on this node, such as `_STAFF`
    /// or the empty string.
    fn env_targets(&self, name: &str) -> BTreeSet<String>;
}
