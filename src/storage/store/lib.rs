//! The erasure-coded object store: objects, versions, multipart uploads, heal and namespace relocation.
//!
//! Any node encodes and stages the shards of a write. The leaseholder of the key's slot then checks
//! the preconditions, assigns a sequence number and commits the record to the drives. The `quorum`
//! crate makes the protocol's decisions, and this crate performs the I/O. It does not depend on
//! gRPC, Raft, IAM or the S3 wire format: leases are supplied through [`Store::grant`].
//!
//! Comments cite the rules and counterexamples of `docs/internals/commit-protocol.md` and use its
//! notation: k data shards, write quorum W.
//!
//! # Terms
//!
//! - A *slot* is one of 1,024 hash partitions of the keys. Its *leaseholder* orders writes to it.
//! - A *fence* is the lowest lease epoch that a drive accepts for a slot.
//! - A drive *votes* if its responses count toward the read quorum. This is unrelated to Raft.
//! - A *drive admission* is the Raft entry that lets a new or damaged drive start its rebuild.
//! - A record is *void* if it provably never committed, and *undecidable* if only offline drives
//!   can show whether it did.
//! - A version is *lost* if too few valid shards remain to reconstruct it.
//! - All records of a slot from epochs below its *commit floor* are committed.
//!
//! # Modules
//!
//! Each module imports only those in the rows below it.
//!
//! | Module | Subject |
//! |---|---|
//! | `store` | [`Store`], [`Multipart`], [`Healer`], [`Relocator`], [`Expirer`]; routing |
//! | `relocation` | Ownership and relocation of a key that has two sets |
//! | `transfer` | Copying and deleting the data of a position that moves |
//! | `heal` | Repair of a key, heal scans and damage resolution |
//! | `queue` | [`Queue`]: creation, backlog, delivery, repair and relocation of queue entries |
//! | `namespaces` | The namespace of each slot |
//! | `parity` | Re-encoding of a stored version with another parity |
//! | `expiry` | Lifecycle rules, applied to one key |
//! | `metadata_update` | Tag, lock and envelope changes of versions and uploads |
//! | `multipart` | Uploads and their parts within a set |
//! | `list` | Index scans and listings |
//! | `object` | Lookup, put, delete, object lock and foreign versions within a set |
//! | `commit` | Quorum commits and recovery reads |
//! | `shards` | Staging and reading of shards |
//! | `set` | The rows, drives, leases, locks and heal queue of a namespace |
//! | `counters` | Metrics |
//! | `protocol` | Parameters, results and forwarded messages |
//! | `record`, `encoding` | Record metadata and location; erasure coding and digests |
//! | `idle_cores` | Parallel work for one request while cores are idle |
//! | `error` | Error types |
//!
//! Two methods of `ErasureSet` are called from lower rows: `dispatch`, to reach the leaseholder,
//! and `find`, to resume a stream whose shard files were replaced.
//!
//! # Invariants
//!
//! - Each key is linearizable and has at most one commit in flight.
//! - A write is acknowledged only when W drives have synced it.
//! - A commit that has started continues even if its client disconnects.
//! - Drives reject requests from earlier leaseholders.
//! - No operation removes a version that object lock protects, or weakens its retention.
//! - The queue entries of a change are committed atomically with its record.
//!
//! # Examples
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

mod commit;
mod counters;
mod encoding;
mod error;
mod expiry;
#[cfg(feature = "fixture")]
mod fixture;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod heal;
mod idle_cores;
mod list;
mod metadata_update;
mod metrics;
mod multipart;
mod namespaces;
mod object;
mod parity;
mod protocol;
mod queue;
mod record;
mod relocation;
mod set;
mod shards;
mod store;
mod transfer;

pub use commit::upload::Upload;
pub use counters::{CopyPath, Counters, HealEvent, HealObserver};
pub use drive::InlineFrames;
pub use encoding::digest::md5_of;
pub use error::{Cause, Error, WriteError};
pub use heal::rebuild::{Rebuild, RebuildStep};
pub use heal::scan::{HealScan, ScanStats};
pub use heal::scrub::Scrub;
pub use list::versions::{ListedVersion, VersionsPage, VersionsRequest};
pub use list::{ListItem, ListPage, ListRequest};

pub use idle_cores::IdleCores;
pub use object::revision::{VersionChoice, revision_of};
pub use protocol::foreign::{ForeignMetadata, ForeignRemoval, ForeignVersion};
pub use protocol::heal::{
    DamageKind, DamagedVersion, HealDepth, KeyHealReport, Resolution, VerifiedDrive,
};
pub use protocol::parity::ParityLimits;
pub use protocol::partition::PartitionId;
pub use protocol::preconditions::{EtagPattern, ObjectMatch, Preconditions};
pub use protocol::queue::{
    BacklogLimit, Change, ChangeKind, ChangeOrigin, CurrentVersion, EventContext, ListedQueueEntry,
    NewEntry, PayloadSummary, QueueAction, QueueReport, QueueRules, QueueSelection, TargetId,
    WhenFull,
};
pub use protocol::transport::{ForwardError, ForwardFuture, ForwardTransport, NoPeers};
pub use protocol::write::{
    CompleteParams, DeleteOutput, DeleteParams, INLINE_MAX, NewUpload, Part, PutOutput, PutParams,
    PutPartParams, RetentionChange, Versioning,
};
pub use queue::consumer::{DeliveryLimits, DeliveryOutcome, QueueConsumer, QueuedEntry};
pub use queue::handle::Queue;
pub use queue::stats::{QueueProgress, TargetStats};
pub use record::metadata::{
    Checksum, ChecksumForm, ChecksumKind, ChecksumRequirement, Extent, ObjectMetadata,
};
pub use record::receipt::{Receipt, ReceiptState};
pub use relocation::space::DriveSpace;
pub use set::bucket_state::{BucketStateSource, ClusterClock};
pub use set::downloads::Downloads;
pub use set::lifecycle_source::{LifecycleChange, LifecycleSource};
pub use set::services::{HISTORY_WINDOW_LEN, QUEUE_WINDOW_LEN, StoreServices};
pub use shards::Verification;
pub use shards::body::Body;
pub use shards::copy::ExtentCopy;
pub use shards::decrypt::decrypt_version;
pub use shards::pieces::PieceReader;
pub use shards::stream::StoredVersion;
pub use store::drain::BucketWriteGuard;
pub use store::drives::DriveInspection;
pub use store::expirer::{DueAction, DueKey, Expirer, ExpiryPage, ExpiryScan, ScanPosition};
pub use store::forward::IncomingRequest;
pub use store::healer::Healer;
pub use store::mover::Mover;
pub use store::multipart::Multipart;
pub use store::multipart::listing::{AbortedPage, ListedUpload, UploadsPage, UploadsRequest};
pub use store::reencoder::{ParityCandidate, ParityPage, Reencoder};
pub use store::relocator::{RelocationObstacles, RelocationPass, RelocationPassStats, Relocator};
pub use store::{Store, StoreConfig};
pub use transfer::purge::Purge;
pub use transfer::{MOVE_CONCURRENCY_MAX, Route, Transfer, TransferKind};
