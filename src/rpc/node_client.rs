//! Another node: the lines to it, and how its drives fare.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::select_all;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use types::NodeId;

use crate::channel::{Channel, Endpoint, TrafficClass};
use crate::codec::decode_position;
use crate::credentials::{Credentials, server_name};
use crate::mux_client::{MuxClient, MuxSession};
use crate::proto;
use crate::proto::mux_request::Op;
use crate::proto::mux_response::Outcome;
use crate::remote_drive::{CONTROL_TIMEOUT, DriveClient};

/// How often a node is asked for its drives, and how long it has to answer.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// So many times without an answer, and its drives are offline.
const FAILED_POLLS_MAX: u32 = 2;
/// Messages that wait to be told; more are dropped.
const ONE_WAY_QUEUE_LEN: usize = 16;

/// The lines to one other node.
pub(crate) struct PeerClient {
    pub(crate) id: NodeId,
    pub(crate) address: String,
    /// How long it took to say how its drives fare, unless it did not.
    pub(crate) round_trip: Mutex<Option<Duration>>,
    /// Why it would not say so, if it speaks another protocol.
    protocol_error: Mutex<Option<String>>,
    /// For the ledger and gossip.
    pub(crate) control: Channel,
    /// For small requests.
    pub(crate) calls: Channel,
    /// Messages of gossip, which need no answer.
    one_way: Mutex<Option<mpsc::Sender<proto::CallRequest>>>,
    /// Small requests to its drives.
    mux: MuxClient,
    /// For shards that are read.
    pub(crate) reads: Channel,
    /// For shards that are written.
    pub(crate) writes: Channel,
    drives: Mutex<Vec<Weak<DriveClient>>>,
    /// Somebody new wants to know how a drive fares.
    poll_now: Arc<Notify>,
}

impl PeerClient {
    /// Begins to connect.
    pub(crate) fn new(id: NodeId, address: &str, tls: &Credentials) -> Arc<Self> {
        let channel = |class| {
            let target = Endpoint {
                address: address.to_owned(),
                name: server_name(id),
                tls: tls.clone(),
            };
            Channel::new(target, class)
        };
        let node = Arc::new(Self {
            id,
            address: address.to_owned(),
            round_trip: Mutex::default(),
            protocol_error: Mutex::default(),
            control: channel(TrafficClass::Control),
            calls: channel(TrafficClass::Calls),
            one_way: Mutex::default(),
            mux: MuxClient::default(),
            reads: channel(TrafficClass::Shards),
            writes: channel(TrafficClass::Shards),
            drives: Mutex::default(),
            poll_now: Arc::default(),
        });
        tokio::spawn(poll_loop(Arc::downgrade(&node)));
        node
    }

    /// Sends a message by a stream that lasts: a call for each costs several times as much.
    pub(crate) fn send_one_way(&self, message: proto::CallRequest) {
        let open_stream = || {
            let ((sender, messages), client) =
                (mpsc::channel(ONE_WAY_QUEUE_LEN), self.control.client());
            tokio::spawn(async move {
                let mut client = client.await.ok()?;
                client.tell(ReceiverStream::new(messages)).await.ok()
            });
            sender
        };
        let mut sender = self.one_way.lock();
        sender.take_if(|sender| sender.is_closed());
        let _ = sender.get_or_insert_with(open_stream).try_send(message);
    }

    /// Asks one of its drives something small.
    pub(crate) async fn call(&self, op: Op) -> Result<Vec<Outcome>, Status> {
        self.session().call(op).await
    }

    /// What is asked in it arrives in order.
    pub(crate) fn session(&self) -> Arc<MuxSession> {
        self.mux.session(&self.calls, &self.reads)
    }

    /// Keeps a drive's status up to date as long as the drive lives.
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
            Some(error) => format!("node {} refuses this one: {error}", self.id),
            None => format!("node {} does not answer", self.id),
        };
        self.monitored_drives()
            .iter()
            .for_each(|drive| drive.mark_offline(&reason));
    }

    /// Says once that it speaks another protocol.
    fn record_poll_error(&self, error: Option<&Status>) {
        let rejection = error.filter(|error| error.code() == tonic::Code::FailedPrecondition);
        let reason = rejection.map(|rejection| rejection.message().to_owned());
        let before = std::mem::replace(&mut *self.protocol_error.lock(), reason.clone());
        if let Some(reason) = reason {
            if before.is_none() {
                tracing::error!(node = %self.id, reason, "another node refuses this one");
            }
        } else if let Some(error) = error {
            tracing::debug!(node = %self.id, %error, "drives not told");
        }
    }

    /// Asks how the drives fare. `false` without an answer.
    async fn poll_drives(&self) -> bool {
        let drives = self.monitored_drives();
        drives.iter().for_each(|drive| drive.on_poll_start());
        let poll = async {
            let mut client = self.calls.client().await.ok()?;
            let response = client.drives(proto::DrivesRequest {}).await;
            self.record_poll_error(response.as_ref().err());
            Some(response.ok()?.into_inner())
        };
        let started = Instant::now();
        let response = timeout(POLL_TIMEOUT, poll).await.ok().flatten();
        *self.round_trip.lock() = response.is_some().then(|| started.elapsed());
        let Some(response) = response else {
            return false;
        };
        // Requests need these lines, too, and each has its own pause between two attempts.
        let is_usable = self.reads.is_up() && self.writes.is_up();
        for drive in &drives {
            let is_same_position = |state: &&proto::DriveState| {
                state.position.and_then(decode_position) == Some(drive.position)
            };
            match response.drives.iter().find(is_same_position) {
                Some(_) if !is_usable && drive.target().is_err() => {}
                Some(state) => drive.update_state(state),
                None => drive.mark_offline("its node has no drive there yet"),
            }
        }
        true
    }

    /// Tells the drives what nothing took along.
    fn flush(&self) {
        self.mux.flush();
        let drives = self.monitored_drives().into_iter();
        for drive in drives.filter(|drive| !drive.watermarks.is_empty()) {
            tokio::spawn(async move {
                if let Ok(Err(error)) = timeout(CONTROL_TIMEOUT, drive.flush_watermarks()).await {
                    tracing::debug!(%error, "settled rows not told");
                }
            });
        }
    }
}

