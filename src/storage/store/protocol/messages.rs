//! The requests that a store forwards to other nodes, and their responses.

use std::sync::Arc;

use bytes::Bytes;
use drive::{RecordKey, VersionSelector, Window};
use quorum::DriveMask;
use types::{
    BucketId, DataLocation, Etag, NamespaceId, RecordHeader, SequenceNumber, SlotMask,
    StorageClass, Timestamp, VersionId,
};

use crate::encoding::block::EncodedBlock;
use crate::error::Error;
use crate::protocol::heal::{
    DamagedVersion, DriveCoverage, HealDepth, HealRequest, KeyHealReport, Resolution,
};
use crate::protocol::parity::ParityLimits;
use crate::protocol::preconditions::Preconditions;
use crate::protocol::queue::{EventContext, QueueAction, QueueReport, QueueSelection, TargetId};
use crate::protocol::write::{
    CompleteParams, DeleteOutput, DeleteParams, LARGE_INLINE_MAX, MetadataUpdate, NewUpload,
    PutOutput, StagedData, Versioning, WriteParams,
};
use crate::record::metadata::{Extent, ObjectMetadata};

/// A request from the store of another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ForwardedRequest {
    /// Run an operation on the leaseholder of a key.
    KeyOp {
        /// The namespace that the sender chose. A write with staged files is rejected if the key is
        /// in another.
        namespace: NamespaceId,
        /// Whether the sender knows of a second namespace.
        may_relocate: bool,
        record_key: Arc<RecordKey>,
        op: KeyOp,
    },
    /// Wait until no write to the bucket is in progress.
    Drain(BucketId),
    /// Copy the queue entries of the node's slots to the drives of this namespace.
    RepairQueue(NamespaceId),
    /// List the objects that heal could not repair, starting at this index key.
    ListUnhealedKeys(Bytes),
    /// Remove the node's queue entries for a target.
    PurgeQueue(TargetId),
    /// Apply an action to the selected queue entries in these slots.
    ManageQueue(QueueAction, QueueSelection, SlotMask),
}

/// The part of a long history to which one request applies lifecycle rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ExpiryWindow {
    /// The newest versions, on whose number the rules depend.
    pub(crate) head: Window,
    /// The versions to change. Unless the range starts the history, its first version serves only
    /// as the successor of the second.
    pub(crate) versions: Window,
}

/// An operation that only the key's leaseholder may perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KeyOp {
    /// Sequence and commit an object version.
    Put(Box<StagedVersion>),
    /// Delete an object or a version of it.
    Delete(Box<DeleteParams>),
    /// Update the metadata of a version.
    /// The last field is the revision that the version must have.
    UpdateMetadata(
        Option<VersionId>,
        MetadataUpdate,
        Option<Box<EventContext>>,
        Option<String>,
    ),
    /// Create a multipart upload for this object.
    CreateUpload(Box<NewUpload>),
    /// Sequence and commit a part of this upload.
    PutPart(Box<StagedVersion>),
    /// Complete this upload.
    CompleteUpload(Box<CompleteParams>),
    /// Find the version with this ETag that the upload produced.
    FindCompletedUpload(Etag, Timestamp),
    /// Abort this upload.
    AbortUpload(Timestamp),
    /// Resolve the selected version with a fenced read (commit rule 5, negative responses).
    ReadVersion(VersionSelector),
    /// Resolve the versions in the first window with a fenced read, and return those in the second.
    ReadHistory(Window, Window),
    /// Heal the key.
    Heal(HealRequest),
    /// Report what heal would find.
    HealDryRun(HealDepth),
    /// List its damaged versions.
    FindDamage(HealDepth),
    /// Revert or delete a damaged version.
    ResolveDamage(Box<Resolution>),
    /// Apply the bucket's lifecycle rules to this object or upload.
    Expire(Option<Box<ExpiryWindow>>),
    /// Re-encode a version whose parity is outside the limits.
    ChangeParity {
        version: VersionId,
        limits: ParityLimits,
        /// Whether the request asks for the result of a change that is still running.
        is_resumed: bool,
    },
}

/// A version that has no sequence number yet. Its shards are staged on drives or carried inline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StagedVersion {
    versioning: Versioning,
    preconditions: Preconditions,
    etag: Etag,
    class: StorageClass,
    now: Timestamp,
    metadata: ObjectMetadata,
    data_location: DataLocation,
    /// The drives that have staged their shard file.
    staged_drives: DriveMask,
    /// See [`StagedData::reuses_files`].
    reuses_files: bool,
    /// The concatenated frames of an inline object.
    frames: Option<Bytes>,
    context: Option<EventContext>,
    reserved_version: Option<VersionId>,
}

/// The successful response to a [`ForwardedRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ForwardedResponse {
    Done,
    Written(PutOutput),
    Deleted(DeleteOutput),
    Version(VersionId),
    Upload(SequenceNumber),
    Current(Option<RecordHeader>),
    History(Vec<RecordHeader>),
    HealReport(KeyHealReport),
    /// The heal or parity change continues. A resumed request returns its result.
    HealRunning,
    /// No earlier leaseholder of these slots can commit, and the node has no write to the bucket in
    /// progress.
    Drained(SlotMask),
    QueueCoverage(Vec<DriveCoverage>),
    UnhealedKeys(Vec<Arc<RecordKey>>),
    Damage(Vec<DamagedVersion>),
    /// Whether lifecycle rules require more changes to the key.
    Expired(bool),
    /// The result of a queue action, and the slots in which it is finished.
    QueueReport(QueueReport, SlotMask),
    /// The number of purged queue entries, and the slots in which none remain.
    PurgedQueue {
        entries: u64,
        slots: SlotMask,
    },
}

