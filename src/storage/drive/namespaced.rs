//! A view of one namespace of a drive (decision 0106).

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use types::{DataId, Slot};

use crate::api::{
    Commit, CommitAck, Discard, Drive, DriveFuture, DriveRecords, Error, Identity, MetaWrite,
    RecordsRequest, Scan, ScanPage, ShardReader, ShardStager, StageRequest, StagedShard, Status,
    WatermarkUpdate,
};
use crate::heal_watermarks::HealWatermarks;
use crate::queue_entry::{QueueEntry, QueuePage, QueueRead, QueueScan, QueueWrite};
use crate::record_key::RecordKey;
use crate::shard_copy::ShardCopy;

/// Adds a namespace to the slots and keys of requests, and removes it from responses.
///
/// Two namespaces of a drive have separate records, fences, watermarks, floors and queue entries.
/// They share the status, the metadata KV, log positions and shard files. **Records in different
/// namespaces must not use the same data ID**, because removing one of them removes the file.
///
/// A request for a key whose bucket ID exceeds 56 bits fails, and a scan finds no such key. The
/// prefix of every scan that reaches the drive starts with the namespace.
pub struct Namespaced {
    drive: Arc<dyn Drive>,
    namespace: u16,
}

impl Namespaced {
    /// Returns the view of `namespace`, which must be less than [`Slot::NAMESPACES`].
    pub fn new(drive: Arc<dyn Drive>, namespace: u16) -> Self {
        debug_assert!(namespace < Slot::NAMESPACES);
        Self { drive, namespace }
    }

    fn qualify_slots<'a>(&self, slots: impl IntoIterator<Item = &'a mut Slot>) {
        set_namespace(slots, self.namespace);
    }

    /// Sends the request that `send` builds from the qualified key.
    fn with_qualified_key<T: Send + 'static>(
        &self,
        key: Arc<RecordKey>,
        send: impl FnOnce(Arc<RecordKey>) -> DriveFuture<T>,
    ) -> DriveFuture<T> {
        if key.namespace() != 0 {
            Box::pin(ready(Err(Error::Io(std::io::ErrorKind::InvalidInput))))
        } else if self.namespace == 0 {
            send(key)
        } else {
            send(Arc::new(key.in_namespace(self.namespace)))
        }
    }

    /// Applies `strip` to a response, unless it is already in namespace 0.
    fn strip<T: 'static>(&self, response: DriveFuture<T>, strip: fn(&mut T)) -> DriveFuture<T> {
        if self.namespace == 0 {
            return response;
        }
        Box::pin(async move {
            let mut response = response.await?;
            strip(&mut response);
            Ok(response)
        })
    }
}

fn set_namespace<'a>(slots: impl IntoIterator<Item = &'a mut Slot>, namespace: u16) {
    for slot in slots {
        *slot = slot.in_namespace(namespace);
    }
}

fn slots_of(entries: &mut [QueueEntry]) -> impl Iterator<Item = &mut Slot> {
    entries.iter_mut().map(|entry| &mut entry.id.change.slot)
}

/// Confines a scan to `namespace`. Bounds beyond the last bucket ID give an empty range.
fn qualify_scan(mut scan: Scan, namespace: u16) -> Scan {
    let [namespace, _] = namespace.to_le_bytes();
    let mut is_beyond_range = false;
    if scan.prefix.is_empty() {
        scan.prefix.push(0);
    }
    for bound in [&mut scan.start, &mut scan.prefix] {
        if let Some(first) = bound.first_mut() {
            is_beyond_range |= std::mem::replace(first, namespace) != 0;
        }
    }
    if is_beyond_range {
        // This sorts after every key, so the drive reads nothing.
        scan.start = vec![u8::MAX];
    }
    scan
}

fn strip_scan_page(page: &mut ScanPage) {
    for record in &page.records {
        if let Some(first) = page.key_bytes.get_mut(record.record_key.start as usize) {
            *first = 0;
        }
    }
    if let Some([first, ..]) = page.next.as_deref_mut() {
        *first = 0;
    }
}

fn strip_queue_page(page: &mut QueuePage) {
    let ids = page.entries.iter_mut().map(|(id, _)| id);
    set_namespace(ids.chain(&mut page.next).map(|id| &mut id.change.slot), 0);
    set_namespace(&mut page.fenced, 0);
}

/// Returns the watermarks of the namespace `from` as those of the namespace `to`.
fn move_marks(marks: &HealWatermarks, from: u16, to: u16) -> HealWatermarks {
    marks
        .iter()
        .filter(|(slot, _)| slot.namespace() == from)
        .map(|(slot, mark)| (slot.in_namespace(to), mark))
        .collect()
}

impl Drive for Namespaced {
    fn identity(&self) -> Identity {
        self.drive.identity()
    }

