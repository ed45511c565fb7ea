//! The versioning of single keys.

use store::Versioning;
use types::ObjectKey;

/// Returns the versioning state that applies to one key of a bucket.
pub(crate) fn store_versioning(bucket: &cluster_state::Bucket, key: &ObjectKey) -> Versioning {
    match bucket.versioning {
        _ if bucket.is_excluded_from_versioning(key.as_str()) => Versioning::Suspended,
        cluster_state::Versioning::Off => Versioning::Off,
        cluster_state::Versioning::Enabled => Versioning::Enabled,
        cluster_state::Versioning::Suspended => Versioning::Suspended,
    }
}
