//! Several pools with different geometries and numbers of sets, which clients see as one store.

use std::sync::Arc;

use drive::Fault;
use store::{
    Error, HealDepth, ListRequest, ListedUpload, NoPeers, SlotPool, Store, StoreServices,
    UploadsRequest, Versioning, VersionsRequest,
};
use types::{Slot, VersionId};

use crate::fixture::{
    Fixture, bucket, content, delete, delete_version, deployment, flip_bit, get, get_version,
    grant, headers, list_keys, list_request, put, put_if_absent, put_params, quiesce, record_id,
    slot_of, try_put, with_transport,
};
use crate::heal_scan::run_scan;
use crate::network::Network;
use crate::uploads::{complete, create, part, parts, try_part};

/// A pool of one set of four drives, and one of two sets of three.
struct Pools([Fixture; 3]);

/// Two slots in the first pool, three in the second, and so on.
fn slot_pools() -> Vec<SlotPool> {
    let owner = |pool| SlotPool {
        pool,
        relocating_from: None,
    };
    placement::assign_pools(&[4, 6])
        .into_iter()
        .map(owner)
        .collect()
}

const SIZES: [usize; 4] = [0, 4 << 10, 200 << 10, (1 << 20) + 5];

impl Pools {
    fn new() -> Self {
        Self([Fixture::new(2, 2), Fixture::new(2, 1), Fixture::new(2, 1)])
    }

    /// Starts a store that holds no slot.
    fn store_without_leases(&self, transport: Arc<dyn store::ForwardTransport>) -> Arc<Store> {
        let [one, two, three] = &self.0;
        let sets = vec![one.set_config(0), two.set_config(1), three.set_config(1)];
        let store = Store::new(deployment(), sets, with_transport(transport));
        store.set_slot_pools(&slot_pools());
        Arc::new(store)
    }

    fn store(&self, epoch: u64) -> Arc<Store> {
        let store = self.store_without_leases(Arc::new(NoPeers));
        grant(&store, epoch);
        store
    }

    /// Returns the set that has a key, and asserts that no other set does.
    async fn set_of(&self, name: &str) -> usize {
        let mut found = Vec::new();
        for (number, set) in self.0.iter().enumerate() {
            if !headers(&set.drives[0], name).await.is_empty() {
                found.push(number);
            }
        }
        assert_eq!(found.len(), 1, "{name}: {found:?}");
        found[0]
    }
}

fn key_names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("k/{number:03}")).collect()
}

#[tokio::test(start_paused = true)]
async fn keys_are_stored_in_their_slots_pool() {
    let pools = Pools::new();
    let store = pools.store(1);
    let owners = slot_pools();
    let all = key_names(100);
    let mut in_sets = [0; 3];
    for (name, size) in all.iter().zip(SIZES.into_iter().cycle()) {
        put(&store, name, &content(size, 1)).await;
        let set = pools.set_of(name).await;
        in_sets[set] += 1;
        assert_eq!(owners[slot_of(name).index()].pool == 0, set == 0, "{name}");
    }
    assert!(in_sets.iter().all(|count| *count > 10), "{in_sets:?}");
    for (name, size) in all.iter().zip(SIZES.into_iter().cycle()) {
        assert!(get(&store, name).await == Ok(content(size, 1)), "{name}");
        let again = put_if_absent(&store, name, b"new").await;
        assert_eq!(again, Err(Error::PreconditionFailed));
    }
    assert_eq!(list_keys(&store).await, all);
    let request = ListRequest {
        after: Some("k/041".into()),
        ..list_request("k/", None, 7)
    };
    let page = store.list(&request).await.unwrap();
    let listed: Vec<&str> = page.entries.iter().map(|entry| entry.name()).collect();
    assert_eq!(
        (listed, page.truncated),
        (all[42..49].iter().map(String::as_str).collect(), true)
    );
    let prefixes = store.list(&list_request("", Some("/"), 10)).await.unwrap();
    assert_eq!(
        prefixes.entries.len(),
        1,
        "one prefix, whichever pool has it"
    );
    for name in &all {
        delete(&store, name).await.unwrap();
        assert_eq!(get(&store, name).await, Err(Error::NoSuchKey));
    }
    assert!(list_keys(&store).await.is_empty());
}

/// A partial listing could make a bucket look empty.
#[tokio::test(start_paused = true)]
async fn listing_fails_on_node_that_lacks_pool_in_use() {
    let pools = Pools::new();
    let store = Store::new(
        deployment(),
        vec![pools.0[0].set_config(0)],
        StoreServices::fixture(),
    );
    grant(&store, 1);
    let request = list_request("", None, 7);
    assert!(store.list(&request).await.is_ok() && store.is_writable());
    store.set_slot_pools(&slot_pools());
    let listed = store.list(&request).await;
    assert!(matches!(listed, Err(Error::Unavailable(_))) && !store.is_writable());
}

