//! What keeps a node's data whole by itself: hints are healed at once, a recount finds what hints
//! do not tell, a scrub reads every shard again and again. And what keeps store and ledger in step: leases,
//! the homes of slots, the end of buckets.
//!
//! Every repair is the holder's own commit (commit rule 11); this room only says when, and how fast.
//! It must not know drives, quorums or the wire.

mod buckets;
mod config;
mod environment;
mod expiry;
mod heal_job;
mod heal_scan;
mod lease_allocator;
mod lease_renewal;
mod migration;
mod rewrap;
mod scrub;
mod stats;
mod store_sync;
mod tasks;
mod usage;
mod version_pages;

pub use buckets::{
    ClusterBucketState, DeleteBucketError, cancel_stale_deletions, delete_bucket, handle_forwarded,
    is_bucket_empty, sync_leaseholders,
};
pub use config::{MaintenanceConfig, MaintenanceConfigWatch};
pub use environment::ClusterEnvironment;
pub use heal_job::{HealJob, KeyHealResult};
pub use lease_allocator::run_lease_allocator;
pub use lease_renewal::renew_leases;
pub use migration::{migrate_keys, slot_owners};
pub use rewrap::{Rewrapper, fail_mismatched_rewraps};
pub use stats::MaintenanceStats;
pub use store_sync::{StoreSync, catch_up};
pub use tasks::Maintenance;
pub use usage::{PartScan, count_bucket_usage};
