//! Exposes a drive that was restored from a copy, even after its log has grown again.
//!
//! Each run of a drive skips to a log position that follows the clock, and the drive records the
//! positions that it skipped. It has never acknowledged those. A peer that knows one of them got it
//! from a run that the drive has lost.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::Mutex;
use types::{DriveNumber, Timestamp};

use super::batch::MAX_PEERS;
use super::entry::RebuildState;
use super::local::LocalDrive;
use super::queue::Job;
use super::shared::EngineState;
use super::watermarks::known_positions;
use crate::api::{DriveFuture, Error, MetaWrite};

/// The key of the gaps in the metadata KV.
const GAPS_KEY: &[u8] = b"drive/log-gaps";
/// How many gaps a drive retains, and how many positions of its peers' earlier runs.
const RETAINED_MAX: usize = 64;
/// The fewest positions that a run skips.
const GAP_LEN_MIN: u64 = 1 << 16;
/// The time of position 0, in Unix milliseconds: the start of 2026.
const CLOCK_ORIGIN_MS: u64 = 1_767_225_600_000;
/// More batches than a drive sustains per millisecond.
const POSITIONS_PER_MS: u64 = 64;
/// Limits the effect of a wrong clock, because peers store only 48 bits of a position.
const CLOCK_POSITION_MAX: u64 = 1 << 47;

/// The gaps in a drive's log, and the evidence that it has about those of its peers.
#[derive(Default)]
pub(super) struct LogGaps {
    /// The positions that were skipped since the last rebuild, oldest first.
    own: Mutex<VecDeque<Range<u64>>>,
    /// The last position of a peer before each of its gaps. The log stores only the highest one, so
    /// the peer's node might otherwise never see it.
    superseded: Mutex<VecDeque<(DriveNumber, u64)>>,
}

impl LogGaps {
    /// Loads the stored gaps. A drive that cannot read them has none.
    pub(super) fn load(shared: &EngineState) {
        let stored = shared.read_meta(GAPS_KEY).unwrap_or_default();
        let words = stored.iter().flat_map(|(_, value)| value.as_chunks().0);
        let words = Vec::from_iter(words.copied().map(u64::from_le_bytes));
        let gaps = words.as_chunks().0.iter().map(|&[start, end]| start..end);
        *shared.gaps.own.lock() = gaps.collect();
    }

    /// Retains the positions in `old` whose drives have skipped ahead in `new`.
    pub(super) fn record_peers(&self, old: &[u64; MAX_PEERS], new: &[u64; MAX_PEERS]) {
        let mut skipped = *old;
        for (entry, new) in skipped.iter_mut().zip(new) {
            if new.saturating_sub(*entry) < GAP_LEN_MIN {
                *entry = 0;
            }
        }
        for position in known_positions(&skipped) {
            push_bounded(&mut self.superseded.lock(), position);
        }
    }

    /// Returns the retained positions of peers, by drive number.
    pub(super) fn superseded(&self) -> Vec<(DriveNumber, u64)> {
        self.superseded.lock().iter().copied().collect()
    }
}

fn push_bounded<T>(list: &mut VecDeque<T>, item: T) {
    if list.len() == RETAINED_MAX {
        list.pop_front();
    }
    list.push_back(item);
}

impl LocalDrive {
    /// Skips to the log position of the time `now`, and records the gap. Call it before any peer
    /// can learn a position of this run.
    ///
    /// # Errors
    ///
    /// Fails if the drive cannot be written. The gap then counts only until the drive is closed.
    pub async fn start_run(&self, now: Timestamp) -> Result<(), Error> {
        let next = || self.shared.position.load(Ordering::Acquire) + 1;
        let start = next();
        let elapsed_ms = now.as_millis().saturating_sub(CLOCK_ORIGIN_MS);
        let by_clock = elapsed_ms.saturating_mul(POSITIONS_PER_MS);
        let end = by_clock.min(CLOCK_POSITION_MAX).max(start + GAP_LEN_MIN);
        let skipped = self.advance_log_past(end - 1).await;
        let resumed = next();
        // Until a batch follows the gap, the drive reports the one before it. That may have been
        // written meanwhile.
        let gap = if resumed > end { start } else { resumed }..end;
        push_bounded(&mut self.shared.gaps.own.lock(), gap);
        skipped?;
        if resumed <= end {
            return Err(Error::Full);
        }
        self.store_gaps().await
    }

    /// Returns whether a position that a peer has recorded for this drive lies in a gap of its log.
    /// The drive has then lost acknowledged writes. A rebuilding drive has none to lose.
    pub fn has_skipped(&self, position: u64) -> bool {
        let gaps = self.shared.gaps.own.lock();
        self.rebuild_state() == RebuildState::InSync
            && gaps.iter().any(|gap| gap.contains(&position))
    }

    /// Drops the gaps, because the drive was rebuilt or accepted as it is.
    pub(super) fn clear_gaps(&self) -> Option<DriveFuture<()>> {
        let gaps = std::mem::take(&mut *self.shared.gaps.own.lock());
        (!gaps.is_empty()).then(|| self.store_gaps())
    }

    fn store_gaps(&self) -> DriveFuture<()> {
        let gaps = self.shared.gaps.own.lock().clone();
        let words = gaps.into_iter().flat_map(|gap| [gap.start, gap.end]);
        let write = MetaWrite {
            key: Bytes::from_static(GAPS_KEY),
            value: Some(words.flat_map(u64::to_le_bytes).collect()),
        };
        self.submit_write(|reply_tx| Job::Meta(vec![write], reply_tx))
    }
}
