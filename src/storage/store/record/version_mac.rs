//! Authenticates encrypted versions. A MAC binds a version to its ID and parts when it is created,
//! and every lookup verifies it.

use crypto::{CryptoError, VersionMac};
use drive::Record;
use types::RecordHeader;

use crate::record::metadata::{Extent, ObjectMetadata};

/// Adds the MAC to an encrypted record whose version has just received its ID.
pub(crate) fn attach_mac(mac: &VersionMac, record: &mut Record) {
    if let Ok(mut metadata) = ObjectMetadata::decode(&record.metadata)
        && let Some(envelope) = &metadata.envelope
    {
        let segments = metadata.extents.iter().map(Extent::to_segment);
        metadata.version_mac = Some(mac.compute(&record.header, envelope, segments));
        record.metadata = metadata.encode();
    }
}

/// Verifies the MAC of a version. Only an entirely unencrypted version may lack one.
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
