//! Reads the record of a multipart upload, on which the recovery of its parts depends.

use std::sync::Arc;

use drive::{RecordKey, VersionSelector};
use futures_util::future::BoxFuture;
use types::RecordHeader;

use crate::commit::recovery::recover_key;
use crate::error::Error;
use crate::record::location::UploadLocation;
use crate::record::metadata::ObjectMetadata;
use crate::set::ErasureSet;
use crate::set::key_locks::KeyGuard;
use crate::set::leaseholder::Lease;

/// A multipart upload in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Upload {
    /// Its record header, with the creation time and storage class.
    pub header: RecordHeader,
    /// The metadata supplied at creation.
    pub metadata: ObjectMetadata,
}

impl Upload {
    /// Returns whether a completion has started.
    pub(crate) fn is_completing(&self) -> bool {
        self.metadata.upload.is_some()
    }
}

/// An upload and the lease under which it was read. Dependent changes must use the same lease,
/// because another leaseholder could have aborted the upload in between.
#[derive(Clone)]
pub(crate) struct ResolvedUpload {
    pub(crate) upload: Upload,
    pub(crate) lease: Lease,
}

/// Reads an upload's record with a recovery read, which completes an interrupted change of it.
///
/// Returns `None` if the upload never existed or is closed. `guard` must hold the key's lock.
///
/// # Errors
///
/// Fails like [`recover_key`], or if the record cannot be loaded and decoded.
pub(crate) async fn recover_upload(
    set: &Arc<ErasureSet>,
    upload_loc: &UploadLocation,
    guard: &KeyGuard,
) -> Result<Option<ResolvedUpload>, Error> {
    let loc = &upload_loc.upload;
    let selector = VersionSelector::Latest;
    let recovered = recover_key(set, guard, &loc.record_key, loc.slot, selector).await?;
    let Some(header) = recovered.history.current().map(|current| current.header) else {
        return Ok(None);
    };
    let record = set.load_record(loc, &header, &recovered.responses).await?;
    let metadata = ObjectMetadata::decode(&record.metadata)?;
    Ok(Some(ResolvedUpload {
        upload: Upload { header, metadata },
        lease: recovered.lease,
    }))
}

/// Returns whether `record_key` is a part whose shard files an object may reference.
///
/// This is the case once its upload is completing or closed. `guard` must hold the key's lock.
///
/// # Errors
///
/// Fails like [`recover_upload`], or with [`Error::Damaged`] if the upload's key is malformed.
pub(super) fn is_referenced_part<'a>(
    set: &'a Arc<ErasureSet>,
    record_key: &'a RecordKey,
    guard: &'a KeyGuard,
) -> BoxFuture<'a, Result<bool, Error>> {
    // Boxed because of recursion: the recovery of a part recovers its upload.
    Box::pin(async move {
        let Some(upload) = record_key.upload_of_part() else {
            return Ok(false);
        };
        let upload_loc = UploadLocation::from_record_key(set.deployment, &upload);
        let resolved = recover_upload(set, &upload_loc.ok_or(Error::Damaged)?, guard).await?;
        Ok(resolved.is_none_or(|resolved| resolved.upload.is_completing()))
    })
}
