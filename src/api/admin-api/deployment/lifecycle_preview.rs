//! The interface through which the admin API evaluates lifecycle rules without applying them.

use admin_types::lifecycle::DryRunReport;
use cluster_state::Bucket;
use lifecycle::Rules;
use s3_types::S3Error;

use crate::deployment::AdminFuture;

/// Read access to a deployment's objects for a dry run.
pub trait LifecyclePreview {
    /// Evaluates `rules` for the next part of a bucket. `marker` comes from the previous report.
    ///
    /// # Errors
    ///
    /// Fails if the marker is invalid or the bucket cannot be listed.
    fn dry_run_lifecycle(
        &self,
        bucket: &Bucket,
        rules: Rules,
        marker: Option<String>,
    ) -> AdminFuture<Result<DryRunReport, S3Error>>;
}
