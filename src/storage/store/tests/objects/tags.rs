//! Tag updates, which commit the same version and data under a new sequence number.

use drive::Fault;
use store::{Error, HealDepth, PutParams, Store, Versioning};
use types::{RecordHeader, VersionId};

use crate::fixture::{
    Fixture, bucket, content, delete, delete_version, find, get, get_version, headers, key, put,
    put_params, quiesce, try_put,
};

const SIZES: [usize; 4] = [0, 4 << 10, 200 << 10, (2 << 20) + 5];

fn pairs(value: &str) -> Vec<(String, String)> {
    vec![("tag".to_owned(), value.to_owned())]
}

async fn tag(store: &Store, id: Option<VersionId>, value: &str) -> Result<VersionId, Error> {
    store
        .set_tags(bucket(), &key("k"), id, pairs(value), None)
        .await
}

async fn tags(store: &Store) -> Vec<(String, String)> {
    find(store, "k").await.unwrap().metadata.tags
}

fn newest(records: &[RecordHeader]) -> RecordHeader {
    *records.iter().max_by_key(|header| header.seq).unwrap()
}

#[tokio::test(start_paused = true)]
async fn tag_update_changes_only_tags() {
    for size in SIZES {
        let fixture = Fixture::new(2, 2);
        let store = fixture.store(1);
        put(&store, "k", &content(size, 1)).await;
        let before = find(&store, "k").await.unwrap();
        for round in ["a", "b", "c"] {
            assert_eq!(tag(&store, None, round).await, Ok(VersionId::Null));
            assert_eq!(tags(&store).await, pairs(round));
            quiesce().await;
        }
        let after = find(&store, "k").await.unwrap();
        let seq = after.header.seq;
        let tags = after.metadata.tags.clone();
        assert!(seq > before.header.seq && tags == pairs("c"));
        let same = RecordHeader {
            seq,
            write_set: after.header.write_set,
            ..before.header
        };
        assert_eq!(after.header, same);
        assert_eq!(after.metadata.user, before.metadata.user);
        assert_eq!(get(&store, "k").await, Ok(content(size, 1)), "{size}");
        for drive in &fixture.drives {
            let records = headers(drive, "k").await;
            assert_eq!(newest(&records), after.header);
            // The last one is dropped with the next commit that the drive takes.
            assert!(records.len() <= 2, "older rows are dropped");
        }
        delete(&store, "k").await.unwrap();
        assert_eq!(tag(&store, None, "d").await, Err(Error::NoSuchKey));
    }
}

#[tokio::test(start_paused = true)]
async fn drive_that_missed_tag_update_is_healed_and_keeps_its_shard() {
    for size in SIZES {
        for offline in 0..4 {
            let fixture = Fixture::new(2, 2);
            let store = fixture.store(1);
            put(&store, "k", &content(size, 1)).await;
            quiesce().await;
            fixture.drives[offline].inject_fault(Fault::Offline);
            tag(&store, None, "new").await.unwrap();
            quiesce().await;
            fixture.drives[offline].clear_fault(Fault::Offline);
            // The stale drive never causes a read to return the old tags.
            assert_eq!(
                tags(&fixture.store(2)).await,
                pairs("new"),
                "{size} {offline}"
            );
            let store = fixture.store(3);
            let report = store
                .healer()
                .heal(bucket(), &key("k"), HealDepth::Shards)
                .await
                .unwrap();
            assert!(report.clean, "{size} {offline}: {report:?}");
            quiesce().await;
            let header = find(&store, "k").await.unwrap().header;
            for drive in &fixture.drives {
                assert_eq!(newest(&headers(drive, "k").await), header);
            }
            // Take two other drives offline, so that the healed drive's shard is needed.
            for other in (0..4).filter(|drive_index| *drive_index != offline).take(2) {
                fixture.drives[other].inject_fault(Fault::Offline);
            }
            assert_eq!(
                get(&store, "k").await,
                Ok(content(size, 1)),
                "{size} {offline}"
            );
            assert_eq!(tags(&store).await, pairs("new"));
        }
    }
}

