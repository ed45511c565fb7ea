//! Encodes a request body and stages its shard files, or inlines a small object.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use drive::{RecordKey, ShardStager};
use erasure::{CrcChain, Layout, ShardKey};
use quorum::DriveMask;
use tokio::time::Instant;
use types::{DataId, DataLocation, Geometry, RecordHeader, RecordKind, StorageClass};

use crate::encoding::block::{BatchLayout, BlockBatch, EncodedBlock};
use crate::encoding::buffers::Buffer;
use crate::encoding::digest::{BodyDigest, md5_of};
use crate::encoding::parallel::EncodingQueue;
use crate::error::{Cause, Error};
use crate::protocol::write::{INLINE_MAX, StagedData, inline_limit};
use crate::record::data_ids::DataIdGenerator;
use crate::record::location::KeyLocation;
use crate::record::metadata::{Extent, ObjectMetadata};
use crate::set::ErasureSet;
use crate::set::position::Position;
use crate::set::stragglers::WaitBudget;
use crate::shards::body::DynBody;
use crate::shards::body_reader::{BodyReader, SLOW_BLOCK_THRESHOLD};
use crate::shards::unstage::UnstageGuard;

/// The frames of a fast upload reach each drive in appends of at least this many bytes. With twelve
/// data shards, a frame has only 85 KiB, and its message costs more than its bytes.
const MIN_APPEND_LEN: usize = 512 << 10;
/// An upload is fast if its last blocks took less than this each. Others get one block at a time,
/// because they would hold the larger buffers for too long.
const FAST_BLOCK_THRESHOLD: Duration = Duration::from_millis(250);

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
        let (geometry, inline) = if let Some(fixed) = fixed {
            let allocate = || self.allocate_inline_buffer(fixed.geometry, size);
            (fixed.geometry, fixed.may_inline.then(allocate).flatten())
        } else if loc.part == 0 {
            let geometry = self.geometry_for_size(self.geometry(class), size);
            (geometry, self.allocate_inline_buffer(geometry, size))
        } else {
            (self.geometry(class), None)
        };
        let is_small = size == 0 || inline.is_some();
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
            copied_key: None,
        };
        let key = extent.shard_key(self.deployment);
        let (frames, ready) = if size == 0 {
            expect_end(body, 0, 0).await?;
            extent.md5 = md5_of(&[]);
            (None, DriveMask::all(self.len()))
        } else if let Some((buffer, layout)) = inline {
            extent.data_location = DataLocation::Inline;
            let batch = BlockBatch::new(buffer, layout, self.codec(geometry), key, 0);
            let (encoded, md5, crc) = self.encode_inline(batch, size, body).await?;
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
        body.set_stored_crc(extent.crc);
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

    /// Returns the buffer for an object of `size` bytes, or `None` if it is not to be inline.
    fn allocate_inline_buffer(
        &self,
        geometry: Geometry,
        size: u64,
    ) -> Option<(Buffer, BatchLayout)> {
        if !(1..=inline_limit(geometry)).contains(&size) {
            return None;
        }
        let layout = BatchLayout::dense(geometry, usize::try_from(size).ok()?);
        let buffer = if size <= INLINE_MAX {
            Buffer::unpooled(layout.buffer_len())
        } else {
            self.inline_budget.try_allocate(layout.buffer_len())?
        };
        Some((buffer, layout))
    }

    async fn encode_inline(
        &self,
        mut batch: BlockBatch,
        size: u64,
        body: &mut dyn DynBody,
    ) -> Result<(EncodedBlock, [u8; 16], u64), Error> {
        let digest = BodyDigest::new(&self.md5, body.known_md5(), size <= INLINE_MAX);
        let mut reader = BodyReader::new(body, size, digest);
        reader.fill(&mut batch).await?;
        let digest = reader.finish().await?;
        let (encoded, crc) = batch.encode();
        Ok((encoded, digest.finish().await?, crc))
    }

    async fn stage_files(
        self: &Arc<Self>,
        loc: &KeyLocation,
        extent: &Extent,
        class: StorageClass,
        key: &ShardKey,
        body: &mut dyn DynBody,
    ) -> Result<(DriveMask, [u8; 16], u64), Error> {
        let stripes = Layout::new(extent.geometry, extent.size).stripes();
        let mut writers = ShardWriters::open(self, loc, extent, class).await?;
        let digest = BodyDigest::new(&self.md5, body.known_md5(), false);
        let mut reader = BodyReader::new(body, extent.size, digest);
        let mut queue = EncodingQueue::default();
        let mut crc = CrcChain::default();
        let mut stripe = 0;
        // Until a client has sent a block, it counts as neither fast nor slow.
        let mut block_time = FAST_BLOCK_THRESHOLD;
        while stripe < stripes {
            let mut batch = self.allocate_batch(extent, key, stripe, block_time).await?;
            let started = Instant::now();
            reader.fill(&mut batch).await?;
            block_time = started.elapsed() / u32::try_from(batch.stripes()).unwrap_or(u32::MAX);
            stripe += batch.stripes() as u64;
            queue.push(&self.downloads.cores, batch);
            while let Some((encoded, batch_crc)) = queue.pop().await? {
                crc.push(batch_crc, encoded.data_len());
                writers.append(encoded).await?;
            }
        }
        let digest = reader.finish().await?;
        let (ready, md5) = tokio::join!(writers.finish(extent.data), digest.finish());
        let md5 = md5?;
        let ready = ready?;
        if ready.len() < self.shard_quorum(extent.geometry, class) {
            self.exclude(DriveMask::all(self.len()).without(ready), class);
        }
        Ok((ready, md5, crc.value()))
    }

    /// Returns the empty batch that starts at `stripe`, for a client that took `block_time` for each
    /// of its last blocks. The last batch of an extent is never deferred.
    async fn allocate_batch(
        &self,
        extent: &Extent,
        key: &ShardKey,
        stripe: u64,
        block_time: Duration,
    ) -> Result<BlockBatch, Error> {
        let geometry = extent.geometry;
        let file = Layout::new(geometry, extent.size);
        let layout = |stripes: u64| {
            let len = (stripe..stripe + stripes).map(|stripe| file.block_len(stripe));
            BatchLayout::aligned(geometry, len.sum(), file.frame_offset(stripe))
        };
        let batch = |buffer, layout| {
            BlockBatch::new(buffer, layout, self.codec(geometry), key.clone(), stripe)
        };
        let pool = &self.services.upload_pool;
        if block_time < FAST_BLOCK_THRESHOLD {
            let stripes = MIN_APPEND_LEN.div_ceil(file.frame_len(0)) as u64;
            let layout = layout(stripes);
            if let Some(buffer) = pool.try_acquire_optional(layout.buffer_len()) {
                let mut batch = batch(Buffer::Pooled(buffer), layout);
                if stripe + stripes < file.stripes() {
                    self.handoff_budget
                        .try_defer(&self.downloads.cores, &mut batch);
                }
                return Ok(batch);
            }
        }
        let layout = layout(1);
        let buffer = if block_time < SLOW_BLOCK_THRESHOLD {
            Buffer::pooled(pool, layout.buffer_len()).await?
        } else {
            Buffer::unpooled(layout.buffer_len())
        };
        Ok(batch(buffer, layout))
    }

    /// Returns the inline frame for each drive of the set.
    pub(crate) fn frames_by_drive(
        &self,
        header: &RecordHeader,
        frames: Option<&EncodedBlock>,
    ) -> Vec<Option<Bytes>> {
        let frame = |drive_index: usize| {
            let shard = placement::shard_on(u16::from(header.rotation), drive_index, self.len());
            frames.map(|frames| frames.frames(shard))
        };
        (0..self.len()).map(frame).collect()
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

    /// Appends a batch's frames. Drives that fail or stall are dropped from the upload, which
    /// fails if too few remain.
    async fn append(&mut self, encoded: EncodedBlock) -> Result<(), Error> {
        let frames = self.shards.iter().map(|shard| encoded.frames(*shard));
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
