//! Reads inline objects, whose shards are stored in their records.

use std::sync::Arc;

use bytes::Bytes;
use drive::{InlineFrames, RecordKey};
use erasure::{FRAME_HEADER_LEN, FrameId};
use futures_util::StreamExt;
use quorum::ShardHealth;
use types::{RecordHeader, Slot};

use crate::error::Error;
use crate::record::metadata::Extent;
use crate::set::ErasureSet;
use crate::shards::missing_shards_error;

/// A record key and its slot.
pub(crate) struct KeyRef {
    pub(crate) record_key: Arc<RecordKey>,
    pub(crate) slot: Slot,
}

/// Verifies `frames` (by drive index) and stores the valid ones in `shards` (by shard index).
/// Returns whether any frame was corrupt.
pub(crate) fn verify_frames(
    set: &ErasureSet,
    extent: &Extent,
    frames: &[Option<Bytes>],
    shards: &mut [Option<Bytes>],
) -> bool {
    let key = extent.shard_key(set.deployment);
    let len = usize::try_from(extent.size).unwrap_or(usize::MAX);
    let shard_len = extent.geometry.shard_len(len);
    let mut saw_corruption = false;
    for (drive_index, frame) in frames.iter().enumerate() {
        let Some(frame) = frame else { continue };
        let index = placement::shard_on(u16::from(extent.rotation), drive_index, set.len());
        let Ok(shard) = u8::try_from(index) else {
            continue;
        };
        let id = FrameId {
            stripe: 0,
            shard,
            geometry: extent.geometry,
        };
        let valid = key
            .read_frame(id, shard_len, frame)
            .map(|_| frame.slice(FRAME_HEADER_LEN..));
        saw_corruption |= valid.is_none();
        if let (Some(slot), Some(valid)) = (shards.get_mut(index), valid) {
            *slot = Some(valid);
        }
    }
    saw_corruption
}

/// Checks whether `frame` is the valid shard of this drive.
pub(crate) fn shard_state(
    set: &ErasureSet,
    extent: &Extent,
    drive_index: usize,
    frame: Option<Bytes>,
) -> ShardHealth {
    let mut single_frame = vec![None; set.len()];
    let mut shards = vec![None; set.len()];
    if let Some(slot) = single_frame.get_mut(drive_index) {
        *slot = frame;
    }
    verify_frames(set, extent, &single_frame, &mut shards);
    if shards.iter().any(Option::is_some) {
        ShardHealth::Good
    } else {
        ShardHealth::Bad
    }
}

/// The shards collected for an inline record.
pub(crate) struct InlineShards {
    /// The valid shards, by shard index.
    pub(crate) shards: Vec<Option<Bytes>>,
    /// Whether any frame was corrupt.
    saw_corruption: bool,
    /// Whether a drive that may have a valid shard did not respond.
    unknown: bool,
}

impl InlineShards {
    /// Reconstructs the `lost` shards from any k others, and returns all shards.
    pub(crate) fn reconstruct(
        mut self,
        set: &ErasureSet,
        extent: &Extent,
        lost: &[usize],
    ) -> Result<Vec<Option<Bytes>>, Error> {
        if self.shards.iter().flatten().count() < extent.geometry.data() {
            return Err(missing_shards_error(self.unknown));
        }
        rebuild(set, extent, &mut self.shards, lost)?;
        Ok(self.shards)
    }
}

