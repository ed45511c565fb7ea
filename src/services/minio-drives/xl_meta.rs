//! Parses `xl.meta`, which holds one drive's record of each version of a key.

use std::collections::BTreeMap;

use rmp::decode::{read_bin_len, read_int, read_map_len, read_str_len};
use serde::Deserialize;
use serde::de::IgnoredAny;
use twox_hash::XxHash64;

use crate::error::Obstacle;

/// Limit on the nesting of MessagePack values.
const DEPTH_MAX: usize = 16;

/// Names and values of metadata. Neither is always UTF-8.
pub(crate) type Fields<'a> = BTreeMap<&'a [u8], &'a [u8]>;

pub(crate) struct XlMeta<'a> {
    /// Newest first.
    pub(crate) records: Vec<Record<'a>>,
    /// The inline shards, by the text of their version IDs.
    pub(crate) inline: Fields<'a>,
}

pub(crate) enum Record<'a> {
    Object(Box<ObjectRecord<'a>>),
    Marker(MarkerRecord<'a>),
    /// A null version in the format of `xl.json`.
    Legacy,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ObjectRecord<'a> {
    #[serde(rename = "ID")]
    pub(crate) id: &'a [u8],
    #[serde(rename = "DDir")]
    pub(crate) data_dir: &'a [u8],
    #[serde(rename = "EcAlgo")]
    pub(crate) code: u8,
    #[serde(rename = "EcM")]
    pub(crate) data_shards: u8,
    #[serde(rename = "EcN")]
    pub(crate) parity_shards: u8,
    #[serde(rename = "EcBSize")]
    pub(crate) block_len: u32,
    /// The shard on this drive, or after a copy onto itself the drive's position. Counted from 1.
    #[serde(rename = "EcIndex")]
    pub(crate) shard: u8,
    /// The shard at each position of the set, counted from 1.
    #[serde(rename = "EcDist")]
    pub(crate) distribution: Vec<u8>,
    #[serde(rename = "CSumAlgo")]
    pub(crate) hash: u8,
    #[serde(rename = "PartNums")]
    pub(crate) part_numbers: Option<Vec<u32>>,
    #[serde(rename = "PartETags")]
    _part_etags: Option<IgnoredAny>,
    #[serde(rename = "PartSizes")]
    pub(crate) stored_part_sizes: Option<Vec<u64>>,
    #[serde(rename = "PartASizes")]
    pub(crate) part_sizes: Option<Vec<i64>>,
    #[serde(rename = "PartIdx", borrow)]
    pub(crate) part_indexes: Option<Vec<Option<&'a [u8]>>>,
    #[serde(rename = "Size")]
    pub(crate) stored_size: i64,
    #[serde(rename = "MTime")]
    pub(crate) modified_nanos: i64,
    #[serde(rename = "MetaSys", borrow)]
    pub(crate) system: Option<Fields<'a>>,
    #[serde(rename = "MetaUsr", borrow)]
    pub(crate) user: Option<Fields<'a>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MarkerRecord<'a> {
    #[serde(rename = "ID")]
    pub(crate) id: &'a [u8],
    #[serde(rename = "MTime")]
    pub(crate) modified_nanos: i64,
    #[serde(rename = "MetaSys", borrow)]
    pub(crate) system: Option<Fields<'a>>,
}

#[derive(Deserialize)]
struct Tagged<'a> {
    #[serde(rename = "Type")]
    kind: u8,
    #[serde(rename = "V2Obj", borrow)]
    object: Option<Box<ObjectRecord<'a>>>,
    #[serde(rename = "DelObj", borrow)]
    marker: Option<MarkerRecord<'a>>,
}

/// The body of the formats before 1.3.
#[derive(Deserialize)]
struct Journal<'a> {
    #[serde(rename = "Versions", borrow)]
    versions: Vec<Tagged<'a>>,
}

#[derive(Deserialize)]
struct XlJson {
    #[serde(rename = "erasure")]
    _erasure: IgnoredAny,
}

