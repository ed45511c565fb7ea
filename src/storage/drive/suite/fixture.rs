//! Builders and helpers for the conformance checks.

use std::sync::Arc;

use bytes::Bytes;
use types::{
    BucketId, DataId, DataLocation, DeploymentId, DriveId, DriveNumber, Epoch, Etag, Geometry,
    ObjectKey, RecordHeader, RecordKind, SequenceNumber, Slot, StorageClass, Timestamp, VersionId,
};

use crate::api::{
    Commit, CommitAck, CommitWatermark, Discard, Drive, DriveRecord, Error, Fence, Identity,
    InlineFrames, Record, RecordsRequest, Scan, ScanPage, ShardRead, ShardReader, StageRequest,
    VersionSelector, WatermarkUpdate,
};
use crate::record_key::{KeySpace, RecordKey};

/// The default epoch index.
pub(super) const EPOCH: u64 = 10;
/// The slot of every key except the barrier's.
pub(super) const SLOT: u16 = 7;
const BARRIER_SLOT: u16 = 900;

pub(super) fn identity() -> Identity {
    Identity {
        deployment: DeploymentId::from_bytes([1; 16]),
        drive: DriveId::from_bytes([2; 16]),
        number: DriveNumber::new(0),
    }
}

pub(super) fn bucket() -> BucketId {
    BucketId::from_u64(0x0002_2f03_0405_2f06)
}

pub(super) fn object_key(text: &str) -> ObjectKey {
    ObjectKey::parse(text).expect("test keys are valid")
}

pub(super) fn object(text: &str) -> Arc<RecordKey> {
    Arc::new(RecordKey::object(bucket(), &object_key(text)))
}

pub(super) fn data(number: u64) -> DataId {
    let mut bytes = [0xd0; 16];
    bytes[8..].copy_from_slice(&number.to_be_bytes());
    DataId::from_bytes(bytes)
}

/// Returns a sequence number in [`EPOCH`].
pub(super) fn seq_at(sequence: u64) -> SequenceNumber {
    SequenceNumber::new(Epoch::new(1, EPOCH), sequence)
}

pub(super) fn fence(index: u64) -> Fence {
    Fence {
        slot: Slot::new(SLOT),
        epoch: Epoch::new(1, index),
    }
}

/// Builds test records. Their content derives from the sequence number, so that all are distinct.
#[derive(Clone)]
pub(super) struct RecordBuilder {
    pub(super) header: RecordHeader,
    pub(super) files: Vec<DataId>,
    pub(super) inline: Option<Bytes>,
}

impl RecordBuilder {
    /// Starts an empty object record of the version created at `created_seq`.
    pub(super) fn with_seqs(created_seq: SequenceNumber, seq: SequenceNumber) -> Self {
        let mut etag = [0; 16];
        etag[8..].copy_from_slice(&seq.sequence.to_le_bytes());
        let header = RecordHeader {
            kind: RecordKind::Object,
            version: VersionId::Versioned(created_seq),
            created_seq,
            seq,
            prev: SequenceNumber::ZERO,
            size: 0,
            modified: Timestamp::from_millis(1_700_000_000_000 + seq.sequence),
            etag: Etag::Md5(etag),
            geometry: Geometry::new(2, 1).expect("2+1 is a geometry"),
            rotation: 1,
            write_set: types::WriteSet::Any,
            class: StorageClass::Standard,
            location: DataLocation::None,
            data_id: data(seq.sequence),
            foreign: None,
        };
        Self {
            header,
            files: Vec::new(),
            inline: None,
        }
    }

    /// Starts the first record of a new, empty object version.
    pub(super) fn new(sequence: u64) -> Self {
        Self::with_seqs(seq_at(sequence), seq_at(sequence))
    }

    pub(super) fn null(mut self) -> Self {
        self.header.version = VersionId::Null;
        self
    }

    pub(super) fn kind(mut self, kind: RecordKind) -> Self {
        self.header.kind = kind;
        self
    }

    /// Adds an inline frame with `len` bytes of data.
    pub(super) fn inline(mut self, len: usize) -> Self {
        self.header.location = DataLocation::Inline;
        self.header.size = len as u64;
        let byte = self.header.seq.to_bytes()[15];
        self.inline = Some(vec![byte; 32 + len].into());
        self
    }

    /// Adds one shard file.
    pub(super) fn file(mut self, data: DataId) -> Self {
        self.header.location = DataLocation::File;
        self.header.data_id = data;
        self.files = vec![data];
        self
    }

    /// Adds the shard files of multipart parts.
    pub(super) fn parts(mut self, parts: &[DataId]) -> Self {
        self.header.location = DataLocation::Parts;
        self.files = parts.to_vec();
        self
    }

