//! The erasure-coded object store: objects, versions, multipart uploads, heal and pool migration.
//!
//! Any node encodes and stages the shards of a write. The leaseholder of the key's slot then checks
//! the preconditions, assigns a sequence number and commits the record to the drives. The `quorum`
//! crate makes the protocol's decisions, and this crate performs the I/O. It does not depend on
//! gRPC, Raft, IAM or the S3 wire format: leases are supplied through [`Store::grant`].
//!
//! Comments cite the rules and counterexamples of `docs/internals/commit-protocol.md` and use its
//! notation: k data shards, write quorum W.
//!
//! # Invariants
//!
//! - Each key is linearizable and has at most one commit in flight.
//! - A write is acknowledged only when W drives have synced it.
//! - A commit that has started continues even if its client disconnects.
//! - Drives reject requests from earlier leaseholders.
//!
//! # Example
//!
//! ```
//! use store::{Error, Store};
//! use types::{BucketId, ObjectKey};
//!
//! async fn object_size(store: &Store, bucket: BucketId, key: &ObjectKey) -> Result<u64, Error> {
//!     let current = store.find(bucket, key, None).await?;
//!     Ok(current.header.size)
//! }
//! ```

mod active_writes;
mod admission;
mod block;
mod bucket_state;
mod buffers;
mod commit;
mod complete;
mod counters;
mod damage;
mod data_ids;
mod delete;
mod digest;
mod drain;
mod error;
mod forward;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod get;
mod heal;
mod heal_parts;
mod heal_queue;
mod heal_scan;
mod inline;
mod inspect;
mod key_locks;
mod leaseholder;
mod list;
mod location;
mod lost;
mod md5;
mod messages;
mod metadata;
mod metadata_update;
mod migration;
mod migration_lookup;
mod offload;
mod part_cleanup;
mod parts;
mod pools;
mod preconditions;
mod put;
mod read_ahead;
mod recovery;
mod reencode;
mod relocate;
mod responses;
mod rewrite;
mod sample;
mod scan;
mod scan_coverage;
mod set;
mod shards;
mod slots;
mod store;
mod stragglers;
mod transport;
mod under_replicated;
mod unhealed;
mod union_scan;
mod upload;
mod upload_listing;
mod version_mac;
mod versions;
mod wire;
mod write_set;

pub use active_writes::BucketWriteGuard;
pub use bucket_state::BucketStateSource;
pub use complete::CompleteParams;
pub use counters::{Counters, HealEvent};
pub use damage::{DamageKind, DamagedVersion, Resolution};
pub use delete::{DeleteOutput, DeleteParams};
pub use digest::md5_of;
pub use error::{Cause, Error, WriteError};
pub use forward::IncomingRequest;
pub use get::StoredVersion;
pub use heal::{HealDepth, KeyHealReport};
pub use heal_scan::{HealScan, ScanStats, VerifiedDrive};
pub use inspect::DriveInspection;
pub use list::{ListItem, ListPage, ListRequest};
pub use metadata::{
    Checksum, ChecksumForm, ChecksumKind, ChecksumRequirement, Extent, ObjectMetadata,
};
pub use parts::{Part, PutPartParams};
pub use pools::SlotPool;
pub use preconditions::{EtagPattern, Preconditions};
pub use put::{Body, INLINE_MAX, PutOutput, PutParams, Versioning};
pub use relocate::MigrationPassStats;
pub use set::SetConfig;
pub use shards::Verification;
pub use store::Store;
pub use transport::{ForwardError, ForwardFuture, ForwardTransport, NoPeers};
pub use upload::{NewUpload, Upload};
pub use upload_listing::{ListedUpload, UploadsPage, UploadsRequest};
pub use versions::{ListedVersion, VersionsPage, VersionsRequest};
