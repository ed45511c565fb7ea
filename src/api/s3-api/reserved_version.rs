//! Version IDs that are chosen before their write commits.
//!
//! An ordinary ID is the sequence number of the commit. A reserved one is stored like that of a
//! migrated version, and differs from those by starting with a hash of the deployment's ID.

use s3_types::{ErrorCode, S3Error};
use types::{RecordHeader, SequenceNumber, VersionId};

const PREFIX_LEN: usize = 6;

fn prefix(deployment: &str) -> [u8; PREFIX_LEN] {
    let hash = blake3::derive_key("sarsen reserved version ID v1", deployment.as_bytes());
    hash.first_chunk().copied().unwrap_or_default()
}

/// Returns a new random ID.
pub(crate) fn generate(deployment: &str) -> Result<VersionId, S3Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|_| ErrorCode::InternalError)?;
    bytes[..PREFIX_LEN].copy_from_slice(&prefix(deployment));
    Ok(VersionId::Versioned(SequenceNumber::from_bytes(bytes)))
}

/// Returns whether a migration created a version.
pub(crate) fn is_imported(header: &RecordHeader, deployment: &str) -> bool {
    let is_reserved = || match header.version {
        VersionId::Versioned(id) => id.to_bytes().starts_with(&prefix(deployment)),
        VersionId::Null => false,
    };
    header.foreign.is_some() && !header.is_replica() && !is_reserved()
}
