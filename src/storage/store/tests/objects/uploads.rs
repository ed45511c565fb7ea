//! Multipart uploads: parts, completion, abort and cleanup.

use std::sync::Arc;

use drive::{Fault, MemoryDrive};
use futures_util::future::join_all;
use store::{
    CompleteParams, Error, EtagPattern, HealDepth, NewUpload, ObjectMetadata, Part, Preconditions,
    PutOutput, PutPartParams, Store, Upload, Versioning, WriteError,
};
use types::{ByteRange, DataId, Etag, SequenceNumber, StorageClass, Timestamp};

use crate::fixture::{
    ChunkedBody, Fixture, bucket, content, delete, find, get, key, list_keys, newer_metadata, put,
    put_if_absent, quiesce, read_range,
};
use crate::heal_scan::run_scan;

pub(crate) fn now() -> Timestamp {
    Timestamp::from_millis(1_700_000_000_000)
}

pub(crate) async fn create(store: &Store, name: &str) -> Result<SequenceNumber, Error> {
    let new = NewUpload {
        metadata: ObjectMetadata {
            headers: vec![("content-type".into(), "text/plain".into())],
            ..newer_metadata()
        },
        class: StorageClass::Standard,
        now: now(),
        is_internal: false,
    };
    store.multipart().create(bucket(), &key(name), &new).await
}

pub(crate) async fn try_part(
    store: &Store,
    name: &str,
    upload: SequenceNumber,
    number: u16,
    bytes: &[u8],
) -> Result<Part, Error> {
    let put = PutPartParams {
        number,
        size: bytes.len() as u64,
        class: StorageClass::Standard,
        now: now(),
    };
    let name = key(name);
    let mut body = ChunkedBody::new(bytes, 70_001);
    let result = store
        .multipart()
        .put_part(bucket(), &name, upload, &put, &mut body);
    result.await.map_err(|error| match error {
        WriteError::Store(error) => error,
        WriteError::Body(error) => panic!("{error}"),
    })
}

pub(crate) async fn part(
    store: &Store,
    name: &str,
    upload: SequenceNumber,
    number: u16,
    bytes: &[u8],
) -> Part {
    let result = try_part(store, name, upload, number, bytes).await;
    result.unwrap_or_else(|error| panic!("part {number} of {name}: {error}"))
}

/// Uploads a 300 KiB part whose content is seeded by its number.
async fn large_part(store: &Store, name: &str, upload: SequenceNumber, number: u16) -> Part {
    let bytes = content(300 << 10, u64::from(number));
    part(store, name, upload, number, &bytes).await
}

pub(crate) async fn parts(
    store: &Store,
    name: &str,
    upload: SequenceNumber,
) -> Result<Vec<Part>, Error> {
    let key = key(name);
    store
        .multipart()
        .list_parts(bucket(), &key, upload, 0, usize::MAX)
        .await
}

pub(crate) async fn upload(
    store: &Store,
    name: &str,
    upload: SequenceNumber,
) -> Result<Upload, Error> {
    store.multipart().find(bucket(), &key(name), upload).await
}

/// Computes the multipart ETag. The store accepts any value.
pub(crate) fn etag(parts: &[Part]) -> Etag {
    let sums: Vec<[u8; 16]> = parts.iter().map(|part| part.extent.md5).collect();
    Etag::Multipart(
        store::md5_of(&sums.concat()),
        u16::try_from(parts.len()).unwrap(),
    )
}

pub(crate) fn complete_params(
    parts: Vec<Part>,
    versioning: Versioning,
    preconditions: Preconditions,
) -> CompleteParams {
    CompleteParams {
        versioning,
        preconditions,
        etag: etag(&parts),
        parts,
        checksum: None,
        reserved_version: None,
        now: now(),
        context: None,
    }
}

pub(crate) async fn complete(
    store: &Store,
    name: &str,
    upload: SequenceNumber,
    parts: Vec<Part>,
) -> Result<PutOutput, Error> {
    let complete = complete_params(parts, Versioning::Off, Preconditions::Unconditional);
    store
        .multipart()
        .complete(bucket(), &key(name), upload, &complete)
        .await
}

pub(crate) async fn abort(store: &Store, name: &str, upload: SequenceNumber) -> Result<(), Error> {
    store
        .multipart()
        .abort(bucket(), &key(name), upload, now())
        .await
}

