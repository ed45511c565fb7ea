//! The files of a drive outside its log and index: the identity, bootstrap files and shard files.
//!
//! This module handles paths, bytes and syncs. It does not interpret records or erasure codes.

mod aligned;
mod bootstrap_file;
mod buffer_pool;
mod cache_fill;
mod directories;
mod fair_queue;
#[cfg(test)]
mod fair_queue_tests;
mod file_info;
mod format;
mod fs_util;
#[cfg(feature = "fuzz")]
pub(crate) mod fuzz;
mod gather;
mod header;
mod identity;
mod inspect;
mod litter;
mod markers;
mod metadata_dir;
#[cfg(test)]
mod mount_tests;
mod open_files;
mod probe;
mod read_ahead;
mod root;
mod shards;
#[cfg(test)]
mod shards_tests;
mod speed;
mod staging;
mod staging_queue;
#[cfg(test)]
mod staging_queue_tests;
mod sync_group;
mod syncs;
#[cfg(test)]
mod temp_dir;
#[cfg(test)]
mod test_mount;
mod workers;

pub use bootstrap_file::BootstrapFile;
pub use buffer_pool::BufferPool;
pub(crate) use fair_queue::Lane;
pub use fair_queue::{BACKGROUND_WAIT_MAX, IoTime};
pub use format::{FormatError, format, unformat};
pub use identity::DriveFormat;
pub use inspect::{PathState, inspect, inspect_unused, precreated_buckets};
pub use litter::is_litter;
pub(crate) use markers::{decode_file_ids, encode_file_ids};
pub use metadata_dir::{MetadataDir, MetadataLink, MetadataState, inspect_metadata, is_mount};
pub(crate) use open_files::{OpenFileCache, ShardFileId};
pub(crate) use root::{DiskSpace, DriveRoot, MountMode};
pub(crate) use shards::{MAX_OPEN_FILES, PublishedFile, ShardFiles, fan_out};
pub use speed::measure_speed;
pub(crate) use staging_queue::StagingQueue;
#[cfg(test)]
pub(crate) use temp_dir::TempDir;
#[cfg(test)]
pub(crate) use test_mount::TestMount;
pub(crate) use workers::{Scheduler, Workers};
