//! The copies of the registry that a node reads before it opens its drives.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use drive::{BootstrapFile, CopyError, CopyFile, Identity, LocalCopies, inspect};
use sha2::{Digest, Sha256};

use super::Registry;
use crate::directories::{INSPECT_TIMEOUT, drive_format, run_parallel};

/// The start of a registry file. The checksum follows, and then the other JSON members.
const FILE_PREFIX: &str = "{\"check\":\"";

/// The registries and drive identities in some directories.
pub(crate) struct FoundRegistries {
    pub(crate) registries: LocalCopies<Registry>,
    pub(crate) identities: BTreeMap<PathBuf, Identity>,
    /// The number of directories that timed out.
    pub(crate) hung: usize,
}

impl FoundRegistries {
    /// Reads the directories in parallel. Blocks, with a timeout.
    pub(crate) fn read<'a>(paths: impl Iterator<Item = &'a PathBuf>) -> Self {
        let reads = paths.cloned().map(|path| {
            move || {
                let file = CopyFile::OnDrive(BootstrapFile::Registry, &path);
                let copy = file.read(|file| decode_registry_file(file).ok_or(CopyError::Damaged));
                let identity = drive_format(&inspect(&path))
                    .map(|drive| (path.clone(), drive.identity.clone()));
                ((path, copy), identity)
            }
        });
        let results = run_parallel(reads.collect(), INSPECT_TIMEOUT);
        let hung = results.iter().filter(|result| result.is_none()).count();
        let (copies, identities): (Vec<_>, Vec<_>) = results.into_iter().flatten().unzip();
        Self {
            registries: copies.into_iter().collect(),
            identities: identities.into_iter().flatten().collect(),
            hung,
        }
    }

    /// Returns the newest registry of the `preferred` deployment, or else of the most common one.
    pub(crate) fn newest(&self, preferred: Option<&str>) -> Option<&Registry> {
        self.registries.newest(|registry| {
            let same = self
                .registries
                .intact
                .iter()
                .filter(|other| other.deployment == registry.deployment);
            (
                preferred == Some(&registry.deployment),
                same.count(),
                registry.version(),
            )
        })
    }
}

/// Returns the first eight bytes of the SHA-256 hash in hexadecimal.
pub(crate) fn short_hash(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..8])
}

/// Writes a JSON registry to one drive, and returns whether that succeeded. Blocks.
pub(crate) fn write_registry(path: &Path, text: &str) -> bool {
    CopyFile::OnDrive(BootstrapFile::Registry, path).store(&encode_registry_file(text))
}

/// Like [`write_registry`], for a directory that a starting node is about to format.
pub fn write_initial_registry(path: &Path, text: &str) -> bool {
    let written = BootstrapFile::Registry.write_before_format(path, &encode_registry_file(text));
    if let Err(error) = &written {
        tracing::warn!(path = %path.display(), %error, "failed to write the cluster registry");
    }
    written.is_ok()
}

/// Adds a checksum member to a JSON registry, for storage on a drive.
pub(super) fn encode_registry_file(text: &str) -> Vec<u8> {
    let members = text.strip_prefix('{').unwrap_or(text);
    let check = short_hash(members);
    format!("{FILE_PREFIX}{check}\",{members}").into_bytes()
}

/// Parses a registry file, or returns `None` if it is damaged.
pub(super) fn decode_registry_file(file: &[u8]) -> Option<Registry> {
    let file = str::from_utf8(file).ok()?;
    let (_, members) = file.strip_prefix(FILE_PREFIX)?.split_once("\",")?;
    if encode_registry_file(members) != file.as_bytes() {
        return None;
    }
    Registry::parse(file)
}
