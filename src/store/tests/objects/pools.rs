//! Several pools, each with its own geometry and number of sets: to clients they are one store.

use std::sync::Arc;

use drive::Fault;
use store::{
    Depth, Error, Home, ListRequest, ListedUpload, Nobody, Store, UploadsRequest, Versioning,
    VersionsRequest,
};
use types::{Slot, VersionId};

use crate::recount::walk;
use crate::rig::{
    Rig, bucket, calm, content, delete, delete_version, deployment, flip, get, grant, heads,
    identity, list_of, names, put, put_new, put_of, slot_of, try_put, version,
};
use crate::roads::Roads;
use crate::uploads::{complete, create, part, parts, try_part};

/// A pool of one set of four drives, and one of two sets of three.
struct Pools([Rig; 3]);

/// Two slots in the first pool, three in the second, and so on.
fn homes() -> Vec<Home> {
    let home = |pool| Home { pool, from: None };
    placement::homes(&[4, 6]).into_iter().map(home).collect()
}

const SIZES: [usize; 4] = [0, 4 << 10, 200 << 10, (1 << 20) + 5];

impl Pools {
    fn new() -> Self {
        Self([Rig::new(2, 2), Rig::new(2, 1), Rig::new(2, 1)])
    }

    /// A new process that holds nothing yet.
    fn join(&self, holders: Arc<dyn store::Holders>) -> Arc<Store> {
        let [one, two, three] = &self.0;
        let sets = vec![one.set(0), two.set(1), three.set(1)];
        let store = Store::new(deployment(), sets, holders);
        store.set_homes(&homes());
        Arc::new(store)
    }

    fn store(&self, epoch: u64) -> Arc<Store> {
        let store = self.join(Arc::new(Nobody));
        grant(&store, epoch);
        store
    }

    /// The set that holds a key, and that no other does.
    async fn set_of(&self, name: &str) -> usize {
        let mut found = Vec::new();
        for (number, set) in self.0.iter().enumerate() {
            if !heads(&set.twins[0], name).await.is_empty() {
                found.push(number);
            }
        }
        assert_eq!(found.len(), 1, "{name}: {found:?}");
        found[0]
    }
}

fn some_names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("k/{number:03}")).collect()
}

#[tokio::test(start_paused = true)]
async fn keys_live_where_their_slot_is_at_home() {
    let pools = Pools::new();
    let store = pools.store(1);
    let (homes, all) = (homes(), some_names(100));
    let mut in_sets = [0; 3];
    for (name, size) in all.iter().zip(SIZES.into_iter().cycle()) {
        put(&store, name, &content(size, 1)).await;
        let set = pools.set_of(name).await;
        in_sets[set] += 1;
        assert_eq!(homes[slot_of(name).index()].pool == 0, set == 0, "{name}");
    }
    assert!(in_sets.iter().all(|count| *count > 10), "{in_sets:?}");
    for (name, size) in all.iter().zip(SIZES.into_iter().cycle()) {
        assert!(get(&store, name).await == Ok(content(size, 1)), "{name}");
        let again = put_new(&store, name, b"new").await;
        assert_eq!(again, Err(Error::PreconditionFailed));
    }
    assert_eq!(names(&store).await, all);
    let request = ListRequest {
        after: Some("k/041".into()),
        ..list_of("k/", None, 7)
    };
    let page = store.list(&request).await.unwrap();
    let listed: Vec<&str> = page.entries.iter().map(|entry| entry.name()).collect();
    assert_eq!(
        (listed, page.truncated),
        (all[42..49].iter().map(String::as_str).collect(), true)
    );
    let prefixes = store.list(&list_of("", Some("/"), 10)).await.unwrap();
    assert_eq!(
        prefixes.entries.len(),
        1,
        "one prefix, whichever pool has it"
    );
    for name in &all {
        delete(&store, name).await.unwrap();
        assert_eq!(get(&store, name).await, Err(Error::NoSuchKey));
    }
    assert!(names(&store).await.is_empty());
}

/// Fails if it lists what it has: a bucket would seem empty.
#[tokio::test(start_paused = true)]
async fn a_process_that_lacks_a_pool_in_use_lists_nothing() {
    let pools = Pools::new();
    let store = Store::new(deployment(), vec![pools.0[0].set(0)], Arc::new(Nobody));
    grant(&store, 1);
    let request = list_of("", None, 7);
    assert!(store.list(&request).await.is_ok() && store.writable());
    store.set_homes(&homes());
    let listed = store.list(&request).await;
    assert!(matches!(listed, Err(Error::Unavailable(_))) && !store.writable());
}

