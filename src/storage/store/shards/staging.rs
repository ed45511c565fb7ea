//! Encodes a request body and stages its shard files, or inlines a small object.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use drive::{RecordKey, ShardStager};
use erasure::{CrcChain, Layout, ShardKey};
use quorum::DriveMask;
use tokio::time::{Instant, timeout_at};
use types::{DataId, DataLocation, Geometry, RecordHeader, RecordKind, StorageClass};

use crate::encoding::block::{Block, BlockLayout, EncodedBlock};
use crate::encoding::buffers::Buffer;
use crate::encoding::digest::{BodyDigest, md5_of};
use crate::error::{Cause, Error};
use crate::protocol::write::{INLINE_MAX, StagedData, inline_limit};
use crate::record::data_ids::DataIdGenerator;
use crate::record::location::KeyLocation;
use crate::record::metadata::{Extent, ObjectMetadata};
use crate::set::ErasureSet;
use crate::set::position::Position;
use crate::set::stragglers::WaitBudget;
use crate::shards::body::DynBody;
use crate::shards::unstage::UnstageGuard;

/// A client that takes longer than this to send a block loses its pooled buffer if the pool is
/// exhausted. Otherwise a few dozen slow uploads could block all writes.
const SLOW_BLOCK_THRESHOLD: Duration = Duration::from_secs(1);

/// An encoding that depends neither on the storage class nor on the health of the drives.
#[derive(Clone, Copy)]
pub(crate) struct FixedEncoding {
    pub(crate) geometry: Geometry,
    pub(crate) may_inline: bool,
}

impl ErasureSet {
    /// Reads and encodes a body, and stages its shard files unless it is inlined.
    pub(crate) async fn stage_body(
        self: &Arc<Self>,
        loc: &KeyLocation,
        size: u64,
        class: StorageClass,
        fixed: Option<FixedEncoding>,
        body: &mut dyn DynBody,
    ) -> Result<(StagedData, ObjectMetadata), Error> {
        self.wait_for_writable_drives(class).await;
        let (geometry, block) = if let Some(fixed) = fixed {
            let allocate = || self.allocate_inline_block(fixed.geometry, size);
            (fixed.geometry, fixed.may_inline.then(allocate).flatten())
        } else if loc.part == 0 {
            let geometry = self.geometry_for_size(self.geometry(class), size);
            (geometry, self.allocate_inline_block(geometry, size))
        } else {
            (self.geometry(class), None)
        };
        let is_small = size == 0 || block.is_some();
        let data = match (is_small, body.salt()) {
            // The salt is random and not secret, so using it as the ID saves a system call.
            (true, Some(salt)) => DataId::from_bytes(salt),
            (true, None) => DataIdGenerator::next_inline()?,
            (false, _) => self.data_ids.next_file()?,
        };
        let is_accepted = AtomicBool::new(false);
        let _unstage = UnstageGuard::new(self, (!is_small).then_some(data), &is_accepted);
        let mut extent = Extent {
            number: loc.part,
            size,
            data,
            geometry,
            rotation: loc.rotation(geometry),
            data_location: DataLocation::None,
            frame_format: self.frame_format(),
            crc: 0,
            md5: [0; 16],
            checksum: None,
            salt: body.salt(),
        };
        let key = extent.shard_key(self.deployment);
        let (frames, ready) = if size == 0 {
            expect_end(body, 0, 0).await?;
            extent.md5 = md5_of(&[]);
            (None, DriveMask::all(self.len()))
        } else if let Some(block) = block {
            extent.data_location = DataLocation::Inline;
            let (encoded, md5, crc) = self
                .encode_inline(block, geometry, &key, size, body)
                .await?;
            extent.md5 = md5;
            extent.crc = crc;
            (Some(encoded), DriveMask::all(self.len()))
        } else {
            extent.data_location = DataLocation::File;
            let (ready, md5, crc) = self.stage_files(loc, &extent, class, &key, body).await?;
            extent.md5 = md5;
            extent.crc = crc;
            (None, ready)
        };
        let mut metadata = body.finish(extent.md5)?;
        is_accepted.store(true, Ordering::Relaxed);
        let etag = body.etag(extent.md5);
        extent.md5 = etag.digest();
        let content = StagedData {
            data_location: extent.data_location,
            etag,
            frames,
            ready,
            reuses_files: false,
            may_commit: false.into(),
        };
        metadata.extents.clear();
        // An empty part still needs an extent.
        metadata
            .extents
            .extend((size > 0 || loc.part > 0).then_some(extent));
        Ok((content, metadata))
    }