/// One drive misses the write, and another the update. The first gets its shard before the update
/// is sequenced, because a started commit must be able to finish.
#[tokio::test(start_paused = true)]
async fn tag_update_rebuilds_shard_needed_for_quorum() {
    for size in SIZES {
        let fixture = Fixture::new(2, 2);
        let store = fixture.store(1);
        fixture.drives[3].inject_fault(Fault::Offline);
        put(&store, "k", &content(size, 1)).await;
        quiesce().await;
        fixture.drives[3].clear_fault(Fault::Offline);
        fixture.drives[0].inject_fault(Fault::Offline);
        assert_eq!(
            tag(&store, None, "new").await,
            Ok(VersionId::Null),
            "{size}"
        );
        assert_eq!(tags(&store).await, pairs("new"));
        fixture.drives[1].inject_fault(Fault::Offline);
        assert_eq!(get(&store, "k").await, Ok(content(size, 1)), "{size}");
    }
}

#[tokio::test(start_paused = true)]
async fn tag_update_succeeds_with_m_drives_offline() {
    for size in SIZES {
        let fixture = Fixture::new(3, 1);
        let store = fixture.store(1);
        put(&store, "k", &content(size, 1)).await;
        quiesce().await;
        fixture.drives[1].inject_fault(Fault::Offline);
        assert_eq!(tag(&store, None, "new").await, Ok(VersionId::Null));
        assert_eq!(tags(&store).await, pairs("new"));
        assert_eq!(get(&store, "k").await, Ok(content(size, 1)), "{size}");
    }
}

#[tokio::test(start_paused = true)]
async fn tag_update_without_quorum_fails_and_does_not_block_key() {
    for size in SIZES {
        let fixture = Fixture::new(2, 2);
        let store = fixture.store(1);
        put(&store, "k", &content(size, 1)).await;
        quiesce().await;
        for drive_index in [1, 2] {
            fixture.drives[drive_index].inject_fault(Fault::Offline);
        }
        let rejected = tag(&store, None, "new").await;
        assert!(
            matches!(rejected, Err(Error::Unavailable(_))),
            "{rejected:?}"
        );
        for drive_index in [1, 2] {
            fixture.drives[drive_index].clear_fault(Fault::Offline);
        }
        assert_eq!(tags(&store).await, []);
        assert_eq!(tag(&store, None, "later").await, Ok(VersionId::Null));
    }
}

#[tokio::test(start_paused = true)]
async fn tags_are_per_version_and_keep_version_order() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    put(&store, "k", b"null").await;
    let versioned = PutParams {
        versioning: Versioning::Enabled,
        ..put_params(200 << 10)
    };
    let bytes = content(200 << 10, 1);
    let first = try_put(&store, "k", &versioned, &bytes)
        .await
        .unwrap()
        .version;
    let last = try_put(&store, "k", &versioned, &content(200 << 10, 2))
        .await
        .unwrap()
        .version;
    assert_eq!(tag(&store, Some(first), "one").await, Ok(first));
    assert_eq!(
        tag(&store, Some(VersionId::Null), "nil").await,
        Ok(VersionId::Null)
    );
    assert_eq!(tags(&store).await, [], "the current one has none");
    assert_eq!(tag(&store, None, "cur").await, Ok(last));
    let other = fixture.store(2);
    for (id, value) in [(first, "one"), (VersionId::Null, "nil"), (last, "cur")] {
        let found = other.find(bucket(), &key("k"), Some(id)).await.unwrap();
        assert_eq!(found.metadata.tags, pairs(value));
    }
    assert_eq!(get_version(&other, "k", Some(first)).await, Ok(bytes));
    let marker = delete_version(&other, "k", Versioning::Enabled, None)
        .await
        .unwrap();
    for id in [None, marker.version] {
        let rejected = tag(&other, id, "x").await;
        assert!(
            matches!(rejected, Err(Error::DeleteMarker { .. })),
            "{rejected:?}"
        );
    }
    let gone = delete_version(&other, "k", Versioning::Enabled, Some(first)).await;
    gone.unwrap();
    assert_eq!(
        tag(&other, Some(first), "x").await,
        Err(Error::NoSuchVersion)
    );
    let fenced = tag(&store, Some(last), "late").await;
    assert!(matches!(fenced, Err(Error::Unavailable(_))), "{fenced:?}");
}
