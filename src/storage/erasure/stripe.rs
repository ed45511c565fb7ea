//! Maps object offsets to positions in shard files.
//!
//! The data of an object or part is split into *blocks* of [`BLOCK_LEN`] bytes; the last may be
//! shorter. Each block is encoded as one *stripe*: its bytes fill `k` consecutive data shards of
//! `⌈block / k⌉` bytes, padded with zeros. A drive's shard file holds one frame per stripe, in
//! order. Empty data has no stripes and an empty file.

use std::ops::Range;

use types::{ByteRange, Geometry};

use crate::frame::FRAME_HEADER_LEN;

/// The bytes of object data in each stripe but the last.
pub const BLOCK_LEN: usize = 1 << 20;

const BLOCK_LEN_U64: u64 = 1 << 20;
const HEADER_LEN_U64: u64 = 32;
const _: () = assert!(FRAME_HEADER_LEN == 32 && BLOCK_LEN == 1 << 20);

/// The stripe layout of `len` bytes under one geometry. Unrealistic lengths near 2^64 saturate
/// instead of overflowing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    geometry: Geometry,
    len: u64,
}

/// The bytes of one stripe that a range covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StripeSpan {
    /// The zero-based stripe index.
    pub stripe: u64,
    /// The requested range, relative to the stripe's block. Never empty.
    pub bytes: Range<usize>,
    /// The length of each of the stripe's shards.
    pub shard_len: usize,
}

impl Layout {
    /// Creates the layout of an object or part of `len` bytes.
    pub fn new(geometry: Geometry, len: u64) -> Self {
        Self { geometry, len }
    }

    /// Returns the number of stripes.
    pub fn stripes(&self) -> u64 {
        self.len.div_ceil(BLOCK_LEN_U64)
    }

    /// Returns the number of object bytes in a stripe, or 0 past the end.
    pub fn block_len(&self, stripe: u64) -> usize {
        let remaining = self
            .len
            .saturating_sub(stripe.saturating_mul(BLOCK_LEN_U64))
            .min(BLOCK_LEN_U64);
        usize::try_from(remaining).expect("a block has at most 2^20 bytes")
    }

    /// Returns the length of each shard of a stripe, or 0 past the end.
    pub fn shard_len(&self, stripe: u64) -> usize {
        self.geometry.shard_len(self.block_len(stripe))
    }

    /// Returns the length of a stripe's frame, or 0 past the end.
    pub fn frame_len(&self, stripe: u64) -> usize {
        match self.shard_len(stripe) {
            0 => 0,
            shard => FRAME_HEADER_LEN + shard,
        }
    }

    /// Returns the offset of a stripe's frame in a shard file, or the file length past the end.
    pub fn frame_offset(&self, stripe: u64) -> u64 {
        if stripe >= self.stripes() {
            return self.file_len();
        }
        stripe.saturating_mul(self.full_frame_len())
    }

    /// Returns the exact length of each shard file.
    pub fn file_len(&self) -> u64 {
        let Some(last) = self.stripes().checked_sub(1) else {
            return 0;
        };
        let frames = last.saturating_mul(self.full_frame_len());
        frames.saturating_add(u64::try_from(self.frame_len(last)).unwrap_or(u64::MAX))
    }

    /// Divides a shard file into reads of whole frames, each of at most `max_len` bytes or one frame.
    /// Returns the stripes, the offset and the length of each.
    pub fn windows(
        &self,
        max_len: usize,
    ) -> impl Iterator<Item = (Range<u64>, u64, usize)> + use<> {
        let layout = *self;
        let frames = (max_len / self.frame_len(0).max(1)).max(1);
        (0..self.stripes()).step_by(frames).map(move |first| {
            let stripes = first..first.saturating_add(frames as u64).min(layout.stripes());
            let len = stripes.clone().map(|stripe| layout.frame_len(stripe)).sum();
            (stripes, layout.frame_offset(first), len)
        })
    }

