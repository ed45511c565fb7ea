//! A block: consecutive records of one share, stored by column and compressed.

use std::io::{self, Write};

use bytes::Bytes;
use prost::Message;
use prost::encoding::{decode_varint, encode_varint};

use crate::record::{NUMBERS, Record, TEXTS};
use crate::{Error, filter};

/// The most records in a block.
pub(crate) const BLOCK_RECORDS_MAX: u64 = 2048;
/// The uncompressed size, in bytes, beyond which a block takes no more records.
pub(crate) const BLOCK_LEN_TARGET: u64 = 512 << 10;
/// The largest uncompressed size that is decoded.
const BLOCK_LEN_MAX: u64 = 2 * BLOCK_LEN_TARGET;
/// A column of this many bytes is worth its own entropy tables.
const SEPARATE_COLUMN_LEN: usize = 512;
const COMPRESSION_LEVEL: i32 = 3;

/// A place in the hash chain of a share: after `count` records, whose last hash is `hash`.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Link {
    #[prost(uint64, tag = "1")]
    pub(crate) count: u64,
    /// Empty before the first record.
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) hash: Vec<u8>,
}

impl Link {
    /// Returns the link after `records`. Each hash covers the previous one and a row.
    pub(crate) fn after(&self, records: &[Record<'_>]) -> Self {
        let mut input = self.hash.clone();
        for record in records {
            record.write_row(&mut input);
            let hash = blake3::hash(&input);
            input.clear();
            input.extend_from_slice(hash.as_bytes());
        }
        Self {
            count: self.count.saturating_add(records.len() as u64),
            hash: input,
        }
    }
}

/// The description of a block, in the header of its segment.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct BlockInfo {
    #[prost(string, tag = "1")]
    pub(crate) share: String,
    #[prost(message, required, tag = "2")]
    pub(crate) start: Link,
    #[prost(message, required, tag = "3")]
    pub(crate) end: Link,
    #[prost(uint64, tag = "4")]
    pub(crate) oldest_ms: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) newest_ms: u64,
    #[prost(bytes = "bytes", tag = "6")]
    pub(crate) filter: Bytes,
    /// The length of the compressed data.
    #[prost(uint32, tag = "7")]
    pub(crate) len: u32,
    /// The length of the columns.
    #[prost(uint32, tag = "8")]
    pub(crate) raw_len: u32,
}

impl BlockInfo {
    pub(crate) fn records(&self) -> u64 {
        self.end.count.saturating_sub(self.start.count)
    }

    /// Returns the bytes that count against the share.
    pub(crate) fn size(&self) -> u64 {
        self.encoded_len() as u64 + u64::from(self.len)
    }
}

#[derive(Clone)]
pub(crate) struct Block {
    pub(crate) info: BlockInfo,
    pub(crate) data: Bytes,
}

impl Block {
    /// Encodes the records between two links.
    pub(crate) fn encode(
        share: &str,
        (start, end): (Link, Link),
        records: &[Record<'_>],
    ) -> Result<Self, Error> {
        let columns = to_columns(records);
        let raw_len: usize = columns.iter().map(Vec::len).sum();
        let data = compress(&columns, raw_len).map_err(Error::unavailable)?;
        let times = || records.iter().map(|record| record.position.time_ms);
        let info = BlockInfo {
            share: share.to_owned(),
            start,
            end,
            oldest_ms: times().min().unwrap_or_default(),
            newest_ms: times().max().unwrap_or_default(),
            filter: filter::build(records).into(),
            len: data.len() as u32,
            raw_len: raw_len as u32,
        };
        let data = data.into();
        Ok(Self { info, data })
    }

    pub(crate) fn decompress(&self) -> Result<Columns, Error> {
        let (count, raw_len) = (self.info.records(), self.info.raw_len);
        if count > BLOCK_RECORDS_MAX || u64::from(raw_len) > BLOCK_LEN_MAX {
            return Err(Error::Damaged);
        }
        let data = zstd::bulk::decompress(&self.data, raw_len as usize);
        Ok(Columns {
            data: data.map_err(|_| Error::Damaged)?,
            count: count as usize,
        })
    }

    /// Checks that the records lead from the start of the block to its end.
    pub(crate) fn verify(&self) -> Result<(), Error> {
        let end = self.info.start.after(&self.decompress()?.records()?);
        (end == self.info.end).then_some(()).ok_or(Error::Damaged)
    }
}

/// The uncompressed content of a block.
pub(crate) struct Columns {
    data: Vec<u8>,
    count: usize,
}

impl Columns {
    pub(crate) fn records(&self) -> Result<Vec<Record<'_>>, Error> {
        from_columns(&self.data, self.count).ok_or(Error::Damaged)
    }
}

/// Returns a column of zigzag differences for each number, and two for each text: the lengths, and
/// the bytes.
fn to_columns(records: &[Record<'_>]) -> Vec<Vec<u8>> {
    let mut columns = vec![Vec::new(); NUMBERS + 2 * TEXTS];
    let mut previous = [0; NUMBERS];
    for record in records {
        let numbers = record.numbers();
        for (index, number) in numbers.into_iter().enumerate() {
            let step = number.wrapping_sub(previous[index]).cast_signed();
            encode_varint(
                ((step << 1) ^ (step >> 63)).cast_unsigned(),
                &mut columns[index],
            );
        }
        previous = numbers;
        for (index, text) in record.texts().into_iter().enumerate() {
            encode_varint(text.len() as u64, &mut columns[NUMBERS + 2 * index]);
            columns[NUMBERS + 2 * index + 1].extend_from_slice(text.as_bytes());
        }
    }
    columns
}

fn from_columns(mut data: &[u8], count: usize) -> Option<Vec<Record<'_>>> {
    let mut rows = vec![([0; NUMBERS], [""; TEXTS]); count];
    for index in 0..NUMBERS {
        let mut number = 0_u64;
        for (numbers, _) in &mut rows {
            let zigzag = decode_varint(&mut data).ok()?;
            number = number.wrapping_add((zigzag >> 1) ^ (zigzag & 1).wrapping_neg());
            numbers[index] = number;
        }
    }
    let mut lens = vec![0; count];
    for index in 0..TEXTS {
        for len in &mut lens {
            *len = u16::try_from(decode_varint(&mut data).ok()?).ok()?.into();
        }
        let total: usize = lens.iter().sum();
        let mut column = str::from_utf8(data.split_off(..total)?).ok()?;
        for ((_, texts), len) in rows.iter_mut().zip(&lens) {
            (texts[index], column) = column.split_at_checked(*len)?;
        }
    }
    let records = rows.into_iter();
    let records = records.map(|(numbers, texts)| Record::from_fields(numbers, texts));
    data.is_empty().then(|| records.collect())?
}

fn compress(columns: &[Vec<u8>], raw_len: usize) -> io::Result<Vec<u8>> {
    let mut encoder = zstd::Encoder::new(Vec::new(), COMPRESSION_LEVEL)?;
    encoder.set_pledged_src_size(Some(raw_len as u64))?;
    for column in columns {
        encoder.write_all(column)?;
        if column.len() >= SEPARATE_COLUMN_LEN {
            encoder.flush()?;
        }
    }
    encoder.finish()
}
