//! Removes the oldest records of all nodes, by age and by space.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use support::tick;
use tokio::time::{Instant, sleep};

use crate::block::BlockInfo;
use crate::manifest::{Chain, Manifest, manifest_key};
use crate::segment::{SEGMENTS, SegmentInfo};
use crate::storage::{Listed, list_all};
use crate::{Error, History, SEAL_INTERVAL, millis};

/// The default limit is this fraction of the raw capacity, within [`DEFAULT_SIZES`].
const CAPACITY_DIVISOR: u64 = 100;
const DEFAULT_SIZES: (u64, u64) = (16 << 20, 10 << 30);
/// The longest time between two passes of the leader.
const PASS_INTERVAL_MAX: Duration = Duration::from_secs(3600);
const RETRY_DELAY: Duration = Duration::from_secs(4);
/// A younger segment may be about to be listed in its manifest.
const UNLISTED_AGE_MIN_MS: u64 = 3_600_000;

/// Returns by how many bytes each share exceeds the highest level at which all fit into `size`.
fn find_excess(sizes: &BTreeMap<&str, u64>, size: u64) -> BTreeMap<String, u64> {
    let mut sorted = Vec::from_iter(sizes.values().copied());
    sorted.sort_unstable();
    let (mut left, mut level) = (size, u64::MAX);
    for (index, bytes) in sorted.iter().enumerate() {
        let equal_part = left / (sorted.len() - index) as u64;
        if *bytes > equal_part {
            level = equal_part;
            break;
        }
        left -= bytes;
    }
    let over = sizes.iter().filter(|(_, bytes)| **bytes > level);
    over.map(|(name, bytes)| ((*name).to_owned(), bytes - level))
        .collect()
}

/// One pass over the segments of all chains, oldest first.
struct Pass {
    cutoff_ms: u64,
    /// The bytes that each share has yet to lose, on all nodes together.
    excess: BTreeMap<String, u64>,
}

impl Pass {
    fn may_affect(&self, manifest: &Manifest, segment: &SegmentInfo) -> bool {
        let may_be_in_segment = |name: &String| {
            let share = manifest.shares.get(name);
            share.is_some_and(|share| share.bytes > 0 && segment.newest_ms >= share.removed_ms)
        };
        segment.oldest_ms < self.cutoff_ms || self.excess.keys().any(may_be_in_segment)
    }

    /// Decides on the next block of a share.
    fn removes(&mut self, manifest: &Manifest, block: &BlockInfo) -> bool {
        let is_due = block.newest_ms < self.cutoff_ms || self.excess.contains_key(&block.share);
        // A share loses only its first block, which may follow a segment that cannot be read.
        let share = manifest.shares.get(&block.share);
        let is_first = share.is_none_or(|share| {
            block.start.count <= share.start.count || share.removed_ms < manifest.discarded_ms
        });
        if !is_due || !is_first {
            return false;
        }
        match self.excess.get_mut(&block.share) {
            Some(excess) if *excess > block.size() => *excess -= block.size(),
            _ => drop(self.excess.remove(&block.share)),
        }
        true
    }
}

impl History {
    /// Returns the most bytes that the records of all nodes may use.
    pub(crate) fn size_max(&self) -> u64 {
        let (min, max) = DEFAULT_SIZES;
        let derive = || match self.storage.capacity() {
            0 => max,
            capacity => (capacity / CAPACITY_DIVISOR).clamp(min, max),
        };
        self.recorder.settings().size.unwrap_or_else(derive)
    }