    /// Returns the block for an object of `size` bytes, or `None` if it is not to be inline.
    fn allocate_inline_block(&self, geometry: Geometry, size: u64) -> Option<Block> {
        if !(1..=inline_limit(geometry)).contains(&size) {
            return None;
        }
        let layout = BlockLayout::dense(geometry, usize::try_from(size).ok()?);
        let buffer = if size <= INLINE_MAX {
            Buffer::unpooled(layout.buffer_len())
        } else {
            self.inline_budget.try_allocate(layout.buffer_len())?
        };
        Some(Block::new(buffer, layout))
    }

    async fn encode_inline(
        &self,
        mut block: Block,
        geometry: Geometry,
        key: &ShardKey,
        size: u64,
        body: &mut dyn DynBody,
    ) -> Result<(EncodedBlock, [u8; 16], u64), Error> {
        let mut remainder = Bytes::new();
        fill_block(&mut block, body, &mut remainder, size).await?;
        if !remainder.is_empty() {
            return Err(Error::BodyLength {
                received: size + 1,
                expected: size,
            });
        }
        expect_end(body, size, size).await?;
        let mut crc = CrcChain::default();
        let encoded = block.encode(&self.codec(geometry), key, 0, &mut crc);
        let mut digest = BodyDigest::new(&self.md5, body.known_md5(), size <= INLINE_MAX);
        let md5_input = body.take_md5_input();
        digest
            .update(md5_input.unwrap_or_else(|| encoded.data().collect()))
            .await?;
        Ok((encoded, digest.finish().await?, crc.value()))
    }

    async fn stage_files(
        self: &Arc<Self>,
        loc: &KeyLocation,
        extent: &Extent,
        class: StorageClass,
        key: &ShardKey,
        body: &mut dyn DynBody,
    ) -> Result<(DriveMask, [u8; 16], u64), Error> {
        let geometry = extent.geometry;
        let layout = Layout::new(geometry, extent.size);
        let codec = self.codec(geometry);
        let mut writers = ShardWriters::open(self, loc, extent, class).await?;
        let mut digest = BodyDigest::new(&self.md5, body.known_md5(), false);
        let mut crc = CrcChain::default();
        let mut remainder = Bytes::new();
        let mut slow = false;
        for stripe in 0..layout.stripes() {
            let len = layout.block_len(stripe);
            let offset = layout.frame_offset(stripe);
            let block_layout = BlockLayout::aligned(geometry, len, offset);
            let buffer = if slow {
                Buffer::unpooled(block_layout.buffer_len())
            } else {
                Buffer::pooled(&self.services.upload_pool, block_layout.buffer_len()).await?
            };
            let started = Instant::now();
            let mut block = Block::new(buffer, block_layout);
            fill_block(&mut block, body, &mut remainder, extent.size).await?;
            slow = started.elapsed() >= SLOW_BLOCK_THRESHOLD;
            // Encode on this thread: the block is in this core's cache, and a handoff would cost
            // more than the encoding.
            let encoded = block.encode(&codec, key, stripe, &mut crc);
            let md5_input = body.take_md5_input();
            digest
                .update(md5_input.unwrap_or_else(|| encoded.data().collect()))
                .await?;
            writers.append(encoded).await?;
        }
        if !remainder.is_empty() {
            let received = extent.size + 1;
            return Err(Error::BodyLength {
                received,
                expected: extent.size,
            });
        }
        expect_end(body, extent.size, extent.size).await?;
        let (ready, md5) = tokio::join!(writers.finish(extent.data), digest.finish());
        let md5 = md5?;
        let ready = ready?;
        if ready.len() < self.shard_quorum(geometry, class) {
            self.exclude(DriveMask::all(self.len()).without(ready), class);
        }
        Ok((ready, md5, crc.value()))
    }

