//! Why a deployment or a version cannot be read.

/// The failure of an operation on a [`Deployment`](crate::Deployment).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The drives do not form a readable deployment. The text has the cause and the remedy.
    #[error("{0}")]
    Deployment(String),
    /// Drives failed or did not respond. The operation may succeed later.
    #[error("{0}")]
    Unavailable(String),
    /// The version cannot be read. Repeating the operation does not help.
    #[error(transparent)]
    Unreadable(#[from] Obstacle),
}

/// Why a key or a version cannot be read. The message has the cause and the remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// Only the client has the key.
    #[error(
        "it is encrypted with a client's key (SSE-C); copy it from a running MinIO with that key"
    )]
    CustomerKey,
    /// The master key with this name is not available, or is not the one that MinIO used.
    #[error(
        "it is encrypted with the master key `{0}`, which is missing or wrong; set \
         MINIO_KMS_SECRET_KEY as it was for MinIO, or migrate it from a running MinIO"
    )]
    MasterKey(String),
    /// The data is in the remote tier with this name.
    #[error("its data is in the remote tier `{0}`; migrate it from a running MinIO")]
    Tiered(String),
    /// The object has the `xl.json` format of releases before mid-2020.
    #[error("it has the xl.json format of MinIO before mid-2020; migrate it from a running MinIO")]
    Legacy,
    /// More is damaged or missing than parity can repair.
    #[error("{0}; attach any missing drives, or restore it from a backup")]
    Damaged(String),
    /// The stored format has something that this crate does not know.
    #[error("{0}, which Sarsen cannot read; migrate it from a running MinIO")]
    Unsupported(String),
}

impl Obstacle {
    pub(crate) fn unsupported(what: &str) -> Self {
        Self::Unsupported(format!("it has {what}"))
    }
}
