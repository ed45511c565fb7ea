//! Reads an extent from its shard files, and reconstructs missing or corrupt shards.
//!
//! The submodules stage the shards of a write or a copy, read inline shards and stream whole versions.

pub(crate) mod body;
mod body_reader;
mod content_check;
pub(crate) mod copy;
pub(crate) mod decrypt;
pub(crate) mod inline;
pub(crate) mod pieces;
mod read_ahead;
mod rebuild;
pub(crate) mod staging;
pub(crate) mod stream;
pub(crate) mod unstage;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{RecordKey, ShardRead, ShardReader};
use erasure::{Codec, FRAME_HEADER_LEN, FrameId, Layout, ShardKey, StripeSpan};
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use quorum::{DriveMask, ShardHealth};
use types::{DataId, Geometry, Slot};

use crate::error::{Cause, Error};
use crate::set::{ErasureSet, shard_state_from_error};

/// How long a repair with long reads waits for any response before it queries additional drives.
/// Those reads take longer than a client's, and queue behind them.
const REPAIR_HEDGE_DELAY: Duration = Duration::from_secs(3);

/// Reads and verifies the shards of one extent.
#[derive(Clone)]
pub(crate) struct ExtentReader {
    pub(crate) set: Arc<ErasureSet>,
    pub(crate) readers: ShardReaders,
    pub(crate) record_key: Arc<RecordKey>,
    pub(crate) slot: Slot,
    pub(crate) data: DataId,
    pub(crate) geometry: Geometry,
    pub(crate) rotation: u8,
    pub(crate) layout: Layout,
    pub(crate) key: ShardKey,
    pub(crate) verification: Verification,
    /// Whether it reads long windows in the background, whose latency says nothing about a drive.
    has_long_reads: bool,
}

/// How the integrity of data is verified on a read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Verification {
    /// The store verifies the checksum of each frame.
    FrameChecksums,
    /// The caller authenticates every byte, and rereads with frame checksums if that fails.
    ByCaller,
}

/// The readers of an object's shard files, by drive index. They keep the files from being deleted.
pub(crate) type ShardReaders = Arc<[Box<dyn ShardReader>]>;

/// The valid shards of a stripe that have been read so far, by shard index.
type StripeShards = Vec<Option<Bytes>>;

impl ExtentReader {
    /// Returns the index of the drive that stores a shard.
    pub(crate) fn drive_of(&self, shard: usize) -> usize {
        placement::drive_of(u16::from(self.rotation), shard, self.geometry.drives())
    }

    /// Returns the shard that a drive stores.
    fn shard_on(&self, drive_index: usize) -> usize {
        placement::shard_on(self.rotation.into(), drive_index, self.geometry.drives())
    }

    /// Reads the data of a span, as consecutive chunks.
    pub(crate) async fn read(&self, span: &StripeSpan) -> Result<Vec<Bytes>, Error> {
        let wanted: Vec<usize> = span.shards().collect();
        let has =
            |found: &StripeShards, shard: &usize| found.get(*shard).is_some_and(Option::is_some);
        let has_all = |found: &StripeShards| wanted.iter().all(|shard| has(found, shard));
        let mut found = self
            .fetch(span.stripe, &self.preferred_shards(&wanted), has_all)
            .await?;
        self.rebuild_missing(span.stripe, &mut found, &wanted)?;
        let chunk = |shard: &usize| {
            let bytes = found
                .get(*shard)
                .and_then(Option::as_ref)
                .ok_or(Error::Damaged)?;
            Ok(bytes.slice(span.range_in_shard(*shard)))
        };
        wanted.iter().map(chunk).collect()
    }

    /// Reads only the bytes of a span, and not the rest of their frames, so nothing is verified.
    /// Returns `None` if a drive fails or is slow.
    pub(crate) async fn read_unverified(&self, span: &StripeSpan) -> Option<Vec<Bytes>> {
        let data_offset = self.layout.frame_offset(span.stripe) + FRAME_HEADER_LEN as u64;
        let read = |shard: usize| async move {
            let drive = self.drive_of(shard);
            let reader = self.readers.get(drive);
            let reader = reader.filter(|_| !self.set.stragglers().is_slow(drive));
            let range = span.range_in_shard(shard);
            let read = reader.ok_or(())?.read(ShardRead {
                data: self.data,
                offset: data_offset + range.start as u64,
                len: range.len(),
                direct: false,
            });
            let bytes = read.await.ok();
            bytes.filter(|bytes| bytes.len() == range.len()).ok_or(())
        };
        let reads = try_join_all(span.shards().map(read));
        let reads = tokio::time::timeout(self.set.hedge.delay(), reads);
        reads.await.ok()?.ok()
    }

