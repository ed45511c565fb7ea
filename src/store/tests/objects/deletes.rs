//! Deleting what a put that was cut off left on some drives.

use std::sync::atomic::Ordering;

use drive::{Discard, Drive, Fault, Fence, Twin};
use store::{Depth, Error, Put, Store, Versioning};
use types::{Head, VersionId};

use crate::recount::walk;
use crate::rig::{
    Rig, calm, delete, delete_version, get, heads, put, put_of, register, slot_of, try_put, version,
};
use crate::upload_crashes::mortal;

/// A put reaches two drives that no read quorum need meet, and its process ends: so many by its
/// turn, and then these.
async fn cut_off(versioning: Versioning, writes: usize, late: &[usize]) -> Rig {
    let rig = Rig::new(2, 2);
    put(&rig.store(1), "another", b"batch").await;
    let (store, left) = mortal(&rig, 2, writes, late);
    let limit = std::time::Duration::from_secs(30);
    let put = Put {
        versioning,
        ..put_of(4)
    };
    let done = tokio::time::timeout(limit, try_put(&store, "k", &put, b"late")).await;
    assert!(!matches!(done, Ok(Ok(_))), "{done:?}");
    assert_eq!(left.load(Ordering::Relaxed), 0);
    drop(store);
    calm().await;
    rig.crash();
    rig
}

#[tokio::test(start_paused = true)]
async fn what_was_deleted_is_not_finished_later() {
    let rig = cut_off(Versioning::Off, 0, &[2, 3]).await;
    let store = rig.store(3);
    delete(&store, "k").await.unwrap();
    walk(&store, Depth::Rows).await;
    assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
}

/// However the null version is named, and whatever became of the bucket since.
#[tokio::test(start_paused = true)]
async fn nor_if_a_drive_that_may_have_it_was_away() {
    let null = Some(VersionId::Null);
    let cases = [
        (Versioning::Off, Versioning::Off, None),
        (Versioning::Off, Versioning::Off, null),
        (Versioning::Off, Versioning::Enabled, null),
        (Versioning::Suspended, Versioning::Suspended, null),
        (Versioning::Suspended, Versioning::Enabled, null),
    ];
    for ((then, now, version), away) in cases.iter().flat_map(|case| [(case, 0), (case, 1)]) {
        let rig = cut_off(*then, 1, &[1]).await;
        rig.twins[away].fail(Fault::Offline);
        let store = rig.store(3);
        delete_version(&store, "k", *now, *version).await.unwrap();
        rig.twins[away].mend(Fault::Offline);
        walk(&store, Depth::Rows).await;
        let what = format!("{then:?} {now:?} {version:?} {away}");
        assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey), "{what}");
    }
}

/// The tombstone of what nobody heard of stands in the history where it was made: what is written
/// then follows it, and older versions stay.
#[tokio::test(start_paused = true)]
async fn a_tombstone_of_nothing_keeps_the_versions_around_it() {
    let rig = Rig::new(2, 2);
    let store = rig.store(1);
    let versioned = Put {
        versioning: Versioning::Enabled,
        ..put_of(4)
    };
    let before = try_put(&store, "k", &versioned, b"old!").await.unwrap();
    rig.twins[3].fail(Fault::Offline);
    let null = Some(VersionId::Null);
    let gone = delete_version(&store, "k", Versioning::Enabled, null).await;
    assert_eq!(gone.unwrap().version, null);
    assert_eq!(get(&store, "k").await.unwrap(), b"old!");
    let after = try_put(&store, "k", &versioned, b"new!").await.unwrap();
    rig.twins[3].mend(Fault::Offline);
    calm().await;
    let store = rig.store(2);
    for _ in 0..2 {
        walk(&store, Depth::Rows).await;
    }
    for (written, bytes) in [(&before, b"old!"), (&after, b"new!")] {
        let found = version(&store, "k", Some(written.version)).await;
        assert_eq!(found.unwrap(), bytes);
    }
    assert_eq!(get(&store, "k").await.unwrap(), b"new!");
}

/// Takes rows of a key away, as a holder of their epoch does.
async fn forget(twin: &Twin, heads: &[Head]) {
    let gone = Discard {
        fence: Fence {
            slot: slot_of("k"),
            epoch: heads[0].order.epoch,
        },
        register: register("k"),
        rows: heads.iter().map(|head| (head.born, head.order)).collect(),
        keep: [].into(),
    };
    twin.discard(gone).await.unwrap();
}