#[tokio::test(start_paused = true)]
async fn versions_and_uploads_stay_with_their_key() {
    let pools = Pools::new();
    let store = pools.store(1);
    let mut versioned = put_of(3);
    versioned.versioning = Versioning::Enabled;
    for name in some_names(20) {
        let old = try_put(&store, &name, &versioned, b"old").await.unwrap();
        try_put(&store, &name, &versioned, b"new").await.unwrap();
        assert_eq!(
            version(&store, &name, Some(old.version)).await.unwrap(),
            b"old"
        );
        delete_version(&store, &name, Versioning::Enabled, None)
            .await
            .unwrap();
        let gone = version(&store, &name, Some(VersionId::Null)).await;
        assert_eq!(gone, Err(Error::NoSuchVersion));
        pools.set_of(&name).await;
    }
    let request = VersionsRequest {
        keys: list_of("", None, 1_000),
        after_version: None,
    };
    assert_eq!(
        store.list_versions(&request).await.unwrap().entries.len(),
        60
    );
    let mut begun = Vec::new();
    for name in some_names(20) {
        let id = create(&store, &name).await.unwrap();
        let two = vec![
            part(&store, &name, id, 1, &content(300 << 10, 1)).await,
            part(&store, &name, id, 2, &content(70, 2)).await,
        ];
        assert_eq!(parts(&store, &name, id).await, Ok(two.clone()));
        begun.push((name, id, two));
    }
    let uploads = UploadsRequest {
        bucket: bucket(),
        prefix: String::new(),
        after: None,
        delimiter: None,
        entries_max: 100,
    };
    let listed = store.list_uploads(&uploads).await.unwrap().entries;
    let listed = listed.into_iter().map(|upload| match upload {
        ListedUpload::Upload(name, id, _) => (name, id),
        ListedUpload::Prefix(prefix) => panic!("{prefix}"),
    });
    let expected = begun.iter().map(|(name, id, _)| (name.clone(), *id));
    assert!(listed.eq(expected));
    for (name, id, two) in begun {
        complete(&store, &name, id, two).await.unwrap();
        let whole = [content(300 << 10, 1), content(70, 2)].concat();
        assert!(get(&store, &name).await == Ok(whole));
        let late = try_part(&store, &name, id, 3, b"late").await;
        assert_eq!(late, Err(Error::NoSuchUpload));
        pools.set_of(&name).await;
    }
}

#[tokio::test(start_paused = true)]
async fn every_pool_is_healed_and_scrubbed_and_its_drives_replaced() {
    let pools = Pools::new();
    let store = pools.store(1);
    let all = some_names(40);
    for (name, size) in all.iter().zip(SIZES.into_iter().cycle()) {
        put(&store, name, &content(size, 1)).await;
    }
    calm().await;
    let mut damaged = 0;
    for name in &all {
        let it = identity(&store, name).await;
        let set = &pools.0[pools.set_of(name).await];
        damaged += u64::from(flip(&set.twins[1], name, it, 50));
    }
    assert_eq!(damaged, 30, "all but those without bytes");
    assert_eq!(walk(&store, Depth::Shards).await.repaired, damaged);
    for set in &pools.0 {
        set.twins[2].wipe();
        set.twins[2].fail(Fault::Joining);
    }
    let found = walk(&store, Depth::Rows).await;
    assert_eq!((found.repaired, found.unhealed), (40, 0));
    let mut recount = store.walk(Depth::Rows, None);
    while recount.step().await {}
    let seats = recount.sound();
    let places = |set| seats.iter().filter(|seat| seat.set == set).count();
    assert_eq!([places(0), places(1), places(2)], [4, 3, 3]);
    pools
        .0
        .iter()
        .for_each(|set| set.twins[2].mend(Fault::Joining));
    assert!(walk(&store, Depth::Shards).await.is_healed());
}

/// Fails if one pool needs another one for anything.
#[tokio::test(start_paused = true)]
async fn a_pool_that_is_away_takes_no_other_with_it() {
    let pools = Pools::new();
    let store = pools.store(1);
    let all = some_names(20);
    for name in &all {
        put(&store, name, b"old").await;
    }
    calm().await;
    pools.0[0]
        .twins
        .iter()
        .for_each(|twin| twin.fail(Fault::Offline));
    let homes = homes();
    let (away, there): (Vec<&String>, Vec<&String>) = all
        .iter()
        .partition(|name| homes[slot_of(name).index()].pool == 0);
    assert!(!away.is_empty() && !there.is_empty());
    for name in there {
        assert_eq!(get(&store, name).await.unwrap(), b"old");
        put(&store, name, b"new").await;
        delete(&store, name).await.unwrap();
        assert_eq!(get(&store, name).await, Err(Error::NoSuchKey));
    }
    for name in away {
        assert!(matches!(
            get(&store, name).await,
            Err(Error::Unavailable(_))
        ));
    }
    let list = store.list(&list_of("", None, 10)).await;
    assert!(
        matches!(list, Err(Error::Unavailable(_))),
        "less than the truth"
    );
}

