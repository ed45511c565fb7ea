use std::net::IpAddr;
use std::pin::pin;

use futures_util::FutureExt;
use iam::Admission;
use s3_types::ErrorCode;

use super::connection::UNCHARGED_MEMORY;
use super::table::GRACE_PERIOD;
use super::*;

const WAIT: Duration = Duration::from_secs(10);

fn control(slots: usize, connections: usize) -> Arc<AdmissionControl> {
    let control = Arc::new(AdmissionControl::new());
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
    let callers = [
        anonymous,
        anonymous,
        anonymous,
        authenticated,
        authenticated,
    ];
    let connections = callers.map(|open| open(&control));
    let admitted = connections.each_ref().map(|it| try_slot(it));
    assert_eq!(admitted, [true, true, false, true, true]);
    let error = connections[2].acquire_request_slot().await.unwrap_err();
    assert_eq!(error.code, ErrorCode::SlowDown);
    assert_eq!(control.rejection_count(Limit::UnauthenticatedRequests), 1);
    assert_eq!(control.waiting_requests(), 0);
}

#[tokio::test(start_paused = true)]
async fn authenticated_requests_overtake_anonymous_ones() {
    let control = control(1, 100);
    let running = authenticated(&control);
    assert!(try_slot(&running));
    let (first, second) = (anonymous(&control), authenticated(&control));
    let (mut early, mut late) = (first.acquire_request_slot(), second.acquire_request_slot());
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
    let [running, cancelled, next] = [(); 3].map(|()| authenticated(&control));
    assert!(try_slot(&running));
    let mut waiting = cancelled.acquire_request_slot();
    assert!((&mut waiting).now_or_never().is_none());
    finish(&running);
    drop(waiting);
    assert!(try_slot(&next));
}

#[tokio::test(start_paused = true)]
async fn a_lower_limit_applies_once_enough_requests_have_ended() {
    let control = control(3, 100);
    let running = [(); 3].map(|()| authenticated(&control));
    assert!(running.iter().all(|it| try_slot(it)));
    control.set_request_limit(1, WAIT);
    let next = authenticated(&control);
    for connection in &running {
        assert!(!try_slot(&next));
        finish(connection);
    }
    assert!(try_slot(&next) && !try_slot(&authenticated(&control)));
}

#[tokio::test(start_paused = true)]
async fn a_slot_is_held_until_the_response_is_written() {
    let control = control(1, 100);
    let (first, second) = (authenticated(&control), authenticated(&control));
    assert!(try_slot(&first));
    first.release_written();
    first.end_request();
    assert!(!try_slot(&second));
    first.release_written();
    assert!(try_slot(&second));
}

#[tokio::test(start_paused = true)]
async fn only_unauthenticated_requests_are_charged_for_memory() {
    let control = control(4, 100);
    let (large, small) = (anonymous(&control), anonymous(&control));
    large.reserve_memory(SHARED_MEMORY / 2).unwrap();
    large.reserve_memory(SHARED_MEMORY).unwrap();
    assert!(large.is_contended());
    small.reserve_memory(UNCHARGED_MEMORY).unwrap();
    small.reserve_memory(1).unwrap_err();
    authenticated(&control).reserve_memory(1 << 30).unwrap();
    finish(&large);
    small.reserve_memory(SHARED_MEMORY).unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_oldest_unauthenticated_connection_is_evicted_after_its_grace_period() {
    let control = control(4, 6);
    let (user, download) = (authenticated(&control), anonymous(&control));
    assert!(try_slot(&download));
    let flood = [(); 3].map(|()| anonymous(&control));
    let started = Instant::now();
    control.evict_until_below_limit().await;
    assert!(started.elapsed() >= GRACE_PERIOD);
    assert_eq!(flood.map(|it| is_evicted(&it)), [true, false, false]);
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
    assert!(occupancy.any(|it| it.limit == Limit::Connections && it.used == 1));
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
    let (active, idle) = (authenticated(&control), authenticated(&control));
    finish(&idle);
    assert!(control.free_descriptor() && is_evicted(&idle));
    assert!(!control.free_descriptor() && !is_evicted(&active));
}
