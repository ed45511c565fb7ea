//! Size-tiered compaction of runs.

use std::ops::{Bound, Range};
use std::sync::Arc;

use super::merge::MergeIter;
use super::meta::RunMeta;
use super::run::{ReadMode, Run, SalvageItem};
use super::writer::RunWriter;
use crate::api::Error;

/// Number of runs in one size tier that triggers a compaction.
const FAN_OUT: usize = 8;
/// Runs below this size belong to the lowest tier.
const BASE_TIER_BYTES: u64 = 4 * 1024 * 1024;
/// Above this many runs, the cheapest compaction runs even if no tier is full.
const MAX_RUNS: usize = 20;
/// All runs are compacted once one in this many entries is a deletion, provided that there are at
/// least `MIN_DELETIONS`.
const DELETION_SHARE_DIVISOR: u64 = 3;
const MIN_DELETIONS: u64 = 10_000;

/// Chooses the adjacent runs to compact next, if any. `runs` is ordered newest first.
pub(crate) fn pick_compaction(runs: &[RunMeta]) -> Option<Range<usize>> {
    let tiers: Vec<u32> = runs.iter().map(|run| tier(run.bytes)).collect();
    let top = tiers.iter().max().copied().unwrap_or(0);
    let by_size = (0..=top).find_map(|tier| pick_in_tier(&tiers, tier));
    by_size
        .or_else(|| pick_by_deletions(runs))
        .or_else(|| pick_cheapest(runs))
}

fn tier(bytes: u64) -> u32 {
    (bytes / BASE_TIER_BYTES)
        .checked_ilog(FAN_OUT as u64)
        .map_or(0, |log| log + 1)
}

/// Finds adjacent runs of which at least `FAN_OUT` are in `tier` and none is larger. Smaller
/// neighbours are included.
fn pick_in_tier(tiers: &[u32], tier: u32) -> Option<Range<usize>> {
    let mut from = 0;
    let ends =
        (0..=tiers.len()).filter(|index| tiers.get(*index).is_none_or(|run_tier| *run_tier > tier));
    ends.map(|end| std::mem::replace(&mut from, end + 1)..end)
        .find(|range| {
            let window = tiers.get(range.clone()).unwrap_or_default();
            window.iter().filter(|run_tier| **run_tier == tier).count() >= FAN_OUT
        })
}

fn pick_by_deletions(runs: &[RunMeta]) -> Option<Range<usize>> {
    let deletions: u64 = runs.iter().map(|run| run.deletions).sum();
    let entries: u64 = runs.iter().map(|run| run.entries).sum();
    (deletions >= MIN_DELETIONS && deletions >= entries / DELETION_SHARE_DIVISOR)
        .then_some(0..runs.len())
}

/// If there are too many runs, finds the range that writes the fewest bytes per run eliminated.
fn pick_cheapest(runs: &[RunMeta]) -> Option<Range<usize>> {
    if runs.len() <= MAX_RUNS {
        return None;
    }
    let windows = (0..runs.len()).flat_map(|from| (from + 2..=runs.len()).map(move |to| from..to));
    windows.min_by_key(|range| {
        let bytes: u64 = runs
            .get(range.clone())
            .unwrap_or_default()
            .iter()
            .map(|run| run.bytes)
            .sum();
        bytes / (range.len() as u64 - 1)
    })
}

/// Whether a compaction includes the oldest run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depth {
    /// The oldest run is an input, so deletions can be dropped.
    Bottom,
    /// Older runs remain, so deletions must be kept.
    Above,
}

/// A compaction filter's decision about an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FilterDecision {
    /// Keep the entry.
    Keep,
    /// Delete the entry.
    #[cfg_attr(
        not(test),
        expect(
            dead_code,
            reason = "the engine removes records through the log, together with their files"
        )
    )]
    Drop,
}

/// Merges adjacent runs, ordered newest first, into one.
///
/// `filter` is called for every live entry, and its error aborts the merge. If older runs remain, a
/// dropped entry becomes a deletion, because they may contain the same key.
pub(crate) fn compact(
    inputs: &[Arc<Run>],
    depth: Depth,
    mut writer: RunWriter,
    mut filter: impl FnMut(&[u8], &[u8]) -> Result<FilterDecision, Error>,
) -> Result<RunMeta, Error> {
    let mut merge = MergeIter::new([], inputs, &[], ReadMode::Scan)?;
    while let Some((key, value)) = merge.next_entry()? {
        let kept = match value {
            Some(value) if filter(key, value)? == FilterDecision::Keep => Some(value),
            _ => None,
        };
        if kept.is_some() || depth == Depth::Above {
            writer.add(key, kept)?;
        }
    }
    writer.finish()
}

