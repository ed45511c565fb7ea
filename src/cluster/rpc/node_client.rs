//! The channels to one peer, and the tracking of its drive status.
//!
//! While the status changes, it is polled on the connection for small requests, which shows that
//! those get through. A stable status is not repeated: the request waits on the control connection
//! until the peer has a change to report. The drives are offline while either connection is down.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use parking_lot::Mutex;
use proto::gossip_client::GossipClient;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use types::{DriveNumber, NodeId};

use crate::channel::{Channel, Connection, Endpoint, NotSent, TrafficClass, origin};
use crate::channel_group::ChannelGroup;
use crate::credentials::{Credentials, server_name};
use crate::mux_client::MuxSession;
use crate::on_demand::OnDemand;
use crate::remote_drive::{CONTROL_TIMEOUT, DriveClient};
use crate::traffic::TrafficCounters;

/// The shortest interval between drive status polls. It applies while the drives are written to.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// How long a poll waits for a change.
const POLL_WAIT: Duration = Duration::from_secs(10);
/// Timeout of a poll, in addition to its wait.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long watermarks and unpins wait for another request to carry them while a poll is waiting.
const FLUSH_DELAY: Duration = Duration::from_millis(150);
/// Number of consecutive failed polls after which the peer's drives are marked offline.
const FAILED_POLLS_MAX: u32 = 2;
/// Maximum number of queued gossip messages. Further ones are dropped.
const GOSSIP_QUEUE_LEN: usize = 16;

/// The client for one peer.
pub(crate) struct PeerClient {
    pub(crate) address: String,
    /// The duration of the last status poll without its wait, or `None` if it failed.
    pub(crate) round_trip: Mutex<Option<Duration>>,
    /// The peer's error message if the protocol versions are incompatible.
    protocol_error: Mutex<Option<String>>,
    /// For Raft and gossip.
    pub(crate) control: Channel,
    /// For small requests.
    pub(crate) calls: ChannelGroup,
    /// The queue of gossip messages.
    gossip: Mutex<Option<mpsc::Sender<proto::GossipMessage>>>,
    /// One session for each channel of `calls`.
    sessions: Box<[OnDemand<MuxSession>]>,
    /// The index of the session of each drive number.
    drive_sessions: Mutex<BTreeMap<DriveNumber, usize>>,
    /// The number of forwarded requests so far, which selects the next session.
    forward_count: AtomicUsize,
    /// For shard reads.
    reads: ChannelGroup,
    /// For shard writes.
    writes: ChannelGroup,
    /// The number of shard writes so far, which selects the next channel.
    write_count: AtomicUsize,
    pub(crate) traffic: Arc<TrafficCounters>,
    drives: Mutex<Vec<Weak<DriveClient>>>,
    /// Triggers an immediate poll when a drive is added.
    poll_now: Arc<Notify>,
    /// Notified when there are new watermarks or unpins to send.
    pub(crate) flush_due: Notify,
}

impl PeerClient {
    /// Starts connecting and polling in the background. `group_size` is the number of sessions,
    /// and of the connections for each kind of traffic other than control.
    pub(crate) fn new(
        id: NodeId,
        address: &str,
        tls: &Credentials,
        group_size: usize,
    ) -> Arc<Self> {
        let endpoint = Endpoint {
            address: address.to_owned(),
            name: server_name(id),
            tls: tls.clone(),
            traffic: Arc::default(),
        };
        let group = |class| ChannelGroup::new(endpoint.clone(), class, group_size);
        let node = Arc::new(Self {
            address: address.to_owned(),
            round_trip: Mutex::default(),
            protocol_error: Mutex::default(),
            control: Channel::new(endpoint.clone(), TrafficClass::Control),
            calls: group(TrafficClass::Calls),
            gossip: Mutex::default(),
            sessions: (0..group_size).map(|_| OnDemand::default()).collect(),
            drive_sessions: Mutex::default(),
            forward_count: AtomicUsize::new(0),
            reads: group(TrafficClass::Shards),
            writes: group(TrafficClass::Shards),
            write_count: AtomicUsize::new(0),
            traffic: endpoint.traffic,
            drives: Mutex::default(),
            poll_now: Arc::default(),
            flush_due: Notify::new(),
        });
        tokio::spawn(poll_loop(Arc::downgrade(&node)));
        node
    }

    /// Returns the permanent channels.
    fn channels(&self) -> [&Channel; 4] {
        let [calls, reads, writes] = [&self.calls, &self.reads, &self.writes];
        [&self.control, &calls.first, &reads.first, &writes.first]
    }

    /// Whether the connections for control traffic and small requests are both up.
    pub(crate) fn is_connected(&self) -> bool {
        self.control.is_up() && self.calls.first.is_up()
    }

