//! Reads one part from its shards: verifies them, and rebuilds data from parity.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use erasure::Codec;
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use highway::{HighwayHash, HighwayHasher};
use types::Geometry;

use crate::error::Error;
use crate::files::{DriveError, DriveFiles, RESPONSE_LEN_MAX};
use crate::stream::{ByteStream, damaged, slice};

const HASH_LEN: usize = 32;
/// The key of every shard's HighwayHash-256. It is a constant in MinIO's binary.
const HASH_KEY: [u64; 4] = [
    0xcd8a_238e_fa34_e74b,
    0x5285_96bb_e683_3e26,
    0x1444_9fa3_5d93_0f04,
    0xa036_de22_139d_e097,
];
/// How many blocks one request reads from a drive.
const WINDOW_BLOCKS: u64 = 2;
/// How many windows are read at once.
const WINDOWS_IN_FLIGHT: usize = 2;
/// How many parity shards the first block is compared with. One can be a plain XOR of the data
/// shards, which does not depend on their order.
const WITNESSES: usize = 2;

/// The shards of a version.
#[derive(Debug)]
pub(crate) struct Shards {
    pub(crate) geometry: Geometry,
    /// Data bytes per block. Not zero.
    pub(crate) block_len: u64,
    /// The directory of the `part.N` files.
    pub(crate) dir: String,
    /// The `xl.meta` that holds inline shards.
    pub(crate) metadata_path: String,
    /// Ordered by shard, so data comes before parity.
    pub(crate) holders: Vec<Holder>,
}

/// A drive that has a shard.
#[derive(Debug)]
pub(crate) struct Holder {
    pub(crate) drive: Arc<dyn DriveFiles>,
    /// Counted from 0, and within the geometry.
    pub(crate) shard: usize,
    pub(crate) location: Location,
}

#[derive(Debug)]
pub(crate) enum Location {
    PartFiles,
    /// In `xl.meta`, at this offset.
    Inline(u64),
    /// An inline shard that was kept from reading `xl.meta`.
    Memory(Bytes),
}

/// The verified shards of one block, by index.
type Block = Vec<Option<Bytes>>;

impl Shards {
    /// Returns the size of a shard file, with its hashes, for a part of `size` bytes.
    pub(crate) fn file_len(&self, size: u64) -> u64 {
        let frame_len = |len: u64| match len {
            0 => 0,
            _ => HASH_LEN as u64 + len.div_ceil(self.geometry.data() as u64),
        };
        size / self.block_len * frame_len(self.block_len) + frame_len(size % self.block_len)
    }

    /// Streams `range` of the part `number`, which has `size` bytes.
    pub(crate) fn read(self: Arc<Self>, number: u32, size: u64, range: Range<u64>) -> ByteStream {
        let (first, end) = (
            range.start / self.block_len,
            range.end.div_ceil(self.block_len),
        );
        let skipped = first * self.block_len;
        let mut part = PartReader {
            codec: Codec::new(self.geometry),
            holders: self
                .holders
                .iter()
                .map(|holder| holder.shard)
                .enumerate()
                .collect(),
            shards: self,
            number,
            size,
        };
        let windows = stream::once(async move {
            let head = part.read_first_block(first).await?;
            let part = Arc::new(part);
            let starts = (first + 1..end).step_by(WINDOW_BLOCKS as usize);
            let rest = stream::iter(starts).map(move |start| {
                Arc::clone(&part).read_window(start..end.min(start + WINDOW_BLOCKS))
            });
            Ok::<_, Error>(stream::iter([Ok(head)]).chain(rest.buffered(WINDOWS_IN_FLIGHT)))
        });
        let pieces = windows
            .try_flatten()
            .map_ok(|pieces| stream::iter(pieces).map(Ok::<_, Error>))
            .try_flatten();
        slice(pieces.boxed(), range.start - skipped..range.end - skipped)
    }
}

struct PartReader {
    shards: Arc<Shards>,
    codec: Codec,
    number: u32,
    size: u64,
    /// The index of each holder to use, and the shard that it really has.
    holders: Vec<(usize, usize)>,
}

impl PartReader {
    /// Returns the offset of a block in the part, or the part's size.
    fn offset(&self, block: u64) -> u64 {
        self.size.min(block * self.shards.block_len)
    }

