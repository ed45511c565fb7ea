//! What a drive remembers of a run: enough to open exactly that one, and to plan its merging.

use super::encryption::RunId;
use super::varint;

/// A finished run, as the drive's manifest lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RunMeta {
    /// Its number.
    pub(crate) id: RunId,
    /// How many entries it holds, marks included.
    pub(crate) entries: u64,
    /// How many of them are marks.
    pub(crate) deletions: u64,
    /// The length of the file.
    pub(crate) bytes: u64,
    /// The first key; empty if there are no entries.
    pub(crate) first: Box<[u8]>,
    /// The last key; empty if there are no entries.
    pub(crate) last: Box<[u8]>,
}

impl RunMeta {
    /// Appends the form that [`RunMeta::take`] reads: four numbers of 8 bytes, little endian,
    /// then both keys, each behind its length.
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

    /// Reads one from the front of `bytes`: it and what follows. `None` if it does not parse.
    pub(crate) fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (numbers, rest) = bytes.split_first_chunk::<32>()?;
        let mut numbers = numbers
            .as_chunks()
            .0
            .iter()
            .map(|bytes| u64::from_le_bytes(*bytes));
        let (id, entries) = (RunId(numbers.next()?), numbers.next()?);
        let (deletions, bytes) = (numbers.next()?, numbers.next()?);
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