    /// Returns whether a request succeeds on each permanent channel. An unused connection is not
    /// pinged, so it can look intact after the peer has lost it.
    async fn check_channels(&self) -> bool {
        let check = async |channel: &Channel| {
            let request = proto::ListDrivesRequest::default();
            channel.client().await.ok()?.list_drives(request).await.ok()
        };
        let responses = timeout(POLL_TIMEOUT, join_all(self.channels().map(check))).await;
        responses.is_ok_and(|responses| responses.iter().all(Option::is_some))
    }

    /// Returns the connection for the next shard file.
    pub(crate) async fn write_connection(&self) -> Result<Connection, NotSent> {
        let index = self.write_count.fetch_add(1, Ordering::Relaxed);
        self.writes.connection(index).await
    }

    /// Sends a message on a long-lived stream, which is several times cheaper than one call each.
    pub(crate) fn send_gossip(&self, message: proto::GossipMessage) {
        let open_stream = || {
            let (sender, messages) = mpsc::channel(GOSSIP_QUEUE_LEN);
            let connection = self.control.connection();
            tokio::spawn(async move {
                let mut client = GossipClient::with_origin(connection.await.ok()?, origin());
                client.deliver(ReceiverStream::new(messages)).await.ok()
            });
            sender
        };
        let mut sender = self.gossip.lock();
        sender.take_if(|sender| sender.is_closed());
        let _ = sender.get_or_insert_with(open_stream).try_send(message);
    }

    /// Returns the session at `index`, modulo their number. Its requests arrive in order.
    pub(crate) fn session(&self, index: usize) -> Arc<MuxSession> {
        let slot = self.sessions.get(index % self.sessions.len());
        slot.expect("the index is below the length").get(
            |session| !session.has_ended(),
            || MuxSession::start(&self.calls, index, &self.reads),
        )
    }

    /// Returns the session for the next forwarded request. These have no order.
    pub(crate) fn forward_session(&self) -> Arc<MuxSession> {
        self.session(self.forward_count.fetch_add(1, Ordering::Relaxed))
    }

    /// Returns the index of a drive's session. It never changes, and the drives take turns.
    pub(crate) fn session_index(&self, drive_number: DriveNumber) -> usize {
        let mut indexes = self.drive_sessions.lock();
        let next = indexes.len();
        *indexes.entry(drive_number).or_insert(next)
    }

    /// Closes the sessions and additional connections that are no longer used.
    pub(crate) fn release_idle(&self, now: Instant) {
        for session in &self.sessions {
            session.release_if_idle(now);
        }
        for group in [&self.calls, &self.reads, &self.writes] {
            group.release_idle(now);
        }
    }

    /// Keeps a drive's status up to date until the drive is dropped.
    pub(crate) fn monitor_drive(&self, drive: &Arc<DriveClient>) {
        let mut drives = self.drives.lock();
        drives.retain(|drive| drive.strong_count() > 0);
        drives.push(Arc::downgrade(drive));
        self.poll_now.notify_one();
    }

    fn monitored_drives(&self) -> Vec<Arc<DriveClient>> {
        self.drives
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .collect()
    }

    fn mark_drives_offline(&self) {
        let reason = match &*self.protocol_error.lock() {
            Some(error) => format!(
                "node {} rejects requests from this node: {error}",
                self.address
            ),
            None => format!("node {} is unreachable", self.address),
        };
        self.monitored_drives()
            .iter()
            .for_each(|drive| drive.mark_offline(&reason));
    }

    /// Records the error of a poll, if any. A protocol mismatch is logged only when it first
    /// appears.
    fn record_poll_error(&self, error: Option<&Status>) {
        let rejection = error.filter(|error| error.code() == tonic::Code::FailedPrecondition);
        let reason = rejection.map(|rejection| rejection.message().to_owned());
        let before = std::mem::replace(&mut *self.protocol_error.lock(), reason.clone());
        if let Some(reason) = reason {
            if before.is_none() {
                tracing::error!(
                    peer = self.address,
                    reason,
                    "peer rejects requests from this node"
                );
            }
        } else if let Some(error) = error {
            tracing::debug!(peer = self.address, %error, "failed to poll drive status");
        }
    }