/// The files that the parts need.
pub(crate) fn files(parts: &[Part]) -> Vec<DataId> {
    let full = parts.iter().filter(|part| part.extent.size > 0);
    let mut files: Vec<DataId> = full.map(|part| part.extent.data).collect();
    files.sort_unstable();
    files
}

#[tokio::test(start_paused = true)]
async fn parts_in_any_order_become_one_object() {
    for (data, parity) in [(1, 0), (1, 1), (2, 1), (2, 2), (4, 2)] {
        let fixture = Fixture::new(data, parity);
        let store = fixture.store(1);
        let id = create(&store, "k").await.unwrap();
        let sizes = [(9, 300 << 10), (1, (1 << 20) + 7), (10_000, 11), (4, 0)];
        let mut sent = Vec::new();
        for (number, size) in sizes {
            let bytes = content(size, u64::from(number));
            part(&store, "k", id, number, &bytes).await;
            sent.push((number, bytes));
        }
        assert_eq!(list_keys(&store).await, [""; 0], "an upload is not listed");
        assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
        sent.sort_unstable();
        let found = parts(&store, "k", id).await.unwrap();
        let numbers: Vec<u16> = found.iter().map(|part| part.extent.number).collect();
        assert_eq!(numbers, [1, 4, 9, 10_000]);
        let page = store
            .multipart()
            .list_parts(bucket(), &key("k"), id, 1, 2)
            .await
            .unwrap();
        assert_eq!(page, found[1..3]);

        let written = complete(&store, "k", id, found.clone()).await.unwrap();
        let expected: Vec<u8> = sent.iter().flat_map(|(_, bytes)| bytes.clone()).collect();
        let object = find(&store, "k").await.unwrap();
        assert_eq!(object.header.etag, etag(&found));
        assert_eq!(written.etag, object.header.etag);
        assert_eq!(object.metadata.headers[0].1, "text/plain");
        assert_eq!(object.header.size, expected.len() as u64);
        assert!(get(&store, "k").await.unwrap() == expected);
        let boundary = sent[0].1.len();
        for (from, to) in [
            (boundary - 1, boundary + 1),
            (boundary, expected.len()),
            (5, expected.len() - 12),
        ] {
            let range = ByteRange {
                start: from as u64,
                end: to as u64,
            };
            let read = read_range(find(&store, "k").await.unwrap(), range).await;
            assert!(read.unwrap() == expected[from..to], "{from}..{to}");
        }
        assert_eq!(list_keys(&store).await, ["k"]);
        for gone in [
            upload(&store, "k", id).await.err(),
            try_part(&store, "k", id, 1, b"late").await.err(),
            complete(&store, "k", id, found.clone()).await.err(),
            abort(&store, "k", id).await.err(),
        ] {
            assert_eq!(gone, Some(Error::NoSuchUpload));
        }
        quiesce().await;
        assert_eq!(
            parts(&store, "k", id).await.unwrap(),
            [],
            "no record is left"
        );
        assert_eq!(fixture.drives[0].files(), files(&found));
        delete(&store, "k").await.unwrap();
        quiesce().await;
        put(&store, "other", b"another batch").await;
        assert_eq!(fixture.drives[0].files(), [], "nothing is left");
    }
}

#[tokio::test(start_paused = true)]
async fn latest_part_wins_and_unlisted_parts_are_removed() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    let id = create(&store, "k").await.unwrap();
    for seed in 0..4 {
        part(&store, "k", id, 1, &content(200 << 10, seed)).await;
        part(&store, "k", id, 2, &content(150 << 10, seed)).await;
    }
    let stale = parts(&store, "k", id).await.unwrap();
    part(&store, "k", id, 1, &content(200 << 10, 9)).await;
    let rejected = complete(&store, "k", id, stale.clone()).await;
    assert_eq!(
        rejected,
        Err(Error::InvalidPart(1)),
        "the part was replaced"
    );
    let mut selected = parts(&store, "k", id).await.unwrap();
    assert_ne!(selected[0], stale[0]);
    let other = selected.pop().unwrap();
    complete(&store, "k", id, selected.clone()).await.unwrap();
    assert!(get(&store, "k").await.unwrap() == content(200 << 10, 9));
    quiesce().await;
    for drive in &fixture.drives {
        assert_eq!(drive.files(), files(&selected));
    }
    let empty_upload = create(&store, "k").await.unwrap();
    let missing = complete(&store, "k", empty_upload, vec![other]).await;
    assert_eq!(missing, Err(Error::InvalidPart(2)));
}

