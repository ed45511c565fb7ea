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
use crate::facts::Facts;
use crate::pulse::Pulse;
use crate::sieve::{DEAD_KEPT, Sieve};
use crate::wire::{self, Inbox, Post};

/// How often a node tells others what it knows, and looks at what it was told. Each node talks to
/// three or four others a round, so news takes two rounds through a dozen of nodes. With
/// [`crate::pulse::SILENT_BEATS_MAX`] a dead process is noticed after 1.0 to 1.3 seconds.
const BEAT: Duration = Duration::from_millis(100);
const _: () = assert!(
    BEAT.saturating_mul(crate::pulse::SILENT_BEATS_MAX)
        .as_secs()
        >= 1,
    "a node believes in its buckets for a second of silence (decision 0030)"
);
/// No key is ever deleted, so this does not matter.
const DELETED_KEPT: Duration = Duration::from_secs(3600);

/// A node as it was heard of last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The node.
    pub node: NodeId,
    /// The last start of its process that is known.
    pub start: StartId,
    /// Whether that process gave signs of life within the last second.
    pub alive: bool,
    /// What it said of itself; empty before it said anything.
    pub facts: Facts,
}

/// Gossip with the other nodes. It ends with [`Members::stop`], or when this is dropped.
pub struct Members {
    inbox: Inbox,
    facts: watch::Sender<Facts>,
    seen: Arc<Seen>,
    gossip: Mutex<Option<ChitchatHandle>>,
    heart: AbortHandle,
    /// Ends with the protocol.
    watcher: AbortHandle,
}

/// What this node sees, and how often that has changed.
struct Seen {
    members: Mutex<BTreeMap<NodeId, Member>>,
    changes: watch::Sender<u64>,
}

impl Members {
    /// Begins to gossip as the process `start` of node `me` with the other `nodes` of a cluster.
    pub async fn start(
        me: NodeId,
        start: StartId,
        cluster: String,
        nodes: Vec<NodeId>,
        post: Arc<dyn Post>,
    ) -> Result<Arc<Self>, Error> {
        let nodes: BTreeSet<NodeId> = nodes.into_iter().collect();
        if !nodes.contains(&me) {
            return Err(Error::Stranger(me));
        }
        let config = config(me, start, cluster.clone(), &nodes);
        let known = nodes.clone();
        let sieve = Arc::new(Sieve::new((me, start)));
        let (inbox, wire) = Inbox::new(cluster, nodes, Arc::clone(&sieve), post);
        let gossip = spawn_chitchat(config, Vec::new(), &wire).await;
        let gossip = gossip.map_err(|error| Error::Protocol(error.to_string()))?;
        let ended = gossip.termination_watcher();
        let watcher = tokio::spawn(async move {
            if let Err(error) = ended.await {
                error!(%error, "gossip ended: this node looks dead to the others");
            }
        });

        let (facts, said) = watch::channel(Facts::default());
        let seen = Arc::new(Seen {
            members: Mutex::new(BTreeMap::new()),
            changes: watch::Sender::new(0),
        });
        let heart = Heart {
            me: (me, start),
            nodes: known,
            gossip: gossip.chitchat(),
            facts: said,
            parts: 0,
            version: 0,
            sieve,
            pulse: Pulse::default(),
            said: BTreeMap::new(),
            seen: Arc::clone(&seen),
        };
        heart.show();
        Ok(Arc::new(Self {
            inbox,
            facts,
            seen,
            gossip: Mutex::new(Some(gossip)),
            heart: tokio::spawn(heart.run()).abort_handle(),
            watcher: watcher.abort_handle(),
        }))
    }

    /// Takes what another node's [`Post`] sent. Never waits. What is malformed, longer than 64 KiB,
    /// of a stranger, of another cluster, or tells of a process that cannot be, is refused and counted.
    pub fn receive(&self, from: NodeId, message: Bytes) {
        self.inbox.receive(from, &message);
    }

    /// Tells the others about this node, in place of what was said before. They know in a moment.
    pub fn publish(&self, facts: &Facts) {
        self.facts.send_replace(facts.clone());
    }

    /// All nodes that were ever heard of, in order, this one included.
    pub fn view(&self) -> Vec<Member> {
        self.seen.members.lock().values().cloned().collect()
    }

    /// Those of [`Members::view`] that live.
    pub fn living(&self) -> impl Iterator<Item = Member> + use<> {
        self.view().into_iter().filter(|member| member.alive)
    }

    /// Counts the changes of [`Members::view`].
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.seen.changes.subscribe()
    }

    /// Whether the protocol has ended. Then all others look dead here, and this node does there.
    pub fn has_ended(&self) -> bool {
        self.watcher.is_finished() || self.heart.is_finished()
    }

    /// How many messages were refused.
    pub fn refused(&self) -> u64 {
        self.inbox.refused()
    }

    /// Ends the gossip. The view stays as it is; the others see this node die.
    pub async fn stop(&self) {
        self.heart.abort();
        let gossip = self.gossip.lock().take();
        if let Some(gossip) = gossip {
            // How it ended was logged already, if it matters.
            let _ = gossip.shutdown().await;
        }
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        self.heart.abort();
    }
}

