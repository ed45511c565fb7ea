use std::net::IpAddr;
use std::num::NonZeroU64;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use admin_types::tenants::{RateLimit, RateLimits, Scope};
use futures_util::FutureExt;
use futures_util::future::join_all;
use s3_types::ErrorCode;
use tokio::time::{Instant, sleep};

use super::connection::UNCHARGED_MEMORY;
use super::table::GRACE_PERIOD;
use super::*;

const WAIT: Duration = Duration::from_secs(10);

fn control(slots: usize, connections: usize) -> Arc<AdmissionControl> {
    let control = Arc::new(AdmissionControl::default());
    control.set_request_limit(slots, WAIT);
    control.set_connection_limit(connections);
    control
}

fn anonymous(control: &Arc<AdmissionControl>) -> Arc<Connection> {
    let connection = Connection::open(control, IpAddr::from([127, 0, 0, 1]));
    connection.begin_request();
    connection
}

fn authenticated(control: &Arc<AdmissionControl>) -> Arc<Connection> {
    let connection = anonymous(control);
    connection.mark_authenticated();
    connection
}

async fn caller(
    control: &Arc<AdmissionControl>,
    class: CallerClass,
    user: &str,
    limits: &RateLimits,
) -> Arc<Connection> {
    let connection = anonymous(control);
    let account = Account {
        class,
        user: user.into(),
    };
    connection.identify(account, limits).await.unwrap();
    connection
}

/// Returns a request of the user `ann`.
fn user(control: &Arc<AdmissionControl>) -> Arc<Connection> {
    let connection = anonymous(control);
    let account = Account {
        class: CallerClass::User,
        user: "ann".into(),
    };
    // The account is set before the request waits for its turn.
    connection
        .identify(account, &RateLimits::default())
        .now_or_never();
    connection
}

#[tokio::test]
async fn drive_time_is_charged_to_the_account_of_the_current_request() {
    use support::IoOwner;

    let control = control(16, 16);
    let connection = anonymous(&control);
    let serve = async {
        let mut owners = Vec::new();
        for user in ["ann", "bob", "ann"] {
            connection.begin_request();
            assert_eq!(IoOwner::current(), IoOwner::NODE);
            let account = Account {
                class: CallerClass::User,
                user: user.into(),
            };
            let limits = RateLimits::default();
            connection.identify(account, &limits).await.unwrap();
            let detached = tokio::spawn(connection.keep_charged(async { IoOwner::current() }));
            assert_eq!(detached.await.unwrap(), IoOwner::current());
            owners.push(IoOwner::current());
        }
        owners
    };
    let owners = connection.run(pin!(serve)).await.unwrap();
    assert!(owners[0] == owners[2] && owners[0] != owners[1]);
}

fn default_limits(requests: u64, bandwidth: u64) -> RateLimits {
    let limit = RateLimit {
        requests: NonZeroU64::new(requests),
        bandwidth: NonZeroU64::new(bandwidth),
    };
    let entries = [(RateLimits::DEFAULT.to_owned(), limit)];
    RateLimits {
        users: entries.clone().into(),
        buckets: entries.into(),
    }
}

fn try_slot(connection: &Connection) -> bool {
    matches!(
        connection.acquire_request_slot().now_or_never(),
        Some(Ok(_))
    )
}

fn finish(connection: &Connection) {
    connection.end_request();
    connection.release_written();
}

fn is_evicted(connection: &Connection) -> bool {
    connection.wait_for_eviction().now_or_never().is_some()
}

#[tokio::test(start_paused = true)]
async fn anonymous_requests_get_half_of_the_slots() {
    let control = control(4, 100);
    let callers = [anonymous, anonymous, anonymous, user, user];
    let connections = callers.map(|open| open(&control));
    let admitted = connections
        .each_ref()
        .map(|connection| try_slot(connection));
    assert_eq!(admitted, [true, true, false, true, true]);
    let error = connections[2].acquire_request_slot().await.unwrap_err();
    assert_eq!(error.code, ErrorCode::SlowDown);
    assert_eq!(control.rejection_count(Limit::UnauthenticatedRequests), 1);
    assert_eq!(control.waiting_requests(), 0);
}

