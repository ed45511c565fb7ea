//! The [`Drive`] trait and its request and response types.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use types::{
    DataId, DeploymentId, DriveId, DriveNumber, Epoch, RecordHeader, RecordKind, SequenceNumber,
    Slot,
};

use crate::format_level::FormatLevel;
use crate::heal_watermarks::HealWatermarks;
use crate::queue_entry::{QueueEntry, QueuePage, QueueRead, QueueScan, QueueWrite};
use crate::record_key::RecordKey;
use crate::shard_copy::ShardCopy;
use crate::window::Window;

/// A failed drive operation. No variant is evidence that a key is absent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The request's fence is below the stored one: the sender has lost its lease.
    #[error("request fenced: the drive has seen a newer lease on the key ({stored:?})")]
    Fenced {
        /// The stored fence.
        stored: Epoch,
    },
    /// A different record already has this sequence number. This is a protocol violation: two
    /// leaseholders used the same epoch (commit rule 6, retention of older records).
    #[error("sequence number {0:?} is already used by a different record")]
    SequenceConflict(SequenceNumber),
    /// The commit refers to a shard file that is not fully staged on this drive.
    #[error("shard {0} is not staged on this drive")]
    NotStaged(DataId),
    /// The stored data is damaged, misplaced or unreadable, or the request cannot be applied to it.
    /// The caller must use other drives. The text stands alone, and names damage only if there is
    /// any.
    #[error("{0}")]
    Corrupt(&'static str),
    /// A shard file or record that was requested by its exact ID does not exist.
    #[error("shard file or record not found")]
    Missing,
    /// The drive did not respond in time. The request may still take effect.
    #[error("timed out")]
    Timeout,
    /// No space or inodes left for a write.
    #[error("no space or inodes left on the drive")]
    Full,
    /// The file system is mounted read-only.
    #[error("read-only")]
    ReadOnly,
    /// The drive is out of service, for example because a sync failed or because it is missing,
    /// foreign or not admitted.
    #[error("offline: {0}")]
    Offline(Arc<str>),
    /// A system call failed for a reason that implies nothing about the stored data.
    #[error("I/O error: {}{}", .0, explain_io_error(*.0))]
    Io(std::io::ErrorKind),
}

/// Only formatting probes the file system, so a drive that was copied to another one fails later.
fn explain_io_error(kind: std::io::ErrorKind) -> &'static str {
    match kind {
        std::io::ErrorKind::Unsupported => "; the file system must support fsync",
        _ => "",
    }
}

impl Error {
    /// Returns whether the device failed to read the data. Unlike other damage, this may pass.
    pub fn is_unreadable(&self) -> bool {
        *self == crate::os_error::UNREADABLE
    }
}

/// The boxed future that drive operations return.
pub type DriveFuture<T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send>>;

/// The identity of a drive, as stored in `sarsen.json`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The deployment that the drive belongs to.
    pub deployment: DeploymentId,
    /// The drive's unique ID.
    pub drive: DriveId,
    /// Its index in the deployment's list of drives. A replacement takes over the number.
    pub number: DriveNumber,
}

/// The operating state of a drive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Status {
    /// Serves reads and writes, and counts toward both quorums.
    Online,
    /// Counts toward the write quorum, but not toward the read quorum until its rebuild completes
    /// (commit rule 10, drive admission).
    Rebuilding,
    /// Serves reads only.
    ReadOnly,
    /// Serves reads, deletions and the metadata KV, but rejects new object data.
    Full,
    /// Rejects all requests, for the given reason.
    Offline(Arc<str>),
}

/// The fencing token that a leaseholder, heal or rebuild sends with a request (commit rule 2,
/// fencing).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fence {
    /// The slot of the record key.
    pub slot: Slot,
    /// The higher of the slot's lease epoch and the set's membership index.
    pub epoch: Epoch,
}

/// A version record as created by the leaseholder. It is identical on all drives of the set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The fields that listings and quorum decisions need.
    pub header: RecordHeader,
    /// The data IDs of the record's shard files: one for `DataLocation::File`, and one per part for
    /// `DataLocation::Parts`.
    pub files: Arc<[DataId]>,
    /// Encoded object metadata, of which the drive interprets only the first byte: the record's
    /// format level. Empty if no drive could read it.
    pub metadata: Bytes,
}

impl Record {
    /// Returns the level that a release must support to read this record.
    pub fn format_level(&self) -> FormatLevel {
        let first = self.metadata.first().copied();
        first.map_or(FormatLevel::BASELINE, FormatLevel)
    }
}

