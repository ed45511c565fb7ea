//! Re-encodes a version with another geometry.
//!
//! Drives can fail during a commit, or before an acknowledged record is marked committed. The
//! remaining drives may then have enough shards to read the version but be too few to commit it. A
//! completed record gets a new sequence number anyway, so it can also get a geometry that suits the
//! remaining drives or another namespace.

use std::sync::Arc;

use bytes::Bytes;
use drive::{Record, RecordKey};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use types::{
    ByteRange, DataLocation, Geometry, RecordHeader, SequenceNumber, StorageClass, WriteSet,
};

use crate::commit::CommitPayload;
use crate::commit::rewrite::{fetch_record, first_extent};
use crate::error::{Error, WriteError};
use crate::protocol::write::{StagedData, WriteParams};
use crate::record::location::{KeyLocation, locate_record};
use crate::record::metadata::{Extent, ObjectMetadata};
use crate::set::ErasureSet;
use crate::shards::body::{Body, ErasedBody};
use crate::shards::inline::KeyRef;
use crate::shards::staging::FixedEncoding;
use crate::shards::stream::StoredVersion;

/// Adapts the data of a stored version to the body of a write.
struct StoredBody {
    bytes: BoxStream<'static, Result<Bytes, Error>>,
    /// The MD5 as it is stored, which may be encrypted or that of the plaintext.
    md5: [u8; 16],
}

impl Body for StoredBody {
    type Error = Error;

    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        self.bytes.next().await.transpose()
    }

    fn known_md5(&self) -> Option<[u8; 16]> {
        Some(self.md5)
    }

    fn finish(&mut self, _: [u8; 16]) -> Result<ObjectMetadata, Error> {
        Ok(ObjectMetadata::default())
    }
}

/// Returns whether too few drives are healthy for the record's geometry, but enough for another.
pub(crate) fn needs_reencoding(set: &ErasureSet, header: &RecordHeader) -> bool {
    header.adds_shards() && set.needs_reencoding(header.geometry, header.class)
}

impl ErasureSet {
    /// Encodes and stages an extent's data with `geometry`, or the one that a new object would get.
    pub(crate) async fn reencode_extent(
        self: &Arc<Self>,
        loc: &KeyLocation,
        class: StorageClass,
        old: &Extent,
        geometry: Option<Geometry>,
        bytes: BoxStream<'static, Result<Bytes, Error>>,
    ) -> Result<(StagedData, Extent), Error> {
        let fixed = geometry.map(|geometry| FixedEncoding {
            geometry,
            // A download of shard files can continue only with other files.
            may_inline: old.data_location == DataLocation::Inline,
        });
        let mut stored = StoredBody {
            bytes,
            md5: old.md5,
        };
        let mut body = ErasedBody::new(&mut stored);
        let staged = self
            .stage_body(loc, old.size, class, fixed, &mut body)
            .await;
        let (content, new_metadata) =
            staged.map_err(|error| match body.into_write_error(error) {
                WriteError::Store(error) | WriteError::Body(error) => error,
            })?;
        let mut extent = new_metadata
            .extents
            .into_iter()
            .next()
            .ok_or(Error::Damaged)?;
        extent.checksum.clone_from(&old.checksum);
        // An empty extent gets the plain MD5 of no bytes, whereas the original may be encrypted.
        extent.md5 = old.md5;
        extent.salt = old.salt;
        extent.copied_key = old.copied_key;
        Ok((content, extent))
    }

    /// Re-encodes an inline object if its sender encoded it for more healthy drives than there are,
    /// or for a set of another size.
    pub(crate) async fn reencode_inline_if_needed(
        self: &Arc<Self>,
        loc: &KeyLocation,
        change: &WriteParams<'_>,
        content: &StagedData,
    ) -> Result<Option<(StagedData, ObjectMetadata)>, Error> {
        let (Some(frames), [old]) = (&content.frames, &change.metadata.extents[..]) else {
            return Ok(None);
        };
        let is_for_other_set = old.geometry.drives() != self.len();
        if !is_for_other_set && !self.needs_reencoding(old.geometry, change.class) {
            return Ok(None);
        }
        let pieces: Vec<Result<Bytes, Error>> = frames.data().map(Ok).collect();
        let bytes = stream::iter(pieces).boxed();
        let (content, extent) = self
            .reencode_extent(loc, change.class, old, None, bytes)
            .await?;
        let metadata = ObjectMetadata {
            extents: vec![extent],
            ..change.metadata.clone()
        };
        Ok(Some((content, metadata)))
    }
}

/// Re-encodes a version for the healthy drives of its set. The result has no sequence number yet.
pub(crate) async fn reencode_in_place(
    set: &Arc<ErasureSet>,
    key_ref: &KeyRef,
    header: &RecordHeader,
) -> Result<CommitPayload, Error> {
    fetch_and_reencode(set, set, key_ref, header).await
}

/// Reads a version from `from` and re-encodes it for `set`, which may be the same set.
pub(crate) async fn fetch_and_reencode(
    from: &Arc<ErasureSet>,
    set: &Arc<ErasureSet>,
    key_ref: &KeyRef,
    header: &RecordHeader,
) -> Result<CommitPayload, Error> {
    let record = fetch_record(from, &key_ref.record_key, key_ref.slot, header).await?;
    reencode(from, set, key_ref, &record, &vec![None; from.len()]).await
}

/// Re-encodes a record of `from` for the healthy drives of `set`.
///
/// `frames` are the inline shards that the caller has, by drive; others are read from the drives.
pub(crate) async fn reencode(
    from: &Arc<ErasureSet>,
    set: &Arc<ErasureSet>,
    key_ref: &KeyRef,
    record: &Record,
    frames: &[Option<Bytes>],
) -> Result<CommitPayload, Error> {
    let record_key = &key_ref.record_key;
    let header = &record.header;
    let metadata = ObjectMetadata::decode(&record.metadata)?;
    let old = first_extent(record)?;
    let (_, _, location) = locate_record(set.deployment, record_key).ok_or(Error::Damaged)?;
    let loc = KeyLocation::new(record_key.as_ref().clone(), &location, old.number);
    let version = StoredVersion::new(from, key_ref, *header, metadata.clone()).with_frames(frames);
    let bytes = version.stream(ByteRange::full(old.size)).boxed();
    let (content, extent) = set
        .reencode_extent(&loc, header.class, &old, None, bytes)
        .await?;
    if from.is_same(set) {
        set.counters.count_reencoded();
        tracing::debug!(?record_key, geometry = ?extent.geometry, "re-encoded a version with more parity");
    }
    Ok(reencoded_payload(
        set, record_key, header, metadata, &content, extent,
    ))
}

/// Returns the record that replaces the only extent of a version. It has no sequence number yet.
pub(crate) fn reencoded_payload(
    set: &ErasureSet,
    record_key: &Arc<RecordKey>,
    header: &RecordHeader,
    mut metadata: ObjectMetadata,
    content: &StagedData,
    extent: Extent,
) -> CommitPayload {
    let header = RecordHeader {
        seq: SequenceNumber::ZERO,
        geometry: extent.geometry,
        rotation: extent.rotation,
        location: extent.data_location,
        data_id: extent.data,
        write_set: WriteSet::Any,
        ..*header
    };
    metadata.extents = vec![extent];
    CommitPayload {
        record_key: Arc::clone(record_key),
        record: Arc::new(Record {
            header,
            files: metadata.files().collect(),
            metadata: metadata.encode(),
        }),
        inline: set.frames_by_drive(&header, content.frames.as_ref()),
        ready: content.ready,
    }
}
