//! Checks that the namespaces of one drive behave like separate drives.

use std::sync::Arc;

use types::{BucketId, Epoch, NamespaceId, SequenceNumber, Slot, SlotMask};

use super::fixture::{
    EPOCH, Harness, RecordBuilder, SLOT, bucket, data, fence, object, object_key, prefix_scan,
    seq_at, watermark,
};
use super::namespace_view::NamespaceView;
use super::{DriveFactory, queue};
use crate::api::{Drive, Error, Scan, VersionSelector, WatermarkUpdate};
use crate::heal_watermarks::HealWatermarks;
use crate::queue_entry::QueueWrite;
use crate::record_key::RecordKey;

const LAST: u16 = NamespaceId::COUNT - 1;
/// Namespaces, each with a number from which its content derives. The numbers descend, so that a
/// shared fence would reject the later writes.
const FILLED: [(u16, u64); 3] = [(1, 3), (LAST, 2), (0, 1)];

/// Presents the last namespace of each drive of another factory.
pub(super) struct NamespacedFactory<'f, F> {
    pub(super) factory: &'f mut F,
    pub(super) newest: Option<Arc<dyn Drive>>,
}

impl<F: DriveFactory> DriveFactory for NamespacedFactory<'_, F> {
    async fn create(&mut self) -> Arc<dyn Drive> {
        let drive = self.factory.create().await;
        view(self.newest.insert(drive), LAST).drive
    }

    async fn reopen(&mut self, namespaced: Arc<dyn Drive>) -> Arc<dyn Drive> {
        drop(namespaced);
        let drive = self.newest.take().expect("a drive was created");
        let drive = self.factory.reopen(drive).await;
        view(self.newest.insert(drive), LAST).drive
    }
}

fn view(drive: &Arc<dyn Drive>, namespace: u16) -> Harness {
    Harness::new(Arc::new(NamespaceView(
        Arc::clone(drive),
        NamespaceId::new(namespace),
    )))
}

fn unbounded_scan() -> Scan {
    Scan {
        start: Vec::new(),
        prefix: Vec::new(),
        selector: VersionSelector::All,
        max_records: 1,
        ..prefix_scan("")
    }
}

/// Returns a record that differs between namespaces although its sequence number does not.
fn record(sequence: u64, number: u64) -> RecordBuilder {
    let mut record = RecordBuilder::new(sequence);
    record.header.data_id = data(10 * number + sequence);
    record
}

async fn fill(harness: &Harness, number: u64) {
    for sequence in 1..=3 {
        harness
            .commit(&object("k"), &record(sequence, number))
            .await;
    }
    let write = harness.drive.write_queue(QueueWrite {
        fence: Some(fence(EPOCH + number)),
        insert: vec![queue::entry(SLOT, 2, number)],
        remove: vec![queue::entry(SLOT, 2, number + 1).id],
    });
    write.await.expect("queue write");
    let update = WatermarkUpdate {
        watermarks: vec![watermark(EPOCH, number)],
        floors: vec![(Slot::new(SLOT), Epoch::new(1, number))],
        peer_positions: Vec::new(),
    };
    harness.apply_watermarks(update).await;
}

async fn assert_filled(harness: &Harness, number: u64) {
    let drive = &*harness.drive;
    let stored = fence(EPOCH + number).epoch;
    let stale = harness.fenced_read(&object("k"), fence(EPOCH)).await;
    assert_eq!(stale, Err(Error::Fenced { stored }));
    let conflict = harness
        .commit_with_fence(fence(EPOCH + number), &object("k"), &record(3, 0))
        .await;
    assert_eq!(conflict, Err(Error::SequenceConflict(seq_at(3))));
    let records = harness.records(&object("k"), VersionSelector::All).await;
    assert_eq!(records[0].header, record(3, number).header);

    let mut scanned = harness.scan(unbounded_scan()).await;
    assert!(scanned.pop().is_some_and(|(key, ..)| key == "barrier"));
    let expected = [3, 2, 1].map(|sequence| ("k".to_owned(), sequence, sequence <= number));
    assert_eq!(scanned, expected);
    let mark = SequenceNumber::new(Epoch::new(1, number), 0);
    let marks = HealWatermarks::from_iter([(Slot::new(SLOT), mark)]);
    assert_eq!(drive.heal_watermarks().await, Ok(marks));

    let entry = queue::entry(SLOT, 2, number);
    let queued = queue::scan(drive, &[SLOT], EPOCH + number).await;
    assert_eq!(queued, (vec![(entry.id, number >= 2)], Vec::new()));
    assert_eq!(queue::read(drive, &entry, None).await, [entry]);
}

async fn assert_empty(harness: &Harness) {
    let drive = &*harness.drive;
    let marks = Arc::new(HealWatermarks::covering_nothing(SlotMask::all()));
    for page in [
        drive.scan(unbounded_scan()),
        drive.scan_above(unbounded_scan(), marks),
    ] {
        let page = page.await.expect("scan");
        assert_eq!((page.records, page.next), (Vec::new(), None));
    }
    assert_eq!(drive.heal_watermarks().await, Ok(HealWatermarks::default()));
    assert_eq!(queue::scan(drive, &[SLOT], EPOCH).await, (vec![], vec![]));
    let records = [(seq_at(1), seq_at(1))];
    assert_eq!(harness.discard(&object("k"), &records, &[]).await, Ok(()));
}

pub(crate) async fn namespaces_are_isolated_across_restarts(factory: &mut impl DriveFactory) {
    let mut drive = factory.create().await;
    for (namespace, number) in FILLED {
        fill(&view(&drive, namespace), number).await;
    }
    for _ in 0..2 {
        assert_empty(&view(&drive, 2)).await;
        for (namespace, number) in FILLED {
            assert_filled(&view(&drive, namespace), number).await;
        }
        drive = factory.reopen(drive).await;
    }
}

pub(super) async fn oversized_bucket_id_aliases_no_bucket(factory: &mut impl DriveFactory) {
    let drive = factory.create().await;
    let oversized = BucketId::from_u64(1 << 56 | bucket().as_u64());
    let key = Arc::new(RecordKey::object(oversized, &object_key("k")));
    for namespace in [2, 1, 0] {
        let harness = view(&drive, namespace);
        harness.commit(&object("k"), &RecordBuilder::new(1)).await;
        assert!(
            harness
                .try_commit(&key, &RecordBuilder::new(2))
                .await
                .is_err()
        );
        assert!(
            harness
                .try_records(&key, VersionSelector::All)
                .await
                .is_err()
        );
        assert!(harness.discard(&key, &[], &[]).await.is_err());
        for (start, prefix) in [(vec![1], vec![]), (vec![], vec![1])] {
            let scan = Scan {
                start,
                prefix,
                ..unbounded_scan()
            };
            assert_eq!(harness.scan(scan).await, []);
        }
    }
}
