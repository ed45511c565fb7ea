//! The cluster's own objects, in a bucket that clients cannot reach
//! (`docs/internals/internal-bucket.md`).
//!
//! The objects are erasure-coded, healed and encrypted like any other, and all nodes see the same
//! ones. They have no versions. Each component keeps its objects under a prefix of its own.
//!
//! # Invariants
//!
//! - Nothing is written before the first put, or below format level 10.
//! - Each key is linearizable.
//! - Keys appear in logs and reports of damage, so they must not contain text from users.

mod error;
mod read;
mod write;

use std::sync::Arc;

use cluster_state::{ClusterState, FormatLevel};
use kms::Keyring;
use store::Store;
use types::{BucketId, Etag, ObjectKey};

pub use error::Error;
pub use read::{Entry, Listing, Object, Page};
pub use write::Condition;

/// The largest object, in bytes. Reads and writes hold their data in memory.
pub const OBJECT_LEN_MAX: usize = 16 << 20;
/// The longest metadata of an object, in bytes.
pub const METADATA_LEN_MAX: usize = 4 << 10;
/// The most entries in a [`Page`].
pub const PAGE_LEN_MAX: usize = 1_000;

const BUCKET: BucketId = BucketId::INTERNAL;
/// The name under which an object's metadata is stored as user metadata.
const METADATA_NAME: &str = "info";

/// Returns whether a write of this many bytes leaves enough space for clients.
pub type SpaceCheck = Box<dyn Fn(u64) -> bool + Send + Sync>;

/// Identifies one write of an object. Writing the same data again gives another tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Tag(Etag);

/// A node's handle of the internal bucket.
pub struct InternalBucket {
    store: Arc<Store>,
    cluster_state: Arc<ClusterState>,
    keyring: Arc<Keyring>,
    has_space: SpaceCheck,
}

impl InternalBucket {
    /// Creates a handle. Performs no I/O.
    pub fn new(
        store: &Arc<Store>,
        cluster_state: &Arc<ClusterState>,
        keyring: &Arc<Keyring>,
        has_space: SpaceCheck,
    ) -> Self {
        Self {
            store: Arc::clone(store),
            cluster_state: Arc::clone(cluster_state),
            keyring: Arc::clone(keyring),
            has_space,
        }
    }

    /// Checks that the bucket can be used. Every operation does so itself.
    ///
    /// # Errors
    ///
    /// [`Error::NotAvailableYet`] below format level 10.
    pub fn check_available(&self) -> Result<(), Error> {
        let is_available = self.cluster_state.view().format_level >= FormatLevel::V10;
        is_available.then_some(()).ok_or(Error::NotAvailableYet)
    }

    /// Checks that the bucket can be used, and that `key` is valid.
    fn check_key(&self, key: &str) -> Result<ObjectKey, Error> {
        self.check_available()?;
        Ok(ObjectKey::parse(key)?)
    }
}
