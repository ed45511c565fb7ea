//! Three processes share the same drives and hold a third of the slots each. Clients see one store.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use drive::Fault;
use store::{
    Error, EtagPattern, HealDepth, HealEvent, ListRequest, Preconditions, PutParams, QueueRules,
    Store, StoreServices, Versioning, VersionsRequest,
};
use tokio::time::{Instant, sleep};
use types::{Epoch, Slot, VersionId};

use crate::fixture::{
    ChunkedBody, Fixture, bucket, content, delete, delete_version, find, flip_bit, get,
    get_version, key, list_keys, list_request, put, put_if_absent, put_params, quiesce, record_id,
    slot_of, try_put,
};
use crate::heal_scan::run_scan;
use crate::network::{Network, RequestOutcome};
use crate::uploads::{abort, complete, create, part, parts, try_part, upload};

pub(crate) const NODES: usize = 3;
/// Keys that cover the slots of every node.
pub(crate) const NAMES: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

pub(crate) struct Nodes {
    pub(crate) fixture: Fixture,
    pub(crate) network: Arc<Network>,
    pub(crate) stores: Vec<Arc<Store>>,
}

impl Nodes {
    pub(crate) fn new(data: u8, parity: u8) -> Self {
        Self::with_queue_rules(data, parity, &[])
    }

    pub(crate) fn with_queue_rules(data: u8, parity: u8, rules: &[Arc<dyn QueueRules>]) -> Self {
        Self::with_services(data, parity, |_| StoreServices {
            queue_rules: rules.to_vec(),
            ..StoreServices::fixture()
        })
    }

    pub(crate) fn with_services(
        data: u8,
        parity: u8,
        mut services: impl FnMut(&Arc<Network>) -> StoreServices,
    ) -> Self {
        let fixture = Fixture::new(data, parity);
        let network = Network::new();
        let stores: Vec<_> = (0..NODES)
            .map(|node| {
                fixture.store_without_leases(StoreServices {
                    transport: network.transport(node),
                    ..services(&network)
                })
            })
            .collect();
        network.connect(&stores);
        let nodes = Self {
            fixture,
            network,
            stores,
        };
        for slot in Slot::all() {
            nodes.grant(slot, slot.index() % NODES, 1);
        }
        let held = |node| {
            NAMES
                .iter()
                .any(|name| slot_of(name).index() % NODES == node)
        };
        assert!((0..NODES).all(held));
        nodes
    }

    /// Grants a slot to a node and notifies all nodes immediately.
    pub(crate) fn grant(&self, slot: Slot, leaseholder: usize, epoch: u64) {
        (0..NODES).for_each(|node| self.network.apply_grant(node, slot, leaseholder, epoch));
    }

    /// Returns the leaseholder of a key, and another node.
    pub(crate) fn leaseholder_and_other(&self, name: &str) -> (&Arc<Store>, &Arc<Store>) {
        let leaseholder = slot_of(name).index() % NODES;
        (
            &self.stores[leaseholder],
            &self.stores[(leaseholder + 1) % NODES],
        )
    }
}

/// Pairs each node with the next one, cyclically.
fn pairs(stores: &[Arc<Store>]) -> impl Iterator<Item = (&Store, &Store)> {
    let next = stores.iter().cycle().skip(1);
    stores
        .iter()
        .zip(next)
        .map(|(store, next)| (&**store, &**next))
}

