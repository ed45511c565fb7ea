//! Several disjoint rows, which clients see as one store.

use drive::Fault;
use store::{
    Error, HealDepth, ListRequest, ListedUpload, UploadsRequest, Versioning, VersionsRequest,
};
use types::{DriveNumber, Slot, VersionId};

use crate::fixture::{
    Fixture, bucket, content, delete, delete_version, flip_bit, get, get_version, headers,
    list_keys, list_request, put, put_if_absent, put_params, quiesce, record_id, slot_of, try_put,
    with_transport,
};
use crate::heal_scan::run_scan;
use crate::network::Network;
use crate::uploads::{complete, create, part, parts, try_part};

const SIZES: [usize; 4] = [0, 4 << 10, 200 << 10, (1 << 20) + 5];

fn three_rows() -> Fixture {
    Fixture::with_rows(3, 2, 1)
}

/// Returns the row that has a key, and asserts that no other row does.
async fn row_of(fixture: &Fixture, name: &str) -> usize {
    let mut found = Vec::new();
    for (number, row) in fixture.drives.chunks(3).enumerate() {
        if !headers(&row[0], name).await.is_empty() {
            found.push(number);
        }
    }
    assert_eq!(found, [slot_of(name).index() % 3], "{name}");
    found[0]
}

fn key_names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("k/{number:03}")).collect()
}

#[tokio::test(start_paused = true)]
async fn keys_are_stored_in_their_slots_row() {
    let fixture = three_rows();
    let store = fixture.store(1);
    let all = key_names(100);
    let mut in_sets = [0; 3];
    for (name, size) in all.iter().zip(SIZES.into_iter().cycle()) {
        put(&store, name, &content(size, 1)).await;
        in_sets[row_of(&fixture, name).await] += 1;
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
        "one prefix, whichever row has it"
    );
    for name in &all {
        delete(&store, name).await.unwrap();
        assert_eq!(get(&store, name).await, Err(Error::NoSuchKey));
    }
    assert!(list_keys(&store).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn versions_and_uploads_stay_with_their_key() {
    let fixture = three_rows();
    let store = fixture.store(1);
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
        row_of(&fixture, &name).await;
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
        includes_internal: false,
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
        row_of(&fixture, &name).await;
    }
}

#[tokio::test(start_paused = true)]
async fn every_row_is_healed_and_scrubbed_and_its_drives_replaced() {
    let fixture = three_rows();
    let store = fixture.store(1);
    let all = key_names(40);
    for (name, size) in all.iter().zip(SIZES.into_iter().cycle()) {
        put(&store, name, &content(size, 1)).await;
    }
    quiesce().await;
    let mut damaged = 0;
    for name in &all {
        let id = record_id(&store, name).await;
        let drive = &fixture.drives[3 * row_of(&fixture, name).await + 1];
        damaged += u64::from(flip_bit(drive, name, id, 50));
    }
    assert_eq!(damaged, 30, "all non-empty objects");
    assert_eq!(run_scan(&store, HealDepth::Shards).await.repaired, damaged);
    for set in fixture.drives.chunks(3) {
        set[2].wipe();
        set[2].inject_fault(Fault::Rebuilding);
    }
    let found = run_scan(&store, HealDepth::Records).await;
    assert_eq!((found.repaired, found.unhealed), (40, 0));
    let verified = store.healer().rebuild_all().await;
    let verified = Vec::from_iter(verified.iter().map(|drive| drive.drive));
    assert_eq!(verified, [2, 5, 8].map(DriveNumber::new));
    fixture
        .drives
        .chunks(3)
        .for_each(|set| set[2].clear_fault(Fault::Rebuilding));
    assert!(run_scan(&store, HealDepth::Shards).await.is_healed());
}

#[tokio::test(start_paused = true)]
async fn offline_row_does_not_affect_keys_in_other_rows() {
    let fixture = three_rows();
    let store = fixture.store(1);
    let all = key_names(20);
    for name in &all {
        put(&store, name, b"old").await;
    }
    quiesce().await;
    fixture.drives[..3]
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    let (offline, online): (Vec<&String>, Vec<&String>) = all
        .iter()
        .partition(|name| slot_of(name).index().is_multiple_of(3));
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
async fn all_nodes_resolve_key_to_same_row() {
    let fixture = three_rows();
    let network = Network::new();
    let stores: Vec<_> = (0..2)
        .map(|node| fixture.store_without_leases(with_transport(network.transport(node))))
        .collect();
    network.connect(&stores);
    for slot in Slot::all() {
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
