//! `GetObject`: reads records from a read quorum, then data from k valid shards.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use drive::{Drive, Record, RecordKey, RecordsRequest, VersionSelector};
use erasure::{Layout, ShardKey, StripeSpan};
use futures_util::stream::{self, Stream, StreamExt};
use parking_lot::Mutex;
use quorum::ReadDecision;
use tokio::runtime::Handle;
use tracing::Instrument;
use types::{ByteRange, DataId, DataLocation, RecordHeader, RecordKind, Slot, VersionId};

use crate::error::Error;
use crate::forward::UNEXPECTED_MESSAGE;
use crate::inline;
use crate::location::KeyLocation;
use crate::messages::{ForwardedResponse, KeyOp};
use crate::metadata::{Extent, ObjectMetadata};
use crate::offload::poll_on_thread;
use crate::recovery::{quorum_scope, recover_key};
use crate::rewrite::fetch_record;
use crate::set::{DriveResponses, ErasureSet};
use crate::shards::{ExtentReader, ShardReaders, Verification};
use crate::version_mac;

/// How many stripes are read concurrently for one body, including the one that the client is
/// waiting for.
const READ_AHEAD: usize = 2;
/// Read-ahead is disabled above this many concurrent bodies. They keep the drives busy anyway, and
/// memory stays bounded.
const MAX_READ_AHEAD_BODIES: usize = 16;
/// The maximum number of bodies that are read on dedicated threads. Each buffers about ten blocks.
const MAX_OFFLOADED_BODIES: usize = 8;
/// Ranges below this many bytes would be sent before a dedicated thread had started.
const MIN_OFFLOAD_LEN: u64 = 4 << 20;

/// An object version whose data can be streamed.
pub struct StoredVersion {
    /// The header of its record.
    pub header: RecordHeader,
    /// Its metadata.
    pub metadata: ObjectMetadata,
    /// The unmodified header, for further drive requests. Callers may decrypt the ETag in `header`.
    stored_header: RecordHeader,
    set: Arc<ErasureSet>,
    loc: KeyLocation,
    /// The inline frames that arrived with the records, by drive index.
    frames: Vec<Option<Bytes>>,
    /// Keeps the files of the first streamed range alive, because they may be unreferenced by the
    /// time of a retry.
    readers: OnceLock<ShardReaders>,
    /// Whether the version may be looked up again. False if the caller may hold the key's lock,
    /// because the lookup would deadlock.
    may_look_up: bool,
}

/// The next step of a quorum read.
enum ReadStep {
    Return(Option<RecordHeader>),
    Requery(usize),
    Forward,
    Widen,
}

impl ErasureSet {
    /// Looks up `version`, or the current version. A delete marker is returned as an error.
    pub(crate) async fn find(
        self: &Arc<Self>,
        loc: &KeyLocation,
        version: Option<VersionId>,
    ) -> Result<StoredVersion, Error> {
        let selector = selector_for(version);
        let mut retried = None;
        let (header, responses, record) = loop {
            let found = self.read_version(loc, selector).await?;
            let (header, responses) = found.ok_or_else(|| not_found_error(version))?;
            if header.kind == RecordKind::DeleteMarker {
                return Err(Error::DeleteMarker {
                    version: header.version,
                    modified: header.modified,
                });
            }
            match self.load_record(loc, &header, &responses).await {
                // The record may be missing because it was just replaced. Report damage only if the
                // same record fails twice.
                Err(Error::Damaged) if retried != Some(header.seq) => retried = Some(header.seq),
                record => break (header, responses, record?),
            }
        };
        let metadata = ObjectMetadata::decode(&record.metadata).map_err(|_| Error::Damaged)?;
        if let Some(version_mac) = self.version_mac.get()
            && version_mac::verify(version_mac, &header, &metadata).is_err()
        {
            tracing::error!(
                object = self.object_name(&loc.record_key),
                "encrypted version failed authentication"
            );
            return Err(Error::Damaged);
        }
        Ok(StoredVersion {
            header,
            metadata,
            stored_header: header,
            set: Arc::clone(self),
            loc: loc.clone(),
            frames: inline_frames(&header, &responses),
            readers: OnceLock::new(),
            may_look_up: true,
        })
    }

