//! Frames: shards prefixed with a checksum that is keyed with the shard's identity. A valid shard
//! in the wrong position therefore fails verification just like a corrupt one.
//!
//! # Format
//!
//! A frame is a 32-byte checksum followed by the shard. It does not name its [`FrameFormat`]; the
//! record that refers to it does. Integers are little-endian, and IDs are their 16 bytes in display
//! order. The BLAKE3 modes are named as in its specification:
//!
//! ```text
//! part     = deployment id (16) ‖ data id (16) ‖ part number (u32)
//! position = stripe (u64) ‖ shard length (u32) ‖ shard index (u8) ‖ k (u8) ‖ m (u8)
//!
//! Blake3:  part_key = derive_key("sarsen 2026-11-23 shard frames v1", part)
//!          checksum = keyed_hash(keyed_hash(part_key, position), shard)
//!
//! Crc64:   part_key = derive_key("sarsen shard frames v2", part)
//!          crc      = CRC-64/NVME(shard) (u64)
//!          checksum = crc ‖ the first 24 bytes of keyed_hash(part_key, position ‖ crc)
//! ```
//!
//! `cluster-tests/census.py` implements both in Python.
//!
//! The identity is hashed, and is not a seed of the CRC. A CRC is linear, so a difference between
//! two seeds can cancel a difference in the data, and a seed of the right value makes a zeroed frame
//! valid. The plain CRCs also join to that of the whole part ([`CrcChain`](crate::CrcChain)).
//!
//! The keys are not secret: they bind a shard to its position, but do not authenticate the writer.

use crc_fast::{CrcAlgorithm, Digest, crc64_nvme};
use types::{DataId, DeploymentId, Geometry};

/// The length of the checksum that precedes the shard in a frame, in every format.
pub const FRAME_HEADER_LEN: usize = 32;

const POSITION_LEN: usize = 15;

/// How the checksum of a frame is computed. All frames of a part have the same format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrameFormat {
    /// A keyed hash of the shard. Written at format level 9.
    Blake3,
    /// A CRC of the shard, and a keyed hash of that. Written from format level 10.
    Crc64,
}

/// The position of a shard within its part. The checksum also covers the shard's length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameId {
    /// The zero-based stripe index.
    pub stripe: u64,
    /// The shard's index in the stripe: data shards are `0..k`, parity shards `k..k+m`.
    pub shard: u8,
    /// The stripe's erasure code.
    pub geometry: Geometry,
}

impl FrameId {
    fn position(self, shard: &[u8]) -> [u8; POSITION_LEN] {
        // A shard is at most one block long.
        let len = u32::try_from(shard.len()).unwrap_or(u32::MAX);
        let count = |shards: usize| u8::try_from(shards).expect("a set has at most 16 drives");
        let (k, m) = (count(self.geometry.data()), count(self.geometry.parity()));
        concat(&[
            &self.stripe.to_le_bytes(),
            &len.to_le_bytes(),
            &[self.shard, k, m],
        ])
    }
}

/// Computes and verifies the frame checksums of one part of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardKey {
    format: FrameFormat,
    key: [u8; 32],
}

impl ShardKey {
    /// Derives the key for one part. A single-part object uses a fixed part number of the caller's
    /// choice.
    pub fn new(format: FrameFormat, deployment: DeploymentId, data: DataId, part: u32) -> Self {
        let context = match format {
            FrameFormat::Blake3 => "sarsen 2026-11-23 shard frames v1",
            FrameFormat::Crc64 => "sarsen shard frames v2",
        };
        let material: [u8; 36] = concat(&[
            &deployment.to_bytes(),
            &data.to_bytes(),
            &part.to_le_bytes(),
        ]);
        let key = blake3::derive_key(context, &material);
        Self { format, key }
    }

    /// Returns the checksum that precedes `shard` in its frame.
    pub fn checksum(&self, id: FrameId, shard: &[u8]) -> [u8; FRAME_HEADER_LEN] {
        self.checksum_with(id, shard, || crc64_nvme(shard))
    }

    /// Returns the checksum of `shard`, and the CRC-64/NVME of its first `data_len` bytes. No CRC
    /// reads a byte twice.
    pub fn checksum_and_crc(
        &self,
        id: FrameId,
        shard: &[u8],
        data_len: usize,
    ) -> ([u8; FRAME_HEADER_LEN], u64) {
        let (data, rest) = shard.split_at(data_len.min(shard.len()));
        let mut crc = Digest::new(CrcAlgorithm::Crc64Nvme);
        crc.update(data);
        let data_crc = crc.finalize();
        let checksum = self.checksum_with(id, shard, || {
            crc.update(rest);
            crc.finalize()
        });
        (checksum, data_crc)
    }