    /// Returns the part of each stripe that `range` covers, in order. The range is clamped to the
    /// data.
    pub fn spans(&self, range: ByteRange) -> impl Iterator<Item = StripeSpan> + use<> {
        let layout = *self;
        let end = range.end.min(self.len);
        let stripes = if range.start < end {
            range.start / BLOCK_LEN_U64..end.div_ceil(BLOCK_LEN_U64)
        } else {
            0..0
        };
        stripes.map(move |stripe| {
            let base = stripe * BLOCK_LEN_U64;
            let relative = |offset: u64| {
                let offset = offset.saturating_sub(base).min(BLOCK_LEN_U64);
                usize::try_from(offset).expect("a block has at most 2^20 bytes")
            };
            StripeSpan {
                stripe,
                bytes: relative(range.start)..relative(end),
                shard_len: layout.shard_len(stripe),
            }
        })
    }

    fn full_frame_len(&self) -> u64 {
        let data = u64::try_from(self.geometry.data()).unwrap_or(u64::MAX);
        HEADER_LEN_U64 + BLOCK_LEN_U64.div_ceil(data)
    }
}

impl StripeSpan {
    /// Returns the indices of the data shards that overlap the span.
    pub fn shards(&self) -> Range<usize> {
        match self.shard_len {
            0 => 0..0,
            len => self.bytes.start / len..self.bytes.end.div_ceil(len),
        }
    }

    /// Returns the span's byte range within a data shard, which is empty if they do not overlap.
    pub fn range_in_shard(&self, shard: usize) -> Range<usize> {
        let base = shard.saturating_mul(self.shard_len);
        let relative = |offset: usize| offset.saturating_sub(base).min(self.shard_len);
        relative(self.bytes.start)..relative(self.bytes.end)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, any, prop_assert, prop_assert_eq, proptest};

    use super::*;

    const MIB: u64 = 1 << 20;

    fn layout(k: u8, m: u8, len: u64) -> Layout {
        Layout::new(Geometry::new(k, m).unwrap(), len)
    }

    /// Reference implementation: returns a byte's stripe, shard and offset in the shard.
    fn locate_byte(layout: Layout, offset: u64) -> (u64, usize, usize) {
        let stripe = offset / MIB;
        let block_end = (stripe * MIB + MIB).min(layout.len);
        let shard_len = (block_end - stripe * MIB).div_ceil(layout.geometry.data() as u64);
        let relative = offset - stripe * MIB;
        (
            stripe,
            (relative / shard_len) as usize,
            (relative % shard_len) as usize,
        )
    }

    #[test]
    fn empty_data_has_no_stripes() {
        let empty = layout(2, 2, 0);
        assert_eq!(
            (empty.stripes(), empty.file_len(), empty.frame_offset(0)),
            (0, 0, 0)
        );
        assert_eq!(
            (empty.block_len(0), empty.shard_len(0), empty.frame_len(0)),
            (0, 0, 0)
        );
        assert_eq!(empty.spans(ByteRange::full(0)).count(), 0);
        assert_eq!(empty.spans(ByteRange::full(10)).count(), 0);
    }

    #[test]
    fn windows_cover_the_file_with_whole_frames() {
        let windows = |len, max_len| Vec::from_iter(layout(2, 2, len).windows(max_len));
        let frame = 32 + (1 << 19);
        assert_eq!(windows(0, 1), []);
        assert_eq!(
            windows(MIB + 1, 1),
            [(0..1, 0, frame), (1..2, frame as u64, 33)]
        );
        assert_eq!(
            windows(3 * MIB + 1, 3 * frame - 1),
            [(0..2, 0, 2 * frame), (2..4, 2 * frame as u64, frame + 33)]
        );
    }

