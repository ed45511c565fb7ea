//! Reconstructs missing records and shards with their original geometry.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use drive::{DriveRecord, InlineFrames, Record, RecordKey, RecordsRequest, VersionSelector};
use erasure::{FRAME_HEADER_LEN, FrameId, ShardKey};
use futures_util::stream::{self, FuturesUnordered, StreamExt, TryStreamExt};
use quorum::{DriveMask, ProtocolRule, ShardHealth, is_rule_disabled};
use types::{
    DataId, DataLocation, Epoch, ObjectKey, RecordHeader, RecordKind, SequenceNumber, Slot,
    WriteSet,
};

use crate::commit::CommitPayload;
use crate::commit::reencode::{needs_reencoding, reencode_in_place};
use crate::commit::upload::is_referenced_part;
use crate::error::Error;
use crate::protocol::heal::HealDepth;
use crate::record::metadata::{Extent, ObjectMetadata};
use crate::set::key_locks::KeyGuard;
use crate::set::leaseholder::Lease;
use crate::set::queue_hooks::EntrySource;
use crate::set::repair_budget::RepairBudget;
use crate::set::{DriveResponses, ErasureSet};
use crate::shards::inline::{self, KeyRef};
use crate::shards::missing_shards_error;

/// How many parts are checked for their shard files concurrently.
const PART_CHECK_CONCURRENCY: usize = 16;

/// Completes an interrupted commit by sending its record until W drives have it (commit rule 3b,
/// recovery read, and rule 4, one commit at a time). The drives in `sources` are known to have the
/// record.
///
/// A record from an older lease gets a new sequence number. Under its old one it would sort below a
/// record from an intermediate leaseholder that had considered it void, and that record could still
/// be completed after this one was served (counterexample 14).
///
/// A part that an object may reference keeps its files, even if too few drives are healthy for
/// their geometry. A drive that lacks the object's record would otherwise delete them.
pub(crate) async fn recommit(
    set: &Arc<ErasureSet>,
    guard: &KeyGuard,
    lease: Lease,
    record_key: &Arc<RecordKey>,
    header: &RecordHeader,
    sources: DriveMask,
) -> Result<(), Error> {
    let slot = lease.fence.slot;
    let key_ref = KeyRef {
        record_key: Arc::clone(record_key),
        slot,
    };
    let entries = set
        .queue
        .interrupted_entries(set, record_key, header, sources);
    let entries = entries.await?;
    let commit = |payload| {
        set.commit_with_entries(
            guard.clone(),
            lease,
            payload,
            EntrySource::Carried(&entries),
        )
    };
    let keeps_files =
        header.location == DataLocation::File && is_referenced_part(set, record_key, guard).await?;
    if needs_reencoding(set, header) && !keeps_files {
        commit(reencode_in_place(set, &key_ref, header).await?).await?;
        return Ok(());
    }
    if matches!(header.location, DataLocation::File | DataLocation::Parts) {
        // A drive may hold the record without its shard files.
        check_extents_readable(set, &key_ref, header).await?;
    }
    if header.location == DataLocation::Parts {
        stage_replaced_parts(set, &key_ref, header).await?;
        // The record goes to all drives, but parts stay where they were committed. Heal fills the
        // gaps.
        set.heal_queue.push(record_key, slot, HealDepth::Records);
    }
    let all = DriveMask::all(set.len());
    let mut payload = if header.location == DataLocation::File && !header.adds_shards() {
        let record = fetch_record(set, record_key, slot, header).await?;
        set.reuse_shards(key_ref, &record).await?
    } else {
        rebuild_payload(set, &key_ref, header, sources, all, Rebuilder::Commit).await?
    };
    if keeps_files {
        // A record that adds no shards is not re-encoded if a drive fails during its commit either.
        Arc::make_mut(&mut payload.record).header = RecordHeader {
            seq: SequenceNumber::ZERO,
            ..reusing_files(header)
        };
    }
    commit(payload).await?;
    Ok(())
}

