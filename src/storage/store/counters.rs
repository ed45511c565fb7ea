//! Counters for metrics, and heal events for traces.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use drive::RecordKey;
use layout::RelocationStats;
use lifecycle::ActionKind;
use metrics_page::{Page, Scope, labels};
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
#[derive(Clone, Copy, Default)]
struct LifecycleStats {
    /// Changes made as a leaseholder, in the order of [`ActionKind::ALL`].
    actions: [u64; ActionKind::ALL.len()],
    /// Versions and uploads that scans have evaluated.
    scanned: u64,
    /// Pages that could not be read, and nominations that failed.
    failures: u64,
    /// Finished scans of one bucket in one set.
    scans: u64,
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
    const ALL: [Self; 3] = [Self::InPlace, Self::OnDrives, Self::Streamed];

    /// Returns the value of the metric's label.
    fn as_str(self) -> &'static str {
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

    pub(crate) fn count_lock_denial(&self) {
        self.lock_denials.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_governance_bypass(&self) {
        self.governance_bypasses.fetch_add(1, Ordering::Relaxed);
    }

    /// Records a finished request that copied an object or part.
    pub fn count_copy(&self, path: CopyPath) {
        self.copies[path as usize].fetch_add(1, Ordering::Relaxed);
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

    pub(crate) fn write_metrics(&self, page: &mut Page) {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        if page.covers(&[Scope::Cluster]) {
            let help = "Object copies rewritten by heal.";
            page.counter("minio_heal_objects_heal_total", help, load(&self.repaired));
            let help = "Shards found missing or damaged by reads.";
            page.counter("sarsen_bad_shards_total", help, load(&self.bad_shards));
            let name = "sarsen_versions_reencoded_total";
            let help =
                "Writes repeated with more parity because a required drive failed or stalled.";
            page.counter(name, help, load(&self.reencoded));
            let help = "Stored versions whose parity was changed in the background.";
            page.counter("sarsen_parity_changes_total", help, self.parity_changes());
        }
        if page.covers(&[Scope::Cluster, Scope::Bucket]) {
            let help = "Keys that this node has rewritten at another width.";
            page.counter("sarsen_keys_moved_total", help, load(&self.moved));
            let name = "sarsen_layout_moved_bytes_total";
            let help = "Shard bytes that this node has copied to other drives for moves.";
            page.counter(name, help, load(&self.moved_shard_bytes));
        }
        if !page.covers(&[Scope::Node]) {
            return;
        }
        let name = "sarsen_object_lock_denials_total";
        let help = "Deletions and retention changes rejected because of a retention or legal hold.";
        page.counter(name, help, load(&self.lock_denials));
        let name = "sarsen_object_lock_bypasses_total";
        let help = "Deletions and retention changes that bypassed GOVERNANCE retention.";
        page.counter(name, help, load(&self.governance_bypasses));
        let copies = CopyPath::ALL.into_iter().zip(&self.copies);
        let mut paths = page.rows(copies, |(path, _)| labels(&[("path", path.as_str())]));
        let help =
            "Successful CopyObject and UploadPartCopy requests, by how they obtained their data.";
        paths.counter("sarsen_copies_total", help, |(_, count)| load(count));

        let lifecycle = *self.lifecycle.lock();
        let actions = ActionKind::ALL.into_iter().zip(lifecycle.actions);
        let mut actions = page.rows(actions, |(kind, _)| labels(&[("action", kind.as_str())]));
        let help = "Changes that this node made for lifecycle rules.";
        actions.counter("sarsen_lifecycle_actions_total", help, |(_, count)| *count);
        let help = "Versions and uploads that this node checked against lifecycle rules.";
        page.counter("minio_node_ilm_versions_scanned", help, lifecycle.scanned);
        let help = "Finished lifecycle scans of one bucket in one erasure set.";
        page.counter("sarsen_lifecycle_scans_total", help, lifecycle.scans);
        let help = "Listings and keys for which a lifecycle scan failed. They are retried.";
        page.counter("sarsen_lifecycle_failures_total", help, lifecycle.failures);
    }
}
