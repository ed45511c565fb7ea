//! Stages the shard files of a copy from those of its source (`docs/internals/objects.md`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crypto::CopiedPartKey;
use drive::{DriveFuture, ShardCopy, StagedShard};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorum::DriveMask;
use support::IoOwner;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use types::{DataId, DataLocation, StorageClass};

use crate::error::{Error, NOT_REUSABLE};
use crate::protocol::heal::HealDepth;
use crate::protocol::write::StagedData;
use crate::record::location::KeyLocation;
use crate::record::metadata::{Extent, ObjectMetadata};
use crate::set::ErasureSet;
use crate::set::position::Position;
use crate::set::write_set::STALL_TIMEOUT;
use crate::shards::body::DynBody;
use crate::shards::staging::expect_end;
use crate::shards::stream::StoredVersion;
use crate::shards::unstage::UnstageGuard;

/// The stored bytes that a new object or part takes from another version.
#[derive(Clone, Copy)]
pub struct ExtentCopy<'a> {
    /// The version that has them.
    pub version: &'a StoredVersion,
    /// One of its extents.
    pub extent: &'a Extent,
    /// For a part, the key that decrypts them, stored under the salt of the write's body. An object
    /// instead keeps the extent's salt, and so must keep its data key.
    pub key: Option<CopiedPartKey>,
}

impl ErasureSet {
    /// Returns whether an extent has the geometry that a new object, or a new part, would get.
    pub(crate) fn has_current_geometry(
        &self,
        extent: &Extent,
        is_part: bool,
        class: StorageClass,
    ) -> bool {
        let geometry = self.geometry(class);
        if is_part {
            extent.geometry == geometry
        } else {
            extent.geometry == self.geometry_for_size(geometry, extent.size)
        }
    }

    /// Like [`Self::stage_body`], but copies the shard files of `source`. `body` must have no data.
    ///
    /// # Errors
    ///
    /// [`NOT_REUSABLE`] unless all drives have received their file, and those of `body`.
    pub(crate) async fn stage_copy(
        &self,
        loc: &KeyLocation,
        source: ExtentCopy<'_>,
        size: u64,
        class: StorageClass,
        body: &mut dyn DynBody,
    ) -> Result<(StagedData, ObjectMetadata), Error> {
        let original = source.extent;
        let md5 = body.known_md5().ok_or(NOT_REUSABLE)?;
        let (salt, copied_key) = match (original.salt, body.salt(), source.key) {
            (None, None, None) => (None, None),
            (Some(_), Some(salt), Some(key)) => (Some(salt), Some(key)),
            (Some(salt), Some(_), None) if loc.part == 0 && original.number == 0 => {
                (Some(salt), None)
            }
            _ => return Err(NOT_REUSABLE),
        };
        if (original.data_location, original.size) != (DataLocation::File, size)
            || !self.has_current_geometry(original, loc.part > 0, class)
        {
            return Err(NOT_REUSABLE);
        }
        let data = self.data_ids.next_file()?;
        let is_accepted = AtomicBool::new(false);
        let _unstage = UnstageGuard::new(self, Some(data), &is_accepted);
        let rotation = self.copy_files(loc, data, source.version, original).await;
        let rotation = rotation.ok_or(NOT_REUSABLE)?;
        expect_end(body, 0, 0).await?;
        let mut metadata = body.finish(md5)?;
        is_accepted.store(true, Ordering::Relaxed);
        let etag = body.etag(md5);
        metadata.extents = vec![Extent {
            number: loc.part,
            data,
            rotation,
            md5: etag.digest(),
            checksum: None,
            salt,
            copied_key,
            ..*original
        }];
        let content = StagedData {
            data_location: DataLocation::File,
            etag,
            frames: None,
            ready: DriveMask::all(self.len()),
            reuses_files: false,
            may_commit: false.into(),
        };
        Ok((content, metadata))
    }

