//! Counters for metrics, and heal events for traces.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use drive::RecordKey;
use layout::RelocationStats;
use lifecycle::ActionKind;
use parking_lot::Mutex;
use tokio::time::Instant;
use types::RecordHeader;

use crate::error::Error;
use crate::protocol::heal::KeyHealReport;

/// A finished heal attempt on one record key.
pub struct HealEvent<'a> {
    /// The key that was examined.
    pub record_key: &'a RecordKey,
    /// The time taken, including repairs.
    pub duration: Duration,
    /// The result of the attempt.
    pub result: &'a Result<KeyHealReport, Error>,
}

/// A callback for heal events. It must not block.
pub type HealObserver = Box<dyn Fn(&HealEvent<'_>) + Send + Sync>;

/// What lifecycle rules have done on this process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LifecycleStats {
    /// Changes made as a leaseholder, in the order of [`ActionKind::ALL`].
    pub actions: [u64; ActionKind::ALL.len()],
    /// Versions and uploads that scans have evaluated.
    pub scanned: u64,
    /// Pages that could not be read, and nominations that failed.
    pub failures: u64,
    /// Finished scans of one bucket in one set.
    pub scans: u64,
}

/// How a copy of an object or part obtained its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyPath {
    /// It took over the shard files of the version that it replaced.
    InPlace,
    /// Each shard file was copied.
    OnDrives,
    /// It read and encoded the data.
    Streamed,
}

impl CopyPath {
    /// All paths.
    pub const ALL: [Self; 3] = [Self::InPlace, Self::OnDrives, Self::Streamed];

    /// Returns the value of the metric's label.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::InPlace => "in_place",
            Self::OnDrives => "on_drives",
            Self::Streamed => "streamed",
        }
    }
}

/// Cumulative counters since the store was created.
#[derive(Default)]
pub struct Counters {
    bad_shards: AtomicU64,
    repaired: AtomicU64,
    unrecoverable: AtomicU64,
    tombstones: AtomicU64,
    tombstones_retained_until: Mutex<Option<Instant>>,
    renewal_requests: AtomicU64,
    reencoded: AtomicU64,
    parity_changes: AtomicU64,
    moved: AtomicU64,
    moved_records: AtomicU64,
    moved_shard_bytes: AtomicU64,
    presumed_listings: AtomicU64,
    damage_changes: AtomicU64,
    lock_denials: AtomicU64,
    governance_bypasses: AtomicU64,
    copies: [AtomicU64; CopyPath::ALL.len()],
    lifecycle: Mutex<LifecycleStats>,
    unreported_moves: Mutex<RelocationStats>,
}

impl Counters {
    /// Shards or frames that reads found missing, truncated, misplaced or corrupt.
    pub fn bad_shards(&self) -> u64 {
        self.bad_shards.load(Ordering::Relaxed)
    }

    /// Records and shards that heal has rewritten.
    pub fn repaired_copies(&self) -> u64 {
        self.repaired.load(Ordering::Relaxed)
    }

    /// Heal attempts that found a version with too few valid shards to be reconstructed.
    pub fn unrecoverable(&self) -> u64 {
        self.unrecoverable.load(Ordering::Relaxed)
    }

    /// Versions that were read and written again because their write lost a required drive.
    pub fn reencoded_versions(&self) -> u64 {
        self.reencoded.load(Ordering::Relaxed)
    }

    /// Stored versions that this process has given another parity in the background.
    pub fn parity_changes(&self) -> u64 {
        self.parity_changes.load(Ordering::Relaxed)
    }

