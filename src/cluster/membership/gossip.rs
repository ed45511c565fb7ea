//! The gossip service and this node's view of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use metrics_page::{Page, Scope};
use parking_lot::Mutex;
use support::next_tick;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tracing::debug;
use types::{NodeId, StartId};

use crate::error::Error;
use crate::failure_detector::FailureDetector;
use crate::node_status::NodeStatus;
use crate::records::Records;
use crate::wire::{Message, Process};

/// Interval between gossip rounds and view updates.
///
/// A node contacts up to four peers per round, so an update reaches a dozen nodes in a few rounds.
/// With [`crate::failure_detector::MISSED_TICKS_MAX`], a dead process is detected after 1.0 to 1.3
/// seconds.
const GOSSIP_INTERVAL: Duration = Duration::from_millis(100);
const _: () = assert!(
    GOSSIP_INTERVAL
        .saturating_mul(crate::failure_detector::MISSED_TICKS_MAX)
        .as_secs()
        >= 1,
    "a partitioned node trusts its bucket state for one second"
);
/// The most live peers that a node contacts in one round.
const FANOUT_MAX: usize = 3;

/// Best-effort delivery of gossip messages. It must drop a message instead of blocking.
pub trait GossipOutbox: Send + Sync + 'static {
    /// Sends a message, which the other node passes to [`Membership::receive`].
    fn send(&self, to: NodeId, message: Bytes);
}

/// The last known state of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The node.
    pub node: NodeId,
    /// The ID of its most recent known process.
    pub incarnation: StartId,
    /// Whether that process's heartbeat advanced within the last second.
    pub alive: bool,
    /// Its published status, or the default if none has arrived.
    pub status: NodeStatus,
}

/// The gossip service of a node. It runs until [`Membership::stop`] is called or it is dropped.
pub struct Membership {
    state: Arc<Mutex<State>>,
    outbox: Arc<dyn GossipOutbox>,
    changes: watch::Sender<u64>,
    rejected: AtomicU64,
    rounds: AbortHandle,
}

impl Membership {
    /// Starts gossiping with the other `nodes` of a cluster.
    ///
    /// # Errors
    ///
    /// Fails if `nodes` does not include `local_node`.
    pub fn start(
        local_node: NodeId,
        incarnation: StartId,
        cluster: String,
        nodes: Vec<NodeId>,
        outbox: Arc<dyn GossipOutbox>,
    ) -> Result<Arc<Self>, Error> {
        if !nodes.contains(&local_node) {
            return Err(Error::UnknownNode(local_node));
        }
        let mut state = State::new((local_node, incarnation), cluster);
        state.set_nodes(nodes.into_iter().collect());
        let state = Arc::new(Mutex::new(state));
        let changes = watch::Sender::new(0);
        let rounds = run_rounds(Arc::clone(&state), Arc::clone(&outbox), changes.clone());
        Ok(Arc::new(Self {
            state,
            outbox,
            changes,
            rejected: AtomicU64::new(0),
            rounds: tokio::spawn(rounds).abort_handle(),
        }))
    }

    /// Handles a message from another node's [`GossipOutbox`], without blocking.
    ///
    /// A message is rejected and counted if it is malformed, exceeds 64 KiB, comes from an unknown
    /// node or another cluster, or describes an impossible process.
    pub fn receive(&self, from: NodeId, message: Bytes) {
        let reject = |reason: &str| {
            self.rejected.fetch_add(1, Ordering::Relaxed);
            debug!(%from, len = message.len(), reason, "rejected gossip message");
        };
        let Some(decoded) = Message::decode(&message) else {
            return reject("malformed message");
        };
        let response = self.state.lock().respond(from, decoded, reject);
        if let Some(response) = response.filter(|_| !self.has_stopped()) {
            self.outbox.send(from, response.encode());
        }
    }

    /// Replaces the nodes of the cluster. Gossip from or about any other node is ignored.
    pub fn set_nodes(&self, nodes: BTreeSet<NodeId>) {
        self.state.lock().set_nodes(nodes);
    }

    /// Replaces this node's status. It is gossiped from the next round on.
    pub fn publish(&self, status: &NodeStatus) {
        self.state.lock().next_status = Some(status.clone());
    }

    /// Returns all nodes seen so far, including this one, sorted by ID.
    pub fn view(&self) -> Vec<Member> {
        let state = self.state.lock();
        let members = state.members.values();
        members.map(|(member, _)| member.clone()).collect()
    }