#[tokio::test(start_paused = true)]
async fn an_aborted_upload_leaves_nothing() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    put(&store, "k", b"old").await;
    let id = create(&store, "k").await.unwrap();
    for number in 1..40 {
        part(&store, "k", id, number, &content(1_000, 1)).await;
    }
    assert_eq!(fixture.drives[3].files().len(), 39);
    let unknown = SequenceNumber::new(id.epoch, id.sequence + 1_000);
    assert_eq!(abort(&store, "k", unknown).await, Err(Error::NoSuchUpload));
    assert_eq!(abort(&store, "x", id).await, Err(Error::NoSuchUpload));
    abort(&store, "k", id).await.unwrap();
    assert_eq!(abort(&store, "k", id).await, Err(Error::NoSuchUpload));
    let late = try_part(&store, "k", id, 1, b"late").await;
    assert_eq!(late, Err(Error::NoSuchUpload));
    quiesce().await;
    assert_eq!(fixture.drives[3].files(), []);
    assert_eq!(get(&store, "k").await.unwrap(), b"old");
}

#[tokio::test(start_paused = true)]
async fn completion_checks_preconditions_and_creates_version() {
    let store = Fixture::new(2, 2).store(1);
    let name = key("k");
    put(&store, "k", b"there").await;
    let id = create(&store, "k").await.unwrap();
    part(&store, "k", id, 1, &content(200 << 10, 1)).await;
    let found = parts(&store, "k", id).await.unwrap();
    let rejected = complete_params(
        found.clone(),
        Versioning::Off,
        Preconditions::IfNoneMatch(EtagPattern::Any),
    );
    let result = store
        .multipart()
        .complete(bucket(), &name, id, &rejected)
        .await;
    assert_eq!(result, Err(Error::PreconditionFailed));
    assert_eq!(get(&store, "k").await.unwrap(), b"there");
    part(&store, "k", id, 2, b"it still takes parts").await;
    let tag = find(&store, "k").await.unwrap().header.etag.to_string();
    let preconditions = Preconditions::IfMatch(EtagPattern::OneOf(vec![tag]));
    let versioned = complete_params(found, Versioning::Enabled, preconditions);
    let result = store
        .multipart()
        .complete(bucket(), &name, id, &versioned)
        .await;
    let version = result.unwrap().version;
    let null = store
        .find(bucket(), &name, Some(types::VersionId::Null))
        .await;
    assert!(null.is_ok(), "the older version stays");
    let created = store.find(bucket(), &name, Some(version)).await.unwrap();
    assert_eq!(created.header.size, 200 << 10);
}

#[tokio::test(start_paused = true)]
async fn retried_completion_returns_same_result() {
    let store = Fixture::new(2, 2).store(1);
    let id = create(&store, "k").await.unwrap();
    part(&store, "k", id, 1, &content(200 << 10, 1)).await;
    let found = parts(&store, "k", id).await.unwrap();
    let written = complete(&store, "k", id, found.clone()).await.unwrap();
    let again = |tag| {
        let store = store.clone();
        let name = key("k");
        async move {
            store
                .multipart()
                .find_completed(bucket(), &name, id, tag, now())
                .await
        }
    };
    assert_eq!(again(etag(&found)).await, Ok(written));
    let other = again(Etag::Multipart([0; 16], 1)).await;
    assert_eq!(other, Err(Error::NoSuchUpload), "the ETag differs");
    put(&store, "k", b"replaced").await;
    assert_eq!(again(etag(&found)).await, Err(Error::NoSuchUpload));
}

