//! The nouns every room shares: names, ids, geometry, orders, ranges.
//!
//! Everything here is parsed once and always legal afterwards. This room knows no other
//! room, no clock, no file, no socket and no randomness.

mod geometry;
mod id;
mod name;
mod node;
mod range;
mod record;
mod request;
mod sequence;
mod time;
mod usage;
mod write_set;

pub use geometry::{Geometry, GeometryError};
pub use id::{DataId, DeploymentId, DriveId, IdError, Uuid};
pub use name::{BucketName, NameError, ObjectKey};
pub use node::{NodeId, StartId};
pub use range::{ByteRange, RangeError, RangeSpec};
pub use record::{DataLocation, Etag, RecordHeader, RecordKind, StorageClass};
pub use request::RequestId;
pub use sequence::{BucketId, Epoch, SequenceNumber, Slot, VersionId};
pub use time::{Timestamp, parse_duration};
pub use usage::BucketUsage;
pub use write_set::WriteSet;