    pub(crate) fn count_parity_change(&self) {
        self.parity_changes.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that were copied from this node's drives because their position moves.
    pub fn moved_records(&self) -> u64 {
        self.moved_records.load(Ordering::Relaxed)
    }

    /// The bytes of their shards.
    pub fn moved_shard_bytes(&self) -> u64 {
        self.moved_shard_bytes.load(Ordering::Relaxed)
    }

    /// Tombstones that this process has committed.
    pub fn tombstones(&self) -> u64 {
        self.tombstones.load(Ordering::Relaxed)
    }

    /// Returns whether some of those cannot be collected yet, even under a new lease.
    pub fn has_retained_tombstones(&self) -> bool {
        Some(Instant::now()) < *self.tombstones_retained_until.lock()
    }

    pub(crate) fn retain_tombstone(&self, retention: Duration) {
        *self.tombstones_retained_until.lock() = Some(Instant::now() + retention);
    }

    /// Returns whether an import waits for a lease renewal, and clears the request.
    pub fn take_renewal_request(&self) -> bool {
        self.renewal_requests.swap(0, Ordering::Relaxed) > 0
    }

    pub(crate) fn request_lease_renewal(&self) {
        self.renewal_requests.fetch_add(1, Ordering::Relaxed);
    }

    /// Keys that this process has moved to another namespace.
    pub fn moved_keys(&self) -> u64 {
        self.moved.load(Ordering::Relaxed)
    }

    /// Keys that a listing showed without proof that their newest record committed.
    pub fn presumed_listings(&self) -> u64 {
        self.presumed_listings.load(Ordering::Relaxed)
    }

    /// Commits to keys that heal could not repair. Each may have removed a damaged version.
    pub fn damage_changes(&self) -> u64 {
        self.damage_changes.load(Ordering::Relaxed)
    }

    /// Deletions and retention changes that this process rejected because of object lock.
    pub fn lock_denials(&self) -> u64 {
        self.lock_denials.load(Ordering::Relaxed)
    }

    /// Deletions and retention changes that this process allowed only because they bypassed
    /// GOVERNANCE retention.
    pub fn governance_bypasses(&self) -> u64 {
        self.governance_bypasses.load(Ordering::Relaxed)
    }

    pub(crate) fn count_lock_denial(&self) {
        self.lock_denials.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_governance_bypass(&self) {
        self.governance_bypasses.fetch_add(1, Ordering::Relaxed);
    }

    /// Objects and parts that this process has copied on one path.
    pub fn copies(&self, path: CopyPath) -> u64 {
        self.copies[path as usize].load(Ordering::Relaxed)
    }

    /// Records a finished request that copied an object or part.
    pub fn count_copy(&self, path: CopyPath) {
        self.copies[path as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the counters of lifecycle rules.
    pub fn lifecycle(&self) -> LifecycleStats {
        *self.lifecycle.lock()
    }

    /// Records one page of a lifecycle scan.
    pub fn count_lifecycle_page(&self, scanned: u64, failures: u64, is_last: bool) {
        let mut stats = self.lifecycle.lock();
        stats.scanned += scanned;
        stats.failures += failures;
        stats.scans += u64::from(is_last);
    }

    pub(crate) fn count_lifecycle_action(&self, kind: ActionKind) {
        if let Some(count) = self.lifecycle.lock().actions.get_mut(kind as usize) {
            *count += 1;
        }
    }

    pub(crate) fn count_presumed_listing(&self) {
        self.presumed_listings.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_damage_change(&self) {
        self.damage_changes.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns what has relocated since the last call.
    pub fn take_unreported_moves(&self) -> RelocationStats {
        std::mem::take(&mut self.unreported_moves.lock())
    }

    pub(crate) fn count_bad_shard(&self) {
        self.bad_shards.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_moved_record(&self, bytes: u64) {
        self.moved_records.fetch_add(1, Ordering::Relaxed);
        self.moved_shard_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn count_reencoded(&self) {
        self.reencoded.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_repair(&self) {
        self.repaired.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_tombstone(&self) {
        self.tombstones.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_moved_key(&self, headers: &[RecordHeader]) {
        let mut unreported = self.unreported_moves.lock();
        unreported.objects += 1;
        unreported.versions += headers.len() as u64;
        unreported.bytes += headers.iter().map(|header| header.size).sum::<u64>();
        self.moved.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_unrecoverable(&self) {
        self.unrecoverable.fetch_add(1, Ordering::Relaxed);
    }
}