#[tokio::test(start_paused = true)]
async fn versions_and_uploads_stay_with_their_key() {
    let pools = Pools::new();
    let store = pools.store(1);
    let mut versioned = put_params(3);
    versioned.versioning = Versioning::Enabled;
    for name in key_names(20) {
        let old = try_put(&store, &name, &versioned, b"old").await.unwrap();
        try_put(&store, &name, &versioned, b"new").await.unwrap();
        assert_eq!(
            get_version(&store, &name, Some(old.version)).await.unwrap(),
            b"old"
        );
        delete_version(&store, &name, Versioning::Enabled, None)
            .await
            .unwrap();
        let gone = get_version(&store, &name, Some(VersionId::Null)).await;
        assert_eq!(gone, Err(Error::NoSuchVersion));
        pools.set_of(&name).await;
    }
    let request = VersionsRequest {
        keys: list_request("", None, 1_000),
        after_version: None,
    };
    assert_eq!(
        store.list_versions(&request).await.unwrap().entries.len(),
        60
    );
    let mut created = Vec::new();
    for name in key_names(20) {
        let id = create(&store, &name).await.unwrap();
        let two = vec![
            part(&store, &name, id, 1, &content(300 << 10, 1)).await,
            part(&store, &name, id, 2, &content(70, 2)).await,
        ];
        assert_eq!(parts(&store, &name, id).await, Ok(two.clone()));
        created.push((name, id, two));
    }
    let uploads = UploadsRequest {
        bucket: bucket(),
        prefix: String::new(),
        after: None,
        delimiter: None,
        max_entries: 100,
    };
    let listed = store.multipart().list(&uploads).await.unwrap().entries;
    let listed = listed.into_iter().map(|upload| match upload {
        ListedUpload::Upload(name, id, _) => (name, id),
        ListedUpload::Prefix(prefix) => panic!("{prefix}"),
    });
    let expected = created.iter().map(|(name, id, _)| (name.clone(), *id));
    assert!(listed.eq(expected));
    for (name, id, two) in created {
        complete(&store, &name, id, two).await.unwrap();
        let full_content = [content(300 << 10, 1), content(70, 2)].concat();
        assert!(get(&store, &name).await == Ok(full_content));
        let late = try_part(&store, &name, id, 3, b"late").await;
        assert_eq!(late, Err(Error::NoSuchUpload));
        pools.set_of(&name).await;
    }
}

#[tokio::test(start_paused = true)]
async fn every_pool_is_healed_and_scrubbed_and_its_drives_replaced() {
    let pools = Pools::new();
    let store = pools.store(1);
    let all = key_names(40);
    for (name, size) in all.iter().zip(SIZES.into_iter().cycle()) {
        put(&store, name, &content(size, 1)).await;
    }
    quiesce().await;
    let mut damaged = 0;
    for name in &all {
        let id = record_id(&store, name).await;
        let set = &pools.0[pools.set_of(name).await];
        damaged += u64::from(flip_bit(&set.drives[1], name, id, 50));
    }
    assert_eq!(damaged, 30, "all non-empty objects");
    assert_eq!(run_scan(&store, HealDepth::Shards).await.repaired, damaged);
    for set in &pools.0 {
        set.drives[2].wipe();
        set.drives[2].inject_fault(Fault::Rebuilding);
    }
    let found = run_scan(&store, HealDepth::Records).await;
    assert_eq!((found.repaired, found.unhealed), (40, 0));
    let verified = store.healer().rebuild_all().await;
    let verified = Vec::from_iter(verified.iter().map(|drive| (drive.pool, drive.drive)));
    assert_eq!(verified, [(0, 2), (1, 2), (1, 5)]);
    pools
        .0
        .iter()
        .for_each(|set| set.drives[2].clear_fault(Fault::Rebuilding));
    assert!(run_scan(&store, HealDepth::Shards).await.is_healed());
}

#[tokio::test(start_paused = true)]
async fn offline_pool_does_not_affect_keys_in_other_pools() {
    let pools = Pools::new();
    let store = pools.store(1);
    let all = key_names(20);
    for name in &all {
        put(&store, name, b"old").await;
    }
    quiesce().await;
    pools.0[0]
        .drives
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    let owners = slot_pools();
    let (offline, online): (Vec<&String>, Vec<&String>) = all
        .iter()
        .partition(|name| owners[slot_of(name).index()].pool == 0);
    assert!(!offline.is_empty() && !online.is_empty());
    for name in online {
        assert_eq!(get(&store, name).await.unwrap(), b"old");
        put(&store, name, b"new").await;
        delete(&store, name).await.unwrap();
        assert_eq!(get(&store, name).await, Err(Error::NoSuchKey));
    }
    for name in offline {
        assert!(matches!(
            get(&store, name).await,
            Err(Error::Unavailable(_))
        ));
    }
    let list = store.list(&list_request("", None, 10)).await;
    assert!(
        matches!(list, Err(Error::Unavailable(_))),
        "a partial listing must fail"
    );
}