    /// Checks that a drive's shard file exists and is not truncated.
    pub(crate) async fn check_file(&self, drive_index: usize) -> ShardHealth {
        let Some(reader) = self.readers.get(drive_index) else {
            return ShardHealth::Unknown;
        };
        let offset = self.layout.file_len();
        if offset == 0 {
            return ShardHealth::Good;
        }
        // An empty read at the end checks the length without a seek.
        let read = ShardRead {
            data: self.data,
            offset,
            len: 0,
            direct: false,
        };
        match reader.read(read).await {
            Ok(_) => ShardHealth::Good,
            Err(error) => shard_state_from_error(&error),
        }
    }

    /// Fails unless k drives have their shard file. Does not wait for the others.
    pub(crate) async fn check_readable(&self) -> Result<(), Error> {
        let map_error = map_unproven_loss(&self.set);
        let drive_indices = 0..self.geometry.drives();
        let mut states: FuturesUnordered<_> = drive_indices
            .map(|drive_index| self.check_file(drive_index))
            .collect();
        let mut good = 0;
        let mut unknown = false;
        while good < self.geometry.data() {
            let state = states.next().await;
            match state.ok_or_else(|| map_error(missing_shards_error(unknown)))? {
                ShardHealth::Good => good += 1,
                state => unknown |= state == ShardHealth::Unknown,
            }
        }
        Ok(())
    }

    /// Reads a drive's entire shard file and verifies every frame.
    pub(crate) async fn verify(&self, drive_index: usize) -> ShardHealth {
        let shard = self.shard_on(drive_index);
        for stripe in 0..self.layout.stripes() {
            if let Err(state) = self.read_shard(stripe, shard).await {
                return state;
            }
        }
        ShardHealth::Good
    }

    /// Returns the shards to read first: `wanted`, or k shards on fast drives if a wanted one is on
    /// a slow drive.
    fn preferred_shards(&self, wanted: &[usize]) -> Vec<usize> {
        let slow = |shard: &usize| self.set.stragglers().is_slow(self.drive_of(*shard));
        if !wanted.iter().any(slow) {
            return wanted.to_vec();
        }
        let others = (0..self.geometry.drives()).filter(|shard| !wanted.contains(shard));
        let fast = wanted.iter().copied().chain(others);
        let fast = fast.filter(|shard| !slow(shard));
        let fast: Vec<usize> = fast.take(self.geometry.data()).collect();
        if fast.len() < self.geometry.data() {
            return wanted.to_vec();
        }
        fast
    }

    /// Reads shards concurrently until `enough` holds or k are available. Starts with `first`, and
    /// adds more when a read fails or stalls.
    async fn fetch(
        &self,
        stripe: u64,
        first: &[usize],
        enough: impl Fn(&StripeShards) -> bool,
    ) -> Result<StripeShards, Error> {
        let mut found: StripeShards = vec![None; self.geometry.drives()];
        let read =
            |shard: usize| async move { (shard, self.read_shard_and_report(stripe, shard).await) };
        let mut reads: FuturesUnordered<_> = first.iter().copied().map(read).collect();
        let mut spares = (0..self.geometry.drives()).filter(|shard| !first.contains(shard));
        let done = |found: &StripeShards| {
            enough(found) || found.iter().flatten().count() >= self.geometry.data()
        };
        let mut unknown = false;
        let mut pending: DriveMask = first.iter().map(|shard| self.drive_of(*shard)).collect();
        let mut overtaken = DriveMask::NONE;
        while !done(&found) {
            // `first` may have fewer than k shards, so reconstruction can need several more.
            let shortfall = self.geometry.data() - found.iter().flatten().count();
            let delay = if self.has_long_reads {
                REPAIR_HEDGE_DELAY
            } else {
                self.set.hedge.delay()
            };
            match tokio::time::timeout(delay, reads.next()).await {
                Ok(Some((shard, Ok(bytes)))) => {
                    pending.remove(self.drive_of(shard));
                    if let Some(slot) = found.get_mut(shard) {
                        *slot = Some(bytes);
                    }
                }
                Ok(Some((shard, Err(state)))) => {
                    pending.remove(self.drive_of(shard));
                    unknown |= state == ShardHealth::Unknown;
                    let shortfall = shortfall.saturating_sub(reads.len()).max(1);
                    reads.extend(spares.by_ref().take(shortfall).map(read));
                }
                Err(_) => {
                    overtaken = pending;
                    let shortfall = shortfall.saturating_sub(reads.len()).max(1);
                    reads.extend(spares.by_ref().take(shortfall).map(read));
                }
                Ok(None) => return Err(missing_shards_error(unknown)),
            }
        }
        self.set
            .stragglers()
            .mark_slow(overtaken.intersection(pending));
        Ok(found)
    }

