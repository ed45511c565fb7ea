//! Erasure-codes consecutive blocks of an object in one buffer.
//!
//! Data is encrypted or copied into its final position in a frame. The parity and checksums of a
//! stripe are computed while it is still in the CPU cache. Each shard's frames follow each other as
//! in its file, so that they are sent and written together without another copy.

use std::ops::Range;

use bytes::Bytes;
use crypto::PlainChunk;
use erasure::{BLOCK_LEN, Codec, CrcChain, FRAME_HEADER_LEN, FrameId, ShardKey};
use tokio::sync::OwnedSemaphorePermit;
use types::Geometry;

use crate::encoding::buffers::{ALIGNMENT, Buffer};

/// The positions of the frames of consecutive stripes in their buffer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchLayout {
    geometry: Geometry,
    /// Bytes of data in all stripes.
    len: usize,
    /// Bytes of data in each stripe but the last.
    block_len: usize,
    /// The distance between the frames of two shards, in bytes.
    stride: usize,
    /// The number of bytes before the first frame.
    leading_padding: usize,
}

impl BatchLayout {
    /// Returns the layout of one stripe, without padding between frames.
    pub(crate) fn dense(geometry: Geometry, len: usize) -> Self {
        Self {
            geometry,
            len,
            block_len: len.max(1),
            stride: FRAME_HEADER_LEN + geometry.shard_len(len),
            leading_padding: 0,
        }
    }

    /// Returns a layout in which frames have the same alignment in memory as at `offset` in their
    /// shard files, so that drives can write them without a copy.
    pub(crate) fn aligned(geometry: Geometry, len: usize, offset: u64) -> Self {
        let mut layout = Self {
            geometry,
            len,
            block_len: BLOCK_LEN,
            stride: 0,
            leading_padding: usize::try_from(offset % ALIGNMENT as u64).unwrap_or(0),
        };
        layout.stride = layout.frames(0).end.next_multiple_of(ALIGNMENT);
        layout
    }

    /// Returns the required buffer length in bytes.
    pub(crate) fn buffer_len(&self) -> usize {
        self.geometry.drives() * self.stride
    }

    /// Returns the number of stripes.
    pub(crate) fn stripes(&self) -> usize {
        self.len.div_ceil(self.block_len).max(1)
    }

    /// Returns the data offsets that a stripe covers.
    fn block(&self, stripe: usize) -> Range<usize> {
        stripe * self.block_len..self.len.min((stripe + 1) * self.block_len)
    }

    fn shard_len(&self, stripe: usize) -> usize {
        self.geometry.shard_len(self.block(stripe).len())
    }

    /// Returns the position of a frame in the buffer.
    fn frame(&self, stripe: usize, shard: usize) -> Range<usize> {
        let earlier = stripe * (FRAME_HEADER_LEN + self.shard_len(0));
        let start = shard * self.stride + self.leading_padding + earlier;
        start..start + FRAME_HEADER_LEN + self.shard_len(stripe)
    }

    /// Returns the position of all frames of a shard in the buffer.
    fn frames(&self, shard: usize) -> Range<usize> {
        self.frame(0, shard).start..self.frame(self.stripes() - 1, shard).end
    }

    /// Returns the position in the buffer of the data from `offset` to the end of its shard. The
    /// offset must be below the length.
    fn contiguous_data(&self, offset: usize) -> Range<usize> {
        let (stripe, in_block) = (offset / self.block_len, offset % self.block_len);
        let shard_len = self.shard_len(stripe);
        let frame = self.frame(stripe, in_block / shard_len);
        let start = frame.start + FRAME_HEADER_LEN + in_block % shard_len;
        start..frame.end.min(start + self.block(stripe).end - offset)
    }
}

/// Consecutive bytes of a body.
pub(crate) enum Piece {
    /// Bytes that are stored as they are.
    Stored(Bytes),
    /// Bytes whose ciphertext is stored.
    Plain(PlainChunk),
}

