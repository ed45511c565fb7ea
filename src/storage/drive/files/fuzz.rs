//! Fuzz targets for shard files and `sarsen.json`.

use super::header::{HEADER_LEN, ShardHeader};
use super::identity::DriveFormat;

/// Parses the header of a shard file, and checks that it survives encoding.
pub fn shard_header(input: &[u8]) -> Option<()> {
    assert!(input.len() == HEADER_LEN || ShardHeader::decode(input).is_err());
    let mut block = input.to_vec();
    block.resize(HEADER_LEN - blake3::OUT_LEN, 0);
    block.extend(blake3::derive_key("sarsen shard file header v1", &block));
    let header = ShardHeader::decode(&block).ok()?;
    let encoded = header.encode().expect("a decoded header fits its block");
    assert_eq!(ShardHeader::decode(&encoded), Ok(header));
    Some(())
}

/// Parses `sarsen.json`. The input is the text before the checksum field.
pub fn drive_identity(input: &[u8]) -> Option<()> {
    let checksum = blake3::Hash::from(blake3::derive_key("sarsen drive identity v1", input));
    let end = format!(",\n  \"checksum\": \"{checksum}\"\n}}\n");
    DriveFormat::parse(&[input, end.as_bytes()].concat())
        .ok()
        .map(drop)
}