    pub(super) fn build(&self) -> Arc<Record> {
        let metadata = format!("\x01record {:?}", self.header.seq).into();
        Arc::new(Record {
            header: self.header,
            files: self.files.clone().into(),
            metadata,
        })
    }
}

/// Wraps a drive with convenience methods for the checks.
pub(super) struct Harness {
    pub(super) drive: Arc<dyn Drive>,
}

impl Harness {
    pub(super) fn new(drive: Arc<dyn Drive>) -> Self {
        Self { drive }
    }

    pub(super) async fn commit_with_fence(
        &self,
        fence: Fence,
        record_key: &Arc<RecordKey>,
        builder: &RecordBuilder,
    ) -> Result<CommitAck, Error> {
        let record_key = Arc::clone(record_key);
        let inline = builder.inline.clone();
        self.drive
            .commit(Commit {
                fence,
                record_key,
                record: builder.build(),
                inline,
                queued: Vec::new(),
                row_position: None,
            })
            .await
    }

    pub(super) async fn try_commit(
        &self,
        record_key: &Arc<RecordKey>,
        builder: &RecordBuilder,
    ) -> Result<CommitAck, Error> {
        self.commit_with_fence(fence(EPOCH), record_key, builder)
            .await
    }

    pub(super) async fn commit(
        &self,
        record_key: &Arc<RecordKey>,
        builder: &RecordBuilder,
    ) -> CommitAck {
        let committed = self.try_commit(record_key, builder).await;
        committed.unwrap_or_else(|error| panic!("commit of {:?}: {error}", builder.header.seq))
    }

    pub(super) async fn try_records(
        &self,
        record_key: &Arc<RecordKey>,
        selector: VersionSelector,
    ) -> Result<Vec<DriveRecord>, Error> {
        self.read_records(record_key, selector, None).await
    }

    pub(super) async fn fenced_read(
        &self,
        record_key: &Arc<RecordKey>,
        fence: Fence,
    ) -> Result<Vec<DriveRecord>, Error> {
        self.read_records(record_key, VersionSelector::Latest, Some(fence))
            .await
    }

    async fn read_records(
        &self,
        record_key: &Arc<RecordKey>,
        selector: VersionSelector,
        raise_fence: Option<Fence>,
    ) -> Result<Vec<DriveRecord>, Error> {
        let slot = Slot::new(SLOT);
        let record_key = Arc::clone(record_key);
        self.drive
            .read_records(RecordsRequest {
                raise_fence,
                slot,
                record_key,
                selector,
                frames: InlineFrames::All,
                membership: Epoch::default(),
            })
            .await
    }

    pub(super) async fn records_with_small_frames(
        &self,
        record_key: &Arc<RecordKey>,
    ) -> Vec<DriveRecord> {
        let records = self.drive.read_records(RecordsRequest {
            raise_fence: None,
            slot: Slot::new(SLOT),
            record_key: Arc::clone(record_key),
            selector: VersionSelector::All,
            frames: InlineFrames::Small,
            membership: Epoch::default(),
        });
        records.await.expect("the records are readable")
    }

    pub(super) async fn records(
        &self,
        record_key: &Arc<RecordKey>,
        selector: VersionSelector,
    ) -> Vec<DriveRecord> {
        let records = self.try_records(record_key, selector).await;
        records.unwrap_or_else(|error| panic!("records of {record_key:?}, {selector:?}: {error}"))
    }

    /// Returns `(created sequence, sequence, committed)` for each record.
    pub(super) async fn summary(
        &self,
        record_key: &Arc<RecordKey>,
        selector: VersionSelector,
    ) -> Vec<(u64, u64, bool)> {
        let records = self.records(record_key, selector).await;
        let summarize = |record: &DriveRecord| {
            (
                record.header.created_seq.sequence,
                record.header.seq.sequence,
                record.committed,
            )
        };
        records.iter().map(summarize).collect()
    }

    /// Advances the watermark of [`EPOCH`], and waits until it is effective.
    pub(super) async fn mark_committed(&self, committed: u64) {
        self.apply_watermarks(WatermarkUpdate {
            watermarks: vec![watermark(EPOCH, committed)],
            ..WatermarkUpdate::default()
        })
        .await;
    }

    pub(super) async fn apply_watermarks(&self, update: WatermarkUpdate) {
        self.drive.mark_committed(update);
        self.barrier().await;
    }

