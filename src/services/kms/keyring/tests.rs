use std::cell::Cell;

use super::cache::ENTRIES_MAX;
use super::*;

const EXPIRY: Duration = Duration::from_secs(300);

fn keyring(keys: &[(&str, u8)]) -> Keyring {
    let key = |(name, byte): &(&str, u8)| ((*name).to_owned(), KeyEncryptionKey::new([*byte; 32]));
    let keys = Box::new(StaticKeys(keys.iter().map(key).collect()));
    Keyring::new(DeploymentId::from_bytes([7; 16]), keys, Vec::new(), EXPIRY)
}

#[tokio::test]
async fn bucket_key_unwraps_only_with_its_master_key_version() {
    let bucket = BucketId::from_u64(1);
    let (mut wrapped, key) = keyring(&[("a", 1)])
        .bucket_key(bucket, None, 0)
        .await
        .unwrap();
    let both = keyring(&[("a", 2), ("a", 1)]);
    assert!(both.unwrap_key(bucket, &wrapped).await.unwrap() == key);
    assert!(
        both.unwrap_key(BucketId::from_u64(2), &wrapped)
            .await
            .unwrap()
            != key
    );
    assert!(both.bucket_key(bucket, None, 0).await.unwrap().1 != key);
    for (keys, error) in [
        (("a", 2), Error::WrongKey("a".to_owned())),
        (("b", 1), Error::NoSuchKey("a".to_owned())),
    ] {
        assert_eq!(
            keyring(&[keys]).unwrap_key(bucket, &wrapped).await.err(),
            Some(error)
        );
    }
    wrapped.source = "kes".to_owned();
    let unknown_source = Error::NoSuchKey("kes/a".to_owned());
    assert_eq!(
        both.unwrap_key(bucket, &wrapped).await.err(),
        Some(unknown_source)
    );
}

#[tokio::test(start_paused = true)]
async fn source_is_queried_after_expiry_and_for_new_generation() {
    let keyring = keyring(&[("a", 1)]);
    for (wait, key_generation, requests) in [(0, 0, 2), (299, 0, 2), (1, 0, 3), (0, 1, 5)] {
        sleep(Duration::from_secs(wait)).await;
        keyring
            .bucket_key(BucketId::from_u64(1), None, key_generation)
            .await
            .unwrap();
        assert_eq!(keyring.health().succeeded, requests);
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_callers_share_failure_which_is_not_cached() {
    let cache = Cache::<u8, u8>::new(EXPIRY);
    let calls = Cell::new(0);
    let fail = || async {
        calls.set(calls.get() + 1);
        sleep(Duration::from_secs(5)).await;
        Err(Error::Unavailable("slow".to_owned()))
    };
    let (one, other) = tokio::join!(cache.get_or_load(&1, fail()), cache.get_or_load(&1, fail()));
    assert_eq!((one.is_err(), other.is_err(), calls.get()), (true, true, 1));
    assert_eq!(cache.get_or_load(&1, async { Ok(7) }).await, Ok(7));
}

#[tokio::test(start_paused = true)]
async fn the_cache_is_bounded_in_number_and_age() {
    let cache = Cache::new(EXPIRY);
    let value = Arc::new(());
    for key in 0..2 * ENTRIES_MAX {
        cache
            .get_or_load(&key, async { Ok(Arc::clone(&value)) })
            .await
            .unwrap();
    }
    assert!(Arc::strong_count(&value) <= ENTRIES_MAX + 1);
    sleep(EXPIRY).await;
    cache.evict_expired();
    assert_eq!(Arc::strong_count(&value), 1);
}