    /// Stages every shard of `original`, an extent of `source`, as the file `data` of this set.
    /// Returns the rotation of the copy, or `None` unless all drives have their file.
    ///
    /// The set must have the extent's width. After a failure, the caller must unstage the file.
    async fn copy_files(
        &self,
        loc: &KeyLocation,
        data: DataId,
        source: &StoredVersion,
        original: &Extent,
    ) -> Option<u8> {
        if self.writable_count() < self.len() || !self.excluded_drives().is_empty() {
            return None;
        }
        let (from, source_loc) = source.origin();
        let (geometry, len) = (original.geometry, self.len());
        let positions = |shard: usize, rotation: u8| {
            let index = |rotation: u8| placement::drive_of(rotation.into(), shard, len);
            [
                &from.drives[index(original.rotation)],
                &self.drives[index(rotation)],
            ]
        };
        let table = self.rows.table();
        let stays_on_node = |shard, rotation| {
            table.share_node(positions(shard, rotation).map(|drive| drive.member().number))
        };
        // Readers go by the record's rotation, so it need not be the key's.
        let rotation = (0..).take(len).max_by_key(|rotation| {
            let staying = (0..len).filter(|shard| stays_on_node(*shard, *rotation));
            (staying.count(), *rotation == loc.rotation(geometry))
        })?;
        // Admission control divides CPU time among requests, and does not see further tasks.
        let threads = self.threaded_copies.try_acquire();
        let start = |shard: u8| {
            let [from, to] = positions(shard.into(), rotation);
            let copy = ShardCopy {
                drive: from.member().number,
                data: original.data,
                part: original.number,
                target_part: loc.part,
                shard,
                geometry,
                size: original.size,
                format: original.frame_format,
            };
            let on_node = stays_on_node(shard.into(), rotation);
            let copy = self.copy_shard(copy, [from, to], on_node, data, loc);
            if threads.is_ok() { in_task(copy) } else { copy }
        };
        let copies = (0..).take(len).map(start).collect();
        let Err(error) = await_all(copies, geometry.data()).await else {
            return Some(rotation);
        };
        tracing::debug!(%error, "failed to copy shard files; encoding the data instead");
        // A read of the data may not touch this shard.
        let (key, slot) = (&source_loc.record_key, source_loc.slot);
        match error {
            drive::Error::Corrupt(_) => from.report_corruption(key, slot),
            drive::Error::Missing => from.heal_queue.push(key, slot, HealDepth::Records),
            _ => {}
        }
        None
    }

    /// Copies one shard: on the node of both drives if there is one, or else through this process.
    fn copy_shard(
        &self,
        copy: ShardCopy,
        [from, to]: [&Position; 2],
        on_node: bool,
        data: DataId,
        loc: &KeyLocation,
    ) -> DriveFuture<StagedShard> {
        let (from, to) = (from.clone(), to.clone());
        let (deployment, record_key) = (self.deployment, Arc::clone(&loc.record_key));
        Box::pin(async move {
            if on_node {
                let staged = to.stage_copy(data, Arc::clone(&record_key), copy).await;
                if staged != Err(drive::UNSUPPORTED) {
                    return staged;
                }
            }
            let reader = from.read_shards([copy.data].into());
            let stager = to.stage(data, record_key);
            copy.run(deployment, reader, data, stager).await
        })
    }
}

/// Runs a copy in a task of its own, which ends when the result is dropped.
fn in_task(copy: DriveFuture<StagedShard>) -> DriveFuture<StagedShard> {
    let mut task = JoinSet::from_iter([IoOwner::current().scope(copy)]);
    Box::pin(async move {
        let result = task.join_next().await.and_then(Result::ok);
        result.unwrap_or(Err(drive::Error::Timeout))
    })
}

/// Waits for all copies, or the first failure. Once `readable` have finished, the next may take as
/// long as all before it. A slower drive would delay the copy more than encoding it without that drive.
async fn await_all(
    mut copies: FuturesUnordered<DriveFuture<StagedShard>>,
    readable: usize,
) -> Result<(), drive::Error> {
    let started = Instant::now();
    for _ in 0..readable {
        copies.next().await.transpose()?;
    }
    while !copies.is_empty() {
        let next = timeout(STALL_TIMEOUT.max(started.elapsed()), copies.next()).await;
        next.map_err(|_| drive::Error::Timeout)?.transpose()?;
    }
    Ok(())
}