    /// Commits an unrelated record, which makes earlier watermark updates effective.
    pub(super) async fn barrier(&self) {
        // The log position increases with every commit, so each barrier is a new record.
        let sequence = self.drive.log_positions().0 + 1;
        let fence = Fence {
            slot: Slot::new(BARRIER_SLOT),
            epoch: Epoch::new(1, EPOCH),
        };
        let other_bucket = BucketId::from_u64(BucketId::RANGE.end - 1);
        let record_key = Arc::new(RecordKey::object(other_bucket, &object_key("barrier")));
        let builder = RecordBuilder::new(sequence).null();
        let committed = self.commit_with_fence(fence, &record_key, &builder).await;
        committed.unwrap_or_else(|error| panic!("commit of a barrier: {error}"));
    }

    pub(super) async fn discard(
        &self,
        record_key: &Arc<RecordKey>,
        records: &[(SequenceNumber, SequenceNumber)],
        keep: &[DataId],
    ) -> Result<(), Error> {
        let record_key = Arc::clone(record_key);
        let fence = fence(EPOCH);
        let discard = Discard {
            fence,
            record_key,
            records: records.to_vec(),
            keep: keep.into(),
        };
        self.drive.discard(discard).await
    }

    /// Stages a whole file.
    pub(super) async fn stage(&self, data: DataId, record_key: &Arc<RecordKey>, bytes: &[u8]) {
        let staged = async {
            let mut stage = self
                .drive
                .stage(StageRequest::new(data, Arc::clone(record_key)))
                .await?;
            for frames in bytes.chunks(1000) {
                stage.append(Bytes::copy_from_slice(frames)).await?;
            }
            stage.finish().await
        };
        let staged = staged
            .await
            .unwrap_or_else(|error| panic!("staging {data}: {error}"));
        assert_eq!(
            (staged.data, staged.len),
            (data, bytes.len() as u64),
            "staged ID and length"
        );
    }

    pub(super) async fn read(&self, data: DataId, offset: u64, len: usize) -> Result<Bytes, Error> {
        let reader = self.reader(data);
        let read = |direct| {
            reader.read(ShardRead {
                data,
                offset,
                len,
                direct,
            })
        };
        let found = read(false).await;
        assert!(
            read(true).await == found,
            "direct and cached reads must agree"
        );
        found
    }

    pub(super) fn reader(&self, data: DataId) -> Box<dyn ShardReader> {
        self.drive.read_shards([data].into())
    }

    pub(super) async fn page(&self, scan: Scan) -> ScanPage {
        let page = self.drive.scan(scan.clone()).await;
        page.unwrap_or_else(|error| panic!("scan of {scan:?}: {error}"))
    }

    /// Reads all pages of a scan, and returns `(key, sequence, committed)` for each record.
    pub(super) async fn scan(&self, mut scan: Scan) -> Vec<(String, u64, bool)> {
        let mut found = Vec::new();
        loop {
            let page = self.page(scan.clone()).await;
            let start = scan.start.as_slice().max(&scan.prefix).to_vec();
            for record in &page.records {
                let record_key = scanned_key(&page, record.record_key.clone());
                assert!(
                    record_key.as_bytes() >= start.as_slice(),
                    "{record_key:?} is below the start"
                );
                assert!(
                    record_key.as_bytes().starts_with(&scan.prefix),
                    "{record_key:?} is outside the prefix"
                );
                let key = String::from_utf8_lossy(record_key.key()).into_owned();
                found.push((key, record.header.seq.sequence, record.committed));
            }
            match page.next {
                Some(next) => {
                    assert!(next > start, "the scan must make progress");
                    scan.start = next;
                }
                None => return found,
            }
        }
    }
}

/// Parses the record key of a scanned record.
pub(super) fn scanned_key(page: &ScanPage, range: std::ops::Range<u32>) -> RecordKey {
    let range = usize::try_from(range.start)
        .ok()
        .zip(usize::try_from(range.end).ok());
    let bytes = range.and_then(|(from, to)| page.key_bytes.get(from..to));
    bytes
        .and_then(RecordKey::from_bytes)
        .expect("the range is a valid record key in the page")
}

pub(super) fn watermark(index: u64, committed: u64) -> CommitWatermark {
    let slot = Slot::new(SLOT);
    let epoch = Epoch::new(1, index);
    CommitWatermark {
        slot,
        epoch,
        committed,
        complete: 0,
    }
}

/// Returns a scan of the test bucket's objects under `prefix`.
pub(super) fn prefix_scan(prefix: &str) -> Scan {
    let prefix = RecordKey::prefix(bucket(), KeySpace::Objects, prefix);
    Scan {
        start: prefix.clone(),
        prefix,
        delimiter: None,
        selector: VersionSelector::Latest,
        max_records: 1000,
        membership: Epoch::default(),
    }
}
