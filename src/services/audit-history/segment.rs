//! A segment: an object with a header that describes its blocks, followed by their data.

use bytes::{Bytes, BytesMut};
use prost::Message;

use crate::block::{Block, BlockInfo};
use crate::{Error, History, compute};

/// The keys of all segments start with this. The chain and the hash follow.
pub(crate) const SEGMENTS: &str = "audit/segments/";

#[derive(Clone, PartialEq, Message)]
struct Header {
    /// Gives each segment its own name, so that a writer can delete one that it did not commit.
    #[prost(fixed64, tag = "1")]
    nonce: u64,
    #[prost(message, repeated, tag = "2")]
    blocks: Vec<BlockInfo>,
}

/// The description of a segment, in its manifest.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct SegmentInfo {
    /// The BLAKE3 hash of the whole object.
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) hash: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub(crate) len: u32,
    #[prost(uint32, tag = "3")]
    pub(crate) header_len: u32,
    #[prost(uint32, tag = "4")]
    pub(crate) records: u32,
    #[prost(uint64, tag = "5")]
    pub(crate) oldest_ms: u64,
    #[prost(uint64, tag = "6")]
    pub(crate) newest_ms: u64,
}

impl SegmentInfo {
    pub(crate) fn key(&self, chain: &str) -> String {
        let name = hex::encode(self.hash.get(..16).unwrap_or_default());
        format!("{SEGMENTS}{chain}/{name}")
    }
}

pub(crate) fn encode(blocks: &[Block], nonce: u64) -> (SegmentInfo, Bytes) {
    let infos = || blocks.iter().map(|block| &block.info);
    let header = Header {
        nonce,
        blocks: infos().cloned().collect(),
    };
    let mut data = BytesMut::from(header.encode_to_vec().as_slice());
    let header_len = data.len() as u32;
    for block in blocks {
        data.extend_from_slice(&block.data);
    }
    let info = SegmentInfo {
        hash: blake3::hash(&data).as_bytes().to_vec(),
        len: data.len() as u32,
        header_len,
        records: infos().map(BlockInfo::records).sum::<u64>() as u32,
        oldest_ms: infos().map(|info| info.oldest_ms).min().unwrap_or(0),
        newest_ms: infos().map(|info| info.newest_ms).max().unwrap_or(0),
    };
    (info, data.freeze())
}

fn decode_header(header: Bytes) -> Result<Vec<BlockInfo>, Error> {
    let header = Header::decode(header).map_err(|_| Error::Damaged)?;
    Ok(header.blocks)
}

/// Attaches to consecutive blocks their data.
pub(crate) fn split_blocks(infos: Vec<BlockInfo>, mut data: Bytes) -> Result<Vec<Block>, Error> {
    if infos.iter().map(|info| u64::from(info.len)).sum::<u64>() != data.len() as u64 {
        return Err(Error::Damaged);
    }
    let attach = |info: BlockInfo| Block {
        data: data.split_to(info.len as usize),
        info,
    };
    Ok(infos.into_iter().map(attach).collect())
}

pub(crate) fn decode(mut data: Bytes, header_len: u32) -> Result<Vec<Block>, Error> {
    if data.len() < header_len as usize {
        return Err(Error::Damaged);
    }
    split_blocks(decode_header(data.split_to(header_len as usize))?, data)
}

impl History {
    /// Reads a whole segment, and checks its hash.
    pub(crate) async fn read_segment(
        &self,
        chain: &str,
        info: &SegmentInfo,
    ) -> Result<Vec<Block>, Error> {
        let data = self.storage.get(&info.key(chain), None).await?;
        let info = info.clone();
        compute(move || {
            if blake3::hash(&data).as_bytes() != info.hash.as_slice() {
                return Err(Error::Damaged);
            }
            decode(data, info.header_len)
        })
        .await
    }

    pub(crate) async fn read_header(
        &self,
        chain: &str,
        info: &SegmentInfo,
    ) -> Result<Vec<BlockInfo>, Error> {
        let range = 0..u64::from(info.header_len);
        decode_header(self.storage.get(&info.key(chain), Some(range)).await?)
    }

    /// Stores a segment, which no manifest lists yet.
    pub(crate) async fn write_segment(
        &self,
        chain: &str,
        blocks: &[Block],
    ) -> Result<SegmentInfo, Error> {
        let nonce = getrandom::u64().map_err(Error::unavailable)?;
        let blocks = blocks.to_vec();
        let (info, data) = compute(move || Ok(encode(&blocks, nonce))).await?;
        self.storage.put(&info.key(chain), data).await?;
        Ok(info)
    }

    /// Deletes a segment that no manifest lists. If that fails, it is deleted once it has expired.
    pub(crate) async fn discard_segment(&self, chain: &str, info: &SegmentInfo) {
        if let Err(error) = self.storage.delete(&info.key(chain)).await {
            tracing::debug!(%error, "failed to delete an unused audit segment");
        }
    }
}
