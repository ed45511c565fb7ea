//! Erasure-codes one block of an object.
//!
//! The data is copied once, from the socket buffer to its final position in a frame. Parity and
//! checksums are computed while it is still in the CPU cache.

use bytes::Bytes;
use erasure::{Codec, CrcChain, FRAME_HEADER_LEN, FrameId, ShardKey};
use types::Geometry;

use crate::encoding::buffers::{ALIGNMENT, Buffer};

/// The positions of a stripe's frames in its buffer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BlockLayout {
    geometry: Geometry,
    /// Bytes of data.
    len: usize,
    shard_len: usize,
    /// The distance between the starts of two frames, in bytes.
    stride: usize,
    /// The number of bytes before the first frame.
    leading_padding: usize,
}

impl BlockLayout {
    /// Returns a layout without padding between frames.
    pub(crate) fn dense(geometry: Geometry, len: usize) -> Self {
        let shard_len = geometry.shard_len(len);
        Self {
            geometry,
            len,
            shard_len,
            stride: FRAME_HEADER_LEN + shard_len,
            leading_padding: 0,
        }
    }

    /// Returns a layout in which frames have the same alignment in memory as at `offset` in their
    /// shard files, so that drives can write them without a copy.
    pub(crate) fn aligned(geometry: Geometry, len: usize, offset: u64) -> Self {
        let dense = Self::dense(geometry, len);
        let leading_padding = usize::try_from(offset % ALIGNMENT as u64).unwrap_or(0);
        Self {
            stride: (leading_padding + dense.stride).next_multiple_of(ALIGNMENT),
            leading_padding,
            ..dense
        }
    }

    /// Returns the required buffer length in bytes.
    pub(crate) fn buffer_len(&self) -> usize {
        self.geometry.drives() * self.stride
    }

    /// Returns the buffer offset of a shard's frame.
    fn frame_offset(&self, shard: usize) -> usize {
        shard * self.stride + self.leading_padding
    }

    /// Maps an offset in the block's data, or its padding, to a buffer offset.
    fn data_offset(&self, offset: usize) -> usize {
        self.frame_offset(offset / self.shard_len) + FRAME_HEADER_LEN + offset % self.shard_len
    }
}

/// The buffer of one stripe while it is filled with data.
pub(crate) struct Block {
    buffer: Buffer,
    layout: BlockLayout,
    filled: usize,
}

impl Block {
    /// Creates an empty block. `buffer` must have [`BlockLayout::buffer_len`] bytes.
    pub(crate) fn new(buffer: Buffer, layout: BlockLayout) -> Self {
        Self {
            buffer,
            layout,
            filled: 0,
        }
    }

    /// Moves as many bytes as fit from the front of `bytes` into the block.
    pub(crate) fn fill(&mut self, bytes: &mut Bytes) {
        let BlockLayout { len, shard_len, .. } = self.layout;
        while self.filled < len && !bytes.is_empty() {
            let count = bytes
                .len()
                .min(shard_len - self.filled % shard_len)
                .min(len - self.filled);
            let offset = self.layout.data_offset(self.filled);
            let chunk = bytes.split_to(count);
            if let Some(region) = self.buffer.as_mut().get_mut(offset..offset + count) {
                region.copy_from_slice(&chunk);
            }
            self.filled += count;
        }
    }

    /// Moves the data to the heap and returns the buffer to the pool, if the pool is exhausted.
    pub(crate) fn release_buffer_if_contended(&mut self) {
        if self.buffer.is_pool_exhausted() {
            let end = self.filled.checked_sub(1);
            self.buffer
                .move_to_heap(end.map_or(0, |offset| self.layout.data_offset(offset) + 1));
        }
    }

    /// Returns whether the block has received all its data.
    pub(crate) fn is_full(&self) -> bool {
        self.filled == self.layout.len
    }

    /// Computes the parity shards and frame checksums, and appends the data to `crc`.
    pub(crate) fn encode(
        mut self,
        codec: &Codec,
        key: &ShardKey,
        stripe: u64,
        crc: &mut CrcChain,
    ) -> EncodedBlock {
        self.pad();
        let layout = self.layout;
        let geometry = layout.geometry;
        {
            let mut headers = Vec::with_capacity(geometry.drives());
            let mut shards = Vec::with_capacity(geometry.drives());
            for region in self.buffer.as_mut().chunks_exact_mut(layout.stride) {
                let frame = region.split_at_mut(layout.leading_padding).1;
                let (header, shard) = frame.split_at_mut(FRAME_HEADER_LEN);
                headers.push(header);
                shards.push(shard.split_at_mut(layout.shard_len).0);
            }
            let (data, parity) = shards.split_at_mut(geometry.data());
            let data: Vec<&[u8]> = data.iter().map(|shard| &**shard).collect();
            codec
                .encode(&data, parity)
                .expect("all shards have the same length");
            for (index, (header, shard)) in headers.iter_mut().zip(&shards).enumerate() {
                let shard_index = u8::try_from(index).expect("a set has at most 16 drives");
                let id = FrameId {
                    stripe,
                    shard: shard_index,
                    geometry,
                };
                let data_len = layout.len.saturating_sub(index * layout.shard_len);
                let data_len = data_len.min(layout.shard_len);
                let (checksum, data_crc) = key.checksum_and_crc(id, shard, data_len);
                header.copy_from_slice(&checksum);
                crc.push(data_crc, data_len);
            }
        }
        EncodedBlock {
            bytes: self.buffer.freeze(),
            layout,
        }
    }

