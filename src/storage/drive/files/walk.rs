//! Iteration over all shard files of a drive, for the orphan sweep.

use std::time::{Duration, SystemTime};

use types::DataId;

use super::open_files::ShardFileId;
use super::shards::ShardFiles;
use crate::api::Error;
use crate::os_error::from_errno;
use crate::record_key::RecordKey;

/// One shard file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ShardFileEntry {
    /// The file's data ID.
    pub(crate) data: DataId,
    /// The file's generation.
    pub(crate) generation: u32,
    /// The file's details, or the error from verifying it.
    pub(crate) header: Result<ShardFileInfo, Error>,
}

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

/// Iterates over shard files in ID order, reading one header per item. The caller does any
/// throttling.
///
/// Files that are added or removed concurrently may or may not appear. An unreadable directory
/// yields an error, so that a partial iteration is never mistaken for a complete one.
pub(crate) struct ShardFileIter<'a> {
    files: &'a ShardFiles,
    fan_outs: std::ops::RangeInclusive<u8>,
    names: std::vec::IntoIter<ShardFileId>,
}

impl ShardFiles {
    /// Returns an iterator over all published files.
    pub(crate) fn walk(&self) -> ShardFileIter<'_> {
        ShardFileIter {
            files: self,
            fan_outs: 0..=u8::MAX,
            names: Vec::new().into_iter(),
        }
    }
}

impl Iterator for ShardFileIter<'_> {
    type Item = Result<ShardFileEntry, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((data, generation)) = self.names.next() {
                match read_info(self.files, (data, generation)) {
                    // Removed since the directory was read.
                    Err(Error::Missing) => {}
                    header => {
                        return Some(Ok(ShardFileEntry {
                            data,
                            generation,
                            header,
                        }));
                    }
                }
            } else {
                match self.files.list_fan_out(self.fan_outs.next()?) {
                    Ok(names) => self.names = names.into_iter(),
                    Err(error) => return Some(Err(error)),
                }
            }
        }
    }
}

fn read_info(files: &ShardFiles, name: ShardFileId) -> Result<ShardFileInfo, Error> {
    let (open, header) = files.open_verified(name)?;
    let stat = rustix::fs::fstat(&open.file).map_err(from_errno)?;
    let modified = Duration::new(stat.st_mtime.try_into().unwrap_or(0), 0);
    let now = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    Ok(ShardFileInfo {
        record_key: files.decrypt_record_key(&header)?,
        frames_len: open.frames_len,
        age: now.saturating_sub(modified),
    })
}