/// A request to make one record durable and visible.
#[derive(Debug, Clone)]
pub struct Commit {
    /// The sender's fencing token.
    pub fence: Fence,
    /// The key to store the record under.
    pub record_key: Arc<RecordKey>,
    /// The record to store.
    pub record: Arc<Record>,
    /// This drive's frame of an inline object (a 32-byte hash, then the shard), or [`NO_SHARD`].
    pub inline: Option<Bytes>,
    /// Queue entries to store atomically with the record. They outlive it.
    pub queued: Vec<QueueEntry>,
    /// The drive's position in the slot's row. See [`StageRequest::row_position`].
    pub row_position: Option<u8>,
}

/// A request to write a shard file.
#[derive(Debug, Clone)]
pub struct StageRequest {
    /// The file's ID, which all shards of an extent share.
    pub data: DataId,
    /// The key of the record that will refer to the file.
    pub record_key: Arc<RecordKey>,
    /// The position in the slot's row whose shard the file holds. A commit for another position
    /// ignores the file, because staging is not fenced and the drive may have moved meanwhile.
    /// `None` matches all positions.
    pub row_position: Option<u8>,
    /// The length of all frames in bytes, for a file that no client waits for. The drive writes it
    /// in one pass, and may delay its sync by two seconds to share that with other such files.
    pub batched_len: Option<u64>,
}

impl StageRequest {
    /// Returns a request that names no position.
    pub fn new(data: DataId, record_key: Arc<RecordKey>) -> Self {
        Self {
            data,
            record_key,
            row_position: None,
            batched_len: None,
        }
    }
}

/// Returns whether a commit may install a staged file, given the row position of each.
pub(crate) fn positions_match(staged: Option<u8>, committed: Option<u8>) -> bool {
    staged.is_none() || committed.is_none() || staged == committed
}

/// A value for [`Commit::inline`] that stores a record without its inline shard or shard file,
/// because the shard cannot be reconstructed.
///
/// A drive that already has the record leaves it unchanged.
pub const NO_SHARD: Bytes = Bytes::from_static(&[0]);

/// The acknowledgement of a durable commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommitAck {
    /// The log position (batch number) of the commit. Positions never decrease.
    pub position: u64,
}

/// Selects which records of a key to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionSelector {
    /// The newest versions, down to and including the first that is marked committed and is neither
    /// late nor a tombstone. This is enough to determine the current version.
    Latest,
    /// All records of the version that was created at this sequence number.
    CreatedAt(SequenceNumber),
    /// All records of the version with this ID, whenever they were created.
    Id(SequenceNumber),
    /// All records of the null version.
    Null,
    /// All records.
    All,
    /// Like `All`, for a part of the history.
    Window(Window),
    /// Like `Window`, but only the headers, which need no read of the log.
    Headers(Window),
    /// The header of the first late record, which shows whether the key has any.
    FirstLate,
    /// The record with this `(created_seq, seq)`. The read fails with [`Error::Missing`] if there
    /// is none.
    Exact(SequenceNumber, SequenceNumber),
}

impl VersionSelector {
    /// Returns whether a listing includes a key whose newest record is `newest`.
    ///
    /// A scan may skip the rest of a common prefix only after such a key.
    pub fn is_listed(self, newest: &RecordHeader) -> bool {
        match newest.kind {
            RecordKind::Object => self.is_history() || !newest.is_late(),
            RecordKind::DeleteMarker => self.is_history(),
            RecordKind::Tombstone => false,
        }
    }

    /// Returns whether this selects a history or a window of one, as opposed to a single version.
    pub fn is_history(self) -> bool {
        matches!(self, Self::All | Self::Window(_) | Self::Headers(_))
    }

    /// Returns the selected window, if any.
    pub fn window(self) -> Option<Window> {
        match self {
            Self::Window(window) | Self::Headers(window) => Some(window),
            _ => None,
        }
    }

    /// Returns whether a selected record is returned in full.
    pub(crate) fn reads_record(self, is_likely_result: bool) -> bool {
        match self {
            Self::All | Self::Window(_) | Self::Exact(..) => true,
            Self::Headers(_) | Self::FirstLate => false,
            Self::Latest | Self::CreatedAt(_) | Self::Id(_) | Self::Null => is_likely_result,
        }
    }
}