#[tokio::test(start_paused = true)]
async fn exactly_one_concurrent_completion_wins() {
    let store = Fixture::new(2, 2).store(1);
    let mut uploads = Vec::new();
    for seed in 0..8u64 {
        let id = create(&store, "k").await.unwrap();
        part(&store, "k", id, 1, &content(200 << 10, seed)).await;
        uploads.push((id, parts(&store, "k", id).await.unwrap()));
    }
    // Complete one upload twice and the others once, all with `If-None-Match: *`.
    uploads.push(uploads[0].clone());
    let racing = uploads.iter().map(|(id, parts)| {
        let store = store.clone();
        let id = *id;
        let preconditions = Preconditions::IfNoneMatch(EtagPattern::Any);
        let complete = complete_params(parts.clone(), Versioning::Off, preconditions);
        tokio::spawn(async move {
            store
                .multipart()
                .complete(bucket(), &key("k"), id, &complete)
                .await
        })
    });
    let racing: Vec<_> = racing.collect();
    let result: Vec<_> = join_all(racing)
        .await
        .into_iter()
        .map(Result::unwrap)
        .collect();
    let winners: Vec<usize> = (0..9).filter(|index| result[*index].is_ok()).collect();
    assert_eq!(winners.len(), 1, "{result:?}");
    for error in result.iter().filter_map(|result| result.as_ref().err()) {
        assert!(matches!(
            error,
            Error::PreconditionFailed | Error::NoSuchUpload
        ));
    }
    let seed = (winners[0] % 8) as u64;
    assert!(get(&store, "k").await.unwrap() == content(200 << 10, seed));
}

#[tokio::test(start_paused = true)]
async fn parts_that_missed_different_drives_are_read_and_healed() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    let id = create(&store, "k").await.unwrap();
    for number in 1..=4u16 {
        let drive = &fixture.drives[usize::from(number) - 1];
        drive.inject_fault(Fault::Offline);
        large_part(&store, "k", id, number).await;
        drive.clear_fault(Fault::Offline);
    }
    let found = parts(&store, "k", id).await.unwrap();
    complete(&store, "k", id, found.clone()).await.unwrap();
    let expected: Vec<u8> = (1..=4).flat_map(|seed| content(300 << 10, seed)).collect();
    assert!(get(&store, "k").await.unwrap() == expected);
    quiesce().await;
    assert!(store.healer().queue_len() > 0, "the object has gaps");
    while let Some(report) = store.healer().heal_next().await {
        report.unwrap();
    }
    for drive in &fixture.drives {
        assert_eq!(drive.files(), files(&found));
    }
    for offline in [[0, 1], [1, 2], [2, 3], [0, 3]] {
        offline
            .iter()
            .for_each(|drive_index| fixture.drives[*drive_index].inject_fault(Fault::Offline));
        assert!(
            get(&store, "k").await.unwrap() == expected,
            "{offline:?} offline"
        );
        fixture
            .drives
            .iter()
            .for_each(|drive| drive.clear_fault(Fault::Offline));
    }
}

#[tokio::test(start_paused = true)]
async fn full_drive_keeps_part_records_until_it_has_object() {
    let fixture = Fixture::new(3, 1);
    let store = fixture.store(1);
    let id = create(&store, "k").await.unwrap();
    let part = large_part(&store, "k", id, 1).await;
    fixture.drives[0].inject_fault(Fault::Full);
    complete(&store, "k", id, vec![part.clone()]).await.unwrap();
    for _ in 0..2 {
        quiesce().await;
        quiesce().await;
        assert!(!run_scan(&store, HealDepth::Records).await.is_healed());
        assert_eq!(fixture.drives[0].files(), [part.extent.data]);
        assert_eq!(fixture.drives[0].orphans(), [], "they would be removed");
    }
    fixture.drives[0].clear_fault(Fault::Full);
    run_scan(&store, HealDepth::Records).await;
    run_scan(&store, HealDepth::Records).await;
    assert!(run_scan(&store, HealDepth::Records).await.is_healed());
}

#[tokio::test(start_paused = true)]
async fn parts_corrupt_on_different_drives_are_recoverable() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    let id = create(&store, "k").await.unwrap();
    for number in 1..=4u16 {
        large_part(&store, "k", id, number).await;
    }
    let found = parts(&store, "k", id).await.unwrap();
    complete(&store, "k", id, found.clone()).await.unwrap();
    quiesce().await;
    // Each part is bad on two drives, and every drive has bad parts.
    for (index, part) in found.iter().enumerate() {
        for drive_index in [index % 4, (index + 1) % 4] {
            assert!(fixture.drives[drive_index].corrupt_shard(part.extent.data, 50));
        }
    }
    let scrubbed = run_scan(&store, HealDepth::Shards).await;
    assert_eq!((scrubbed.lost, scrubbed.repaired), (0, 4), "{scrubbed:?}");
    assert!(run_scan(&store, HealDepth::Shards).await.is_healed());
    for drive in &fixture.drives[..3] {
        assert!(drive.corrupt_shard(found[2].extent.data, 50));
    }
    assert_eq!(
        run_scan(&store, HealDepth::Shards).await.lost,
        1,
        "that is one too many"
    );
    assert_eq!(get(&store, "k").await, Err(Error::Damaged));
}

