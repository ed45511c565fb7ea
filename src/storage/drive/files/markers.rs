//! Extended attributes of the shard directories, which show where a crash can have left orphans.
//!
//! They are only hints: losing one can leak a file, but never removes one.

use rustix::fs::{XattrFlags, fgetxattr, fremovexattr, fsetxattr};
use rustix::io::Errno;
use types::DataId;

use super::open_files::ShardFileId;
use super::shards::{ShardFiles, fan_out};

/// On a fan-out directory: the last batch that published files in it, and those files.
const BATCH_ATTRIBUTE: &str = "user.sarsen.batch";
/// On `shards/`: present unless the drive needs a full sweep.
const SWEPT_ATTRIBUTE: &str = "user.sarsen.swept";
/// The kernel's limit on the length of a value.
const MAX_VALUE_LEN: usize = 64 << 10;

/// Encodes each file as its data ID and generation.
pub(crate) fn encode_file_ids<'f>(files: impl Iterator<Item = &'f ShardFileId>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (data, generation) in files {
        bytes.extend_from_slice(&data.to_bytes());
        bytes.extend_from_slice(&generation.to_le_bytes());
    }
    bytes
}

/// The inverse of [`encode_file_ids`].
pub(crate) fn decode_file_ids(bytes: &[u8]) -> Vec<ShardFileId> {
    let decode = |encoded: &[u8; 20]| {
        let data = DataId::from_bytes(*encoded.first_chunk()?);
        Some((data, u32::from_le_bytes(*encoded.last_chunk()?)))
    };
    bytes
        .as_chunks::<20>()
        .0
        .iter()
        .filter_map(decode)
        .collect()
}

impl ShardFiles {
    /// Records that the last of a batch's `files` is about to be published. The sync that makes its
    /// directory entry durable also covers this record.
    pub(crate) fn record_publication(&self, batch: u64, files: &[ShardFileId]) {
        let Some(number) = files.last().map(|file| fan_out(file.0)) else {
            return;
        };
        let mut value = batch.to_le_bytes().to_vec();
        value.extend(encode_file_ids(
            files.iter().filter(|file| fan_out(file.0) == number),
        ));
        let directory = self.open_fan_out(number);
        let set =
            directory.and_then(|fd| fsetxattr(fd, BATCH_ATTRIBUTE, &value, XattrFlags::empty()));
        // Without extended attributes, every startup sweeps.
        if set.is_err_and(|errno| errno != Errno::OPNOTSUPP) {
            self.request_sweep();
        }
    }

    /// Loads the sweep flag at startup, and returns the files that batches from `next_batch` on may
    /// have published.
    pub(crate) fn load_markers(&self, next_batch: u64) -> Vec<ShardFileId> {
        let mut value = vec![0_u8; MAX_VALUE_LEN];
        let mut files = Vec::new();
        if fgetxattr(
            &self.directories.read().shards,
            SWEPT_ATTRIBUTE,
            &mut value[..],
        )
        .is_err()
        {
            *self.sweep_requests.lock() += 1;
            return files;
        }
        for number in 0..=u8::MAX {
            let directory = self.open_fan_out(number);
            match directory.and_then(|fd| fgetxattr(fd, BATCH_ATTRIBUTE, &mut value[..])) {
                Ok(len) => {
                    if let Some((batch, ids)) = value
                        .get(..len)
                        .and_then(|value| value.split_first_chunk::<8>())
                        && u64::from_le_bytes(*batch) >= next_batch
                    {
                        files.extend(decode_file_ids(ids));
                    }
                }
                Err(Errno::NODATA) => {}
                Err(_) => self.request_sweep(),
            }
        }
        files
    }

    /// Durably records that the drive may have orphans that only a full sweep finds.
    pub(crate) fn request_sweep(&self) {
        let mut requests = self.sweep_requests.lock();
        *requests += 1;
        let directories = self.directories.read();
        if fremovexattr(&directories.shards, SWEPT_ATTRIBUTE).is_ok() {
            // The tracker takes the drive offline after an I/O error.
            let _ = self.syncs.run(|| rustix::fs::fsync(&directories.shards));
        }
    }

    /// Returns the number of sweep requests since the last complete sweep.
    pub(crate) fn sweep_requests(&self) -> u64 {
        *self.sweep_requests.lock()
    }

    /// Records a complete sweep that started after `served` requests, unless more have arrived.
    pub(crate) fn finish_sweep(&self, served: u64) {
        let mut requests = self.sweep_requests.lock();
        if *requests == served {
            *requests = 0;
            let directories = self.directories.read();
            // If this is lost, the next startup sweeps again.
            let _ = fsetxattr(
                &directories.shards,
                SWEPT_ATTRIBUTE,
                &[1],
                XattrFlags::empty(),
            );
        }
    }
}