    /// Pads the last data shards with zeroes to the common length.
    fn pad(&mut self) {
        let layout = self.layout;
        for offset in layout.len..layout.geometry.data() * layout.shard_len {
            if let Some(byte) = self.buffer.as_mut().get_mut(layout.data_offset(offset)) {
                *byte = 0;
            }
        }
    }
}

/// The frames of one stripe.
#[derive(Clone)]
pub(crate) struct EncodedBlock {
    bytes: Bytes,
    layout: BlockLayout,
}

impl EncodedBlock {
    /// Returns the concatenated frames. The block must have a dense layout.
    pub(crate) fn to_dense(&self) -> Bytes {
        self.bytes.clone()
    }

    /// The inverse of [`Self::to_dense`] for a block with `len` bytes of data. Returns `None` if
    /// `bytes` has the wrong length.
    pub(crate) fn from_dense(geometry: Geometry, len: usize, bytes: Bytes) -> Option<Self> {
        let layout = BlockLayout::dense(geometry, len);
        (bytes.len() == layout.buffer_len()).then_some(Self { bytes, layout })
    }

    /// Returns the frame of one shard.
    pub(crate) fn frame(&self, shard: usize) -> Bytes {
        let offset = self.layout.frame_offset(shard);
        self.bytes
            .slice(offset..offset + FRAME_HEADER_LEN + self.layout.shard_len)
    }

    /// Returns the block's original data, one chunk per data shard.
    pub(crate) fn data(&self) -> impl Iterator<Item = Bytes> + '_ {
        let BlockLayout { len, shard_len, .. } = self.layout;
        (0..self.layout.geometry.data()).map_while(move |shard| {
            let remaining = len
                .checked_sub(shard * shard_len)
                .filter(|remaining| *remaining > 0)?;
            let offset = self.layout.frame_offset(shard) + FRAME_HEADER_LEN;
            Some(self.bytes.slice(offset..offset + remaining.min(shard_len)))
        })
    }
}

#[cfg(test)]
mod tests {
    use erasure::FrameFormat;
    use types::{DataId, DeploymentId};

    use super::*;

    #[test]
    fn encoded_frames_reproduce_the_block() {
        for (k, m, len) in [
            (2, 2, 4096),
            (2, 2, 1),
            (3, 2, 100),
            (1, 0, 7),
            (12, 4, 1000),
            (4, 4, 5),
        ] {
            let geometry = Geometry::new(k, m).unwrap();
            let body: Vec<u8> = (0..len)
                .map(|offset| u8::try_from(offset % 251).unwrap())
                .collect();
            check(BlockLayout::dense(geometry, len), &body);
            check(BlockLayout::aligned(geometry, len, 5 * 4128), &body);
        }
    }

    fn check(layout: BlockLayout, body: &[u8]) {
        let geometry = layout.geometry;
        let len = layout.len;
        let codec = Codec::new(geometry);
        let key = ShardKey::new(
            FrameFormat::Crc64,
            DeploymentId::from_bytes([1; 16]),
            DataId::from_bytes([2; 16]),
            0,
        );
        let buffer = Buffer::unpooled(layout.buffer_len());
        let mut block = Block::new(buffer, layout);
        for chunk in body.chunks(3) {
            let mut bytes = Bytes::copy_from_slice(chunk);
            block.fill(&mut bytes);
            assert!(bytes.is_empty());
        }
        assert!(block.is_full());
        let mut crc = CrcChain::default();
        let encoded = block.encode(&codec, &key, 9, &mut crc);
        assert_eq!(crc.value(), crc_fast::crc64_nvme(body));
        assert_eq!(encoded.data().flatten().collect::<Vec<u8>>(), body);
        let shard_len = geometry.shard_len(len);
        let shards: Vec<Vec<u8>> = (0..geometry.drives())
            .map(|index| {
                let id = FrameId {
                    stripe: 9,
                    shard: u8::try_from(index).unwrap(),
                    geometry,
                };
                key.read_frame(id, shard_len, &encoded.frame(index))
                    .unwrap()
                    .to_vec()
            })
            .collect();
        let joined: Vec<u8> = shards[..geometry.data()].concat();
        assert_eq!(&joined[..len], body);
        assert!(joined[len..].iter().all(|byte| *byte == 0));
    }

    #[tokio::test]
    async fn aligned_frames_match_their_file_alignment() {
        let geometry = Geometry::new(2, 2).unwrap();
        let offset = 7 * 524_320;
        let layout = BlockLayout::aligned(geometry, 1 << 20, offset);
        let pool = drive::UploadPool::default();
        let buffer = Buffer::pooled(&pool, layout.buffer_len()).await.unwrap();
        let block = Block::new(buffer, layout);
        let key = ShardKey::new(
            FrameFormat::Crc64,
            DeploymentId::from_bytes([1; 16]),
            DataId::from_bytes([2; 16]),
            0,
        );
        let encoded = block.encode(&Codec::new(geometry), &key, 7, &mut CrcChain::default());
        for shard in 0..4 {
            let address = encoded.frame(shard).as_ptr().addr();
            assert_eq!(address % ALIGNMENT, 7 * 524_320 % ALIGNMENT, "{shard}");
        }
    }
}