impl Piece {
    /// Returns the number of bytes that are stored.
    pub(crate) fn stored_len(&self) -> usize {
        match self {
            Self::Stored(bytes) => bytes.len(),
            Self::Plain(chunk) => chunk.encrypted_len(),
        }
    }
}

/// The buffer of consecutive stripes while it is filled with data.
pub(crate) struct BlockBatch {
    buffer: Buffer,
    layout: BatchLayout,
    codec: Codec,
    key: ShardKey,
    /// The index of the first stripe in its extent.
    first_stripe: u64,
    /// Bytes of data that were pushed.
    pushed: usize,
    /// Bytes of data that are in the buffer.
    written: usize,
    /// The pieces that are not in the buffer yet, and the permit for their memory.
    deferred: Option<(Vec<Piece>, OwnedSemaphorePermit)>,
    /// Holds the ciphertext of a chunk that spans shards.
    scratch: Vec<u8>,
    crc: CrcChain,
}

impl BlockBatch {
    /// Creates an empty batch. `buffer` must have [`BatchLayout::buffer_len`] bytes.
    pub(crate) fn new(
        buffer: Buffer,
        layout: BatchLayout,
        codec: Codec,
        key: ShardKey,
        first_stripe: u64,
    ) -> Self {
        Self {
            buffer,
            layout,
            codec,
            key,
            first_stripe,
            pushed: 0,
            written: 0,
            deferred: None,
            scratch: Vec::new(),
            crc: CrcChain::default(),
        }
    }

    /// Leaves all work to [`Self::encode`], which can run on another thread. Call this before the
    /// first push.
    pub(crate) fn defer(&mut self, permit: OwnedSemaphorePermit) {
        self.deferred = Some((Vec::new(), permit));
    }

    /// Returns whether [`Self::encode`] has work to do.
    pub(crate) fn is_deferred(&self) -> bool {
        self.deferred.is_some()
    }

    /// Returns the number of stripes.
    pub(crate) fn stripes(&self) -> usize {
        self.layout.stripes()
    }

    /// Returns how many bytes of data are missing.
    pub(crate) fn room(&self) -> usize {
        self.layout.len - self.pushed
    }

    /// Appends a piece.
    ///
    /// # Panics
    ///
    /// Panics if it exceeds the [room](Self::room).
    pub(crate) fn push(&mut self, piece: Piece) {
        assert!(piece.stored_len() <= self.room(), "the piece must fit");
        self.pushed += piece.stored_len();
        match &mut self.deferred {
            Some((pieces, _)) => pieces.push(piece),
            None => self.write(piece),
        }
    }

    /// Frees the memory that other uploads may be waiting for, because the rest of the data is slow
    /// to arrive.
    pub(crate) fn release_shared_memory(&mut self) {
        self.write_deferred();
        // Nobody waits for the buffer of several stripes, because it is optional.
        if self.stripes() == 1 && self.buffer.is_pool_exhausted() {
            let last = self.written.checked_sub(1);
            let len = last.map_or(0, |offset| self.layout.contiguous_data(offset).start + 1);
            self.buffer.move_to_heap(len);
        }
    }

    /// Returns the frames, and the CRC-64/NVME of the data.
    ///
    /// # Panics
    ///
    /// Panics if data is missing.
    pub(crate) fn encode(mut self) -> (EncodedBlock, u64) {
        self.write_deferred();
        assert_eq!(self.written, self.layout.len, "the batch must be full");
        let encoded = EncodedBlock {
            bytes: self.buffer.freeze(),
            layout: self.layout,
        };
        (encoded, self.crc.value())
    }

    fn write_deferred(&mut self) {
        if let Some((pieces, _permit)) = self.deferred.take() {
            pieces.into_iter().for_each(|piece| self.write(piece));
        }
    }

