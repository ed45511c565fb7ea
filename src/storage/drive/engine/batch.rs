//! The encoding of log batches. A batch becomes durable atomically, with one write and one sync.

use crc_fast::{CrcAlgorithm, Digest};
use types::DriveId;

use super::bytes::{FieldReader, len32};

/// Length of a batch header in bytes.
pub(super) const HEADER_LEN: usize = 256;
/// Batches are aligned and padded to this many bytes, so that a block with acknowledged data is
/// never rewritten by a later batch.
pub(super) const ALIGN: usize = 4096;
/// Number of peer log positions in a header: one per drive of the largest erasure set.
pub(super) const MAX_PEERS: usize = types::Geometry::DRIVES_MAX;

const MAGIC: [u8; 8] = *b"sarsenb1";
const CRC_OFFSET: usize = HEADER_LEN - 8;

/// A decoded batch header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    /// The drive that wrote the batch.
    pub(super) drive: DriveId,
    /// The nonce of the containing segment.
    pub(super) nonce: u64,
    /// The log position. It increases with each batch, usually by one.
    pub(super) number: u64,
    /// Total length in bytes, including padding.
    pub(super) len: u32,
    /// How many bytes of entries follow the header.
    pub(super) body_len: u32,
    /// The checksum of the previous batch.
    pub(super) prev_crc: u64,
    /// The highest positions that the set's other drives have acknowledged.
    pub(super) peers: [u64; MAX_PEERS],
}

/// Pads a batch, fills in its header and returns its checksum. `buffer` must hold [`HEADER_LEN`]
/// reserved bytes followed by the entries.
pub(super) fn finalize(
    buffer: &mut Vec<u8>,
    drive: DriveId,
    nonce: u64,
    number: u64,
    prev_crc: u64,
    peers: &[u64; MAX_PEERS],
) -> u64 {
    let body_len = buffer.len() - HEADER_LEN;
    buffer.resize(buffer.len().next_multiple_of(ALIGN), 0);
    let mut header = Vec::with_capacity(HEADER_LEN);
    header.extend_from_slice(&MAGIC);
    header.extend_from_slice(&drive.to_bytes());
    for number in [nonce, number, prev_crc] {
        header.extend_from_slice(&number.to_le_bytes());
    }
    header.extend_from_slice(&len32(buffer.len()).to_le_bytes());
    header.extend_from_slice(&len32(body_len).to_le_bytes());
    for position in peers {
        header.extend_from_slice(&position.to_le_bytes());
    }
    header.resize(CRC_OFFSET, 0);
    if let Some(header_bytes) = buffer.get_mut(..CRC_OFFSET) {
        header_bytes.copy_from_slice(&header);
    }
    let crc = checksum(buffer);
    if let Some(crc_field) = buffer.get_mut(CRC_OFFSET..HEADER_LEN) {
        crc_field.copy_from_slice(&crc.to_le_bytes());
    }
    crc
}

/// Computes the CRC-64/NVME of a batch, excluding the checksum field.
pub(super) fn checksum(batch: &[u8]) -> u64 {
    let mut digest = Digest::new(CrcAlgorithm::Crc64Nvme);
    digest.update(batch.get(..CRC_OFFSET).unwrap_or_default());
    digest.update(batch.get(HEADER_LEN..).unwrap_or_default());
    digest.finalize()
}

/// A batch whose checksum has been verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Batch<'b> {
    /// The decoded header.
    pub(super) header: Header,
    /// The checksum, which the next batch repeats as `prev_crc`.
    pub(super) crc: u64,
    /// The encoded entries.
    pub(super) body: &'b [u8],
}

/// Parses the header and stored checksum at the start of `bytes`, without verifying them.
pub(super) fn peek_header(bytes: &[u8]) -> Option<(Header, u64)> {
    let mut fields = FieldReader(bytes.get(..HEADER_LEN)?);
    if fields.array()? != MAGIC {
        return None;
    }
    let drive = DriveId::from_bytes(fields.array()?);
    let nonce = fields.u64()?;
    let number = fields.u64()?;
    let prev_crc = fields.u64()?;
    let len = fields.u32()?;
    let body_len = fields.u32()?;
    let mut peers = [0; MAX_PEERS];
    for position in &mut peers {
        *position = fields.u64()?;
    }
    fields.expect_zeros(CRC_OFFSET - 56 - 8 * MAX_PEERS)?;
    let crc = fields.u64()?;
    let header = Header {
        drive,
        nonce,
        number,
        len,
        body_len,
        prev_crc,
        peers,
    };
    let unpadded_len = usize::try_from(body_len).ok()?.checked_add(HEADER_LEN)?;
    (unpadded_len.next_multiple_of(ALIGN) == usize::try_from(len).ok()?).then_some((header, crc))
}

/// Decodes and verifies the batch at the start of `bytes`. Returns `None` if it is missing or
/// damaged.
pub(super) fn decode(bytes: &[u8]) -> Option<Batch<'_>> {
    let (header, crc) = peek_header(bytes)?;
    let padded = bytes.get(..usize::try_from(header.len).ok()?)?;
    let body = padded.get(HEADER_LEN..HEADER_LEN + usize::try_from(header.body_len).ok()?)?;
    (checksum(padded) == crc).then_some(Batch { header, crc, body })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_detects_any_corrupt_byte() {
        let drive = DriveId::from_bytes([3; 16]);
        let mut buffer = vec![0xee; HEADER_LEN];
        buffer.extend_from_slice(&[5; 5000]);
        let peers = std::array::from_fn(|drive_index| drive_index as u64 * 10);
        let crc = finalize(&mut buffer, drive, 77, 12, 34, &peers);
        assert_eq!(buffer.len(), 2 * ALIGN);
        let batch = decode(&buffer).unwrap();
        assert_eq!((batch.crc, batch.body), (crc, &[5; 5000][..]));
        let header = batch.header;
        assert_eq!(
            (header.drive, header.nonce, header.number, header.prev_crc),
            (drive, 77, 12, 34)
        );
        assert_eq!(header.peers, peers);
        for pos in 0..buffer.len() {
            let mut bad = buffer.clone();
            bad[pos] ^= 1 << (pos % 8);
            assert_eq!(decode(&bad), None, "byte {pos}");
        }
        for cut in [0, 7, HEADER_LEN, ALIGN, 2 * ALIGN - 1] {
            assert_eq!(decode(&buffer[..cut]), None);
        }
    }
}