    /// Like [`Self::read_shard`], but counts a bad shard and queues the key for heal.
    async fn read_shard_and_report(&self, stripe: u64, shard: usize) -> Result<Bytes, ShardHealth> {
        let result = self.read_shard(stripe, shard).await;
        if matches!(result, Err(ShardHealth::Bad)) {
            self.set.report_corruption(&self.record_key, self.slot);
        }
        result
    }

    /// Reads and verifies one shard. The error indicates whether it is bad or its state is unknown.
    async fn read_shard(&self, stripe: u64, shard: usize) -> Result<Bytes, ShardHealth> {
        let reader = self.readers.get(self.drive_of(shard));
        let reader = reader.ok_or(ShardHealth::Unknown)?;
        let read = ShardRead {
            data: self.data,
            offset: self.layout.frame_offset(stripe),
            len: self.layout.frame_len(stripe),
            direct: false,
        };
        let frame = if self.has_long_reads {
            reader.read(read).await
        } else {
            let drive = self.set.drives[self.drive_of(shard)].member().number;
            self.set
                .hedge
                .measure(drive.index(), reader.read(read))
                .await
        };
        let frame = frame.map_err(|error| {
            tracing::debug!(%error, shard, "failed to read shard");
            shard_state_from_error(&error)
        })?;
        self.verify_frame(stripe, shard, &frame)
            .ok_or(ShardHealth::Bad)
    }

    /// Verifies a frame's identity and content, and returns its shard.
    ///
    /// This runs on the current thread: the data is still in cache, and a handoff would cost more
    /// than hashing it.
    pub(crate) fn verify_frame(&self, stripe: u64, shard: usize, frame: &Bytes) -> Option<Bytes> {
        let id = FrameId {
            stripe,
            shard: u8::try_from(shard).ok()?,
            geometry: self.geometry,
        };
        let len = self.layout.shard_len(stripe);
        let is_good = match self.verification {
            Verification::FrameChecksums => self.key.read_frame(id, len, frame).is_some(),
            Verification::ByCaller => frame.len() == FRAME_HEADER_LEN + len,
        };
        is_good.then(|| frame.slice(FRAME_HEADER_LEN..))
    }

    /// Reconstructs the `wanted` shards that are missing from `found`.
    fn rebuild_missing(
        &self,
        stripe: u64,
        found: &mut StripeShards,
        wanted: &[usize],
    ) -> Result<(), Error> {
        let lost: Vec<usize> = wanted
            .iter()
            .copied()
            .filter(|shard| found.get(*shard).is_some_and(Option::is_none))
            .collect();
        if lost.is_empty() {
            return Ok(());
        }
        let codec = self.set.codec(self.geometry);
        rebuild(&codec, self.layout.shard_len(stripe), found, &lost)
    }
}

/// Reconstructs the `lost` shards from any k others.
pub(crate) fn rebuild(
    codec: &Codec,
    shard_len: usize,
    shards: &mut [Option<Bytes>],
    lost: &[usize],
) -> Result<(), Error> {
    let present: Vec<Option<&[u8]>> = shards.iter().map(|shard| shard.as_deref()).collect();
    let mut rebuilt: Vec<Vec<u8>> = lost.iter().map(|_| vec![0; shard_len]).collect();
    let mut out: Vec<&mut [u8]> = rebuilt.iter_mut().map(Vec::as_mut_slice).collect();
    codec
        .rebuild(&present, lost, &mut out)
        .map_err(|_| Error::Damaged)?;
    for (shard, bytes) in lost.iter().zip(rebuilt) {
        if let Some(slot) = shards.get_mut(*shard) {
            *slot = Some(bytes.into());
        }
    }
    Ok(())
}

/// Returns a function that reports damaged data as unavailable unless the loss is proven. Call this
/// before the shards are read.
fn map_unproven_loss(set: &Arc<ErasureSet>) -> impl Fn(Error) -> Error + use<> {
    let (set, awaited_source) = (Arc::clone(set), set.awaits_source());
    move |error| match error {
        Error::Damaged => missing_shards_error(awaited_source || set.awaits_source()),
        error => error,
    }
}

/// Returns the error for too few valid shards. If the state of any shard is `unknown`, the data is
/// reported as unavailable and not as lost.
pub(crate) fn missing_shards_error(unknown: bool) -> Error {
    if unknown {
        Error::Unavailable(Cause::ReadQuorum)
    } else {
        Error::Damaged
    }
}
