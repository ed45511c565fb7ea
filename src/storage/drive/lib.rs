//! The storage engine of a single drive: a group-commit log, a sorted index and shard files.
//!
//! [`Drive`] is the interface. [`LocalDrive`] implements it on a directory, and `MemoryDrive`
//! implements it in memory for tests. One conformance suite checks both. Quorums, leases and the
//! meaning of object metadata belong to higher layers. `FORMAT.md` specifies the on-disk format.
//!
//! "Commit rule N" in comments refers to `docs/internals/commit-protocol.md`.
//!
//! # Invariants
//!
//! - A write is synced before it is acknowledged or visible to readers.
//! - A request whose [`Fence`] is below the stored one is rejected (commit rule 2, fencing).
//! - Data that cannot be read causes an [`Error`]. It is never reported as absent.
//!
//! # Example
//!
//! ```
//! use bytes::Bytes;
//! use drive::{Drive, Error, MetaWrite};
//!
//! async fn round_trip(drive: &dyn Drive) -> Result<(), Error> {
//!     let key = Bytes::from_static(b"greeting");
//!     let value = Some(Bytes::from_static(b"hello"));
//!     drive.meta_write(vec![MetaWrite { key: key.clone(), value }]).await?;
//!     assert_eq!(drive.meta_scan(key).await?.len(), 1);
//!     Ok(())
//! }
//! ```

mod api;
mod cached_read;
mod distribution;
mod encryption;
mod engine;
mod failpoint;
mod files;
mod format_level;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod heal_watermarks;
mod index;
mod local_copies;
#[cfg(any(test, feature = "memory"))]
mod memory;
mod namespace;
mod os_error;
mod queue_entry;
mod record_key;
mod shard_copy;
#[cfg(any(test, feature = "suite"))]
mod suite;
mod upload_pool;
mod usage;
mod window;

pub use api::{
    Commit, CommitAck, CommitWatermark, Discard, Drive, DriveFuture, DriveRecord, DriveRecords,
    Error, Fence, Identity, InlineFrames, MetaWrite, NO_SHARD, Record, RecordsRequest, Scan,
    ScanPage, ScanRecord, ShardRead, ShardReader, ShardStager, StageRequest, StagedShard, Status,
    UNSUPPORTED, VersionSelector, WatermarkUpdate,
};
pub use distribution::ObjectDistribution;
pub use encryption::Secret;
pub use engine::{
    DamagePolicy, IndexRange, Limits, LocalDrive, Loss, MIN_DRIVE_BYTES, NEARLY_FULL_PERCENT,
    Options, RebuildState, Stats, UnreadableBlocks, min_free_bytes, used_percent,
};
pub use erasure::FrameFormat;
pub use failpoint::Failpoints;
pub use files::{
    BACKGROUND_WAIT_MAX, BootstrapFile, BufferPool, DriveFormat, FormatError, IoTime, MetadataDir,
    MetadataLink, MetadataState, PathState, format, inspect, inspect_metadata, inspect_unused,
    is_litter, is_mount, measure_speed, precreated_buckets, unformat,
};
pub use format_level::{FormatLevel, TooNew, TooOld};
pub use heal_watermarks::HealWatermarks;
pub use local_copies::{CopyError, CopyFile, CopyRecord, CopyResult, CopyWrites, LocalCopies};
#[cfg(any(test, feature = "memory"))]
pub use memory::{Fault, MemoryDrive};
pub use namespace::{Qualify, Unqualify};
pub use queue_entry::{
    ChangeId, QueueEntry, QueueEntryId, QueueEntryKind, QueuePage, QueueRead, QueueScan, QueueWrite,
};
pub use record_key::{KeySpace, RecordKey};
pub use shard_copy::ShardCopy;
#[cfg(any(test, feature = "suite"))]
pub use suite::{DriveFactory, run_conformance_suite};
pub use upload_pool::{UploadBuffer, UploadPool};
pub use usage::{DriveUsage, INTERNAL_UPLOAD, UsageCounters};
pub use window::Window;

/// Name of the directory in which the node keeps its audit queues. The engine never reads it, and
/// its presence does not make a drive foreign.
pub const AUDIT_QUEUES: &str = "audit-queues";
