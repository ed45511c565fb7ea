//! An encrypted version is bound to its id and its parts when it is born, and is found only as long as that holds.

use crypto::{CryptoError, VersionMac};
use drive::Record;
use types::RecordHeader;

use crate::metadata::{Extent, ObjectMetadata};

/// Binds a row whose version just got its id, if it is encrypted.
pub(crate) fn attach_mac(mac: &VersionMac, record: &mut Record) {
    if let Ok(mut metadata) = ObjectMetadata::decode(&record.metadata)
        && let Some(envelope) = &metadata.envelope
    {
        let segments = metadata.extents.iter().map(Extent::to_segment);
        metadata.version_mac = Some(mac.compute(&record.header, envelope, segments));
        record.metadata = metadata.encode();
    }
}

/// Fails if anything of a version is encrypted, and it is not what was born.
pub(crate) fn verify(
    mac: &VersionMac,
    header: &RecordHeader,
    metadata: &ObjectMetadata,
) -> Result<(), CryptoError> {
    let mut extents = metadata.extents.iter();
    match (&metadata.version_mac, &metadata.envelope) {
        (Some(tag), Some(envelope)) => {
            mac.verify(tag, header, envelope, extents.map(Extent::to_segment))
        }
        (None, None) if extents.all(|extent| extent.salt.is_none()) => Ok(()),
        _ => Err(CryptoError),
    }
}