/// Collects valid shards from `frames`, and then from the drives, until `enough` holds.
pub(crate) async fn gather(
    set: &ErasureSet,
    key_ref: &KeyRef,
    extent: &Extent,
    header: &RecordHeader,
    frames: &[Option<Bytes>],
    enough: impl Fn(&[Option<Bytes>]) -> bool,
) -> InlineShards {
    let mut shards = vec![None; set.len()];
    let mut saw_corruption = verify_frames(set, extent, frames, &mut shards);
    let mut unknown = false;
    let mut replicas = None;
    while !enough(&shards) {
        let replicas = replicas.get_or_insert_with(|| {
            set.fetch_replicas(&key_ref.record_key, key_ref.slot, header, InlineFrames::All)
        });
        let Some((drive_index, replica)) = replicas.next().await else {
            break;
        };
        let mut single_frame = vec![None; set.len()];
        match (replica, single_frame.get_mut(drive_index)) {
            (Ok(replica), Some(slot)) => *slot = replica.inline,
            (Err(state), _) => unknown |= state == ShardHealth::Unknown,
            (Ok(_), None) => {}
        }
        saw_corruption |= verify_frames(set, extent, &single_frame, &mut shards);
    }
    InlineShards {
        shards,
        saw_corruption,
        unknown,
    }
}

/// Returns the data shards without verifying them, or `None` if fewer than k frames are present.
pub(crate) fn unverified_data_shards(
    set: &ErasureSet,
    extent: &Extent,
    frames: &[Option<Bytes>],
) -> Option<Vec<Bytes>> {
    let size = usize::try_from(extent.size).ok()?;
    let len = FRAME_HEADER_LEN + extent.geometry.shard_len(size);
    let shard = |shard| {
        let drive_index = placement::drive_of(u16::from(extent.rotation), shard, frames.len());
        let frame = frames.get(drive_index)?.as_ref()?;
        (frame.len() == len).then(|| frame.slice(FRAME_HEADER_LEN..))
    };
    data_shards(set, extent, (0..frames.len()).map(shard).collect())
}

/// Returns the k data shards, reconstructing missing ones, or `None` if there are too few shards.
fn data_shards(
    set: &ErasureSet,
    extent: &Extent,
    mut shards: Vec<Option<Bytes>>,
) -> Option<Vec<Bytes>> {
    let k = extent.geometry.data();
    let missing = |shard: &usize| shards.get(*shard).is_some_and(Option::is_none);
    let lost: Vec<usize> = (0..k).filter(missing).collect();
    if !lost.is_empty() {
        rebuild(set, extent, &mut shards, &lost).ok()?;
    }
    shards.into_iter().take(k).collect()
}

/// Reads and verifies the data of an inline object, as consecutive chunks.
pub(crate) async fn read(
    set: &Arc<ErasureSet>,
    key_ref: &KeyRef,
    extent: &Extent,
    header: &RecordHeader,
    frames: &[Option<Bytes>],
) -> Result<Vec<Bytes>, Error> {
    let k = extent.geometry.data();
    let enough = |shards: &[Option<Bytes>]| shards.iter().flatten().count() >= k;
    let gathered = gather(set, key_ref, extent, header, frames, enough).await;
    if gathered.saw_corruption {
        set.report_corruption(&key_ref.record_key, key_ref.slot);
    }
    let shards = data_shards(set, extent, gathered.shards);
    let shards = shards.ok_or(missing_shards_error(gathered.unknown))?;
    let mut remaining = usize::try_from(extent.size).map_err(|_| Error::Damaged)?;
    let mut chunks = Vec::with_capacity(k);
    let mut crc = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc64Nvme);
    for shard in shards {
        let chunk = shard.slice(..remaining.min(shard.len()));
        remaining -= chunk.len();
        crc.update(&chunk);
        chunks.push(chunk);
    }
    if remaining > 0 || crc.finalize() != extent.crc {
        return Err(Error::Damaged);
    }
    Ok(chunks)
}

/// Reconstructs the `lost` shards from any k others.
fn rebuild(
    set: &ErasureSet,
    extent: &Extent,
    shards: &mut [Option<Bytes>],
    lost: &[usize],
) -> Result<(), Error> {
    let shard_len = extent
        .geometry
        .shard_len(usize::try_from(extent.size).unwrap_or(usize::MAX));
    crate::shards::rebuild(&set.codec(extent.geometry), shard_len, shards, lost)
}
