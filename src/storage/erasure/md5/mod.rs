//! MD5 (RFC 1321), as required for S3 ETags and `Content-MD5`.
//!
//! A single stream is a serial dependency chain, but SIMD can hash several streams in about the
//! same time. [`Md5::update_many`] does so.

mod rounds;
#[cfg(target_arch = "x86_64")]
mod x86;

use rounds::{compress, words};

const BLOCK_LEN: usize = 64;

/// The state before the first block (RFC 1321, section 3.3).
const INITIAL: [u32; 4] = [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476];

/// An incremental MD5 hasher.
#[derive(Debug, Clone)]
pub struct Md5 {
    state: [u32; 4],
    /// The incomplete last block. Its first `total_len % 64` bytes are valid.
    buffer: [u8; BLOCK_LEN],
    total_len: u64,
}

/// A stream's state and the complete blocks to compress next.
struct Lane<'a> {
    state: &'a mut [u32; 4],
    blocks: &'a [[u8; BLOCK_LEN]],
}

impl Lane<'_> {
    /// Compresses the first `count` blocks with scalar code.
    fn advance(&mut self, count: usize) {
        for block in &self.blocks[..count] {
            *self.state = compress(*self.state, &words(block));
        }
    }
}

impl Default for Md5 {
    fn default() -> Self {
        Self::new()
    }
}

impl Md5 {
    /// Creates a hasher in the initial state.
    pub fn new() -> Self {
        Self {
            state: INITIAL,
            buffer: [0; BLOCK_LEN],
            total_len: 0,
        }
    }

    /// Appends `bytes`.
    pub fn update(&mut self, bytes: &[u8]) {
        let blocks = self.buffer_partial_blocks(bytes);
        if !blocks.is_empty() {
            let lane = Lane {
                state: &mut self.state,
                blocks,
            };
            Kernel::best().advance(&mut [lane], blocks.len());
        }
    }

    /// Appends each stream's buffers to it, like [`Md5::update`], but processes the streams in
    /// parallel with SIMD.
    ///
    /// This is most efficient with [`Md5::lanes`] streams of similar total length, however their
    /// input is split.
    pub fn update_many<'a, P: AsRef<[u8]> + 'a>(
        streams: impl IntoIterator<Item = (&'a mut Self, &'a [P])>,
    ) {
        append(Kernel::best(), streams);
    }

    /// Returns the number of streams that this CPU can hash in parallel.
    pub fn lanes() -> usize {
        Kernel::best().lanes_max()
    }

    /// Returns the digest of all input.
    pub fn finalize(mut self) -> [u8; 16] {
        // A one bit, zeros to fill all but 8 bytes of a block, and the length in bits.
        let bits = self.total_len.wrapping_mul(8);
        let mut padding = [0u8; 2 * BLOCK_LEN];
        padding[0] = 0x80;
        let zeros_end = (BLOCK_LEN + 56 - 1 - self.buffered_len()) % BLOCK_LEN + 1;
        padding[zeros_end..zeros_end + 8].copy_from_slice(&bits.to_le_bytes());
        self.update(&padding[..zeros_end + 8]);
        let mut hash = [0u8; 16];
        for (bytes, word) in hash.as_chunks_mut::<4>().0.iter_mut().zip(self.state) {
            *bytes = word.to_le_bytes();
        }
        hash
    }

    fn buffered_len(&self) -> usize {
        usize::try_from(self.total_len % 64).expect("below 64")
    }

    /// Fills the buffered block from the start of `bytes` and buffers the incomplete end. Returns
    /// the complete blocks in between, which the caller must compress next.
    fn buffer_partial_blocks<'a>(&mut self, mut bytes: &'a [u8]) -> &'a [[u8; BLOCK_LEN]] {
        let buffered = self.buffered_len();
        self.total_len = self.total_len.wrapping_add(bytes.len() as u64);
        if buffered > 0 {
            let (head, tail) = bytes.split_at(bytes.len().min(BLOCK_LEN - buffered));
            self.buffer[buffered..buffered + head.len()].copy_from_slice(head);
            if buffered + head.len() < BLOCK_LEN {
                return &[];
            }
            self.state = compress(self.state, &words(&self.buffer));
            bytes = tail;
        }
        let (blocks, rest) = bytes.as_chunks::<BLOCK_LEN>();
        self.buffer[..rest.len()].copy_from_slice(rest);
        blocks
    }
}

/// An implementation of the compression function. All produce identical results.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kernel {
    #[cfg(target_arch = "x86_64")]
    X86(x86::SimdLevel),
    Portable,
}

impl Kernel {
    fn best() -> Self {
        #[cfg(target_arch = "x86_64")]
        if let Some(level) = x86::SimdLevel::detect().into_iter().flatten().next() {
            return Self::X86(level);
        }
        Self::Portable
    }

    fn lanes_max(self) -> usize {
        match self {
            #[cfg(target_arch = "x86_64")]
            Self::X86(level) => level.lanes_max(),
            Self::Portable => 1,
        }
    }