#[tokio::test(start_paused = true)]
async fn all_nodes_resolve_key_to_same_pool() {
    let pools = Pools::new();
    let network = Network::new();
    let stores: Vec<_> = (0..2)
        .map(|node| pools.store_without_leases(network.transport(node)))
        .collect();
    network.connect(&stores);
    for slot in (0..Slot::COUNT).map(Slot::new) {
        (0..2).for_each(|node| network.apply_grant(node, slot, slot.index() / 2 % 2, 1));
    }
    for (number, name) in key_names(24).iter().enumerate() {
        let one = &stores[number % 2];
        let other = &stores[(number + 1) % 2];
        let size = SIZES[number % 4];
        put(one, name, &content(size, 1)).await;
        assert!(get(other, name).await == Ok(content(size, 1)));
        let conflict = put_if_absent(other, name, b"x").await;
        assert_eq!(conflict, Err(Error::PreconditionFailed));
        let id = create(other, name).await.unwrap();
        let one_part = vec![part(one, name, id, 1, b"part").await];
        complete(other, name, id, one_part).await.unwrap();
        assert_eq!(get(one, name).await.unwrap(), b"part");
        delete(other, name).await.unwrap();
        assert_eq!(get(one, name).await, Err(Error::NoSuchKey));
    }
}

/// Shard files that were staged in the wrong pool cannot be committed.
#[tokio::test(start_paused = true)]
async fn leaseholder_accepts_only_inline_writes_staged_for_wrong_pool() {
    let pools = Pools::new();
    let network = Network::new();
    let stores: Vec<_> = (0..2)
        .map(|node| pools.store_without_leases(network.transport(node)))
        .collect();
    network.connect(&stores);
    for slot in (0..Slot::COUNT).map(Slot::new) {
        (0..2).for_each(|node| network.apply_grant(node, slot, 0, 1));
    }
    let mut all = key_names(20).into_iter();
    let name = all
        .find(|name| slot_pools()[slot_of(name).index()].pool == 1)
        .unwrap();
    stores[1].set_slot_pools(&[]);
    let large = content(300 << 10, 1);
    let result = try_put(&stores[1], &name, &put_params(large.len()), &large).await;
    assert!(matches!(result, Err(Error::Unavailable(_))), "{result:?}");
    assert_eq!(get(&stores[0], &name).await, Err(Error::NoSuchKey));
    put(&stores[1], &name, b"small").await;
    assert_eq!(get(&stores[0], &name).await.unwrap(), b"small");
    stores[1].set_slot_pools(&slot_pools());
    put(&stores[1], &name, &large).await;
    assert!(get(&stores[0], &name).await == Ok(large));
}

/// Covers pending and decommissioned pools.
#[tokio::test(start_paused = true)]
async fn unused_offline_pool_blocks_nothing() {
    let pools = Pools::new();
    let store = pools.store(1);
    store.set_slot_pools(&vec![SlotPool::default(); usize::from(Slot::COUNT)]);
    let others = pools.0[1..].iter().flat_map(|set| &set.drives);
    others.for_each(|drive| drive.inject_fault(Fault::Offline));
    put(&store, "k", b"v").await;
    quiesce().await;
    assert!(run_scan(&store, HealDepth::Records).await.is_healed());
    assert!(!store.healer().is_degraded());
    store.drain(bucket()).await.unwrap();
    store.set_slot_pools(&slot_pools());
    assert!(store.healer().is_degraded(), "now it is needed");
    assert!(!run_scan(&store, HealDepth::Records).await.complete);
}

/// Messages must identify sets by their global ID and not by a local index.
#[tokio::test(start_paused = true)]
async fn nodes_with_different_pools_agree_on_set_ids() {
    let pools = Pools::new();
    let network = Network::new();
    let [_, two, three] = &pools.0;
    let sets = vec![two.set_config(1), three.set_config(1)];
    let partial = Store::new(deployment(), sets, with_transport(network.transport(1)));
    let stores = vec![
        pools.store_without_leases(network.transport(0)),
        Arc::new(partial),
    ];
    let owner = SlotPool {
        pool: 1,
        relocating_from: None,
    };
    for store in &stores {
        store.set_slot_pools(&vec![owner; usize::from(Slot::COUNT)]);
    }
    network.connect(&stores);
    for slot in (0..Slot::COUNT).map(Slot::new) {
        (0..2).for_each(|node| network.apply_grant(node, slot, slot.index() % 2, 1));
    }
    for (number, name) in key_names(24).iter().enumerate() {
        let one = &stores[number % 2];
        let other = &stores[(number + 1) % 2];
        let bytes = content(SIZES[number % 4], 1);
        put(one, name, &bytes).await;
        assert!(get(other, name).await == Ok(bytes), "{name}");
    }
}