#[tokio::test(start_paused = true)]
async fn authenticated_requests_overtake_anonymous_ones() {
    let control = control(1, 100);
    let running = user(&control);
    assert!(try_slot(&running));
    let first = anonymous(&control);
    let second = user(&control);
    let mut early = first.acquire_request_slot().boxed();
    let mut late = second.acquire_request_slot().boxed();
    assert!((&mut early).now_or_never().is_none());
    assert!(!running.is_contended(), "by an anonymous request");
    assert!((&mut late).now_or_never().is_none());
    assert!(running.is_contended());
    finish(&running);
    assert_eq!(late.await, Ok(true));
    assert!((&mut early).now_or_never().is_none());
    second.close();
    assert_eq!(early.await, Ok(true));
}

#[tokio::test(start_paused = true)]
async fn a_slot_granted_to_a_cancelled_request_is_released() {
    let control = control(1, 100);
    let [running, cancelled, next] = [(); 3].map(|()| user(&control));
    assert!(try_slot(&running));
    let mut waiting = cancelled.acquire_request_slot().boxed();
    assert!((&mut waiting).now_or_never().is_none());
    finish(&running);
    drop(waiting);
    assert!(try_slot(&next));
}

#[tokio::test(start_paused = true)]
async fn a_lower_limit_applies_once_enough_requests_have_ended() {
    let control = control(3, 100);
    let running = [(); 3].map(|()| user(&control));
    assert!(running.iter().all(|connection| try_slot(connection)));
    control.set_request_limit(1, WAIT);
    let next = user(&control);
    for connection in &running {
        assert!(!try_slot(&next));
        finish(connection);
    }
    assert!(try_slot(&next) && !try_slot(&user(&control)));
}

#[tokio::test(start_paused = true)]
async fn a_slot_is_held_until_the_response_is_written() {
    let control = control(1, 100);
    let first = user(&control);
    let second = user(&control);
    assert!(try_slot(&first));
    first.release_written();
    first.end_request();
    assert!(!try_slot(&second));
    first.release_written();
    assert!(try_slot(&second));
}

/// Starts a download on a new connection.
fn download(control: &Arc<AdmissionControl>, class: CallerClass) -> Option<Arc<Connection>> {
    let connection = anonymous(control);
    let account = Account {
        class,
        user: format!("{class:?}").into(),
    };
    // All but the wait for a turn happens at once.
    connection
        .identify(account, &RateLimits::default())
        .now_or_never();
    assert!(try_slot(&connection));
    if connection.begin_download(0).is_err() {
        connection.close();
        return None;
    }
    Some(connection)
}

