//! LEB128 encoding of 32-bit integers, in one to five bytes.

/// Appends `number`.
pub(super) fn encode(bytes: &mut Vec<u8>, mut number: u32) {
    while number >= 0x80 {
        bytes.push(u8::try_from(number & 0x7f).unwrap_or(0) | 0x80);
        number >>= 7;
    }
    bytes.push(u8::try_from(number).unwrap_or(0));
}

/// Decodes the integer at `pos` and returns it with the next offset. Returns `None` if it is
/// truncated or exceeds 32 bits.
#[inline]
pub(super) fn decode(bytes: &[u8], pos: usize) -> Option<(u32, usize)> {
    let first = *bytes.get(pos)?;
    if first < 0x80 {
        return Some((u32::from(first), pos + 1));
    }
    decode_multibyte(bytes, pos)
}

fn decode_multibyte(bytes: &[u8], pos: usize) -> Option<(u32, usize)> {
    let mut number = 0u64;
    for (index, byte) in bytes.get(pos..)?.iter().take(5).enumerate() {
        number |= u64::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            return Some((u32::try_from(number).ok()?, pos + index + 1));
        }
    }
    None
}

/// Decodes the length-prefixed bytes at `pos` and returns them with the next offset.
pub(super) fn decode_bytes(bytes: &[u8], pos: usize) -> Option<(&[u8], usize)> {
    let (len, pos) = decode(bytes, pos)?;
    let end = pos.checked_add(usize::try_from(len).ok()?)?;
    Some((bytes.get(pos..end)?, end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_rejects_malformed_input() {
        for number in [0, 1, 127, 128, 300, 16_383, 16_384, 1 << 30, u32::MAX] {
            let mut bytes = vec![9];
            encode(&mut bytes, number);
            assert_eq!(decode(&bytes, 1), Some((number, bytes.len())));
            for short in 1..bytes.len() {
                assert_eq!(decode(&bytes[..short], 1), None);
            }
        }
        assert_eq!(decode(&[0xff; 9], 0), None, "unterminated");
        assert_eq!(decode(&[0xff, 0xff, 0xff, 0xff, 0x1f], 0), None, "33 bits");
        assert_eq!(decode_bytes(&[3, 1, 2], 0), None);
        assert_eq!(decode_bytes(&[2, 1, 2], 0), Some((&[1u8, 2][..], 3)));
    }
}
