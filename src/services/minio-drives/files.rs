//! The interface to one MinIO drive, which may be on another node.

use std::fmt::Debug;

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// The directory of a drive in which Sarsen keeps its own data.
pub const SARSEN_DIR: &str = ".sarsen-data";
/// The directory of a drive in which MinIO keeps its own state. It is read like a bucket.
pub const SYSTEM_BUCKET: &str = ".minio.sys";
/// Limit on the payload of a [`DriveFiles::list`] or [`DriveFiles::read`] response, in bytes.
pub const RESPONSE_LEN_MAX: usize = 4 << 20;
/// Size of the largest metadata file that is read, in bytes. A [`DriveFiles::entries`] response
/// exceeds [`RESPONSE_LEN_MAX`] by at most one such file.
pub const METADATA_LEN_MAX: usize = 256 << 20;

/// Marks the directory of a key that ends with a slash.
pub(crate) const DIRECTORY_SUFFIX: &str = "__XLDIR__";

/// The files of one MinIO drive.
///
/// Paths are relative to the drive, with `/` between their components. The empty path is the drive
/// itself. Arguments and results are plain data, so that a proxy can send them to another node.
pub trait DriveFiles: Debug + Send + Sync {
    /// Returns the name of the drive for messages, such as `node1:9000/data1`.
    fn name(&self) -> &str;

    /// Returns the first names in `dir` that are greater than `after`, in byte order. A directory
    /// that does not exist is empty. Every call reads the whole directory.
    fn list(
        &self,
        dir: String,
        after: String,
        layout: Layout,
    ) -> BoxFuture<'_, Result<Listing, DriveError>>;

    /// Describes the entries `names` of `dir`, in that order, with their metadata files.
    ///
    /// The response ends early once it holds [`RESPONSE_LEN_MAX`] bytes, but has at least one entry.
    fn entries(
        &self,
        dir: String,
        names: Vec<String>,
        layout: Layout,
    ) -> BoxFuture<'_, Result<Vec<Entry>, DriveError>>;

    /// Reads `len` bytes of a file, at most [`RESPONSE_LEN_MAX`]. Fewer mean that the file ends.
    fn read(&self, path: String, offset: u64, len: u32)
    -> BoxFuture<'_, Result<Bytes, DriveError>>;

    /// Removes the files of the object at `path`, and the directories below its bucket that become
    /// empty. Keys below the object stay. It succeeds if the object does not exist.
    fn remove(&self, path: String, layout: Layout) -> BoxFuture<'_, Result<(), DriveError>>;

    /// Returns the size of the drive's file system.
    fn space(&self) -> BoxFuture<'_, Result<Space, DriveError>>;
}

/// How a drive stores objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// An object is a directory with an `xl.meta`. Listings omit files, and name `x__XLDIR__` also
    /// as `x/`.
    Erasure,
    /// An object is a file, and its metadata is an `fs.json` elsewhere. Listings append `/` to the
    /// names of directories.
    Plain,
}

/// One page of a directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listing {
    /// The names in byte order, each followed by a zero byte. What is not UTF-8 is replaced.
    pub names: Bytes,
    /// Whether greater names remain.
    pub truncated: bool,
}

/// One entry of a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry {
    /// Nothing has this name.
    Absent,
    /// A regular file.
    File {
        /// Its size in bytes.
        size: u64,
        /// Its modification time, in nanoseconds since 1970.
        modified_nanos: i64,
    },
    /// A directory.
    Directory {
        /// Its `xl.meta` or else `xl.json`; with [`Layout::Plain`], its `fs.json`.
        metadata: Option<Bytes>,
        /// Whether it may hold keys. Files of shards and metadata do not count.
        has_children: bool,
        /// Its modification time, in nanoseconds since 1970. Zero with [`Layout::Erasure`].
        modified_nanos: i64,
    },
    /// The entry or its metadata file cannot be read, for this reason.
    Failed(String),
}

/// The size of a file system, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// Its capacity.
    pub total: u64,
    /// What an unprivileged process can still write.
    pub available: u64,
}

/// The failure of a [`DriveFiles`] call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DriveError {
    /// The file does not exist.
    #[error("the file does not exist")]
    NotFound,
    /// The drive reported an error, or the path is not allowed. This counts as damage.
    #[error("{0}")]
    Failed(String),
    /// The drive's node did not respond. This never counts as damage.
    #[error("{0}")]
    Unreachable(String),
}

/// Joins two relative paths, either of which may be empty.
pub(crate) fn join(dir: &str, name: &str) -> String {
    let separator = if dir.is_empty() || name.is_empty() {
        ""
    } else {
        "/"
    };
    [dir, separator, name].concat()
}

impl Layout {
    /// Returns the path at which a key, or a name from a listing, is stored.
    pub(crate) fn stored_name(self, name: &str) -> String {
        match (name.strip_suffix('/'), self) {
            (Some(stem), Self::Erasure) => [stem, DIRECTORY_SUFFIX].concat(),
            (Some(stem), Self::Plain) => stem.to_owned(),
            (None, _) => name.to_owned(),
        }
    }
}