    /// Returns the inline frame for each drive of the set.
    pub(crate) fn frames_by_drive(
        &self,
        header: &RecordHeader,
        frames: Option<&EncodedBlock>,
    ) -> Vec<Option<Bytes>> {
        let frame = |drive_index: usize| {
            let shard = placement::shard_on(u16::from(header.rotation), drive_index, self.len());
            frames.map(|frames| frames.frame(shard))
        };
        (0..self.len()).map(frame).collect()
    }
}

/// Fills a block from a body. `remainder` carries excess bytes over to the next block.
async fn fill_block(
    block: &mut Block,
    body: &mut dyn DynBody,
    remainder: &mut Bytes,
    size: u64,
) -> Result<(), Error> {
    let mut received = 0;
    let mut deadline = Instant::now() + SLOW_BLOCK_THRESHOLD;
    loop {
        let before = remainder.len();
        block.fill(remainder);
        received += u64::try_from(before - remainder.len()).unwrap_or(u64::MAX);
        if block.is_full() {
            return Ok(());
        }
        match next_chunk(block, body, &mut deadline).await? {
            Some(bytes) => *remainder = bytes,
            None => {
                return Err(Error::BodyLength {
                    received,
                    expected: size,
                });
            }
        }
    }
}

/// Returns the body's next chunk. Once `deadline` passes, the block's pooled buffer is released if
/// other uploads need it.
async fn next_chunk(
    block: &mut Block,
    body: &mut dyn DynBody,
    deadline: &mut Instant,
) -> Result<Option<Bytes>, Error> {
    let mut next = body.next();
    loop {
        match timeout_at(*deadline, next.as_mut()).await {
            Ok(chunk) => return chunk,
            Err(_) => block.release_buffer_if_contended(),
        }
        *deadline = Instant::now() + SLOW_BLOCK_THRESHOLD;
    }
}

pub(crate) async fn expect_end(
    body: &mut dyn DynBody,
    received: u64,
    expected: u64,
) -> Result<(), Error> {
    while let Some(bytes) = body.next().await? {
        if !bytes.is_empty() {
            return Err(Error::BodyLength {
                received: received + 1,
                expected,
            });
        }
    }
    Ok(())
}

/// Writes the shard files of one extent to all available drives.
struct ShardWriters {
    writers: Vec<Option<Box<dyn ShardStager>>>,
    shards: Vec<usize>,
    needed: usize,
    set: Arc<ErasureSet>,
    budget: WaitBudget,
    /// Whether a drive reported that it is full. Its status reflects that only after a delay.
    full: AtomicBool,
}

impl ShardWriters {
    async fn open(
        set: &Arc<ErasureSet>,
        loc: &KeyLocation,
        extent: &Extent,
        class: StorageClass,
    ) -> Result<Self, Error> {
        let record_key: Arc<RecordKey> = Arc::clone(&loc.record_key);
        let needed = extent.geometry.write_quorum();
        let mut opened: Vec<Option<Box<dyn ShardStager>>> =
            set.drives.iter().map(|_| None).collect();
        let mut budget = WaitBudget::new().with_quorum(set.shard_quorum(extent.geometry, class));
        let open = |drive: &Position| drive.stage(extent.data, Arc::clone(&record_key));
        let opening = set.drives.iter().map(open);
        let ops = opening
            .zip(&mut opened)
            .map(|(opening, opened)| async move {
                *opened = opening.await.ok();
                opened.is_some()
            });
        budget.wait(&set.stragglers(), ops, needed).await;
        let shard =
            |drive_index| placement::shard_on(u16::from(extent.rotation), drive_index, set.len());
        let writers = Self {
            writers: opened,
            shards: (0..set.len()).map(shard).collect(),
            needed,
            set: Arc::clone(set),
            budget,
            full: AtomicBool::new(false),
        };
        if writers.active_count() < writers.needed {
            Err(set.write_error(RecordKind::Object))
        } else {
            Ok(writers)
        }
    }

