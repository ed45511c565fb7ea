//! X.509 certificates and private keys in PEM files: reading, issuing and verifying.
//!
//! # Invariants
//!
//! - Files are replaced atomically, so a concurrent reload never reads a partial file.
//! - A pair loads only if the key matches the certificate.

pub mod ca;
pub mod details;
pub mod files;
mod key;
pub mod trust;

use std::io;
use std::path::{Path, PathBuf};

use rustls::server::VerifierBuilderError;

/// A failure to load or generate certificates.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file that cannot be read or written.
    #[error("{}: {reason}", .path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        reason: io::Error,
    },
    /// A file without a valid PEM certificate or key.
    #[error("{}: no PEM certificate or key found: {reason}", .path.display())]
    Pem {
        /// The file.
        path: PathBuf,
        /// The parse error.
        reason: String,
    },
    /// A private key that cannot be decrypted.
    #[error("{}: cannot decrypt the key: {reason}", .path.display())]
    Encrypted {
        /// The key file.
        path: PathBuf,
        /// The cause or remedy.
        reason: &'static str,
    },
    /// A file that fails a check of `sarsen certs`.
    #[error("{}: {problem}", .path.display())]
    Invalid {
        /// The file or directory.
        path: PathBuf,
        /// The failed check.
        problem: String,
    },
    /// A key that does not match its certificate.
    #[error("{} and {} do not match: {reason}", .certificate.display(), .private_key.display())]
    Mismatch {
        /// The certificate's file.
        certificate: PathBuf,
        /// The key's file.
        private_key: PathBuf,
        /// The underlying error.
        reason: rustls::Error,
    },
    /// A certificate could not be generated.
    #[error("cannot generate a certificate: {0}")]
    Generate(#[from] rcgen::Error),
    /// The verifier for client certificates could not be built.
    #[error("cannot verify client certificates with the CAs in {places:?}: {reason}")]
    ClientVerifier {
        /// The CA files and directories.
        places: Vec<PathBuf>,
        /// The underlying error.
        reason: VerifierBuilderError,
    },
    /// TLS itself could not be set up.
    #[error("cannot set up TLS: {0}")]
    Setup(rustls::Error),
}

impl Error {
    /// Returns a function for `map_err` that adds `path` to an I/O error.
    pub fn file(path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        |reason| Self::File { path, reason }
    }

    pub(crate) fn pem(path: &Path, reason: &dyn std::fmt::Display) -> Self {
        Self::Pem {
            path: path.to_owned(),
            reason: reason.to_string(),
        }
    }
}
