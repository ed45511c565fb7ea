//! Certificates and keys in files, in MinIO's layout.

use std::fs::{self, DirBuilder};
use std::iter::once;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use http_client::SUPPORTED_KEYS;
use rcgen::KeyPair;
use rustls::InconsistentKeys;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::CertifiedKey;

use crate::certs::details::CertInfo;
use crate::certs::{Error, key};
use crate::secret::Secret;

/// The shortest RSA modulus that rustls signs with.
const RSA_BITS_MIN: usize = 2048;

/// The subdirectory of trusted CAs. It is not searched for server certificates.
pub const CA_DIR: &str = "CAs";

/// The paths of a certificate chain and its private key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertPair {
    /// The PEM file of the chain, leaf first.
    pub certificate: PathBuf,
    /// The PEM file of the key. May be the same file.
    pub private_key: PathBuf,
}

/// The modification times and sizes of a pair's files, for detecting changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileStamp([Option<(SystemTime, u64)>; 2]);

impl CertPair {
    /// Returns `public.crt` and `private.key` in `directory`.
    pub fn in_directory(directory: &Path) -> Self {
        Self {
            certificate: directory.join("public.crt"),
            private_key: directory.join("private.key"),
        }
    }

    /// Returns a pair stored in one file, so that key and chain are replaced atomically.
    pub fn in_file(file: PathBuf) -> Self {
        Self {
            certificate: file.clone(),
            private_key: file,
        }
    }

    /// Returns the files' current modification times and sizes.
    pub fn stamp(&self) -> FileStamp {
        FileStamp([&self.certificate, &self.private_key].map(|path| {
            let found = fs::metadata(path).ok()?;
            Some((found.modified().ok()?, found.len()))
        }))
    }

    /// Reads both files; the key must belong to the first certificate.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read, parsed or decrypted, or the key does not match.
    pub fn read(&self, password: Option<&Secret>) -> Result<(CertifiedKey, CertInfo), Error> {
        let mismatch = |reason| Error::Mismatch {
            certificate: self.certificate.clone(),
            private_key: self.private_key.clone(),
            reason,
        };
        let details = CertInfo::read(&self.certificate)?;
        let key = key::read(&self.private_key, password)?;
        let key = default_provider().key_provider.load_private_key(key);
        let key = key.map_err(|_| Error::Invalid {
            path: self.private_key.clone(),
            problem: match details.rsa_bits {
                Some(bits @ ..RSA_BITS_MIN) => format!(
                    "the certificate's RSA key of {bits} bits is too short; issue a certificate \
                     for a key of at least {RSA_BITS_MIN} bits"
                ),
                _ => format!("the key is damaged or not supported; use {SUPPORTED_KEYS}"),
            },
        })?;
        // Checked here because rustls rejects the version 1 certificates that `openssl x509 -req`
        // creates.
        if key.public_key().as_deref() != Some(&details.public_key[..]) {
            return Err(mismatch(InconsistentKeys::KeyMismatch.into()));
        }
        let chain = once(&details.certificate).chain(&details.intermediates);
        Ok((CertifiedKey::new(chain.cloned().collect(), key), details))
    }

    /// Loads the pair for use as a client certificate.
    ///
    /// # Errors
    ///
    /// The same as [`Self::read`].
    pub fn certified_key(&self, password: Option<&Secret>) -> Result<CertifiedKey, Error> {
        self.read(password).map(|(key, _)| key)
    }

    /// Loads the key for issuing or renewing, after checking that it matches the certificate.
    ///
    /// # Errors
    ///
    /// Fails if [`Self::read`] does, or if the key's type cannot sign certificates.
    pub fn key_pair(&self, password: Option<&Secret>) -> Result<KeyPair, Error> {
        self.read(password)?;
        Ok(KeyPair::try_from(&key::read(&self.private_key, password)?)?)
    }
}

/// Reads a whole text file, with each PEM block on lines of its own.
///
/// # Errors
///
/// Returns [`Error::File`] with the path and the I/O error.
pub fn read(path: &Path) -> Result<Vec<u8>, Error> {
    support::read_pem_file(path).map_err(Error::file(path))
}

/// Reads all certificates in a PEM file.
pub(crate) fn chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let chain: Result<_, _> = CertificateDer::pem_slice_iter(&read(path)?).collect();
    chain.map_err(|reason| Error::pem(path, &reason))
}

/// Unix file permissions.
#[derive(Debug, Clone, Copy)]
pub enum FileMode {
    /// Readable only by the owner.
    Private = 0o600,
    /// Readable by all users.
    Public = 0o644,
}

/// Writes a file atomically and durably, creating its directory if needed.
///
/// # Errors
///
/// Fails if the file or its directory cannot be created, written or synced.
pub fn write_atomic(path: &Path, content: impl AsRef<[u8]>, mode: FileMode) -> Result<(), Error> {
    create_dir(path.parent().unwrap_or(path))
        .and_then(|()| support::write_atomic(path, content.as_ref(), mode as u32))
        .map_err(Error::file(path))
}

/// Creates `directory` and waits for an exclusive lock on it. Dropping the file releases the lock.
///
/// # Errors
///
/// Fails if the directory cannot be created or locked.
pub fn lock(directory: &Path) -> Result<fs::File, Error> {
    let opened = create_dir(directory).and_then(|()| fs::File::open(directory));
    let locked = opened.and_then(|file| file.lock().map(|()| file));
    locked.map_err(Error::file(directory))
}

fn create_dir(directory: &Path) -> std::io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o755)
        .create(directory)
}

/// Lists the pairs in the subdirectories of `directory`, sorted by path. An incomplete pair is
/// included, and fails when it is read.
///
/// # Errors
///
/// Fails if the directory cannot be listed.
pub fn pairs_in_subdirs(directory: &Path) -> Result<Vec<CertPair>, Error> {
    let file_error = |reason| Error::File {
        path: directory.to_owned(),
        reason,
    };
    let mut pairs = Vec::new();
    for entry in fs::read_dir(directory).map_err(file_error)? {
        let path = entry.map_err(file_error)?.path();
        let pair = CertPair::in_directory(&path);
        let has_files = pair.certificate.exists() || pair.private_key.exists();
        if has_files && path.file_name().is_some_and(|name| name != CA_DIR) {
            pairs.push(pair);
        }
    }
    pairs.sort_unstable_by(|a, b| a.certificate.cmp(&b.certificate));
    Ok(pairs)
}
