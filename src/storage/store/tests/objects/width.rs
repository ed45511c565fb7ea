//! Two namespaces on overlapping drives, and nodes that disagree on the stage of a change of width.

use std::sync::Arc;
use std::time::Duration;

use drive::{Fault, FormatLevel, MemoryDrive};
use layout::{
    Context, Layout, LayoutChange, Previous, Progress, RelocationStats, Row, WidthChange,
};
use store::{
    Error, EtagPattern, HealDepth, Preconditions, Store, StoreServices, Versioning, VersionsRequest,
};
use types::{ByteRange, DriveNumber, Epoch, NamespaceId, NodeId, Slot, SlotMask};

use crate::fixture::{
    Config, Fixture, bucket, content, drive_identity, find, get, grant, key, list_keys,
    list_request, put, put_params, quiesce, read_range, try_put, with_transport,
};
use crate::format_level::ClusterAt;
use crate::heal_scan::run_scan;
use crate::lease_change::HookedDrive;
use crate::network::Network;
use crate::relocation::relocate_all;
use crate::uploads::{abort, complete_params, create, part, parts};

/// Returns the services of a cluster whose nodes all run this release.
pub(crate) fn finalized_services() -> StoreServices {
    StoreServices {
        bucket_state: Arc::new(ClusterAt(FormatLevel::V10)),
        ..StoreServices::fixture()
    }
}

/// The stage of a change of width.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Stage {
    /// Only the old rows exist.
    Old,
    /// Keys move to the new rows.
    Relocating,
    /// Keys move to the old rows.
    Reversed,
    /// Only the new rows exist.
    New,
}

/// The row that all slots have in one namespace.
pub(crate) struct NamespaceRow {
    pub(crate) namespace: NamespaceId,
    pub(crate) drives: Vec<MemoryDrive>,
    numbers: Vec<DriveNumber>,
    parity: u8,
}

/// An old and a new row. The new one has at least one drive of its own, and then the last old ones.
pub(crate) struct TwoWidths {
    pub(crate) all: Fixture,
    pub(crate) old: NamespaceRow,
    pub(crate) new: NamespaceRow,
}

impl TwoWidths {
    /// Returns 2+2 on the drives 0 to 3, and 2+1 on the drives 4, 2 and 3.
    pub(crate) fn new() -> Self {
        Self::from_old(&Fixture::new(2, 2), 2, 1)
    }

    pub(crate) fn from_old(old: &Fixture, data: u8, parity: u8) -> Self {
        let old_width = u8::try_from(old.drives.len()).unwrap();
        let shared = old_width.min(data + parity - 1);
        let added = old_width..old_width + data + parity - shared;
        let mut drives = old.drives.clone();
        drives.extend(
            added
                .clone()
                .map(|number| MemoryDrive::new(drive_identity(number, number), number.into())),
        );
        let row = |namespace, parity, numbers: Vec<u8>| NamespaceRow {
            namespace,
            drives: numbers
                .iter()
                .map(|number| drives[usize::from(*number)].clone())
                .collect(),
            numbers: numbers
                .into_iter()
                .map(|number| DriveNumber::new(number.into()))
                .collect(),
            parity,
        };
        Self {
            old: row(
                NamespaceId::ZERO,
                old.geometry.parity().try_into().unwrap(),
                (0..old_width).collect(),
            ),
            new: row(
                NamespaceId::new(1),
                parity,
                added.chain(old_width - shared..old_width).collect(),
            ),
            all: Fixture {
                drives,
                geometry: old.geometry,
                nodes: Vec::new(),
            },
        }
    }

    fn layout_of(&self, row: &NamespaceRow) -> Layout {
        let stored = Row {
            drives: row.numbers.clone(),
            ..Row::default()
        };
        Layout {
            namespace: row.namespace,
            partitions: 1,
            rows: vec![stored; Slot::COUNT.into()],
            ..Layout::new(
                row.drives.len().try_into().unwrap(),
                row.parity,
                vec![NodeId::new(0); self.all.drives.len()],
            )
        }
    }

    pub(crate) fn layout(&self, stage: Stage) -> Layout {
        let (target, source) = match stage {
            Stage::Old => (&self.old, None),
            Stage::Relocating => (&self.new, Some(&self.old)),
            Stage::Reversed => (&self.old, Some(&self.new)),
            Stage::New => (&self.new, None),
        };
        let previous = source
            .map(|row| self.layout_of(row))
            .map(|source| Previous {
                namespace: source.namespace,
                width: source.width,
                parity: source.parity,
                partitions: source.partitions,
                rows: source.rows,
                is_started: true,
                remaining: Slot::all().collect(),
                ..Previous::default()
            });
        Layout {
            previous,
            ..self.layout_of(target)
        }
    }