/// Fails unless every extent of a version has enough shard files to be read.
///
/// While the record of an interrupted completion went unseen, a part may have been replaced or
/// re-encoded. The files that the record references are then gone.
pub(crate) async fn check_extents_readable(
    set: &Arc<ErasureSet>,
    key_ref: &KeyRef,
    header: &RecordHeader,
) -> Result<(), Error> {
    let record = fetch_record(set, &key_ref.record_key, key_ref.slot, header).await?;
    let mut extents = ObjectMetadata::decode(&record.metadata)?.extents;
    extents.retain(|extent| extent.data_location == DataLocation::File);
    let check = |extent: Extent| {
        let shards = set.extent_reader(&key_ref.record_key, key_ref.slot, &extent);
        async move { shards.check_readable().await }
    };
    let checks = stream::iter(extents).map(check);
    checks
        .buffer_unordered(PART_CHECK_CONCURRENCY)
        .try_collect()
        .await
}

/// Stages the files of the parts of a multipart version that were uploaded again, for its commit to
/// adopt.
///
/// Once the newer part is marked committed, a drive that lacks the version's record deletes the
/// older file. That can happen between [`check_extents_readable`] and the commit.
async fn stage_replaced_parts(
    set: &Arc<ErasureSet>,
    key_ref: &KeyRef,
    header: &RecordHeader,
) -> Result<(), Error> {
    let record = fetch_record(set, &key_ref.record_key, key_ref.slot, header).await?;
    let metadata = ObjectMetadata::decode(&record.metadata)?;
    let key = str::from_utf8(key_ref.record_key.key()).ok();
    let key = key.and_then(|key| ObjectKey::parse(key).ok());
    let is_enabled = |_: &_| !is_rule_disabled(ProtocolRule::StageReplacedParts);
    let Some((key, upload)) = key.zip(metadata.upload).filter(is_enabled) else {
        return Ok(());
    };
    let stage = |extent: Extent| {
        let part = RecordKey::part(key_ref.record_key.bucket(), &key, upload, extent.number);
        async move {
            if is_part_replaced(set, Arc::new(part), extent.data).await? {
                let all = DriveMask::all(set.len());
                rebuild_shard_files(set, key_ref, &extent, all, all, None).await?;
            }
            Ok(())
        }
    };
    let mut extents = metadata.extents;
    extents.retain(|extent| extent.data_location == DataLocation::File);
    let staged = stream::iter(extents).map(stage);
    staged
        .buffer_unordered(PART_CHECK_CONCURRENCY)
        .try_collect()
        .await
}

/// Returns whether the newest record of a part has other data than `data`.
async fn is_part_replaced(
    set: &ErasureSet,
    part: Arc<RecordKey>,
    data: DataId,
) -> Result<bool, Error> {
    let request = RecordsRequest {
        raise_fence: None,
        slot: set.slot,
        record_key: part,
        selector: VersionSelector::Latest,
        frames: InlineFrames::Small,
        membership: Epoch::default(),
    };
    // A committed record is on a majority, so the slowest drives need not respond.
    let is_enough = |responses: &DriveResponses| {
        (responses.votes.voters().len() >= set.standard.read_quorum()).then_some(())
    };
    let order = Vec::from_iter(0..set.len());
    let query = set.query_drives(&request, &order, set.len(), is_enough);
    let ((), responses) = query.await?;
    let newest = responses.votes.headers().max_by_key(|header| header.seq);
    Ok(newest.is_some_and(|header| header.data_id != data))
}

/// Reads a full record from any drive that has an intact copy.
pub(crate) async fn fetch_record(
    set: &Arc<ErasureSet>,
    record_key: &Arc<RecordKey>,
    slot: Slot,
    header: &RecordHeader,
) -> Result<Arc<Record>, Error> {
    let mut replicas = set.fetch_replicas(record_key, slot, header, InlineFrames::Small);
    let mut unknown = false;
    while let Some((_, replica)) = replicas.next().await {
        match replica {
            Ok(DriveRecord {
                record: Some(record),
                ..
            }) => return Ok(record),
            Ok(_) => {}
            Err(state) => unknown |= state == ShardHealth::Unknown,
        }
    }
    Err(missing_shards_error(unknown))
}