/// Returns the position of the record that a lookup probably returns, among headers in index order.
pub(crate) fn likely_result<'a>(headers: impl Iterator<Item = &'a RecordHeader>) -> Option<usize> {
    let mut live = headers
        .enumerate()
        .filter(|(_, header)| header.kind != RecordKind::Tombstone)
        .peekable();
    let newest = live.peek().copied();
    let found = live.find(|(_, header)| !header.is_late()).or(newest);
    found.map(|(position, _)| position)
}

/// A response stops including inline frames once they total this many bytes, because a version
/// history can be arbitrarily long.
pub(crate) const INLINE_BYTES_BUDGET: usize = 256 << 10;

/// The longest frame that [`InlineFrames::Small`] includes: 16 KiB and a checksum.
const SMALL_FRAME_LEN_MAX: u64 = (16 << 10) + 32;

/// Selects the inline frames that a drive reads and returns with the records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InlineFrames {
    /// Frames of any size.
    All,
    /// Only frames that add little to the cost of a read, including [`NO_SHARD`].
    Small,
}

impl InlineFrames {
    /// Returns whether a frame of `len` bytes is selected.
    pub(crate) fn includes(self, len: u64) -> bool {
        self == Self::All || len <= SMALL_FRAME_LEN_MAX
    }
}

/// A request for the records of one key. With a fence, this is a fenced read.
#[derive(Debug, Clone)]
pub struct RecordsRequest {
    /// A fence to store durably before reading (commit rule 3, recovery read). The request fails if
    /// the stored fence is higher.
    pub raise_fence: Option<Fence>,
    /// The key's slot, used to look up commit watermarks.
    pub slot: Slot,
    /// The key to read.
    pub record_key: Arc<RecordKey>,
    /// Which records to return.
    pub selector: VersionSelector,
    /// Which of their inline frames to return.
    pub frames: InlineFrames,
    /// The sender's membership index for the slot. The drive's node rejects the request if it knows
    /// a higher one (commit rule 12, moves).
    pub membership: Epoch,
}

/// One drive's copy of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DriveRecord {
    /// The record's header.
    pub header: RecordHeader,
    /// Whether this drive has been notified that the record reached its write quorum.
    pub committed: bool,
    /// The full record, with file IDs and metadata.
    ///
    /// Present for the object or delete marker that is the likely result of a lookup, and for every
    /// record selected by `Exact`, `All` or `Window`. With the last two, a damaged record is
    /// returned with its header only. With other selectors it fails the request.
    pub record: Option<Arc<Record>>,
    /// The frame of an inline object, which the caller must verify. Present with `record` if the
    /// request selects it, except that a long history includes frames for its first records only.
    pub inline: Option<Bytes>,
}

/// The records of a key, by descending `created_seq` and then descending `seq`.
///
/// An empty list means that the drive has no matching record. That is evidence of absence only if
/// the drive counts toward the read quorum.
pub type DriveRecords = Vec<DriveRecord>;

/// The sequences up to which the writes of one slot and epoch are committed (commit rule 6,
/// retention of older records).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommitWatermark {
    /// The slot.
    pub slot: Slot,
    /// The lease's epoch.
    pub epoch: Epoch,
    /// Every sequence up to and including this one is on a write quorum or was never issued.
    pub committed: u64,
    /// Every sequence up to and including this one is on all drives or was never issued.
    pub complete: u64,
}

/// A batch of commit watermarks and peer log positions for one drive.
#[derive(Debug, Clone, Default)]
pub struct WatermarkUpdate {
    /// Watermarks in any order. Those below the stored ones are ignored.
    pub watermarks: Vec<CommitWatermark>,
    /// Per slot, the epoch below which a heal scan found every record committed and on all drives.
    pub floors: Vec<(Slot, Epoch)>,
    /// The `(drive number, log position)` that other drives have acknowledged. Stored in the next
    /// batch header, so that a rolled-back drive can be detected. Of two numbers that are equal
    /// modulo 16, a drive may keep only the later.
    pub peer_positions: Vec<(DriveNumber, u64)>,
}

/// A request to remove records permanently: collected tombstones and the records they hide, void
/// records, or aborted uploads. The caller must ensure that the commit rules allow it.
#[derive(Debug, Clone)]
pub struct Discard {
    /// The sender's fencing token.
    pub fence: Fence,
    /// The key that the records belong to.
    pub record_key: Arc<RecordKey>,
    /// The `(created_seq, seq)` of each record to remove.
    pub records: Vec<(SequenceNumber, SequenceNumber)>,
    /// Shard files to keep because another record uses them, such as the parts of a completed
    /// upload.
    pub keep: Arc<[DataId]>,
}