    /// Returns whether `checksum` is valid for `shard` at position `id`.
    #[must_use]
    pub fn verify(&self, id: FrameId, checksum: &[u8; FRAME_HEADER_LEN], shard: &[u8]) -> bool {
        self.checksum(id, shard) == *checksum
    }

    /// Verifies a frame and returns its shard.
    ///
    /// Returns `None` if the checksum does not match or the shard is not exactly `shard_len` bytes
    /// long.
    pub fn read_frame<'a>(
        &self,
        id: FrameId,
        shard_len: usize,
        frame: &'a [u8],
    ) -> Option<&'a [u8]> {
        let (checksum, shard) = frame.split_first_chunk::<FRAME_HEADER_LEN>()?;
        (shard.len() == shard_len && self.verify(id, checksum, shard)).then_some(shard)
    }

    /// Verifies a frame like [`Self::read_frame`], and returns the checksum that its shard has under
    /// `target`. A CRC is computed only once.
    pub fn checksum_for(
        &self,
        target: &Self,
        id: FrameId,
        shard_len: usize,
        frame: &[u8],
    ) -> Option<[u8; FRAME_HEADER_LEN]> {
        let shard = self.read_frame(id, shard_len, frame)?;
        let crc = || match (self.format, frame.first_chunk()) {
            (FrameFormat::Crc64, Some(crc)) => u64::from_le_bytes(*crc),
            _ => crc64_nvme(shard),
        };
        Some(target.checksum_with(id, shard, crc))
    }

    /// Returns the checksum of `shard`, and calls `crc` if that needs its CRC.
    fn checksum_with(
        &self,
        id: FrameId,
        shard: &[u8],
        crc: impl FnOnce() -> u64,
    ) -> [u8; FRAME_HEADER_LEN] {
        let position = id.position(shard);
        match self.format {
            FrameFormat::Blake3 => {
                let frame_key = blake3::keyed_hash(&self.key, &position);
                blake3::keyed_hash(frame_key.as_bytes(), shard).into()
            }
            FrameFormat::Crc64 => {
                let crc = crc().to_le_bytes();
                let input: [u8; POSITION_LEN + 8] = concat(&[&position, &crc]);
                concat(&[&crc, blake3::keyed_hash(&self.key, &input).as_bytes()])
            }
        }
    }
}

