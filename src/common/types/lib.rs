//! Core types shared by all crates: names, IDs, erasure geometry, sequence numbers and byte ranges.
//!
//! "Commit rule N" in comments refers to `docs/internals/commit-protocol.md`.
//!
//! # Invariants
//!
//! Values are validated when they are parsed, so code that receives one need not check it again.
//! The crate is pure (no I/O, clock or randomness) and depends on no other crate of the workspace.
//!
//! # Examples
//!
//! ```
//! use types::{BucketName, Geometry};
//!
//! assert!(BucketName::parse("Not_A_Bucket").is_err());
//!
//! let geometry = Geometry::new(12, 4)?;
//! assert_eq!((geometry.drives(), geometry.read_quorum()), (16, 8));
//! # Ok::<(), types::GeometryError>(())
//! ```

mod foreign;
mod geometry;
mod id;
mod name;
mod number;
mod object_lock;
mod range;
mod record;
mod request;
mod sequence;
mod slot_mask;
mod time;
mod units;
mod usage;
mod write_set;

pub use foreign::{ChangeTimes, Foreign, ForeignOrigin, sort_versions};
pub use geometry::{Geometry, GeometryError};
pub use id::{DataId, DeploymentId, DriveId, IdError};
pub use name::{BucketName, NameError, ObjectKey};
pub use number::{DriveNumber, NamespaceId, NodeId, StartId};
pub use object_lock::{
    DefaultRetention, ObjectLock, ObjectLockConfig, Retention, RetentionMode, RetentionPeriod,
};
pub use range::{ByteRange, RangeError, RangeSpec};
pub use record::{DataLocation, Etag, RecordHeader, RecordKind, StorageClass};
pub use request::RequestId;
pub use sequence::{BucketId, Epoch, SequenceNumber, Slot, VersionId};
pub use slot_mask::SlotMask;
pub use time::{NanoTimestamp, Timestamp, parse_duration};
pub use units::{format_size, parse_bool, parse_size};
pub use usage::{BucketUsage, QuotaCharge};
pub use write_set::WriteSet;