/// A request for one page of an ordered scan over a bucket's key space.
#[derive(Debug, Clone)]
pub struct Scan {
    /// Inclusive lower bound. It need not be a valid record key.
    pub start: Vec<u8>,
    /// Only record keys that start with these bytes are returned.
    pub prefix: Vec<u8>,
    /// Lets the drive skip common prefixes. After a committed, listed key that contains the
    /// delimiter at or after `prefix.len()`, the scan skips the keys that match it up to and
    /// including the delimiter.
    pub delimiter: Option<Arc<[u8]>>,
    /// `Latest`, `All` or `Headers(Window::first(n))`, applied to each key.
    ///
    /// With the last, a key that fills the window ends the page, and the next page continues with
    /// its next `created_seq`.
    pub selector: VersionSelector,
    /// Soft limit on the page size, which never splits a key. A page may be shorter, or even
    /// empty, before the scan ends.
    pub max_records: usize,
    /// The sender's membership index for the layout. The drive's node rejects the request if it
    /// knows a higher one (commit rule 12, moves).
    pub membership: Epoch,
}

/// One record in a [`ScanPage`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScanRecord {
    /// The record key, as a range of [`ScanPage::key_bytes`].
    pub record_key: std::ops::Range<u32>,
    /// The record's header.
    pub header: RecordHeader,
    /// Whether this drive has been notified that the record reached its write quorum.
    pub committed: bool,
    /// Whether the drive is known to lack part of the record, because its log entry is lost or it
    /// was committed with [`NO_SHARD`]. Never set for `VersionSelector::Latest`.
    pub incomplete: bool,
    /// A number that grows with the record's location in the log. Reading records in this order
    /// avoids seeks.
    pub disk_position: u64,
}

/// One page of a scan.
#[derive(Debug, Clone, Default)]
pub struct ScanPage {
    /// The concatenated record keys.
    pub key_bytes: Vec<u8>,
    /// The records, in index order.
    pub records: Vec<ScanRecord>,
    /// The start of the next page, or `None` if the scan is complete.
    pub next: Option<Vec<u8>>,
}

/// A request for a byte range of a shard file.
#[derive(Debug, Clone, Copy)]
pub struct ShardRead {
    /// The file's data ID.
    pub data: DataId,
    /// Byte offset from the first frame, which excludes the file header.
    pub offset: u64,
    /// Number of bytes to read. A file that is too short causes [`Error::Corrupt`].
    pub len: usize,
    /// Bypass the page cache if the file system supports it. Meant for long reads of cold data.
    pub direct: bool,
}

/// A handle that pins shard files for reading.
///
/// The files stay readable while the handle exists, even if their records are removed. Pins do not
/// survive a crash. A file that was already unreferenced when the handle was created is
/// [`Error::Missing`], even if an older handle still pins it.
pub trait ShardReader: Send + Sync {
    /// Reads from one of the pinned files. The caller must verify the frames.
    fn read(&self, read: ShardRead) -> DriveFuture<Bytes>;
}

/// A shard file that is fully written and synced, but not yet committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StagedShard {
    /// The file's data ID.
    pub data: DataId,
    /// Bytes of frames written.
    pub len: u64,
}

/// Writes a new shard file. Dropping it discards the file.
pub trait ShardStager: Send {
    /// Appends frames, waiting while the drive's write queue is full.
    fn append(
        &mut self,
        frames: Bytes,
    ) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send + '_>>;
    /// Flushes and syncs the file. It then stays staged until it is committed or discarded.
    /// Dropping the future discards the file, unless it is already staged.
    fn finish(self: Box<Self>) -> DriveFuture<StagedShard>;
}

/// A write to the drive's metadata KV, which holds the cluster state.
#[derive(Debug, Clone)]
pub struct MetaWrite {
    /// The key, at most 64 bytes long.
    pub key: Bytes,
    /// The new value, or `None` to delete the key.
    pub value: Option<Bytes>,
}

/// The error of a drive that does not implement an optional request.
pub const UNSUPPORTED: Error = Error::Io(std::io::ErrorKind::Unsupported);