    /// Fetches the status of the peer's drives, after waiting for it to differ from `known_digest`.
    /// Updates that digest, and returns whether the peer responded.
    ///
    /// An offline drive stays offline until all channels, which reconnect independently, have passed
    /// a check. `is_checked` records that.
    async fn poll_drives(&self, known_digest: &mut Option<u64>, is_checked: &mut bool) -> bool {
        let (channel, wait) = match known_digest {
            Some(_) => (&self.control, POLL_WAIT),
            None => (&self.calls.first, Duration::ZERO),
        };
        let request = proto::ListDrivesRequest {
            known_digest: known_digest.take(),
            wait_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
        };
        let drives = self.monitored_drives();
        drives.iter().for_each(|drive| drive.on_poll_start());
        let poll = async {
            let mut client = channel.client().await.ok()?;
            let response = client.list_drives(request).await;
            self.record_poll_error(response.as_ref().err());
            Some(response.ok()?.into_inner())
        };
        let started = Instant::now();
        let poll = async {
            let response = timeout(wait + POLL_TIMEOUT, poll).await.ok().flatten();
            (response, started.elapsed())
        };
        let are_up = || self.channels().into_iter().all(Channel::is_up);
        let check = async { *is_checked || are_up() && self.check_channels().await };
        let ((response, elapsed), has_passed) = tokio::join!(poll, check);
        *is_checked = has_passed && response.is_some() && are_up();
        let waited = response
            .as_ref()
            .map(|response| Duration::from_micros(response.waited_us));
        *self.round_trip.lock() = waited.map(|waited| elapsed.saturating_sub(waited));
        let Some(response) = response else {
            return false;
        };
        *known_digest = response.digest.filter(|_| *is_checked);
        for drive in &drives {
            let has_same_number =
                |state: &&proto::DriveState| state.number == u32::from(drive.number.as_u16());
            match response.drives.iter().find(has_same_number) {
                Some(_) if !*is_checked && drive.target().is_err() => {}
                Some(state) => drive.update_state(state),
                None => drive.mark_offline("the node reports no drive at this position"),
            }
        }
        true
    }

    /// Sends new watermarks and unpins after a short delay. Never returns.
    async fn flush_when_due(&self) -> Infallible {
        loop {
            self.flush_due.notified().await;
            sleep(FLUSH_DELAY).await;
            self.flush();
        }
    }

    /// Sends the unpins and watermarks that no other request has carried.
    fn flush(&self) {
        for session in &self.sessions {
            session.inspect(|session| session.flush());
        }
        let drives = self.monitored_drives().into_iter();
        for drive in drives.filter(|drive| !drive.watermarks.is_empty()) {
            tokio::spawn(async move {
                if let Ok(Err(error)) = timeout(CONTROL_TIMEOUT, drive.flush_watermarks()).await {
                    tracing::debug!(%error, "failed to send commit watermarks");
                }
            });
        }
    }
}

