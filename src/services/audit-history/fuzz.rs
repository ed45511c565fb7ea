//! Entry points for `cluster-tests/fuzz`.

use bytes::Bytes;

use crate::block::Block;
use crate::manifest::Manifest;
use crate::{filter, segment};

/// Decodes a segment after the two bytes of its header's length. A block that decodes must encode
/// to the same records.
///
/// # Panics
///
/// If it does not.
pub fn segment(input: &[u8]) -> Option<()> {
    let (header_len, data) = input.split_first_chunk()?;
    let header_len = u16::from_le_bytes(*header_len).into();
    for block in segment::decode(Bytes::copy_from_slice(data), header_len).ok()? {
        filter::may_contain(&block.info.filter, block.info.oldest_ms);
        let columns = block.decompress().ok()?;
        let records = columns.records().ok()?;
        let links = (block.info.start.clone(), block.info.end.clone());
        let again = Block::encode(&block.info.share, links, &records).ok()?;
        assert_eq!(again.decompress().ok()?.records().as_ref(), Ok(&records));
        assert_eq!(again.verify(), block.verify());
    }
    Some(())
}

/// Decodes a manifest.
pub fn manifest(input: &[u8]) -> Option<()> {
    let manifest = Manifest::parse(Bytes::copy_from_slice(input)).ok()?;
    for gap in &manifest.gaps {
        gap.describe(&manifest.node);
    }
    Some(())
}