/// Looks after the drives of a node as long as anybody uses it.
async fn poll_loop(node: Weak<PeerClient>) {
    let mut failures = 0;
    loop {
        let (changes, poll_now) = {
            let Some(node) = node.upgrade() else {
                return;
            };
            let channels = [&node.calls, &node.reads, &node.writes];
            let changes = select_all(channels.map(|channel| Box::pin(channel.state_changed())));
            if !node.calls.is_up() {
                node.mark_drives_offline();
            }
            if node.poll_drives().await {
                failures = 0;
                node.flush();
            } else {
                failures += 1;
                if failures >= FAILED_POLLS_MAX || !node.calls.is_up() {
                    node.mark_drives_offline();
                }
            }
            (changes, Arc::clone(&node.poll_now))
        };
        tokio::select! {
            _ = changes => {}
            () = poll_now.notified() => {}
            () = sleep(POLL_INTERVAL) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use drive::MemoryDrive;

    use super::*;
    use crate::credentials::CertificateAuthority;
    use crate::drive_tests::identity;
    use crate::tests::{ONE, SEED, TWO, TestNode, stallable_proxy, start_node};

    type ChannelSelector = fn(&mut PeerClient) -> &mut Channel;
    const SHARD_CHANNELS: [ChannelSelector; 2] = [|node| &mut node.reads, |node| &mut node.writes];

    /// A drive of a node to which all lines are up but one.
    struct StalledChannel {
        drive: Arc<DriveClient>,
        stalled: tokio::sync::watch::Sender<bool>,
        _server: TestNode,
    }

    async fn wait_until(condition: impl Fn() -> bool) {
        let wait = async {
            while !condition() {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(Duration::from_secs(20), wait).await.unwrap();
    }

    impl StalledChannel {
        /// Returns when the node has just said how the drive fares, and the next look is not due.
        async fn new(pick: ChannelSelector) -> Self {
            let server = start_node(&SEED).await;
            let memory_drive = MemoryDrive::new(identity(2), 0);
            server
                .server
                .attach_drive((0, 0, 0), Arc::new(memory_drive));
            let (address, stalled) = stallable_proxy(&server.address).await;
            stalled.send_replace(true);
            let tls = CertificateAuthority::new(&SEED)
                .unwrap()
                .credentials(ONE)
                .unwrap();
            let mut node = Arc::into_inner(PeerClient::new(TWO, &server.address, &tls)).unwrap();
            let name = server_name(TWO);
            *pick(&mut node) = Channel::new(Endpoint { address, name, tls }, TrafficClass::Shards);
            let node = Arc::new(node);
            tokio::spawn(poll_loop(Arc::downgrade(&node)));
            let drive = DriveClient::new(
                Arc::clone(&node),
                identity(0),
                Arc::default(),
                Arc::default(),
            );
            node.monitor_drive(&drive);
            wait_until(|| node.calls.is_up() && (node.reads.is_up() || node.writes.is_up())).await;
            // The looks that all this caused pass.
            sleep(POLL_INTERVAL).await;
            *node.round_trip.lock() = None;
            wait_until(|| node.round_trip.lock().is_some()).await;
            Self {
                drive,
                stalled,
                _server: server,
            }
        }

        /// Lets the line come up, and waits until the drive is online.
        async fn resume(&self) {
            self.stalled.send_replace(false);
            wait_until(|| self.drive.target().is_ok()).await;
        }
    }

    /// Fails if the line for calls is enough: a drive would count while its shards cannot be read or written.
    #[tokio::test]
    async fn drive_is_offline_until_all_channels_are_up() {
        for pick in SHARD_CHANNELS {
            let fixture = StalledChannel::new(pick).await;
            assert!(fixture.drive.target().is_err(), "online without a line");
            fixture.resume().await;
        }
    }

    /// Fails if that waits for the next look that is due. A busy machine has several tries.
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
