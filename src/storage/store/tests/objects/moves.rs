//! Moves of positions between drives, driven step by step (commit rule 12).

use std::sync::Arc;
use std::time::Duration;

use drive::{Fault, MemoryDrive};
use layout::{Admission, Context, Layout, LayoutChange, Move, RowRef, Schedule, Step};
use store::{
    Cause, DamageKind, Error, HealDepth, ListItem, Mover, Route, Store, StoreServices, Transfer,
    TransferKind,
};
use tokio::time::{sleep, timeout};
use types::{DriveNumber, Epoch, Geometry, NamespaceId, NodeId, SlotMask};

use crate::fixture::{
    ChunkedBody, Fixture, bucket, content, delete, find, flip_bit, get, grant, headers, key,
    list_keys, list_request, put, put_params, quiesce, record_id, slot_of,
};
use crate::heal_scan::run_scan;
use crate::lost::replace;
use crate::uploads;

const LARGE: usize = (2 << 20) + 5;

/// A deployment whose rows all start on the first drives. Position 0 can move to the last drive.
pub(crate) struct Cluster {
    pub(crate) fixture: Fixture,
    pub(crate) store: Arc<Store>,
    layout: Layout,
    admissions: Vec<Admission>,
    index: u64,
    slots: SlotMask,
    /// The move that the methods carry out.
    next: Move,
}

impl Cluster {
    pub(crate) fn new(data: u8, parity: u8) -> Self {
        let width = data + parity;
        let mut fixture = Fixture::new(width + 1, 0);
        fixture.geometry = Geometry::new(data, parity).unwrap();
        let mut layout = Layout::new(width, parity, vec![NodeId::new(1); width.into()]);
        layout.drives.push(layout.drives[0].clone());
        let admission = Admission {
            epoch: Epoch::ZERO,
            in_quorum: true,
        };
        let cluster = Self {
            admissions: vec![admission; layout.drives.len()],
            store: fixture.store(1),
            fixture,
            layout,
            index: 1,
            slots: SlotMask::default(),
            next: Move {
                position: 0,
                source: DriveNumber::new(0),
                target: DriveNumber::new(width.into()),
            },
        };
        cluster.apply_to(&cluster.store);
        cluster
    }

    /// Interrupts a write of `name` on the source and one other drive, and replaces the source. The
    /// write is void until [`Self::merge_source`] adds its second shard.
    pub(crate) async fn with_void_write(name: &str, services: impl Fn() -> StoreServices) -> Self {
        let mut cluster = Self::new(2, 2);
        let missed = cluster.fixture.drives[2..4].to_vec();
        cluster.store = cluster.fixture.store_with(1, services());
        cluster.apply_to(&cluster.store);
        quiesce().await;
        for drive in &missed {
            drive.inject_fault(Fault::LateCommits);
        }
        let interrupted = timeout(Duration::from_millis(50), put(&cluster.store, name, b"1"));
        interrupted.await.unwrap_err();
        cluster.restart(services());
        cluster.give_up_source(name);
        // This fences the delayed commits. A heal would also discard the void record.
        assert_eq!(cluster.damage(name).await, []);
        for drive in &missed {
            drive.clear_fault(Fault::LateCommits);
        }
        assert_eq!(get(&cluster.store, name).await, Err(Error::NoSuchKey));
        cluster
    }

    /// Lets the replaced source return and add its shards.
    pub(crate) async fn merge_source(&mut self) {
        let mut transfer = self.transfer(TransferKind::Merge);
        self.round(Step::StartMerge(DriveNumber::new(0)), &mut transfer)
            .await;
        self.step(Step::FinishMerge);
    }

    /// Returns the kinds of a key's damaged versions, without healing it.
    pub(crate) async fn damage(&self, name: &str) -> Vec<DamageKind> {
        let (healer, key) = (self.store.healer(), key(name));
        let damaged = healer.damaged_versions(bucket(), &key, HealDepth::Shards);
        let damaged = damaged.await.unwrap();
        damaged.iter().map(|version| version.kind).collect()
    }

    /// Returns the epoch of the last change of the cluster state.
    pub(crate) fn epoch(&self) -> Epoch {
        Epoch::new(0, self.index)
    }

