//! A drive loses its newest writes, as when it is restored from a backup. It starts rebuilding with
//! records that were deleted since.

use drive::Fault;
use store::{Error, HealDepth, PutParams, Store, Versioning};

use crate::fixture::{
    Fixture, delete_version, get, get_version, grant, headers, put_params, quiesce, try_put,
};
use crate::heal_scan::{run_scan, verified_drives};
use crate::uploads::{complete, create, part};

/// Deletes a version, collects its tombstone and rolls one drive back to before the deletion.
async fn delete_and_roll_back(fixture: &Fixture, store: &Store, delete: impl AsyncFnOnce()) {
    quiesce().await;
    fixture.drives[2].inject_fault(Fault::IgnoreSync);
    delete().await;
    grant(store, 2);
    for _ in 0..3 {
        run_scan(store, HealDepth::Records).await;
    }
    assert!(
        headers(&fixture.drives[2], "k").await.len() <= 1,
        "collected"
    );
    fixture.drives[2].inject_fault(Fault::Rebuilding);
    fixture.drives[2].crash();
    fixture.drives[2].clear_fault(Fault::IgnoreSync);
}

/// Rebuilds the drive, which must not finish until the stale records are discarded.
async fn rebuild(fixture: &Fixture, store: &Store) {
    fixture.drives[2].inject_fault(Fault::DiscardError);
    assert!(
        !verified_drives(store).await.contains(&2),
        "stale records remain"
    );
    fixture.drives[2].clear_fault(Fault::DiscardError);
    run_scan(store, HealDepth::Records).await;
    assert!(verified_drives(store).await.contains(&2));
    fixture.drives[2].clear_fault(Fault::Rebuilding);
}

#[tokio::test(start_paused = true)]
async fn rolled_back_drive_does_not_resurrect_object() {
    for (data, parity) in [(1, 2), (2, 2)] {
        let fixture = Fixture::new(data, parity);
        let store = fixture.store(1);
        try_put(&store, "k", &put_params(4), b"old!").await.unwrap();
        let delete = async || {
            delete_version(&store, "k", Versioning::Off, None)
                .await
                .unwrap();
        };
        delete_and_roll_back(&fixture, &store, delete).await;
        assert_eq!(
            get(&store, "k").await,
            Err(Error::NoSuchKey),
            "{data}+{parity}: rebuilding"
        );
        rebuild(&fixture, &store).await;
        assert_eq!(
            get(&store, "k").await,
            Err(Error::NoSuchKey),
            "{data}+{parity}: voting"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn rolled_back_drive_does_not_resurrect_multipart_object() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    let id = create(&store, "k").await.unwrap();
    let parts = vec![part(&store, "k", id, 1, b"part").await];
    complete(&store, "k", id, parts).await.unwrap();
    let delete = async || {
        delete_version(&store, "k", Versioning::Off, None)
            .await
            .unwrap();
    };
    delete_and_roll_back(&fixture, &store, delete).await;
    assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey), "rebuilding");
    rebuild(&fixture, &store).await;
    assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey), "voting");
}

/// The next version names the deleted one as its predecessor.
#[tokio::test(start_paused = true)]
async fn rolled_back_drive_does_not_resurrect_older_version() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    let put = PutParams {
        versioning: Versioning::Enabled,
        ..put_params(4)
    };
    let deleted = try_put(&store, "k", &put, b"old!").await.unwrap().version;
    try_put(&store, "k", &put, b"new!").await.unwrap();
    let delete = async || {
        let result = delete_version(&store, "k", Versioning::Enabled, Some(deleted)).await;
        result.unwrap();
    };
    delete_and_roll_back(&fixture, &store, delete).await;
    assert!(
        get_version(&store, "k", Some(deleted)).await == Err(Error::NoSuchVersion),
        "rebuilding"
    );
    rebuild(&fixture, &store).await;
    assert!(
        get_version(&store, "k", Some(deleted)).await == Err(Error::NoSuchVersion),
        "voting"
    );
    assert_eq!(get(&store, "k").await.unwrap(), b"new!");
}
