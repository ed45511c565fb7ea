//! Deterministic pseudo-random object bodies, derived from the key and served without copying.

use bytes::Bytes;

/// Pool size in bytes. It is slightly over 1 MiB so that the erasure blocks of a large object
/// differ, which exposes a misplaced block.
const POOL_LEN: usize = (1 << 20) + 4093;
/// Maximum size of a returned chunk.
const MAX_CHUNK_LEN: usize = 256 * 1024;
/// Distance in bytes between the eight-byte samples of a sampled comparison.
const SAMPLE_STRIDE: usize = 256;

/// How closely a body that was read is compared with what was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum VerifyMode {
    /// Only the length.
    Length,
    /// Eight bytes in every 256.
    Sample,
    /// Every byte.
    Full,
}

/// Generates object bodies. Each is a window on a shared pool of random bytes, which starts at an
/// offset derived from the key and wraps around.
#[derive(Debug, Clone)]
pub struct Bodies {
    pool: Bytes,
}

impl Default for Bodies {
    fn default() -> Self {
        Self::new()
    }
}

impl Bodies {
    /// Creates the pool. It is identical in every process, so one can write and another verify.
    pub fn new() -> Self {
        let mut state = 0x5a72_5e6e_0000_0001_u64;
        let mut pool = Vec::with_capacity(POOL_LEN + 8);
        while pool.len() < POOL_LEN {
            pool.extend_from_slice(&splitmix(&mut state).to_le_bytes());
        }
        pool.truncate(POOL_LEN);
        Self { pool: pool.into() }
    }

    /// Returns the pool offset at which the body of `key` starts.
    pub fn seed(&self, key: &str) -> u64 {
        // FNV-1a, then one round of mixing so that neighbouring keys lie far apart.
        let mut hash = key.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        splitmix(&mut hash) % POOL_LEN as u64
    }

    /// Returns up to `limit` bytes of a body, starting at `offset`. Empty only if `limit` is 0.
    pub fn chunk(&self, seed: u64, offset: u64, limit: u64) -> Bytes {
        let from = ((seed + offset) % POOL_LEN as u64) as usize;
        let length = (POOL_LEN - from).min(MAX_CHUNK_LEN) as u64;
        self.pool.slice(from..from + length.min(limit) as usize)
    }

    /// Returns whether `bytes` match the body with this seed at `offset`.
    pub fn matches(&self, seed: u64, offset: u64, bytes: &[u8], check: VerifyMode) -> bool {
        let mut rest = bytes;
        let mut position = offset;
        while !rest.is_empty() {
            let expected = self.chunk(seed, position, rest.len() as u64);
            let (head, tail) = rest.split_at(expected.len());
            let same = match check {
                VerifyMode::Length => true,
                VerifyMode::Full => head == expected,
                VerifyMode::Sample => samples_match(head, &expected),
            };
            if !same {
                return false;
            }
            position += expected.len() as u64;
            rest = tail;
        }
        true
    }
}

/// Compares the first eight bytes of every [`SAMPLE_STRIDE`] bytes, and the last eight.
fn samples_match(left: &[u8], right: &[u8]) -> bool {
    let starts = left.chunks(SAMPLE_STRIDE).zip(right.chunks(SAMPLE_STRIDE));
    starts
        .into_iter()
        .all(|(a, b)| a.iter().take(8).eq(b.iter().take(8)))
        && left.iter().rev().take(8).eq(right.iter().rev().take(8))
}

/// Returns the next value of Vigna's SplitMix64 generator.
pub fn splitmix(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut z = *state;
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::{Bodies, VerifyMode};

    fn full_body(bodies: &Bodies, seed: u64, size: u64) -> Vec<u8> {
        let mut out = Vec::new();
        while (out.len() as u64) < size {
            let position = out.len() as u64;
            out.extend_from_slice(&bodies.chunk(seed, position, size - position));
        }
        out
    }

    #[test]
    fn full_check_detects_bit_flip_and_sampling_detects_shift() {
        let bodies = Bodies::new();
        let seed = bodies.seed("some/key");
        let mut body = full_body(&bodies, seed, 3 << 20);
        assert!(bodies.matches(seed, 0, &body, VerifyMode::Full));
        assert!(bodies.matches(seed, 0, &body, VerifyMode::Sample));
        assert!(!bodies.matches(seed, 1, &body, VerifyMode::Sample));
        assert!(!bodies.matches(bodies.seed("other"), 0, &body, VerifyMode::Sample));
        body[2_000_123] ^= 1;
        assert!(!bodies.matches(seed, 0, &body, VerifyMode::Full));
        assert!(bodies.matches(seed, 0, &body, VerifyMode::Length));
    }

    #[test]
    fn blocks_of_one_body_differ() {
        let bodies = Bodies::new();
        let body = full_body(&bodies, 7, 4 << 20);
        let blocks: Vec<_> = body.chunks(1 << 20).collect();
        assert_ne!(blocks[0], blocks[1]);
        assert_ne!(blocks[1], blocks[2]);
    }
}
