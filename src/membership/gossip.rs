//! The members of the cluster as this node sees them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chitchat::{
    Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, Deserializable, FailureDetectorConfig,
    Heartbeat, NodeState, Version, spawn_chitchat,
};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{MissedTickBehavior, interval};
use tracing::{error, warn};
use types::{NodeId, StartId};

use crate::error::Error;
use crate::failure_detector::FailureDetector;
use crate::node_status::NodeStatus;
use crate::transport::{self, GossipOutbox, Inbox};
use crate::validator::{DEAD_PROCESS_TTL, GossipValidator};

/// How often a node tells others what it knows, and looks at what it was told. Each node talks to
/// three or four others a round, so news takes two rounds through a dozen of nodes. With
/// [`crate::pulse::SILENT_BEATS_MAX`] a dead process is noticed after 1.0 to 1.3 seconds.
const GOSSIP_INTERVAL: Duration = Duration::from_millis(100);
const _: () = assert!(
    GOSSIP_INTERVAL
        .saturating_mul(crate::failure_detector::MISSED_TICKS_MAX)
        .as_secs()
        >= 1,
    "a node believes in its buckets for a second of silence (decision 0030)"
);
/// No key is ever deleted, so this does not matter.
const DELETED_KEY_TTL: Duration = Duration::from_secs(3600);

/// A node as it was heard of last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The node.
    pub node: NodeId,
    /// The last start of its process that is known.
    pub incarnation: StartId,
    /// Whether that process gave signs of life within the last second.
    pub alive: bool,
    /// What it said of itself; empty before it said anything.
    pub status: NodeStatus,
}

/// Gossip with the other nodes. It ends with [`Members::stop`], or when this is dropped.
pub struct Membership {
    inbox: Inbox,
    status: watch::Sender<NodeStatus>,
    view: Arc<SharedView>,
    gossip: Mutex<Option<ChitchatHandle>>,
    updater: AbortHandle,
    /// Ends with the protocol.
    watcher: AbortHandle,
}

/// What this node sees, and how often that has changed.
struct SharedView {
    members: Mutex<BTreeMap<NodeId, Member>>,
    changes: watch::Sender<u64>,
}

impl Membership {
    /// Begins to gossip as the process `start` of node `me` with the other `nodes` of a cluster.
    pub async fn start(
        local_node: NodeId,
        incarnation: StartId,
        cluster: String,
        nodes: Vec<NodeId>,
        sender: Arc<dyn GossipOutbox>,
    ) -> Result<Arc<Self>, Error> {
        let nodes: BTreeSet<NodeId> = nodes.into_iter().collect();
        if !nodes.contains(&local_node) {
            return Err(Error::UnknownNode(local_node));
        }
        let config = config(local_node, incarnation, cluster.clone(), &nodes);
        let known = nodes.clone();
        let validator = Arc::new(GossipValidator::new((local_node, incarnation)));
        let (inbox, gossip_transport) = Inbox::new(cluster, nodes, Arc::clone(&validator), sender);
        let gossip = spawn_chitchat(config, Vec::new(), &gossip_transport).await;
        let gossip = gossip.map_err(|error| Error::Protocol(error.to_string()))?;
        let ended = gossip.termination_watcher();
        let watcher = tokio::spawn(async move {
            if let Err(error) = ended.await {
                error!(%error, "gossip ended: this node looks dead to the others");
            }
        });

        let (status, status_rx) = watch::channel(NodeStatus::default());
        let view = Arc::new(SharedView {
            members: Mutex::new(BTreeMap::new()),
            changes: watch::Sender::new(0),
        });
        let updater = ViewUpdater {
            local_process: (local_node, incarnation),
            nodes: known,
            gossip: gossip.chitchat(),
            status: status_rx,
            drive_chunks: 0,
            version: 0,
            validator,
            detector: FailureDetector::default(),
            statuses: BTreeMap::new(),
            view: Arc::clone(&view),
        };
        updater.update_view();
        Ok(Arc::new(Self {
            inbox,
            status,
            view,
            gossip: Mutex::new(Some(gossip)),
            updater: tokio::spawn(updater.run()).abort_handle(),
            watcher: watcher.abort_handle(),
        }))
    }

    /// Takes what another node's [`Post`] sent. Never waits. What is malformed, longer than 64 KiB,
    /// of a stranger, of another cluster, or tells of a process that cannot be, is refused and counted.
    pub fn receive(&self, from: NodeId, message: Bytes) {
        self.inbox.receive(from, &message);
    }

    /// Tells the others about this node, in place of what was said before. They know in a moment.
    pub fn publish(&self, status: &NodeStatus) {
        self.status.send_replace(status.clone());
    }

    /// All nodes that were ever heard of, in order, this one included.
    pub fn view(&self) -> Vec<Member> {
        self.view.members.lock().values().cloned().collect()
    }

    /// Those of [`Members::view`] that live.
    pub fn live_members(&self) -> impl Iterator<Item = Member> + use<> {
        self.view().into_iter().filter(|member| member.alive)
    }

    /// Counts the changes of [`Members::view`].
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.view.changes.subscribe()
    }

    /// Whether the protocol has ended. Then all others look dead here, and this node does there.
    pub fn has_stopped(&self) -> bool {
        self.watcher.is_finished() || self.updater.is_finished()
    }

    /// How many messages were refused.
    pub fn rejected_messages(&self) -> u64 {
        self.inbox.rejected()
    }

    /// Ends the gossip. The view stays as it is; the others see this node die.
    pub async fn stop(&self) {
        self.updater.abort();
        let gossip = self.gossip.lock().take();
        if let Some(gossip) = gossip {
            // How it ended was logged already, if it matters.
            let _ = gossip.shutdown().await;
        }
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.updater.abort();
    }
}

