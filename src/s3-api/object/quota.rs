//! Applies a bucket's quota to a write that may replace a version.

use cluster_state::Bucket;
use s3_types::S3Error;
use store::Versioning;
use types::{ObjectKey, VersionId};

use crate::handler::S3Handler;
use crate::object::store_versioning;
use crate::quota::{QuotaReservation, WriteSize};
use crate::request::S3Request;

impl S3Handler {
    /// Reserves quota for a write to `key`, not counting the version that it replaces.
    ///
    /// That version is looked up only if the write does not fit beside it.
    pub(crate) async fn reserve_quota(
        &self,
        (bucket, key): (&Bucket, &ObjectKey),
        req: &S3Request,
        write: WriteSize,
    ) -> Result<QuotaReservation<'_>, S3Error> {
        if let Ok(reservation) = self.quotas.reserve(bucket, write, 0) {
            return Ok(reservation);
        }
        let replaced = self.replaced_size(bucket, key, req).await;
        self.quotas.reserve(bucket, write, replaced)
    }

    /// Checks that a completed upload fits, not counting the version that it replaces.
    pub(crate) async fn check_upload_quota(
        &self,
        (bucket, key): (&Bucket, &ObjectKey),
        req: &S3Request,
        size: u64,
    ) -> Result<(), S3Error> {
        if self.quotas.check_completion(bucket, size).is_ok() {
            return Ok(());
        }
        let growth = size.saturating_sub(self.replaced_size(bucket, key, req).await);
        self.quotas.check_completion(bucket, growth)
    }

    /// Returns the size of the null version if a write replaces it and it is readable, or else 0.
    async fn replaced_size(&self, bucket: &Bucket, key: &ObjectKey, req: &S3Request) -> u64 {
        // A replicated or migrated version can keep its ID even while versioning is suspended.
        let adds_version = match store_versioning(bucket, key) {
            Versioning::Off => false,
            Versioning::Suspended => req.foreign.is_some(),
            Versioning::Enabled => true,
        };
        if adds_version {
            return 0;
        }
        let found = self.store.find(bucket.id(), key, Some(VersionId::Null));
        found.await.map_or(0, |it| it.header.size)
    }
}