impl DriveResponses {
    /// Like [`fetch_record`], but reads nothing if these responses contain the record.
    pub(crate) async fn record_or_fetch(
        &self,
        set: &Arc<ErasureSet>,
        key_ref: &KeyRef,
        header: &RecordHeader,
    ) -> Result<Arc<Record>, Error> {
        match self.record(header) {
            Some(record) => Ok(record),
            None => fetch_record(set, &key_ref.record_key, key_ref.slot, header).await,
        }
    }
}

/// Returns the payload of a record without shards, to be committed on the `ready` drives.
pub(crate) fn shardless_payload(
    set: &ErasureSet,
    record_key: &Arc<RecordKey>,
    header: RecordHeader,
    metadata: &ObjectMetadata,
    ready: DriveMask,
) -> CommitPayload {
    CommitPayload {
        record_key: Arc::clone(record_key),
        record: Arc::new(Record {
            header,
            files: [].into(),
            metadata: metadata.encode(),
        }),
        inline: vec![None; set.len()],
        ready,
    }
}

/// The operation that reconstructs shards.
#[derive(Clone, Copy)]
pub(crate) enum Rebuilder<'a> {
    /// A commit, which must not wait for read-ahead memory.
    Commit,
    /// Heal, with the responses of its read. Their records and frames are not read again.
    Heal(&'a DriveResponses),
}

/// Reconstructs the shards of the `stale` drives from `sources`, and returns the payload that
/// commits the same record on them.
pub(crate) async fn rebuild_payload(
    set: &Arc<ErasureSet>,
    key_ref: &KeyRef,
    header: &RecordHeader,
    sources: DriveMask,
    stale: DriveMask,
    rebuilder: Rebuilder<'_>,
) -> Result<CommitPayload, Error> {
    if header.kind == RecordKind::Tombstone {
        // A tombstone consists only of its header, so it can be rebuilt even if every copy is
        // damaged.
        let empty = ObjectMetadata::default();
        return Ok(shardless_payload(
            set,
            &key_ref.record_key,
            *header,
            &empty,
            stale,
        ));
    }
    let (responses, budget) = match rebuilder {
        Rebuilder::Commit => (&DriveResponses::new(set.len()), None),
        Rebuilder::Heal(responses) => (responses, Some(&set.repair_budget)),
    };
    let record = responses.record_or_fetch(set, key_ref, header).await?;
    let mut inline = vec![None; set.len()];
    let mut ready = stale;
    match header.location {
        DataLocation::Inline => {
            let extent = first_extent(&record)?;
            let frames = responses.frames(header);
            inline = rebuild_inline_frames(set, key_ref, &extent, header, &frames).await?;
        }
        DataLocation::File => {
            let present = stale.intersection(sources);
            let targets = stale.without(sources);
            let extent = first_extent(&record)?;
            ready = present
                .union(rebuild_shard_files(set, key_ref, &extent, sources, targets, budget).await?);
        }
        DataLocation::None | DataLocation::Parts => {}
    }
    Ok(CommitPayload {
        record_key: Arc::clone(&key_ref.record_key),
        record,
        inline,
        ready,
    })
}

/// Returns the extent of a single-part record.
pub(crate) fn first_extent(record: &Record) -> Result<Extent, Error> {
    let metadata = ObjectMetadata::decode(&record.metadata)?;
    metadata.extents.into_iter().next().ok_or(Error::Damaged)
}

/// Returns the frame of an inline record for every drive, given the `frames` that were already read.
async fn rebuild_inline_frames(
    set: &Arc<ErasureSet>,
    key_ref: &KeyRef,
    extent: &Extent,
    header: &RecordHeader,
    frames: &[Option<Bytes>],
) -> Result<Vec<Option<Bytes>>, Error> {
    let k = extent.geometry.data();
    let enough = |shards: &[Option<Bytes>]| shards.iter().flatten().count() >= k;
    let gathered = inline::gather(set, key_ref, extent, header, frames, enough).await;
    let missing = |shard: &usize| gathered.shards.get(*shard).is_some_and(Option::is_none);
    let lost: Vec<usize> = (0..set.len()).filter(missing).collect();
    let shards = gathered.reconstruct(set, extent, &lost)?;
    let key = extent.shard_key(set.deployment);
    let frame = |drive_index: usize| {
        let index = placement::shard_on(u16::from(extent.rotation), drive_index, set.len());
        let shard = shards.get(index)?.as_ref()?;
        Some(encode_frame(&key, extent, 0, index, shard))
    };
    Ok((0..set.len()).map(frame).collect())
}

