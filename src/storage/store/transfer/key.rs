//! Copies the records and shards of one key from one drive to another.
//!
//! Every frame of a shard file is verified. A damaged one is reconstructed from the rest of the
//! row, or else copied as it is, so that a move never loses what was still readable. Data that the
//! device fails to read stays on the source, because a later attempt may succeed.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use drive::{
    Commit, Discard, Drive, DriveRecord, Fence, InlineFrames, NO_SHARD, QueueEntry, QueueRead,
    Record, RecordKey, RecordsRequest, ShardRead, StageRequest, VersionSelector,
};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorum::DriveMask;
use types::{DataId, DataLocation, RecordHeader, SequenceNumber};

use crate::commit::rewrite::fetch_record;
use crate::error::{Cause, Error};
use crate::protocol::heal::HealDepth;
use crate::record::header_only;
use crate::record::metadata::{Extent, ObjectMetadata};
use crate::set::ErasureSet;
use crate::set::fences::raise_fence_on;
use crate::set::position::Position;
use crate::shards::ExtentReader;
use crate::transfer::index::{KeyRecords, any_membership};
use crate::transfer::{TransferError, TransferKind};

/// The most records that one request removes.
pub(super) const RECORDS_PER_DISCARD: usize = 256;
/// The bytes that one read of a shard file covers, if its frames are smaller.
const READ_LEN: usize = 4 << 20;

/// The copy of one key.
pub(super) struct KeyCopy {
    pub(super) kind: TransferKind,
    pub(super) set: Arc<ErasureSet>,
    pub(super) position: usize,
    pub(super) source: Arc<dyn Drive>,
    pub(super) target: Arc<dyn Drive>,
    pub(super) fence: Fence,
    pub(super) record_key: Arc<RecordKey>,
}

impl KeyCopy {
    /// Brings the target in line with the source, given the records of each. The `rewritten` ones
    /// are copied even if the target has them.
    pub(super) async fn run(
        &self,
        source: &KeyRecords,
        target: &KeyRecords,
        rewritten: &BTreeSet<SequenceNumber>,
    ) -> Result<(), TransferError> {
        if self.kind == TransferKind::Mirror {
            // First, or a new record could make the target drop these with files that it needs.
            let extra = target.iter().filter(|(id, _)| !source.contains_key(id));
            for headers in
                Vec::from_iter(extra.map(|(_, record)| record.header)).chunks(RECORDS_PER_DISCARD)
            {
                self.discard(headers).await?;
            }
        }
        for (id, record) in source {
            let header = &record.header;
            let existing = target.get(id);
            // A multipart record does not show which of its parts a drive has.
            let is_complete = existing.is_some_and(|copy| !copy.incomplete)
                && header.location != DataLocation::Parts;
            if is_complete && !rewritten.contains(&header.seq) {
                continue;
            }
            if self.kind == TransferKind::Mirror
                || existing.is_some()
                || self.is_in_row(header).await?
            {
                let is_present = existing.is_some() && !rewritten.contains(&header.seq);
                self.copy_record(header, is_present).await?;
            }
        }
        Ok(())
    }

    /// Returns whether the current row may have a record. If not, it is void or obsolete.
    ///
    /// After a merge, a record that the target lacks counts as never acknowledged by its position.
    /// The voters that lack it must therefore reject a commit in flight (counterexample 32).
    async fn is_in_row(&self, header: &RecordHeader) -> Result<bool, Error> {
        if self.voters_lacking(header).await.is_none() {
            return Ok(true);
        }
        let fenced = raise_fence_on(&self.set, self.set.voting_drives(), self.fence).await;
        match self.voters_lacking(header).await {
            None => Ok(true),
            Some(lacking)
                if lacking.intersection(fenced).len() >= self.set.standard.read_quorum() =>
            {
                Ok(false)
            }
            Some(_) => Err(Error::Unavailable(Cause::ReadQuorum)),
        }
    }

    /// Returns the voters that lack a record, or `None` if any drive has it or a damaged copy.
    async fn voters_lacking(&self, header: &RecordHeader) -> Option<DriveMask> {
        let voters = self.set.voting_drives();
        let read = |(at, position): (usize, &Position)| {
            let records = position.read_records(self.exact_request(header, InlineFrames::Small));
            async move { (at, records.await) }
        };
        let mut reads: FuturesUnordered<_> = self.set.drives.iter().enumerate().map(read).collect();
        let mut lacking = DriveMask::NONE;
        while let Some((at, records)) = reads.next().await {
            match records {
                Ok(records) if records.is_empty() => lacking.insert(at),
                Err(drive::Error::Missing) => lacking.insert(at),
                Ok(_) | Err(drive::Error::Corrupt(_)) => return None,
                Err(_) => {}
            }
        }
        Some(lacking.intersection(voters))
    }

