//! Reads a range of a version: from storage, through decryption and decompression.

use std::ops::Range;
use std::sync::Arc;

use futures_util::{StreamExt, stream};

use crate::compression::{self, SeekPoint};
use crate::encryption::{self, Key, PACKAGE_LEN, PAYLOAD_LEN};
use crate::error::Error;
use crate::files::{DriveError, DriveFiles};
use crate::shards::{Shards, read_range};
use crate::stream::{ByteStream, damaged, slice};

/// How much of a plain file one request reads, in bytes.
const FILE_READ_LEN: u64 = 1 << 20;

/// Where and how the data of a version is stored.
#[derive(Debug)]
pub(crate) struct Content {
    pub(crate) storage: Storage,
    pub(crate) parts: Vec<StoredPart>,
    pub(crate) is_compressed: bool,
}

#[derive(Debug)]
pub(crate) enum Storage {
    Shards(Arc<Shards>),
    /// The parts follow each other in the file at this path.
    File(Arc<dyn DriveFiles>, String),
}

#[derive(Debug, Default)]
pub(crate) struct StoredPart {
    pub(crate) number: u32,
    /// The size that the client sent.
    pub(crate) size: u64,
    /// The size after compression and encryption, without parity.
    pub(crate) stored_size: u64,
    /// The S2 index, if there is one.
    pub(crate) index: Vec<u8>,
    pub(crate) key: Option<Key>,
}

impl Content {
    /// Streams `range`, which must lie within the version.
    pub(crate) fn read(self: Arc<Self>, range: Range<u64>) -> ByteStream {
        let (mut start, mut stored_start, mut reads) = (0, 0, Vec::new());
        for (index, part) in self.parts.iter().enumerate() {
            let within = |offset: u64| offset.saturating_sub(start).min(part.size);
            let range = within(range.start)..within(range.end);
            if !range.is_empty() {
                reads.push((index, stored_start, range));
            }
            start += part.size;
            stored_start += part.stored_size;
        }
        let parts = stream::iter(reads)
            .flat_map(move |(index, base, range)| self.read_part(&self.parts[index], base, range));
        // Nothing may follow an error, or a careless caller would get data with a gap.
        let until_error = parts.scan(false, |failed, piece| {
            std::future::ready((!std::mem::replace(failed, piece.is_err())).then_some(piece))
        });
        until_error.boxed()
    }

    /// Streams `range` of a part, before which `base` bytes of other parts are stored.
    fn read_part(&self, part: &StoredPart, base: u64, range: Range<u64>) -> ByteStream {
        if !self.is_compressed {
            return self.read_decrypted(part, base, range);
        }
        let end = match part.key {
            Some(_) => encryption::plain_len(part.stored_size).unwrap_or_default(),
            None => part.stored_size,
        };
        let point = compression::seek(&part.index, part.size, range.start);
        let SeekPoint { plain, compressed } = point
            .filter(|point| point.compressed < end)
            .unwrap_or_default();
        let chunks = self.read_decrypted(part, base, compressed..end);
        slice(
            compression::decompress(chunks),
            range.start - plain..range.end - plain,
        )
    }

    fn read_decrypted(&self, part: &StoredPart, base: u64, range: Range<u64>) -> ByteStream {
        let Some(key) = part.key.clone() else {
            return self.read_stored(part, base, range);
        };
        let first = range.start / PAYLOAD_LEN;
        let end = part
            .stored_size
            .min(range.end.div_ceil(PAYLOAD_LEN) * PACKAGE_LEN);
        let packages = self.read_stored(part, base, first * PACKAGE_LEN..end);
        let skipped = first * PAYLOAD_LEN;
        slice(
            key.decrypt(packages, first),
            range.start - skipped..range.end - skipped,
        )
    }

    fn read_stored(&self, part: &StoredPart, base: u64, range: Range<u64>) -> ByteStream {
        let (drive, path) = match &self.storage {
            Storage::Shards(shards) => {
                return Arc::clone(shards).read(part.number, part.stored_size, range);
            }
            Storage::File(drive, path) => (Arc::clone(drive), path.clone()),
        };
        let end = base + range.end;
        let starts = (base + range.start..end).step_by(FILE_READ_LEN as usize);
        let reads = stream::iter(starts).map(move |start| {
            let (drive, path) = (Arc::clone(&drive), path.clone());
            let len = FILE_READ_LEN.min(end - start);
            async move {
                match read_range(&*drive, &path, start..start + len).await {
                    Ok(piece) if piece.len() as u64 == len => Ok(piece),
                    Ok(_) => Err(damaged("its file is shorter than its size")),
                    Err(DriveError::Unreachable(cause)) => Err(Error::Unavailable(cause)),
                    Err(error) => Err(damaged(&format!("its file cannot be read: {error}"))),
                }
            }
        });
        reads.buffered(2).boxed()
    }
}
