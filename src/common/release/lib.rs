//! Release bundles: their format, and the verification of their signature and digest.
//!
//! A bundle is an uncompressed tar archive with three files, in this order:
//!
//! | File | Contents |
//! |---|---|
//! | `manifest.json` | A [`Manifest`] |
//! | `manifest.json.minisig` | Its [minisign](https://jedisct1.github.io/minisign/) signature |
//! | `sarsen` | The binary, whose size and SHA-256 digest are in the manifest |
//!
//! Packages and nodes hold the same three parts as one executable file; see [`Bundle::trailer`].
//!
//! # Invariants
//!
//! - A manifest is parsed only after its signature has been verified.
//! - Without a trusted key, every bundle is rejected.
//! - Unknown fields of the manifest and additional files are ignored, so that later releases can
//!   add them.
//!
//! # Examples
//!
//! ```
//! use release::{Bundle, Error};
//!
//! assert!(matches!(Bundle::parse(b"<html>"), Err(Error::NotABundle)));
//! assert!(release::is_newer("1.10.0", "1.9.0"));
//! ```

mod signed_binary;
#[cfg(test)]
mod tests;

use std::env::consts::{ARCH, OS};
use std::io::{self, Read};
use std::ops::RangeInclusive;

use minisign_verify::{PublicKey, Signature};
use semver::Version;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
pub use signed_binary::RUNNING_BINARY;

/// The version of this build. `scripts/release VERSION` overrides the one in `Cargo.toml`.
pub const VERSION: &str = match option_env!("SARSEN_RELEASE_VERSION") {
    Some(version) => version,
    None => env!("CARGO_PKG_VERSION"),
};
/// The largest accepted bundle, in bytes.
pub const BUNDLE_LEN_MAX: usize = 512 << 20;
/// The manifest and its signature must end within this many bytes from the start of a bundle.
pub const HEADER_LEN_MAX: usize = 16 << 10;

/// The reason why a bundle is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The data does not start with a manifest and a signature.
    #[error("the file is not a Sarsen release bundle; use the file whose name ends in .bundle")]
    NotABundle,
    /// The binary is missing or incomplete.
    #[error("the bundle is truncated; download it again")]
    Truncated,
    /// The binary has no trailer.
    #[error("the binary is not signed; install it from a package or bundle of scripts/release")]
    Unsigned,
    /// Neither the build nor the configuration supplies a key.
    #[error("no release signing key is trusted; set SARSEN_UPDATE_MINISIGN_PUBKEY")]
    NoTrustedKey,
    /// No trusted key verifies the manifest.
    #[error(
        "the signature of the bundle is invalid or was not made with a trusted key; check its \
         origin and SARSEN_UPDATE_MINISIGN_PUBKEY"
    )]
    BadSignature,
    /// The manifest is signed, but malformed.
    #[error("the manifest of the bundle is invalid: {0}")]
    BadManifest(String),
    /// The binary differs from the one that was signed.
    #[error("the binary does not match the digest in the signed manifest; download it again")]
    DigestMismatch,
    /// The binary is for this other platform.
    #[error("the release is for the platform {0}; use the bundle for {own}", own = platform())]
    WrongPlatform(String),
}

/// The description of a build, which the binary itself prints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BuildInfo {
    /// The semantic version.
    pub version: String,
    /// The operating system and architecture; see [`platform`].
    pub platform: String,
    /// The supported versions of the protocol between nodes.
    pub protocols: RangeInclusive<u32>,
    /// The supported format levels.
    pub format_levels: RangeInclusive<u8>,
}

/// The signed description of a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The build.
    #[serde(flatten)]
    pub build: BuildInfo,
    /// The size of the binary, in bytes.
    pub size: u64,
    /// The SHA-256 digest of the binary, in lower-case hexadecimal.
    pub sha256: String,
}

/// Where a release gets its updates. These are optional fields of its manifest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct UpdateChannel {
    /// The minisign public keys that may sign them, separated by commas.
    pub keys: String,
    /// The URL of the latest bundle.
    pub url: Option<String>,
}

impl Manifest {
    /// Describes a binary.
    ///
    /// # Errors
    ///
    /// Fails if the binary cannot be read.
    pub fn describe(build: BuildInfo, mut binary: impl Read) -> io::Result<Self> {
        let mut hasher = Sha256::new();
        let mut size = 0;
        let mut buffer = vec![0; 256 << 10];
        while let len @ 1.. = binary.read(&mut buffer)? {
            hasher.update(&buffer[..len]);
            size += len as u64;
        }
        let sha256 = hex::encode(hasher.finalize());
        Ok(Self {
            build,
            size,
            sha256,
        })
    }

    /// Checks that `binary` is the one that the manifest describes.
    ///
    /// # Errors
    ///
    /// [`Error::DigestMismatch`] if it differs or cannot be read.
    pub fn check_binary(&self, binary: impl Read) -> Result<(), Error> {
        match Self::describe(self.build.clone(), binary) {
            Ok(actual) if actual == *self => Ok(()),
            _ => Err(Error::DigestMismatch),
        }
    }