    fn exact_request(&self, header: &RecordHeader, frames: InlineFrames) -> RecordsRequest {
        RecordsRequest {
            raise_fence: None,
            slot: self.fence.slot,
            record_key: Arc::clone(&self.record_key),
            selector: VersionSelector::Exact(header.created_seq, header.seq),
            frames,
            membership: any_membership(),
        }
    }

    async fn read_record(
        &self,
        drive: &dyn Drive,
        header: &RecordHeader,
    ) -> Result<Option<DriveRecord>, drive::Error> {
        let records = drive.read_records(self.exact_request(header, InlineFrames::All));
        match records.await {
            Err(drive::Error::Missing) => Ok(None),
            records => Ok(records?.pop()),
        }
    }

    /// Removes records from the target. It keeps the files that the source has kept, because a part
    /// shares its file with the completed object.
    async fn discard(&self, headers: &[RecordHeader]) -> Result<(), drive::Error> {
        let mut keep = Vec::new();
        for header in headers {
            let files = match header.location {
                DataLocation::File => [header.data_id].into(),
                DataLocation::Parts => {
                    let record = self
                        .read_record(self.target.as_ref(), header)
                        .await?
                        .and_then(|found| found.record);
                    record
                        .map(|record| Arc::clone(&record.files))
                        .unwrap_or_default()
                }
                DataLocation::None | DataLocation::Inline => continue,
            };
            for data in files.iter() {
                if has_file(self.source.as_ref(), *data).await? {
                    keep.push(*data);
                }
            }
        }
        let records = headers
            .iter()
            .map(|header| (header.created_seq, header.seq))
            .collect();
        self.target
            .discard(Discard {
                fence: self.fence,
                record_key: Arc::clone(&self.record_key),
                records,
                keep: keep.into(),
            })
            .await
    }

    /// Copies a record. If it `is_present` on the target, only its missing files are copied.
    async fn copy_record(
        &self,
        header: &RecordHeader,
        is_present: bool,
    ) -> Result<(), TransferError> {
        let mut files = Vec::new();
        let copied = self.try_copy_record(header, is_present, &mut files).await;
        if copied.is_err() {
            for data in files {
                // A drive that does not respond discards its staged files later.
                if self.target.unstage(data).await.is_err() {
                    break;
                }
            }
        }
        copied
    }

    /// Adds the files that the target has or stages for the record to `files`.
    async fn try_copy_record(
        &self,
        header: &RecordHeader,
        is_present: bool,
        files: &mut Vec<types::DataId>,
    ) -> Result<(), TransferError> {
        let (record, mut inline) = match self.read_record(self.source.as_ref(), header).await {
            // The change that removed it is in the change log.
            Ok(None) => return Ok(()),
            Ok(Some(DriveRecord {
                record: Some(record),
                inline,
                ..
            })) => (record, inline),
            Err(error) if error.is_unreadable() => {
                self.set
                    .report_corruption(&self.record_key, self.fence.slot);
                return Err(TransferError::Unreadable(
                    self.set.object_name(&self.record_key),
                ));
            }
            Ok(Some(_)) | Err(drive::Error::Corrupt(_)) => self.substitute_record(header).await?,
            Err(error) => return Err(error.into()),
        };
        let extents = match ObjectMetadata::decode(&record.metadata).map_err(Error::from) {
            Err(Error::Damaged) => Vec::new(),
            metadata => metadata?.extents,
        };
        let mut bytes = inline.as_ref().map_or(0, |frame| frame.len() as u64);
        for extent in extents
            .iter()
            .filter(|extent| extent.data_location == DataLocation::File)
        {
            if is_present && has_file(self.target.as_ref(), extent.data).await? {
                files.push(extent.data);
            } else if let Some(len) = self.copy_file(extent).await? {
                bytes += len;
                files.push(extent.data);
            }
        }
        let has_shard = match header.location {
            DataLocation::Inline => inline.is_some(),
            DataLocation::File => !files.is_empty(),
            DataLocation::None | DataLocation::Parts => true,
        };
        if !has_shard || record.metadata.is_empty() {
            inline = Some(NO_SHARD);
        }
        if !has_shard || files.len() < record.files.len() {
            self.set
                .heal_queue
                .push(&self.record_key, self.fence.slot, HealDepth::Records);
        }
        self.target
            .commit(Commit {
                fence: self.fence,
                record_key: Arc::clone(&self.record_key),
                record,
                inline,
                queued: self.entries_to_merge(header).await?,
                row_position: u8::try_from(self.position).ok(),
            })
            .await?;
        // A drive accepts a multipart record even if staged parts have expired meanwhile.
        for &data in files
            .iter()
            .filter(|_| header.location == DataLocation::Parts)
        {
            if !has_file(self.target.as_ref(), data).await? {
                return Err(drive::Error::NotStaged(data).into());
            }
        }
        self.set.counters.count_moved_record(bytes);
        Ok(())
    }

