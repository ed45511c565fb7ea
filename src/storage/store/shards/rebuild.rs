//! Reconstructs the shard files of an extent, and stages them on the drives that lack them.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use drive::ShardStager;
use erasure::{FRAME_HEADER_LEN, FrameId};
use futures_util::future::join_all;
use quorum::DriveMask;

use crate::encoding::buffers::ALIGNMENT;
use crate::error::Error;
use crate::set::repair_budget::RepairBudget;
use crate::shards::unstage::UnsentFiles;
use crate::shards::{ExtentReader, StripeShards};

/// The longest read from another node in bytes. Longer ones would be split, and joined by copying.
const REMOTE_READ_LEN_MAX: u64 = (2 << 20) - ALIGNMENT as u64;

/// A shard file that is being written.
struct Target {
    drive_index: usize,
    shard: usize,
    stager: Box<dyn ShardStager>,
}

impl ExtentReader {
    /// Stages the shard files of `targets`, and returns the drives that succeeded. Reads from
    /// `sources` first, and from other drives if those fail.
    ///
    /// Heal passes a `budget`, for long transfers and shared syncs. Commits pass none, so that they
    /// never wait for either. `part` varies the sources among the parts of one object.
    pub(crate) async fn rebuild_files(
        mut self,
        part: u16,
        sources: DriveMask,
        targets: DriveMask,
        budget: Option<&RepairBudget>,
    ) -> Result<DriveMask, Error> {
        let set = Arc::clone(&self.set);
        let file_len = self.layout.file_len();
        let _admission = match budget {
            Some(budget) => budget.admit_extent().await,
            None => None,
        };
        // The files are opened before the wait for memory, so that their drives expect them.
        let mut files = self.open_targets(targets, budget.map(|_| file_len)).await;
        let mut write_len = 0;
        if let Some(budget) = budget.filter(|_| !files.is_empty()) {
            let is_local = set.remote_drives().is_empty();
            let read_len_max = if is_local {
                u64::MAX
            } else {
                REMOTE_READ_LEN_MAX
            };
            let count = self.geometry.data() + files.len();
            let (transfers, permit) = budget.reserve(count, file_len, read_len_max).await;
            write_len = transfers.write_len;
            let window_frames = self.frames_within(transfers.read_len);
            self = self.with_repair_windows(window_frames, permit);
        }
        let mut order = self.source_order(part, sources);
        let write_frames = self.frames_within(write_len);
        let mut stripe = 0;
        while stripe < self.layout.stripes() && !files.is_empty() {
            let stripes = stripe..self.layout.stripes().min(stripe + write_frames);
            stripe = stripes.end;
            let shards = Vec::from_iter(files.iter().map(|file| file.shard));
            let frames = self.rebuild_frames(stripes, &mut order, &shards).await?;
            let append = |(mut file, frames): (Target, Bytes)| async move {
                file.stager.append(frames).await.is_ok().then_some(file)
            };
            let appended = join_all(files.into_iter().zip(frames).map(append)).await;
            files = appended.into_iter().flatten().collect();
        }
        let mut unsent = UnsentFiles::new(&set);
        // The file of a commit may be that of its upload, which owns it.
        if budget.is_some() {
            unsent.add(
                self.data,
                files.iter().map(|file| file.drive_index).collect(),
            );
        }
        // The next repair can read while these files are synced.
        drop(self);
        let finish = |file: Target| async move {
            let staged = file.stager.finish().await;
            staged.is_ok().then_some(file.drive_index)
        };
        let staged = join_all(files.into_iter().map(finish)).await;
        let staged = staged.into_iter().flatten().collect();
        unsent.keep_on(staged);
        Ok(staged)
    }

    /// Returns the frame of one shard of a stripe, reconstructed from any k shards.
    pub(crate) async fn rebuild_frame(&self, stripe: u64, shard: usize) -> Result<Bytes, Error> {
        let mut order = Vec::from_iter(0..self.geometry.drives());
        let shards = [shard];
        let frames = self.rebuild_frames(stripe..stripe + 1, &mut order, &shards);
        frames.await?.pop().ok_or(Error::Damaged)
    }

    async fn open_targets(&self, targets: DriveMask, batched_len: Option<u64>) -> Vec<Target> {
        let open = |drive_index: usize| async move {
            let drive = self.set.drives.get(drive_index)?;
            let stager = drive.stage_batched(self.data, Arc::clone(&self.record_key), batched_len);
            Some(Target {
                drive_index,
                shard: self.shard_on(drive_index),
                stager: stager.await.ok()?,
            })
        };
        let opened = join_all(targets.iter().map(open)).await;
        opened.into_iter().flatten().collect()
    }

