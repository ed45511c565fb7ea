//! Decodes the checksums that a client sent with a version.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use crate::compression::read_varint;
use crate::version::Checksum;

/// The client sent the checksum after the body.
const TRAILING: u64 = 1;
const MULTIPART: u64 = 1 << 6;
/// The checksums of the parts follow.
const WITH_PARTS: u64 = 1 << 7;
const FULL_OBJECT: u64 = 1 << 9;

/// Returns the checksum of a version and those of its parts, or `None` for an unknown encoding.
pub(crate) fn decode(mut input: &[u8]) -> Option<(Checksum, Vec<String>)> {
    let flags = read_varint(&mut input)?;
    let (algorithm, len) = match flags & !(TRAILING | MULTIPART | WITH_PARTS | FULL_OBJECT) {
        0x2 => ("SHA256", 32),
        0x4 => ("SHA1", 20),
        0x8 => ("CRC32", 4),
        0x10 => ("CRC32C", 4),
        0x100 => ("CRC64NVME", 8),
        _ => return None,
    };
    let checksum = Checksum {
        algorithm,
        value: BASE64_STANDARD.encode(input.split_off(..len)?),
        composite: flags & (MULTIPART | FULL_OBJECT) == MULTIPART && algorithm != "CRC64NVME",
    };
    let mut parts = Vec::new();
    if flags & WITH_PARTS != 0 {
        for _ in 0..read_varint(&mut input)? {
            parts.push(BASE64_STANDARD.encode(input.split_off(..len)?));
        }
    }
    Some((checksum, parts))
}