    /// Reads the header of the selected version under rule 7, and falls back to the leaseholder if
    /// the responses are inconclusive.
    pub(crate) async fn read_version(
        self: &Arc<Self>,
        loc: &KeyLocation,
        selector: VersionSelector,
    ) -> Result<Option<(RecordHeader, DriveResponses)>, Error> {
        let mut selector = selector;
        loop {
            let request = RecordsRequest {
                raise_fence: None,
                slot: loc.slot,
                record_key: Arc::clone(&loc.record_key),
                selector,
            };
            let initial = self.standard.read_quorum().max(self.standard.data());
            let step = |responses: &DriveResponses| match quorum::decide_read(
                &responses.votes,
                quorum_scope(selector),
            ) {
                ReadDecision::Return(decided) => {
                    Some(ReadStep::Return(decided.map(|record| record.header)))
                }
                ReadDecision::Reread { drive_index } => Some(ReadStep::Requery(drive_index)),
                ReadDecision::ReadAllVersions => Some(ReadStep::Widen),
                ReadDecision::Forward if responses.votes.pending().is_empty() => {
                    Some(ReadStep::Forward)
                }
                // The leaseholder can tell a damaged record from an unavailable drive.
                ReadDecision::Wait
                    if responses.saw_corruption && responses.votes.pending().is_empty() =>
                {
                    Some(ReadStep::Forward)
                }
                ReadDecision::Forward | ReadDecision::Wait => None,
            };
            let drive_indices = loc.drives_in_shard_order(self.standard);
            let (step, responses) = self
                .query_drives(&request, &drive_indices, initial, step)
                .await?;
            match step {
                ReadStep::Return(header) => return Ok(header.map(|header| (header, responses))),
                ReadStep::Widen => selector = VersionSelector::All,
                ReadStep::Requery(drive_index) => {
                    if let Some(header) = self.requery(&request, drive_index, &responses).await {
                        return Ok(header.map(|header| (header, responses)));
                    }
                    return self.read_via_leaseholder(loc, selector).await;
                }
                ReadStep::Forward => return self.read_via_leaseholder(loc, selector).await,
            }
        }
    }

    /// Queries one drive again. Returns `None` if the read is still undecided.
    async fn requery(
        &self,
        request: &RecordsRequest,
        drive_index: usize,
        responses: &DriveResponses,
    ) -> Option<Option<RecordHeader>> {
        let records = self
            .drives
            .get(drive_index)?
            .read_records(request.clone())
            .await
            .ok()?;
        let replicas = self.replica_records(request.slot, &records);
        match quorum::decide_reread(&responses.votes, quorum_scope(request.selector), &replicas) {
            ReadDecision::Return(decided) => Some(decided.map(|record| record.header)),
            _ => None,
        }
    }

    /// Resolves a read with a fenced read on the leaseholder (rule 5).
    async fn read_via_leaseholder(
        self: &Arc<Self>,
        loc: &KeyLocation,
        selector: VersionSelector,
    ) -> Result<Option<(RecordHeader, DriveResponses)>, Error> {
        if self.leaseholder.holds(loc.slot) {
            let result = self.read_version_fenced(loc, selector).await;
            if self.is_final_result(loc.slot, &result) {
                return result;
            }
        }
        match self.dispatch(loc, KeyOp::ReadVersion(selector)).await? {
            ForwardedResponse::Current(header) => {
                Ok(header.map(|header| (header, DriveResponses::new(self.len()))))
            }
            _ => Err(UNEXPECTED_MESSAGE),
        }
    }

    /// Resolves a read with a fenced read. This process must be the leaseholder.
    pub(crate) async fn read_version_fenced(
        self: &Arc<Self>,
        loc: &KeyLocation,
        selector: VersionSelector,
    ) -> Result<Option<(RecordHeader, DriveResponses)>, Error> {
        let guard = self.leaseholder.lock(&loc.record_key).await?;
        let recovered = recover_key(self, &guard, &loc.record_key, loc.slot, selector).await?;
        let current = recovered.history.current().map(|current| current.header);
        Ok(current.map(|header| (header, recovered.responses)))
    }