    pub(crate) fn config(&self, stage: Stage) -> Config {
        Config {
            layout: self.layout(stage),
            ..self.all.config()
        }
    }

    /// Starts a store that holds every slot at `epoch`.
    pub(crate) fn store(&self, epoch: u64, stage: Stage) -> Store {
        let store = self.config(stage).start(finalized_services());
        grant(&store, epoch);
        store
    }

    pub(crate) fn apply(&self, store: &Store, stage: Stage) {
        store.apply_layout(&self.layout(stage), &[], || {});
    }

    /// Deletes the old namespace from the drives.
    pub(crate) async fn purge_old(&self, store: &Store, epoch: u64) {
        for drive in &self.old.numbers {
            let mut purge = store
                .mover()
                .purge(
                    *drive,
                    NamespaceId::ZERO,
                    SlotMask::all(),
                    Epoch::new(0, epoch),
                )
                .unwrap();
            while purge.step().await.unwrap() {}
        }
    }

    /// Starts two nodes. The first holds all slots.
    fn start_nodes(&self, stages: [Stage; 2]) -> [Arc<Store>; 2] {
        let network = Network::new();
        let stores = [0, 1].map(|node| {
            Arc::new(
                self.config(stages[node])
                    .start(with_transport(network.transport(node))),
            )
        });
        network.connect(&stores);
        for slot in SlotMask::all().iter() {
            (0..2).for_each(|node| network.apply_grant(node, slot, 0, 1));
        }
        stores
    }
}

/// Applies the Raft entry with this index, which also grants all slots to `store`.
fn commit_change(store: &Store, layout: &mut Layout, index: u64, change: &LayoutChange) {
    let context = Context {
        epoch: Epoch::new(0, index),
        admissions: &[layout::Admission {
            epoch: Epoch::ZERO,
            in_quorum: true,
        }; 16],
        grants: &vec![Epoch::new(0, index - 1); Slot::COUNT.into()],
    };
    layout.apply(change, &context).unwrap();
    store.apply_layout(layout, &[], || grant(store, index));
}