    /// Reads a block, and corrects for shards that contradict the others.
    ///
    /// A hash does not cover the position of its shard, so only parity reveals a misplaced file.
    async fn read_first_block(&mut self, index: u64) -> Result<Vec<Bytes>, Error> {
        let geometry = self.shards.geometry;
        let wanted = geometry.drives().min(geometry.data() + WITNESSES);
        let mut block = self.fetch(index..index + 1, wanted).await?.concat();
        if !self.is_consistent(&block) {
            block = self
                .fetch(index..index + 1, geometry.drives())
                .await?
                .concat();
            self.correct(&mut block).ok_or_else(|| {
                damaged("its shards contradict each other, as if files were moved between drives")
            })?;
        }
        self.decode(index, block)
    }

    async fn read_window(self: Arc<Self>, indexes: Range<u64>) -> Result<Vec<Bytes>, Error> {
        let blocks = self
            .fetch(indexes.clone(), self.shards.geometry.data())
            .await?;
        let mut pieces = Vec::new();
        for (index, block) in indexes.zip(blocks) {
            pieces.extend(self.decode(index, block)?);
        }
        Ok(pieces)
    }

    /// Reads from as few drives as possible until each block has `wanted` verified shards. Fewer
    /// are accepted if they are enough to decode it.
    async fn fetch(&self, indexes: Range<u64>, wanted: usize) -> Result<Vec<Block>, Error> {
        let geometry = self.shards.geometry;
        let position = |index| self.shards.file_len(self.offset(index));
        let range = position(indexes.start)..position(indexes.end);
        let mut blocks = Vec::from_iter(indexes.clone().map(|_| vec![None; geometry.drives()]));
        let mut unread = self.holders.iter();
        let (mut sound, mut unreachable) = (0, None);
        while sound < wanted && unread.len() > 0 {
            let (mut reads, mut sources) = (Vec::new(), Vec::new());
            for (holder, shard) in unread.by_ref().take(wanted - sound) {
                let holder = &self.shards.holders[*holder];
                reads.push(self.read_file(holder, range.clone()));
                sources.push((holder, *shard));
            }
            for (result, (holder, shard)) in join_all(reads).await.into_iter().zip(sources) {
                if let Err(DriveError::Unreachable(cause)) = &result {
                    unreachable = Some(format!("{}: {cause}", holder.drive.name()));
                }
                let mut frames = result.unwrap_or_default();
                for (index, block) in indexes.clone().zip(&mut blocks) {
                    let len = (position(index + 1) - position(index)) as usize;
                    if frames.len() >= len
                        && let Some(bytes) = verify(frames.split_to(len))
                    {
                        block[shard] = Some(bytes);
                    }
                }
            }
            let counts = blocks.iter().map(|block| block.iter().flatten().count());
            sound = counts.min().unwrap_or(wanted);
        }
        match unreachable {
            _ if sound >= geometry.data() => Ok(blocks),
            Some(cause) => Err(Error::Unavailable(cause)),
            None => Err(damaged(&format!(
                "part {} needs {} shards, but only {sound} are intact",
                self.number,
                geometry.data()
            ))),
        }
    }

    async fn read_file(&self, holder: &Holder, range: Range<u64>) -> Result<Bytes, DriveError> {
        let (path, base) = match &holder.location {
            Location::PartFiles => (format!("{}/part.{}", self.shards.dir, self.number), 0),
            Location::Inline(offset) => (self.shards.metadata_path.clone(), *offset),
            Location::Memory(shard) => {
                let end = shard.len().min(range.end as usize);
                return Ok(shard.slice(end.min(range.start as usize)..end));
            }
        };
        let range = base + range.start..base + range.end;
        read_range(&*holder.drive, &path, range).await
    }

    /// Computes the shards `targets` from the first shards that `block` has.
    fn rebuild(&self, block: &[Option<Bytes>], targets: &[usize]) -> Option<Vec<Vec<u8>>> {
        if targets.is_empty() {
            return Some(Vec::new());
        }
        let present = Vec::from_iter(block.iter().map(Option::as_deref));
        let mut shards = vec![vec![0; present.iter().flatten().next()?.len()]; targets.len()];
        let mut out = Vec::from_iter(shards.iter_mut().map(Vec::as_mut_slice));
        self.codec.rebuild(&present, targets, &mut out).ok()?;
        Some(shards)
    }