/// A drive that lost a part of its index may show again what was collected long ago, and have no
/// more of it than the head. Fails if that is called lost: nothing would be healed ever after.
#[tokio::test(start_paused = true)]
async fn a_tombstone_of_which_only_the_head_is_left_is_collected() {
    let rig = Rig::new(2, 2);
    let store = rig.store(1);
    put(&store, "k", b"old!").await;
    delete(&store, "k").await.unwrap();
    calm().await;
    let head = heads(&rig.twins[3], "k").await[0];
    for twin in &rig.twins[..3] {
        forget(twin, &[head]).await;
    }
    assert!(rig.twins[3].flip_row(&register("k"), head.born, head.order));
    let store = rig.store(2);
    assert_eq!(walk(&store, Depth::Rows).await.lost, 0);
    assert!(walk(&store, Depth::Rows).await.is_healed());
    for twin in &rig.twins {
        assert_eq!(heads(twin, "k").await, []);
    }
}

/// A drive that goes offline while a tombstone is collected keeps it, and what it took away. Fails if the
/// tombstone is void because its row is damaged: the object would be back.
#[tokio::test(start_paused = true)]
async fn what_was_collected_but_for_a_damaged_tombstone_stays_deleted() {
    let rig = Rig::new(1, 2);
    let store = rig.store(1);
    put(&store, "k", b"old!").await;
    calm().await;
    delete(&store, "k").await.unwrap();
    let held = heads(&rig.twins[2], "k").await;
    assert_eq!(held.len(), 2, "not settled yet");
    for twin in &rig.twins[..2] {
        forget(twin, &held).await;
    }
    let tombstone = held[0];
    assert!(rig.twins[2].flip_row(&register("k"), tombstone.born, tombstone.order));
    let store = rig.store(2);
    assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
    walk(&store, Depth::Rows).await;
    assert!(walk(&store, Depth::Rows).await.is_healed());
    assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
}

/// Fails if the tombstone that one drive keeps voids the next version, which does not name it; or is voided by that, and
/// leaves what it took away.
#[tokio::test(start_paused = true)]
async fn a_collection_that_misses_a_drive_loses_nothing_and_brings_nothing_back() {
    let write = async |store: &Store, bytes: &[u8]| {
        let put = Put {
            versioning: Versioning::Enabled,
            ..put_of(bytes.len())
        };
        try_put(store, "k", &put, bytes).await.unwrap().version
    };
    for is_settled in [true, false] {
        let rig = Rig::new(2, 2);
        let store = rig.store(1);
        write(&store, b"first").await;
        let gone = Some(write(&store, b"second").await);
        calm().await;
        let deleted = delete_version(&store, "k", Versioning::Enabled, gone).await;
        deleted.unwrap();
        if is_settled {
            calm().await;
        }
        drop(store);
        let store = rig.store(2);
        rig.twins[0].fail(Fault::DiscardError);
        walk(&store, Depth::Rows).await;
        rig.twins[0].mend(Fault::DiscardError);
        rig.twins[0].fail(Fault::Offline);
        write(&store, b"third").await;
        if !is_settled {
            calm().await;
        }
        drop(store);
        rig.twins[0].mend(Fault::Offline);
        rig.twins[3].fail(Fault::Offline);
        let store = rig.store(3);
        walk(&store, Depth::Rows).await;
        assert_eq!(
            get(&store, "k").await,
            Ok(b"third".to_vec()),
            "{is_settled}"
        );
        let back = version(&store, "k", gone).await;
        assert_eq!(back, Err(Error::NoSuchVersion), "{is_settled}");
    }
}

/// Fails if a recount calls a key clean, and so settles all that drives have of it, while the put lies before the tombstone.
#[tokio::test(start_paused = true)]
async fn a_put_that_a_delete_overtook_is_taken_away_before_a_key_is_clean() {
    let rig = Rig::new(2, 2);
    put(&rig.store(1), "k", b"old").await;
    calm().await;
    let (dying, _) = mortal(&rig, 2, 1, &[]);
    assert!(try_put(&dying, "k", &put_of(4), b"late").await.is_err());
    let (store, twin) = (rig.store(3), &rig.twins[0]);
    twin.fail(Fault::Offline);
    delete(&store, "k").await.unwrap();
    twin.mend(Fault::Offline);
    twin.fail(Fault::DiscardError);
    assert_eq!(walk(&store, Depth::Rows).await.unhealed, 1);
    twin.mend(Fault::DiscardError);
    assert_eq!(walk(&store, Depth::Rows).await.unhealed, 0);
    assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
}
