//! The first 4,096 bytes of a shard file: whose it is, and how long.

use types::{DataId, DeploymentId, DriveId};

use crate::api::{Error, Identity};

/// Bytes of the header; the frames follow. One block, so that frames stay aligned with the file.
pub(super) const HEADER_LEN: usize = 4096;

const MAGIC: [u8; 8] = *b"SARSENSH";
const FORMAT: u16 = 1;
const HASH_CONTEXT: &str = "sarsen shard file header v1";
const HASH_OFFSET: usize = HEADER_LEN - blake3::OUT_LEN;
const KEY_OFFSET: usize = 68;
const MAX_KEY_LEN: usize = HASH_OFFSET - KEY_OFFSET;

/// What a shard file says of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ShardHeader {
    /// The deployment and the drive that wrote it: a copied file is not this drive's.
    pub(super) deployment: DeploymentId,
    pub(super) drive: DriveId,
    /// Whose bytes.
    pub(super) data: DataId,
    /// The register whose row refers to it, or will: hidden.
    pub(super) record_key: Vec<u8>,
    /// Bytes of frames after the header; the file ends there.
    pub(super) frames_len: u64,
}

impl ShardHeader {
    /// The header of a file that `identity` writes.
    pub(super) fn new(
        identity: &Identity,
        data: DataId,
        record_key: Vec<u8>,
        frames_len: u64,
    ) -> Self {
        Self {
            deployment: identity.deployment,
            drive: identity.drive,
            data,
            record_key,
            frames_len,
        }
    }

    /// The block: magic, format (2), register length (2), deployment, drive, data id (16 each),
    /// frames' length (8), register, zeros, hash of all before it (32). Big endian. `None` if the
    /// register is too long to fit, which no legal key makes it.
    pub(super) fn encode(&self) -> Option<[u8; HEADER_LEN]> {
        let record_key = &self.record_key;
        if record_key.len() > MAX_KEY_LEN {
            return None;
        }
        let mut bytes = Vec::with_capacity(HEADER_LEN);
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&FORMAT.to_be_bytes());
        bytes.extend_from_slice(&u16::try_from(record_key.len()).ok()?.to_be_bytes());
        bytes.extend_from_slice(&self.deployment.to_bytes());
        bytes.extend_from_slice(&self.drive.to_bytes());
        bytes.extend_from_slice(&self.data.to_bytes());
        bytes.extend_from_slice(&self.frames_len.to_be_bytes());
        bytes.extend_from_slice(record_key);
        bytes.resize(HASH_OFFSET, 0);
        let hash = hash(&bytes);
        bytes.extend_from_slice(hash.as_bytes());
        bytes.try_into().ok()
    }

    /// Reads a block; anything but what [`Header::encode`] made is [`Error::Corrupt`].
    pub(super) fn decode(block: &[u8]) -> Result<Self, Error> {
        const TRUNCATED: Error = Error::Corrupt("shard file is shorter than its header");
        const DAMAGED: Error = Error::Corrupt("shard file header is damaged");
        let (body, sum) = block.split_at_checked(HASH_OFFSET).ok_or(TRUNCATED)?;
        let sum: [u8; blake3::OUT_LEN] = sum.try_into().map_err(|_| TRUNCATED)?;
        if hash(body) != sum {
            return Err(DAMAGED);
        }
        let mut fields = FieldReader(body);
        if fields.take()? != MAGIC {
            return Err(Error::Corrupt("not a shard file"));
        }
        if u16::from_be_bytes(fields.take()?) != FORMAT {
            return Err(Error::Corrupt(
                "shard file is of a format that this version does not know",
            ));
        }
        let key_len = usize::from(u16::from_be_bytes(fields.take()?));
        let deployment = DeploymentId::from_bytes(fields.take()?);
        let drive = DriveId::from_bytes(fields.take()?);
        let data = DataId::from_bytes(fields.take()?);
        let frames_len = u64::from_be_bytes(fields.take()?);
        let record_key = fields.0.get(..key_len).ok_or(DAMAGED)?.to_vec();
        Ok(Self {
            deployment,
            drive,
            data,
            record_key,
            frames_len,
        })
    }
}

/// What is left to read.
struct FieldReader<'a>(&'a [u8]);

impl FieldReader<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let (field, rest) = self
            .0
            .split_first_chunk()
            .ok_or(Error::Corrupt("shard file header is damaged"))?;
        self.0 = rest;
        Ok(*field)
    }
}

fn hash(body: &[u8]) -> blake3::Hash {
    blake3::Hasher::new_derive_key(HASH_CONTEXT)
        .update(body)
        .finalize()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::identity::tests::sample;

    fn header(key: &str) -> ShardHeader {
        let record_key = key.as_bytes().to_vec();
        ShardHeader::new(
            &sample().identity,
            DataId::from_bytes([3; 16]),
            record_key,
            12_345,
        )
    }

    #[test]
    fn round_trips_with_shortest_and_longest_key() {
        for key in ["a", &"k".repeat(1024)] {
            let header = header(key);
            assert_eq!(ShardHeader::decode(&header.encode().unwrap()), Ok(header));
        }
    }

    #[test]
    fn rejects_corrupt_or_truncated_header() {
        let encoded = header("a/b").encode().unwrap();
        for pos in 0..encoded.len() {
            let mut flipped = encoded;
            flipped[pos] ^= 1 << (pos % 8);
            assert!(
                matches!(ShardHeader::decode(&flipped), Err(Error::Corrupt(_))),
                "byte {pos}"
            );
            assert!(
                matches!(ShardHeader::decode(&encoded[..pos]), Err(Error::Corrupt(_))),
                "cut at {pos}"
            );
        }
    }

    #[test]
    fn rejects_invalid_fields_despite_valid_hash() {
        let decode_modified = |pos: usize, byte: u8| {
            let mut block = header("a").encode().unwrap();
            block[pos] = byte;
            let sum = hash(&block[..HASH_OFFSET]);
            block[HASH_OFFSET..].copy_from_slice(sum.as_bytes());
            ShardHeader::decode(&block).unwrap_err()
        };
        assert_eq!(decode_modified(0, b'X'), Error::Corrupt("not a shard file"));
        assert!(
            matches!(decode_modified(9, 2), Error::Corrupt(reason) if reason.contains("format"))
        );
        assert_eq!(
            decode_modified(10, 0xff),
            Error::Corrupt("shard file header is damaged")
        );
    }
}