    /// Returns the members that are alive.
    pub fn live_members(&self) -> impl Iterator<Item = Member> + use<> {
        self.view().into_iter().filter(|member| member.alive)
    }

    /// Returns the format levels that each live node supports. An offline node is omitted, because
    /// it may return with another release.
    pub fn format_levels(&self) -> BTreeMap<NodeId, RangeInclusive<u8>> {
        let levels = |member: Member| Some((member.node, member.status.format_levels?));
        self.live_members().filter_map(levels).collect()
    }

    /// Subscribes to a counter of the changes of [`Membership::view`].
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Whether gossip has stopped, so that this node and its peers no longer see each other's
    /// heartbeats.
    pub fn has_stopped(&self) -> bool {
        self.rounds.is_finished()
    }

    /// Returns the number of messages that were rejected in whole or in part.
    pub fn rejected_messages(&self) -> u64 {
        self.rejected.load(Ordering::Relaxed)
    }

    /// Writes the number of rejected messages.
    pub fn write_metrics(&self, page: &mut Page) {
        if page.covers(&[Scope::Node]) {
            let rejected = self.rejected_messages();
            let help = "Gossip messages rejected as malformed, too large or from an unknown node.";
            page.counter("sarsen_gossip_rejected_total", help, rejected);
        }
    }

    /// Stops gossiping. The local view is frozen, and peers will consider this node dead.
    pub fn stop(&self) {
        self.rounds.abort();
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.stop();
    }
}

async fn run_rounds(
    state: Arc<Mutex<State>>,
    outbox: Arc<dyn GossipOutbox>,
    changes: watch::Sender<u64>,
) {
    let mut ticks = interval(GOSSIP_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let due = ticks.tick().await;
        let mut state = state.lock();
        if state.is_calm {
            ticks.reset_at(next_round(due));
        }
        state.records.start_round();
        let has_changed = state.publish_status() | state.update_peers();
        let partners = state.choose_partners();
        let syn = Message::Syn(state.records.digest(), state.cluster.clone());
        drop(state);
        if has_changed {
            changes.send_modify(|changes| *changes += 1);
        }
        let syn = syn.encode();
        for partner in partners {
            outbox.send(partner, syn.clone());
        }
    }
}

/// Returns when the round after the one that was `due` starts.
///
/// Rounds measure silence, so none may be cut short. They only drift toward the ticks of the other
/// periodic tasks, by a millisecond each.
fn next_round(due: Instant) -> Instant {
    const DRIFT: Duration = Duration::from_millis(1);
    /// How late tokio lets an interval be before it moves the following ticks.
    const DELAY_MAX: Duration = Duration::from_millis(5);
    let started = if due.elapsed() > DELAY_MAX {
        Instant::now()
    } else {
        due
    };
    let next = started + GOSSIP_INTERVAL;
    let tick = next_tick(GOSSIP_INTERVAL);
    if (next - DRIFT..=next + DRIFT).contains(&tick) {
        tick
    } else {
        next + DRIFT
    }
}

struct State {
    local_process: Process,
    cluster: String,
    nodes: BTreeSet<NodeId>,
    /// The other nodes, from the least to the most recently contacted.
    peers: Vec<NodeId>,
    records: Records,
    detector: FailureDetector,
    /// Whether the heartbeats of all peers are on time. A fraction of the messages then suffices.
    /// All are sent as soon as a heartbeat is late, long before it times out.
    is_calm: bool,
    /// The view, with the version from which each peer's status was decoded.
    members: BTreeMap<NodeId, (Member, u64)>,
    next_status: Option<NodeStatus>,
    /// The highest number of drive chunks published so far.
    drive_chunks: usize,
}

impl State {
    fn new(local_process: Process, cluster: String) -> Self {
        let (node, incarnation) = local_process;
        let member = Member {
            node,
            incarnation,
            alive: true,
            status: NodeStatus::default(),
        };
        Self {
            local_process,
            cluster,
            nodes: BTreeSet::new(),
            peers: Vec::new(),
            records: Records::new(local_process),
            detector: FailureDetector::default(),
            is_calm: false,
            members: BTreeMap::from([(node, (member, 0))]),
            next_status: None,
            drive_chunks: 0,
        }
    }

