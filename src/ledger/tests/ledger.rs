//! The ledger on drives in memory: what it keeps, and what it refuses to make up.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use auth::Owner;
use drive::{Drive, Fault, Twin};
use ledger::{
    Backup, ClusterSecret, Command, Error, Ledger, LedgerConfig, ProposeError, Refusal, Remains,
};
use tokio::time::timeout;
use types::Epoch;

fn twins(count: u8) -> Vec<Arc<Twin>> {
    let twin = |place| Arc::new(Twin::at(0, place));
    (0..count).map(twin).collect()
}

async fn open(twins: &[Arc<Twin>], secret: &ClusterSecret) -> Result<Arc<Ledger>, Error> {
    let drives = twins
        .iter()
        .map(|twin| Arc::clone(twin) as Arc<dyn Drive>)
        .collect();
    let ledger = Ledger::open(LedgerConfig::alone(drives, secret.clone(), 1)).await?;
    ledger.ready(Duration::from_secs(10)).await?;
    Ok(ledger)
}

fn create(name: &str) -> Command {
    Command::CreateBucket {
        name: name.into(),
        created_ms: 1,
    }
}

#[tokio::test]
async fn what_was_proposed_is_there_after_a_crash_of_all_drives() {
    let (twins, secret) = (twins(4), ClusterSecret::make().unwrap());
    let ledger = open(&twins, &secret).await.unwrap();
    for number in 0..20 {
        ledger
            .propose(create(&format!("bucket-{number}")))
            .await
            .unwrap();
        assert!(
            ledger
                .view()
                .buckets
                .contains_key(&format!("bucket-{number}"))
        );
    }
    let again = ledger.propose(create("bucket-3")).await;
    assert_eq!(again, Err(ProposeError::Refused(Refusal::BucketExists)));
    let before = ledger.view();
    ledger.close().await;
    twins.iter().for_each(|twin| twin.crash());
    let ledger = open(&twins, &secret).await.unwrap();
    assert_eq!(ledger.view(), before);
    let later = ledger.propose(create("later")).await.unwrap();
    assert!(
        before
            .buckets
            .values()
            .all(|bucket| bucket.id().as_u64() < later.as_u64())
    );
}

#[tokio::test]
async fn a_command_that_is_too_long_is_refused_before_the_log_takes_it() {
    let (twins, secret) = (twins(3), ClusterSecret::make().unwrap());
    let ledger = open(&twins, &secret).await.unwrap();
    let long = ledger.propose(create(&"x".repeat(4 << 20))).await;
    assert!(matches!(long, Err(ProposeError::Refused(Refusal::Full))));
    ledger.propose(create("short")).await.unwrap();
}

#[tokio::test]
async fn a_compacted_ledger_is_whole() {
    let (twins, secret) = (twins(3), ClusterSecret::make().unwrap());
    let ledger = open(&twins, &secret).await.unwrap();
    for number in 0..1_200 {
        ledger
            .propose(create(&format!("bucket-{number}")))
            .await
            .unwrap();
    }
    let before = ledger.view();
    ledger.close().await;
    let ledger = open(&twins, &secret).await.unwrap();
    assert_eq!(ledger.view(), before);
}

#[tokio::test]
async fn a_minority_of_drives_may_be_lost_and_is_made_good() {
    let (twins, secret) = (twins(4), ClusterSecret::make().unwrap());
    let ledger = open(&twins, &secret).await.unwrap();
    ledger.propose(create("one")).await.unwrap();
    twins[3].fail(Fault::Offline);
    ledger.propose(create("two")).await.unwrap();
    ledger.close().await;
    twins[3].mend(Fault::Offline);
    twins[0].wipe();
    let ledger = open(&twins, &secret).await.unwrap();
    assert_eq!(ledger.view().buckets.len(), 2);
    ledger.close().await;
    // What was wiped and what was stale is good again: any other drive may go now.
    twins[1].wipe();
    let ledger = open(&twins, &secret).await.unwrap();
    assert_eq!(ledger.view().buckets.len(), 2);
}

#[tokio::test]
async fn a_drive_that_hangs_does_not_hold_up_changes() {
    let (twins, secret) = (twins(4), ClusterSecret::make().unwrap());
    let ledger = open(&twins, &secret).await.unwrap();
    twins[1].fail(Fault::Stall);
    for name in ["one", "two"] {
        let made = timeout(Duration::from_secs(5), ledger.propose(create(name)));
        made.await.unwrap().unwrap();
    }
    ledger.close().await;
    twins[1].mend(Fault::Stall);
    // It got everything in the end: any other drive may go now.
    twins[0].wipe();
    let ledger = open(&twins, &secret).await.unwrap();
    assert_eq!(ledger.view().buckets.len(), 2);
}

/// Fails if a node's part in the ledger ends because its drives are away for a moment, or if one that waits for
/// them cannot be stopped.
#[tokio::test]
async fn a_change_waits_for_drives_that_come_back() {
    let (twins, secret) = (twins(4), ClusterSecret::make().unwrap());
    let ledger = open(&twins, &secret).await.unwrap();
    let away = |away: bool| {
        for twin in &twins[..3] {
            match away {
                true => twin.fail(Fault::Offline),
                false => twin.mend(Fault::Offline),
            }
        }
    };
    away(true);
    let change = create("waits");
    let mut change = Box::pin(ledger.propose(change));
    let early = timeout(Duration::from_millis(300), &mut change).await;
    assert!(early.is_err(), "{early:?}");
    away(false);
    timeout(Duration::from_secs(10), change)
        .await
        .unwrap()
        .unwrap();
    away(true);
    let never = timeout(Duration::from_millis(300), ledger.propose(create("never"))).await;
    assert!(never.is_err(), "{never:?}");
    let closed = timeout(Duration::from_secs(10), ledger.close()).await;
    assert!(closed.is_ok(), "it cannot be stopped");
    away(false);
    let ledger = open(&twins, &secret).await.unwrap();
    assert!(ledger.view().buckets.contains_key("waits"));
}

