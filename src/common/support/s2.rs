//! Decodes framed Snappy and S2 streams, as in MinIO's compressed objects and its SDKs' archives.
//!
//! S2 extends Snappy with larger blocks and a copy operation that repeats the last offset.

use std::io::{self, Cursor, Read};

/// The start of the chunk that identifies either format.
pub const S2_MAGIC: &[u8] = b"\xff\x06\x00\x00";
/// Maximum size of a decoded block, in bytes.
const BLOCK_LEN_MAX: usize = 4 << 20;

/// Decodes a stream that is entirely in memory.
pub struct S2Reader<'a> {
    input: Input<'a>,
    block: Cursor<Vec<u8>>,
}

impl<'a> S2Reader<'a> {
    /// Creates a reader of the data that `input` encodes.
    pub fn new(input: &'a [u8]) -> Self {
        Self {
            input: Input(input),
            block: Cursor::default(),
        }
    }

    fn decode_chunk(&mut self) -> Option<Vec<u8>> {
        let len = s2_chunk_len(*self.input.0.first_chunk()?);
        decode_s2_chunk(self.input.take(len)?)
    }
}

/// Returns the length of the chunk that starts with `header`, including those bytes.
pub fn s2_chunk_len(header: [u8; 4]) -> usize {
    header.len() + (u32::from_le_bytes(header) >> 8) as usize
}

/// Returns the data of one whole chunk, at most 4 MiB, or `None` if the chunk is invalid.
pub fn decode_s2_chunk(chunk: &[u8]) -> Option<Vec<u8>> {
    let ([kind, ..], chunk) = chunk.split_first_chunk::<4>()?;
    // The stream identifier, padding and the index have no data.
    if *kind >= 0x80 {
        return Some(Vec::new());
    }
    let (expected, chunk) = chunk.split_first_chunk()?;
    let block = match kind {
        0 => decode_block(Input(chunk))?,
        1 if chunk.len() <= BLOCK_LEN_MAX => chunk.to_vec(),
        _ => return None,
    };
    let crc = crc_fast::crc32_iscsi(&block);
    let masked = crc.rotate_right(15).wrapping_add(0xa282_ead8);
    (masked.to_le_bytes() == *expected).then_some(block)
}

impl Read for S2Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let len = self.block.read(buffer)?;
            if len > 0 || buffer.is_empty() || self.input.0.is_empty() {
                return Ok(len);
            }
            let block = self.decode_chunk();
            self.block = Cursor::new(block.ok_or_else(|| io::Error::other("invalid S2 block"))?);
        }
    }
}

struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        self.0.split_off(..len)
    }

    /// Reads a little-endian number of at most four bytes.
    fn number(&mut self, len: usize) -> Option<usize> {
        let bytes = self.take(len)?.iter().rev();
        Some(bytes.fold(0, |number, byte| (number << 8) | usize::from(*byte)))
    }

    fn varint(&mut self) -> Option<usize> {
        let mut number = 0;
        for shift in [0, 7, 14, 21] {
            let byte = self.number(1)?;
            number |= (byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }
}

fn decode_block(mut input: Input<'_>) -> Option<Vec<u8>> {
    let size = input.varint().filter(|size| *size <= BLOCK_LEN_MAX)?;
    let mut block = Vec::with_capacity(size);
    let mut offset = 0;
    while let Some(tag) = input.number(1) {
        let code = tag >> 2;
        let mut len = match tag & 3 {
            0 => {
                let len = if code < 60 {
                    code
                } else {
                    input.number(code - 59)?
                };
                block.extend_from_slice(input.take(len.checked_add(1)?)?);
                continue;
            }
            1 => match (((code >> 3) << 8) | input.number(1)?, code & 7) {
                (0, 5) => input.number(1)? + 8,
                (0, 6) => input.number(2)? + (1 << 8) + 4,
                (0, 7) => input.number(3)? + (1 << 16) + 4,
                (0, len) => len + 4,
                (new_offset, len) => {
                    offset = new_offset;
                    len + 4
                }
            },
            kind => {
                offset = input.number(if kind == 2 { 2 } else { 4 })?;
                code + 1
            }
        };
        if offset == 0 || block.len() + len > size {
            return None;
        }
        // The source may overlap the output, which then repeats it.
        let start = block.len().checked_sub(offset)?;
        while len > 0 {
            let available = len.min(block.len() - start);
            block.extend_from_within(start..start + available);
            len -= available;
        }
    }
    (block.len() == size).then_some(block)
}
