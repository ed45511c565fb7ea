//! Conversions and checks of bucket settings that the S3 API and the bucket import share.

use auth::Policy;
use cluster_state::{Bucket, BucketSetting, Command, Versioning};
use s3_types::{ErrorCode, S3Error, VersioningExclusions};
use types::BucketName;

/// Serializes a bucket's versioning state and excluded keys.
pub fn versioning_document(bucket: &Bucket) -> String {
    let versioning = match bucket.versioning {
        Versioning::Off => None,
        Versioning::Enabled => Some(s3_types::Versioning::Enabled),
        Versioning::Suspended => Some(s3_types::Versioning::Suspended),
    };
    let exclusions = bucket.versioning_exclusions.clone().unwrap_or_default();
    s3_types::versioning_configuration_with_exclusions(versioning, &exclusions)
}

/// Returns the command that applies a parsed versioning configuration.
pub fn set_versioning_command(
    name: String,
    (versioning, exclusions): (s3_types::Versioning, VersioningExclusions),
) -> Command {
    if !exclusions.is_empty() {
        let setting = BucketSetting::VersioningExclusions(exclusions.into());
        return Command::SetBucketSetting { name, setting };
    }
    let versioning = match versioning {
        s3_types::Versioning::Enabled => Versioning::Enabled,
        s3_types::Versioning::Suspended => Versioning::Suspended,
    };
    Command::SetVersioning { name, versioning }
}

/// Checks a new bucket policy against the bucket's public access block.
///
/// # Errors
///
/// `AccessDenied` if the policy is public and `BlockPublicPolicy` is on.
pub fn check_policy_not_blocked(
    bucket: &Bucket,
    name: &BucketName,
    text: &str,
) -> Result<(), S3Error> {
    let is_blocked = bucket
        .public_access_block
        .is_some_and(|it| it.block_public_policy);
    if is_blocked && Policy::parse_for_bucket(text, name).is_ok_and(|policy| policy.is_public()) {
        let message = "The policy is public, and the bucket's public access block has \
                       BlockPublicPolicy on. Restrict the policy or change the block.";
        return Err(S3Error::new(ErrorCode::AccessDenied, message));
    }
    Ok(())
}

/// Returns whether a public policy of this bucket must grant nothing to anonymous callers.
pub(crate) fn restricts_public_policy(state: &cluster_state::State, name: &BucketName) -> bool {
    let block = state
        .buckets
        .get(name.as_str())
        .and_then(|it| it.public_access_block);
    block.is_some_and(|block| block.restrict_public_buckets)
}
