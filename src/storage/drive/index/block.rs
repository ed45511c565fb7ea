//! A block of a run: sorted entries with prefix-compressed keys.

use std::ops::Range;

use super::varint;
use crate::api::Error;

/// Number of entries between restart points, which store the full key to allow binary search.
const RESTART_INTERVAL: u32 = 16;

const MALFORMED_BLOCK: Error = Error::Corrupt("malformed index block");

/// Encodes entries into a block.
#[derive(Default)]
pub(super) struct BlockBuilder {
    bytes: Vec<u8>,
    restarts: Vec<u32>,
    entries: u32,
}

impl BlockBuilder {
    /// Returns the encoded length in bytes if the block were finished now.
    pub(super) fn len(&self) -> usize {
        self.bytes.len() + 4 * self.restarts.len() + 4
    }

    /// Returns whether the block has no entries.
    pub(super) fn is_empty(&self) -> bool {
        self.entries == 0
    }

    /// Appends an entry after the one with `prev_key`. Fails with [`Error::Corrupt`] if a length
    /// exceeds 32 bits.
    pub(super) fn add(
        &mut self,
        prev_key: &[u8],
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), Error> {
        let too_long = Error::Corrupt("cannot write index file: an entry is too long");
        let len = |len: usize| u32::try_from(len).map_err(|_| too_long.clone());
        let shared = if self.entries.is_multiple_of(RESTART_INTERVAL) {
            self.restarts.push(len(self.bytes.len())?);
            0
        } else {
            common_prefix_len(prev_key, key)
        };
        let rest = key.get(shared..).unwrap_or_default();
        varint::encode(&mut self.bytes, len(shared)?);
        varint::encode(&mut self.bytes, len(rest.len())?);
        varint::encode(
            &mut self.bytes,
            value.map_or(Ok(0), |value| len(value.len().saturating_add(1)))?,
        );
        self.bytes.extend_from_slice(rest);
        self.bytes.extend_from_slice(value.unwrap_or_default());
        self.entries += 1;
        Ok(())
    }

    /// Appends the finished block to `out` and resets the builder.
    pub(super) fn finish_into(&mut self, out: &mut Vec<u8>) {
        out.append(&mut self.bytes);
        let restarts = u32::try_from(self.restarts.len()).unwrap_or(u32::MAX);
        for offset in self.restarts.drain(..).chain([restarts]) {
            out.extend_from_slice(&offset.to_le_bytes());
        }
        self.entries = 0;
    }
}

/// Returns the length of the common prefix of two keys.
pub(super) fn common_prefix_len(left: &[u8], right: &[u8]) -> usize {
    let limit = left.len().min(right.len());
    let mut pos = 0;
    while let (Some(l), Some(r)) = (read_word(left, pos), read_word(right, pos)) {
        if l != r {
            return pos + usize::try_from((l ^ r).trailing_zeros() / 8).unwrap_or(0);
        }
        pos += 8;
    }
    while pos < limit && left.get(pos) == right.get(pos) {
        pos += 1;
    }
    pos
}

fn read_word(bytes: &[u8], pos: usize) -> Option<u64> {
    bytes
        .get(pos..)?
        .first_chunk()
        .map(|chunk| u64::from_le_bytes(*chunk))
}

/// A position in a block. Each call takes the block's bytes, because they may belong to the caller
/// or to the cache.
#[derive(Default)]
pub(super) struct BlockCursor {
    key: Vec<u8>,
    value: Option<Range<usize>>,
    next: usize,
    entries_end: usize,
    restarts: usize,
}

/// A parsed entry: the shared prefix length, and the ranges of the key suffix and the value.
struct Entry {
    shared: usize,
    key: Range<usize>,
    value: Option<Range<usize>>,
}

impl BlockCursor {
    /// Positions the cursor before the first entry of `block`.
    pub(super) fn reset(&mut self, block: &[u8]) -> Result<(), Error> {
        let (rest, count) = block.split_last_chunk().ok_or(MALFORMED_BLOCK)?;
        let restarts = usize::try_from(u32::from_le_bytes(*count)).map_err(|_| MALFORMED_BLOCK)?;
        let table = restarts.checked_mul(4).ok_or(MALFORMED_BLOCK)?;
        self.entries_end = rest.len().checked_sub(table).ok_or(MALFORMED_BLOCK)?;
        self.restarts = restarts;
        self.next = 0;
        self.key.clear();
        self.value = None;
        Ok(())
    }

    /// Returns the current key.
    pub(super) fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns the current value as a range of the block, or `None` for a deletion.
    pub(super) fn value(&self) -> Option<Range<usize>> {
        self.value.clone()
    }