    fn active_count(&self) -> usize {
        self.writers.iter().flatten().count()
    }

    /// Appends a stripe's frames. Drives that fail or stall are dropped from the upload, which
    /// fails if too few remain.
    async fn append(&mut self, encoded: EncodedBlock) -> Result<(), Error> {
        let frames = self.shards.iter().map(|shard| encoded.frame(*shard));
        let ops = self.writers.iter_mut().zip(frames).enumerate();
        let set = &*self.set;
        let full = &self.full;
        let ops = ops.map(|(index, (stage, frame))| append(stage, frame, set, index, full));
        let stragglers = &self.set.stragglers();
        let needed = self.needed;
        let succeeded = self.budget.wait(stragglers, ops, needed).await;
        for (drive_index, stage) in self.writers.iter_mut().enumerate() {
            if !succeeded.contains(drive_index) {
                *stage = None;
            }
        }
        self.check_quorum()
    }

    fn check_quorum(&self) -> Result<(), Error> {
        if self.active_count() < self.needed {
            return Err(staging_error(&self.full));
        }
        Ok(())
    }

    /// Syncs the files of `data` and returns the drives that succeeded.
    async fn finish(mut self, data: DataId) -> Result<DriveMask, Error> {
        let set = &*self.set;
        let full = &self.full;
        let finish = |(index, stage): (usize, Option<Box<dyn ShardStager>>)| async move {
            match stage {
                Some(stage) => check_result(stage.finish().await, set, index, full),
                None => false,
            }
        };
        let writers = std::mem::take(&mut self.writers);
        let is_open = |index: &usize| writers[*index].is_some();
        let open: DriveMask = (0..writers.len()).filter(is_open).collect();
        let ops = writers.into_iter().enumerate().map(finish);
        let stragglers = &self.set.stragglers();
        let needed = self.needed;
        let ready = self.budget.wait(stragglers, ops, needed).await;
        if ready.len() < self.needed {
            return Err(staging_error(full));
        }
        // A drive whose response is late or lost may have its file, but does not receive the record.
        set.unstage(data, open.without(ready));
        Ok(ready)
    }
}

/// Appends to one drive's file, unless the drive was dropped from the upload.
async fn append(
    stage: &mut Option<Box<dyn ShardStager>>,
    frame: Bytes,
    set: &ErasureSet,
    drive_index: usize,
    full: &AtomicBool,
) -> bool {
    match stage {
        Some(writer) => check_result(writer.append(frame).await, set, drive_index, full),
        None => false,
    }
}

/// Returns whether a drive operation succeeded. Logs a failure, and sets `full` if that was the
/// cause.
fn check_result<T>(
    result: Result<T, drive::Error>,
    set: &ErasureSet,
    drive_index: usize,
    full: &AtomicBool,
) -> bool {
    if let Err(error) = &result {
        let drive = set.endpoint(drive_index);
        tracing::warn!(drive, %error, "failed to write shard file; dropping drive from upload");
        full.fetch_or(*error == drive::Error::Full, Ordering::Relaxed);
    }
    result.is_ok()
}

/// Returns the error to report when too few drives stored their shards.
fn staging_error(full: &AtomicBool) -> Error {
    if full.load(Ordering::Relaxed) {
        Error::Full
    } else {
        Error::Unavailable(Cause::StagingQuorum)
    }
}