    fn write(&mut self, piece: Piece) {
        let chunk = match piece {
            Piece::Stored(bytes) => return self.copy(&bytes),
            Piece::Plain(chunk) => chunk,
        };
        let len = chunk.encrypted_len();
        let free = self.layout.contiguous_data(self.written);
        if let Some(target) = self.buffer.as_mut()[free].get_mut(..len) {
            chunk.encrypt_into(target);
            return self.advance(len);
        }
        let mut scratch = std::mem::take(&mut self.scratch);
        scratch.resize(len, 0);
        chunk.encrypt_into(&mut scratch);
        self.copy(&scratch);
        self.scratch = scratch;
    }

    fn copy(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let free = self.layout.contiguous_data(self.written);
            let (front, rest) = bytes.split_at(bytes.len().min(free.len()));
            self.buffer.as_mut()[free][..front.len()].copy_from_slice(front);
            self.advance(front.len());
            bytes = rest;
        }
    }

    /// Counts bytes that were written within one shard, and encodes the stripe that they complete.
    fn advance(&mut self, len: usize) {
        let stripe = self.written / self.layout.block_len;
        self.written += len;
        if self.written == self.layout.block(stripe).end {
            self.encode_stripe(stripe);
        }
    }

    /// Computes the parity shards and frame checksums of a stripe.
    fn encode_stripe(&mut self, stripe: usize) {
        let layout = self.layout;
        let geometry = layout.geometry;
        let (block_len, shard_len) = (layout.block(stripe).len(), layout.shard_len(stripe));
        let data_len = |shard: usize| block_len.saturating_sub(shard * shard_len).min(shard_len);
        let frame = layout.frame(stripe, 0);
        let regions = self.buffer.as_mut().chunks_exact_mut(layout.stride);
        let (headers, mut shards): (Vec<_>, Vec<_>) = regions
            .map(|region| region[frame.clone()].split_at_mut(FRAME_HEADER_LEN))
            .unzip();
        let (data, parity) = shards.split_at_mut(geometry.data());
        for (index, shard) in data.iter_mut().enumerate() {
            shard[data_len(index)..].fill(0);
        }
        let data: Vec<&[u8]> = data.iter().map(|shard| &**shard).collect();
        let encoded = self.codec.encode(&data, parity);
        encoded.expect("all shards have the same length");
        for (index, (header, shard)) in (0..).zip(headers.into_iter().zip(shards)) {
            let id = FrameId {
                stripe: self.first_stripe + stripe as u64,
                shard: index,
                geometry,
            };
            let data_len = data_len(index.into());
            let (checksum, crc) = self.key.checksum_and_crc(id, shard, data_len);
            header.copy_from_slice(&checksum);
            self.crc.push(crc, data_len);
        }
    }
}

/// The frames of one stripe, or of a batch of them.
#[derive(Clone)]
pub(crate) struct EncodedBlock {
    bytes: Bytes,
    layout: BatchLayout,
}

impl EncodedBlock {
    /// Returns the concatenated frames. The block must have a dense layout.
    pub(crate) fn to_dense(&self) -> Bytes {
        self.bytes.clone()
    }

    /// The inverse of [`Self::to_dense`] for a block with `len` bytes of data. Returns `None` if
    /// `bytes` has the wrong length.
    pub(crate) fn from_dense(geometry: Geometry, len: usize, bytes: Bytes) -> Option<Self> {
        let layout = BatchLayout::dense(geometry, len);
        (bytes.len() == layout.buffer_len()).then_some(Self { bytes, layout })
    }

    /// Returns the frames of one shard.
    pub(crate) fn frames(&self, shard: usize) -> Bytes {
        self.bytes.slice(self.layout.frames(shard))
    }

    /// Returns the length of the data in bytes.
    pub(crate) fn data_len(&self) -> usize {
        self.layout.len
    }

