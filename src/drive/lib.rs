//! One disk: its log, its index, its shard files, and nothing of sets, quorums or HTTP.
//!
//! [`Drive`] is the contract; [`LocalDrive`] on a mount point and the twin in memory both keep
//! it, and one conformance suite checks both. Only this room calls `fsync`. It must not know how
//! many drives a set has, who the holder of a slot is, or what a row's bytes mean.

mod api;
mod cached_read;
mod encryption;
mod engine;
mod failpoint;
mod files;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod index;
#[cfg(any(test, feature = "memory"))]
mod memory;
mod os_error;
mod record_key;
#[cfg(any(test, feature = "suite"))]
mod suite;

pub use api::{
    Commit, CommitWatermark, Committed, Discard, Drive, DriveFuture, DriveRecord, DriveRecords,
    Error, Fence, Identity, MetaWrite, NO_SHARD, Record, RecordsRequest, Scan, ScanPage,
    ScanRecord, ShardRead, ShardReader, ShardStager, StagedShard, Status, VersionSelector,
    WatermarkUpdate,
};
pub use encryption::{Secret, new_deployment_id};
pub use engine::{
    DamagePolicy, Limits, LocalDrive, Loss, NEARLY_FULL_PERCENT, Options, RebuildState, Stats,
    min_drive_bytes, used_percent,
};
pub use failpoint::Failpoints;
pub use files::{
    BootstrapFile, DriveFormat, FormatError, PathState, format, inspect, inspect_unused,
    measure_speed, precreated_buckets, unformat,
};
#[cfg(any(test, feature = "memory"))]
pub use memory::{Fault, MemoryDrive};
pub use record_key::{KeySpace, RecordKey};
#[cfg(any(test, feature = "suite"))]
pub use suite::{DriveFactory, run_conformance_suite};

/// A directory on a drive that is its node's: no drive reads it, and none is foreign because of it.
pub const AUDIT_QUEUES: &str = "audit-queues";