#[tokio::test(start_paused = true)]
async fn object_written_through_one_node_is_visible_through_all() {
    let nodes = Nodes::new(2, 2);
    for size in [0, 3, 100 << 10, 300 << 10, (2 << 20) + 5] {
        for (number, (one, next)) in pairs(&nodes.stores).enumerate() {
            for name in NAMES {
                let bytes = content(size, number as u64);
                put(one, name, &bytes).await;
                assert!(get(next, name).await == Ok(bytes), "{name} {size}");
                let new = put_if_absent(next, name, b"new").await;
                assert_eq!(new, Err(Error::PreconditionFailed));
            }
            assert_eq!(list_keys(next).await, NAMES);
            for name in NAMES {
                delete(next, name).await.unwrap();
                assert_eq!(get(one, name).await, Err(Error::NoSuchKey));
            }
            assert!(list_keys(one).await.is_empty());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn versions_and_tags_are_the_same_through_every_node() {
    let nodes = Nodes::new(2, 1);
    let versioned = PutParams {
        versioning: Versioning::Enabled,
        ..put_params(1)
    };
    for name in NAMES {
        let mut created = Vec::new();
        for (number, (one, next)) in pairs(&nodes.stores).enumerate() {
            let bytes = [u8::try_from(number).unwrap()];
            let written = try_put(one, name, &versioned, &bytes).await.unwrap();
            assert_eq!(
                get_version(next, name, Some(written.version))
                    .await
                    .unwrap(),
                bytes
            );
            let tags = vec![("tag".to_owned(), number.to_string())];
            let tagged = next
                .set_tags(bucket(), &key(name), None, tags.clone(), None)
                .await;
            assert_eq!(tagged, Ok(written.version));
            assert_eq!(find(one, name).await.unwrap().metadata.tags, tags);
            created.push(written.version);
        }
        for (one, next) in pairs(&nodes.stores) {
            let marker = delete_version(one, name, Versioning::Enabled, None)
                .await
                .unwrap();
            let hidden = get(next, name).await;
            assert!(
                matches!(hidden, Err(Error::DeleteMarker { .. })),
                "{hidden:?}"
            );
            let gone = delete_version(next, name, Versioning::Enabled, marker.version).await;
            assert!(gone.unwrap().marker);
            let request = VersionsRequest {
                keys: ListRequest {
                    prefix: name.to_owned(),
                    ..list_request("", None, 10)
                },
                after_version: None,
            };
            let listed = one.list_versions(&request).await.unwrap();
            assert_eq!(listed.entries.len(), created.len());
        }
        let missing = get_version(&nodes.stores[0], name, Some(VersionId::Null)).await;
        assert_eq!(missing, Err(Error::NoSuchVersion));
    }
}

#[tokio::test(start_paused = true)]
async fn multipart_upload_continues_through_any_node() {
    let nodes = Nodes::new(2, 2);
    let [one, two, three] = [0, 1, 2].map(|node| &*nodes.stores[node]);
    for name in NAMES {
        let id = create(one, name).await.unwrap();
        assert!(upload(three, name, id).await.is_ok());
        let selected = vec![
            part(two, name, id, 1, &content(300 << 10, 1)).await,
            part(three, name, id, 2, &content(70, 2)).await,
        ];
        assert_eq!(parts(one, name, id).await, Ok(selected.clone()));
        let written = complete(three, name, id, selected.clone()).await.unwrap();
        let expected = [content(300 << 10, 1), content(70, 2)].concat();
        assert!(get(two, name).await == Ok(expected));
        let key = key(name);
        let now = crate::uploads::now();
        let again = two
            .multipart()
            .find_completed(bucket(), &key, id, written.etag, now)
            .await;
        assert_eq!(again, Ok(written));
        let late = try_part(one, name, id, 3, b"late").await;
        assert_eq!(late, Err(Error::NoSuchUpload));
        let id = create(two, name).await.unwrap();
        part(one, name, id, 1, b"x").await;
        abort(three, name, id).await.unwrap();
        assert_eq!(upload(two, name, id).await.err(), Some(Error::NoSuchUpload));
        assert_eq!(abort(one, name, id).await, Err(Error::NoSuchUpload));
    }
}

#[tokio::test(start_paused = true)]
async fn exactly_one_conditional_write_wins_across_nodes() {
    let nodes = Nodes::new(2, 2);
    for name in NAMES {
        let mut seen = None;
        for round in 0..3 {
            let preconditions = match seen.take() {
                None => Preconditions::IfNoneMatch(EtagPattern::Any),
                Some(etag) => Preconditions::IfMatch(EtagPattern::OneOf(vec![etag])),
            };
            let writers: Vec<_> = (1..=9u8)
                .map(|writer| {
                    let store = Arc::clone(&nodes.stores[usize::from(writer) % NODES]);
                    let len = if writer % 2 == 0 { 100 } else { 200 << 10 };
                    // Vary the length, because identical content would have the ETag that the other
                    // writers expect.
                    let bytes = vec![writer; len + round];
                    let put = PutParams {
                        preconditions: preconditions.clone(),
                        ..put_params(bytes.len())
                    };
                    tokio::spawn(async move { try_put(&store, name, &put, &bytes).await })
                })
                .collect();
            let mut winners = Vec::new();
            for (writer, task) in (1..=9u8).zip(writers) {
                match task.await.unwrap() {
                    Ok(written) => winners.push((writer, written.etag.to_string())),
                    Err(error) => assert_eq!(error, Error::PreconditionFailed),
                }
            }
            let [(winner, etag)] = winners.as_slice() else {
                panic!("{name}: {winners:?}");
            };
            assert_eq!(get(&nodes.stores[0], name).await.unwrap()[0], *winner);
            seen = Some(etag.clone());
        }
    }
}

/// Commit rule 9 (forwarding): repeating a request that may have been executed could overwrite a
/// newer write.
#[tokio::test(start_paused = true)]
async fn forwarded_request_is_retried_only_if_not_executed() {
    let nodes = Nodes::new(2, 2);
    let (leaseholder, other) = nodes.leaseholder_and_other("a");
    let sent = Arc::new(AtomicU64::new(0));
    let counted = |outcome: fn(u64) -> RequestOutcome| {
        let sent = Arc::clone(&sent);
        sent.store(0, Ordering::SeqCst);
        move || outcome(sent.fetch_add(1, Ordering::SeqCst))
    };
    nodes.network.set_outcomes(counted(|before| match before {
        0..20 => RequestOutcome::Rejected,
        _ => RequestOutcome::Delivered,
    }));
    put(other, "a", b"1").await;
    assert_eq!(
        (
            get(leaseholder, "a").await.unwrap(),
            sent.load(Ordering::SeqCst)
        ),
        (b"1".into(), 21)
    );
    nodes
        .network
        .set_outcomes(counted(|_| RequestOutcome::ResponseLost));
    let result = try_put(other, "a", &put_params(1), b"2").await;
    assert!(matches!(result, Err(Error::Unavailable(_))), "{result:?}");
    assert_eq!(
        (
            get(leaseholder, "a").await.unwrap(),
            sent.load(Ordering::SeqCst)
        ),
        (b"2".into(), 1)
    );
    nodes
        .network
        .set_outcomes(counted(|_| RequestOutcome::Rejected));
    let started = Instant::now();
    let result = delete(other, "a").await;
    assert!(matches!(result, Err(Error::Unavailable(_))), "{result:?}");
    assert!(
        (5..6).contains(&started.elapsed().as_secs()),
        "retries must time out"
    );
    assert_eq!(
        get(other, "a").await.unwrap(),
        b"2",
        "reads need no leaseholder"
    );
}

#[tokio::test(start_paused = true)]
async fn requests_are_rerouted_when_lease_is_lost_or_gained() {
    let nodes = Nodes::new(2, 2);
    let slot = slot_of("a");
    let owner = slot.index() % NODES;
    let leaseholder = &nodes.stores[owner];
    let next = (owner + 1) % NODES;
    put(leaseholder, "a", b"1").await;
    // The drives learn of the new leaseholder before the old one does.
    (0..NODES).for_each(|node| nodes.network.set_route(node, slot, next, 2));
    nodes.network.apply_grant(next, slot, next, 2);
    put_if_absent(&nodes.stores[next], "a", b"2")
        .await
        .unwrap_err();
    assert!(leaseholder.holds_lease(slot));
    assert_eq!(
        put_if_absent(leaseholder, "a", b"3").await,
        Err(Error::PreconditionFailed)
    );
    assert!(!leaseholder.holds_lease(slot), "the lease must be lost");
    // Replaying the same grant has no effect, because its sequence numbers are used.
    nodes.network.apply_grant(owner, slot, owner, 1);
    assert!(!leaseholder.holds_lease(slot));
    // The lease returns: first in the cluster state, and a second later in the store.
    (0..NODES).for_each(|node| nodes.network.set_route(node, slot, owner, 3));
    nodes.network.apply_grant(next, slot, owner, 3);
    let task = (Arc::clone(leaseholder), Arc::clone(&nodes.stores[next]));
    let writing = tokio::spawn(async move {
        put(&task.0, "a", b"4").await;
        put(&task.1, "a", b"5").await;
    });
    sleep(Duration::from_secs(1)).await;
    nodes.network.apply_grant(owner, slot, owner, 3);
    writing.await.unwrap();
    assert_eq!(get(leaseholder, "a").await.unwrap(), b"5");
    let seq = find(leaseholder, "a").await.unwrap().header.seq;
    assert_eq!(seq.epoch, Epoch::new(0, 3));
}

/// The newest record is on too few drives to be committed, but readers see it.
#[tokio::test(start_paused = true)]
async fn inconclusive_read_is_forwarded_to_leaseholder() {
    for name in NAMES {
        let nodes = Nodes::new(2, 2);
        let slot = slot_of(name);
        let owner = slot.index() % NODES;
        put(&nodes.stores[owner], name, b"old").await;
        quiesce().await;
        // Listings avoid drives that were slow, and so see the interrupted write on drive 0.
        let slow = &nodes.fixture.drives[2..];
        slow.iter()
            .for_each(|drive| drive.inject_fault(Fault::Stall));
        for reader in &nodes.stores {
            list_keys(reader).await;
        }
        slow.iter()
            .for_each(|drive| drive.clear_fault(Fault::Stall));
        let others = &nodes.fixture.drives[1..];
        others
            .iter()
            .for_each(|drive| drive.inject_fault(Fault::LateCommits));
        let store = Arc::clone(&nodes.stores[owner]);
        let writing =
            tokio::spawn(async move { try_put(&store, name, &put_params(3), b"new").await });
        sleep(Duration::from_secs(1)).await;
        // The lease moves, so the rest of that write is never stored.
        nodes.grant(slot, (owner + 1) % NODES, 2);
        for reader in &nodes.stores {
            assert_eq!(get(reader, name).await.unwrap(), b"old");
            assert_eq!(list_keys(reader).await, [name]);
            let request = VersionsRequest {
                keys: list_request("", None, 10),
                after_version: None,
            };
            assert_eq!(
                reader.list_versions(&request).await.unwrap().entries.len(),
                1
            );
        }
        others
            .iter()
            .for_each(|drive| drive.clear_fault(Fault::LateCommits));
        assert!(writing.await.unwrap().is_err());
        assert_eq!(get(&nodes.stores[owner], name).await.unwrap(), b"old");
    }
}

#[tokio::test(start_paused = true)]
async fn leaseholder_heals_corruption_found_by_other_node() {
    let nodes = Nodes::new(2, 2);
    for name in NAMES {
        let (leaseholder, other) = nodes.leaseholder_and_other(name);
        put(other, name, &content(300 << 10, 1)).await;
        quiesce().await;
        let id = record_id(other, name).await;
        assert!((0..2).all(|drive_index| flip_bit(
            &nodes.fixture.drives[drive_index],
            name,
            id,
            50
        )));
        get(other, name).await.unwrap();
        assert_eq!(
            (leaseholder.healer().queue_len(), other.healer().queue_len()),
            (0, 1)
        );
        let before = leaseholder.counters().repaired_copies();
        // The key stays queued if the leaseholder is unreachable.
        nodes.network.set_outcomes(|| RequestOutcome::Rejected);
        assert!(other.healer().heal_next().await.unwrap().is_err());
        nodes.network.set_outcomes(|| RequestOutcome::Delivered);
        assert_eq!(
            other.healer().heal_next().await.unwrap().unwrap().repaired,
            2
        );
        assert_eq!(other.healer().queue_len(), 0);
        assert_eq!(leaseholder.counters().repaired_copies(), before + 2);
        delete(other, name).await.unwrap();
    }
}

/// The next leaseholder's heal scan reads no shards, and would consider the key healthy.
#[tokio::test(start_paused = true)]
async fn lost_version_is_reported_to_next_leaseholder() {
    let nodes = Nodes::new(2, 2);
    let (leaseholder, other) = nodes.leaseholder_and_other("a");
    put(leaseholder, "a", &content(300 << 10, 1)).await;
    quiesce().await;
    let id = record_id(leaseholder, "a").await;
    assert!((0..3).all(|drive_index| flip_bit(&nodes.fixture.drives[drive_index], "a", id, 50)));
    assert_eq!(run_scan(leaseholder, HealDepth::Shards).await.lost, 1);
    nodes.grant(slot_of("a"), (slot_of("a").index() + 1) % NODES, 2);
    assert_eq!(
        run_scan(other, HealDepth::Records).await.lost,
        0,
        "not reported yet"
    );
    leaseholder.healer().queue_remote_unhealed();
    nodes.network.set_outcomes(|| RequestOutcome::Rejected);
    assert!(leaseholder.healer().heal_next().await.unwrap().is_err());
    nodes.network.set_outcomes(|| RequestOutcome::Delivered);
    assert_eq!(
        leaseholder
            .healer()
            .heal_next()
            .await
            .unwrap()
            .unwrap()
            .lost,
        1
    );
    assert_eq!(run_scan(other, HealDepth::Records).await.lost, 1);
    leaseholder.healer().queue_remote_unhealed();
    assert_eq!(leaseholder.healer().queue_len(), 0, "reported only once");

    // The sender has dropped the key, so it must survive a crash of the receiver.
    let restarted = nodes.fixture.store(3);
    restarted.healer().load_unhealed().await;
    assert_eq!(run_scan(&restarted, HealDepth::Records).await.lost, 1);
}

/// The result is local, although the node no longer holds the lease when it evaluates it.
#[tokio::test(start_paused = true)]
async fn lost_version_is_reported_if_the_lease_moves_as_its_heal_ends() {
    let slot = slot_of("a");
    let nodes = Nodes::with_services(2, 2, |network| {
        let network = Arc::clone(network);
        let move_lease = move |_: &HealEvent<'_>| {
            (0..NODES)
                .for_each(|node| network.apply_grant(node, slot, (slot.index() + 1) % NODES, 2));
        };
        StoreServices {
            heal_observer: Box::new(move_lease),
            ..StoreServices::fixture()
        }
    });
    let (leaseholder, other) = nodes.leaseholder_and_other("a");
    put(leaseholder, "a", &content(300 << 10, 1)).await;
    quiesce().await;
    let id = record_id(leaseholder, "a").await;
    assert!((0..3).all(|drive_index| flip_bit(&nodes.fixture.drives[drive_index], "a", id, 50)));
    assert!(get(leaseholder, "a").await.is_err());
    while let Some(report) = leaseholder.healer().heal_next().await {
        assert_eq!(report.unwrap().lost, 1);
    }
    assert_eq!(run_scan(other, HealDepth::Records).await.lost, 1);
}

/// The drive is offline during the first heal attempt.
#[tokio::test(start_paused = true)]
async fn bad_shard_is_healed_after_its_drive_returns() {
    for via_leaseholder in [true, false] {
        let nodes = Nodes::new(2, 2);
        let (leaseholder, other) = nodes.leaseholder_and_other("a");
        let reader = if via_leaseholder { leaseholder } else { other };
        put(leaseholder, "a", &content(300 << 10, 1)).await;
        quiesce().await;
        let id = record_id(leaseholder, "a").await;
        let mut drives = nodes.fixture.drives.iter();
        let bad = loop {
            let drive = drives.next().unwrap();
            assert!(flip_bit(drive, "a", id, 50));
            get(reader, "a").await.unwrap();
            if reader.healer().queue_len() > 0 {
                break drive;
            }
            assert!(flip_bit(drive, "a", id, 50), "restore the unread shard");
        };
        bad.inject_fault(Fault::Offline);
        assert_eq!(
            reader.healer().heal_next().await.unwrap().unwrap().repaired,
            0
        );
        bad.clear_fault(Fault::Offline);
        run_scan(reader, HealDepth::Records).await;
        reader.healer().queue_remote_unhealed();
        while reader.healer().heal_next().await.is_some() {}
        assert_eq!(
            leaseholder.counters().repaired_copies(),
            1,
            "{via_leaseholder}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn heal_scans_of_all_nodes_heal_each_key_once() {
    let nodes = Nodes::new(2, 2);
    for name in NAMES {
        put(&nodes.stores[0], name, &content(9_000, 1)).await;
    }
    quiesce().await;
    nodes.fixture.drives[1].wipe();
    let mut keys = 0;
    let mut repaired = 0;
    for store in &nodes.stores {
        let stats = run_scan(store, HealDepth::Records).await;
        assert!(stats.complete && stats.unhealed == 0, "{stats:?}");
        keys += stats.keys;
        repaired += stats.repaired;
    }
    assert_eq!((keys, repaired), (8, 8));
}

#[tokio::test(start_paused = true)]
async fn lease_survives_when_drive_learns_of_admission_first() {
    let nodes = Nodes::new(2, 2);
    let (leaseholder, other) = nodes.leaseholder_and_other("a");
    let admission = Epoch::new(0, 5);
    for drive in &nodes.fixture.drives {
        other
            .fence_admitted_drive(Arc::new(drive.clone()), admission)
            .await
            .unwrap();
    }
    nodes.network.set_pending_admission(admission);
    put(other, "a", b"1").await;
    assert_eq!(
        put_if_absent(leaseholder, "a", b"2").await,
        Err(Error::PreconditionFailed)
    );
    assert!(leaseholder.holds_lease(slot_of("a")));
}

#[tokio::test(start_paused = true)]
async fn drain_waits_for_writes_on_all_nodes() {
    let nodes = Nodes::new(2, 2);
    let store = Arc::clone(&nodes.stores[1]);
    let writing = tokio::spawn(async move {
        let _guard = store.start_bucket_write(bucket());
        let mut body = ChunkedBody::stalling(&[7; 300_000], 100_000);
        let key = key("a");
        let put = put_params(300_000);
        let put = store.put(bucket(), &key, &put, &mut body);
        tokio::time::timeout(Duration::from_secs(5), put)
            .await
            .is_err()
    });
    sleep(Duration::from_secs(1)).await;
    let started = Instant::now();
    assert_eq!(nodes.stores[0].drain(bucket()).await, Ok(()));
    assert_eq!(started.elapsed().as_secs(), 4);
    assert!(writing.await.unwrap(), "the write must time out");
    nodes.network.set_outcomes(|| RequestOutcome::ResponseLost);
    let unconfirmed = nodes.stores[0].drain(bucket()).await;
    assert!(
        matches!(unconfirmed, Err(Error::Unavailable(_))),
        "{unconfirmed:?}"
    );
    nodes.network.set_outcomes(|| RequestOutcome::Delivered);
    // No node holds this slot, so its previous leaseholder may still commit.
    nodes.network.apply_grant(0, Slot::new(0), 1, 2);
    assert!(nodes.stores[0].drain(bucket()).await.is_err());
    nodes.network.apply_grant(1, Slot::new(0), 1, 2);
    assert_eq!(nodes.stores[0].drain(bucket()).await, Ok(()));
}