impl<'a> XlMeta<'a> {
    /// Parses an `xl.meta`, or recognizes an `xl.json`.
    ///
    /// Damage among the inline shards is no error, because each shard has its own checksum.
    pub(crate) fn parse(file: &'a [u8]) -> Result<Self, Obstacle> {
        let damaged = || Obstacle::Damaged("xl.meta is damaged".to_owned());
        if serde_json::from_slice::<XlJson>(file).is_ok() {
            return Ok(Self {
                records: vec![Record::Legacy],
                inline: Fields::new(),
            });
        }
        let header = file
            .strip_prefix(b"XL2 ")
            .and_then(<[u8]>::split_first_chunk);
        let (format, mut rest) = header.ok_or_else(damaged)?;
        let (minor, body) = match *format {
            [b'1', b' ', b' ', b' '] | [1, 0, 0, 0] => (0, std::mem::take(&mut rest)),
            [1, 0, minor @ 1..=3, 0] => (minor, read_bin(&mut rest).ok_or_else(damaged)?),
            _ => return Err(Obstacle::unsupported("an unknown version of xl.meta")),
        };
        if minor >= 2 && read_int(&mut rest).ok() != Some(XxHash64::oneshot(0, body) as u32) {
            return Err(damaged());
        }
        let versions = match minor {
            3 => read_indexed(body),
            _ => decode(body).map(|journal: Journal| journal.versions.into_iter().rev().collect()),
        };
        // Without a checksum, damage is the likelier cause.
        let versions = versions.map_err(|error| if minor < 2 { damaged() } else { error })?;
        let records = versions.into_iter().map(Tagged::into_record);
        Ok(Self {
            records: records.collect::<Result<_, _>>()?,
            inline: read_inline(rest).unwrap_or_default(),
        })
    }
}

impl<'a> Tagged<'a> {
    fn into_record(self) -> Result<Record<'a>, Obstacle> {
        match (self.kind, self.object, self.marker) {
            (1, Some(object), _) if object.id.len() == 16 => Ok(Record::Object(object)),
            (2, _, Some(marker)) if marker.id.len() == 16 => Ok(Record::Marker(marker)),
            (3, ..) => Ok(Record::Legacy),
            _ => Err(Obstacle::unsupported("an unknown kind of version")),
        }
    }
}

/// Decodes one MessagePack value.
pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Obstacle> {
    let mut decoder = rmp_serde::Deserializer::from_read_ref(bytes);
    decoder.set_max_depth(DEPTH_MAX);
    T::deserialize(&mut decoder).map_err(|error| {
        let error = error.to_string();
        let cause = error.split(", expected").next().unwrap_or_default();
        Obstacle::unsupported(&format!("unexpected metadata ({cause})"))
    })
}

fn read_bin<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = read_bin_len(input).ok()?;
    input.split_off(..len as usize)
}

fn read_indexed(mut body: &[u8]) -> Result<Vec<Tagged<'_>>, Obstacle> {
    let unknown = || Obstacle::unsupported("an unknown layout of xl.meta");
    let numbers: [Option<u32>; 3] = std::array::from_fn(|_| read_int(&mut body).ok());
    let [Some(1..=3), Some(1..=3), Some(count)] = numbers else {
        return Err(unknown());
    };
    let mut versions = Vec::new();
    for _ in 0..count {
        // The header only repeats fields of the record.
        let record = read_bin(&mut body).and_then(|_| read_bin(&mut body));
        versions.push(decode(record.ok_or_else(unknown)?)?);
    }
    Ok(versions)
}

fn read_inline(section: &[u8]) -> Option<Fields<'_>> {
    let mut input = section.strip_prefix(&[1])?;
    let count = read_map_len(&mut input).ok()?;
    let shards = (0..count).map_while(|_| {
        let len = read_str_len(&mut input).ok()?;
        Some((input.split_off(..len as usize)?, read_bin(&mut input)?))
    });
    Some(shards.collect())
}