#[tokio::test(start_paused = true)]
async fn five_thousand_public_downloads_fit_one_gibibyte_and_leave_room_for_users() {
    for class in [CallerClass::Anonymous, CallerClass::Link] {
        let control = control(128, 10_000);
        control.set_memory_limit(1 << 30);
        let viewers: Vec<_> = std::iter::from_fn(|| download(&control, class)).collect();
        assert!((5000..6000).contains(&viewers.len()), "{}", viewers.len());
        let buffered = viewers.iter().filter(|viewer| !viewer.is_unbuffered());
        assert_eq!(buffered.count(), 45);
        let user = download(&control, CallerClass::User).unwrap();
        assert!(!user.is_unbuffered());
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_client_gives_up_its_buffers_once_they_are_written() {
    let control = control(4, 100);
    control.set_memory_limit(8 << 20);
    let first = download(&control, CallerClass::Administrator).unwrap();
    let second = download(&control, CallerClass::Administrator).unwrap();
    assert_eq!(first.buffering(), Some(Buffering::Probing));
    assert_eq!(second.buffering(), Some(Buffering::Piece));

    first.record_write(128 << 10, Duration::from_secs(1));
    second.record_write(1 << 20, Duration::ZERO);
    assert!(first.is_unbuffered() && second.is_unbuffered());
    assert!(!first.is_contended());

    first.release_written();
    second.record_write(1 << 20, Duration::ZERO);
    assert_eq!(second.buffering(), Some(Buffering::Full));
}

#[tokio::test(start_paused = true)]
async fn a_download_waits_for_the_slot_of_its_next_object_beyond_the_deadline() {
    let control = control(1, 100);
    let archive = download(&control, CallerClass::User).unwrap();
    let other = user(&control);
    assert!(try_slot(&other));
    let release = async {
        sleep(3 * WAIT + WAIT / 2).await;
        finish(&other);
    };
    let (slot, ()) = tokio::join!(archive.acquire_request_slot(), release);
    slot.unwrap();
    archive.begin_download(0).unwrap();
    assert!(try_slot(&user(&control)));
}

#[tokio::test(start_paused = true)]
async fn public_callers_cannot_use_the_memory_of_users() {
    let control = control(4, 100);
    let large = anonymous(&control);
    let small = anonymous(&control);
    large.reserve_memory(1 << 30).await.unwrap();
    small.try_reserve_memory(UNCHARGED_MEMORY).unwrap();
    small.try_reserve_memory(1).unwrap_err();
    assert!(large.is_contended());
    user(&control).reserve_memory(64 << 20).await.unwrap();
    finish(&large);
    small.try_reserve_memory(64 << 20).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_response_is_charged_until_its_last_piece_is_dropped() {
    let connection = user(&control(4, 100));
    let charge = || connection.charge_response(vec![0; 100 << 20].into());
    let piece = charge().unwrap().slice(..1);
    assert!(charge().is_err());
    drop(piece);
    assert!(charge().is_ok());
}

#[tokio::test(start_paused = true)]
async fn detached_work_keeps_its_slot_after_a_disconnect() {
    let control = control(1, 100);
    let [first, second] = [(); 2].map(|()| user(&control));
    assert!(try_slot(&first));
    let work = first.keep_charged(async {});
    first.close();
    assert!(!try_slot(&second));
    work.await;
    assert!(try_slot(&second));
}

#[tokio::test(start_paused = true)]
async fn slow_requests_leave_the_window_of_their_account() {
    let control = control(512, 1000);
    let limits = RateLimits::default();
    let started = Instant::now();
    let upload = async |name| {
        let connection = caller(&control, CallerClass::User, name, &limits).await;
        let work = async {
            connection.acquire_request_slot().await.unwrap();
            let waited = started.elapsed();
            sleep(WAIT).await;
            waited
        };
        connection.run(pin!(work)).await.unwrap()
    };
    let waits = join_all(["eve"; 100].into_iter().chain(["ann"]).map(upload)).await;
    assert_eq!(waits.iter().filter(|wait| wait.is_zero()).count(), 16 + 1);
    assert!(waits.iter().all(|wait| *wait < WAIT / 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 32)]
async fn busy_account_gets_the_workers_that_other_requests_do_not_need() {
    let control = control(512, 1000);
    let limits = RateLimits::default();
    let flood = [(); 200].map(|()| user(&control));
    let other = async |_| caller(&control, CallerClass::User, "bob", &limits).await;
    for (competing, expected) in [(1, 30), (4, 24), (8, 16), (100, 16), (1, 30)] {
        let others = join_all((0..competing).map(other)).await;
        // Contention expires, so a busy machine may need another attempt.
        let (traffic, cost) = loop {
            for connection in [&others[0], &flood[0]] {
                connection.traffic().unwrap().try_transfer(1);
                connection.contender();
            }
            if let Some(contender) = flood[0].contender() {
                break contender;
            }
        };
        let mut turns = [(); 33].map(|()| traffic.user.turns.acquire(cost).boxed());
        let mut granted = Vec::new();
        for turn in &mut turns {
            // The first poll yields to other tasks.
            granted.extend(
                (0..2).find_map(|_| tokio::task::unconstrained(turn.as_mut()).now_or_never()),
            );
        }
        assert_eq!(granted.len(), expected, "{competing}");
    }
}

#[tokio::test(start_paused = true)]
async fn window_applies_while_another_user_is_active_on_a_peer() {
    for (remote_user, expected) in [("ann", 100), ("bob", 16)] {
        let [local, peer] = [(); 2].map(|()| control(512, 1000));
        let limits = RateLimits::default();
        for _ in 0..20 {
            caller(&peer, CallerClass::User, remote_user, &limits)
                .await
                .charge_user()
                .unwrap();
        }
        peer.meters().sample(Duration::from_secs(1), &limits);
        let flood = [(); 100].map(|()| user(&local));
        sleep(WAIT).await;
        local
            .meters()
            .set_peer_activity(&peer.meters().activity(Scope::User));
        assert_eq!(
            flood.iter().filter(|request| try_slot(request)).count(),
            expected
        );
        local.meters().set_peer_activity(&[]);
        assert!(flood.iter().all(|request| try_slot(request)));
    }
}

#[tokio::test(start_paused = true)]
async fn disconnecting_does_not_evade_the_limit_on_proposals() {
    let connection = user(&control(4, 100));
    let started = Instant::now();
    for _ in 0..5 {
        connection.begin_proposal().await.unwrap().finish();
    }
    assert_eq!(started.elapsed().as_secs(), 0);
    for _ in 0..5 {
        drop(connection.begin_proposal().await.unwrap());
    }
    assert_eq!(started.elapsed().as_secs(), 2);
}

#[tokio::test(start_paused = true)]
async fn links_do_not_use_up_the_rate_of_their_owner_or_bucket() {
    let control = control(4, 100);
    let limits = default_limits(3, 0);
    for class in [CallerClass::Link, CallerClass::User] {
        for number in 0..5 {
            let request = caller(&control, class, "ann", &limits).await;
            assert_eq!(request.charge_user().is_ok(), number < 3);
            assert_eq!(request.charge_bucket("b", &limits).is_ok(), number < 3);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_transfers_share_the_bandwidth() {
    let control = control(4, 100);
    let limits = default_limits(0, 1 << 20);
    let started = Instant::now();
    let transfer = async |_| {
        let request = caller(&control, CallerClass::User, "ann", &limits).await;
        request.charge_bucket("b", &limits).unwrap();
        for _ in 0..32 {
            request.traffic().unwrap().transfer(32 << 10).await;
        }
    };
    join_all((0..10).map(transfer)).await;
    assert_eq!(
        started.elapsed().as_secs_f64().round(),
        9.0,
        "the first second is a burst"
    );
}

#[tokio::test(start_paused = true)]
async fn a_revoked_request_ends_even_if_its_client_is_idle() {
    for (has_response, expected_secs) in [(true, 60), (false, 63)] {
        let connection = user(&control(4, 100));
        let started = Instant::now();
        connection.watch_credential(move || {
            let is_valid = started.elapsed().as_secs() < 60;
            is_valid
                .then_some(())
                .ok_or(ErrorCode::InvalidAccessKeyId.into())
        });
        if has_response {
            connection.begin_response();
        }
        assert_eq!(connection.run(pin!(sleep(WAIT * 10))).await, None);
        assert_eq!(started.elapsed().as_secs(), expected_secs);
        connection.check_not_revoked().unwrap_err();
        // A proxy reuses its connection for other callers.
        finish(&connection);
        assert_eq!(connection.run(pin!(sleep(WAIT))).await, Some(()));
    }
}

#[tokio::test(start_paused = true)]
async fn more_connections_do_not_get_an_account_more_cpu_time() {
    let control = control(4, 1000);
    let steps = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let mut tasks = Vec::new();
    for name in ["eve"; 100].into_iter().chain(["ann"; 2]) {
        let connection = caller(&control, CallerClass::User, name, &RateLimits::default()).await;
        let steps = Arc::clone(&steps);
        let work = async move {
            while steps.lock().len() < 1000 {
                steps.lock().push(name);
                tokio::task::yield_now().await;
            }
        };
        tasks.push(async move { connection.run(pin!(work)).await });
    }
    join_all(tasks.into_iter().map(tokio::spawn)).await;
    let share = steps.lock().iter().filter(|name| **name == "ann").count();
    assert!(share > 400, "{share} of 1,000 steps");
}

#[tokio::test(start_paused = true)]
async fn the_oldest_unauthenticated_connection_is_evicted_after_its_grace_period() {
    let control = control(4, 6);
    let user = authenticated(&control);
    let download = anonymous(&control);
    assert!(try_slot(&download));
    let flood = [(); 3].map(|()| anonymous(&control));
    let started = Instant::now();
    control.evict_until_below_limit().await;
    assert!(started.elapsed() >= GRACE_PERIOD);
    assert_eq!(
        flood.map(|connection| is_evicted(&connection)),
        [true, false, false]
    );
    assert!(!is_evicted(&user) && !is_evicted(&download));
    assert_eq!(
        control.rejection_count(Limit::UnauthenticatedConnections),
        1
    );
}

#[tokio::test(start_paused = true)]
async fn a_valid_request_that_was_not_read_yet_cancels_an_eviction() {
    let control = control(4, 2);
    let user = Connection::open(&control, IpAddr::from([127, 0, 0, 1]));
    control.evict_until_below_limit().await;
    user.begin_request();
    user.mark_authenticated();
    assert!(!is_evicted(&user));
    assert_eq!(
        control.rejection_count(Limit::UnauthenticatedConnections),
        0
    );
    let mut occupancy = control.occupancy();
    assert!(occupancy.any(|entry| entry.limit == Limit::Connections && entry.used == 1));
}

#[tokio::test(start_paused = true)]
async fn anonymous_requests_do_not_postpone_an_eviction() {
    let control = control(4, 4);
    let busy = anonymous(&control);
    sleep(GRACE_PERIOD).await;
    let probe = anonymous(&control);
    let repeat_request = || {
        assert!(try_slot(&busy));
        finish(&busy);
        busy.begin_request();
    };
    repeat_request();
    assert!(
        pin!(control.evict_until_below_limit())
            .now_or_never()
            .is_some()
    );
    repeat_request();
    assert!(is_evicted(&busy) && !is_evicted(&probe));
}

#[tokio::test(start_paused = true)]
async fn a_flood_from_one_address_spares_an_older_handshake_from_another() {
    let control = control(4, 6);
    let node = Connection::open(&control, IpAddr::from([10, 0, 0, 2]));
    let flood = [(); 2].map(|()| anonymous(&control));
    control.evict_until_below_limit().await;
    assert!(!is_evicted(&node) && is_evicted(&flood[0]));
}

#[tokio::test(start_paused = true)]
async fn a_flood_from_one_ipv6_network_counts_as_one_address() {
    let control = control(4, 6);
    let [node, first, _second] = ["2001:db8:1::1", "2001:db8::1", "2001:db8::2"]
        .map(|address| Connection::open(&control, address.parse().unwrap()));
    control.evict_until_below_limit().await;
    assert!(!is_evicted(&node) && is_evicted(&first));
}

#[tokio::test(start_paused = true)]
async fn a_warned_request_survives_only_if_it_authenticates() {
    for is_valid in [true, false] {
        let control = control(4, 2);
        let connection = anonymous(&control);
        let warning = connection.eviction_warning();
        control.evict_until_below_limit().await;
        let request = async {
            warning.await.unwrap();
            if is_valid {
                connection.mark_authenticated();
            }
        };
        let evicted = tokio::time::timeout(WAIT, connection.wait_for_eviction());
        assert_eq!(tokio::join!(evicted, request).0.is_err(), is_valid);
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_does_not_inherit_the_authentication_of_its_connection() {
    let control = control(4, 2);
    let proxy = authenticated(&control);
    finish(&proxy);
    proxy.begin_request();
    control.evict_until_below_limit().await;
    assert!(is_evicted(&proxy));
}

#[tokio::test(start_paused = true)]
async fn authenticated_connections_cannot_shut_out_new_ones() {
    let control = control(4, 4);
    let users = [(); 4].map(|()| authenticated(&control));
    finish(&users[1]);
    assert!(
        pin!(control.evict_until_below_limit())
            .now_or_never()
            .is_some()
    );
    assert!(is_evicted(&users[1]), "the idle one goes first");
    let newest = authenticated(&control);
    assert!(
        pin!(control.evict_until_below_limit())
            .now_or_never()
            .is_some()
    );
    assert!(is_evicted(&newest));
    assert_eq!(control.rejection_count(Limit::Connections), 2);
}

#[tokio::test(start_paused = true)]
async fn a_lack_of_descriptors_evicts_only_unused_connections() {
    let control = control(4, 100);
    let active = authenticated(&control);
    let idle = authenticated(&control);
    finish(&idle);
    assert!(control.free_descriptor() && is_evicted(&idle));
    assert!(!control.free_descriptor() && !is_evicted(&active));
}