    #[test]
    fn shard_file_lengths_are_stable() {
        // (k, m, object, shard file)
        let table = [
            (1, 0, 1, 33),
            (2, 2, 1, 33),
            (2, 2, MIB, 32 + MIB / 2),
            (2, 2, MIB + 1, 32 + MIB / 2 + 33),
            (3, 2, MIB, 32 + 349_526),
            (3, 2, 2 * MIB, 2 * (32 + 349_526)),
            (12, 4, 5 * MIB + 100, 5 * (32 + 87_382) + 32 + 9),
            (16, 0, 17, 34),
        ];
        for (k, m, len, file) in table {
            assert_eq!(layout(k, m, len).file_len(), file, "{k}+{m} {len}");
        }
    }

    #[test]
    fn huge_lengths_saturate() {
        let huge = layout(1, 0, u64::MAX);
        assert_eq!(huge.file_len(), u64::MAX);
        assert_eq!(huge.frame_len(u64::MAX), 0);
        assert_eq!(huge.frame_offset(u64::MAX), u64::MAX);
        let last: Vec<StripeSpan> = huge
            .spans(ByteRange {
                start: u64::MAX - 1,
                end: u64::MAX,
            })
            .collect();
        assert_eq!(last.len(), 1);
        assert_eq!(last[0].bytes.len(), 1);
    }

    fn layouts() -> impl Strategy<Value = Layout> {
        (1u8..=16, any::<u8>(), 0u64..6 * MIB).prop_map(|(data, parity, len)| {
            let max_parity = (16 - data).min(data + 1);
            let m = if max_parity == 0 {
                0
            } else {
                parity % (max_parity + 1)
            };
            let geometry = Geometry::new(data, m).unwrap_or(Geometry::new(data, 0).unwrap());
            // A third of the lengths lie next to a block's edge.
            let len = if len % 3 == 0 {
                (len / MIB * MIB + len % 5).saturating_sub(2)
            } else {
                len
            };
            Layout::new(geometry, len)
        })
    }

    proptest! {
        #[test]
        fn frames_tile_the_file(layout in layouts()) {
            let mut offset = 0;
            let mut data = 0;
            for stripe in 0..layout.stripes() {
                prop_assert_eq!(layout.frame_offset(stripe), offset);
                prop_assert!(layout.block_len(stripe) > 0);
                prop_assert_eq!(layout.frame_len(stripe), 32 + layout.shard_len(stripe));
                offset += layout.frame_len(stripe) as u64;
                data += layout.block_len(stripe) as u64;
            }
            prop_assert_eq!((offset, data), (layout.file_len(), layout.len));
            prop_assert_eq!(layout.frame_offset(layout.stripes()), layout.file_len());
            prop_assert_eq!(layout.frame_len(layout.stripes()), 0);
        }

        #[test]
        fn spans_cover_exactly_the_range(
            layout in layouts(),
            start in 0u64..7 * MIB,
            len in 0u64..3000,
        ) {
            // Windows around a shard's or a block's edge matter most.
            let start = if start % 2 == 0 { (start / MIB * MIB).saturating_sub(start % 3000) } else { start };
            let range = ByteRange { start, end: start + len };
            let expected: Vec<_> = (range.start..range.end.min(layout.len)).map(|offset| locate_byte(layout, offset)).collect();
            let mut actual = Vec::new();
            for span in layout.spans(range) {
                prop_assert!(!span.bytes.is_empty() && span.bytes.end <= layout.block_len(span.stripe));
                for shard in 0..layout.geometry.data() {
                    let bytes = span.range_in_shard(shard);
                    prop_assert_eq!(!bytes.is_empty(), span.shards().contains(&shard));
                    actual.extend(bytes.map(|offset| (span.stripe, shard, offset)));
                }
            }
            prop_assert_eq!(actual, expected);
        }

        #[test]
        fn whole_objects_are_covered_once(layout in layouts()) {
            let total: u64 = layout.spans(ByteRange::full(u64::MAX)).map(|span| span.bytes.len() as u64).sum();
            prop_assert_eq!(total, layout.len);
            prop_assert_eq!(layout.spans(ByteRange::full(u64::MAX)).count() as u64, layout.stripes());
        }
    }
}
