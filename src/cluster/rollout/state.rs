//! The replicated state. Raft stores it as JSON, so the names of fields and variants are permanent.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use types::NodeId;

/// The current rollout, and the lasting effects of earlier ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutState {
    /// Increases by one with every change.
    pub revision: u64,
    /// The current or most recent rollout.
    pub current: Option<Rollout>,
    /// The nodes that fail their readiness probe and get no leases.
    pub drained: BTreeSet<NodeId>,
    /// The versions that updates have replaced since the last finalization, oldest first.
    pub previous_versions: Vec<String>,
}

impl RolloutState {
    /// Returns whether no rollout has ever been started.
    pub fn is_initial(&self) -> bool {
        self.revision == 0
    }

    /// Returns the current rollout, if it is in progress or can be resumed.
    pub fn unfinished(&self) -> Option<&Rollout> {
        let is_unfinished = |rollout: &&Rollout| {
            rollout.is_in_progress()
                || matches!(rollout.status, Status::Paused | Status::Halted) && !rollout.dry_run
        };
        self.current.as_ref().filter(is_unfinished)
    }

    /// Returns a copy with the next revision.
    pub(crate) fn successor(&self) -> Self {
        Self {
            revision: self.revision.saturating_add(1),
            ..self.clone()
        }
    }
}

/// One pass over the nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    /// The revision at which it started.
    pub id: u64,
    /// What it does to each node.
    pub goal: Goal,
    /// The conditions for interrupting a node.
    pub gates: Gates,
    /// Whether it ends after staging.
    pub dry_run: bool,
    /// The node on which a client waits for the result of the first restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caller_node: Option<NodeId>,
    /// The start time in Unix milliseconds. Informational only.
    pub started_ms: u64,
    /// Its overall state.
    pub status: Status,
    /// Whether staging has succeeded on all nodes.
    pub is_staged: bool,
    /// Why it halted, if no participant's error explains that.
    pub halt_reason: Option<String>,
    /// The nodes that take part, by ID.
    pub nodes: BTreeMap<NodeId, Participant>,
}

impl Rollout {
    /// Returns the node that has its turn.
    pub fn turn(&self) -> Option<(NodeId, &Participant)> {
        let mut nodes = self.nodes.iter().map(|(id, node)| (*id, node));
        nodes.find(|(_, node)| node.phase.is_turn())
    }

    /// Returns whether the rollout advances without an operator.
    pub fn is_in_progress(&self) -> bool {
        matches!(self.status, Status::Staging | Status::Running) || self.turn().is_some()
    }

    /// Returns whether a node has changed to the target version and passed its verification.
    pub fn has_changed_a_node(&self) -> bool {
        self.goal.target().is_some_and(|target| {
            let mut nodes = self.nodes.values();
            nodes.any(|node| node.phase == Phase::Done && node.from_version != target.version)
        })
    }

    /// Returns the node that has its turn, or else the next one: a failed node first, then one
    /// whose turn was withdrawn, and the Raft leader last. The caller's node does not go first.
    pub fn next_node(&self, leader: Option<NodeId>) -> Option<NodeId> {
        let caller_node = self.caller_node.filter(|_| !self.has_changed_a_node());
        let waiting = self
            .nodes
            .iter()
            .filter(|(_, node)| node.phase != Phase::Done);
        let next = waiting.min_by_key(|(id, node)| {
            (
                !node.phase.is_turn(),
                node.phase != Phase::Failed,
                node.incarnation == 0,
                Some(**id) == caller_node,
                Some(**id) == leader,
            )
        });
        next.map(|(id, _)| *id)
    }

    /// Returns the name of the status in the admin API and in metrics.
    pub fn status_name(&self) -> &'static str {
        match self.status {
            Status::Staging => "staging",
            Status::Running => "running",
            Status::Paused => "paused",
            Status::Halted => "halted",
            Status::Cancelled => "cancelled",
            Status::Done if matches!(self.goal, Goal::Rollback(_)) && !self.dry_run => {
                "rolled-back"
            }
            Status::Done => "done",
        }
    }
}

