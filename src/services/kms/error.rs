//! Errors of key sources.

/// A failed key operation. No variant contains a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The server is unreachable, timed out, is sealed (Vault), or sent an invalid response.
    #[error("the key server is unavailable: {0}")]
    Unavailable(String),
    /// The server rejected the credentials, or they do not permit the operation.
    #[error("the key server denies access: {0}")]
    Denied(String),
    /// There is no master key of this name, or it is disabled or deleted.
    #[error("master key {0:?} does not exist or is disabled")]
    NoSuchKey(String),
    /// There is a master key of this name already.
    #[error("master key {0:?} already exists")]
    KeyExists(String),
    /// The master key of this name did not wrap this key, or not in this context.
    #[error("master key {0:?} does not decrypt this data key")]
    WrongKey(String),
    /// The master key exists, but has a format or type that cannot wrap keys. Retries do not help.
    #[error("master key {name:?} has an unusable format; it must be {expected}")]
    UnusableKey {
        /// The name of the master key.
        name: String,
        /// The format that this type of key server must hold.
        expected: &'static str,
    },
    /// The key source does not support the operation.
    #[error("not supported: {0}")]
    Unsupported(&'static str),
}
