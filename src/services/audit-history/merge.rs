//! Merges a node's small segments, so that their number does not grow with time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::block::{BLOCK_LEN_TARGET, BLOCK_RECORDS_MAX, Block, BlockInfo};
use crate::manifest::Manifest;
use crate::seal::Writer;
use crate::segment::SegmentInfo;
use crate::{Error, History, compute, millis};

/// The most records, and the most bytes, in a merged segment.
const RECORDS_MAX: u64 = 1 << 16;
const LEN_MAX: u64 = 4 << 20;
/// The number of segments that are worth a merge, even if the result is still small.
const RUN_LEN: usize = 8;
/// The most segments in one merge.
const RUN_LEN_MAX: usize = 64;
/// Rewriting this many bytes is cheap, whatever it gains.
const SMALL_LEN: u64 = 32 << 10;
/// The longest period in a merged segment. Its oldest records are removed with its newest.
const SPAN_MAX_MS: u64 = 86_400_000;

/// Selects the latest run of adjacent segments that is worth merging.
///
/// No segment may make up most of a run, so a record is rewritten only a few times.
fn select_run(
    segments: &[SegmentInfo],
    span_max_ms: u64,
    unmergeable: &BTreeSet<Vec<u8>>,
) -> Option<Range<usize>> {
    (1..=segments.len()).rev().find_map(|end| {
        let (mut records, mut len, mut largest, mut best) = (0, 0, 0, None);
        let (mut oldest_ms, mut newest_ms) = (u64::MAX, 0);
        for start in (end.saturating_sub(RUN_LEN_MAX)..end).rev() {
            let segment = &segments[start];
            records += u64::from(segment.records);
            len += u64::from(segment.len);
            largest = u64::from(segment.len).max(largest);
            oldest_ms = segment.oldest_ms.min(oldest_ms);
            newest_ms = segment.newest_ms.max(newest_ms);
            if records > RECORDS_MAX
                || len > LEN_MAX
                || newest_ms.saturating_sub(oldest_ms) > span_max_ms
                || unmergeable.contains(&segment.hash)
            {
                break;
            }
            let is_large = records > RECORDS_MAX / 2 || len > LEN_MAX / 2;
            let is_balanced = largest * 3 <= len * 2 || len <= SMALL_LEN;
            if is_balanced && end - start >= if is_large { 2 } else { RUN_LEN } {
                best = Some(start..end);
            }
        }
        best
    })
}

/// Joins the consecutive blocks of each share, as far as they fit. The links are copied, never
/// computed, so that a merge cannot make a changed record look valid.
fn join_blocks(blocks: Vec<Block>) -> Result<Vec<Block>, Error> {
    let mut groups: BTreeMap<String, Vec<Vec<Block>>> = BTreeMap::new();
    for block in blocks {
        let groups = groups.entry(block.info.share.clone()).or_default();
        match groups
            .last_mut()
            .filter(|group| can_join(group, &block.info))
        {
            Some(group) => group.push(block),
            None => groups.push(vec![block]),
        }
    }
    let join = |group: Vec<Block>| match group.as_slice() {
        [] => Err(Error::Damaged),
        [only] => Ok(only.clone()),
        [first, .., last] => {
            let columns = group.iter().map(Block::decompress);
            let columns = columns.collect::<Result<Vec<_>, _>>()?;
            let mut records = Vec::new();
            for columns in &columns {
                records.extend(columns.records()?);
            }
            let links = (first.info.start.clone(), last.info.end.clone());
            Block::encode(&first.info.share, links, &records)
        }
    };
    groups.into_values().flatten().map(join).collect()
}

fn can_join(group: &[Block], next: &BlockInfo) -> bool {
    let infos = || group.iter().map(|block| &block.info).chain([next]);
    group.last().is_some_and(|last| last.info.end == next.start)
        && infos().map(BlockInfo::records).sum::<u64>() <= BLOCK_RECORDS_MAX
        && infos().map(|info| u64::from(info.raw_len)).sum::<u64>() <= BLOCK_LEN_TARGET
}

fn sizes_by_share(blocks: &[Block]) -> BTreeMap<String, u64> {
    let mut sizes = BTreeMap::new();
    for Block { info, .. } in blocks {
        *sizes.entry(info.share.clone()).or_default() += info.size();
    }
    sizes
}

impl History {
    /// Merges one run of this node's segments, if there is one.
    pub(crate) async fn merge(
        &self,
        writer: &mut Writer,
        chain: &str,
        manifest: &Manifest,
    ) -> Result<(), Error> {
        let span_max_ms = SPAN_MAX_MS.min(millis(self.recorder.settings().retention) / 8);
        let Some(run) = select_run(&manifest.segments, span_max_ms, &writer.unmergeable) else {
            return Ok(());
        };
        let old = &manifest.segments[run];
        let mut blocks = Vec::new();
        for segment in old {
            let read = self.read_segment(chain, segment).await;
            if matches!(read, Err(Error::Missing | Error::Damaged)) {
                writer.unmergeable.insert(segment.hash.clone());
            }
            blocks.extend(read?);
        }
        let before = sizes_by_share(&blocks);
        let blocks = compute(move || join_blocks(blocks)).await?;
        let after = sizes_by_share(&blocks);
        let recount = |manifest: &mut Manifest| {
            for ((name, before), after) in before.iter().zip(after.values()) {
                if let Some(share) = manifest.shares.get_mut(name) {
                    share.bytes = (share.bytes + after).saturating_sub(*before);
                }
            }
        };
        self.replace_segments(chain, old, &blocks, &recount).await?;
        Ok(())
    }
}