#[tokio::test(start_paused = true)]
async fn whatever_node_is_asked_the_holder_finds_the_key_in_the_same_pool() {
    let (pools, roads) = (Pools::new(), Roads::new());
    let stores: Vec<_> = (0..2).map(|node| pools.join(roads.from(node))).collect();
    roads.open(&stores);
    for slot in (0..Slot::COUNT).map(Slot::new) {
        (0..2).for_each(|node| roads.tell(node, slot, slot.index() / 2 % 2, 1));
    }
    for (number, name) in some_names(24).iter().enumerate() {
        let (one, other) = (&stores[number % 2], &stores[(number + 1) % 2]);
        let size = SIZES[number % 4];
        put(one, name, &content(size, 1)).await;
        assert!(get(other, name).await == Ok(content(size, 1)));
        let taken = put_new(other, name, b"x").await;
        assert_eq!(taken, Err(Error::PreconditionFailed));
        let id = create(other, name).await.unwrap();
        let one_part = vec![part(one, name, id, 1, b"part").await];
        complete(other, name, id, one_part).await.unwrap();
        assert_eq!(get(one, name).await.unwrap(), b"part");
        delete(other, name).await.unwrap();
        assert_eq!(get(one, name).await, Err(Error::NoSuchKey));
    }
}

/// Fails if bytes are looked for on drives of a pool that never got them.
#[tokio::test(start_paused = true)]
async fn a_holder_that_knows_another_home_takes_only_what_rides_along() {
    let (pools, roads) = (Pools::new(), Roads::new());
    let stores: Vec<_> = (0..2).map(|node| pools.join(roads.from(node))).collect();
    roads.open(&stores);
    for slot in (0..Slot::COUNT).map(Slot::new) {
        (0..2).for_each(|node| roads.tell(node, slot, 0, 1));
    }
    let mut all = some_names(20).into_iter();
    let name = all
        .find(|name| homes()[slot_of(name).index()].pool == 1)
        .unwrap();
    stores[1].set_homes(&[]);
    let large = content(300 << 10, 1);
    let told = try_put(&stores[1], &name, &put_of(large.len()), &large).await;
    assert!(matches!(told, Err(Error::Unavailable(_))), "{told:?}");
    assert_eq!(get(&stores[0], &name).await, Err(Error::NoSuchKey));
    put(&stores[1], &name, b"small").await;
    assert_eq!(get(&stores[0], &name).await.unwrap(), b"small");
    stores[1].set_homes(&homes());
    put(&stores[1], &name, &large).await;
    assert!(get(&stores[0], &name).await == Ok(large));
}

/// Fails if a pool that has not begun, or was emptied and is gone, holds up the others.
#[tokio::test(start_paused = true)]
async fn a_pool_in_which_nothing_can_be_holds_up_nobody() {
    let pools = Pools::new();
    let store = pools.store(1);
    store.set_homes(&vec![Home::default(); usize::from(Slot::COUNT)]);
    let others = pools.0[1..].iter().flat_map(|set| &set.twins);
    others.for_each(|twin| twin.fail(Fault::Offline));
    put(&store, "k", b"v").await;
    calm().await;
    assert!(walk(&store, Depth::Rows).await.is_healed());
    assert!(!store.is_amiss());
    store.drain(bucket()).await.unwrap();
    store.set_homes(&homes());
    assert!(store.is_amiss(), "now it is needed");
    assert!(!walk(&store, Depth::Rows).await.complete);
}

/// Fails if a set is told by its place among those that a process knows.
#[tokio::test(start_paused = true)]
async fn processes_that_know_other_pools_mean_the_same_sets() {
    let (pools, roads) = (Pools::new(), Roads::new());
    let [_, two, three] = &pools.0;
    let sets = vec![two.set(1), three.set(1)];
    let few = Store::new(deployment(), sets, roads.from(1));
    let stores = vec![pools.join(roads.from(0)), Arc::new(few)];
    let home = Home {
        pool: 1,
        from: None,
    };
    for store in &stores {
        store.set_homes(&vec![home; usize::from(Slot::COUNT)]);
    }
    roads.open(&stores);
    for slot in (0..Slot::COUNT).map(Slot::new) {
        (0..2).for_each(|node| roads.tell(node, slot, slot.index() % 2, 1));
    }
    for (number, name) in some_names(24).iter().enumerate() {
        let (one, other) = (&stores[number % 2], &stores[(number + 1) % 2]);
        let bytes = content(SIZES[number % 4], 1);
        put(one, name, &bytes).await;
        assert!(get(other, name).await == Ok(bytes), "{name}");
    }
}
