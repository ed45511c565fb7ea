//! Listing and expiry of multipart uploads.

use drive::Fault;
use store::{Error, HealDepth, ListedUpload, Store, UploadsPage, UploadsRequest};
use types::{BucketId, SequenceNumber, Timestamp};

use crate::fixture::{
    Fixture, bucket, content, key, list_keys, put, quiesce, record_id, record_key,
};
use crate::heal_scan::run_scan;
use crate::uploads::{abort, complete, create, now, part, parts, upload};

fn uploads_request(prefix: &str, delimiter: Option<&str>, max_entries: usize) -> UploadsRequest {
    UploadsRequest {
        bucket: bucket(),
        prefix: prefix.to_owned(),
        after: None,
        delimiter: delimiter.map(str::to_owned),
        max_entries,
        includes_internal: false,
    }
}

/// Keys with the uploads' ids, and common prefixes.
fn page_entries(page: &UploadsPage) -> Vec<(String, Option<SequenceNumber>)> {
    let to_pair = |entry: &ListedUpload| match entry {
        ListedUpload::Upload(key, id, _) => (key.clone(), Some(*id)),
        ListedUpload::Prefix(prefix) => (prefix.clone(), None),
    };
    page.entries.iter().map(to_pair).collect()
}

async fn list(store: &Store, request: &UploadsRequest) -> UploadsPage {
    store.multipart().list(request).await.unwrap()
}

async fn keys(store: &Store, request: &UploadsRequest) -> Vec<String> {
    let page = list(store, request).await;
    page_entries(&page)
        .into_iter()
        .map(|(key, _)| key)
        .collect()
}

#[tokio::test(start_paused = true)]
async fn uploads_are_listed_by_key_then_creation_order() {
    let store = Fixture::new(2, 2).store(1);
    let mut created = Vec::new();
    for name in ["b", "a/2", "a", "a/1", "a", "ü", "a"] {
        created.push((name.to_owned(), Some(create(&store, name).await.unwrap())));
    }
    put(&store, "object", b"is no upload").await;
    let done = create(&store, "done").await.unwrap();
    part(&store, "done", done, 1, b"x").await;
    let found = parts(&store, "done", done).await.unwrap();
    complete(&store, "done", done, found).await.unwrap();
    let gone = create(&store, "gone").await.unwrap();
    abort(&store, "gone", gone).await.unwrap();
    created.sort();
    for wait in [false, true] {
        if wait {
            quiesce().await;
        }
        assert_eq!(
            page_entries(&list(&store, &uploads_request("", None, 100)).await),
            created
        );
    }
    for size in 1..=8 {
        let mut request = uploads_request("", None, size);
        let mut paged = Vec::new();
        loop {
            let page = list(&store, &request).await;
            paged.extend(page_entries(&page));
            if !page.truncated {
                break;
            }
            request.after = paged.last().cloned();
        }
        assert_eq!(paged, created, "pages of {size}");
    }
    assert_eq!(
        keys(&store, &uploads_request("a/", None, 9)).await,
        ["a/1", "a/2"]
    );
    assert_eq!(
        keys(&store, &uploads_request("", Some("/"), 9)).await,
        ["a", "a", "a", "a/", "b", "ü"]
    );
    let after_key = |key: &str, delimiter| UploadsRequest {
        after: Some((key.to_owned(), None)),
        ..uploads_request("", delimiter, 9)
    };
    assert_eq!(
        keys(&store, &after_key("a", None)).await,
        ["a/1", "a/2", "b", "ü"]
    );
    assert_eq!(keys(&store, &after_key("a/", Some("/"))).await, ["b", "ü"]);
    assert_eq!(keys(&store, &after_key("a/1", Some("/"))).await, ["b", "ü"]);
    assert_eq!(
        list_keys(&store).await,
        ["done", "object"],
        "object listings omit uploads"
    );
}

#[tokio::test(start_paused = true)]
async fn expired_uploads_are_aborted_in_all_buckets() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    let mut old = Vec::new();
    for number in 0..30 {
        let name = format!("{number}");
        let id = create(&store, &name).await.unwrap();
        part(&store, &name, id, 1, &content(500, number)).await;
        old.push((name, id));
    }
    let other_bucket = BucketId::from_u64(900);
    let new = store::NewUpload {
        metadata: store::ObjectMetadata::default(),
        class: types::StorageClass::Standard,
        now: now(),
        is_internal: false,
    };
    let stray = store
        .multipart()
        .create(other_bucket, &key("k"), &new)
        .await
        .unwrap();
    let later = Timestamp::from_millis(now().as_millis() + 1);
    let new = store::NewUpload { now: later, ..new };
    let recent = store
        .multipart()
        .create(bucket(), &key("k"), &new)
        .await
        .unwrap();
    assert_eq!(expire(&store, now(), later).await, Ok(0), "not yet");
    assert_eq!(expire(&store, later, later).await, Ok(31));
    assert_eq!(expire(&store, later, later).await, Ok(0));
    for (name, id) in &old {
        assert_eq!(upload(&store, name, *id).await, Err(Error::NoSuchUpload));
    }
    let found = store.multipart().find(other_bucket, &key("k"), stray).await;
    assert_eq!(found, Err(Error::NoSuchUpload));
    assert!(upload(&store, "k", recent).await.is_ok());
    quiesce().await;
    assert!(fixture.drives.iter().all(|drive| drive.files().is_empty()));
    assert_eq!(store.multipart().abort_all(bucket(), later).await, Ok(1));
    assert!(upload(&store, "k", recent).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn parts_on_offline_drive_are_removed_after_it_returns() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    for (number, ending) in ["done", "gone"].into_iter().enumerate() {
        let id = create(&store, ending).await.unwrap();
        for part_number in 1..=3 {
            part(
                &store,
                ending,
                id,
                part_number,
                &content(900, number as u64),
            )
            .await;
        }
        fixture.drives[2].inject_fault(Fault::Offline);
        if ending == "done" {
            let mut found = parts(&store, ending, id).await.unwrap();
            found.pop();
            complete(&store, ending, id, found).await.unwrap();
        } else {
            abort(&store, ending, id).await.unwrap();
        }
        quiesce().await;
        fixture.drives[2].clear_fault(Fault::Offline);
    }
    assert_eq!(fixture.drives[2].files().len(), 6);
    assert_eq!(fixture.drives[1].files().len(), 2);
    for _ in 0..3 {
        run_scan(&store, HealDepth::Records).await;
    }
    assert!(run_scan(&store, HealDepth::Shards).await.is_healed());
    assert_eq!(fixture.drives[2].files(), fixture.drives[1].files());
}

