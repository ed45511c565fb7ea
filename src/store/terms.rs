//! What a bucket allows at the moment at which a change is ordered.
//!
//! Whoever sends a change may have looked at its bucket long ago: its body was slow, or its node stood still or was cut off.

use std::sync::Arc;

use drive::{Register, Space};
use types::{BucketId, Epoch};

use crate::error::{Cause, Error};
use crate::holder::Lease;
use crate::place::Spot;
use crate::put::Versioning;
use crate::set::ErasureSet;
use crate::store::Store;

/// What a change ends with whose bucket went meanwhile.
const CLOSED: Error = Error::Unavailable(Cause::BucketDeleted);

/// Knows buckets as they are now.
pub trait Terms: Send + Sync + 'static {
    /// The versioning of a bucket; `None` if it takes no change under a lease of that epoch.
    fn of(&self, bucket: BucketId, lease: Epoch) -> Option<Versioning>;

    /// Returns the name of a bucket, or `None` if it has been deleted.
    fn bucket_name(&self, bucket: BucketId) -> Option<String>;
}

impl Store {
    /// Has holders ask before they order a change of an object. Told once, before any request.
    pub fn go_by(&self, terms: impl Terms) {
        let terms: Arc<dyn Terms> = Arc::new(terms);
        for set in &self.sets {
            set.terms.get_or_init(|| Arc::clone(&terms));
        }
    }
}

impl ErasureSet {
    /// Returns `bucket/key` for log lines.
    pub(crate) fn object_name(&self, register: &Register) -> String {
        let id = register.bucket();
        let bucket = self.terms.get().and_then(|terms| terms.bucket_name(id));
        let bucket = bucket.unwrap_or_else(|| format!("(deleted bucket {})", id.as_u64()));
        let key = String::from_utf8_lossy(register.key());
        match register.space() {
            Space::Objects => format!("{bucket}/{key}"),
            Space::Uploads | Space::Parts => format!("{bucket}/{key} (multipart upload)"),
        }
    }

    /// The versioning by which an object is changed, whose turn the caller has. Either of holder and sender may lag, so that
    /// one counts which keeps more: versioning is never off again, and a version too many is no loss.
    pub(crate) fn versioning(
        &self,
        spot: &Spot,
        lease: Lease,
        sent: Versioning,
    ) -> Result<Versioning, Error> {
        match self.terms.get() {
            Some(terms) => {
                let known = terms.of(spot.register.bucket(), lease.epoch);
                known.map(|known| known.max(sent)).ok_or(CLOSED)
            }
            None => Ok(sent),
        }
    }
}
