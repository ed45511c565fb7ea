//! The parameters and results of heal, heal scans and damage resolution.

use quorum::DriveMask;
use types::{DriveNumber, Epoch, RecordHeader, SlotMask, Timestamp};

/// How thoroughly heal checks a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum HealDepth {
    /// Check that every drive has the record and its shard files.
    Records,
    /// Read and verify every shard.
    Shards,
}

/// A request to the leaseholder to repair a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HealRequest {
    pub(crate) depth: HealDepth,
    /// The set's membership index as the sender knows it. A leaseholder with an older one could
    /// report on a drive that has been replaced.
    pub(crate) membership: Epoch,
    /// Whether it asks for the result of a heal that an earlier request left running.
    pub(crate) is_resumed: bool,
}

/// The result of healing one record key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyHealReport {
    /// The number of versions in the last round, including tombstones.
    pub versions: u64,
    /// Versions that are intact on all drives.
    pub healthy: u64,
    /// Versions with too few valid shards, even if all offline drives return.
    pub lost: u64,
    /// Versions that only offline drives can confirm or restore.
    pub undecidable: u64,
    /// Replicas that were rewritten.
    pub repaired: u64,
    /// Tombstones collected from all drives.
    pub collected_tombstones: u64,
    /// Void and superseded records that were removed, counted once per drive.
    pub discarded_records: u64,
    /// The drives that were not known to have every version before the repair.
    pub stale_before: DriveMask,
    /// The drives that are not known to have every version, or what remains of a lost one.
    pub stale_after: DriveMask,
    /// Whether every drive responded, every version is healthy, and no drive has an uncommitted
    /// record.
    pub clean: bool,
}

impl KeyHealReport {
    /// Whether a version is lost or undecidable.
    pub fn is_damaged(&self) -> bool {
        self.lost + self.undecidable > 0
    }

    /// Returns the initial report, in which all drives count as stale.
    pub(crate) fn unknown(drives: usize) -> Self {
        Self {
            versions: 0,
            healthy: 0,
            lost: 0,
            undecidable: 0,
            repaired: 0,
            collected_tombstones: 0,
            discarded_records: 0,
            stale_before: DriveMask::all(drives),
            stale_after: DriveMask::all(drives),
            clean: false,
        }
    }
}

/// A drive whose rebuild is complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VerifiedDrive {
    /// Its number.
    pub drive: DriveNumber,
    /// The highest membership index of its rows when the rebuild started, or zero if it has none. The
    /// result applies only if the drive was admitted by then.
    pub membership_epoch: Epoch,
}

/// The slots whose queue entries a drive has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DriveCoverage {
    pub(crate) drive_index: usize,
    /// The set's membership index when the entries were copied.
    pub(crate) membership: Epoch,
    pub(crate) slots: SlotMask,
}

/// Why a version cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DamageKind {
    /// Too few good shards remain, even if all offline drives return.
    Lost,
    /// An interrupted write whose outcome depends on offline drives, or a version that needs the
    /// shards of a drive that was given up and may return.
    Undecidable,
}

/// A version that cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DamagedVersion {
    /// Its newest record.
    pub header: RecordHeader,
    /// Why it cannot be read.
    pub kind: DamageKind,
    /// The content that it overwrote, or else the next older version. `None` if that is unreadable.
    pub previous: Option<RecordHeader>,
}

/// An operator's decision about a damaged version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resolution {
    /// The damaged record.
    pub damaged: RecordHeader,
    /// [`DamagedVersion::previous`] to revert, or `None` to delete the version.
    pub revert_to: Option<RecordHeader>,
    /// Wall-clock time of the decision.
    pub now: Timestamp,
}