    /// Compresses `count` blocks in each of at most [`Kernel::lanes_max`] lanes.
    fn advance(self, lanes: &mut [Lane<'_>], count: usize) {
        match self {
            #[cfg(target_arch = "x86_64")]
            Self::X86(level) => level.advance(lanes, count),
            Self::Portable => lanes.iter_mut().for_each(|lane| lane.advance(count)),
        }
    }
}

/// Updates all streams, using as many lanes at a time as the kernel supports.
fn append<'a, P: AsRef<[u8]> + 'a>(
    kernel: Kernel,
    streams: impl IntoIterator<Item = (&'a mut Md5, &'a [P])>,
) {
    let begin = |(md5, pieces): (_, &'a [P])| (md5, &[][..], pieces.iter());
    let mut streams: Vec<(&mut Md5, &[[u8; BLOCK_LEN]], _)> =
        streams.into_iter().map(begin).collect();
    loop {
        streams.retain_mut(|(md5, blocks, pieces)| {
            while blocks.is_empty()
                && let Some(piece) = pieces.next()
            {
                *blocks = md5.buffer_partial_blocks(piece.as_ref());
            }
            !blocks.is_empty()
        });
        let group = streams.iter().take(kernel.lanes_max());
        let Some(count) = group.map(|(_, blocks, _)| blocks.len()).min() else {
            return;
        };
        let mut lanes = Vec::with_capacity(kernel.lanes_max());
        for (md5, blocks, _) in streams.iter_mut().take(kernel.lanes_max()) {
            let state = &mut md5.state;
            let blocks = blocks.split_off(..count).unwrap_or_default();
            lanes.push(Lane { state, blocks });
        }
        kernel.advance(&mut lanes, count);
    }
}

#[cfg(test)]
mod tests {
    use md5::{Digest, Md5 as Oracle};
    use proptest::prelude::{any, prop, proptest};

    use super::*;

    fn kernels() -> Vec<Kernel> {
        #[cfg(target_arch = "x86_64")]
        let fast = x86::SimdLevel::detect()
            .into_iter()
            .flatten()
            .map(Kernel::X86);
        #[cfg(not(target_arch = "x86_64"))]
        let fast = std::iter::empty();
        fast.chain([Kernel::Portable]).collect()
    }

    fn random_bytes(len: usize, seed: u64) -> Vec<u8> {
        let mut state = seed.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut next = || {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state.to_le_bytes()[2]
        };
        (0..len).map(|_| next()).collect()
    }

    fn oracle(bytes: &[u8]) -> [u8; 16] {
        Oracle::digest(bytes).into()
    }

    fn hash(bytes: &[u8]) -> [u8; 16] {
        let mut md5 = Md5::new();
        md5.update(bytes);
        md5.finalize()
    }

    #[test]
    fn matches_rfc_1321_test_vectors() {
        let table = [
            ("", 0xd41d_8cd9_8f00_b204_e980_0998_ecf8_427e),
            ("a", 0x0cc1_75b9_c0f1_b6a8_31c3_99e2_6977_2661),
            ("abc", 0x9001_5098_3cd2_4fb0_d696_3f7d_28e1_7f72),
            ("message digest", 0xf96b_697d_7cb7_938d_525a_2f31_aaf1_61d0),
            (
                "abcdefghijklmnopqrstuvwxyz",
                0xc3fc_d3d7_6192_e400_7dfb_496c_ca67_e13b_u128,
            ),
        ];
        for (text, expected) in table {
            assert_eq!(hash(text.as_bytes()), expected.to_be_bytes(), "{text}");
        }
    }

    #[test]
    fn matches_reference_around_block_boundaries() {
        for len in 0..260 {
            let bytes = random_bytes(len, 3);
            assert_eq!(hash(&bytes), oracle(&bytes), "{len}");
        }
    }

    #[test]
    fn matches_reference_for_all_lane_counts_and_kernels() {
        for kernel in kernels() {
            for count in 0..=35u64 {
                let inputs: Vec<Vec<u8>> =
                    (0..count).map(|seed| random_bytes(64 * 7, seed)).collect();
                let mut streams: Vec<Md5> = inputs.iter().map(|_| Md5::new()).collect();
                append(kernel, streams.iter_mut().zip(inputs.chunks(1)));
                for (stream, input) in streams.into_iter().zip(&inputs) {
                    assert_eq!(stream.finalize(), oracle(input), "{kernel:?} {count}");
                }
            }
        }
    }

    proptest! {
        #[test]
        fn matches_reference_for_unevenly_split_input(
            inputs in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..900), 1..24),
            cut in 1usize..400,
        ) {
            for kernel in kernels() {
                let mut streams: Vec<Md5> = inputs.iter().map(|_| Md5::new()).collect();
                let cuts = inputs.iter().zip(cut..);
                let pieces: Vec<Vec<&[u8]>> = cuts.map(|(input, cut)| input.chunks(cut).collect()).collect();
                append(kernel, streams.iter_mut().zip(pieces.iter().map(|all| &all[..all.len() / 2])));
                append(kernel, streams.iter_mut().zip(pieces.iter().map(|all| &all[all.len() / 2..])));
                for (stream, input) in streams.into_iter().zip(&inputs) {
                    assert_eq!(stream.finalize(), oracle(input), "{kernel:?}");
                }
            }
        }
    }
}