fn config(me: NodeId, start: StartId, cluster: String, nodes: &BTreeSet<NodeId>) -> ChitchatConfig {
    let address = wire::address(me);
    ChitchatConfig {
        chitchat_id: ChitchatId::new(me.to_string(), start.as_u64(), address),
        cluster_id: cluster,
        gossip_interval: BEAT,
        listen_addr: address,
        seed_nodes: nodes
            .iter()
            .map(|node| wire::address(*node).to_string())
            .collect(),
        failure_detector_config: partners(),
        marked_for_deletion_grace_period: DELETED_KEPT,
        catchup_callback: None,
        extra_liveness_predicate: None,
    }
}

/// The protocol's own detector, which only says whom to talk to first. It compares a silence with
/// the mean time between two pieces of news; that is some milliseconds where many nodes talk, so
/// any pause would look like a death. A window of one interval beside its prior, which weighs five,
/// makes it a plain timeout of about a second.
fn partners() -> FailureDetectorConfig {
    let second = Duration::from_secs(1);
    FailureDetectorConfig::new(1.2, 1, second, second, DEAD_KEPT)
}

/// Beats once a round: says what is new of this node and looks at what is new of others.
struct Heart {
    me: (NodeId, StartId),
    /// Who may be heard of: others may know more nodes.
    nodes: BTreeSet<NodeId>,
    gossip: Arc<tokio::sync::Mutex<Chitchat>>,
    facts: watch::Receiver<Facts>,
    /// Into how many parts the drives were cut when they were published last.
    parts: usize,
    /// The version at which this process left its own state.
    version: Version,
    sieve: Arc<Sieve>,
    pulse: Pulse,
    /// What each process said, and the version of its state that said so.
    said: BTreeMap<(NodeId, StartId), ((Version, Version), Facts)>,
    seen: Arc<Seen>,
}

impl Heart {
    async fn run(mut self) {
        let mut beats = interval(BEAT);
        beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            beats.tick().await;
            let gossip = Arc::clone(&self.gossip);
            let mut gossip = gossip.lock().await;
            self.speak(gossip.self_node_state());
            let heartbeats = self.listen(gossip.node_states().values());
            drop(gossip);
            self.pulse.beat(&heartbeats);
            self.show();
        }
    }

    /// Publishes what is new, and outbids what was made up about this process. No other can tell that from the truth, and
    /// who believes too high a heartbeat takes the process for dead until it has counted so far.
    fn speak(&mut self, own: &mut NodeState) {
        let believed = self.sieve.believed();
        if believed > own.heartbeat().into()
            && let Ok(heartbeat) = Heartbeat::deserialize(&mut &believed.to_le_bytes()[..])
        {
            warn!(
                believed,
                "gossip told of a heartbeat that this node never had"
            );
            own.try_set_heartbeat(heartbeat);
        }
        // The protocol lets others change even the state of this process.
        if own.max_version() != self.version || self.facts.has_changed().unwrap_or(false) {
            let facts = self.facts.borrow_and_update();
            for (key, value) in facts.values(self.parts) {
                own.set(key, value);
            }
            self.parts = self.parts.max(facts.parts());
            self.version = own.max_version();
        }
    }

    /// Takes in what processes said, and gives their heartbeats.
    fn listen<'a>(
        &mut self,
        states: impl Iterator<Item = &'a NodeState>,
    ) -> BTreeMap<(NodeId, StartId), u64> {
        let mut heartbeats = BTreeMap::new();
        for state in states {
            let id = state.chitchat_id();
            let node = wire::node(id.gossip_advertise_addr);
            let Some(node) = node.filter(|node| self.nodes.contains(node)) else {
                continue;
            };
            let process = (node, StartId::new(id.generation_id));
            heartbeats.insert(process, state.heartbeat().into());
            let version = state.monotonic_property();
            if self
                .said
                .get(&process)
                .is_none_or(|(known, _)| *known != version)
            {
                let facts = Facts::read(state.key_values());
                self.said.insert(process, (version, facts));
            }
        }
        self.said
            .retain(|process, _| heartbeats.contains_key(process));
        heartbeats
    }

    /// Brings the view up to date. Who is forgotten by the protocol stays in it, dead.
    fn show(&self) {
        let mut processes = self.pulse.processes();
        processes.insert(self.me.0, (self.me.1, true));
        let mut members = self.seen.members.lock();
        let mut changed = false;
        for (node, member) in members.iter_mut() {
            changed |= member.alive && !processes.contains_key(node);
            member.alive &= processes.contains_key(node);
        }
        for (node, (start, alive)) in processes {
            let facts = if node == self.me.0 {
                self.facts.borrow().clone()
            } else {
                let said = self.said.get(&(node, start));
                said.map(|(_, facts)| facts.clone()).unwrap_or_default()
            };
            let member = Member {
                node,
                start,
                alive,
                facts,
            };
            changed |= members.get(&node) != Some(&member);
            members.insert(node, member);
        }
        drop(members);
        if changed {
            self.seen.changes.send_modify(|changes| *changes += 1);
        }
    }
}
