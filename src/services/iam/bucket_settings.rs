//! Conversions of bucket settings that the S3 API and the bucket import share.

use cluster_state::{Bucket, BucketSetting, Command, Versioning};
use s3_types::VersioningExclusions;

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
    versioning: s3_types::Versioning,
    exclusions: VersioningExclusions,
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