fn encode_frame(key: &ShardKey, extent: &Extent, stripe: u64, index: usize, shard: &[u8]) -> Bytes {
    let id = FrameId {
        stripe,
        shard: u8::try_from(index).unwrap_or(u8::MAX),
        geometry: extent.geometry,
    };
    let mut frame = BytesMut::with_capacity(FRAME_HEADER_LEN + shard.len());
    frame.extend_from_slice(&key.checksum(id, shard));
    frame.extend_from_slice(shard);
    frame.freeze()
}

/// Rebuilds an extent's shard files on `targets`, and returns the drives that succeeded. Only heal
/// passes a `budget`.
pub(crate) async fn rebuild_shard_files(
    set: &Arc<ErasureSet>,
    key_ref: &KeyRef,
    extent: &Extent,
    sources: DriveMask,
    targets: DriveMask,
    budget: Option<&RepairBudget>,
) -> Result<DriveMask, Error> {
    let shards = set.extent_reader(&key_ref.record_key, key_ref.slot, extent);
    shards
        .rebuild_files(extent.number, sources, targets, budget)
        .await
}

/// Returns the header for an update of a committed record. Inline shards are stored with each
/// record, but shard files stay on a drive that misses the update.
pub(crate) fn reusing_files(header: &RecordHeader) -> RecordHeader {
    let write_set = match header.location {
        DataLocation::File => WriteSet::MetadataOnly,
        _ => header.write_set,
    };
    RecordHeader {
        write_set,
        ..*header
    }
}

impl ErasureSet {
    /// Prepares a record whose shards are committed to be committed again.
    ///
    /// If too few drives have their shard, the others receive it first.
    pub(crate) async fn reuse_shards(
        self: &Arc<Self>,
        key_ref: KeyRef,
        record: &Arc<Record>,
    ) -> Result<CommitPayload, Error> {
        let header = &record.header;
        let update = &reusing_files(&record.header);
        let metadata = &ObjectMetadata::decode(&record.metadata)?;
        let all = DriveMask::all(self.len());
        let present = match header.location {
            DataLocation::Inline => DriveMask::NONE,
            DataLocation::File => {
                self.drives_with_file(&key_ref, metadata, update.write_quorum())
                    .await
            }
            // The record has no files, or drives accept it without them.
            DataLocation::None | DataLocation::Parts => all,
        };
        if present.len() >= update.write_quorum() {
            return Ok(CommitPayload {
                record_key: key_ref.record_key,
                record: Arc::clone(record),
                inline: vec![None; self.len()],
                ready: present,
            });
        }
        self.check_committable(update, all)?;
        let stale = all.without(present);
        let mut payload =
            rebuild_payload(self, &key_ref, header, present, stale, Rebuilder::Commit).await?;
        payload.ready = payload.ready.union(present);
        Ok(payload)
    }

    /// Returns the drives that have their shard file. Once `needed` are found, waits only briefly
    /// for the rest.
    pub(crate) async fn drives_with_file(
        self: &Arc<Self>,
        key_ref: &KeyRef,
        metadata: &ObjectMetadata,
        needed: usize,
    ) -> DriveMask {
        let Some(extent) = metadata.extents.first() else {
            return DriveMask::NONE;
        };
        let shards = self.extent_reader(&key_ref.record_key, key_ref.slot, extent);
        let shards = &shards;
        let check =
            |drive_index| async move { (drive_index, shards.check_file(drive_index).await) };
        let mut responses: FuturesUnordered<_> = (0..self.len()).map(check).collect();
        let mut present = DriveMask::NONE;
        loop {
            let response = if present.len() < needed {
                responses.next().await
            } else {
                let next = tokio::time::timeout(self.hedge.delay(), responses.next());
                next.await.ok().flatten()
            };
            match response {
                Some((drive_index, ShardHealth::Good)) => present.insert(drive_index),
                Some(_) => {}
                None => return present,
            }
        }
    }
}