    /// Applies the retention when this node has added much, and on the leader also periodically and
    /// when the settings change.
    pub(crate) async fn run_retention(&self, is_leader: &(dyn Fn() -> bool + Sync)) {
        let mut applied = self.recorder.settings();
        let (mut last_timed, mut added_max) = (Instant::now(), 0);
        loop {
            tick(SEAL_INTERVAL).await;
            let settings = self.recorder.settings();
            let interval = PASS_INTERVAL_MAX.min(settings.retention / 8);
            let is_timed = (settings != applied || last_timed.elapsed() >= interval) && is_leader();
            let added = self.added_bytes.load(Ordering::Relaxed);
            if settings != applied {
                added_max = 0;
            }
            if !settings.is_enabled || (!is_timed && added <= added_max) {
                continue;
            }
            match self.apply_retention(is_timed).await {
                Ok(chains) => {
                    self.added_bytes.fetch_sub(added, Ordering::Relaxed);
                    added_max = self.size_max() / 20 / chains.max(1) as u64;
                    applied = settings;
                    if is_timed {
                        last_timed = Instant::now();
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "failed to remove old audit records");
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Removes expired records, and the oldest of the largest shares if space is short. With
    /// `sweeps`, also deletes expired objects that no manifest lists. Returns the number of chains.
    pub(crate) async fn apply_retention(&self, sweeps: bool) -> Result<usize, Error> {
        // One clock that is ahead must remove nothing. Without a majority, nothing expires.
        let now_ms = self.storage.majority_time_ms().unwrap_or(0);
        let now_ms = now_ms.min(self.recorder.now_ms());
        let cutoff_ms = now_ms.saturating_sub(millis(self.recorder.settings().retention));
        let chains = self.read_chains().await?;
        if !self.remove_blocks(&chains, cutoff_ms).await? {
            return Err(Error::unavailable("another writer replaced a segment"));
        }
        for (chain, manifest) in Chain::readable(&chains) {
            self.forget_expired(chain, manifest, cutoff_ms).await?;
        }
        if sweeps {
            let settled_ms = now_ms.saturating_sub(UNLISTED_AGE_MIN_MS);
            self.delete_unlisted(&chains, cutoff_ms.min(settled_ms))
                .await?;
        }
        Ok(chains.len())
    }

    /// Returns `false` if it gave way to another writer. Two nodes that start the same pass meet at
    /// its first segment, so the excess is removed only once.
    async fn remove_blocks(&self, chains: &[Chain], cutoff_ms: u64) -> Result<bool, Error> {
        let (mut sizes, mut queue, mut total) = (BTreeMap::new(), Vec::new(), 0);
        let mut manifests = BTreeMap::new();
        for (chain, manifest) in Chain::readable(chains) {
            manifests.insert(chain, manifest.clone());
            for (name, share) in &manifest.shares {
                *sizes.entry(name.as_str()).or_default() += share.bytes;
            }
            let mut time_ms = 0;
            for segment in &manifest.segments {
                time_ms = segment.oldest_ms.max(time_ms);
                total += u64::from(segment.len);
                queue.push((time_ms, chain, segment));
            }
        }
        queue.sort_by_key(|(time_ms, ..)| *time_ms);
        let size = self.size_max();
        let excess = (total > size).then(|| find_excess(&sizes, size / 10 * 9));
        let mut pass = Pass {
            cutoff_ms,
            excess: excess.unwrap_or_default(),
        };
        for (_, chain, segment) in queue {
            if let Some(manifest) = manifests.get_mut(chain)
                && pass.may_affect(manifest, segment)
                && !self.trim(&mut pass, chain, manifest, segment).await?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Rewrites a segment without the blocks that are due, and updates the copy of its manifest.
    async fn trim(
        &self,
        pass: &mut Pass,
        chain: &str,
        manifest: &mut Manifest,
        segment: &SegmentInfo,
    ) -> Result<bool, Error> {
        let old = std::slice::from_ref(segment);
        let blocks = match self.read_segment(chain, segment).await {
            Err(Error::Missing | Error::Damaged) => {
                if !self.read_manifest(chain).await?.segments.contains(segment) {
                    return Ok(false);
                }
                // The evidence stays until it expires, and must not keep later blocks from leaving.
                let discard = |manifest: &mut Manifest| {
                    manifest.discarded_ms = manifest.discarded_ms.max(segment.newest_ms);
                };
                discard(manifest);
                if segment.newest_ms >= pass.cutoff_ms {
                    return Ok(true);
                }
                return self.replace_segments(chain, old, &[], &discard).await;
            }
            blocks => blocks?,
        };
        let (mut kept, mut removed) = (Vec::new(), Vec::new());
        for block in blocks {
            if pass.removes(manifest, &block.info) {
                manifest.expire(&block.info);
                removed.push(block.info);
            } else {
                kept.push(block);
            }
        }
        if removed.is_empty() {
            return Ok(true);
        }
        let expire = |manifest: &mut Manifest| removed.iter().for_each(|it| manifest.expire(it));
        self.replace_segments(chain, old, &kept, &expire).await
    }

    /// Removes the expired gaps, and the shares that a complete pass has left without records.
    async fn forget_expired(
        &self,
        chain: &str,
        seen: &Manifest,
        cutoff_ms: u64,
    ) -> Result<(), Error> {
        let forget = |manifest: &mut Manifest| {
            let before = (manifest.gaps.len(), manifest.shares.len());
            manifest.gaps.retain(|gap| gap.to_ms >= cutoff_ms);
            let discarded_ms = manifest.discarded_ms;
            manifest.shares.retain(|_, share| {
                let is_empty = share.start == share.end || share.newest_ms <= discarded_ms;
                share.newest_ms >= cutoff_ms || !is_empty
            });
            before != (manifest.gaps.len(), manifest.shares.len())
        };
        let mut shares = seen.shares.values();
        if shares.any(|share| share.newest_ms < cutoff_ms)
            || seen.gaps.iter().any(|gap| gap.to_ms < cutoff_ms)
        {
            self.edit_manifest(chain, &forget).await?;
        }
        Ok(())
    }

    /// Deletes what crashes and damage have left behind, if it was written before `before_ms`.
    async fn delete_unlisted(&self, chains: &[Chain], before_ms: u64) -> Result<(), Error> {
        let mut expired = BTreeSet::new();
        let mut visit = |entry: Listed| {
            if entry.modified_ms < before_ms {
                expired.insert(entry.key);
            }
        };
        list_all(&*self.storage, SEGMENTS, &mut visit).await?;
        // Read again, because the pass has replaced segments.
        let current = if expired.is_empty() {
            Vec::new()
        } else {
            self.read_chains().await?
        };
        for chain in &current {
            match &chain.manifest {
                Ok(manifest) => {
                    for segment in &manifest.segments {
                        expired.remove(&segment.key(&chain.name));
                    }
                }
                Err(error @ Error::Unavailable(_)) => return Err(error.clone()),
                Err(_) => {}
            }
        }
        let is_lost =
            |chain: &&Chain| chain.manifest == Err(Error::Damaged) && chain.modified_ms < before_ms;
        let lost = Vec::from_iter(
            chains
                .iter()
                .filter(is_lost)
                .map(|it| manifest_key(&it.name)),
        );
        for key in expired.iter().chain(&lost) {
            self.storage.delete(key).await?;
        }
        Ok(())
    }
}