/// One drive of an erasure set.
///
/// No method has a default, so that a wrapper cannot omit one.
pub trait Drive: Send + Sync {
    /// Returns the drive's current identity.
    fn identity(&self) -> Identity;
    /// Returns the drive's location for messages: its path, preceded by `HOST:PORT` if it is on
    /// another node. An implementation omits the parts that it does not know.
    fn endpoint(&self) -> String;
    /// Returns the drive's status without performing I/O.
    fn status(&self) -> Status;
    /// Makes a record durable, then visible. Committing the same record again succeeds.
    ///
    /// # Errors
    ///
    /// - [`Error::Fenced`] if the stored fence is higher.
    /// - [`Error::SequenceConflict`] if a different record has the same sequence number.
    /// - [`Error::NotStaged`] if the record's shard file is missing.
    /// - Other variants if the drive cannot write.
    fn commit(&self, commit: Commit) -> DriveFuture<CommitAck>;
    /// Reads the records of a key. If the request has a fence, the response includes everything
    /// that was accepted under lower fences.
    ///
    /// # Errors
    ///
    /// [`Error::Fenced`] if the stored fence is higher, [`Error::Corrupt`] if a required record is
    /// damaged, and other variants if the drive is unavailable.
    fn read_records(&self, request: RecordsRequest) -> DriveFuture<DriveRecords>;
    /// Returns one page of record headers in key order.
    fn scan(&self, scan: Scan) -> DriveFuture<ScanPage>;
    /// Like [`Self::scan`] of whole histories, but may omit the slots that have no
    /// watermark in `marks`, and the records that a watermark covers unless they are incomplete.
    fn scan_above(&self, scan: Scan, marks: Arc<HealWatermarks>) -> DriveFuture<ScanPage>;
    /// Returns the heal watermarks that the drive has received. It returns none if it may have lost
    /// records or files that they cover.
    fn heal_watermarks(&self) -> DriveFuture<HealWatermarks>;
    /// Applies commit watermarks, which lets the drive drop superseded records. The update becomes
    /// durable with a later batch, so a crash can lose it.
    fn mark_committed(&self, update: WatermarkUpdate);
    /// Removes records, and the shard files that only they refer to.
    fn discard(&self, discard: Discard) -> DriveFuture<()>;
    /// Inserts and removes queue entries atomically and durably. A full drive accepts only
    /// removals.
    ///
    /// # Errors
    ///
    /// [`Error::Fenced`] if the stored fence is higher, and other variants if the drive cannot
    /// write.
    fn write_queue(&self, write: QueueWrite) -> DriveFuture<()>;
    /// Raises fences, then returns one page of the IDs of queue entries. A fence that is too low
    /// is reported in the page.
    fn scan_queue(&self, scan: QueueScan) -> DriveFuture<QueuePage>;
    /// Returns the queue entries of some changes.
    fn read_queue(&self, read: QueueRead) -> DriveFuture<Vec<QueueEntry>>;
    /// Starts writing a shard file. If a record already refers to its ID, committing that record
    /// again installs the file as a new local generation.
    fn stage(&self, request: StageRequest) -> DriveFuture<Box<dyn ShardStager>>;
    /// Has the drive's node [run](ShardCopy::run) a copy from one of its drives, so that the data does
    /// not cross the network. Dropping the future cancels it. Needs format level 10.
    ///
    /// # Errors
    ///
    /// [`UNSUPPORTED`] if the caller must run the copy itself, as for a local drive.
    fn stage_copy(&self, request: StageRequest, source: ShardCopy) -> DriveFuture<StagedShard>;
    /// Removes the staged file `data`, if there is one. The caller must know that no commit will
    /// refer to it. Committed files are not affected. In-progress writes of `data` may fail.
    ///
    /// This only frees space early: a drive also discards staged files after a day.
    fn unstage(&self, data: DataId) -> DriveFuture<()>;
    /// Pins shard files for reading, without performing I/O.
    fn read_shards(&self, files: Arc<[DataId]>) -> Box<dyn ShardReader>;
    /// Writes to the metadata KV atomically and durably. Space is reserved for this on a full
    /// drive, because the server cannot start without it.
    fn meta_write(&self, writes: Vec<MetaWrite>) -> DriveFuture<()>;
    /// Returns the metadata KV entries whose key starts with `prefix`, in key order.
    fn meta_scan(&self, prefix: Bytes) -> DriveFuture<Vec<(Bytes, Bytes)>>;
    /// Returns the log position of the last durable batch, and the highest position that this drive
    /// has stored for each peer, by drive number. Further entries for a peer are from its earlier
    /// runs.
    fn log_positions(&self) -> (u64, Vec<(DriveNumber, u64)>);
}
