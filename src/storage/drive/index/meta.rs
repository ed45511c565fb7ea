//! Run metadata, used to identify a run's file and to plan compactions.

use super::encryption::RunId;
use super::varint;

/// A finished run, as the drive's manifest lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RunMeta {
    /// The run's ID.
    pub(crate) id: RunId,
    /// Number of entries, including deletions.
    pub(crate) entries: u64,
    /// Number of deletions.
    pub(crate) deletions: u64,
    /// The length of the file.
    pub(crate) bytes: u64,
    /// The first key; empty if there are no entries.
    pub(crate) first: Box<[u8]>,
    /// The last key; empty if there are no entries.
    pub(crate) last: Box<[u8]>,
}

impl RunMeta {
    /// Appends the encoding: four little-endian `u64` values, then both length-prefixed keys.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for number in [self.id.0, self.entries, self.deletions, self.bytes] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        for key in [&self.first, &self.last] {
            varint::encode(
                out,
                u32::try_from(key.len()).expect("a run's keys fit 32 bits"),
            );
            out.extend_from_slice(key);
        }
    }

    /// Decodes one value and returns it with the remaining bytes, or `None` if it is malformed.
    pub(crate) fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (numbers, rest) = bytes.split_first_chunk::<32>()?;
        let mut numbers = numbers
            .as_chunks()
            .0
            .iter()
            .map(|bytes| u64::from_le_bytes(*bytes));
        let id = RunId(numbers.next()?);
        let entries = numbers.next()?;
        let deletions = numbers.next()?;
        let bytes = numbers.next()?;
        let (first, pos) = varint::decode_bytes(rest, 0)?;
        let (last, pos) = varint::decode_bytes(rest, pos)?;
        let meta = Self {
            id,
            entries,
            deletions,
            bytes,
            first: first.into(),
            last: last.into(),
        };
        Some((meta, rest.get(pos..)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_rejects_truncated_input() {
        let meta = RunMeta {
            id: RunId(7),
            entries: 300,
            deletions: 2,
            bytes: 1 << 40,
            first: (*b"a").into(),
            last: vec![b'z'; 200].into(),
        };
        let mut bytes = Vec::new();
        meta.encode(&mut bytes);
        for short in 0..bytes.len() {
            assert_eq!(RunMeta::decode(&bytes[..short]), None);
        }
        bytes.push(9);
        assert_eq!(RunMeta::decode(&bytes), Some((meta, &[9u8][..])));
    }
}