    /// Returns whether the shards beyond those that are needed agree with them.
    fn is_consistent(&self, block: &[Option<Bytes>]) -> bool {
        let present = (0..block.len()).filter(|shard| block[*shard].is_some());
        let spare = Vec::from_iter(present.skip(self.shards.geometry.data()));
        let mut needed = block.to_vec();
        spare.iter().for_each(|shard| needed[*shard] = None);
        self.rebuild(&needed, &spare).is_some_and(|expected| {
            let stored = spare.iter().filter_map(|shard| block[*shard].as_deref());
            stored.eq(expected.iter().map(Vec::as_slice))
        })
    }

    /// Undoes the exchange of two shards, or else drops one or two that the rest contradict.
    /// Returns `None` unless there is exactly one such explanation.
    fn correct(&mut self, block: &mut Block) -> Option<()> {
        let present = Vec::from_iter((0..block.len()).filter(|shard| block[*shard].is_some()));
        let mut pairs = Vec::new();
        for (position, last) in present.iter().enumerate() {
            pairs.extend(present[..position].iter().map(|first| vec![*first, *last]));
        }
        let agrees = |change: &dyn Fn(&mut Block)| {
            let mut changed = block.clone();
            change(&mut changed);
            self.is_consistent(&changed)
        };
        // This comes first, because an exchange can look like one wrong parity shard.
        let mut exchanges = pairs
            .iter()
            .filter(|pair| agrees(&|block| block.swap(pair[0], pair[1])));
        if let Some(pair) = exchanges.next() {
            exchanges.next().is_none().then_some(())?;
            block.swap(pair[0], pair[1]);
            for (_, shard) in self
                .holders
                .iter_mut()
                .filter(|(_, shard)| pair.contains(shard))
            {
                *shard = pair[0] + pair[1] - *shard;
            }
            return Some(());
        }
        // Each wrong shard takes two spare ones to identify.
        let spare = present.len() - self.shards.geometry.data();
        let drop = |block: &mut Block, wrong: &[usize]| {
            wrong.iter().for_each(|shard| block[*shard] = None)
        };
        let mut suspects = present.iter().map(|shard| vec![*shard]).chain(pairs);
        let wrong = suspects
            .find(|wrong| 2 * wrong.len() <= spare && agrees(&|block| drop(block, wrong)))?;
        drop(block, &wrong);
        self.holders.retain(|(_, shard)| !wrong.contains(shard));
        Some(())
    }

    /// Returns the data of a block, as its data shards without their padding.
    fn decode(&self, index: u64, mut block: Block) -> Result<Vec<Bytes>, Error> {
        let data = self.shards.geometry.data();
        let missing = Vec::from_iter((0..data).filter(|shard| block[*shard].is_none()));
        let rebuilt = self.rebuild(&block, &missing);
        let rebuilt = rebuilt.ok_or_else(|| damaged("too few of its shards are intact"))?;
        for (shard, bytes) in missing.into_iter().zip(rebuilt) {
            block[shard] = Some(bytes.into());
        }
        let mut left = (self.offset(index + 1) - self.offset(index)) as usize;
        let pieces = block.into_iter().take(data).flatten().map(|mut shard| {
            shard.truncate(left);
            left -= shard.len();
            shard
        });
        Ok(pieces.collect())
    }
}

/// Returns the shard in a frame if it matches the hash before it.
fn verify(mut frame: Bytes) -> Option<Bytes> {
    let (stored, shard) = frame.split_first_chunk::<HASH_LEN>()?;
    let hash = HighwayHasher::new(highway::Key(HASH_KEY)).hash256(shard);
    (hash.map(u64::to_le_bytes).as_flattened() == stored).then(|| frame.split_off(HASH_LEN))
}

/// Reads a range of any length. The result is shorter if the file ends.
pub(crate) async fn read_range(
    drive: &dyn DriveFiles,
    path: &str,
    range: Range<u64>,
) -> Result<Bytes, DriveError> {
    let mut pieces = Vec::new();
    for offset in range.clone().step_by(RESPONSE_LEN_MAX) {
        let len = (range.end - offset).min(RESPONSE_LEN_MAX as u64) as u32;
        let piece = drive.read(path.to_owned(), offset, len).await?;
        let is_short = piece.len() < len as usize;
        pieces.push(piece);
        if is_short {
            break;
        }
    }
    Ok(match &pieces[..] {
        [piece] => piece.clone(),
        _ => pieces.concat().into(),
    })
}
