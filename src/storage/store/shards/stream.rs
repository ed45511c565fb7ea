//! Streams the data of a version from k valid shards.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use drive::RecordKey;
use erasure::{BLOCK_LEN, Layout, StripeSpan};
use futures_util::stream::{self, Stream, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tracing::Instrument;
use types::{ByteRange, DataId, DataLocation, RecordHeader, Slot};

use crate::error::Error;
use crate::record::location::KeyLocation;
use crate::record::metadata::{Extent, ObjectMetadata};
use crate::set::ErasureSet;
use crate::set::downloads::{ActiveRead, Downloads};
use crate::set::position::Position;
use crate::shards::content_check::ContentCheck;
use crate::shards::read_ahead::{MIN_WINDOW_LEN, PlannedExtent, ReadAhead};
use crate::shards::{ExtentReader, ShardReaders, Verification, inline, map_unproven_loss};

/// Shorter ranges, in bytes, gain too little from windows to justify the memory.
const MIN_READ_AHEAD_LEN: u64 = 2 * BLOCK_LEN as u64 + 1;
/// Up to this many bytes that the caller verifies are read without the rest of their frames.
const MAX_UNFRAMED_LEN: u64 = 256 << 10;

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
    content: ContentCheck,
}

impl ErasureSet {
    /// Opens a reader on each drive. The files are not deleted while the readers exist.
    fn open_readers(&self, files: &Arc<[DataId]>) -> ShardReaders {
        let open = |drive: &Position| drive.read_shards(Arc::clone(files));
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
            has_long_reads: false,
            record_key: Arc::clone(record_key),
            slot,
            data: extent.data,
            geometry: extent.geometry,
            rotation: extent.rotation,
            layout: Layout::new(extent.geometry, extent.size),
            key: extent.shard_key(self.deployment),
        }
    }
}

impl StoredVersion {
    /// Creates the result of a lookup. If its shard files are replaced during a read, the version
    /// is looked up again.
    pub(crate) fn from_lookup(
        set: &Arc<ErasureSet>,
        loc: &KeyLocation,
        header: RecordHeader,
        metadata: ObjectMetadata,
        frames: Vec<Option<Bytes>>,
    ) -> Self {
        Self {
            header,
            metadata,
            stored_header: header,
            set: Arc::clone(set),
            loc: loc.clone(),
            frames,
            readers: OnceLock::new(),
            may_look_up: true,
            content: ContentCheck::default(),
        }
    }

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
            content: ContentCheck::default(),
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
    /// within that of the first. After an error item, the body is incomplete.
    pub fn stream_with(
        self: Arc<Self>,
        range: ByteRange,
        verification: Verification,
    ) -> impl Stream<Item = Result<Bytes, Error>> + Send {
        let map_error = map_unproven_loss(&self.set);
        let mut start = 0;
        let mut ranges = Vec::new();
        for (index, extent) in self.metadata.extents.iter().enumerate() {
            let end = start + extent.size;
            let extent_range = ByteRange {
                start: range.start.clamp(start, end) - start,
                end: range.end.clamp(start, end) - start,
            };
            start = end;
            if !extent_range.is_empty() {
                ranges.push((index, extent_range));
            }
        }
        let in_files = ranges
            .iter()
            .map(|(index, _)| &self.metadata.extents[*index]);
        let in_files = in_files.filter(|extent| extent.data_location == DataLocation::File);
        let files: Arc<[DataId]> = in_files.map(|extent| extent.data).collect();
        let readers = if files.is_empty() {
            [].into()
        } else {
            Arc::clone(self.readers.get_or_init(|| self.set.open_readers(&files)))
        };
        let body_len = ranges.iter().map(|(_, range)| range.len()).sum();
        let read_ahead = (body_len >= MIN_READ_AHEAD_LEN && !files.is_empty()).then(|| {
            let plan = |&(index, range): &(usize, ByteRange)| {
                plan_extent(&self.metadata.extents[index], range, verification)
            };
            ReadAhead::for_download(&self.set, Arc::clone(&readers), ranges.iter().map(plan))
        });
        let extents = stream::iter(ranges).enumerate();
        let chunks = extents.flat_map(move |(position, (index, range))| {
            let (readers, windowed) = match &read_ahead {
                Some(ahead) => (ahead.readers_of(position), ahead.stripes_of(position)),
                None => (Arc::clone(&readers), 0..0),
            };
            let extent = self.metadata.extents[index].clone();
            let mode = ReadMode {
                verification,
                body_len,
                windowed,
            };
            Arc::clone(&self).stream_extent(readers, extent, range, mode)
        });
        chunks.map_err(map_error)
    }

    /// Returns the resources that the downloads of this version's store share.
    pub fn downloads(&self) -> &Arc<Downloads> {
        &self.set.downloads
    }

    /// Keeps all shard files until this is dropped, so that any ranges can be streamed even if the
    /// version is replaced or deleted. Must precede the first stream.
    pub fn pin_files(&self) {
        if self.metadata.files().next().is_some() {
            let open = || self.set.open_readers(&self.metadata.files().collect());
            self.readers.get_or_init(open);
        }
    }

    /// Returns the set and the key under which the version was found.
    pub(crate) fn origin(&self) -> (&Arc<ErasureSet>, &KeyLocation) {
        (&self.set, &self.loc)
    }

    /// Returns whether all data is stored in the records.
    pub fn is_inline(&self) -> bool {
        let mut extents = self.metadata.extents.iter();
        extents.all(|extent| extent.data_location == DataLocation::Inline)
    }