    fn endpoint(&self) -> String {
        self.drive.endpoint()
    }

    fn status(&self) -> Status {
        self.drive.status()
    }

    fn commit(&self, mut commit: Commit) -> DriveFuture<CommitAck> {
        self.qualify_slots(slots_of(&mut commit.queued).chain([&mut commit.fence.slot]));
        self.with_qualified_key(commit.record_key, |record_key| {
            self.drive.commit(Commit {
                record_key,
                ..commit
            })
        })
    }

    fn read_records(&self, mut request: RecordsRequest) -> DriveFuture<DriveRecords> {
        self.qualify_slots([&mut request.slot]);
        self.qualify_slots(request.raise_fence.as_mut().map(|fence| &mut fence.slot));
        self.with_qualified_key(request.record_key, |record_key| {
            self.drive.read_records(RecordsRequest {
                record_key,
                ..request
            })
        })
    }

    fn scan(&self, scan: Scan) -> DriveFuture<ScanPage> {
        let scan = qualify_scan(scan, self.namespace);
        self.strip(self.drive.scan(scan), strip_scan_page)
    }

    fn scan_above(&self, scan: Scan, mut marks: Arc<HealWatermarks>) -> DriveFuture<ScanPage> {
        if self.namespace != 0 {
            marks = Arc::new(move_marks(&marks, 0, self.namespace));
        }
        let scan = qualify_scan(scan, self.namespace);
        self.strip(self.drive.scan_above(scan, marks), strip_scan_page)
    }

    fn heal_watermarks(&self) -> DriveFuture<HealWatermarks> {
        let marks = self.drive.heal_watermarks();
        let namespace = self.namespace;
        Box::pin(async move { Ok(move_marks(&marks.await?, namespace, 0)) })
    }

    fn mark_committed(&self, mut update: WatermarkUpdate) {
        self.qualify_slots(update.watermarks.iter_mut().map(|mark| &mut mark.slot));
        self.qualify_slots(update.floors.iter_mut().map(|(slot, _)| slot));
        self.drive.mark_committed(update);
    }

    fn discard(&self, mut discard: Discard) -> DriveFuture<()> {
        self.qualify_slots([&mut discard.fence.slot]);
        self.with_qualified_key(discard.record_key, |record_key| {
            self.drive.discard(Discard {
                record_key,
                ..discard
            })
        })
    }

    fn write_queue(&self, mut write: QueueWrite) -> DriveFuture<()> {
        self.qualify_slots(write.fence.as_mut().map(|fence| &mut fence.slot));
        self.qualify_slots(slots_of(&mut write.insert));
        self.qualify_slots(write.remove.iter_mut().map(|id| &mut id.change.slot));
        self.drive.write_queue(write)
    }

    fn scan_queue(&self, mut scan: QueueScan) -> DriveFuture<QueuePage> {
        if self.namespace != 0 {
            let fences = Arc::make_mut(&mut scan.fences);
            self.qualify_slots(fences.iter_mut().map(|fence| &mut fence.slot));
            self.qualify_slots([&mut scan.start.change.slot]);
        }
        self.strip(self.drive.scan_queue(scan), strip_queue_page)
    }

    fn read_queue(&self, mut read: QueueRead) -> DriveFuture<Vec<QueueEntry>> {
        self.qualify_slots(read.changes.iter_mut().map(|change| &mut change.slot));
        self.strip(self.drive.read_queue(read), |entries| {
            set_namespace(slots_of(entries), 0);
        })
    }

    fn stage(&self, request: StageRequest) -> DriveFuture<Box<dyn ShardStager>> {
        self.with_qualified_key(request.record_key, |record_key| {
            self.drive.stage(StageRequest {
                record_key,
                ..request
            })
        })
    }

    fn stage_copy(&self, request: StageRequest, source: ShardCopy) -> DriveFuture<StagedShard> {
        self.with_qualified_key(request.record_key, |record_key| {
            let request = StageRequest {
                record_key,
                ..request
            };
            self.drive.stage_copy(request, source)
        })
    }

    fn unstage(&self, data: DataId) -> DriveFuture<()> {
        self.drive.unstage(data)
    }

    fn read_shards(&self, files: Arc<[DataId]>) -> Box<dyn ShardReader> {
        self.drive.read_shards(files)
    }

    fn meta_write(&self, writes: Vec<MetaWrite>) -> DriveFuture<()> {
        self.drive.meta_write(writes)
    }

    fn meta_scan(&self, prefix: Bytes) -> DriveFuture<Vec<(Bytes, Bytes)>> {
        self.drive.meta_scan(prefix)
    }

    fn log_positions(&self) -> (u64, Vec<(u16, u64)>) {
        self.drive.log_positions()
    }
}