/// A heal scan compares only headers, so the parts could otherwise remain until a scrub.
#[tokio::test(start_paused = true)]
async fn orphan_parts_are_removed_despite_corrupt_object_record() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    put(&store, "k", b"whole").await;
    let id = create(&store, "k").await.unwrap();
    part(&store, "k", id, 1, &content(900, 1)).await;
    fixture.drives[2].inject_fault(Fault::Offline);
    abort(&store, "k", id).await.unwrap();
    quiesce().await;
    fixture.drives[2].clear_fault(Fault::Offline);
    let (created_seq, seq, _) = record_id(&store, "k").await;
    assert!(fixture.drives[0].corrupt_log_record(&record_key("k"), created_seq, seq));
    assert_eq!(fixture.drives[2].files().len(), 1);
    for _ in 0..3 {
        run_scan(&store, HealDepth::Records).await;
        while store.healer().queue_len() > 0 {
            store.healer().heal_next().await;
        }
    }
    assert!(fixture.drives[2].files().is_empty());
    assert!(run_scan(&store, HealDepth::Records).await.is_healed());
}

#[tokio::test(start_paused = true)]
async fn internal_upload_is_hidden_and_expires_after_an_hour() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    let new = store::NewUpload {
        metadata: store::ObjectMetadata::default(),
        class: types::StorageClass::Standard,
        now: now(),
        is_internal: true,
    };
    let (uploads, name) = (store.multipart(), key("folder/copy"));
    let internal = uploads.create(bucket(), &name, &new).await.unwrap();
    part(&store, "folder/copy", internal, 1, &content(500, 1)).await;
    let visible = create(&store, "own").await.unwrap();
    for delimiter in [None, Some("/")] {
        let page = uploads
            .list(&uploads_request("", delimiter, 1))
            .await
            .unwrap();
        assert_eq!(page_entries(&page), [("own".to_owned(), Some(visible))]);
        assert!(!page.truncated);
    }
    let all = UploadsRequest {
        includes_internal: true,
        ..uploads_request("", None, 10)
    };
    assert_eq!(uploads.list(&all).await.unwrap().entries.len(), 2);

    let after_minutes = |minutes: u64| Timestamp::from_millis(now().as_millis() + minutes * 60_000);
    assert_eq!(expire(&store, now(), after_minutes(59)).await, Ok(0));
    assert_eq!(expire(&store, now(), after_minutes(61)).await, Ok(1));
    assert_eq!(
        upload(&store, "folder/copy", internal).await,
        Err(Error::NoSuchUpload)
    );
    assert!(upload(&store, "own", visible).await.is_ok());
    quiesce().await;
    assert!(fixture.drives.iter().all(|drive| drive.files().is_empty()));
}

/// Aborts the expired uploads of all pages, and returns their number.
async fn expire(
    store: &store::Store,
    before: Timestamp,
    now: Timestamp,
) -> Result<u64, store::Error> {
    let mut aborted = 0;
    for set in store.expirer().assigned_sets() {
        let mut next = Some(Vec::new());
        while let Some(position) = next {
            let page = store
                .multipart()
                .expire_page(set, &position, before, now)
                .await?;
            assert_eq!(page.errors, []);
            aborted += page.aborted;
            next = page.next;
        }
    }
    Ok(aborted)
}

#[tokio::test(start_paused = true)]
async fn sets_supply_their_share_of_a_page_of_uploads() {
    let (store, drives) = crate::lists::store_with_sets(8);
    let mut created = Vec::new();
    for number in 0..1_000 {
        let name = format!("{}/{}", number % 3, number % 900);
        let id = create(&store, &name).await.unwrap();
        created.push((name, Some(id)));
    }
    created.sort();
    quiesce().await;
    let page = list(&store, &uploads_request("", None, 300)).await;
    assert!(page.truncated && page_entries(&page) == created[..300]);
    let records: u64 = drives.iter().map(drive::MemoryDrive::scanned_records).sum();
    assert!(
        records / 2 < 600,
        "{records} records from read quorums of 2"
    );
    let folders = keys(&store, &uploads_request("", Some("/"), 9)).await;
    assert_eq!(folders, ["0/", "1/", "2/"]);
}