/// Polls a peer's drives until its client is dropped.
async fn poll_loop(node: Weak<PeerClient>) {
    let mut failures = 0;
    let mut known_digest = None;
    let mut last_digest = None;
    let mut is_checked = false;
    loop {
        let started = Instant::now();
        let Some(node) = node.upgrade() else {
            return;
        };
        node.release_idle(started);
        let channels = node.channels().into_iter();
        let changes = select_all(channels.map(|channel| Box::pin(channel.state_changed())));
        let poll_now = Arc::clone(&node.poll_now);
        let mut interrupted = pin!(async move {
            tokio::select! {
                _ = changes => {}
                () = poll_now.notified() => {}
            }
        });
        if !node.is_connected() {
            node.mark_drives_offline();
        }
        let is_waiting = known_digest.is_some();
        let responded = tokio::select! {
            responded = node.poll_drives(&mut known_digest, &mut is_checked) => responded,
            never = node.flush_when_due(), if is_waiting => match never {},
            // The next poll does not wait.
            () = &mut interrupted, if is_waiting => {
                (known_digest, is_checked) = (None, false);
                continue;
            }
        };
        if responded {
            // A check that timed out counts as a failed poll: the peer may have been silent since.
            failures = u32::from(!is_waiting && started.elapsed() >= POLL_TIMEOUT);
            node.flush();
        } else {
            failures += 1;
            if failures >= FAILED_POLLS_MAX || !node.is_connected() {
                node.mark_drives_offline();
            }
        }
        drop(node);
        // Waiting extends the timeout, so only do it while the status is stable.
        if std::mem::replace(&mut last_digest, known_digest) != known_digest {
            known_digest = None;
        }
        let next_poll = match (is_waiting, known_digest) {
            (true, _) => started + POLL_INTERVAL,
            // A pause before the first waiting poll would add to its longer timeout.
            (false, Some(_)) => started,
            (false, None) => Instant::now() + POLL_INTERVAL,
        };
        tokio::select! {
            biased;
            () = interrupted => (known_digest, is_checked) = (None, false),
            () = sleep_until(next_poll) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use drive::MemoryDrive;

    use super::*;
    use crate::credentials::CertificateAuthority;
    use crate::drive_tests::identity;
    use crate::tests::{NODE_1, NODE_2, SEED, TestNode, stallable_proxy, start_node, wait_until};

    type ChannelSelector = fn(&mut PeerClient) -> &mut Channel;
    const SHARD_CHANNELS: [ChannelSelector; 2] =
        [|node| &mut node.reads.first, |node| &mut node.writes.first];

    /// A remote drive whose node is connected on all channels but one.
    struct StalledChannel {
        drive: Arc<DriveClient>,
        stalled: tokio::sync::watch::Sender<bool>,
        _server: TestNode,
    }

    impl StalledChannel {
        /// Returns right after a poll, so that the next one is a full interval away.
        async fn new(pick: ChannelSelector) -> Self {
            let server = start_node(&SEED).await;
            let memory_drive = MemoryDrive::new(identity(2), 0);
            server
                .server
                .attach_drive(DriveNumber::new(0), Arc::new(memory_drive));
            let (address, stalled) = stallable_proxy(&server.address).await;
            stalled.send_replace(true);
            let tls = CertificateAuthority::new(&SEED)
                .unwrap()
                .credentials(NODE_1)
                .unwrap();
            let mut node =
                Arc::into_inner(PeerClient::new(NODE_2, &server.address, &tls, 1)).unwrap();
            let name = server_name(NODE_2);
            let traffic = Arc::default();
            let endpoint = Endpoint {
                address,
                name,
                tls,
                traffic,
            };
            let is_control = std::ptr::eq(pick(&mut node), &raw const node.control);
            let class = if is_control {
                TrafficClass::Control
            } else {
                TrafficClass::Shards
            };
            *pick(&mut node) = Channel::new(endpoint, class);
            let node = Arc::new(node);
            tokio::spawn(poll_loop(Arc::downgrade(&node)));
            let drive = DriveClient::new(
                Arc::clone(&node),
                identity(0),
                Arc::default(),
                Arc::default(),
            );
            node.monitor_drive(&drive);
            wait_until(|| {
                node.channels()
                    .into_iter()
                    .filter(|channel| channel.is_up())
                    .count()
                    == 3
            })
            .await;
            // Let the polls that the setup triggered finish.
            sleep(POLL_INTERVAL).await;
            *node.round_trip.lock() = None;
            wait_until(|| node.round_trip.lock().is_some()).await;
            Self {
                drive,
                stalled,
                _server: server,
            }
        }

        /// Lets the channel connect, and waits until the drive is online.
        async fn resume(&self) {
            self.stalled.send_replace(false);
            wait_until(|| self.drive.target().is_ok()).await;
        }
    }

    /// Otherwise a drive would be counted while its shards cannot be read or written.
    #[tokio::test]
    async fn drive_is_offline_until_all_channels_are_up() {
        for pick in SHARD_CHANNELS {
            let fixture = StalledChannel::new(pick).await;
            assert!(
                fixture.drive.target().is_err(),
                "drive is online although a channel is down"
            );
            fixture.resume().await;
        }
    }

    #[tokio::test]
    async fn drive_stays_offline_while_an_unused_connection_is_dead() {
        for pick in SHARD_CHANNELS {
            let fixture = StalledChannel::new(pick).await;
            fixture.resume().await;
            fixture.stalled.send_replace(true);
            let node = &fixture.drive.node;
            assert!(node.channels().into_iter().all(Channel::is_up));
            node.mark_drives_offline();
            *node.round_trip.lock() = None;
            node.poll_now.notify_one();
            wait_until(|| node.round_trip.lock().is_some()).await;
            assert!(fixture.drive.target().is_err());
            fixture.resume().await;
        }
    }

    #[tokio::test]
    async fn silent_peer_goes_offline_while_its_status_is_stable() {
        let fixture = StalledChannel::new(|node| &mut node.control).await;
        fixture.resume().await;
        sleep(3 * POLL_INTERVAL).await;
        fixture.stalled.send_replace(true);
        let offline = wait_until(|| fixture.drive.target().is_err());
        timeout(POLL_WAIT, offline).await.unwrap();
    }

    /// The status must not wait for the next periodic poll. The test retries to tolerate a busy
    /// machine.
    #[tokio::test]
    async fn drive_is_online_as_soon_as_last_channel_is_up() {
        for pick in SHARD_CHANNELS {
            let mut elapsed = Duration::MAX;
            for _ in 0..10 {
                let fixture = StalledChannel::new(pick).await;
                let started = Instant::now();
                fixture.resume().await;
                elapsed = started.elapsed();
                if elapsed < POLL_INTERVAL / 2 {
                    break;
                }
            }
            assert!(elapsed < POLL_INTERVAL / 2, "{elapsed:?}");
        }
    }
}
