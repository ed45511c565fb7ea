//! Objects on healthy drives.

use std::time::Duration;

use drive::MemoryDrive;
use futures_util::StreamExt;
use store::{Error, EtagPattern, Preconditions, PutParams, Versioning};
use types::{ByteRange, VersionId};

use crate::fixture::{
    Fixture, bucket, content, delete, delete_version, find, get, get_version, key, put,
    put_if_absent, put_params, read_range, try_put,
};

const SIZES: [usize; 9] = [
    0,
    1,
    4 << 10,
    128 << 10,
    (128 << 10) + 1,
    (1 << 20) - 1,
    1 << 20,
    (1 << 20) + 1,
    (5 << 20) + 3,
];

#[tokio::test(start_paused = true)]
async fn objects_round_trip_for_all_sizes_and_geometries() {
    for (data, parity) in [(1, 0), (1, 1), (2, 1), (2, 2), (4, 2)] {
        let store = Fixture::new(data, parity).store(1);
        for (seed, size) in SIZES.into_iter().enumerate() {
            let name = format!("o{size}");
            let bytes = content(size, seed as u64);
            let written = put(&store, &name, &bytes).await;
            let found = find(&store, &name).await.unwrap();
            assert_eq!(found.header.size, size as u64);
            assert_eq!(found.header.etag, written.etag);
            assert_eq!(written.etag, types::Etag::Md5(store::md5_of(&bytes)));
            assert_eq!(found.metadata.user[0].1, "grey");
            let range = ByteRange::full(found.header.size);
            assert!(read_range(found, range).await.unwrap() == bytes, "{size}");
        }
        assert_eq!(store.counters().bad_shards(), 0);
        assert_eq!(store.healer().queue_len(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn range_reads_return_requested_bytes() {
    let store = Fixture::new(4, 2).store(1);
    for size in SIZES {
        let bytes = content(size, 3);
        put(&store, "k", &bytes).await;
        let edges = [0, 1, size / 3, size / 2, 1 << 18, 1 << 20, size];
        for from in edges.into_iter().filter(|from| *from <= size) {
            for to in edges.into_iter().filter(|to| (from..=size).contains(to)) {
                let range = ByteRange {
                    start: from as u64,
                    end: to as u64,
                };
                let part = read_range(find(&store, "k").await.unwrap(), range).await;
                assert!(part.unwrap() == bytes[from..to], "{size}: {from}..{to}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn put_overwrites_and_delete_removes() {
    let store = Fixture::new(2, 2).store(1);
    assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
    for size in [10, 300 << 10, 0, 5] {
        let bytes = content(size, size as u64);
        put(&store, "k", &bytes).await;
        assert_eq!(get(&store, "k").await, Ok(bytes));
    }
    assert!(delete(&store, "k").await.is_ok());
    assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
    assert!(
        delete(&store, "k").await.is_ok(),
        "deleting nothing is fine"
    );
    put(&store, "k", b"again").await;
    assert_eq!(get(&store, "k").await.unwrap(), b"again");
}

#[tokio::test(start_paused = true)]
async fn versions_are_retained_hidden_by_markers_and_deleted_by_id() {
    let store = Fixture::new(2, 2).store(1);
    let versioned_params = |size| PutParams {
        versioning: Versioning::Enabled,
        ..put_params(size)
    };
    put(&store, "k", b"before").await;
    let one = content(9, 1);
    let two = content(200 << 10, 2);
    let first = try_put(&store, "k", &versioned_params(one.len()), &one).await;
    let second = try_put(&store, "k", &versioned_params(two.len()), &two).await;
    let first = first.unwrap().version;
    let second = second.unwrap().version;
    assert_eq!(get(&store, "k").await.unwrap(), two);
    assert_eq!(get_version(&store, "k", Some(first)).await.unwrap(), one);
    let null = get_version(&store, "k", Some(VersionId::Null)).await;
    assert_eq!(null.unwrap(), b"before");

    let marker = delete_version(&store, "k", Versioning::Enabled, None).await;
    let marker = marker.unwrap().version.unwrap();
    let hidden = get(&store, "k").await;
    assert!(matches!(hidden, Err(Error::DeleteMarker { version, .. }) if version == marker));
    let gone = delete_version(&store, "k", Versioning::Enabled, Some(marker)).await;
    assert!(gone.unwrap().marker);
    assert_eq!(get(&store, "k").await.unwrap(), two);
    let gone = delete_version(&store, "k", Versioning::Enabled, Some(second)).await;
    assert!(gone.is_ok());
    assert_eq!(get(&store, "k").await.unwrap(), one);
    let gone = get_version(&store, "k", Some(second)).await;
    assert_eq!(gone, Err(Error::NoSuchVersion));
}

#[tokio::test(start_paused = true)]
async fn body_length_mismatch_stores_nothing() {
    let store = Fixture::new(2, 2).store(1);
    for size in [0, 10, 128 << 10, 3 << 20] {
        let bytes = content(size, 1);
        for declared in [size.wrapping_sub(1), size + 1, size + (1 << 20)] {
            if declared > 10 << 20 {
                continue;
            }
            let result = try_put(&store, "k", &put_params(declared), &bytes).await;
            let is_length_error = matches!(result, Err(Error::BodyLength { .. }));
            assert!(is_length_error, "{size} as {declared}: {result:?}");
        }
    }
    assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
}

#[tokio::test(start_paused = true)]
async fn exactly_one_concurrent_if_none_match_write_wins() {
    let store = Fixture::new(2, 2).store(1);
    let writers = (0..16u8).map(|writer| {
        let store = store.clone();
        let size = if writer.is_multiple_of(2) {
            100
        } else {
            200 << 10
        };
        tokio::spawn(async move { put_if_absent(&store, "k", &vec![writer; size]).await })
    });
    let mut winner = None;
    let writers: Vec<_> = writers.collect();
    for (number, writer) in (0..16u8).zip(writers) {
        match writer.await.unwrap() {
            Ok(_) => assert_eq!(winner.replace(number), None, "two winners"),
            Err(error) => assert_eq!(error, Error::PreconditionFailed),
        }
    }
    let bytes = get(&store, "k").await.unwrap();
    assert_eq!(bytes.first().copied(), winner);
}

#[tokio::test(start_paused = true)]
async fn exactly_one_concurrent_if_match_write_wins() {
    let store = Fixture::new(2, 1).store(1);
    let seen = put(&store, "k", b"seen").await.etag.to_string();
    let writers: Vec<_> = (0..8u8)
        .map(|writer| {
            let store = store.clone();
            let seen = seen.clone();
            tokio::spawn(async move {
                let put = PutParams {
                    preconditions: Preconditions::IfMatch(EtagPattern::OneOf(vec![seen])),
                    ..put_params(1)
                };
                try_put(&store, "k", &put, &[writer]).await
            })
        })
        .collect();
    let mut winners = Vec::new();
    for (number, writer) in (0..8u8).zip(writers) {
        match writer.await.unwrap() {
            Ok(_) => winners.push(number),
            Err(error) => assert_eq!(error, Error::PreconditionFailed),
        }
    }
    assert_eq!(get(&store, "k").await.unwrap(), winners);
}

#[tokio::test(start_paused = true)]
async fn preconditions_can_be_checked_before_write() {
    let store = Fixture::new(2, 2).store(1);
    let check = async |preconditions: Preconditions| {
        store
            .check_preconditions(bucket(), &key("k"), &preconditions)
            .await
    };
    let other = || EtagPattern::OneOf(vec!["0".to_owned()]);
    assert_eq!(
        check(Preconditions::IfNoneMatch(EtagPattern::Any)).await,
        Ok(())
    );
    assert_eq!(
        check(Preconditions::IfMatch(EtagPattern::Any)).await,
        Err(Error::NoSuchKey)
    );
    put(&store, "k", b"x").await;
    assert_eq!(check(Preconditions::Unconditional).await, Ok(()));
    assert_eq!(
        check(Preconditions::IfMatch(EtagPattern::Any)).await,
        Ok(())
    );
    assert_eq!(check(Preconditions::IfNoneMatch(other())).await, Ok(()));
    let failed = Err(Error::PreconditionFailed);
    assert_eq!(
        check(Preconditions::IfNoneMatch(EtagPattern::Any)).await,
        failed
    );
    assert_eq!(check(Preconditions::IfMatch(other())).await, failed);
    let marked = delete_version(&store, "k", Versioning::Enabled, None).await;
    assert!(marked.unwrap().marker);
    assert_eq!(
        check(Preconditions::IfNoneMatch(EtagPattern::Any)).await,
        Ok(())
    );
}

/// Drives must keep the shard files of an open read.
#[tokio::test(start_paused = true)]
async fn open_read_survives_overwrite_and_delete() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    let second = Duration::from_secs(1);
    for size in [3 << 20, 200_000] {
        let bytes = content(size, 1);
        put(&store, "k", &bytes).await;
        let before: Vec<_> = fixture.drives.iter().map(MemoryDrive::files).collect();
        let found = find(&store, "k").await.unwrap();
        let range = ByteRange::full(found.header.size);
        let mut replaced = Box::pin(found.stream(range));
        let mut deleted = Box::pin(find(&store, "k").await.unwrap().stream(range));
        let mut read = replaced.next().await.unwrap().unwrap().to_vec();
        put(&store, "k", &content(size, 2)).await;
        // After the watermark and one more batch, the first version has no record.
        tokio::time::sleep(second).await;
        put(&store, "other", b"x").await;
        for (drive, before) in fixture.drives.iter().zip(&before) {
            assert!(before.iter().all(|data| !drive.files().contains(data)));
        }
        while let Some(chunk) = replaced.next().await {
            read.extend_from_slice(&chunk.unwrap());
        }
        assert!(read == bytes, "{size}: replaced");
        delete(&store, "k").await.unwrap();
        tokio::time::sleep(second).await;
        put(&store, "other", b"x").await;
        let mut read = Vec::new();
        while let Some(chunk) = deleted.next().await {
            read.extend_from_slice(&chunk.unwrap());
        }
        assert!(
            read == bytes,
            "{size}: and then deleted, before its first byte"
        );
        assert_eq!(store.counters().bad_shards(), 0);
        assert_eq!(store.healer().queue_len(), 0, "nothing needs healing");
    }
}

/// With idle cores, the stripes are read on other threads.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn large_body_is_read_correctly_on_other_threads() {
    let fixture = Fixture::new(2, 2);
    let bytes = content(11 << 20 | 5, 1);
    let store = fixture.store(1);
    put(&store, "k", &bytes).await;
    fixture.drives[0].inject_fault(drive::Fault::Offline);
    assert!(get(&store, "k").await.unwrap() == bytes);
}