    /// Returns the original data, one chunk per data shard.
    pub(crate) fn data(&self) -> impl Iterator<Item = Bytes> + '_ {
        let mut offset = 0;
        std::iter::from_fn(move || {
            let range = (offset < self.layout.len).then(|| self.layout.contiguous_data(offset))?;
            offset += range.len();
            Some(self.bytes.slice(range))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use erasure::FrameFormat;
    use tokio::sync::Semaphore;
    use types::{DataId, DeploymentId};

    use super::*;

    const FIRST_STRIPE: u64 = 9;

    fn key() -> ShardKey {
        let (deployment, data) = (
            DeploymentId::from_bytes([1; 16]),
            DataId::from_bytes([2; 16]),
        );
        ShardKey::new(FrameFormat::Crc64, deployment, data, 0)
    }

    fn batch(buffer: Buffer, layout: BatchLayout) -> BlockBatch {
        let codec = Codec::new(layout.geometry);
        BlockBatch::new(buffer, layout, codec, key(), FIRST_STRIPE)
    }

    #[test]
    fn encoded_frames_reproduce_the_data() {
        for (k, m, len) in [
            (2, 2, 4096),
            (2, 2, 1),
            (3, 2, 100),
            (1, 0, 7),
            (12, 4, 1000),
            (4, 4, 5),
            (4, 2, 2 * BLOCK_LEN),
            (12, 4, 2 * BLOCK_LEN + 13),
        ] {
            let geometry = Geometry::new(k, m).unwrap();
            let cycle = Vec::from_iter(0..251);
            let body = Bytes::from(cycle.repeat(len / 251 + 1)).slice(..len);
            for is_deferred in [false, true] {
                check(BatchLayout::dense(geometry, len), &body, is_deferred);
                let aligned = BatchLayout::aligned(geometry, len, 5 * 4128);
                check(aligned, &body, is_deferred);
            }
        }
    }

    fn check(layout: BatchLayout, body: &Bytes, is_deferred: bool) {
        let geometry = layout.geometry;
        // A pooled buffer has the content of an earlier upload.
        let mut batch = batch(Buffer::Heap(vec![0xa5; layout.buffer_len()]), layout);
        if is_deferred {
            batch.defer(Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap());
        }
        for chunk in body.chunks(3 + body.len() / 50) {
            batch.push(Piece::Stored(body.slice_ref(chunk)));
        }
        let (encoded, crc) = batch.encode();
        assert_eq!(crc, crc_fast::crc64_nvme(body));
        assert!(Vec::from_iter(encoded.data()).concat() == *body);
        let mut files = Vec::from_iter((0..geometry.drives()).map(|shard| encoded.frames(shard)));
        for (stripe, block) in (FIRST_STRIPE..).zip(body.chunks(layout.block_len)) {
            let len = geometry.shard_len(block.len());
            let mut expected = block.to_vec();
            expected.resize(geometry.drives() * len, 0);
            let (data, parity) = expected.split_at_mut(geometry.data() * len);
            let data = Vec::from_iter(data.chunks(len));
            let mut parity = Vec::from_iter(parity.chunks_mut(len));
            Codec::new(geometry).encode(&data, &mut parity).unwrap();
            for (shard, (file, expected)) in (0..).zip(files.iter_mut().zip(expected.chunks(len))) {
                let id = FrameId {
                    stripe,
                    shard,
                    geometry,
                };
                let frame = file.split_to(FRAME_HEADER_LEN + len);
                assert!(key().read_frame(id, len, &frame) == Some(expected));
            }
        }
        assert!(files.iter().all(Bytes::is_empty));
    }

    #[tokio::test]
    async fn aligned_frames_match_their_file_alignment() {
        let geometry = Geometry::new(2, 2).unwrap();
        let offset = 7 * 524_320;
        let layout = BatchLayout::aligned(geometry, 1 << 20, offset);
        let pool = drive::UploadPool::default();
        let buffer = Buffer::pooled(&pool, layout.buffer_len()).await.unwrap();
        let mut batch = batch(buffer, layout);
        batch.push(Piece::Stored(vec![0; 1 << 20].into()));
        let (encoded, _) = batch.encode();
        for shard in 0..4 {
            let address = encoded.frames(shard).as_ptr().addr();
            assert_eq!(address % ALIGNMENT, 7 * 524_320 % ALIGNMENT, "{shard}");
        }
    }
}