    /// Returns how many frames fit in `len` bytes, and at least one.
    fn frames_within(&self, len: usize) -> u64 {
        if len as u64 >= self.layout.file_len() {
            return self.layout.stripes().max(1);
        }
        (len / self.layout.frame_len(0)).max(1) as u64
    }

    /// Returns all shards in the order in which to try them.
    ///
    /// The shards of large extents are taken in shard order, which starts on another drive for each
    /// key and part, so that all drives share the reads.
    fn source_order(&self, part: u16, sources: DriveMask) -> Vec<usize> {
        let mut order = Vec::from_iter(sources.iter().map(|drive| self.shard_on(drive)));
        if self.layout.stripes() > 1 && !order.is_empty() {
            order.sort_unstable();
            let first = usize::from(part) % order.len();
            order.rotate_left(first);
            let stragglers = self.set.stragglers();
            order.sort_by_key(|shard| stragglers.is_slow(self.drive_of(*shard)));
        }
        // Drives that missed a metadata update are not among the sources, but have their files.
        let shards = 0..self.geometry.drives();
        order.extend(shards.filter(|shard| !sources.contains(self.drive_of(*shard))));
        order
    }

    /// Returns the frames of `stripes` for each of `shards`, from the first k shards in `order`.
    /// A shard that had to be replaced loses its place there, so its drive costs only one delay.
    async fn rebuild_frames(
        &self,
        stripes: Range<u64>,
        order: &mut [usize],
        shards: &[usize],
    ) -> Result<Vec<Bytes>, Error> {
        let offset = self.layout.frame_offset(stripes.start);
        let lens = stripes.clone().map(|stripe| self.layout.frame_len(stripe));
        let len = lens.sum();
        let mut buffers = Vec::from_iter(shards.iter().map(|_| FrameBuffer::new(offset, len)));
        for stripe in stripes {
            if stripe > 0 {
                // Frames from a window never wait, and decoding all of them takes milliseconds.
                tokio::task::yield_now().await;
            }
            let first = &order[..self.geometry.data()];
            let found = self.fetch(stripe, first, |_| false).await?;
            order.sort_by_key(|shard| found[*shard].is_none());
            self.decode_frames(stripe, &found, shards, &mut buffers)?;
        }
        Ok(buffers.into_iter().map(FrameBuffer::freeze).collect())
    }

    /// Appends the frame of each of `shards` to its buffer.
    fn decode_frames(
        &self,
        stripe: u64,
        found: &StripeShards,
        shards: &[usize],
        buffers: &mut [FrameBuffer],
    ) -> Result<(), Error> {
        let frame_len = self.layout.frame_len(stripe);
        let frames = buffers.iter_mut().map(|buffer| buffer.append(frame_len));
        let (checksums, mut contents): (Vec<_>, Vec<_>) = frames
            .map(|frame| frame.split_at_mut(FRAME_HEADER_LEN))
            .unzip();
        let present = Vec::from_iter(found.iter().map(Option::as_deref));
        let codec = self.set.codec(self.geometry);
        let decoded = codec.rebuild(&present, shards, &mut contents);
        decoded.map_err(|_| Error::Damaged)?;
        for ((checksum, content), shard) in checksums.into_iter().zip(contents).zip(shards) {
            let id = FrameId {
                stripe,
                shard: u8::try_from(*shard).map_err(|_| Error::Damaged)?,
                geometry: self.geometry,
            };
            checksum.copy_from_slice(&self.key.checksum(id, content));
        }
        Ok(())
    }
}

/// Consecutive frames with the same alignment in memory as in their file, so that a local drive
/// writes them without a copy.
struct FrameBuffer {
    bytes: Vec<u8>,
    filled: Range<usize>,
}

impl FrameBuffer {
    /// Creates a buffer for `len` bytes at `offset` of a file.
    fn new(offset: u64, len: usize) -> Self {
        let bytes = vec![0; len + 2 * ALIGNMENT];
        let skew = usize::try_from(offset % ALIGNMENT as u64).unwrap_or(0);
        let start = bytes.as_ptr().align_offset(ALIGNMENT) + skew;
        Self {
            bytes,
            filled: start..start,
        }
    }

    /// Returns the next `len` bytes, for the caller to fill.
    fn append(&mut self, len: usize) -> &mut [u8] {
        let start = self.filled.end;
        self.filled.end += len;
        &mut self.bytes[start..self.filled.end]
    }

    fn freeze(self) -> Bytes {
        Bytes::from(self.bytes).slice(self.filled)
    }
}
