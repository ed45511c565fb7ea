//! Reading an object: rows from a read quorum, then k good shards.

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

/// Stripes read at once for a client, the one it waits for among them.
const READ_AHEAD: usize = 2;
/// With more bodies than this on their way each reads only what it sends: the others keep the
/// drives busy, and memory stays bounded.
const MAX_READ_AHEAD_BODIES: usize = 16;
/// Bodies read by threads of their own, at most: each holds some ten blocks.
const MAX_OFFLOADED_BODIES: usize = 8;
/// Shorter ranges are sent before a thread of their own has begun to read.
const MIN_OFFLOAD_LEN: u64 = 4 << 20;

/// A version that was found, and the way to its bytes.
pub struct StoredVersion {
    /// Its head.
    pub header: RecordHeader,
    /// Everything else.
    pub metadata: ObjectMetadata,
    /// The head by which drives are asked for more: callers may unveil the entity tag of theirs.
    stored_header: RecordHeader,
    set: Arc<ErasureSet>,
    loc: KeyLocation,
    /// The frames of an inline object, by place, as far as they came with the answers.
    frames: Vec<Option<Bytes>>,
    /// They hold the files of the first range that is read, which may be unlisted by a second try.
    readers: OnceLock<ShardReaders>,
    /// Whether it may be looked up again. Not by a holder that has the key's turn: it would wait for itself.
    may_look_up: bool,
}

/// Where a read decision leads.
enum ReadStep {
    Return(Option<RecordHeader>),
    Requery(usize),
    Forward,
    Widen,
}

impl ErasureSet {
    /// Finds a version: the current one, or the one named. Delete markers are errors here.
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
                // Replaced after it was found, it has lost its row and not damaged it.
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
                "an encrypted version is not what was written"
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

    /// The decided row of what is wanted, by rule 7, with the holder's help where it is needed.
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

    /// Asks one drive once more. `None` if that does not decide.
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

    /// What the holder, under its fence, finds to be true (rule 5).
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

    /// The same, if this process is the holder.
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

    /// The whole row of a head that was decided.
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

    /// Begins to read shard files: they stay as long as they are read.
    fn open_readers(&self, files: &Arc<[DataId]>) -> ShardReaders {
        let open = |drive: &Arc<dyn Drive>| drive.read_shards(Arc::clone(files));
        self.drives.iter().map(open).collect()
    }

    /// The way to an extent's shard files.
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

/// What it is when the version that was asked for is not there.
pub(crate) fn not_found_error(version: Option<VersionId>) -> Error {
    match version {
        None => Error::NoSuchKey,
        Some(_) => Error::NoSuchVersion,
    }
}

/// The rows that decide a version.
pub(crate) fn selector_for(version: Option<VersionId>) -> VersionSelector {
    match version {
        None => VersionSelector::Latest,
        Some(VersionId::Null) => VersionSelector::Null,
        Some(VersionId::Versioned(created_seq)) => VersionSelector::CreatedAt(created_seq),
    }
}

/// The inline frames that came with the answers, by place.
fn inline_frames(header: &RecordHeader, responses: &DriveResponses) -> Vec<Option<Bytes>> {
    let frame = |drive_index| responses.replica(drive_index, header)?.inline.clone();
    (0..responses.records.len()).map(frame).collect()
}

impl StoredVersion {
    /// A version whose row was read already; its bytes are asked of the drives.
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

    /// The bytes of a range, streamed. What was found is read to its end, even if it is replaced or
    /// deleted meanwhile. An error ends the stream: the body is then short.
    pub fn stream(self, range: ByteRange) -> impl Stream<Item = Result<Bytes, Error>> + Send {
        Arc::new(self).stream_with(range, Verification::FrameChecksums)
    }

    /// The same, with this proof. A later range must lie within the first.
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

    /// The bytes of a range, if they came with the rows. They are not proven: that is left to the caller.
    pub fn unverified_inline_data(&self, range: ByteRange) -> Option<Vec<Bytes>> {
        match &self.metadata.extents[..] {
            [extent] if extent.data_location == DataLocation::Inline => Some(slice(
                inline::unverified_data_shards(extent, &self.frames)?,
                range,
            )),
            _ => None,
        }
    }

    /// The bytes of a range within one extent.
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
                // The last block is held back if the whole does not add up.
                if *seen == extent.size && crc.finalize() != extent.crc {
                    tracing::error!(data = %extent.data, "frames are good but the object's checksum is not");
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

/// The shards that an extent is read from. A version that is coded anew meanwhile (decision 0006) has other ones, and
/// the old ones stay only on drives that have kept them open since.
struct ExtentSource {
    version: Arc<StoredVersion>,
    extent: Extent,
    shards: Mutex<ExtentReader>,
}

impl ExtentSource {
    async fn read(self: Arc<Self>, mut span: StripeSpan) -> Result<Vec<Bytes>, Error> {
        loop {
            let shards = self.shards.lock().clone();
            // A stripe has the same bytes under every code.
            span.shard_len = shards.layout.shard_len(span.stripe);
            let error = match shards.read(&span).await {
                Err(error) => error,
                read => return read,
            };
            // In a task: a read that is ahead stands still with its client, and a lookup may have the key's turn.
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

    /// The shards that the same bytes have now.
    async fn reopen(&self, verification: Verification) -> Option<ExtentReader> {
        let (set, original) = (&self.version.set, &self.version.stored_header);
        let loc = self.version.may_look_up.then_some(&self.version.loc)?;
        let current = set.find(loc, Some(original.version)).await.ok()?;
        let fingerprint = |extent: &Extent| (extent.number, extent.size, extent.crc);
        let mut extents = current.metadata.extents.iter();
        let extent = extents.find(|extent| fingerprint(extent) == fingerprint(&self.extent))?;
        // A null version that was overwritten has another birth.
        let is_same = current.header.created_seq == original.created_seq
            && extent.data_location == DataLocation::File;
        is_same.then(|| ExtentReader {
            verification,
            ..set.extent_reader(&loc.record_key, loc.slot, extent)
        })
    }
}

/// A body on its way, counted until it is sent or given up.
struct ActiveRead(Arc<ErasureSet>);

impl ActiveRead {
    fn start(set: &Arc<ErasureSet>) -> Self {
        set.active_reads.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(set))
    }

    /// How many stripes to read at once.
    fn read_ahead(&self) -> usize {
        match self.0.active_reads.load(Ordering::Relaxed) {
            ..=MAX_READ_AHEAD_BODIES => READ_AHEAD,
            _ => 1,
        }
    }

    /// Whether each body has a core to be read on and one to be sent on, and one is left: else reading apart is dearer, and
    /// no faster.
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

/// The part of some pieces that a range covers.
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