    /// Returns the full record for a header, from `responses` if possible and otherwise from the
    /// drives.
    pub(crate) async fn load_record(
        self: &Arc<Self>,
        loc: &KeyLocation,
        header: &RecordHeader,
        responses: &DriveResponses,
    ) -> Result<Arc<Record>, Error> {
        if let Some(record) = (0..self.len())
            .find_map(|drive_index| responses.replica(drive_index, header)?.record.clone())
        {
            return Ok(record);
        }
        fetch_record(self, &loc.record_key, loc.slot, header).await
    }

    /// Opens a reader on each drive. The files are not deleted while the readers exist.
    fn open_readers(&self, files: &Arc<[DataId]>) -> ShardReaders {
        let open = |drive: &Arc<dyn Drive>| drive.read_shards(Arc::clone(files));
        self.drives.iter().map(open).collect()
    }

    /// Returns a reader for an extent's shard files.
    pub(crate) fn extent_reader(
        self: &Arc<Self>,
        record_key: &Arc<RecordKey>,
        slot: Slot,
        extent: &Extent,
    ) -> ExtentReader {
        let readers = self.open_readers(&[extent.data].into());
        self.extent_reader_with(readers, record_key, slot, extent)
    }

    fn extent_reader_with(
        self: &Arc<Self>,
        readers: ShardReaders,
        record_key: &Arc<RecordKey>,
        slot: Slot,
        extent: &Extent,
    ) -> ExtentReader {
        ExtentReader {
            set: Arc::clone(self),
            readers,
            verification: Verification::FrameChecksums,
            record_key: Arc::clone(record_key),
            slot,
            data: extent.data,
            geometry: extent.geometry,
            rotation: extent.rotation,
            layout: Layout::new(extent.geometry, extent.size),
            key: ShardKey::new(self.deployment, extent.data, u32::from(extent.number)),
        }
    }
}

/// Returns the error for a requested version that does not exist.
pub(crate) fn not_found_error(version: Option<VersionId>) -> Error {
    match version {
        None => Error::NoSuchKey,
        Some(_) => Error::NoSuchVersion,
    }
}

/// Returns the selector for `version`, or for the current version.
pub(crate) fn selector_for(version: Option<VersionId>) -> VersionSelector {
    match version {
        None => VersionSelector::Latest,
        Some(VersionId::Null) => VersionSelector::Null,
        Some(VersionId::Versioned(created_seq)) => VersionSelector::CreatedAt(created_seq),
    }
}

/// Returns the inline frames in `responses`, by drive index.
fn inline_frames(header: &RecordHeader, responses: &DriveResponses) -> Vec<Option<Bytes>> {
    let frame = |drive_index| responses.replica(drive_index, header)?.inline.clone();
    (0..responses.records.len()).map(frame).collect()
}

impl StoredVersion {
    /// Creates the handle for a version whose record has already been read.
    pub(crate) fn new(
        set: &Arc<ErasureSet>,
        key_ref: &inline::KeyRef,
        header: RecordHeader,
        metadata: ObjectMetadata,
    ) -> Self {
        Self {
            header,
            metadata,
            stored_header: header,
            set: Arc::clone(set),
            loc: KeyLocation::without_rotation(Arc::clone(&key_ref.record_key), key_ref.slot),
            frames: vec![None; set.len()],
            readers: OnceLock::new(),
            may_look_up: false,
        }
    }

    /// Supplies inline shards, by drive, that need not be read from the drives.
    pub(crate) fn with_frames(mut self, frames: &[Option<Bytes>]) -> Self {
        self.frames = frames.to_vec();
        self
    }

    /// Streams a byte range, even if the version is replaced or deleted during the read. After an
    /// error item, the body is incomplete.
    pub fn stream(self, range: ByteRange) -> impl Stream<Item = Result<Bytes, Error>> + Send {
        Arc::new(self).stream_with(range, Verification::FrameChecksums)
    }

