//! The errors of the internal bucket.

use crypto::CryptoError;
use types::{NameError, RangeError};

/// A failed operation on the internal bucket.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The cluster is below format level 10.
    #[error("not available yet: update all nodes, then run `sarsen admin update finalize`")]
    NotAvailableYet,
    /// The remaining space is reserved for clients. Reads and deletions still work.
    #[error("a drive is nearly full: delete objects, or add drives")]
    NoSpace,
    /// The [`Condition`](crate::Condition) of a put does not hold, and nothing was written. Or the
    /// object of a read kept changing.
    #[error("the object was created, changed or deleted by another writer")]
    Conflict,
    /// The data exceeds [`OBJECT_LEN_MAX`](crate::OBJECT_LEN_MAX), or the metadata
    /// [`METADATA_LEN_MAX`](crate::METADATA_LEN_MAX).
    #[error("the object or its metadata is too large")]
    TooLarge,
    /// The key is invalid.
    #[error(transparent)]
    InvalidKey(#[from] NameError),
    /// The range selects no byte of the object.
    #[error(transparent)]
    InvalidRange(#[from] RangeError),
    /// The object is lost, or fails to decrypt. It can still be replaced or deleted.
    #[error("the object is damaged: see `sarsen admin damage list`")]
    Damaged,
    /// The built-in master key is not usable. A put may still have taken effect.
    #[error(transparent)]
    MasterKey(#[from] kms::Error),
    /// The store is unavailable. A put or deletion may still take effect.
    #[error(transparent)]
    Store(store::Error),
}

impl From<store::Error> for Error {
    fn from(error: store::Error) -> Self {
        match error {
            store::Error::Full => Self::NoSpace,
            store::Error::Damaged => Self::Damaged,
            error => Self::Store(error),
        }
    }
}

impl From<CryptoError> for Error {
    fn from(_: CryptoError) -> Self {
        Self::Damaged
    }
}
