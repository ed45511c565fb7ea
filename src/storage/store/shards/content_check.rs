//! Compares the data of an extent with the checksum that it was written with.

use std::collections::BTreeMap;

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use parking_lot::Mutex;

use crate::error::Error;
use crate::record::metadata::Extent;

/// The checksums of the extents that are being read from their start, by part number.
///
/// A read may consist of several ranges, which may overlap. An extent with a gap is not checked.
#[derive(Default)]
pub(super) struct ContentCheck(Mutex<BTreeMap<u16, Box<Progress>>>);

struct Progress {
    len: u64,
    crc: Digest,
}

impl ContentCheck {
    /// Adds the consecutive `chunks` at `offset` in an extent.
    ///
    /// # Errors
    ///
    /// [`Error::Damaged`] if they end an extent with a wrong checksum. The caller must withhold
    /// them, so that the client sees a truncated body.
    pub(super) fn update(
        &self,
        extent: &Extent,
        mut offset: u64,
        chunks: &[Bytes],
    ) -> Result<(), Error> {
        let mut extents = self.0.lock();
        if offset == 0 {
            let crc = Digest::new(CrcAlgorithm::Crc64Nvme);
            extents.insert(extent.number, Box::new(Progress { len: 0, crc }));
        }
        let Some(progress) = extents.get_mut(&extent.number) else {
            return Ok(());
        };
        for chunk in chunks {
            let seen = progress.len.checked_sub(offset);
            let unseen = seen.and_then(|seen| chunk.get(usize::try_from(seen).ok()?..));
            if let Some(unseen) = unseen {
                progress.crc.update(unseen);
                progress.len += unseen.len() as u64;
            }
            offset += chunk.len() as u64;
        }
        if offset < extent.size {
            return Ok(());
        }
        if progress.len == extent.size && progress.crc.finalize() != extent.crc {
            tracing::error!(data_id = %extent.data, "object checksum mismatch although all shard checksums are valid");
            return Err(Error::Damaged);
        }
        extents.remove(&extent.number);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use types::{DataId, DataLocation, Geometry};

    use super::*;

    #[test]
    fn overlapping_ranges_are_checked_and_a_mismatch_persists() {
        let extent = Extent {
            number: 1,
            size: 6,
            data: DataId::from_bytes([1; 16]),
            geometry: Geometry::new(2, 2).unwrap(),
            rotation: 0,
            data_location: DataLocation::File,
            frame_format: erasure::FrameFormat::Crc64,
            crc: crc_fast::checksum(CrcAlgorithm::Crc64Nvme, b"abcdef"),
            md5: [0; 16],
            checksum: None,
            salt: None,
            copied_key: None,
        };
        let results = |reads: &[(u64, &'static str)]| -> Vec<bool> {
            let check = ContentCheck::default();
            let read = |&(offset, text): &(u64, &'static str)| {
                check.update(&extent, offset, &[text.into()]).is_ok()
            };
            reads.iter().map(read).collect()
        };
        assert_eq!(results(&[(0, "abcd"), (1, "b"), (2, "cdef")]), [true; 3]);
        assert_eq!(
            results(&[(0, "aXcd"), (2, "cdef"), (4, "ef")]),
            [true, false, false]
        );
        assert_eq!(results(&[(0, "aX"), (4, "ef")]), [true; 2]);
    }
}