    /// Like [`Self::stream`], with a choice of verification. The ranges of later calls must lie
    /// within that of the first.
    pub fn stream_with(
        self: Arc<Self>,
        range: ByteRange,
        verification: Verification,
    ) -> impl Stream<Item = Result<Bytes, Error>> + Send {
        let mut start = 0;
        let mut ranges = Vec::new();
        for extent in self.metadata.extents.clone() {
            let end = start + extent.size;
            let extent_range = ByteRange {
                start: range.start.clamp(start, end) - start,
                end: range.end.clamp(start, end) - start,
            };
            start = end;
            if !extent_range.is_empty() {
                ranges.push((extent, extent_range));
            }
        }
        let in_files = ranges.iter().map(|(extent, _)| extent);
        let in_files = in_files.filter(|extent| extent.data_location == DataLocation::File);
        let files: Arc<[DataId]> = in_files.map(|extent| extent.data).collect();
        let readers = match files.is_empty() {
            true => [].into(),
            false => Arc::clone(self.readers.get_or_init(|| self.set.open_readers(&files))),
        };
        stream::iter(ranges).flat_map(move |(extent, extent_range)| {
            Arc::clone(&self).stream_extent(
                Arc::clone(&readers),
                extent,
                extent_range,
                verification,
            )
        })
    }

    /// Returns a byte range if its data arrived inline with the records. The caller must verify it.
    pub fn unverified_inline_data(&self, range: ByteRange) -> Option<Vec<Bytes>> {
        match &self.metadata.extents[..] {
            [extent] if extent.data_location == DataLocation::Inline => Some(slice(
                inline::unverified_data_shards(extent, &self.frames)?,
                range,
            )),
            _ => None,
        }
    }

    /// Streams a range within one extent.
    fn stream_extent(
        self: Arc<Self>,
        readers: ShardReaders,
        extent: Extent,
        range: ByteRange,
        verification: Verification,
    ) -> stream::BoxStream<'static, Result<Bytes, Error>> {
        if extent.data_location == DataLocation::Inline {
            let read = async move {
                inline::read(
                    &self.set,
                    &self.key_ref(),
                    &extent,
                    &self.stored_header,
                    &self.frames,
                )
                .await
            };
            let trim = move |whole: Result<Vec<Bytes>, Error>| {
                stream::iter(match whole {
                    Ok(chunks) => slice(chunks, range).into_iter().map(Ok).collect(),
                    Err(error) => vec![Err(error)],
                })
            };
            return stream::once(read).map(trim).flatten().boxed();
        }
        let set = &self.set;
        let shards = ExtentReader {
            verification,
            ..set.extent_reader_with(readers, &self.loc.record_key, self.loc.slot, &extent)
        };
        let whole =
            verification == Verification::FrameChecksums && range == ByteRange::full(extent.size);
        let active = ActiveRead::start(&self.set);
        let read_ahead = active.read_ahead();
        let offload = range.len() >= MIN_OFFLOAD_LEN && active.has_spare_core();
        let spans: Vec<_> = shards.layout.spans(range).collect();
        let source = Arc::new(ExtentSource {
            version: self,
            extent: extent.clone(),
            shards: Mutex::new(shards),
        });
        let blocks = stream::iter(spans)
            .map(move |span| Arc::clone(&source).read(span))
            .buffered(read_ahead);
        let mut check =
            whole.then(|| (crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc64Nvme), 0));
        let chunks = blocks.map(move |block| {
            let (_active, chunks) = (&active, block?);
            if let Some((crc, seen)) = &mut check {
                for chunk in &chunks {
                    crc.update(chunk);
                    *seen += u64::try_from(chunk.len()).unwrap_or(u64::MAX);
                }
                // Withhold the last block on a mismatch, so that the client sees a truncated body.
                if *seen == extent.size && crc.finalize() != extent.crc {
                    tracing::error!(data = %extent.data, "object checksum mismatch although all frames are valid");
                    return Err(Error::Damaged);
                }
            }
            Ok(chunks)
        });
        let flat = |block: Result<Vec<Bytes>, Error>| {
            stream::iter(match block {
                Ok(chunks) => chunks.into_iter().map(Ok).collect(),
                Err(error) => vec![Err(error)],
            })
        };
        match offload {
            true => poll_on_thread(chunks).map(flat).flatten().boxed(),
            false => chunks.map(flat).flatten().boxed(),
        }
    }

    fn key_ref(&self) -> inline::KeyRef {
        inline::KeyRef {
            record_key: Arc::clone(&self.loc.record_key),
            slot: self.loc.slot,
        }
    }
}

