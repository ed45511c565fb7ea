//! Undoes MinIO's compression: S2 streams, and the indexes that locate their chunks.

use bytes::BytesMut;
use futures_util::{StreamExt, stream};

use crate::stream::{ByteStream, Reader, damaged};

/// Decodes a stream that starts at a chunk. It ends with an error, so read only what it must hold.
pub(crate) fn decompress(stream: ByteStream) -> ByteStream {
    let next = |mut reader: Reader| async move {
        let mut chunk = BytesMut::new();
        reader.append(4, &mut chunk).await?;
        let len = support::s2_chunk_len([chunk[0], chunk[1], chunk[2], chunk[3]]);
        reader.append(len - chunk.len(), &mut chunk).await?;
        let block = support::decode_s2_chunk(&chunk);
        let block = block.ok_or_else(|| damaged("its compressed data is invalid"))?;
        Ok(Some((block.into(), reader)))
    };
    stream::try_unfold(Reader::new(stream), next).boxed()
}

/// The start of a chunk.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SeekPoint {
    pub(crate) plain: u64,
    pub(crate) compressed: u64,
}

/// Returns the last indexed chunk that starts at or before `offset`, in a stream of `size` plain
/// bytes. Returns `None` if the index is invalid.
///
/// The format is the "Stream Seek Index" of S2's specification, without its header and trailer.
pub(crate) fn seek(mut index: &[u8], size: u64, offset: u64) -> Option<SeekPoint> {
    let input = &mut index;
    let (total, _compressed_total) = (read_signed(input)?, read_signed(input)?);
    let (block_len, count) = (read_signed(input)?, read_signed(input)?);
    let has_plain_offsets = *input.split_off_first()? == 1;
    if u64::try_from(total) != Ok(size) || usize::try_from(count).ok()? > input.len() {
        return None;
    }
    let (mut plain, mut before) = (0_u64, Vec::new());
    for entry in 0..count {
        let error = if has_plain_offsets {
            read_signed(input)?
        } else {
            0
        };
        let step = error.checked_add(if entry == 0 { 0 } else { block_len })?;
        plain = plain.checked_add(step.try_into().ok()?)?;
        if plain <= offset {
            before.push(plain);
        }
    }
    let (mut point, mut guess) = (SeekPoint::default(), block_len / 2);
    for (entry, plain) in before.into_iter().enumerate() {
        let mut step = read_signed(input)?;
        if entry > 0 {
            (step, guess) = (step.checked_add(guess)?, guess.checked_add(step / 2)?);
        }
        let compressed = point.compressed.checked_add(step.try_into().ok()?)?;
        point = SeekPoint { plain, compressed };
    }
    Some(point)
}

/// Reads a number in groups of seven bits, the lowest first.
pub(crate) fn read_varint(input: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *input.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

fn read_signed(input: &mut &[u8]) -> Option<i64> {
    let zigzag = read_varint(input)?;
    Some((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
}

#[cfg(test)]
mod tests {
    use super::seek;

    #[test]
    fn index_of_minio_locates_a_chunk_before_each_offset() {
        // `plain/text.log` of the fixtures, in chunks of 1 MiB.
        let (index, size) = (b"\x8a\x80\x80\x09\xc6\x4d\x80\x80\x80\x01\x14\x00\x14\xb5\xf7\x3f\xdd\xfb\x1f\xed\xfd\x0f\xf7\xfe\x07\xbb\xff\x03\xdd\xff\x01\xef\x7f\xf7\x3f\xfb\x1f", (9 << 20) + 5);
        let point = |offset| seek(index, size, offset).map(|point| (point.plain, point.compressed));
        assert_eq!(point((1 << 20) - 1), Some((0, 10)));
        assert_eq!(point((8 << 20) + 1), Some((8 << 20, 4401)));
        assert!(seek(index, size + 1, 0).is_none());
    }
}
