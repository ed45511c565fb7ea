//! Background maintenance of a node's data.
//!
//! - **Healing.** Keys that reads and writes report as damaged (hints) are healed immediately. The
//!   heal scan finds what hints miss, and the scrub periodically verifies every shard.
//! - **Expiry** of objects by lifecycle rules, and of abandoned multipart uploads.
//! - **Coordination** between the store and the cluster state: leases, layout changes, bucket
//!   deletion and key re-wraps.
//!
//! Everything that walks stored keys is a [`Job`] of the node's [`JobRunner`]. A job that
//! works through a listing keeps its place in a [`Walk`]. So does a [`PrefixScan`], which runs
//! for a request instead.
//!
//! "Commit rule N" in comments refers to `docs/internals/commit-protocol.md`.
//!
//! # Invariants
//!
//! This crate only schedules and throttles work. Every repair is a commit by the leaseholder
//! (commit rule 11, heal), so the crate must not deal with drives, quorums or RPC itself.
//!
//! # Examples
//!
//! ```
//! use std::sync::Arc;
//!
//! use maintenance::{Maintenance, MaintenanceConfig};
//!
//! async fn maintain(store: Arc<store::Store>, shutdown: impl Future<Output = ()>) {
//!     let tasks = Maintenance::start(store, MaintenanceConfig::default());
//!     shutdown.await;
//!     println!("repaired {} copies", tasks.stats().repaired_copies());
//!     tasks.stop().await;
//! }
//! ```

mod buckets;
mod config;
mod environment;
mod expiry;
mod heal_job;
mod heal_scan;
mod layout_agent;
mod lease_allocator;
mod lease_renewal;
mod lifecycle_scan;
mod lifecycle_source;
mod parity;
mod prefix_scan;
mod rebuild;
mod relocation;
mod rewrap;
mod runner;
mod scrub;
mod stats;
mod store_sync;
mod tasks;
mod walk;

pub use buckets::{
    ClusterBucketState, DeleteBucketError, cancel_stale_deletions, delete_bucket, handle_forwarded,
    is_bucket_empty, store_versioning, sync_leaseholders,
};
pub use config::{MaintenanceConfig, MaintenanceConfigWatch};
pub use environment::{ClusterEnvironment, MajorityClock};
pub use heal_job::{HealJob, KeyHealResult};
pub use layout_agent::{awaits_purge, load_layout, run_layout_agent};
pub use lease_allocator::run_lease_allocator;
pub use lease_renewal::renew_leases;
pub use lifecycle_scan::run_lifecycle;
pub use lifecycle_source::{ClusterLifecycle, IsUnreplicated, LifecycleAudit};
pub use parity::{parity_status, run_parity};
pub use prefix_scan::stats::{PrefixScanMeter, PrefixScanStats};
pub use prefix_scan::{PrefixQuery, PrefixScan};
pub use relocation::run_relocation;
pub use rewrap::{Rewrapper, fail_mismatched_rewraps};
pub use runner::checkpoint::LocalCheckpoint;
pub use runner::{Extent, Job, JobError, JobRunner, ListedJob, Progress, Step};
pub use stats::MaintenanceStats;
pub use store_sync::{StoreSync, apply_layout, catch_up};
pub use tasks::{Maintenance, NamedTask};
pub use walk::versions::{KeyVersion, VersionCursor};
pub use walk::{Page, Walk};