    /// Checks that the release is for this machine.
    ///
    /// # Errors
    ///
    /// [`Error::WrongPlatform`] if it is not.
    pub fn check_platform(&self) -> Result<(), Error> {
        if self.build.platform == platform() {
            Ok(())
        } else {
            Err(Error::WrongPlatform(self.build.platform.clone()))
        }
    }
}

/// The unverified contents of a bundle.
#[derive(Debug, Clone, Copy)]
pub struct Bundle<'a> {
    /// The text of the manifest.
    pub manifest: &'a str,
    /// The text of the signature.
    pub signature: &'a str,
    binary: Option<&'a [u8]>,
}

impl<'a> Bundle<'a> {
    /// Splits a bundle, or its first [`HEADER_LEN_MAX`] bytes, into its files.
    ///
    /// # Errors
    ///
    /// [`Error::NotABundle`] if the manifest or the signature is missing.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, Error> {
        let header = bytes.get(..HEADER_LEN_MAX).unwrap_or(bytes);
        let text = |name| str::from_utf8(find_file(header, name)?).ok();
        Ok(Self {
            manifest: text("manifest.json").ok_or(Error::NotABundle)?,
            signature: text("manifest.json.minisig").ok_or(Error::NotABundle)?,
            binary: find_file(bytes, "sarsen"),
        })
    }

    /// Verifies the signature, platform and digest, and returns the manifest and the binary.
    ///
    /// # Errors
    ///
    /// Returns the first check that failed.
    pub fn verify(&self, keys: &TrustedKeys) -> Result<(Manifest, &'a [u8]), Error> {
        let manifest = keys.verify(self.manifest, self.signature)?;
        manifest.check_platform()?;
        let binary = self.binary.ok_or(Error::Truncated)?;
        manifest.check_binary(binary)?;
        Ok((manifest, binary))
    }
}

/// Returns the contents of a file in a tar archive, if it is complete.
fn find_file<'a>(bytes: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let mut archive = tar::Archive::new(bytes);
    let mut entries = archive.entries().ok()?.raw(true).map_while(Result::ok);
    let entry = entries.find(|entry| *entry.path_bytes() == *name.as_bytes())?;
    let start = usize::try_from(entry.raw_file_position()).ok()?;
    bytes
        .get(start..)?
        .get(..usize::try_from(entry.size()).ok()?)
}

/// The minisign public keys that may sign a release.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrustedKeys(Vec<PublicKey>);

impl TrustedKeys {
    /// Returns the keys in a comma-separated list, or `None` if one is malformed.
    pub fn parse(list: &str) -> Option<Self> {
        let keys = list.split(',').map(str::trim).filter(|key| !key.is_empty());
        let keys = keys.map(|key| PublicKey::from_base64(key).ok());
        keys.collect::<Option<_>>().map(Self)
    }

    /// Adds the keys of `channel`, unless one of them is malformed.
    #[must_use]
    pub fn with_channel(mut self, channel: &UpdateChannel) -> Self {
        self.0
            .extend(Self::parse(&channel.keys).unwrap_or_default().0);
        self
    }

    /// Returns whether every release is rejected.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Verifies the signature of a manifest, and parses it.
    ///
    /// # Errors
    ///
    /// Fails unless one of the keys signed a valid manifest.
    pub fn verify(&self, manifest: &str, signature: &str) -> Result<Manifest, Error> {
        if self.0.is_empty() {
            return Err(Error::NoTrustedKey);
        }
        let signature = Signature::decode(signature).map_err(|_| Error::BadSignature)?;
        let has_signed =
            |key: &PublicKey| key.verify(manifest.as_bytes(), &signature, false).is_ok();
        if !self.0.iter().any(has_signed) {
            return Err(Error::BadSignature);
        }
        let manifest: Manifest = serde_json::from_str(manifest)
            .map_err(|error| Error::BadManifest(error.to_string()))?;
        if is_version(&manifest.build.version) {
            Ok(manifest)
        } else {
            Err(Error::BadManifest(
                "the version is not a semantic version".to_owned(),
            ))
        }
    }
}

/// Returns the platform of this build, such as `linux-amd64`.
pub fn platform() -> String {
    match ARCH {
        "x86_64" => format!("{OS}-amd64"),
        "aarch64" => format!("{OS}-arm64"),
        _ => format!("{OS}-{ARCH}"),
    }
}

/// Returns whether `text` is a semantic version, which is also safe to use as a file name.
pub fn is_version(text: &str) -> bool {
    text.len() <= 128 && Version::parse(text).is_ok()
}

/// Returns whether `version` follows `other`. An invalid version precedes all valid ones.
pub fn is_newer(version: &str, other: &str) -> bool {
    Version::parse(version).ok() > Version::parse(other).ok()
}