async fn assert_unavailable(stale: &Store) {
    let request = VersionsRequest {
        keys: list_request("", None, 10),
        after_version: None,
    };
    for error in [
        get(stale, "moved").await.err(),
        get(stale, "fresh").await.err(),
        stale.list(&request.keys).await.err(),
        stale.list_versions(&request).await.err(),
        try_put(stale, "moved", &put_params(1), b"x").await.err(),
    ] {
        assert!(matches!(error, Some(Error::Unavailable(_))), "{error:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_knows_only_the_old_rows_never_reports_a_key_as_absent() {
    for (data, parity) in [(1, 0), (2, 2)] {
        let widths = TwoWidths::from_old(&Fixture::new(data, parity), 2, 1);
        let store = widths.store(1, Stage::Old);
        let mut config = widths.config(Stage::Old);
        config.drives = DriveNumber::all()
            .take(config.drives.len())
            .map(|drive| store.export_drive(drive))
            .collect();
        let mut layout = config.layout.clone();
        let stale = config.start(StoreServices::fixture());
        grant(&stale, 1);
        put(&stale, "moved", b"1").await;
        quiesce().await;

        let change = WidthChange {
            based_on: Epoch::ZERO,
            drives: [].into(),
            parity: 1,
            rows: vec![widths.new.numbers.clone(); Slot::COUNT.into()],
            progress: Progress::default(),
        };
        commit_change(&store, &mut layout, 2, &LayoutChange::ChangeWidth(change));
        commit_change(
            &store,
            &mut layout,
            3,
            &LayoutChange::Stored {
                node: NodeId::new(0),
                revision: Epoch::from_u64(2),
            },
        );
        put(&store, "fresh", b"2").await;
        let upload = create(&store, "upload").await.unwrap();
        relocate_all(&store, "moved").await;
        assert_unavailable(&stale).await;
        assert!(matches!(
            parts(&stale, "upload", upload).await,
            Err(Error::Unavailable(_))
        ));

        let report = LayoutChange::Relocated {
            finished: Slot::all().map(|slot| (slot, Epoch::new(0, 3))).collect(),
            moved: RelocationStats::default(),
        };
        commit_change(&store, &mut layout, 4, &report);
        commit_change(
            &store,
            &mut layout,
            5,
            &LayoutChange::Retire(NamespaceId::ZERO),
        );
        widths.purge_old(&store, 5).await;
        assert_unavailable(&stale).await;

        quiesce().await;
        stale.apply_layout(&layout, &[], || {});
        assert_eq!(list_keys(&stale).await, ["fresh", "moved"]);
        assert_eq!(get(&stale, "moved").await.unwrap(), b"1");
    }
}

/// Shard files that were staged in the wrong namespace cannot be committed.
#[tokio::test(start_paused = true)]
async fn leaseholder_accepts_only_inline_writes_staged_for_the_wrong_namespace() {
    let widths = TwoWidths::new();
    let [leaseholder, stale] = widths.start_nodes([Stage::Relocating, Stage::Old]);
    let large = content(300 << 10, 1);
    let result = try_put(&stale, "k", &put_params(large.len()), &large).await;
    assert!(matches!(result, Err(Error::Unavailable(_))), "{result:?}");
    assert_eq!(get(&leaseholder, "k").await, Err(Error::NoSuchKey));
    assert_eq!(widths.old.drives[0].staged_files(), []);
    put(&stale, "k", b"small").await;
    assert_eq!(get(&leaseholder, "k").await.unwrap(), b"small");
    widths.apply(&stale, Stage::Relocating);
    put(&stale, "k", &large).await;
    assert!(get(&leaseholder, "k").await == Ok(large));
}

/// Messages must identify a namespace by its number and not by a local index.
#[tokio::test(start_paused = true)]
async fn nodes_with_and_without_the_old_rows_agree_on_the_namespace() {
    for stages in [
        [Stage::Relocating, Stage::New],
        [Stage::New, Stage::Relocating],
    ] {
        let [leaseholder, other] = TwoWidths::new().start_nodes(stages);
        for size in [0, 4 << 10, 300 << 10] {
            put(&other, "k", &content(size, 1)).await;
            assert!(get(&leaseholder, "k").await == Ok(content(size, 1)));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn offline_drives_without_positions_block_nothing() {
    let widths = TwoWidths::new();
    let store = widths.store(1, Stage::New);
    widths.old.drives[..2]
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    put(&store, "k", b"v").await;
    quiesce().await;
    assert!(run_scan(&store, HealDepth::Records).await.is_healed());
    assert!(!store.healer().is_degraded());
    store.drain(bucket()).await.unwrap();
    widths.apply(&store, Stage::Reversed);
    grant(&store, 2);
    assert!(store.healer().is_degraded(), "now they are needed");
    assert!(!run_scan(&store, HealDepth::Records).await.complete);
}

#[tokio::test(start_paused = true)]
async fn download_continues_after_its_key_has_relocated() {
    let widths = TwoWidths::new();
    let (store, bytes) = (widths.store(1, Stage::Old), content(3 << 20, 1));
    put(&store, "k", &bytes).await;
    let found = find(&store, "k").await.unwrap();
    widths.apply(&store, Stage::Relocating);
    grant(&store, 2);
    relocate_all(&store, "download").await;
    widths.apply(&store, Stage::New);
    widths.purge_old(&store, 3).await;
    let range = ByteRange::full(found.header.size);
    assert!(read_range(found, range).await == Ok(bytes));
}

#[tokio::test(start_paused = true)]
async fn half_completed_upload_can_be_aborted_without_a_drive_that_was_given_up() {
    let widths = TwoWidths::new();
    // A slow drive must only delay the abort.
    let mut config = widths.config(Stage::Old);
    let delay = Duration::from_millis(600);
    let slow = HookedDrive::with_read_delay(&widths.old.drives[1], delay);
    config.drives[1] = Arc::new(slow);
    let store = config.start(StoreServices::fixture());
    grant(&store, 1);
    put(&store, "k", b"v").await;
    let upload = create(&store, "k").await.unwrap();
    let parts = vec![part(&store, "k", upload, 1, b"part").await];
    let params = complete_params(
        parts,
        Versioning::Off,
        Preconditions::IfNoneMatch(EtagPattern::Any),
    );
    let completed = store
        .multipart()
        .complete(bucket(), &key("k"), upload, &params)
        .await;
    assert_eq!(completed.err(), Some(Error::PreconditionFailed));

    widths.old.drives[0].inject_fault(Fault::Offline);
    let mut layout = widths.layout(Stage::Relocating);
    layout
        .previous
        .as_mut()
        .unwrap()
        .given_up
        .insert(DriveNumber::new(0));
    store.apply_layout(&layout, &[], || grant(&store, 2));
    abort(&store, "k", upload).await.unwrap();
    relocate_all(&store, "given up").await;
    assert_eq!(get(&store, "k").await.unwrap(), b"v");
}
