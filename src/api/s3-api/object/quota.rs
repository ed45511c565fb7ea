//! Applies a bucket's quota to each kind of write (`docs/internals/objects.md`).

use cluster_state::Bucket;
use s3_types::S3Error;
use store::{
    DeleteOutput, DeleteParams, EtagPattern, ForeignVersion, ObjectMetadata, Preconditions,
    Versioning,
};
use types::{ObjectKey, QuotaCharge, VersionId};

use crate::error::map_store_error;
use crate::handler::S3Handler;
use crate::quota::{QuotaReservation, WriteCharge};
use crate::request::S3Request;
use crate::request::authorization::look_up;
use crate::versioning::store_versioning;

/// The approximate length of a record without the fields whose length the client chooses.
const RECORD_BASE_LEN: usize = 320;
/// The length fields of a stored header, metadata entry or tag.
const PAIR_FRAMING_LEN: usize = 8;

/// Estimates what the drives will charge for a version, delete marker or upload.
pub(crate) fn estimate_charge(
    key: &ObjectKey,
    size: u64,
    metadata: &ObjectMetadata,
) -> QuotaCharge {
    let pairs = metadata
        .headers
        .iter()
        .chain(&metadata.user)
        .chain(&metadata.tags);
    let pairs_len: usize = pairs
        .map(|(name, value)| PAIR_FRAMING_LEN + name.len() + value.len())
        .sum();
    let envelope_len = metadata.envelope.as_ref().map_or(0, Vec::len);
    let record_len = RECORD_BASE_LEN + key.as_str().len() + pairs_len + envelope_len;
    QuotaCharge::for_record(size, record_len as u64)
}