impl KeyOp {
    /// Returns whether the operation applies to the given set, even if the key has relocated.
    pub(crate) fn targets_specific_set(&self) -> bool {
        matches!(
            self,
            Self::ReadVersion(_)
                | Self::ReadHistory(..)
                | Self::Heal(_)
                | Self::HealDryRun(_)
                | Self::FindDamage(_)
                | Self::ChangeParity { .. }
        )
    }

    /// Returns whether the operation has shard files in the sender's set, and so cannot run in
    /// another.
    pub(crate) fn has_staged_files(&self) -> bool {
        matches!(self, Self::Put(staged) | Self::PutPart(staged) if staged.has_staged_files())
    }

    /// Returns whether the operation creates a current version with a new ID, and changes no other.
    pub(crate) fn only_adds_version(&self) -> bool {
        let (versioning, preconditions) = match self {
            Self::Put(put) if put.reserved_version.is_none() => {
                (put.versioning, &put.preconditions)
            }
            Self::Delete(delete) if delete.version.is_none() => {
                (delete.versioning, &delete.preconditions)
            }
            _ => return false,
        };
        versioning == Versioning::Enabled
            && !matches!(
                preconditions,
                Preconditions::Foreign(_) | Preconditions::ForeignRemoval(_)
            )
    }

    /// Returns whether the operation may add anything to a bucket, including a delete marker.
    pub(crate) fn may_add_data(&self) -> bool {
        match self {
            Self::Put(_) | Self::CreateUpload(_) | Self::PutPart(_) | Self::CompleteUpload(_) => {
                true
            }
            Self::Delete(_) | Self::ResolveDamage(_) | Self::Expire(_) => true,
            Self::FindDamage(_) | Self::ChangeParity { .. } => false,
            Self::UpdateMetadata(..) | Self::FindCompletedUpload(..) | Self::AbortUpload(_) => {
                false
            }
            Self::ReadVersion(_) | Self::ReadHistory(..) | Self::Heal(_) | Self::HealDryRun(_) => {
                false
            }
        }
    }
}

impl StagedVersion {
    pub(crate) fn new(change: &WriteParams<'_>, content: &StagedData) -> Box<Self> {
        Box::new(Self {
            versioning: change.versioning,
            preconditions: change.preconditions.clone(),
            etag: change.etag,
            class: change.class,
            now: change.now,
            metadata: change.metadata.clone(),
            data_location: content.data_location,
            staged_drives: content.ready,
            reuses_files: content.reuses_files,
            frames: content.frames.as_ref().map(EncodedBlock::to_dense),
            context: change.context.cloned(),
            reserved_version: change.reserved_version,
        })
    }

    /// Returns the parameters of the write.
    pub(crate) fn change(&self) -> WriteParams<'_> {
        WriteParams {
            versioning: self.versioning,
            preconditions: &self.preconditions,
            etag: self.etag,
            class: self.class,
            now: self.now,
            metadata: &self.metadata,
            context: self.context.as_ref(),
            reserved_version: self.reserved_version,
        }
    }

    /// Returns the staged data. Fails if the frames do not match the extent.
    pub(crate) fn content(&self) -> Result<StagedData, Error> {
        let extent = match self.metadata.extents.as_slice() {
            [extent] if extent.size <= LARGE_INLINE_MAX => Some(extent),
            _ => None,
        };
        let frames = match (self.data_location, &self.frames) {
            (DataLocation::Inline, Some(frames)) => {
                let Extent { geometry, size, .. } = extent.ok_or(Error::Damaged)?;
                let len = usize::try_from(*size).map_err(|_| Error::Damaged)?;
                let block = EncodedBlock::from_dense(*geometry, len, frames.clone());
                Some(block.ok_or(Error::Damaged)?)
            }
            (DataLocation::None | DataLocation::File, None) => None,
            (DataLocation::Parts, None) if self.reuses_files => None,
            _ => return Err(Error::Damaged),
        };
        Ok(StagedData {
            data_location: self.data_location,
            etag: self.etag,
            frames,
            ready: self.staged_drives,
            reuses_files: self.reuses_files,
            may_commit: false.into(),
        })
    }

    /// Returns whether the shards are staged as files in the sender's set.
    fn has_staged_files(&self) -> bool {
        self.data_location == DataLocation::File && !self.reuses_files
    }

    /// Returns the part number.
    pub(crate) fn part_number(&self) -> Result<u16, Error> {
        let extent = self.metadata.extents.first();
        extent.map(|extent| extent.number).ok_or(Error::Damaged)
    }
}

proto::convert_struct!(StagedVersion => proto::forward::StagedVersion {
    versioning, preconditions, etag, class, now, metadata, data_location, staged_drives, frames,
    context, reserved_version, reuses_files,
});

#[cfg(test)]
mod tests;
