//! The checksums and encryption of an object, in their S3 and stored forms.

use crypto::{Envelope, EnvelopeKind};
use http::header::HeaderName;
use s3_types::{Checksum, ChecksumAlgorithm, ChecksumType, ObjectChecksum};
use store::ObjectMetadata;

pub(crate) const SSE_HEADER: HeaderName = HeaderName::from_static("x-amz-server-side-encryption");

pub(crate) const KEY_ID_HEADER: HeaderName =
    HeaderName::from_static("x-amz-server-side-encryption-aws-kms-key-id");

/// Returns the kind of an object's envelope; `None` if it has none or it is invalid.
pub(crate) fn envelope_kind(metadata: &ObjectMetadata) -> Option<EnvelopeKind> {
    let envelope = Envelope::from_bytes(metadata.envelope.as_deref()?).ok()?;
    Some(envelope.kind().clone())
}

/// Converts a checksum to the store's representation.
pub(crate) fn to_stored_checksum(checksum: &ObjectChecksum) -> store::Checksum {
    store::Checksum {
        kind: to_stored_kind(checksum.checksum.algorithm()),
        composite: match checksum.kind {
            ChecksumType::FullObject => None,
            ChecksumType::Composite => u16::try_from(checksum.parts).ok(),
        },
        sum: checksum.checksum.as_bytes().to_vec(),
    }
}

/// Converts a checksum algorithm to the store's representation.
pub(crate) fn to_stored_kind(algorithm: ChecksumAlgorithm) -> store::ChecksumKind {
    use store::ChecksumKind;
    match algorithm {
        ChecksumAlgorithm::Crc32 => ChecksumKind::Crc32,
        ChecksumAlgorithm::Crc32c => ChecksumKind::Crc32c,
        ChecksumAlgorithm::Sha1 => ChecksumKind::Sha1,
        ChecksumAlgorithm::Sha256 => ChecksumKind::Sha256,
        ChecksumAlgorithm::Crc64Nvme => ChecksumKind::Crc64Nvme,
        ChecksumAlgorithm::Sha512 => ChecksumKind::Sha512,
        ChecksumAlgorithm::Md5 => ChecksumKind::Md5,
        ChecksumAlgorithm::XxHash64 => ChecksumKind::XxHash64,
        ChecksumAlgorithm::XxHash3 => ChecksumKind::XxHash3,
        ChecksumAlgorithm::XxHash128 => ChecksumKind::XxHash128,
    }
}

/// Converts the store's checksum kind to an S3 algorithm.
pub(crate) fn from_stored_kind(kind: store::ChecksumKind) -> ChecksumAlgorithm {
    use store::ChecksumKind;
    match kind {
        ChecksumKind::Crc32 => ChecksumAlgorithm::Crc32,
        ChecksumKind::Crc32c => ChecksumAlgorithm::Crc32c,
        ChecksumKind::Sha1 => ChecksumAlgorithm::Sha1,
        ChecksumKind::Sha256 => ChecksumAlgorithm::Sha256,
        ChecksumKind::Crc64Nvme => ChecksumAlgorithm::Crc64Nvme,
        ChecksumKind::Sha512 => ChecksumAlgorithm::Sha512,
        ChecksumKind::Md5 => ChecksumAlgorithm::Md5,
        ChecksumKind::XxHash64 => ChecksumAlgorithm::XxHash64,
        ChecksumKind::XxHash3 => ChecksumAlgorithm::XxHash3,
        ChecksumKind::XxHash128 => ChecksumAlgorithm::XxHash128,
    }
}

/// Converts a stored checksum to its S3 representation; `None` if its length is wrong, as while it
/// is encrypted.
pub(crate) fn from_stored_checksum(stored: &store::Checksum) -> Option<ObjectChecksum> {
    let checksum = Checksum::from_bytes(from_stored_kind(stored.kind), &stored.sum)?;
    Some(match stored.composite {
        None => ObjectChecksum::full_object(checksum),
        Some(parts) => ObjectChecksum {
            checksum,
            kind: ChecksumType::Composite,
            parts: u32::from(parts),
        },
    })
}
