//! Two leaseholders on the same drives, of which the older one is fenced.

use drive::Fault;
use quorum::ProtocolRule;
use store::Error;

use crate::fixture::{
    Fixture, content, delete, find, get, put, put_if_absent, put_params, quiesce, try_put,
};

#[tokio::test(start_paused = true)]
async fn fenced_leaseholder_cannot_change_key() {
    for size in [3, 200 << 10] {
        let fixture = Fixture::new(2, 2);
        let older = fixture.store(1);
        let newer = fixture.store(2);
        put(&older, "k", &content(size, 1)).await;
        // The newer leaseholder's recovery read raises the fence.
        let conflict = put_if_absent(&newer, "k", &content(size, 2)).await;
        assert_eq!(conflict, Err(Error::PreconditionFailed));
        delete(&newer, "k").await.unwrap();
        for _ in 0..2 {
            let rejected = try_put(&older, "k", &put_params(size), &content(size, 3)).await;
            assert!(
                matches!(rejected, Err(Error::Unavailable(_))),
                "{rejected:?}"
            );
            let rejected = put_if_absent(&older, "k", &content(size, 3)).await;
            assert!(
                matches!(rejected, Err(Error::Unavailable(_))),
                "{rejected:?}"
            );
            let rejected = delete(&older, "k").await;
            assert!(
                matches!(rejected, Err(Error::Unavailable(_))),
                "{rejected:?}"
            );
        }
        quiesce().await;
        assert_eq!(get(&newer, "k").await, Err(Error::NoSuchKey));
        assert_eq!(
            get(&older, "k").await,
            Err(Error::NoSuchKey),
            "any node reads"
        );
        put(&newer, "k", &content(size, 4)).await;
        assert_eq!(get(&older, "k").await, Ok(content(size, 4)));
    }
}

/// Counterexample 12: the older leaseholder must not return 412 from cached state after the newer
/// one deleted the key.
#[tokio::test(start_paused = true)]
async fn fenced_leaseholder_does_not_evaluate_preconditions() {
    let fixture = Fixture::new(2, 1);
    let older = fixture.store(1);
    let newer = fixture.store(2);
    put(&older, "k", b"x").await;
    assert_eq!(
        put_if_absent(&older, "k", b"y").await,
        Err(Error::PreconditionFailed)
    );
    delete(&newer, "k").await.unwrap();
    let response = put_if_absent(&older, "k", b"y").await;
    assert!(
        matches!(response, Err(Error::Unavailable(_))),
        "{response:?}"
    );
}

