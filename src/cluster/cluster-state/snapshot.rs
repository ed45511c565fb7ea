//! Encoding of snapshots: JSON, compressed with gzip if it is large.
//!
//! `"level" ‖ level (1 byte)` comes first, so that a release can recognise a newer snapshot without
//! knowing its encoding.

use std::io::{self, Read, Write};

use bytes::Bytes;
use drive::{FormatLevel, TooNew, TooOld};
use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::format_level::SUPPORTED_LEVEL;
use crate::raft::{Snapshot, SnapshotMeta};
use crate::secret_history::SecretVersion;
use crate::secret_rotation::SecretState;
use crate::view::StateImage;

/// JSON up to this many bytes is neither compressed nor processed on a separate thread.
const SMALL_LEN_MAX: usize = 1 << 20;
const LEVEL_MAGIC: &[u8] = b"level";
const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];
/// The fastest level that still shrinks random text, such as keys.
const GZIP_LEVEL: u32 = 2;

/// Runs `work`, which processes about `len` bytes of JSON, without blocking the async runtime.
pub(crate) async fn offload<T: Send + 'static>(
    len: usize,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    if len <= SMALL_LEN_MAX {
        return work();
    }
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(Error::snapshot)?
}

/// Buffers JSON, and compresses it as it goes once it exceeds [`SMALL_LEN_MAX`].
#[derive(Default)]
struct Encoder {
    buffer: Vec<u8>,
    gzip: Option<GzEncoder<Vec<u8>>>,
}

impl Write for Encoder {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() > SMALL_LEN_MAX {
            let new = || GzEncoder::new(Vec::new(), Compression::new(GZIP_LEVEL));
            self.gzip.get_or_insert_with(new).write_all(&self.buffer)?;
            self.buffer.clear();
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Serialises an image or a state that is at format level `level`.
pub(crate) fn encode(value: &impl Serialize, level: FormatLevel) -> Result<Vec<u8>, Error> {
    Ok([LEVEL_MAGIC, &[level.0], &encode_body(value)?].concat())
}

/// Splits the output of [`encode`] into its level and its body.
fn split_level(encoded: &[u8]) -> Option<(FormatLevel, &[u8])> {
    let (level, body) = encoded.strip_prefix(LEVEL_MAGIC)?.split_first()?;
    Some((FormatLevel(*level), body))
}

/// Fails if the image in an [`EncodedSnapshot::record`] is too new.
pub(crate) fn check_snapshot_record(record: &[u8]) -> Result<(), TooNew> {
    let image = record.splitn(2, |byte| *byte == b'\n').nth(1);
    image
        .and_then(split_level)
        .map_or(Ok(()), |(level, _)| TooNew::check(level, SUPPORTED_LEVEL))
}

fn encode_body(value: &impl Serialize) -> Result<Vec<u8>, Error> {
    let mut encoder = Encoder::default();
    serde_json::to_writer(&mut encoder, value).map_err(Error::snapshot)?;
    let Some(mut gzip) = encoder.gzip else {
        return Ok(encoder.buffer);
    };
    gzip.write_all(&encoder.buffer).map_err(Error::snapshot)?;
    gzip.finish().map_err(Error::snapshot)
}

/// Reverses [`encode`].
pub(crate) fn decode<T: DeserializeOwned>(encoded: &[u8]) -> Result<T, Error> {
    let (level, encoded) = split_level(encoded)
        .filter(|(level, _)| *level >= FormatLevel::BASELINE)
        .ok_or_else(|| Error::snapshot(TooOld))?;
    TooNew::check(level, SUPPORTED_LEVEL)?;
    if !encoded.starts_with(GZIP_MAGIC) {
        return serde_json::from_slice(encoded).map_err(Error::snapshot);
    }
    let mut json = Vec::new();
    let read = GzDecoder::new(encoded).read_to_end(&mut json);
    read.map_err(Error::snapshot)?;
    serde_json::from_slice(&json).map_err(Error::snapshot)
}

/// Returns the secret that a node needs before it may store an encoded [`StateImage`]. An image
/// that cannot be decoded needs none, because its installation fails.
pub(crate) fn required_secret(encoded: &[u8]) -> SecretVersion {
    #[derive(Deserialize)]
    struct PartialImage {
        state: PartialState,
    }
    #[derive(Deserialize)]
    struct PartialState {
        #[serde(default)]
        secret: SecretState,
    }
    let image = decode::<PartialImage>(encoded);
    image.map_or_else(|_| SecretVersion::default(), |it| it.state.secret.version)
}

/// Returns the uncompressed length of the output of [`encode`] (RFC 1952, 2.3.1: `ISIZE`).
pub(crate) fn json_len(encoded: &[u8]) -> usize {
    let (_, encoded) = split_level(encoded).unwrap_or_default();
    match encoded.last_chunk() {
        Some(len) if encoded.starts_with(GZIP_MAGIC) => u32::from_le_bytes(*len) as usize,
        _ => encoded.len(),
    }
}

/// An encoded snapshot. Clones share their bytes.
#[derive(Clone)]
pub(crate) struct EncodedSnapshot {
    pub(crate) meta: SnapshotMeta,
    /// What the drives store: `meta` as one line of JSON, followed by `image`.
    pub(crate) record: Bytes,
    /// The encoded [`StateImage`].
    pub(crate) image: Bytes,
    /// The [`checksum`] of `image`. Two nodes may encode one state differently, and a receiver must
    /// not mix their bytes.
    pub(crate) checksum: String,
}

impl EncodedSnapshot {
    pub(crate) fn new(meta: SnapshotMeta, image: &[u8]) -> Result<Self, Error> {
        let line = serde_json::to_vec(&meta).map_err(Error::snapshot)?;
        let record = Bytes::from([&line[..], b"\n", image].concat());
        Ok(Self {
            meta,
            checksum: checksum(image),
            image: record.slice(line.len() + 1..),
            record,
        })
    }