    /// Returns the source's queue entries of a record, because a merged shard can complete an
    /// interrupted write. A mirror copies the whole queue instead.
    async fn entries_to_merge(
        &self,
        header: &RecordHeader,
    ) -> Result<Vec<QueueEntry>, TransferError> {
        if self.kind == TransferKind::Mirror || !self.set.uses_queue() {
            return Ok(Vec::new());
        }
        let read = self.source.read_queue(QueueRead {
            changes: vec![self.set.change_id(&self.record_key, header.seq)?],
            target: None,
            membership: any_membership(),
        });
        match read.await {
            // Damage is permanent, and must not keep the shard from the row.
            Err(drive::Error::Corrupt(_)) => Ok(Vec::new()),
            entries => Ok(entries?),
        }
    }

    /// Returns another drive's copy of a record that is damaged on the source, or else its header.
    ///
    /// An earlier copy on the target is preferred, because it also has the inline shard and may be
    /// the only intact one.
    async fn substitute_record(
        &self,
        header: &RecordHeader,
    ) -> Result<(Arc<Record>, Option<Bytes>), Error> {
        if let Ok(Some(copy)) = self.read_record(self.target.as_ref(), header).await
            && let Some(record) = copy.record.filter(|record| !record.metadata.is_empty())
        {
            return Ok((record, copy.inline));
        }
        match fetch_record(&self.set, &self.record_key, self.fence.slot, header).await {
            Err(Error::Damaged) => Ok((header_only(*header), None)),
            record => Ok((record?, None)),
        }
    }

    /// Stages a shard file on the target. Returns its length, or `None` if the source lacks it.
    async fn copy_file(&self, extent: &Extent) -> Result<Option<u64>, TransferError> {
        let reader = self.source.read_shards([extent.data].into());
        let row = self
            .set
            .extent_reader(&self.record_key, self.fence.slot, extent);
        let layout = &row.layout;
        let shard = placement::shard_on(extent.rotation.into(), self.position, self.set.len());
        let read = |offset: u64, len: usize| {
            reader.read(ShardRead {
                data: extent.data,
                offset,
                len,
                direct: false,
            })
        };
        let mut stager = self
            .target
            .stage(StageRequest {
                data: extent.data,
                record_key: Arc::clone(&self.record_key),
                row_position: u8::try_from(self.position).ok(),
                batched_len: None,
            })
            .await?;
        for (stripes, offset, len) in layout.windows(READ_LEN) {
            let mut window = match read(offset, len).await {
                Err(drive::Error::Missing) => return Ok(None),
                window => window.unwrap_or_default(),
            };
            for stripe in stripes {
                let mut frame = window.split_to(layout.frame_len(stripe).min(window.len()));
                if row.verify_frame(stripe, shard, &frame).is_none() {
                    frame = Box::pin(recover_frame(
                        &row,
                        (stripe, shard),
                        read(layout.frame_offset(stripe), layout.frame_len(stripe)).await,
                    ))
                    .await?;
                }
                stager.append(frame).await?;
            }
        }
        Ok(Some(stager.finish().await?.len))
    }
}

/// Returns the best available content of a frame, given the result of reading it alone.
async fn recover_frame(
    row: &ExtentReader,
    (stripe, shard): (u64, usize),
    read: Result<Bytes, drive::Error>,
) -> Result<Bytes, TransferError> {
    if let Ok(frame) = &read
        && row.verify_frame(stripe, shard, frame).is_some()
    {
        return Ok(frame.clone());
    }
    match (row.rebuild_frame(stripe, shard).await, read) {
        (Ok(frame), _) => Ok(frame),
        (Err(Error::Damaged), Err(error)) if error.is_unreadable() => Err(
            TransferError::Unreadable(row.set.object_name(&row.record_key)),
        ),
        // Zeros fail their checksum, so the damage stays visible.
        (Err(Error::Damaged), Err(drive::Error::Corrupt(_))) => {
            Ok(vec![0; row.layout.frame_len(stripe)].into())
        }
        (Err(Error::Damaged), read) => Ok(read?),
        (Err(error), _) => Err(error.into()),
    }
}

async fn has_file(drive: &dyn Drive, data: DataId) -> Result<bool, drive::Error> {
    let reader = drive.read_shards([data].into());
    match reader
        .read(ShardRead {
            data,
            offset: 0,
            len: 1,
            direct: false,
        })
        .await
    {
        Ok(_) | Err(drive::Error::Corrupt(_)) => Ok(true),
        Err(drive::Error::Missing) => Ok(false),
        Err(error) => Err(error),
    }
}
