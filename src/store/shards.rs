//! Reading the bytes of an extent back from whatever good shards there are.

use std::sync::Arc;

use bytes::Bytes;
use drive::{RecordKey, ShardRead, ShardReader};
use erasure::{Codec, FRAME_HEADER_LEN, FrameId, Layout, ShardKey, StripeSpan};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorum::{DriveMask, ProtocolRule, ShardHealth, is_rule_disabled};
use types::{DataId, Geometry, Slot};

use crate::error::{Cause, Error};
use crate::set::{ErasureSet, HEDGE_DELAY};

/// The shards of one run of bytes: where they are and how they are checked.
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
}

/// What shows that bytes are the right ones.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Verification {
    /// The hashes of their frames.
    FrameChecksums,
    /// Whoever reads authenticates every byte, and comes back for the other proof if one is wrong (decision 0017).
    ByCaller,
}

/// Who reads an object's shard files, by place. The files stay as long as this does.
pub(crate) type ShardReaders = Arc<[Box<dyn ShardReader>]>;

/// A stripe's shards as far as they were read and found good, by shard index.
type StripeShards = Vec<Option<Bytes>>;

impl ExtentReader {
    /// The place in the set that holds a shard.
    pub(crate) fn drive_of(&self, shard: usize) -> usize {
        placement::drive_of(u16::from(self.rotation), shard, self.geometry.drives())
    }

    /// The bytes of a span, in order, in pieces.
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

    /// Every shard of a stripe named by `wanted`, rebuilt from any k, of `sources` if they do.
    pub(crate) async fn rebuild_stripe(
        &self,
        stripe: u64,
        sources: &[usize],
        wanted: &[usize],
    ) -> Result<Vec<Bytes>, Error> {
        // Drives that missed a metadata update are not among the sources, but have their files.
        let others = (0..self.geometry.drives()).filter(|shard| !sources.contains(shard));
        let first = sources.iter().copied().chain(others);
        let first: Vec<usize> = first.take(self.geometry.data()).collect();
        let mut found = self.fetch(stripe, &first, |_| false).await?;
        self.rebuild_missing(stripe, &mut found, wanted)?;
        wanted
            .iter()
            .map(|shard| found.get(*shard).cloned().flatten().ok_or(Error::Damaged))
            .collect()
    }

    /// Whether a drive's shard file is there and as long as it should be.
    pub(crate) async fn check_file(&self, drive_index: usize) -> ShardHealth {
        let Some(reader) = self.readers.get(drive_index) else {
            return ShardHealth::Unknown;
        };
        let Some(offset) = self.layout.file_len().checked_sub(1) else {
            return ShardHealth::Good;
        };
        let read = ShardRead {
            data: self.data,
            offset,
            len: 1,
            direct: false,
        };
        match reader.read(read).await {
            Ok(_) => ShardHealth::Good,
            Err(error) => shard_state_from_error(&error),
        }
    }

    /// Fails unless k drives have their shard file. The others are not waited for.
    pub(crate) async fn check_readable(&self) -> Result<(), Error> {
        let drive_indices = 0..self.geometry.drives();
        let mut states: FuturesUnordered<_> = drive_indices
            .map(|drive_index| self.check_file(drive_index))
            .collect();
        let (mut good, mut unknown) = (0, false);
        while good < self.geometry.data() {
            match states.next().await.ok_or(missing_shards_error(unknown))? {
                ShardHealth::Good => good += 1,
                state => unknown |= state == ShardHealth::Unknown,
            }
        }
        Ok(())
    }

    /// Whether a drive's whole shard file is there and good.
    pub(crate) async fn verify(&self, drive_index: usize) -> ShardHealth {
        let shard = placement::shard_on(
            u16::from(self.rotation),
            drive_index,
            self.geometry.drives(),
        );
        for stripe in 0..self.layout.stripes() {
            if let Err(state) = self.read_shard(stripe, shard).await {
                return state;
            }
        }
        ShardHealth::Good
    }

    /// What to read first for these: themselves, or any k where the drives of some are slow and
    /// those of k others are not.
    fn preferred_shards(&self, wanted: &[usize]) -> Vec<usize> {
        let slow = |shard: &usize| self.set.stragglers.is_slow(self.drive_of(*shard));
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

    /// Reads shards side by side, `first` ones and one more for each that is bad or stalls, until
    /// `enough` or any k are there.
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
            // Some of `first` may be all that is wanted, and still too few to rebuild from.
            let shortfall = self.geometry.data() - found.iter().flatten().count();
            match tokio::time::timeout(HEDGE_DELAY, reads.next()).await {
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
            .stragglers
            .mark_slow(overtaken.intersection(pending));
        Ok(found)
    }

    /// One good shard. A bad one is counted and noted for heal.
    async fn read_shard_and_report(&self, stripe: u64, shard: usize) -> Result<Bytes, ShardHealth> {
        let result = self.read_shard(stripe, shard).await;
        if matches!(result, Err(ShardHealth::Bad)) {
            self.set.report_corruption(&self.record_key, self.slot);
        }
        result
    }

    /// One good shard, or what is known of it instead.
    async fn read_shard(&self, stripe: u64, shard: usize) -> Result<Bytes, ShardHealth> {
        let reader = self.readers.get(self.drive_of(shard));
        let reader = reader.ok_or(ShardHealth::Unknown)?;
        let read = ShardRead {
            data: self.data,
            offset: self.layout.frame_offset(stripe),
            len: self.layout.frame_len(stripe),
            direct: false,
        };
        let frame = reader.read(read).await.map_err(|error| {
            tracing::debug!(%error, shard, "shard not read");
            shard_state_from_error(&error)
        })?;
        self.verify_frame(stripe, shard, &frame)
            .ok_or(ShardHealth::Bad)
    }

    /// The shard in a frame, if that is the right one and good. Checked here and now: the bytes
    /// were just read, and handing them to another thread costs more than hashing them.
    fn verify_frame(&self, stripe: u64, shard: usize, frame: &Bytes) -> Option<Bytes> {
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

    /// Adds those of the wanted shards that were not found.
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

/// Fills in shards that are lost, from any k that are there.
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

/// What a failed read says of the shard: only what is positively not there is bad.
pub(crate) fn shard_state_from_error(error: &drive::Error) -> ShardHealth {
    match error {
        _ if is_rule_disabled(ProtocolRule::RepairCorruption) => ShardHealth::Unknown,
        drive::Error::Missing | drive::Error::Corrupt(_) => ShardHealth::Bad,
        _ => ShardHealth::Unknown,
    }
}

/// Why bytes cannot be had from too few good shards: where a drive did not answer, they are not
/// known to be lost.
pub(crate) fn missing_shards_error(unknown: bool) -> Error {
    if unknown {
        Error::Unavailable(Cause::ReadQuorum)
    } else {
        Error::Damaged
    }
}