/// Returns the first `LEN` bytes of the concatenated `fields`.
fn concat<const LEN: usize>(fields: &[&[u8]]) -> [u8; LEN] {
    let mut bytes = [0; LEN];
    for (dest, byte) in bytes.iter_mut().zip(fields.iter().copied().flatten()) {
        *dest = *byte;
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMATS: [FrameFormat; 2] = [FrameFormat::Blake3, FrameFormat::Crc64];

    fn geometry(k: u8, m: u8) -> Geometry {
        Geometry::new(k, m).unwrap()
    }

    fn build_frame(key: &ShardKey, shard: &[u8]) -> Vec<u8> {
        [&key.checksum(frame_id(), shard), shard].concat()
    }

    fn key(format: FrameFormat, deployment: u8, data: u8, part: u32) -> ShardKey {
        ShardKey::new(
            format,
            DeploymentId::from_bytes([deployment; 16]),
            DataId::from_bytes([data; 16]),
            part,
        )
    }

    /// Returns the key of one part in each format.
    fn keys() -> [ShardKey; 2] {
        FORMATS.map(|format| key(format, 1, 2, 3))
    }

    fn frame_id() -> FrameId {
        FrameId {
            stripe: 5,
            shard: 1,
            geometry: geometry(2, 2),
        }
    }

    #[test]
    fn rejects_valid_shard_of_another_part_or_format() {
        let shard = [9u8; 100];
        let parts = [(1, 2, 3), (0, 2, 3), (1, 0, 3), (1, 2, 0), (2, 1, 3)];
        let keys = FORMATS.map(|format| parts.map(|(a, b, part)| key(format, a, b, part)));
        for writer in keys.as_flattened() {
            let checksum = writer.checksum(frame_id(), &shard);
            for reader in keys.as_flattened() {
                let is_valid = reader.verify(frame_id(), &checksum, &shard);
                assert_eq!(is_valid, reader == writer);
            }
        }
    }

    #[test]
    fn rejects_valid_shard_at_wrong_position() {
        let shard = [9u8; 100];
        let others = [
            (6, 1, 2, 2),
            (5 << 32, 1, 2, 2),
            (5, 0, 2, 2),
            (1, 5, 2, 2),
            (5, 1, 3, 2),
            (5, 1, 2, 1),
        ];
        for key in keys() {
            let checksum = key.checksum(frame_id(), &shard);
            for (stripe, index, k, m) in others {
                let id = FrameId {
                    stripe,
                    shard: index,
                    geometry: geometry(k, m),
                };
                assert!(!key.verify(id, &checksum, &shard), "{id:?}");
            }
        }
    }

    #[test]
    fn detects_any_flipped_bit() {
        for key in keys() {
            // Long enough for the vector loop of the CRC, and with a tail.
            let shard = [0xc3; 700];
            let frame = build_frame(&key, &shard);
            assert_eq!(key.read_frame(frame_id(), 700, &frame), Some(&shard[..]));
            for bit in 0..frame.len() * 8 {
                let mut flipped = frame.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(key.read_frame(frame_id(), 700, &flipped), None, "bit {bit}");
            }
        }
    }

    #[test]
    fn rejects_overwritten_frames() {
        for key in keys() {
            let frame = build_frame(&key, &[0xc3; 70]);
            for (range, byte) in [(0..102, 0), (0..32, 0), (32..102, 0), (0..102, 0xff)] {
                let mut overwritten = frame.clone();
                overwritten[range].fill(byte);
                assert_eq!(key.read_frame(frame_id(), 70, &overwritten), None);
            }
        }
    }

    #[test]
    fn rejects_changed_shard_with_its_matching_crc() {
        let key = key(FrameFormat::Crc64, 1, 2, 3);
        let mut frame = build_frame(&key, &[0xc3; 70]);
        frame[32..].fill(0x3c);
        frame[..8].copy_from_slice(&crc64_nvme(&[0x3c; 70]).to_le_bytes());
        assert_eq!(key.read_frame(frame_id(), 70, &frame), None);
    }

    #[test]
    fn rejects_truncated_and_extended_frames() {
        for key in keys() {
            let mut frame = build_frame(&key, &[0; 70]);
            frame.push(0);
            assert_eq!(key.read_frame(frame_id(), 70, &frame), None);
            assert_eq!(key.read_frame(frame_id(), 71, &frame), None);
            for cut in 0..102usize {
                for len in [70, cut.saturating_sub(32)] {
                    let shard = key.read_frame(frame_id(), len, &frame[..cut]);
                    assert_eq!(shard, None, "cut to {cut}");
                }
            }
            assert!(key.read_frame(frame_id(), 70, &frame[..102]).is_some());
        }
    }

    #[test]
    fn empty_shard_has_position_dependent_frame() {
        for key in keys() {
            let frame = build_frame(&key, &[]);
            assert_eq!(frame.len(), FRAME_HEADER_LEN);
            assert_eq!(key.read_frame(frame_id(), 0, &frame), Some(&[][..]));
            let other = FrameId {
                stripe: 0,
                ..frame_id()
            };
            assert_eq!(key.read_frame(other, 0, &frame), None);
        }
    }

    #[test]
    fn data_crc_excludes_padding() {
        let shard = b"abcdef\0\0";
        for key in keys() {
            for len in [0, 6, 8] {
                let expected = (key.checksum(frame_id(), shard), crc64_nvme(&shard[..len]));
                assert_eq!(key.checksum_and_crc(frame_id(), shard, len), expected);
            }
        }
    }

    #[test]
    fn only_a_valid_frame_gets_a_checksum_for_another_key() {
        for source in keys() {
            for target in FORMATS.map(|format| key(format, 1, 9, 0)) {
                let mut frame = build_frame(&source, b"abcd");
                let expected = Some(target.checksum(frame_id(), b"abcd"));
                assert_eq!(
                    source.checksum_for(&target, frame_id(), 4, &frame),
                    expected
                );
                frame[35] ^= 1;
                assert_eq!(source.checksum_for(&target, frame_id(), 4, &frame), None);
            }
        }
    }

    #[test]
    fn checksums_match_documented_formats() {
        let [blake3_key, crc_key] = keys();
        let part = [&[1; 16][..], &[2; 16], &3u32.to_le_bytes()].concat();
        let position = [5, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 1, 2, 2];
        let shard = b"123456789";

        let part_key = blake3::derive_key("sarsen 2026-11-23 shard frames v1", &part);
        let frame_key = blake3::keyed_hash(&part_key, &position);
        let hash = blake3::keyed_hash(frame_key.as_bytes(), shard);
        assert_eq!(blake3_key.checksum(frame_id(), shard), *hash.as_bytes());

        let part_key = blake3::derive_key("sarsen shard frames v2", &part);
        let crc = 0xae8b_1486_0a79_9888_u64.to_le_bytes();
        let hash = blake3::keyed_hash(&part_key, &[&position[..], &crc].concat());
        let checksum = [&crc, &hash.as_bytes()[..24]].concat();
        assert_eq!(crc_key.checksum(frame_id(), shard)[..], checksum);
    }
}
