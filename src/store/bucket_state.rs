//! What a bucket allows at the moment at which a change is ordered.
//!
//! Whoever sends a change may have looked at its bucket long ago: its body was slow, or its node stood still or was cut off.

use std::sync::Arc;

use drive::{KeySpace, RecordKey};
use types::{BucketId, Epoch};

use crate::error::{Cause, Error};
use crate::leaseholder::Lease;
use crate::location::KeyLocation;
use crate::put::Versioning;
use crate::set::ErasureSet;
use crate::store::Store;

/// What a change ends with whose bucket went meanwhile.
const BUCKET_DELETED: Error = Error::Unavailable(Cause::BucketDeleted);

/// Knows buckets as they are now.
pub trait BucketStateSource: Send + Sync + 'static {
    /// The versioning of a bucket; `None` if it takes no change under a lease of that epoch.
    fn versioning(&self, bucket: BucketId, lease: Epoch) -> Option<Versioning>;

    /// Returns the name of a bucket, or `None` if it has been deleted.
    fn bucket_name(&self, bucket: BucketId) -> Option<String>;
}

impl Store {
    /// Has holders ask before they order a change of an object. Told once, before any request.
    pub fn set_bucket_state_source(&self, source: impl BucketStateSource) {
        let source: Arc<dyn BucketStateSource> = Arc::new(source);
        for set in &self.sets {
            set.bucket_state.get_or_init(|| Arc::clone(&source));
        }
    }
}

impl ErasureSet {
    /// Returns `bucket/key` for log lines.
    pub(crate) fn object_name(&self, record_key: &RecordKey) -> String {
        let id = record_key.bucket();
        let bucket = self
            .bucket_state
            .get()
            .and_then(|source| source.bucket_name(id));
        let bucket = bucket.unwrap_or_else(|| format!("(deleted bucket {})", id.as_u64()));
        let key = String::from_utf8_lossy(record_key.key());
        match record_key.space() {
            KeySpace::Objects => format!("{bucket}/{key}"),
            KeySpace::Uploads | KeySpace::Parts => format!("{bucket}/{key} (multipart upload)"),
        }
    }

    /// The versioning by which an object is changed, whose turn the caller has. Either of holder and sender may lag, so that
    /// one counts which keeps more: versioning is never off again, and a version too many is no loss.
    pub(crate) fn effective_versioning(
        &self,
        loc: &KeyLocation,
        lease: Lease,
        requested: Versioning,
    ) -> Result<Versioning, Error> {
        match self.bucket_state.get() {
            Some(source) => {
                let current = source.versioning(loc.record_key.bucket(), lease.epoch);
                current
                    .map(|current| current.max(requested))
                    .ok_or(BUCKET_DELETED)
            }
            None => Ok(requested),
        }
    }
}
