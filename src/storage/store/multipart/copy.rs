//! Writes the parts of an upload again, in another namespace or with another geometry.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::StreamExt;
use parking_lot::Mutex;
use types::{ByteRange, DataId, Etag, Geometry, RecordHeader, SequenceNumber};

use crate::commit::CommitPayload;
use crate::commit::upload::{ResolvedUpload, Upload};
use crate::error::Error;
use crate::multipart::cleanup::{ReferencedParts, clean_up_parts, confirm_closed};
use crate::multipart::{SetUploads, part_etag};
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

/// Copied parts that neither a version nor an upload references yet.
///
/// Heal would remove them as orphans. The upload's lock prevents that locally, and the lease check
/// detects another leaseholder. Parts that are still unreferenced are cleaned up on drop.
pub(crate) struct CopiedParts {
    set: Arc<ErasureSet>,
    upload_loc: UploadLocation,
    guard: KeyGuard,
    pub(crate) lease: Lease,
    /// For each part number, the ID of the original and its copy, unless it was skipped.
    copies: Mutex<BTreeMap<u16, (DataId, Option<Extent>)>>,
}

impl Drop for CopiedParts {
    fn drop(&mut self) {
        let set = Arc::clone(&self.set);
        let upload_loc = self.upload_loc.clone();
        let upload = Arc::clone(&upload_loc.upload.record_key);
        set.leaseholder.finish_part_copy(set.slot, &upload);
        tokio::spawn(async move {
            // Acquire the lock again, because a commit that references the parts may still be
            // pending.
            let Ok(guard) = set.leaseholder.lock(&upload).await else {
                return set.heal_queue.request_scan();
            };
            match confirm_closed(&set, &guard, &upload).await {
                Ok(Some(lease)) => {
                    clean_up_parts(set, upload_loc, guard, lease, ReferencedParts::Unknown).await;
                }
                Ok(None) => {}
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
        set.leaseholder
            .start_part_copy(lease, &upload_loc.upload.record_key);
        Self {
            set: Arc::clone(set),
            upload_loc,
            guard,
            lease,
            copies: Mutex::default(),
        }
    }

    /// Returns whether the part with this data has been copied or skipped.
    pub(crate) fn has_handled(&self, number: u16, data: DataId) -> bool {
        let copies = self.copies.lock();
        copies
            .get(&number)
            .is_some_and(|(original, _)| *original == data)
    }

    /// Records that a part is left behind.
    pub(crate) fn skip(&self, number: u16, data: DataId) {
        self.copies.lock().insert(number, (data, None));
    }

    /// Reads a part from `source` and commits it at its own write quorum, unless that was done before.
    /// `header` is that of the part, or of the version that references it.
    pub(crate) async fn copy(
        &self,
        source: &Arc<ErasureSet>,
        header: &RecordHeader,
        extent: &Extent,
        geometry: Option<Geometry>,
    ) -> Result<Extent, Error> {
        let original = extent.data;
        let earlier = self.copies.lock().get(&extent.number).cloned();
        if let Some((_, Some(copy))) = earlier.filter(|(data, _)| *data == original) {
            return Ok(copy);
        }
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
            etag: part_etag(header, Etag::Md5(extent.md5)),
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
        let copy = (original, Some(extent.clone()));
        self.copies.lock().insert(extent.number, copy);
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

    /// Opens an upload of the other namespace in this one, after checking that it has all copies.
    pub(crate) async fn commit_upload(self, original: &ResolvedUpload) -> Result<(), Error> {
        let copies = self.copies.lock().clone().into_values();
        let mut copies = Vec::from_iter(copies.filter_map(|(_, copy)| copy));
        self.refresh(copies.iter_mut().collect()).await?;
        let set = &self.set;
        if set.leaseholder.lease(set.slot)? != self.lease
            || original.lease.epoch != self.lease.epoch
        {
            return Err(NOT_LEASEHOLDER);
        }
        let Upload { header, metadata } = &original.upload;
        let (id, prev) = (header.created_seq, SequenceNumber::ZERO);
        let copy = RecordHeader {
            class: header.class,
            etag: header.etag,
            ..set.shardless_header(header.kind, header.version, id, prev, header.modified)
        };
        let (loc, guard) = (&self.upload_loc.upload, self.guard.clone());
        let commit = set.commit_shardless(loc, guard, self.lease, copy, metadata);
        commit.await.map(drop)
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
