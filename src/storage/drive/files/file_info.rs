//! The record key and age of a shard file, for deciding whether it is an orphan.

use std::time::{Duration, SystemTime};

use super::open_files::ShardFileId;
use super::shards::ShardFiles;
use crate::api::Error;
use crate::os_error::from_errno;
use crate::record_key::RecordKey;

/// Details of a shard file with a valid header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ShardFileInfo {
    /// The record key that the file was staged for.
    pub(crate) record_key: RecordKey,
    /// Bytes of frames.
    pub(crate) frames_len: u64,
    /// Wall-clock time since the file was written, or zero if the clock was set back.
    pub(crate) age: Duration,
}

impl ShardFiles {
    /// Reads and verifies the header of a published file.
    pub(crate) fn read_info(&self, name: ShardFileId) -> Result<ShardFileInfo, Error> {
        let (open, header) = self.open_verified(name)?;
        let stat = rustix::fs::fstat(&open.file).map_err(from_errno)?;
        let modified = Duration::new(stat.st_mtime.try_into().unwrap_or(0), 0);
        let now = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default();
        Ok(ShardFileInfo {
            record_key: self.decrypt_record_key(&header)?,
            frames_len: open.frames_len,
            age: now.saturating_sub(modified),
        })
    }
}