    fn set_nodes(&mut self, nodes: BTreeSet<NodeId>) {
        if nodes == self.nodes {
            return;
        }
        self.peers = nodes.iter().copied().collect();
        self.peers.retain(|peer| *peer != self.local_process.0);
        // Each process has another order, so that news spreads as between random partners.
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        self.peers
            .sort_by_cached_key(|peer| hasher.hash_one((self.local_process, peer)));
        self.nodes = nodes;
    }

    /// Returns the peers whose turn it is. Dead ones are included, so that partitions heal.
    fn choose_partners(&mut self) -> Vec<NodeId> {
        let fanout = if self.is_calm {
            self.peers.len().div_ceil(FANOUT_MAX).min(FANOUT_MAX)
        } else {
            FANOUT_MAX
        };
        let is_alive = |peer: &NodeId| self.members.get(peer).is_some_and(|(peer, _)| peer.alive);
        let live = self.peers.extract_if(.., |peer| is_alive(peer));
        let mut partners: Vec<NodeId> = live.take(fanout).collect();
        let dead = self.peers.extract_if(.., |peer| !is_alive(peer));
        partners.extend(dead.take(FANOUT_MAX + 1 - partners.len()));
        self.peers.extend(&partners);
        partners
    }

    /// Applies a message, and returns its response if that carries anything.
    fn respond(
        &mut self,
        from: NodeId,
        message: Message,
        reject: impl FnOnce(&str),
    ) -> Option<Message> {
        if !self.nodes.contains(&from) {
            reject("unknown sender");
            return None;
        }
        let (digest, delta) = match message {
            Message::Syn(_, cluster) if cluster != self.cluster => {
                reject("wrong cluster ID");
                return None;
            }
            Message::Syn(digest, _) => (digest, None),
            Message::SynAck(digest, delta) => (digest, Some(delta)),
            Message::Ack(delta) => {
                self.records.apply_delta(delta);
                return None;
            }
        };
        // The rest of the message is valid: correct nodes repeat the processes that they accepted.
        if !self.records.apply_digest(&digest) {
            reject("too many processes");
        }
        let missing = self.records.delta(&digest);
        if let Some(delta) = delta {
            self.records.apply_delta(delta);
            return (!missing.is_empty()).then_some(Message::Ack(missing));
        }
        // Without a response, the peer receives the heartbeats with this node's next SYN.
        (!missing.is_empty() || !self.is_calm || self.records.is_ahead_of(&digest))
            .then(|| Message::SynAck(self.records.digest(), missing))
    }

    /// Writes the next status to the local record and the view. Returns whether it differs.
    fn publish_status(&mut self) -> bool {
        let local = self.members.get_mut(&self.local_process.0);
        let (Some(status), Some((member, _))) = (self.next_status.take(), local) else {
            return false;
        };
        if status == member.status {
            return false;
        }
        for (key, text) in status.to_key_values(self.drive_chunks) {
            self.records.set(&key, &text);
        }
        self.drive_chunks = self.drive_chunks.max(status.drive_chunk_count());
        member.status = status;
        true
    }

    /// Advances the failure detector, and updates the peers in the view. Returns whether one has
    /// changed. A node without a record stays in the view, marked as dead.
    fn update_peers(&mut self) -> bool {
        let local_node = self.local_process.0;
        let records = self.records.others.iter();
        let heartbeats = records
            .filter(|((node, _), _)| *node != local_node && self.nodes.contains(node))
            .map(|(process, record)| (*process, record.heartbeat));
        self.detector.tick(&heartbeats.collect());
        let mut peers = self.peers.iter();
        self.is_calm = peers.all(|peer| self.detector.is_on_time(*peer));

        let processes = self.detector.current_processes();
        let mut has_changed = false;
        for (node, (member, _)) in &mut self.members {
            if *node != local_node && !processes.contains_key(node) {
                has_changed |= std::mem::take(&mut member.alive);
            }
        }
        for (node, (incarnation, alive)) in processes {
            let Some(record) = self.records.others.get(&(node, incarnation)) else {
                continue;
            };
            let known = self.members.get(&node);
            let known = known.map(|(member, version)| (member.incarnation, member.alive, *version));
            if known != Some((incarnation, alive, record.version)) {
                let member = Member {
                    node,
                    incarnation,
                    alive,
                    status: NodeStatus::from_key_values(record.key_values()),
                };
                self.members.insert(node, (member, record.version));
                has_changed = true;
            }
        }
        has_changed
    }
}