/// Counterexample 1: a late commit from the older leaseholder races a takeover, for every subset of
/// drives.
#[tokio::test(start_paused = true)]
async fn late_commit_from_old_leaseholder_never_makes_second_winner() {
    for stalled in 0..16usize {
        for late in 0..4 {
            let fixture = Fixture::new(2, 2);
            let older = fixture.store(1);
            let newer = fixture.store(2);
            for (drive_index, drive) in fixture.drives.iter().enumerate() {
                if stalled >> drive_index & 1 == 1 {
                    drive.inject_fault(Fault::Stall);
                }
            }
            let first = content(20, 1);
            let second = content(20, 2);
            let task_store = older.clone();
            let task_bytes = first.clone();
            let one =
                tokio::spawn(async move { put_if_absent(&task_store, "k", &task_bytes).await });
            tokio::time::sleep(std::time::Duration::from_millis(300)).await;
            fixture.drives[late].clear_fault(Fault::Stall);
            let task_store = newer.clone();
            let task_bytes = second.clone();
            let two =
                tokio::spawn(async move { put_if_absent(&task_store, "k", &task_bytes).await });
            tokio::time::sleep(std::time::Duration::from_millis(300)).await;
            fixture
                .drives
                .iter()
                .for_each(|drive| drive.clear_fault(Fault::Stall));
            let one = one.await.unwrap();
            let two = two.await.unwrap();
            assert!(
                one.is_err() || two.is_err(),
                "{stalled:b} {late}: two winners"
            );
            quiesce().await;
            let actual = get(&newer, "k").await;
            if one.is_ok() {
                assert_eq!(actual, Ok(first), "{stalled:b} {late}");
            } else if two.is_ok() {
                assert_eq!(actual, Ok(second), "{stalled:b} {late}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn new_grant_restores_lease_of_fenced_process() {
    let fixture = Fixture::new(2, 2);
    let one = fixture.store(1);
    let other = fixture.store(2);
    put(&one, "k", b"1").await;
    put(&other, "k", b"2").await;
    assert!(try_put(&one, "k", &put_params(1), b"3").await.is_err());
    crate::fixture::grant(&one, 3);
    put(&one, "k", b"4").await;
    assert_eq!(get(&other, "k").await.unwrap(), b"4");
    let seq = find(&one, "k").await.unwrap().header.seq;
    assert_eq!(seq.epoch, types::Epoch::new(0, 3));
}

/// Counterexample 14, with three leases. Under its old sequence number, the recovered record would
/// be older than the second leaseholder's put, which could then replace it after it was served.
#[tokio::test(start_paused = true)]
async fn recovered_record_is_not_replaced_by_intermediate_lease() {
    for size in [20, 100 << 10] {
        let fixture = Fixture::new(1, 2);
        let pause = || tokio::time::sleep(std::time::Duration::from_millis(300));
        let first = content(size, 1);
        let second = content(size, 2);
        let try_new = |epoch: u64, bytes: &[u8]| {
            let store = fixture.store(epoch);
            let bytes = bytes.to_vec();
            tokio::spawn(async move { put_if_absent(&store, "k", &bytes).await })
        };
        // The first leaseholder's put reaches one drive, and the second leaseholder misses it.
        fixture.drives[..2]
            .iter()
            .for_each(|drive| drive.inject_fault(Fault::LateCommits));
        let one = try_new(1, &first);
        pause().await;
        fixture.drives[2].inject_fault(Fault::LateCommits);
        let two = try_new(2, &second);
        pause().await;
        // The third leaseholder finds, completes and serves it.
        fixture.drives[0].inject_fault(Fault::Offline);
        let third = fixture.store(3);
        let actual = tokio::spawn(async move { get(&third, "k").await });
        pause().await;
        fixture.drives[1..]
            .iter()
            .for_each(|drive| drive.clear_fault(Fault::LateCommits));
        assert_eq!(actual.await.unwrap(), Ok(first.clone()));
        // Now the second leaseholder's put reaches a drive.
        fixture.drives[0].clear_fault(Fault::Offline);
        fixture.drives[0].clear_fault(Fault::LateCommits);
        assert!(one.await.unwrap().is_err() && two.await.unwrap().is_err());
        quiesce().await;
        assert_eq!(
            get(&fixture.store(4), "k").await,
            Ok(first),
            "counterexample 14"
        );
    }
}

/// Mutants are thread-local, which suffices for these single-threaded runtimes.
#[test]
#[should_panic(expected = "counterexample 14")]
fn recovery_under_old_sequence_number_is_caught() {
    quorum::disable_rule(ProtocolRule::RecommitWithNewSeq);
    recovered_record_is_not_replaced_by_intermediate_lease();
}

/// Counterexample 11: the messages of a commit arrive after its client has timed out.
#[tokio::test(start_paused = true)]
async fn timed_out_commit_is_decided_before_the_next_write() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    for drive in &fixture.drives {
        drive.inject_fault(Fault::LateCommits);
    }
    put_if_absent(&store, "k", b"1").await.unwrap_err();
    let deliver = async {
        tokio::time::sleep(std::time::Duration::from_millis(300)).await;
        for drive in &fixture.drives {
            drive.clear_fault(Fault::LateCommits);
        }
    };
    let (second, ()) = tokio::join!(put_if_absent(&store, "k", b"2"), deliver);
    assert!(second.is_err(), "counterexample 11");
    assert_eq!(get(&store, "k").await.unwrap(), b"1");
}

#[test]
#[should_panic(expected = "counterexample 11")]
fn abandoned_commit_is_caught() {
    quorum::disable_rule(ProtocolRule::NeverAbandonCommit);
    timed_out_commit_is_decided_before_the_next_write();
}

/// Counterexample 15: the drives report the key absent, but another leaseholder writes it before
/// the responses are processed.
#[tokio::test(start_paused = true)]
async fn decision_is_not_reused_under_next_lease() {
    let fixture = Fixture::new(2, 2);
    let one = fixture.store(1);
    let other = fixture.store(2);
    fixture
        .drives
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Stall));
    // Not spawned, so that the request pauses while it is not polled.
    let mut late = Box::pin(put_if_absent(&one, "k", b"1"));
    let waited = tokio::time::timeout(std::time::Duration::from_millis(300), &mut late).await;
    assert!(waited.is_err(), "{waited:?}");
    fixture
        .drives
        .iter()
        .for_each(|drive| drive.clear_fault(Fault::Stall));
    put_if_absent(&other, "k", b"2").await.unwrap();
    crate::fixture::grant(&one, 3);
    assert!(late.await.is_err(), "counterexample 15: two winners");
    assert_eq!(get(&one, "k").await.unwrap(), b"2");
}

#[test]
#[should_panic(expected = "counterexample 15")]
fn commit_under_different_lease_is_caught() {
    quorum::disable_rule(ProtocolRule::DecideAndCommitInOneLease);
    decision_is_not_reused_under_next_lease();
}