#[tokio::test]
async fn without_a_majority_nothing_is_made_up() {
    let (twins, secret) = (twins(4), ClusterSecret::make().unwrap());
    let ledger = open(&twins, &secret).await.unwrap();
    ledger.propose(create("one")).await.unwrap();
    ledger.close().await;
    twins[0].fail(Fault::Offline);
    twins[1].fail(Fault::Offline);
    assert!(matches!(
        open(&twins, &secret).await,
        Err(Error::TooFewDrives)
    ));
    twins[0].mend(Fault::Offline);
    twins[1].mend(Fault::Offline);
    let other = ClusterSecret::make().unwrap();
    assert!(matches!(
        open(&twins, &other).await,
        Err(Error::WrongSecret)
    ));
    assert_eq!(open(&twins, &secret).await.unwrap().view().buckets.len(), 1);
}

/// What a majority took must be heard of again: two drives that were replaced cannot vouch for
/// the two that are away. Fails if a joining drive counts among those that answer.
#[tokio::test]
async fn drives_that_join_do_not_vouch_for_what_they_lost() {
    let (twins, secret) = (twins(4), ClusterSecret::make().unwrap());
    let ledger = open(&twins, &secret).await.unwrap();
    twins[3].fail(Fault::Offline);
    ledger.propose(create("bucket")).await.unwrap();
    let before = ledger.view();
    ledger.close().await;
    twins[3].mend(Fault::Offline);
    for place in [0, 1] {
        twins[place].wipe();
        twins[place].fail(Fault::Joining);
    }
    twins[2].fail(Fault::Offline);
    let refused = open(&twins, &secret).await;
    assert!(
        matches!(refused, Err(Error::TooFewDrives)),
        "only a drive without it is left"
    );
    twins[2].mend(Fault::Offline);
    let ledger = open(&twins, &secret).await.unwrap();
    assert_eq!(ledger.view(), before);
}

fn drives(twins: &[Arc<Twin>]) -> Vec<Arc<dyn Drive>> {
    twins.iter().map(|twin| Arc::clone(twin) as _).collect()
}

#[tokio::test]
async fn a_backup_is_restored_where_the_ledger_can_be_read_no_more() {
    let (twins, secret) = (twins(4), ClusterSecret::make().unwrap());
    let ledger = open(&twins, &secret).await.unwrap();
    let grant = Command::Grant { node: 1, start: 7 };
    ledger.propose(grant).await.unwrap();
    let first = ledger.propose(create("first")).await.unwrap();
    let file = ledger.back_up().await.unwrap();
    let lost = ledger.propose(create("lost")).await.unwrap();
    ledger.close().await;
    let (_, backup) = Backup::read(&file).unwrap().open(&secret).unwrap();
    let mut used = 0;
    for round in 1..=3 {
        // What is there is sealed with a secret that nobody knows.
        let unknown = ClusterSecret::make().unwrap();
        let other = Remains::clear(drives(&twins), &unknown).await.unwrap();
        other.begin(1, backup.clone(), 0).await.unwrap();
        let refused = Remains::read(drives(&twins), &secret).await;
        assert!(matches!(refused, Err(Error::WrongSecret)));

        let remains = Remains::clear(drives(&twins), &secret).await.unwrap();
        let state = backup.clone().restored(&remains.state());
        let generation = remains.begin(1, state, used).await.unwrap();
        assert!(generation > used, "round {round}");
        used = generation;
        twins.iter().for_each(|twin| twin.crash());
        let ledger = open(&twins, &secret).await.unwrap();
        let view = ledger.view();
        assert_eq!(view.buckets["first"].id().as_u64(), first.as_u64());
        assert_eq!((view.buckets.len(), view.leases.len()), (1, 0));
        let again = ledger.propose(create("lost")).await.unwrap();
        assert_eq!(again.generation(), generation);
        assert!(again > lost, "a bucket made again is another one");
        ledger.close().await;
    }
}

#[tokio::test]
async fn a_restored_ledger_keeps_what_was_made_since() {
    let (twins, secret) = (twins(4), ClusterSecret::make().unwrap());
    let ledger = open(&twins, &secret).await.unwrap();
    ledger.propose(create("first")).await.unwrap();
    let file = ledger.back_up().await.unwrap();
    let since = ledger.propose(create("since")).await.unwrap();
    ledger.close().await;
    let (_, backup) = Backup::read(&file).unwrap().open(&secret).unwrap();
    let remains = Remains::read(drives(&twins), &secret).await.unwrap();
    let state = backup.restored(&remains.state());
    remains.begin(1, state, 0).await.unwrap();
    let ledger = open(&twins, &secret).await.unwrap();
    let view = ledger.view();
    assert_eq!(view.buckets["since"].id().as_u64(), since.as_u64());
    assert!(view.buckets.contains_key("first") && view.generation == 1);
    // What was revoked since the backup stays so.
    let begun = Epoch::new(view.generation, 0).as_u64();
    for owner in [
        Owner::Root,
        Owner::Guest("openid=ann".to_owned(), BTreeSet::new()),
    ] {
        let since = view.identities.sessions_since(&owner, None);
        assert_eq!(since, Some(begun), "{owner:?}");
    }
}