    /// Starts a new process, which is granted all leases.
    pub(crate) fn restart(&mut self, services: StoreServices) {
        self.index += 1;
        self.store = self.fixture.store_with(self.index, services);
        self.apply_to(&self.store);
    }

    /// Replaces a drive by an empty one, and admits that.
    pub(crate) async fn replace_drive(&mut self, number: usize) {
        replace(&self.fixture.drives[number..=number]);
        self.index += 1;
        self.admissions[number] = Admission {
            epoch: Epoch::new(0, self.index),
            in_quorum: false,
        };
        self.apply_to(&self.store);
        let drive = Arc::new(self.fixture.drives[number].clone());
        let fenced = (self.store).fence_admitted_drive(drive, Epoch::new(0, self.index));
        fenced.await.unwrap();
    }

    /// Declares the source lost, and admits the target in the slot of this key.
    pub(crate) fn give_up_source(&mut self, name: &str) {
        self.layout.drives[0].is_lost = true;
        self.plan(&[name]);
        self.step(Step::Replace);
        self.report_stored();
    }

    fn apply_to(&self, store: &Store) {
        store.apply_layout(&self.layout, &self.admissions, || {});
    }

    fn source(&self) -> &MemoryDrive {
        &self.fixture.drives[0]
    }

    fn target(&self) -> &MemoryDrive {
        self.fixture.drives.last().unwrap()
    }

    fn mover(&self) -> Mover {
        self.store.mover()
    }

    pub(crate) fn change(&mut self, change: LayoutChange) -> Epoch {
        self.index += 1;
        let (epoch, admissions) = (Epoch::new(0, self.index), &self.admissions);
        self.layout
            .apply(
                &change,
                &Context {
                    epoch,
                    admissions,
                    grants: &[],
                },
            )
            .unwrap();
        self.apply_to(&self.store);
        epoch
    }

    /// Plans the move in the slots of these keys.
    fn plan(&mut self, names: &[&str]) {
        self.slots = names.iter().map(|name| slot_of(name)).collect();
        let moves = self
            .slots
            .iter()
            .map(|slot| (slot, vec![self.next]))
            .collect();
        self.change(LayoutChange::Schedule(Schedule {
            based_on: self.layout.plan_revision,
            moves,
            ..Schedule::default()
        }));
    }

    fn transfer(&self, kind: TransferKind) -> Transfer {
        let route = Route {
            position: self.next.position,
            target: self.next.target,
            fence: Epoch::default(),
        };
        self.mover().transfer(
            kind,
            self.next.source,
            self.slots.iter().map(|slot| (slot, route)).collect(),
        )
    }

    fn step(&mut self, step: Step) -> Epoch {
        let rows = self.slots.iter().map(|slot| RowRef {
            slot,
            position: self.next.position,
            fence: self.layout.rows[slot.index()].effective_fence(&self.admissions),
        });
        self.change(LayoutChange::Step(step, rows.collect()))
    }

    fn report_stored(&mut self) -> Epoch {
        self.change(LayoutChange::Stored {
            node: NodeId::new(1),
            revision: self.layout.revision,
        })
    }

    async fn round(&mut self, step: Step, transfer: &mut Transfer) {
        let fence = self.step(step);
        transfer.start_round(self.slots, fence).await;
        while transfer.step().await {}
        assert_eq!(transfer.take_error(), None);
    }

    async fn copy(&mut self, names: &[&str]) -> Transfer {
        quiesce().await;
        self.plan(names);
        let mut transfer = self.transfer(TransferKind::Mirror);
        self.round(Step::Copy, &mut transfer).await;
        transfer
    }

    async fn switch(&mut self, mut transfer: Transfer) {
        self.round(Step::Vacate, &mut transfer).await;
        transfer.finish().await;
        self.step(Step::FinishCopy);
        self.report_stored();
    }

    async fn purge(&self) {
        let mut purge = self
            .mover()
            .purge(
                DriveNumber::new(0),
                NamespaceId::ZERO,
                self.slots,
                Epoch::new(0, self.index),
            )
            .unwrap();
        while purge.step().await.unwrap() {}
    }