    /// Returns the offset at which the frame with the byte at `offset` ends. Inline data counts as
    /// one frame.
    pub(super) fn frame_end(&self, offset: u64) -> u64 {
        let mut start = 0;
        for extent in &self.metadata.extents {
            let end = start + extent.size;
            if offset < end && extent.data_location == DataLocation::Inline {
                return end;
            }
            if offset < end {
                let stripe = (offset - start) / BLOCK_LEN as u64;
                let block = start + stripe * BLOCK_LEN as u64;
                let shard_len = Layout::new(extent.geometry, extent.size).shard_len(stripe);
                let in_block = (offset - block + 1).next_multiple_of(shard_len.max(1) as u64);
                return end.min(block + in_block.min(BLOCK_LEN as u64));
            }
            start = end;
        }
        start
    }

    /// Returns a byte range if its data arrived inline with the records. The caller must verify it.
    pub fn unverified_inline_data(&self, range: ByteRange) -> Option<Vec<Bytes>> {
        match &self.metadata.extents[..] {
            [extent] if extent.data_location == DataLocation::Inline => Some(slice(
                inline::unverified_data_shards(&self.set, extent, &self.frames)?,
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
        mode: ReadMode,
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
        let (set, verification, body_len) = (&self.set, mode.verification, mode.body_len);
        let shards = ExtentReader {
            verification,
            ..set.extent_reader_with(readers, &self.loc.record_key, self.loc.slot, &extent)
        };
        let active = ActiveRead::start(&set.downloads);
        let cores = set.downloads.cores.clone();
        let spans = shards.layout.spans(range);
        let source = Arc::new(ExtentSource {
            version: self,
            extent,
            shards: Mutex::new(shards),
            mode,
        });
        let reader = Arc::clone(&source);
        let reads = stream::iter(spans).map(move |span| Arc::clone(&reader).read(span));
        let blocks = cores.run_in_order(body_len, active.concurrency(), reads);
        let mut offset = range.start;
        let chunks = blocks.map(move |block| -> Result<Vec<Bytes>, Error> {
            let _active = &active;
            let chunks = block?;
            if verification == Verification::FrameChecksums {
                let content = &source.version.content;
                content.update(&source.extent, offset, &chunks)?;
            }
            offset += chunks.iter().map(|chunk| chunk.len() as u64).sum::<u64>();
            Ok(chunks)
        });
        let flat = |block: Result<Vec<Bytes>, Error>| {
            stream::iter(match block {
                Ok(chunks) => chunks.into_iter().map(Ok).collect(),
                Err(error) => vec![Err(error)],
            })
        };
        chunks.map(flat).flatten().boxed()
    }

    fn key_ref(&self) -> inline::KeyRef {
        inline::KeyRef {
            record_key: Arc::clone(&self.loc.record_key),
            slot: self.loc.slot,
        }
    }
}

/// How the stripes of an extent are read.
struct ReadMode {
    verification: Verification,
    /// The length of the whole range in bytes, across all extents.
    body_len: u64,
    /// The stripes that windows cover.
    windowed: Range<u64>,
}

impl ReadMode {
    /// Returns whether to try reading only the bytes of a span, and not the rest of their frames.
    fn is_unframed(&self, layout: &Layout, span: &StripeSpan) -> bool {
        self.verification == Verification::ByCaller
            && !self.windowed.contains(&span.stripe)
            && (self.body_len <= MAX_UNFRAMED_LEN || is_partial(layout, span))
    }
}

fn is_partial(layout: &Layout, span: &StripeSpan) -> bool {
    span.bytes.len() < layout.block_len(span.stripe)
}

/// Returns the stripes of a non-empty range that are read in windows.
///
/// If the caller verifies the data, that excludes large frames of which only a part is needed. For
/// small frames, the additional requests would cost more than they save.
fn plan_extent(extent: &Extent, range: ByteRange, verification: Verification) -> PlannedExtent {
    let layout = Layout::new(extent.geometry, extent.size);
    let block = BLOCK_LEN as u64;
    let mut stripes = range.start / block..range.end.div_ceil(block);
    if extent.data_location == DataLocation::Inline {
        stripes = 0..0;
    } else if verification == Verification::ByCaller && layout.frame_len(0) >= MIN_WINDOW_LEN {
        stripes.start = range.start.div_ceil(block);
        if range.end < extent.size {
            stripes.end = range.end / block;
        }
    }
    PlannedExtent {
        data: extent.data,
        layout,
        stripes,
    }
}

/// Reads an extent, and switches to the new shards if the version is re-encoded during the read.
/// The old files survive only on drives that have kept them open.
struct ExtentSource {
    version: Arc<StoredVersion>,
    extent: Extent,
    shards: Mutex<ExtentReader>,
    mode: ReadMode,
}

impl ExtentSource {
    async fn read(self: Arc<Self>, mut span: StripeSpan) -> Result<Vec<Bytes>, Error> {
        loop {
            let shards = self.shards.lock().clone();
            // A stripe covers the same data in every geometry.
            span.shard_len = shards.layout.shard_len(span.stripe);
            if self.mode.is_unframed(&shards.layout, &span)
                && let Some(chunks) = shards.read_unverified(&span).await
            {
                return Ok(chunks);
            }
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
        let set = &self.version.set;
        if let Some(reader) = self.reopen_in(set, verification).await {
            return Some(reader);
        }
        // The key may have relocated.
        let other = set.other.read().upgrade()?;
        self.reopen_in(&other.set(set.slot), verification).await
    }

    async fn reopen_in(
        &self,
        set: &Arc<ErasureSet>,
        verification: Verification,
    ) -> Option<ExtentReader> {
        let original = &self.version.stored_header;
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
