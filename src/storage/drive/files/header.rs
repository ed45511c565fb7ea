//! The 4,096-byte header of a shard file, which records its identity and length.

use types::{DataId, DeploymentId, DriveId};

use crate::api::{Error, Identity};

/// Length of the header. It is one block, so that the frames start aligned.
pub(super) const HEADER_LEN: usize = 4096;

const MAGIC: [u8; 8] = *b"SARSENSH";
const FORMAT: u16 = 1;
const HASH_CONTEXT: &str = "sarsen shard file header v1";
const HASH_OFFSET: usize = HEADER_LEN - blake3::OUT_LEN;
const KEY_OFFSET: usize = 68;
const MAX_KEY_LEN: usize = HASH_OFFSET - KEY_OFFSET;

/// A decoded shard file header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ShardHeader {
    /// With `drive`, identifies the writer, so that a file copied from another drive is rejected.
    pub(super) deployment: DeploymentId,
    pub(super) drive: DriveId,
    /// The data ID, which must match the file name.
    pub(super) data_id: DataId,
    /// The encrypted key of the record that refers, or will refer, to the file.
    pub(super) record_key: Vec<u8>,
    /// Bytes of frames after the header; the file ends there.
    pub(super) frames_len: u64,
}

impl ShardHeader {
    /// Creates the header for a file on the drive `identity`.
    pub(super) fn new(
        identity: &Identity,
        data_id: DataId,
        record_key: Vec<u8>,
        frames_len: u64,
    ) -> Self {
        Self {
            deployment: identity.deployment,
            drive: identity.drive,
            data_id,
            record_key,
            frames_len,
        }
    }

    /// Encodes the header as specified in `FORMAT-files.md`. Returns `None` if the record key does
    /// not fit, which cannot happen for a valid object key.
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
        bytes.extend_from_slice(&self.data_id.to_bytes());
        bytes.extend_from_slice(&self.frames_len.to_be_bytes());
        bytes.extend_from_slice(record_key);
        bytes.resize(HASH_OFFSET, 0);
        let hash = hash(&bytes);
        bytes.extend_from_slice(hash.as_bytes());
        bytes.try_into().ok()
    }

    /// Decodes a header. Fails with [`Error::Corrupt`] if it is damaged or has an unknown format.
    pub(super) fn decode(block: &[u8]) -> Result<Self, Error> {
        const TRUNCATED: Error = Error::Corrupt("shard file is shorter than its header");
        const DAMAGED: Error = Error::Corrupt("shard file header is damaged");
        let (body, stored_hash) = block.split_at_checked(HASH_OFFSET).ok_or(TRUNCATED)?;
        let stored_hash: [u8; blake3::OUT_LEN] = stored_hash.try_into().map_err(|_| TRUNCATED)?;
        if hash(body) != stored_hash {
            return Err(DAMAGED);
        }
        let mut fields = FieldReader(body);
        if fields.take()? != MAGIC {
            return Err(Error::Corrupt("shard file has the wrong magic number"));
        }
        if u16::from_be_bytes(fields.take()?) != FORMAT {
            return Err(Error::Corrupt(
                "shard file has an unsupported format version",
            ));
        }
        let key_len = usize::from(u16::from_be_bytes(fields.take()?));
        let deployment = DeploymentId::from_bytes(fields.take()?);
        let drive = DriveId::from_bytes(fields.take()?);
        let data_id = DataId::from_bytes(fields.take()?);
        let frames_len = u64::from_be_bytes(fields.take()?);
        let record_key = fields.0.get(..key_len).ok_or(DAMAGED)?.to_vec();
        Ok(Self {
            deployment,
            drive,
            data_id,
            record_key,
            frames_len,
        })
    }
}

/// Consumes fixed-length fields from a slice.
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
            let stored_hash = hash(&block[..HASH_OFFSET]);
            block[HASH_OFFSET..].copy_from_slice(stored_hash.as_bytes());
            ShardHeader::decode(&block).unwrap_err()
        };
        assert_eq!(
            decode_modified(0, b'X'),
            Error::Corrupt("shard file has the wrong magic number")
        );
        assert!(
            matches!(decode_modified(9, 2), Error::Corrupt(reason) if reason.contains("format"))
        );
        assert_eq!(
            decode_modified(10, 0xff),
            Error::Corrupt("shard file header is damaged")
        );
    }
}