impl S3Handler {
    /// Reserves quota for a write to `key`, not counting the version that it replaces.
    ///
    /// That version is looked up only if the write does not fit beside it.
    pub(crate) async fn reserve_quota(
        &self,
        bucket: &Bucket,
        key: &ObjectKey,
        req: &S3Request,
        write: WriteCharge,
    ) -> Result<QuotaReservation<'_>, S3Error> {
        if let Ok(reservation) = self.quotas.reserve(bucket, write, QuotaCharge::default()) {
            return Ok(reservation);
        }
        let replaced = self.replaced_charge(bucket, key, req).await;
        self.quotas.reserve(bucket, write, replaced)
    }

    /// Reserves quota for a part of `size` bytes.
    ///
    /// Completion also frees the upload's own charge, so parts may use that to fill the quota.
    pub(crate) async fn reserve_part_quota(
        &self,
        bucket: &Bucket,
        key: &ObjectKey,
        req: &S3Request,
        size: u64,
    ) -> Result<QuotaReservation<'_>, S3Error> {
        let bytes = estimate_charge(key, size, &ObjectMetadata::default()).bytes;
        let write = WriteCharge::Upload(QuotaCharge::from_bytes(bytes));
        let upload = QuotaCharge::from_bytes(QuotaCharge::RECORD_BYTES_MIN);
        if let Ok(reservation) = self.quotas.reserve(bucket, write, upload) {
            return Ok(reservation);
        }
        let replaced = self.replaced_charge(bucket, key, req).await;
        self.quotas.reserve(bucket, write, upload + replaced)
    }

    /// Reserves the amount by which new tags raise the charge for a version.
    pub(crate) async fn reserve_tag_quota(
        &self,
        bucket: &Bucket,
        key: &ObjectKey,
        version: Option<VersionId>,
        tags: &[(String, String)],
    ) -> Result<QuotaReservation<'_>, S3Error> {
        let mut growth = QuotaCharge::default();
        if !tags.is_empty()
            && self.quotas.free_bytes(bucket).is_some()
            && let Some(mut found) = look_up(self, bucket.id(), key, version).await?
        {
            let before = estimate_charge(key, found.header.size, &found.metadata);
            found.metadata.tags = tags.to_vec();
            growth = estimate_charge(key, found.header.size, &found.metadata) - before;
        }
        self.quotas
            .reserve(bucket, WriteCharge::Version(growth), QuotaCharge::default())
    }

    /// Performs a deletion, and charges the delete marker if it creates one.
    ///
    /// A marker that hides an object is accepted even if it does not fit. There is at most one such
    /// marker per version.
    pub(crate) async fn delete_within_quota(
        &self,
        bucket: &Bucket,
        key: &ObjectKey,
        mut delete: DeleteParams,
    ) -> Result<DeleteOutput, S3Error> {
        let adds_marker = matches!(delete.preconditions, Preconditions::Foreign(_))
            || (delete.version.is_none() && delete.versioning != Versioning::Off);
        let charge = if adds_marker {
            estimate_charge(key, 0, &ObjectMetadata::default())
        } else {
            QuotaCharge::default()
        };
        let reserved =
            self.quotas
                .reserve(bucket, WriteCharge::Version(charge), QuotaCharge::default());
        let exceeded = match reserved {
            Ok(reservation) => {
                let deleted = reservation.commit(self.store.delete(bucket.id(), key, &delete));
                return deleted.await.map_err(|error| map_store_error(&error));
            }
            Err(exceeded) => exceeded,
        };
        let is_unconditional = delete.preconditions == Preconditions::Unconditional;
        match &delete.preconditions {
            // The leaseholder checks this under the key's lock, so concurrent requests add one marker.
            Preconditions::Unconditional => {
                delete.preconditions = Preconditions::IfMatch(EtagPattern::Any)
            }
            Preconditions::IfMatch(_)
            | Preconditions::IfModifiedAt(_)
            | Preconditions::IfRevision(..)
            | Preconditions::IfObjectMatches(_) => {}
            Preconditions::Foreign(marker)
                if self.is_exempt_marker(bucket, key, marker).await? => {}
            _ => return Err(exceeded),
        }
        match self.store.delete(bucket.id(), key, &delete).await {
            Err(store::Error::NoSuchKey) if is_unconditional => Err(exceeded),
            deleted => deleted.map_err(|error| map_store_error(&error)),
        }
    }

    /// Returns whether a marker from another deployment hides an object or is already stored.
    async fn is_exempt_marker(
        &self,
        bucket: &Bucket,
        key: &ObjectKey,
        marker: &ForeignVersion,
    ) -> Result<bool, S3Error> {
        let current = look_up(self, bucket.id(), key, None).await?;
        if current.is_some_and(|current| current.header.precise_modified() < marker.modified) {
            return Ok(true);
        }
        let stored = self
            .store
            .find_metadata(bucket.id(), key, Some(marker.id))
            .await;
        Ok(matches!(stored, Err(store::Error::DeleteMarker { .. })))
    }

    /// Checks that a completed upload fits, not counting the version that it replaces.
    pub(crate) async fn check_upload_quota(
        &self,
        bucket: &Bucket,
        key: &ObjectKey,
        req: &S3Request,
        size: u64,
    ) -> Result<(), S3Error> {
        if self.quotas.check_completion(bucket, size).is_ok() {
            return Ok(());
        }
        let growth = size.saturating_sub(self.replaced_charge(bucket, key, req).await.bytes);
        self.quotas.check_completion(bucket, growth)
    }

    /// Returns the charge for the null version if a write replaces it and it is readable, or else 0.
    async fn replaced_charge(
        &self,
        bucket: &Bucket,
        key: &ObjectKey,
        req: &S3Request,
    ) -> QuotaCharge {
        // A replicated or migrated version can keep its ID even while versioning is suspended.
        let adds_version = match store_versioning(bucket, key) {
            Versioning::Off => false,
            Versioning::Suspended => req.foreign.is_some(),
            Versioning::Enabled => true,
        };
        if adds_version {
            return QuotaCharge::default();
        }
        let found = self
            .store
            .find_metadata(bucket.id(), key, Some(VersionId::Null));
        found
            .await
            .map(|found| estimate_charge(key, found.header.size, &found.metadata))
            .unwrap_or_default()
    }
}
