//! Three processes on the same drives, each with a third of the slots: to clients they are one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use drive::Fault;
use store::{Depth, Error, Expect, ListRequest, Put, Store, Tags, Versioning, VersionsRequest};
use tokio::time::{Instant, sleep};
use types::{Epoch, Slot, VersionId};

use crate::recount::{sound, walk};
use crate::rig::{
    Pieces, Rig, bucket, calm, content, delete, delete_version, find, flip, get, identity, key,
    list_of, names, put, put_new, put_of, slot_of, try_put, version,
};
use crate::roads::{Fate, Roads};
use crate::uploads::{abort, complete, create, part, parts, try_part, upload};

const NODES: usize = 3;
/// Names in slots of every node.
const NAMES: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

struct Nodes {
    rig: Rig,
    roads: Arc<Roads>,
    stores: Vec<Arc<Store>>,
}

impl Nodes {
    fn new(data: u8, parity: u8) -> Self {
        let (rig, roads) = (Rig::new(data, parity), Roads::new());
        let stores: Vec<_> = (0..NODES).map(|node| rig.join(roads.from(node))).collect();
        roads.open(&stores);
        let nodes = Self { rig, roads, stores };
        for slot in (0..Slot::COUNT).map(Slot::new) {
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

    /// Gives a slot to a node, and everybody hears of it at once.
    fn grant(&self, slot: Slot, holder: usize, epoch: u64) {
        (0..NODES).for_each(|node| self.roads.tell(node, slot, holder, epoch));
    }

    /// The holder of a key, and another node.
    fn holder_and_other(&self, name: &str) -> (&Arc<Store>, &Arc<Store>) {
        let holder = slot_of(name).index() % NODES;
        (&self.stores[holder], &self.stores[(holder + 1) % NODES])
    }
}

/// Each node does something, and the next one sees it.
fn pairs(stores: &[Arc<Store>]) -> impl Iterator<Item = (&Store, &Store)> {
    let next = stores.iter().cycle().skip(1);
    stores.iter().zip(next).map(|(one, next)| (&**one, &**next))
}

#[tokio::test(start_paused = true)]
async fn what_one_node_writes_every_node_reads_lists_and_deletes() {
    let nodes = Nodes::new(2, 2);
    for size in [0, 3, 100 << 10, 300 << 10, (2 << 20) + 5] {
        for (number, (one, next)) in pairs(&nodes.stores).enumerate() {
            for name in NAMES {
                let bytes = content(size, number as u64);
                put(one, name, &bytes).await;
                assert!(get(next, name).await == Ok(bytes), "{name} {size}");
                let new = put_new(next, name, b"new").await;
                assert_eq!(new, Err(Error::PreconditionFailed));
            }
            assert_eq!(names(next).await, NAMES);
            for name in NAMES {
                delete(next, name).await.unwrap();
                assert_eq!(get(one, name).await, Err(Error::NoSuchKey));
            }
            assert!(names(one).await.is_empty());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn versions_and_tags_are_the_same_through_every_node() {
    let nodes = Nodes::new(2, 1);
    let versioned = Put {
        versioning: Versioning::Enabled,
        ..put_of(1)
    };
    for name in NAMES {
        let mut made = Vec::new();
        for (number, (one, next)) in pairs(&nodes.stores).enumerate() {
            let bytes = [u8::try_from(number).unwrap()];
            let written = try_put(one, name, &versioned, &bytes).await.unwrap();
            assert_eq!(
                version(next, name, Some(written.version)).await.unwrap(),
                bytes
            );
            let tags = vec![("tag".to_owned(), number.to_string())];
            let tagged = next
                .set_tags(bucket(), &key(name), None, tags.clone())
                .await;
            assert_eq!(tagged, Ok(written.version));
            assert_eq!(find(one, name).await.unwrap().properties.tags, tags);
            made.push(written.version);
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
                    ..list_of("", None, 10)
                },
                after_version: None,
            };
            let listed = one.list_versions(&request).await.unwrap();
            assert_eq!(listed.entries.len(), made.len());
        }
        let missing = version(&nodes.stores[0], name, Some(VersionId::Null)).await;
        assert_eq!(missing, Err(Error::NoSuchVersion));
    }
}

#[tokio::test(start_paused = true)]
async fn an_upload_goes_on_through_whatever_node() {
    let nodes = Nodes::new(2, 2);
    let [one, two, three] = [0, 1, 2].map(|node| &*nodes.stores[node]);
    for name in NAMES {
        let id = create(one, name).await.unwrap();
        assert!(upload(three, name, id).await.is_ok());
        let named = vec![
            part(two, name, id, 1, &content(300 << 10, 1)).await,
            part(three, name, id, 2, &content(70, 2)).await,
        ];
        assert_eq!(parts(one, name, id).await, Ok(named.clone()));
        let written = complete(three, name, id, named.clone()).await.unwrap();
        let whole = [content(300 << 10, 1), content(70, 2)].concat();
        assert!(get(two, name).await == Ok(whole));
        let (key, now) = (key(name), crate::uploads::now());
        let again = two.completed(bucket(), &key, id, written.etag, now).await;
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
async fn of_conditional_writes_through_different_nodes_exactly_one_wins() {
    let nodes = Nodes::new(2, 2);
    for name in NAMES {
        let mut seen = None;
        for round in 0..3 {
            let expect = match seen.take() {
                None => Expect::NoneMatch(Tags::Any),
                Some(etag) => Expect::Match(Tags::OneOf(vec![etag])),
            };
            let writers: Vec<_> = (1..=9u8)
                .map(|writer| {
                    let store = Arc::clone(&nodes.stores[usize::from(writer) % NODES]);
                    let len = if writer % 2 == 0 { 100 } else { 200 << 10 };
                    // The same bytes again would have the tag that the others expect.
                    let bytes = vec![writer; len + round];
                    let put = Put {
                        expect: expect.clone(),
                        ..put_of(bytes.len())
                    };
                    tokio::spawn(async move { try_put(&store, name, &put, &bytes).await })
                })
                .collect();
            let mut winners = Vec::new();
            for (writer, done) in (1..=9u8).zip(writers) {
                match done.await.unwrap() {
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

/// Rule 9. Fails if what may have been done is done again: it could replace what came in between.
#[tokio::test(start_paused = true)]
async fn an_errand_goes_again_only_if_nothing_was_ordered() {
    let nodes = Nodes::new(2, 2);
    let (holder, other) = nodes.holder_and_other("a");
    let sent = Arc::new(AtomicU64::new(0));
    let counted = |fate: fn(u64) -> Fate| {
        let sent = Arc::clone(&sent);
        sent.store(0, Ordering::SeqCst);
        move || fate(sent.fetch_add(1, Ordering::SeqCst))
    };
    nodes.roads.errands_end(counted(|before| match before {
        0..20 => Fate::Refused,
        _ => Fate::Done,
    }));
    put(other, "a", b"1").await;
    assert_eq!(
        (get(holder, "a").await.unwrap(), sent.load(Ordering::SeqCst)),
        (b"1".into(), 21)
    );
    nodes.roads.errands_end(counted(|_| Fate::Unheard));
    let told = try_put(other, "a", &put_of(1), b"2").await;
    assert!(matches!(told, Err(Error::Unavailable(_))), "{told:?}");
    assert_eq!(
        (get(holder, "a").await.unwrap(), sent.load(Ordering::SeqCst)),
        (b"2".into(), 1)
    );
    nodes.roads.errands_end(counted(|_| Fate::Refused));
    let began = Instant::now();
    let told = delete(other, "a").await;
    assert!(matches!(told, Err(Error::Unavailable(_))), "{told:?}");
    assert!(
        (5..6).contains(&began.elapsed().as_secs()),
        "it does not wait for ever"
    );
    assert_eq!(get(other, "a").await.unwrap(), b"2", "reads need no holder");
}

#[tokio::test(start_paused = true)]
async fn who_lost_a_slot_or_gets_it_meanwhile_finds_the_way_all_the_same() {
    let nodes = Nodes::new(2, 2);
    let slot = slot_of("a");
    let at = slot.index() % NODES;
    let (holder, next) = (&nodes.stores[at], (at + 1) % NODES);
    put(holder, "a", b"1").await;
    // Its drives know of the new holder before it does itself.
    (0..NODES).for_each(|node| nodes.roads.give(node, slot, next, 2));
    nodes.roads.tell(next, slot, next, 2);
    put_new(&nodes.stores[next], "a", b"2").await.unwrap_err();
    assert!(holder.holds(slot));
    assert_eq!(
        put_new(holder, "a", b"3").await,
        Err(Error::PreconditionFailed)
    );
    assert!(!holder.holds(slot), "deposed");
    // The same grant again is none: its orders were issued.
    nodes.roads.tell(at, slot, at, 1);
    assert!(!holder.holds(slot));
    // Back again: the ledger knows it, and the process a second later.
    (0..NODES).for_each(|node| nodes.roads.give(node, slot, at, 3));
    nodes.roads.tell(next, slot, at, 3);
    let task = (Arc::clone(holder), Arc::clone(&nodes.stores[next]));
    let writing = tokio::spawn(async move {
        put(&task.0, "a", b"4").await;
        put(&task.1, "a", b"5").await;
    });
    sleep(Duration::from_secs(1)).await;
    nodes.roads.tell(at, slot, at, 3);
    writing.await.unwrap();
    assert_eq!(get(holder, "a").await.unwrap(), b"5");
    let order = find(holder, "a").await.unwrap().head.order;
    assert_eq!(order.epoch, Epoch::new(0, 3));
}

/// A row that is on too few drives to be committed, and on one that a reader meets.
#[tokio::test(start_paused = true)]
async fn a_reader_in_doubt_asks_the_holder_wherever_it_is() {
    for name in NAMES {
        let nodes = Nodes::new(2, 2);
        let slot = slot_of(name);
        let at = slot.index() % NODES;
        put(&nodes.stores[at], name, b"old").await;
        calm().await;
        let others = &nodes.rig.twins[1..];
        others.iter().for_each(|twin| twin.fail(Fault::LateCommits));
        let store = Arc::clone(&nodes.stores[at]);
        let writing = tokio::spawn(async move { try_put(&store, name, &put_of(3), b"new").await });
        sleep(Duration::from_secs(1)).await;
        // Another one has the slot by now, and the rest of that write never arrives.
        nodes.grant(slot, (at + 1) % NODES, 2);
        for reader in &nodes.stores {
            assert_eq!(get(reader, name).await.unwrap(), b"old");
            assert_eq!(names(reader).await, [name]);
            let request = VersionsRequest {
                keys: list_of("", None, 10),
                after_version: None,
            };
            assert_eq!(
                reader.list_versions(&request).await.unwrap().entries.len(),
                1
            );
        }
        others.iter().for_each(|twin| twin.mend(Fault::LateCommits));
        assert!(writing.await.unwrap().is_err());
        assert_eq!(get(&nodes.stores[at], name).await.unwrap(), b"old");
    }
}

#[tokio::test(start_paused = true)]
async fn what_a_reader_finds_damaged_its_holder_heals() {
    let nodes = Nodes::new(2, 2);
    for name in NAMES {
        let (holder, other) = nodes.holder_and_other(name);
        put(other, name, &content(300 << 10, 1)).await;
        calm().await;
        let it = identity(other, name).await;
        assert!((0..2).all(|place| flip(&nodes.rig.twins[place], name, it, 50)));
        get(other, name).await.unwrap();
        assert_eq!((holder.hints(), other.hints()), (0, 1));
        let before = holder.counters().repaired();
        // Not reached, it is not forgotten.
        nodes.roads.errands_end(|| Fate::Refused);
        assert!(other.heal_next().await.unwrap().is_err());
        nodes.roads.errands_end(|| Fate::Done);
        assert_eq!(other.heal_next().await.unwrap().unwrap().repaired, 2);
        assert_eq!(other.hints(), 0);
        assert_eq!(holder.counters().repaired(), before + 2);
        delete(other, name).await.unwrap();
    }
}

/// Fails if what a holder knew to be lost is whole to the next one, whose recount reads no shard.
#[tokio::test(start_paused = true)]
async fn a_loss_follows_its_slot_to_the_next_holder() {
    let nodes = Nodes::new(2, 2);
    let (holder, other) = nodes.holder_and_other("a");
    put(holder, "a", &content(300 << 10, 1)).await;
    calm().await;
    let it = identity(holder, "a").await;
    assert!((0..3).all(|place| flip(&nodes.rig.twins[place], "a", it, 50)));
    assert_eq!(walk(holder, Depth::Shards).await.lost, 1);
    nodes.grant(slot_of("a"), (slot_of("a").index() + 1) % NODES, 2);
    assert_eq!(walk(other, Depth::Rows).await.lost, 0, "it was not told");
    holder.pass_on_unhealed();
    nodes.roads.errands_end(|| Fate::Refused);
    assert!(holder.heal_next().await.unwrap().is_err());
    nodes.roads.errands_end(|| Fate::Done);
    assert_eq!(holder.heal_next().await.unwrap().unwrap().lost, 1);
    assert_eq!(walk(other, Depth::Rows).await.lost, 1);
    holder.pass_on_unhealed();
    assert_eq!(holder.hints(), 0, "it is told once");
}

/// Fails if a bad shard is forgotten because its drive was away when heal came.
#[tokio::test(start_paused = true)]
async fn a_bad_shard_waits_for_its_drive_to_return() {
    for by_holder in [true, false] {
        let nodes = Nodes::new(2, 2);
        let (holder, other) = nodes.holder_and_other("a");
        let reader = if by_holder { holder } else { other };
        put(holder, "a", &content(300 << 10, 1)).await;
        calm().await;
        let it = identity(holder, "a").await;
        let mut twins = nodes.rig.twins.iter();
        let bad = loop {
            let twin = twins.next().unwrap();
            assert!(flip(twin, "a", it, 50));
            get(reader, "a").await.unwrap();
            if reader.hints() > 0 {
                break twin;
            }
            assert!(flip(twin, "a", it, 50), "and back: it is not read");
        };
        bad.fail(Fault::Offline);
        assert_eq!(reader.heal_next().await.unwrap().unwrap().repaired, 0);
        bad.mend(Fault::Offline);
        walk(reader, Depth::Rows).await;
        reader.pass_on_unhealed();
        while reader.heal_next().await.is_some() {}
        assert_eq!(holder.counters().repaired(), 1, "{by_holder}");
    }
}

/// Fails if a drive may vote before the holders of all slots have looked at it.
#[tokio::test(start_paused = true)]
async fn a_drive_is_rebuilt_by_all_nodes_together() {
    let nodes = Nodes::new(2, 2);
    for name in NAMES {
        put(&nodes.stores[0], name, &content(9_000, 1)).await;
    }
    calm().await;
    nodes.rig.twins[1].wipe();
    nodes.rig.twins[1].fail(Fault::Joining);
    let (mut registers, mut repaired) = (0, 0);
    for store in &nodes.stores {
        assert!(store.sound().await.is_empty());
        let found = walk(store, Depth::Rows).await;
        assert!(found.complete && found.unhealed == 0, "{found:?}");
        registers += found.registers;
        repaired += found.repaired;
        assert!(sound(store).await.is_empty(), "it saw a third");
    }
    assert_eq!((registers, repaired), (8, 8), "each by its holder");
    let places = async |store: &Store| {
        let seats = store.sound().await;
        let places: Vec<usize> = seats.iter().map(|seat| seat.place).collect();
        places
    };
    for store in &nodes.stores {
        assert_eq!(places(store).await, [0, 1, 2, 3]);
    }
    nodes.roads.errands_end(|| Fate::Unheard);
    assert!(places(&nodes.stores[0]).await.is_empty());
    nodes.roads.errands_end(|| Fate::Done);
    nodes.rig.twins[1].wipe();
    assert_eq!(
        places(&nodes.stores[0]).await,
        [0, 2, 3],
        "it lost all that again"
    );
    // Another drive sits there: nothing that was found is true of it.
    nodes
        .stores
        .iter()
        .for_each(|store| store.admit(0, 0, Epoch::new(0, 5)));
    walk(&nodes.stores[0], Depth::Rows).await;
    assert!(places(&nodes.stores[1]).await.is_empty());
}

/// Fails if a lease is given up because a drive heard of an admission before its holder did.
#[tokio::test(start_paused = true)]
async fn a_drive_that_knows_more_of_the_ledger_costs_nobody_the_lease() {
    let nodes = Nodes::new(2, 2);
    let (holder, other) = nodes.holder_and_other("a");
    let admission = Epoch::new(0, 5);
    for twin in &nodes.rig.twins {
        other.shut_out_older(twin, admission).await.unwrap();
    }
    nodes.roads.admit_unheard(admission);
    put(other, "a", b"1").await;
    assert_eq!(
        put_new(holder, "a", b"2").await,
        Err(Error::PreconditionFailed)
    );
    assert!(holder.holds(slot_of("a")));
}

#[tokio::test(start_paused = true)]
async fn a_bucket_is_drained_when_nobody_writes_into_it_through_any_node() {
    let nodes = Nodes::new(2, 2);
    let store = Arc::clone(&nodes.stores[1]);
    let writing = tokio::spawn(async move {
        let _pass = store.enter(bucket());
        let mut body = Pieces::stalling(&[7; 300_000], 100_000);
        let (key, put) = (key("a"), put_of(300_000));
        let put = store.put(bucket(), &key, &put, &mut body);
        tokio::time::timeout(Duration::from_secs(5), put)
            .await
            .is_err()
    });
    sleep(Duration::from_secs(1)).await;
    let began = Instant::now();
    assert_eq!(nodes.stores[0].drain(bucket()).await, Ok(()));
    assert_eq!(began.elapsed().as_secs(), 4);
    assert!(writing.await.unwrap(), "it was cut off");
    nodes.roads.errands_end(|| Fate::Unheard);
    let unsure = nodes.stores[0].drain(bucket()).await;
    assert!(matches!(unsure, Err(Error::Unavailable(_))), "{unsure:?}");
    nodes.roads.errands_end(|| Fate::Done);
    // Nobody has this slot: its last holder may still write.
    nodes.roads.tell(0, Slot::new(0), 1, 2);
    assert!(nodes.stores[0].drain(bucket()).await.is_err());
    nodes.roads.tell(1, Slot::new(0), 1, 2);
    assert_eq!(nodes.stores[0].drain(bucket()).await, Ok(()));
}
