//! Writes the parts of a completed upload again, in another namespace or with another geometry.

use std::sync::Arc;

use futures_util::StreamExt;
use types::{ByteRange, Etag, Geometry, RecordHeader};

use crate::commit::CommitPayload;
use crate::error::Error;
use crate::multipart::SetUploads;
use crate::multipart::cleanup::{ReferencedParts, clean_up_parts};
use crate::protocol::preconditions::Preconditions;
use crate::protocol::write::{Versioning, WriteParams};
use crate::record::location::UploadLocation;
use crate::record::metadata::{Extent, ObjectMetadata};
use crate::set::ErasureSet;
use crate::set::key_locks::KeyGuard;
use crate::set::leaseholder::{Lease, NOT_LEASEHOLDER};
use crate::shards::inline::KeyRef;
use crate::shards::stream::StoredVersion;
use crate::shards::unstage::UnstageGuard;

/// Copied parts that no version references yet.
///
/// Heal would remove them as orphans. The upload's lock prevents that locally, and the lease check
/// detects another leaseholder. Parts that are still unreferenced are cleaned up on drop.
pub(crate) struct CopiedParts {
    set: Arc<ErasureSet>,
    upload_loc: UploadLocation,
    guard: KeyGuard,
    pub(crate) lease: Lease,
}

impl Drop for CopiedParts {
    fn drop(&mut self) {
        self.set.leaseholder.finish_part_copy(self.lease.fence.slot);
        let set = Arc::clone(&self.set);
        let upload_loc = self.upload_loc.clone();
        tokio::spawn(async move {
            // Acquire the lock again, because a commit that references the parts may still be
            // pending.
            match set.leaseholder.lock(&upload_loc.upload.record_key).await {
                Ok(guard) => clean_up_parts(set, upload_loc, guard, ReferencedParts::Unknown).await,
                Err(_) => set.heal_queue.request_scan(),
            }
        });
    }
}

impl CopiedParts {
    /// `guard` must hold the lock of the upload, which must not be open in `set`.
    pub(crate) fn new(
        set: &Arc<ErasureSet>,
        upload_loc: UploadLocation,
        guard: KeyGuard,
        lease: Lease,
    ) -> Self {
        set.leaseholder.start_part_copy(lease.fence.slot);
        Self {
            set: Arc::clone(set),
            upload_loc,
            guard,
            lease,
        }
    }

    /// Reads a part of the version `header` from `source`, and commits it at its own write quorum.
    pub(crate) async fn copy(
        &self,
        source: &Arc<ErasureSet>,
        header: &RecordHeader,
        extent: &Extent,
        geometry: Option<Geometry>,
    ) -> Result<Extent, Error> {
        let part_metadata = |extent: &Extent| ObjectMetadata {
            extents: vec![extent.clone()],
            ..ObjectMetadata::default()
        };
        let loc = self.upload_loc.part(extent.number);
        let key_ref = KeyRef {
            record_key: Arc::clone(&self.upload_loc.object.record_key),
            slot: loc.slot,
        };
        let version = StoredVersion::new(source, &key_ref, *header, part_metadata(extent));
        let bytes = version.stream(ByteRange::full(extent.size)).boxed();
        let set = &self.set;
        let (content, extent) = set
            .reencode_extent(&loc, header.class, extent, geometry, bytes)
            .await?;
        let change = WriteParams {
            versioning: Versioning::Off,
            preconditions: &Preconditions::Unconditional,
            etag: Etag::Md5(extent.md5),
            class: header.class,
            now: header.modified,
            metadata: &part_metadata(&extent),
            context: None,
            reserved_version: None,
        };
        let _unstage = UnstageGuard::for_staged(set, &content, change.metadata);
        // Fail while the files can still be unstaged, if the lease has ended.
        set.leaseholder.last_seq(self.lease)?;
        set.commit_version_locked(&loc, self.guard.clone(), self.lease, &change, &content)
            .await?;
        Ok(extent)
    }

    /// Updates the results of [`Self::copy`], because a commit may have re-encoded its part.
    pub(crate) async fn refresh(&self, copied: Vec<&mut Extent>) -> Result<(), Error> {
        let staged: Vec<_> = copied.iter().map(|extent| (**extent).clone()).collect();
        let committed = SetUploads::new(&self.set)
            .current_extents(&self.upload_loc, &self.guard, staged.iter())
            .await?;
        for (extent, committed) in copied.into_iter().zip(committed) {
            *extent = committed;
        }
        Ok(())
    }

    /// Commits the record that references the parts. `guard` must hold the object's lock.
    pub(crate) async fn commit_version(
        self,
        guard: KeyGuard,
        lease: Lease,
        payload: CommitPayload,
    ) -> Result<(), Error> {
        if self.lease != lease {
            return Err(NOT_LEASEHOLDER);
        }
        let guard = guard.with_outer(&self.guard);
        self.set.commit(guard, lease, payload).await.map(drop)
    }
}