/// Copies a run after a read error. Fails if a block is still unreadable.
pub(crate) fn copy_run(run: &Run, mut writer: RunWriter) -> Result<RunMeta, Error> {
    run.for_each_salvageable(|item| match item {
        SalvageItem::Entry(key, value) => writer.add(key, value),
        SalvageItem::Gap(.., error) => Err(error),
    })?;
    writer.finish()
}

/// Copies the readable blocks of a damaged run.
///
/// A lost block may have contained deletions. All keys in its range that exist in `older_runs`
/// (newest first) are therefore deleted, so that none reappears.
///
/// Fails with the error of a block unless `may_discard` holds for that and the block's first key.
pub(crate) fn salvage(
    run: &Run,
    older_runs: &[Arc<Run>],
    mut writer: RunWriter,
    may_discard: &dyn Fn(&[u8], &Error) -> bool,
) -> Result<RunMeta, Error> {
    run.for_each_salvageable(|item| match item {
        SalvageItem::Entry(key, value) => writer.add(key, value),
        SalvageItem::Gap(from, _, error) if !may_discard(from, &error) => Err(error),
        SalvageItem::Gap(from, end, _) => write_deletions(older_runs, from, end, &mut writer),
    })?;
    writer.finish()
}

fn write_deletions(
    runs: &[Arc<Run>],
    from: &[u8],
    end: Bound<&[u8]>,
    writer: &mut RunWriter,
) -> Result<(), Error> {
    let mut merge = MergeIter::new([], runs, from, ReadMode::Scan)?;
    while let Some((key, _)) = merge.next()? {
        let past_end = match end {
            Bound::Included(last) => key > last,
            Bound::Excluded(end) => key >= end,
            Bound::Unbounded => false,
        };
        if past_end {
            break;
        }
        writer.add(key, None)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::encryption::RunId;

    fn runs(sizes: &[u64]) -> Vec<RunMeta> {
        let run = |bytes: &u64| RunMeta {
            id: RunId(0),
            entries: bytes / 150,
            deletions: 0,
            bytes: *bytes,
            first: [].into(),
            last: [].into(),
        };
        sizes.iter().map(run).collect()
    }

    #[test]
    fn merges_only_when_tier_has_eight_runs() {
        const MIB: u64 = 1 << 20;
        assert_eq!(pick_compaction(&runs(&[])), None);
        assert_eq!(pick_compaction(&runs(&[MIB; 7])), None);
        assert_eq!(pick_compaction(&runs(&[MIB; 8])), Some(0..8));
        let mut sizes = vec![3 * MIB; 8];
        sizes.extend([900 * MIB, 9000 * MIB]);
        assert_eq!(pick_compaction(&runs(&sizes)), Some(0..8));
        let mut sizes = vec![3 * MIB; 5];
        sizes.extend([40 * MIB; 8]);
        assert_eq!(
            pick_compaction(&runs(&sizes)),
            Some(0..13),
            "adjacent smaller runs are included"
        );
        let sizes = [9000, 1, 1, 1, 1, 1, 1, 1, 1, 700].map(|size| size * MIB);
        assert_eq!(
            pick_compaction(&runs(&sizes)),
            Some(1..9),
            "a larger run ends the range"
        );
    }

    #[test]
    fn merges_all_runs_when_deletions_accumulate() {
        let mut metas = runs(&[900 << 20, 1 << 30]);
        metas[0].deletions = 2_000_000;
        assert_eq!(pick_compaction(&metas), None);
        metas[0].deletions = 6_000_000;
        assert_eq!(pick_compaction(&metas), Some(0..2));
    }

    #[test]
    fn run_count_and_write_amplification_stay_bounded() {
        let flush = 8u64 << 20;
        let mut sizes = Vec::new();
        let mut written = 0u64;
        let mut peak_runs = 0;
        for _ in 0..4000 {
            sizes.insert(0, flush);
            while let Some(range) = pick_compaction(&runs(&sizes)) {
                assert!(range.len() >= 2);
                let merged: u64 = sizes[range.clone()].iter().sum();
                written += merged;
                sizes.splice(range, [merged]);
            }
            peak_runs = peak_runs.max(sizes.len());
        }
        assert!(peak_runs <= MAX_RUNS, "{peak_runs} runs");
        let factor = written as f64 / (4000 * flush) as f64;
        assert!(factor < 6.0, "each byte was merged {factor} times");
    }
}
