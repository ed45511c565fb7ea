//! Reads the objects on the drives of a stopped MinIO. `FORMAT.md` describes the formats.
//!
//! [`Deployment::open`] groups drives, which it reaches through [`DriveFiles`], into erasure sets.
//! A [`Walk`] then yields each [`Object`] of a bucket, and [`Deployment::read`] streams a
//! [`Version`].
//!
//! # Invariants
//!
//! - Nothing on the drives changes, except through [`Deployment::remove`].
//! - Every shard is verified before its bytes are used.
//! - What cannot be decided or understood is reported as an [`Obstacle`], never skipped.

mod attributes;
mod checksum;
mod compression;
mod content;
mod deployment;
mod encryption;
mod error;
mod files;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod local;
mod plain;
mod quorum;
mod set;
mod shards;
mod stream;
mod topology;
mod version;
mod walk;
mod xl_meta;

pub use deployment::{Deployment, Secrets, SetSummary};
pub use error::{Error, Obstacle};
pub use files::{
    DriveError, DriveFiles, Entry, Layout, Listing, METADATA_LEN_MAX, RESPONSE_LEN_MAX, SARSEN_DIR,
    SYSTEM_BUCKET, Space,
};
pub use local::LocalDrive;
pub use topology::UnusedDrive;
pub use version::{Checksum, Encryption, Object, Part, Version};
pub use walk::Walk;