/// Reads an extent, and switches to the new shards if the version is re-encoded during the read
/// (decision 0006). The old files survive only on drives that have kept them open.
struct ExtentSource {
    version: Arc<StoredVersion>,
    extent: Extent,
    shards: Mutex<ExtentReader>,
}

impl ExtentSource {
    async fn read(self: Arc<Self>, mut span: StripeSpan) -> Result<Vec<Bytes>, Error> {
        loop {
            let shards = self.shards.lock().clone();
            // A stripe covers the same data in every geometry.
            span.shard_len = shards.layout.shard_len(span.stripe);
            let error = match shards.read(&span).await {
                Err(error) => error,
                read => return read,
            };
            // Spawn the lookup. It may take the key's lock, and a read-ahead future is not polled
            // while its client stalls.
            let source = Arc::clone(&self);
            let current = async move { source.reopen(shards.verification).await };
            let current = tokio::spawn(current.in_current_span());
            if let Ok(Some(current)) = current.await
                && current.data != shards.data
            {
                *self.shards.lock() = current;
            }
            if self.shards.lock().data == shards.data {
                return Err(error);
            }
        }
    }

    /// Looks up the version again and returns a reader for the current shards of the same data.
    async fn reopen(&self, verification: Verification) -> Option<ExtentReader> {
        let (set, original) = (&self.version.set, &self.version.stored_header);
        let loc = self.version.may_look_up.then_some(&self.version.loc)?;
        let current = set.find(loc, Some(original.version)).await.ok()?;
        let fingerprint = |extent: &Extent| (extent.number, extent.size, extent.crc);
        let mut extents = current.metadata.extents.iter();
        let extent = extents.find(|extent| fingerprint(extent) == fingerprint(&self.extent))?;
        // An overwritten null version has another `created_seq`.
        let is_same = current.header.created_seq == original.created_seq
            && extent.data_location == DataLocation::File;
        is_same.then(|| ExtentReader {
            verification,
            ..set.extent_reader(&loc.record_key, loc.slot, extent)
        })
    }
}

/// Counts a response body as active until it is dropped.
struct ActiveRead(Arc<ErasureSet>);

impl ActiveRead {
    fn start(set: &Arc<ErasureSet>) -> Self {
        set.active_reads.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(set))
    }

    /// Returns how many stripes to read concurrently.
    fn read_ahead(&self) -> usize {
        match self.0.active_reads.load(Ordering::Relaxed) {
            ..=MAX_READ_AHEAD_BODIES => READ_AHEAD,
            _ => 1,
        }
    }

    /// Returns whether there are two cores per body, for reading and sending, plus a spare one.
    /// With fewer, a dedicated thread costs more and is no faster.
    fn has_spare_core(&self) -> bool {
        let bodies = self.0.active_reads.load(Ordering::Relaxed);
        2 * bodies < Handle::current().metrics().num_workers() && bodies <= MAX_OFFLOADED_BODIES
    }
}

impl Drop for ActiveRead {
    fn drop(&mut self) {
        self.0.active_reads.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Returns the parts of `chunks` that lie within `range`.
fn slice(chunks: Vec<Bytes>, range: ByteRange) -> Vec<Bytes> {
    let mut start = 0;
    let mut out = Vec::with_capacity(chunks.len());
    for chunk in chunks {
        let end = start + u64::try_from(chunk.len()).unwrap_or(u64::MAX);
        let from = range.start.clamp(start, end) - start;
        let to = range.end.clamp(start, end) - start;
        if let (Ok(from), Ok(to)) = (usize::try_from(from), usize::try_from(to))
            && from < to
        {
            out.push(chunk.slice(from..to));
        }
        start = end;
    }
    out
}