    async fn collect_tombstones(&mut self) {
        for _ in 0..2 {
            quiesce().await;
            self.index += 1;
            grant(&self.store, self.index);
            run_scan(&self.store, HealDepth::Records).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn transfer_limits_its_keys_in_flight_by_their_size() {
    let names = ["a", "b", "c", "d", "e", "f"];
    for (size, concurrency, expected) in [(9, 32, 6), (9, 4, 4), (LARGE, 4, 1), (LARGE, 16, 4)] {
        let mut cluster = Cluster::new(2, 2);
        for name in names {
            put(&cluster.store, name, &content(size, 1)).await;
        }
        quiesce().await;
        cluster.plan(&names);
        let mut transfer = cluster.transfer(TransferKind::Mirror);
        let fence = cluster.step(Step::Copy);
        transfer.start_round(cluster.slots, fence).await;
        transfer.set_concurrency(concurrency);
        cluster.target().inject_fault(Fault::LateCommits);
        let count = async {
            sleep(Duration::from_millis(10)).await;
            let in_flight = cluster.target().queued_requests();
            cluster.target().clear_fault(Fault::LateCommits);
            in_flight
        };
        let copy = async { while transfer.step().await {} };
        assert_eq!(tokio::join!(count, copy).0, expected, "{size} bytes");
        assert_eq!((transfer.keys(), transfer.take_error()), (6, None));
    }
}

#[tokio::test(start_paused = true)]
async fn move_copies_frames_of_both_formats() {
    let mut cluster = Cluster::new(2, 0);
    let bytes = content(LARGE, 1);
    put(&cluster.store, "old", &bytes).await;
    cluster.restart(crate::width::finalized_services());
    put(&cluster.store, "new", &bytes).await;
    let transfer = cluster.copy(&["new", "old"]).await;
    cluster.switch(transfer).await;
    cluster.purge().await;
    assert_eq!(cluster.source().files(), []);
    for name in ["old", "new"] {
        assert_eq!(get(&cluster.store, name).await.as_ref(), Ok(&bytes));
    }
}

#[tokio::test(start_paused = true)]
async fn changes_during_a_copy_reach_the_target() {
    for (data, parity) in [(1, 0), (2, 0), (2, 2)] {
        let mut cluster = Cluster::new(data, parity);
        let store = Arc::clone(&cluster.store);
        for name in ["collected", "kept", "replaced"] {
            put(&store, name, &content(LARGE, 1)).await;
        }
        put(&store, "stays", b"in another slot").await;
        let upload = uploads::create(&store, "parts").await.unwrap();
        let part = uploads::part(&store, "parts", upload, 1, &content(LARGE, 3)).await;
        let transfer = cluster
            .copy(&["collected", "kept", "new", "parts", "replaced"])
            .await;
        assert_eq!(cluster.target().files().len(), 4);

        put(&store, "replaced", &content(LARGE, 2)).await;
        put(&store, "new", b"small").await;
        uploads::complete(&store, "parts", upload, vec![part])
            .await
            .unwrap();
        delete(&store, "collected").await.unwrap();
        cluster.collect_tombstones().await;
        assert_eq!(headers(cluster.source(), "collected").await, []);
        cluster.switch(transfer).await;
        assert_eq!(cluster.target().files(), cluster.source().files());
        cluster.purge().await;

        assert_eq!(cluster.source().files(), []);
        assert_eq!(headers(cluster.source(), "new").await, []);
        assert_eq!(
            list_keys(&store).await,
            ["kept", "new", "parts", "replaced", "stays"]
        );
        for (name, seed) in [("kept", 1), ("replaced", 2), ("parts", 3)] {
            assert!(
                get(&store, name).await == Ok(content(LARGE, seed)),
                "{name}"
            );
        }
        assert!(run_scan(&store, HealDepth::Shards).await.is_healed());
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_transfer_copies_only_the_differences() {
    let mut cluster = Cluster::new(1, 0);
    for name in ["a", "b"] {
        put(&cluster.store, name, b"old").await;
    }
    drop(cluster.copy(&["a", "b", "c"]).await);
    put(&cluster.store, "c", b"new").await;
    delete(&cluster.store, "a").await.unwrap();
    cluster.collect_tombstones().await;
    let mut transfer = cluster.transfer(TransferKind::Mirror);
    cluster.round(Step::Copy, &mut transfer).await;
    cluster.switch(transfer).await;
    assert_eq!(list_keys(&cluster.store).await, ["b", "c"]);
    assert_eq!(cluster.store.counters().moved_records(), 3);
}

#[tokio::test(start_paused = true)]
async fn requests_wait_for_the_switch_of_the_only_drive() {
    let mut cluster = Cluster::new(1, 0);
    let store = Arc::clone(&cluster.store);
    put(&store, "a", b"old").await;
    let mut transfer = cluster.copy(&["a", "b"]).await;
    cluster.round(Step::Vacate, &mut transfer).await;
    let finish = async {
        sleep(Duration::from_secs(1)).await;
        cluster.step(Step::FinishCopy);
        cluster.report_stored();
    };
    let (read, listed, ..) = tokio::join!(
        get(&store, "a"),
        list_keys(&store),
        put(&store, "b", b"new"),
        finish
    );
    assert_eq!(
        (read.unwrap().as_slice(), listed[0].as_str()),
        (b"old".as_slice(), "a")
    );
    assert_eq!(headers(cluster.source(), "b").await, []);
    assert_eq!(get(&store, "b").await.unwrap(), b"new");
}

#[tokio::test(start_paused = true)]
async fn node_with_an_outdated_row_gets_an_error_instead_of_no_such_key() {
    let mut cluster = Cluster::new(1, 0);
    put(&cluster.store, "a", b"data").await;
    let mut config = cluster.fixture.config();
    config.drives = (0..2)
        .map(|drive| cluster.store.export_drive(DriveNumber::new(drive)))
        .collect();
    let other = config.start(StoreServices::fixture());
    cluster.apply_to(&other);
    let transfer = cluster.copy(&["a"]).await;
    cluster.switch(transfer).await;
    cluster.purge().await;
    assert!(matches!(get(&other, "a").await, Err(Error::Unavailable(_))));
    assert!(other.list(&list_request("", None, 10)).await.is_err());

    let catch_up = async {
        sleep(Duration::from_secs(1)).await;
        cluster.apply_to(&other);
    };
    let (read, listed, ()) = tokio::join!(get(&other, "a"), list_keys(&other), catch_up);
    assert_eq!(
        (read.unwrap(), listed),
        (b"data".to_vec(), vec!["a".to_owned()])
    );
}

#[tokio::test(start_paused = true)]
async fn drives_reject_requests_under_a_restored_layout() {
    let mut cluster = Cluster::new(1, 0);
    put(&cluster.store, "a", b"data").await;
    let restored = cluster.fixture.store(100);
    cluster.apply_to(&restored);
    let transfer = cluster.copy(&["a"]).await;
    cluster.switch(transfer).await;
    cluster.purge().await;
    restored.mover().require_revision(cluster.layout.revision);
    assert!(matches!(
        get(&restored, "a").await,
        Err(Error::Unavailable(_))
    ));
    cluster.apply_to(&restored);
    assert_eq!(get(&restored, "a").await.unwrap(), b"data");
}

#[tokio::test(start_paused = true)]
async fn leftover_of_a_deleted_key_is_not_listed_and_hides_no_prefix() {
    let mut cluster = Cluster::new(1, 0);
    for name in ["dir/a", "dir/b", "gone/a"] {
        put(&cluster.store, name, b"data").await;
    }
    let transfer = cluster.copy(&["dir/a", "gone/a"]).await;
    cluster.switch(transfer).await;
    for name in ["dir/a", "gone/a"] {
        delete(&cluster.store, name).await.unwrap();
    }
    cluster.collect_tombstones().await;
    assert_eq!(headers(cluster.source(), "dir/a").await.len(), 1);
    let page = cluster.store.list(&list_request("", Some("/"), 10)).await;
    assert_eq!(page.unwrap().entries, [ListItem::Prefix("dir/".into())]);
}

#[tokio::test(start_paused = true)]
async fn damaged_frame_is_reconstructed_or_else_copied_as_it_is() {
    for parity in [1, 0] {
        let mut cluster = Cluster::new(2, parity);
        put(&cluster.store, "a", &content(LARGE, 1)).await;
        let id = record_id(&cluster.store, "a").await;
        assert!(flip_bit(cluster.source(), "a", id, 50));
        let transfer = cluster.copy(&["a"]).await;
        cluster.switch(transfer).await;
        if parity == 0 {
            assert_eq!(get(&cluster.store, "a").await.err(), Some(Error::Damaged));
            assert!(flip_bit(cluster.target(), "a", id, 50));
        }
        assert!(
            run_scan(&cluster.store, HealDepth::Shards)
                .await
                .is_healed()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn intact_copy_is_kept_if_the_source_record_is_damaged_later() {
    let mut cluster = Cluster::new(1, 0);
    let mut transfer = cluster.copy(&["a"]).await;
    // A write under the fence of a round is copied by this round and by the next.
    let fence = cluster.step(Step::Copy);
    put(&cluster.store, "a", b"data").await;
    transfer.start_round(cluster.slots, fence).await;
    while transfer.step().await {}
    let (created_seq, seq, _) = record_id(&cluster.store, "a").await;
    let record_key = crate::fixture::record_key("a");
    assert!(
        cluster
            .source()
            .corrupt_log_record(&record_key, created_seq, seq)
    );
    cluster.switch(transfer).await;
    assert_eq!(get(&cluster.store, "a").await.unwrap(), b"data");
}

#[tokio::test(start_paused = true)]
async fn unreadable_index_or_failing_target_drops_the_slot() {
    for fault in [None, Some(Fault::Full), Some(Fault::Offline)] {
        let mut cluster = Cluster::new(1, 1);
        put(&cluster.store, "a", b"data").await;
        let (created_seq, seq, _) = record_id(&cluster.store, "a").await;
        match fault {
            Some(fault) => cluster.target().inject_fault(fault),
            None => assert!(cluster.source().corrupt_index_entry(
                &crate::fixture::record_key("a"),
                created_seq,
                seq
            )),
        }
        cluster.plan(&["a"]);
        let mut transfer = cluster.transfer(TransferKind::Mirror);
        transfer
            .start_round(cluster.slots, cluster.step(Step::Copy))
            .await;
        while transfer.step().await {}
        assert!(
            transfer.routes().is_empty() && transfer.take_error().is_some(),
            "{fault:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn drive_that_changes_its_position_during_an_upload_gets_the_right_shard() {
    let mut cluster = Cluster::new(2, 2);
    let (store, bytes) = (Arc::clone(&cluster.store), content(LARGE, 1));
    let mut body = ChunkedBody::slow(&bytes, Duration::from_secs(1));
    let (key, params) = (key("a"), put_params(LARGE));
    let move_twice = async {
        // By then, the drives have received a part of their shards.
        sleep(Duration::from_secs(20)).await;
        let transfer = cluster.copy(&["a"]).await;
        cluster.switch(transfer).await;
        cluster.purge().await;
        let slots = vec![(slot_of("a"), Epoch::new(0, cluster.index))];
        cluster.change(LayoutChange::Cleaned {
            drive: DriveNumber::new(0),
            slots,
        });
        cluster.next = Move {
            position: 1,
            source: DriveNumber::new(1),
            target: DriveNumber::new(0),
        };
        let transfer = cluster.copy(&["a"]).await;
        cluster.switch(transfer).await;
    };
    let (written, ()) = tokio::join!(store.put(bucket(), &key, &params, &mut body), move_twice);
    written.unwrap();
    let row = &cluster.layout.rows[slot_of("a").index()];
    assert_eq!(row.drives, [4, 0, 2, 3].map(DriveNumber::new));
    quiesce().await;
    for drive in &cluster.fixture.drives[2..4] {
        drive
            .files()
            .into_iter()
            .for_each(|data| assert!(drive.remove_shard(data)));
    }
    assert!(get(&store, "a").await == Ok(bytes));
}

#[tokio::test(start_paused = true)]
async fn returning_source_supplies_a_shard_that_the_rebuild_lacked() {
    let mut cluster = Cluster::new(2, 1);
    for name in ["intact", "needs source"] {
        put(&cluster.store, name, &content(LARGE, 1)).await;
    }
    quiesce().await;
    let (.., data) = record_id(&cluster.store, "needs source").await;
    assert!(cluster.fixture.drives[1].remove_shard(data));
    cluster.layout.drives[0].is_lost = true;
    cluster.plan(&["intact", "needs source"]);
    cluster.step(Step::Replace);
    cluster.report_stored();
    let unreadable_slots = async |cluster: &Cluster| {
        cluster.store.healer().rebuild_all().await;
        let rebuilt = cluster.mover().rebuilt_positions();
        assert_eq!(rebuilt.len(), 2);
        Vec::from_iter(
            rebuilt
                .iter()
                .filter_map(|(at, has_unreadable)| has_unreadable.then_some(at.slot)),
        )
    };
    // A repeated rebuild, as after a restart, must find the loss again.
    for _ in 0..2 {
        assert_eq!(unreadable_slots(&cluster).await, [slot_of("needs source")]);
    }
    cluster.merge_source().await;
    assert!(cluster.mover().rebuilt_positions().is_empty());
    assert!(unreadable_slots(&cluster).await.is_empty());
    assert!(get(&cluster.store, "needs source").await == Ok(content(LARGE, 1)));
}

#[tokio::test(start_paused = true)]
async fn returning_source_does_not_complete_a_write_after_its_key_was_deleted() {
    let mut cluster = Cluster::with_void_write("a", StoreServices::fixture).await;
    delete(&cluster.store, "a").await.unwrap();
    cluster.merge_source().await;
    run_scan(&cluster.store, HealDepth::Records).await;
    assert_eq!(get(&cluster.store, "a").await, Err(Error::NoSuchKey));
}

#[tokio::test(start_paused = true)]
async fn version_is_not_lost_while_a_source_may_return() {
    for len in [100, LARGE] {
        let mut cluster = Cluster::new(2, 1);
        put(&cluster.store, "a", &content(len, 1)).await;
        quiesce().await;
        let id = record_id(&cluster.store, "a").await;
        assert!(flip_bit(&cluster.fixture.drives[1], "a", id, 50));
        cluster.layout.drives[0].is_lost = true;
        cluster.plan(&["a"]);
        cluster.step(Step::Replace);
        cluster.report_stored();
        let observe = async |cluster: &Cluster| {
            let (healer, key) = (cluster.store.healer(), key("a"));
            let damaged = healer.damaged_versions(bucket(), &key, HealDepth::Shards);
            let kind = damaged.await.unwrap()[0].kind;
            (get(&cluster.store, "a").await.unwrap_err(), kind)
        };
        let unavailable = Error::Unavailable(Cause::ReadQuorum);
        assert_eq!(
            observe(&cluster).await,
            (unavailable, DamageKind::Undecidable)
        );
        cluster.change(LayoutChange::Remove {
            drives: [DriveNumber::new(0)].into(),
            are_destroyed: true,
        });
        assert_eq!(observe(&cluster).await, (Error::Damaged, DamageKind::Lost));
    }
}

#[tokio::test(start_paused = true)]
async fn write_quorum_covers_the_loss_of_a_rack() {
    let mut cluster = Cluster::new(6, 3);
    let quorum_of_new_object = async |cluster: &Cluster| {
        cluster.apply_to(&cluster.store);
        put(&cluster.store, "a", &content(LARGE, 1)).await;
        let header = find(&cluster.store, "a").await.unwrap().header;
        (header.geometry.data(), header.write_quorum())
    };
    (0..)
        .zip(&mut cluster.layout.drives)
        .for_each(|(node, entry)| entry.node = NodeId::new(node));
    assert_eq!(quorum_of_new_object(&cluster).await, (6, 7));
    cluster
        .layout
        .drives
        .iter_mut()
        .for_each(|entry| entry.labels.rack = format!("rack {}", entry.node.as_u64() / 3));
    assert_eq!(quorum_of_new_object(&cluster).await, (6, 9));
    cluster.fixture.drives[..3]
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    assert_eq!(quorum_of_new_object(&cluster).await, (3, 6));
}