/// What a rollout does to each of its nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Goal {
    /// Runs a newer release.
    Update(Target),
    /// Runs the last of [`RolloutState::previous_versions`].
    Rollback(Target),
    /// Restarts the installed binary.
    Restart,
    /// Takes this node out of service.
    Drain(NodeId),
}

impl Goal {
    /// Returns the release that the nodes must run afterwards.
    pub fn target(&self) -> Option<&Target> {
        match self {
            Self::Update(target) | Self::Rollback(target) => Some(target),
            Self::Restart | Self::Drain(_) => None,
        }
    }

    /// Returns the name in the admin API and in metrics.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Update(_) => "update",
            Self::Rollback(_) => "rollback",
            Self::Restart => "restart",
            Self::Drain(_) => "drain",
        }
    }
}

/// The release of an update or rollback.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// Its semantic version.
    pub version: String,
    /// `None` if the nodes have retained the binary, or receive it in an image or package.
    pub manifest: Option<SignedManifest>,
}

/// A release manifest, which each node verifies with its own keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedManifest {
    /// The manifest, exactly as it was signed.
    pub text: String,
    /// Its minisign signature.
    pub signature: String,
}

/// The conditions for interrupting a node. In every case, the previous node must be back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Gates {
    /// Healing has caught up, and all erasure sets and Raft stay available without the node.
    All,
    /// Healing has caught up. For deployments that cannot spare a node; if the layout can, the other
    /// conditions hold for objects with the configured parity.
    AllowDowntime,
    /// No further condition. Offline nodes are skipped.
    Forced,
}

/// The overall state of a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    /// All nodes are fetching and checking the release.
    Staging,
    /// The nodes take turns.
    Running,
    /// An operator has stopped further turns.
    Paused,
    /// A failure has stopped further turns.
    Halted,
    /// An operator has ended it. The nodes keep their current versions.
    Cancelled,
    /// All nodes have had their turn, or a dry run has succeeded.
    Done,
}

/// A node's part in a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Participant {
    /// What the node is doing.
    pub phase: Phase,
    /// The revision at which the phase began. It identifies the node's task.
    pub task: u64,
    /// The version that the node ran when it staged the release.
    pub from_version: String,
    /// The process that must restart, or 0 before the node's first turn.
    pub incarnation: u64,
    /// The node's online drives before its turn. It must return with at least as many.
    pub drives: u64,
    /// Why the node failed.
    pub error: Option<String>,
}

impl Participant {
    pub(crate) fn enter(&mut self, phase: Phase, revision: u64) {
        self.phase = phase;
        self.task = revision;
        self.error = None;
    }

    pub(crate) fn fail(&mut self, error: String) {
        self.phase = Phase::Failed;
        self.error = Some(error);
    }
}

/// The progress of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Fetching and checking the release.
    Staging,
    /// Waiting for its turn.
    Staged,
    /// Waiting for an operator or orchestrator to replace its image or package.
    WaitingForImage,
    /// Draining its requests and starting again.
    Restarting,
    /// Running the PUT and GET probe.
    Verifying,
    /// Handing over its leases.
    Draining,
    /// Finished.
    Done,
    /// See [`Participant::error`].
    Failed,
}

impl Phase {
    /// Returns whether a node in this phase has its turn.
    pub fn is_turn(self) -> bool {
        matches!(
            self,
            Self::WaitingForImage | Self::Restarting | Self::Verifying | Self::Draining
        )
    }

    /// Returns the name in the admin API and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Staging => "staging",
            Self::Staged => "staged",
            Self::WaitingForImage => "waiting-for-image",
            Self::Restarting => "restarting",
            Self::Verifying => "verifying",
            Self::Draining => "draining",
            Self::Done => "done",
            Self::Failed => "failed",
        }
    }
}
