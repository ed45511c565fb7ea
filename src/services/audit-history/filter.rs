//! The Bloom filter of a block, over the values by which its records can be searched.
//!
//! It is not a library's, because its bits are stored and must never change.

use twox_hash::XxHash3_64;

use crate::record::Record;

/// With 12 bits for each term, one block in 300 is read in vain.
const BITS_PER_TERM: usize = 12;
const PROBES: u64 = 8;
/// How many levels of folders are terms.
const FOLDER_DEPTH_MAX: usize = 4;

/// The meaning of a term. The discriminants are stored.
#[derive(Clone, Copy)]
pub(crate) enum Field {
    Bucket = 1,
    Key = 2,
    Folder = 3,
    /// A user, login name or access key.
    Caller = 4,
    Address = 5,
    RequestId = 6,
    Kind = 7,
}

impl Field {
    pub(crate) fn term(self, value: impl AsRef<[u8]>) -> u64 {
        XxHash3_64::oneshot_with_seed(self as u64, value.as_ref())
    }
}

/// Returns the prefixes of `key` that end with a slash and are terms, shortest first.
pub(crate) fn folders(key: &str) -> impl Iterator<Item = &str> {
    let ends = key.match_indices('/').take(FOLDER_DEPTH_MAX);
    ends.map(|(end, _)| &key[..=end])
}

pub(crate) fn build(records: &[Record<'_>]) -> Vec<u8> {
    let mut terms = Vec::new();
    for record in records {
        terms.extend([
            Field::Bucket.term(record.bucket),
            Field::Key.term(record.key),
            Field::Caller.term(record.user),
            Field::Caller.term(record.login),
            Field::Caller.term(record.access_key),
            Field::Address.term(record.address),
            Field::RequestId.term(record.request_id.to_le_bytes()),
            Field::Kind.term(record.kind.name()),
        ]);
        terms.extend(folders(record.key).map(|folder| Field::Folder.term(folder)));
    }
    terms.sort_unstable();
    terms.dedup();
    let mut filter = vec![0; (terms.len() * BITS_PER_TERM).div_ceil(8)];
    for term in terms {
        for (byte, mask) in probes(term, filter.len()) {
            filter[byte] |= mask;
        }
    }
    filter
}

pub(crate) fn may_contain(filter: &[u8], term: u64) -> bool {
    filter.is_empty() || probes(term, filter.len()).all(|(byte, mask)| filter[byte] & mask != 0)
}

/// Returns the bits of a term in a filter of `len` bytes, by double hashing.
fn probes(term: u64, len: usize) -> impl Iterator<Item = (usize, u8)> {
    (0..PROBES).map(move |index| {
        let hash = term.wrapping_add(index.wrapping_mul(term.rotate_left(32) | 1));
        let bit = ((u128::from(hash) * (len as u128 * 8)) >> 64) as usize;
        (bit / 8, 1 << (bit % 8))
    })
}