    /// Moves to the next entry. Returns `false` at the end of the block.
    #[inline]
    pub(super) fn advance(&mut self, block: &[u8]) -> Result<bool, Error> {
        if self.next >= self.entries_end {
            return Ok(false);
        }
        let entry = self.parse_entry(block, self.next).ok_or(MALFORMED_BLOCK)?;
        if entry.shared > self.key.len() {
            return Err(MALFORMED_BLOCK);
        }
        self.key.truncate(entry.shared);
        self.key
            .extend_from_slice(block.get(entry.key.clone()).ok_or(MALFORMED_BLOCK)?);
        self.next = entry
            .value
            .as_ref()
            .map_or(entry.key.end, |value| value.end);
        self.value = entry.value;
        Ok(true)
    }

    /// Moves to the first entry at or after `key`. Returns `false` if there is none.
    pub(super) fn seek(&mut self, block: &[u8], key: &[u8]) -> Result<bool, Error> {
        let mut low = 0;
        let mut high = self.restarts;
        while low < high {
            let middle = low + (high - low) / 2;
            if self.restart_key(block, middle).ok_or(MALFORMED_BLOCK)? <= key {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        self.next = match low.checked_sub(1) {
            Some(restart) => self.restart_offset(block, restart).ok_or(MALFORMED_BLOCK)?,
            None => 0,
        };
        self.key.clear();
        while self.advance(block)? {
            if self.key.as_slice() >= key {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn restart_offset(&self, block: &[u8], number: usize) -> Option<usize> {
        let pos = number.checked_mul(4)?.checked_add(self.entries_end)?;
        usize::try_from(u32::from_le_bytes(*block.get(pos..)?.first_chunk()?)).ok()
    }

    fn restart_key<'b>(&self, block: &'b [u8], number: usize) -> Option<&'b [u8]> {
        let entry = self.parse_entry(block, self.restart_offset(block, number)?)?;
        if entry.shared == 0 {
            block.get(entry.key)
        } else {
            None
        }
    }

    #[inline]
    fn parse_entry(&self, block: &[u8], pos: usize) -> Option<Entry> {
        let (shared, pos) = varint::decode(block, pos)?;
        let (rest, pos) = varint::decode(block, pos)?;
        let (value, pos) = varint::decode(block, pos)?;
        let key_end = pos.checked_add(usize::try_from(rest).ok()?)?;
        let value = match value.checked_sub(1) {
            Some(len) => Some(key_end..key_end.checked_add(usize::try_from(len).ok()?)?),
            None => None,
        };
        let end = value.as_ref().map_or(key_end, |value| value.end);
        let shared = usize::try_from(shared).ok()?;
        (end <= self.entries_end).then_some(Entry {
            shared,
            key: pos..key_end,
            value,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_prefix_len_is_exact_at_every_offset() {
        for len in 0..40 {
            let left = vec![7u8; len];
            for differ in 0..len {
                let mut right = left.clone();
                right[differ] = 9;
                assert_eq!(common_prefix_len(&left, &right), differ);
            }
            assert_eq!(common_prefix_len(&left, &[7; 24]), len.min(24));
        }
    }

    #[test]
    fn seek_finds_key_or_its_successor() {
        let mut builder = BlockBuilder::default();
        let keys: Vec<String> = (0..200)
            .map(|n| format!("bucket/key-{:04}", 2 * n))
            .collect();
        let mut prev_key = String::new();
        for key in &keys {
            let value = if key.ends_with('4') {
                None
            } else {
                Some(key.as_bytes())
            };
            builder
                .add(prev_key.as_bytes(), key.as_bytes(), value)
                .unwrap();
            prev_key.clone_from(key);
        }
        let mut block = Vec::new();
        let len = builder.len();
        builder.finish_into(&mut block);
        assert_eq!(len, block.len());
        assert!(builder.is_empty());
        let mut cursor = BlockCursor::default();
        cursor.reset(&block).unwrap();
        for (pos, key) in keys.iter().enumerate() {
            assert!(cursor.seek(&block, key.as_bytes()).unwrap());
            assert_eq!(cursor.key(), key.as_bytes());
            let value = cursor.value().map(|range| &block[range]);
            assert_eq!(
                value,
                if key.ends_with('4') {
                    None
                } else {
                    Some(key.as_bytes())
                }
            );
            let after = format!("{key}+");
            let found = cursor.seek(&block, after.as_bytes()).unwrap();
            assert_eq!(found, pos + 1 < keys.len());
            if found {
                assert_eq!(cursor.key(), keys[pos + 1].as_bytes());
            }
        }
    }

    #[test]
    fn malformed_block_does_not_panic() {
        let mut cursor = BlockCursor::default();
        for len in 0..64 {
            for byte in [0u8, 1, 4, 0x7f, 0x80, 0xff] {
                let block = vec![byte; len];
                if cursor.reset(&block).is_ok() {
                    let _ = cursor.seek(&block, b"k");
                    while let Ok(true) = cursor.advance(&block) {}
                }
            }
        }
    }
}