fn config(
    local_node: NodeId,
    incarnation: StartId,
    cluster: String,
    nodes: &BTreeSet<NodeId>,
) -> ChitchatConfig {
    let address = transport::node_address(local_node);
    ChitchatConfig {
        chitchat_id: ChitchatId::new(local_node.to_string(), incarnation.as_u64(), address),
        cluster_id: cluster,
        gossip_interval: GOSSIP_INTERVAL,
        listen_addr: address,
        seed_nodes: nodes
            .iter()
            .map(|node| transport::node_address(*node).to_string())
            .collect(),
        failure_detector_config: peer_selection_config(),
        marked_for_deletion_grace_period: DELETED_KEY_TTL,
        catchup_callback: None,
        extra_liveness_predicate: None,
    }
}

/// The protocol's own detector, which only says whom to talk to first. It compares a silence with
/// the mean time between two pieces of news; that is some milliseconds where many nodes talk, so
/// any pause would look like a death. A window of one interval beside its prior, which weighs five,
/// makes it a plain timeout of about a second.
fn peer_selection_config() -> FailureDetectorConfig {
    let second = Duration::from_secs(1);
    FailureDetectorConfig::new(1.2, 1, second, second, DEAD_PROCESS_TTL)
}

/// Beats once a round: says what is new of this node and looks at what is new of others.
struct ViewUpdater {
    local_process: (NodeId, StartId),
    /// Who may be heard of: others may know more nodes.
    nodes: BTreeSet<NodeId>,
    gossip: Arc<tokio::sync::Mutex<Chitchat>>,
    status: watch::Receiver<NodeStatus>,
    /// Into how many parts the drives were cut when they were published last.
    drive_chunks: usize,
    /// The version at which this process left its own state.
    version: Version,
    validator: Arc<GossipValidator>,
    detector: FailureDetector,
    /// What each process said, and the version of its state that said so.
    statuses: BTreeMap<(NodeId, StartId), ((Version, Version), NodeStatus)>,
    view: Arc<SharedView>,
}

impl ViewUpdater {
    async fn run(mut self) {
        let mut ticks = interval(GOSSIP_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let gossip = Arc::clone(&self.gossip);
            let mut gossip = gossip.lock().await;
            self.publish_local_state(gossip.self_node_state());
            let heartbeats = self.read_node_states(gossip.node_states().values());
            drop(gossip);
            self.detector.tick(&heartbeats);
            self.update_view();
        }
    }

    /// Publishes what is new, and outbids what was made up about this process. No other can tell that from the truth, and
    /// who believes too high a heartbeat takes the process for dead until it has counted so far.
    fn publish_local_state(&mut self, local: &mut NodeState) {
        let gossiped_heartbeat = self.validator.gossiped_heartbeat();
        if gossiped_heartbeat > local.heartbeat().into()
            && let Ok(heartbeat) =
                Heartbeat::deserialize(&mut &gossiped_heartbeat.to_le_bytes()[..])
        {
            warn!(
                gossiped_heartbeat,
                "gossip told of a heartbeat that this node never had"
            );
            local.try_set_heartbeat(heartbeat);
        }
        // The protocol lets others change even the state of this process.
        if local.max_version() != self.version || self.status.has_changed().unwrap_or(false) {
            let status = self.status.borrow_and_update();
            for (key, value) in status.to_key_values(self.drive_chunks) {
                local.set(key, value);
            }
            self.drive_chunks = self.drive_chunks.max(status.drive_chunk_count());
            self.version = local.max_version();
        }
    }

    /// Takes in what processes said, and gives their heartbeats.
    fn read_node_states<'a>(
        &mut self,
        states: impl Iterator<Item = &'a NodeState>,
    ) -> BTreeMap<(NodeId, StartId), u64> {
        let mut heartbeats = BTreeMap::new();
        for state in states {
            let id = state.chitchat_id();
            let node = transport::node_from_address(id.gossip_advertise_addr);
            let Some(node) = node.filter(|node| self.nodes.contains(node)) else {
                continue;
            };
            let process = (node, StartId::new(id.generation_id));
            heartbeats.insert(process, state.heartbeat().into());
            let version = state.monotonic_property();
            if self
                .statuses
                .get(&process)
                .is_none_or(|(known, _)| *known != version)
            {
                let status = NodeStatus::from_key_values(state.key_values());
                self.statuses.insert(process, (version, status));
            }
        }
        self.statuses
            .retain(|process, _| heartbeats.contains_key(process));
        heartbeats
    }

    /// Brings the view up to date. Who is forgotten by the protocol stays in it, dead.
    fn update_view(&self) {
        let mut processes = self.detector.current_processes();
        processes.insert(self.local_process.0, (self.local_process.1, true));
        let mut members = self.view.members.lock();
        let mut changed = false;
        for (node, member) in members.iter_mut() {
            changed |= member.alive && !processes.contains_key(node);
            member.alive &= processes.contains_key(node);
        }
        for (node, (incarnation, alive)) in processes {
            let status = if node == self.local_process.0 {
                self.status.borrow().clone()
            } else {
                let cached = self.statuses.get(&(node, incarnation));
                cached.map(|(_, status)| status.clone()).unwrap_or_default()
            };
            let member = Member {
                node,
                incarnation,
                alive,
                status,
            };
            changed |= members.get(&node) != Some(&member);
            members.insert(node, member);
        }
        drop(members);
        if changed {
            self.view.changes.send_modify(|changes| *changes += 1);
        }
    }
}
