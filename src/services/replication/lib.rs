//! Outgoing bucket replication to Sarsen, MinIO and plain S3 (`docs/internals/replication.md`).
//!
//! [`ReplicationRules`] queues a task with each change that a rule selects. The key's leaseholder
//! then reads the version's present state, makes the target match it, and stores a *receipt* in the
//! version. A change that fails becomes a dead letter, which the queue retries. A background scan
//! runs only if versions may have neither a current receipt nor an entry.
//!
//! # Invariants
//!
//! - A version is reported as `COMPLETED` only if its receipt shows that the target has
//!   acknowledged its present state.
//! - A replica is deleted only after a client has deleted its source version or, for a standby
//!   site, a lifecycle rule has expired that version.
//! - A replica that a client has deleted is not created again while that deletion is queued for
//!   another site. The store refuses it (see [`store::QueueRules::removal_targets`]).
//! - Only a response of the known target settles a queue entry. One that fails is kept as a dead
//!   letter, or recorded in the cluster state.
//! - No write waits for a target, or fails because of one.
//!
//! # Examples
//!
//! ```
//! use cluster_state::Bucket;
//! use store::StoredVersion;
//!
//! fn status_header(bucket: &Bucket, key: &str, found: &StoredVersion) -> Option<&'static str> {
//!     let version = replication::Version::new(bucket, key, &found.header, &found.metadata);
//!     version.status().map(replication::Status::as_str)
//! }
//! ```

mod backlog;
mod consumer;
mod counters;
mod decide;
mod delete;
mod export;
mod failure;
mod fence;
mod health;
mod link;
mod metrics;
mod plain;
mod remote;
mod replicator;
mod scan;
mod standby;
mod status;
mod task;
#[cfg(test)]
mod tests;

pub use backlog::BacklogFilter;
pub use counters::{NodeReport, TargetReport};
pub use export::{Plaintext, ReadPlaintext, VersionDecryptor};
pub use failure::Failure;
pub use remote::CheckedTarget;
pub use replicator::{FetchPeerReports, Replicator, ReplicatorConfig};
pub use status::{Status, Version, is_selected};
pub use task::ReplicationRules;