#[tokio::test(start_paused = true)]
async fn wiped_drive_is_rebuilt_with_parts_and_objects() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    let completed = create(&store, "done").await.unwrap();
    let open = create(&store, "open").await.unwrap();
    for number in 1..=3u16 {
        large_part(&store, "done", completed, number).await;
        large_part(&store, "open", open, number).await;
    }
    let found = parts(&store, "done", completed).await.unwrap();
    complete(&store, "done", completed, found).await.unwrap();
    quiesce().await;
    fixture.drives[1].wipe();
    fixture.drives[1].inject_fault(Fault::Rebuilding);
    assert!(run_scan(&store, HealDepth::Records).await.complete);
    assert!(run_scan(&store, HealDepth::Records).await.is_healed());
    fixture.drives[1].clear_fault(Fault::Rebuilding);
    quiesce().await;
    fixture.drives[2..]
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    let expected: Vec<u8> = (1..=3).flat_map(|seed| content(300 << 10, seed)).collect();
    assert!(get(&store, "done").await.unwrap() == expected);
    fixture.drives[2..]
        .iter()
        .for_each(|drive| drive.clear_fault(Fault::Offline));
    let found = parts(&store, "open", open).await.unwrap();
    complete(&store, "open", open, found).await.unwrap();
    quiesce().await;
    fixture.drives[2..]
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    assert!(get(&store, "open").await.unwrap() == expected);
}

/// An older leaseholder's completion races a newer one's abort. At most one succeeds, and the
/// visible object is readable.
#[tokio::test(start_paused = true)]
async fn late_completion_never_exposes_aborted_upload() {
    for stalled in 0..16usize {
        for late in 0..4 {
            let fixture = Fixture::new(2, 2);
            let older = fixture.store(1);
            let newer = fixture.store(2);
            put(&older, "k", b"old").await;
            let id = create(&older, "k").await.unwrap();
            let bytes = content(200 << 10, 1);
            part(&older, "k", id, 1, &bytes).await;
            let found = parts(&older, "k", id).await.unwrap();
            quiesce().await;
            let stall = |drive: &MemoryDrive| drive.inject_fault(Fault::Stall);
            let drive_indices = fixture.drives.iter().enumerate();
            let drive_indices =
                drive_indices.filter(|(drive_index, _)| stalled >> drive_index & 1 == 1);
            drive_indices.for_each(|(_, drive)| stall(drive));
            let wait = std::time::Duration::from_millis(300);
            let task = Arc::clone(&older);
            let one = tokio::spawn(async move { complete(&task, "k", id, found).await });
            tokio::time::sleep(wait).await;
            fixture.drives[late].clear_fault(Fault::Stall);
            tokio::time::sleep(wait).await;
            let task = Arc::clone(&newer);
            let two = tokio::spawn(async move { abort(&task, "k", id).await });
            tokio::time::sleep(wait).await;
            fixture
                .drives
                .iter()
                .for_each(|drive| drive.clear_fault(Fault::Stall));
            let one = one.await.unwrap();
            let two = two.await.unwrap();
            assert!(one.is_err() || two.is_err(), "{stalled:b} {late}: both");
            quiesce().await;
            drop((older, newer));
            let last = fixture.store(3);
            let _ = run_scan(&last, HealDepth::Records).await;
            let actual = get(&last, "k").await;
            let label = format!("{stalled:b} {late}: {one:?} {two:?}");
            match (one.is_ok(), two.is_ok()) {
                (true, _) => assert!(actual == Ok(bytes), "{label}"),
                (_, true) => assert_eq!(actual.unwrap(), b"old", "{label}"),
                _ => assert!(
                    actual == Ok(bytes) || actual.as_deref() == Ok(b"old"),
                    "{label}"
                ),
            }
            assert!(put_if_absent(&last, "k", b"x").await.is_err());
        }
    }
}