    pub(crate) fn build(image: &StateImage) -> Result<Self, Error> {
        let encoded = encode(image, image.state.format_level)?;
        let meta = SnapshotMeta {
            last_log_id: image.last,
            last_membership: image.membership.clone(),
        };
        Self::new(meta, &encoded)
    }

    pub(crate) fn read(record: Bytes) -> Result<Self, Error> {
        let Some(end) = record.iter().position(|byte| *byte == b'\n') else {
            return Err(Error::snapshot("the record has no metadata line"));
        };
        Ok(Self {
            meta: serde_json::from_slice(&record[..end]).map_err(Error::snapshot)?,
            checksum: checksum(&record[end + 1..]),
            image: record.slice(end + 1..),
            record,
        })
    }

    pub(crate) fn into_snapshot(self) -> Snapshot {
        Snapshot {
            meta: self.meta.clone(),
            snapshot: self,
        }
    }
}

fn checksum(image: &[u8]) -> String {
    blake3::hash(image).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_round_trips() {
        let stored = EncodedSnapshot::new(SnapshotMeta::default(), b"{\"a\":\n1}").unwrap();
        let read = EncodedSnapshot::read(stored.record).unwrap();
        assert_eq!((read.meta, read.image), (stored.meta, stored.image));
    }

    #[test]
    fn image_below_the_baseline_is_refused() {
        for image in [&b"1"[..], b"level\x071"] {
            let error = decode::<u8>(image).unwrap_err();
            assert!(error.to_string().contains("`sarsen migrate`"), "{error}");
        }
    }

    #[test]
    fn only_large_values_are_compressed_and_all_decode() {
        for len in [2, SMALL_LEN_MAX, SMALL_LEN_MAX + 1, 2 * SMALL_LEN_MAX + 9] {
            let text = "x".repeat(len - 2);
            let leveled = encode(&text, SUPPORTED_LEVEL).unwrap();
            assert_eq!(json_len(&leveled), len);
            assert!(decode::<String>(&leveled).unwrap() == text);
            let encoded = encode(&text, FormatLevel::BASELINE).unwrap();
            assert_eq!(encoded.len() < len, len > SMALL_LEN_MAX);
            assert_eq!(json_len(&encoded), len);
            assert!(decode::<String>(&encoded).unwrap() == text);
            assert!(decode::<String>(&encoded[..encoded.len() - 1]).is_err());
        }
    }
}
