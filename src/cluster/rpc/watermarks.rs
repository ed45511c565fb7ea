//! Buffers commit watermarks for a remote drive until it acknowledges them.

use std::collections::BTreeMap;

use drive::{CommitWatermark, WatermarkUpdate};
use parking_lot::Mutex;
use types::{DriveNumber, Epoch, Slot};

/// Maximum number of pending watermarks. There is one per slot and epoch, so only a drive that was
/// offline for many leases exceeds this. A heal scan covers it when it returns.
const MARKS_MAX: usize = 16 * Slot::COUNT as usize;

/// Watermarks that a drive has not acknowledged. They only increase, so they are merged by maximum
/// and are safe to resend.
#[derive(Default)]
pub(crate) struct PendingWatermarks(Mutex<Pending>);

#[derive(Default)]
struct Pending {
    marks: BTreeMap<(Slot, Epoch), (u64, u64)>,
    floors: BTreeMap<Slot, Epoch>,
    peers: BTreeMap<DriveNumber, u64>,
    /// Incremented by every modification.
    version: u64,
}

impl Pending {
    fn is_empty(&self) -> bool {
        self.marks.is_empty() && self.floors.is_empty() && self.peers.is_empty()
    }

    fn to_watermarks(&self) -> WatermarkUpdate {
        let mark = |(&(slot, epoch), &(committed, complete)): (&(Slot, Epoch), &(u64, u64))| {
            CommitWatermark {
                slot,
                epoch,
                committed,
                complete,
            }
        };
        WatermarkUpdate {
            watermarks: self.marks.iter().map(mark).collect(),
            floors: self
                .floors
                .iter()
                .map(|(slot, value)| (*slot, *value))
                .collect(),
            peer_positions: self
                .peers
                .iter()
                .map(|(drive_index, value)| (*drive_index, *value))
                .collect(),
        }
    }

    fn clear(&mut self) {
        let version = self.version + 1;
        *self = Self {
            version,
            ..Self::default()
        };
    }
}

impl PendingWatermarks {
    pub(crate) fn add(&self, watermarks: WatermarkUpdate) {
        let mut pending = self.0.lock();
        pending.version += 1;
        for mark in watermarks.watermarks {
            let current = pending.marks.entry((mark.slot, mark.epoch)).or_default();
            *current = (current.0.max(mark.committed), current.1.max(mark.complete));
        }
        for (slot, epoch) in watermarks.floors {
            let current = pending.floors.entry(slot).or_default();
            *current = epoch.max(*current);
        }
        for (drive_index, position) in watermarks.peer_positions {
            let current = pending.peers.entry(drive_index).or_default();
            *current = position.max(*current);
        }
        while pending.marks.len() > MARKS_MAX {
            pending.marks.pop_first();
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Takes all watermarks to piggyback on a commit. They are requeued unless
    /// [`InFlightWatermarks::acknowledge`] is called.
    pub(crate) fn take(&self) -> Option<InFlightWatermarks<'_>> {
        let mut pending = self.0.lock();
        if pending.is_empty() {
            return None;
        }
        let watermarks = pending.to_watermarks();
        pending.clear();
        Some(InFlightWatermarks {
            pending: self,
            watermarks: Some(watermarks),
        })
    }

    /// Returns all watermarks, and the version to pass to [`Self::acknowledge`]. They stay queued,
    /// because a later commit may reach the drive first and must carry them too.
    pub(crate) fn snapshot(&self) -> (WatermarkUpdate, u64) {
        let pending = self.0.lock();
        (pending.to_watermarks(), pending.version)
    }

    /// Clears the watermarks, unless they changed after the snapshot at `version`.
    pub(crate) fn acknowledge(&self, version: u64) {
        let mut pending = self.0.lock();
        if pending.version == version {
            pending.clear();
        }
    }

    /// Drops all watermarks, because they do not apply to a replacement drive.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}

/// Watermarks that are being sent. Dropping this requeues them unless they were acknowledged.
pub(crate) struct InFlightWatermarks<'a> {
    pending: &'a PendingWatermarks,
    watermarks: Option<WatermarkUpdate>,
}

impl InFlightWatermarks<'_> {
    pub(crate) fn watermarks(&self) -> Option<&WatermarkUpdate> {
        self.watermarks.as_ref()
    }

    pub(crate) fn acknowledge(mut self) {
        self.watermarks = None;
    }
}

impl Drop for InFlightWatermarks<'_> {
    fn drop(&mut self) {
        if let Some(watermarks) = self.watermarks.take() {
            self.pending.add(watermarks);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(committed: u64) -> WatermarkUpdate {
        let mark = CommitWatermark {
            slot: Slot::new(1),
            epoch: Epoch::new(0, 1),
            committed,
            complete: 0,
        };
        WatermarkUpdate {
            watermarks: vec![mark],
            ..WatermarkUpdate::default()
        }
    }

    fn pending_mark(pending: &PendingWatermarks) -> Option<u64> {
        let (watermarks, _) = pending.snapshot();
        watermarks.watermarks.first().map(|mark| mark.committed)
    }

    #[test]
    fn unacknowledged_watermarks_are_requeued() {
        let pending = PendingWatermarks::default();
        pending.add(mark(5));
        let lost = pending.take();
        assert_eq!(pending_mark(&pending), None);
        pending.add(mark(3));
        drop(lost);
        assert_eq!(pending_mark(&pending), Some(5));
        let (_, version) = pending.snapshot();
        pending.add(mark(6));
        pending.acknowledge(version);
        assert_eq!(
            pending_mark(&pending),
            Some(6),
            "a newer watermark must stay queued"
        );
        pending.take().unwrap().acknowledge();
        assert!(pending.is_empty());
    }
}
