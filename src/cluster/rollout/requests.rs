//! The transitions that an operator requests.

use semver::Version;
use types::NodeId;

use crate::observation::Observation;
use crate::state::{Gates, Goal, Participant, Phase, Rollout, RolloutState, Status};

/// The parameters of a new rollout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// What to do.
    pub goal: Goal,
    /// The conditions for interrupting a node.
    pub gates: Gates,
    /// Whether to end after staging.
    pub dry_run: bool,
    /// See [`Rollout::caller_node`].
    pub caller_node: Option<NodeId>,
    /// The current time in Unix milliseconds.
    pub now_ms: u64,
}

/// A request that starts no rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Control {
    /// Begins no further turn. The current one finishes.
    Pause,
    /// Continues a paused or halted rollout.
    Resume {
        /// Whether to continue with [`Gates::Forced`].
        force: bool,
    },
    /// Ends the rollout after the current turn.
    Cancel,
    /// Gives up the rollback targets, so that the format level can be raised.
    Finalize,
    /// Returns this node to service.
    Undrain(NodeId),
}

/// The reason why a request is rejected. Nodes are named by their addresses.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A rollout of this kind is in progress or paused.
    #[error(
        "a rolling {0} is already in progress; see `sarsen admin update status`, and wait for it or cancel it"
    )]
    Busy(&'static str),
    /// A paused, halted or cancelled rollout is still waiting for a node.
    #[error(
        "a node is still restarting; retry when it is back, or after its time limit of a few minutes (see `sarsen admin update status`)"
    )]
    TurnUnfinished,
    /// A rollout of this kind has halted.
    #[error("a rolling {0} is halted; resume it, cancel it or roll back first")]
    Halted(&'static str),
    /// There is nothing to pause, resume or cancel.
    #[error("no update, restart or drain is in progress")]
    NoRollout,
    /// A drained node may be stopped at any time, so no other node may be.
    #[error("{0} is drained; run `sarsen admin node undrain` first")]
    Drained(String),
    /// The request needs a node that does not respond.
    #[error("{0} is offline or restarting; retry when it is back")]
    Unavailable(String),
    /// A node runs a newer version than the target of an update.
    #[error(
        "version {target} is older than the running version {running}; an older release is accepted only by `sarsen admin update rollback`"
    )]
    Downgrade {
        /// The requested version.
        target: String,
        /// The newest running version.
        running: String,
    },
    /// No update has run since the last finalization.
    #[error("there is no version to roll back to: no update has run, or it has been finalized")]
    NoPreviousVersion,
    /// A rollback names another version than this previous one.
    #[error("a rollback can only return to the previous version, {0}")]
    NotPreviousVersion(String),
    /// The nodes run different versions.
    #[error("the nodes run different versions; finish the update or roll it back first")]
    MixedVersions,
    /// A node has not yet registered the end of the rollout.
    #[error(
        "{0} could still return to its previous binary; resume or cancel the update, then retry"
    )]
    OnTrial(String),
}

impl RolloutState {
    /// Checks that a rollout may start. It replaces a halted one, and a rollback also replaces a
    /// paused one.
    ///
    /// # Errors
    ///
    /// [`Error::Busy`] or [`Error::TurnUnfinished`] otherwise.
    pub fn check_idle(&self, is_rollback: bool) -> Result<(), Error> {
        match &self.current {
            Some(rollout) if rollout.turn().is_some() && rollout.status != Status::Running => {
                Err(Error::TurnUnfinished)
            }
            Some(rollout)
                if rollout.is_in_progress() || rollout.status == Status::Paused && !is_rollback =>
            {
                Err(Error::Busy(rollout.goal.name()))
            }
            _ => Ok(()),
        }
    }

    /// Returns the state in which a new rollout has started.
    ///
    /// # Errors
    ///
    /// Fails if another rollout is in progress, a node is drained, or the version is not allowed.
    pub fn start(&self, plan: Plan, observation: &Observation) -> Result<Self, Error> {
        self.check_idle(matches!(plan.goal, Goal::Rollback(_)) && !plan.dry_run)?;
        if plan.dry_run {
            self.check_not_halted()?;
        }
        self.check_goal(&plan.goal, observation)?;
        let is_forced = plan.gates == Gates::Forced;
        let is_other = |node: &&NodeId| {
            observation.nodes.contains_key(node) && plan.goal != Goal::Drain(**node)
        };
        if let Some(node) = self.drained.iter().find(is_other).filter(|_| !is_forced) {
            return Err(Error::Drained(observation.address(*node)));
        }
        let takes_part = |node: &&NodeId| match plan.goal {
            Goal::Drain(only) => **node == only,
            Goal::Update(_) | Goal::Rollback(_) if !is_forced => true,
            _ => !observation.is_offline(**node),
        };
        let version = |node: &NodeId| observation.report(*node).map(|report| &report.version);
        let (status, phase) = match &plan.goal {
            Goal::Drain(_) => (Status::Running, Phase::Staged),
            Goal::Update(target)
                if observation
                    .nodes
                    .keys()
                    .all(|node| version(node) == Some(&target.version)) =>
            {
                (Status::Done, Phase::Done)
            }
            _ => (Status::Staging, Phase::Staging),
        };
        let mut next = self.successor();
        let participant = |node| Participant {
            phase,
            task: next.revision,
            from_version: version(node).cloned().unwrap_or_default(),
            incarnation: 0,
            drives: 0,
            error: None,
        };
        let nodes = observation.nodes.keys().filter(takes_part);
        next.current = Some(Rollout {
            id: next.revision,
            nodes: nodes.map(|node| (*node, participant(node))).collect(),
            goal: plan.goal,
            gates: plan.gates,
            dry_run: plan.dry_run,
            caller_node: plan.caller_node,
            started_ms: plan.now_ms,
            status,
            is_staged: status != Status::Staging,
            halt_reason: None,
        });
        Ok(next)
    }

    /// Fails if a halted rollout has passed staging, or is a rollback.
    fn check_not_halted(&self) -> Result<(), Error> {
        let halted = self
            .unfinished()
            .filter(|rollout| rollout.is_staged || matches!(rollout.goal, Goal::Rollback(_)));
        halted.map_or(Ok(()), |rollout| Err(Error::Halted(rollout.goal.name())))
    }

    fn check_goal(&self, goal: &Goal, observation: &Observation) -> Result<(), Error> {
        match goal {
            Goal::Update(target) => {
                let mut running = observation
                    .reports()
                    .map(|(_, report)| report.version.clone());
                let target = target.version.clone();
                let newer = running
                    .find(|version| Version::parse(version).ok() > Version::parse(&target).ok());
                newer.map_or(Ok(()), |running| Err(Error::Downgrade { target, running }))
            }
            Goal::Rollback(target) => match self.previous_versions.last() {
                Some(previous) if *previous == target.version => Ok(()),
                Some(previous) => Err(Error::NotPreviousVersion(previous.clone())),
                None => Err(Error::NoPreviousVersion),
            },
            Goal::Drain(node) if observation.is_offline(*node) => {
                Err(Error::Unavailable(observation.address(*node)))
            }
            Goal::Drain(_) | Goal::Restart => Ok(()),
        }
    }

    /// Returns the state after a request. Repeating a pause or resume is not an error.
    ///
    /// # Errors
    ///
    /// Fails if the request does not apply to the current state.
    pub fn control(&self, control: Control, observation: &Observation) -> Result<Self, Error> {
        let mut next = self.successor();
        let is_open = self
            .unfinished()
            .is_some_and(|rollout| rollout.status != Status::Cancelled);
        let rollout = next.current.as_mut().filter(|_| is_open);
        match (control, rollout) {
            (Control::Finalize, rollout) => {
                self.check_can_finalize(observation)?;
                next.previous_versions.clear();
                // The results of staging do not hold at a higher format level.
                if let Some(rollout) = rollout {
                    rollout.status = Status::Cancelled;
                }
            }
            (Control::Undrain(node), _) => {
                next.drained.remove(&node);
                if let Some(rollout) = next
                    .current
                    .as_mut()
                    .filter(|rollout| rollout.goal == Goal::Drain(node))
                {
                    rollout.status = Status::Cancelled;
                    rollout.nodes.clear();
                }
            }
            (_, None) => return Err(Error::NoRollout),
            (Control::Pause, Some(rollout)) if rollout.status == Status::Halted => {}
            (Control::Pause, Some(rollout)) if rollout.dry_run => return Err(Error::NoRollout),
            (Control::Pause, Some(rollout)) => rollout.status = Status::Paused,
            (Control::Cancel, Some(rollout)) => rollout.status = Status::Cancelled,
            (Control::Resume { force }, Some(rollout)) => {
                rollout.resume(force, observation, next.revision)
            }
        }
        // The operator's next request may arrive before the leader advances the rollout.
        if let Some(rollout) = &mut next.current {
            rollout.withdraw_waiting_turn(next.revision);
        }
        Ok(next)
    }

    /// Checks that all nodes run the same version, and will continue to.
    ///
    /// # Errors
    ///
    /// Returns the reason if that is not certain.
    pub fn check_can_finalize(&self, observation: &Observation) -> Result<(), Error> {
        self.check_idle(false)?;
        self.check_not_halted()?;
        if let Some(node) = observation
            .nodes
            .keys()
            .find(|node| !observation.is_serving(**node))
        {
            return Err(Error::Unavailable(observation.address(*node)));
        }
        let versions = || observation.reports().map(|(_, report)| &report.version);
        if versions().min() != versions().max() {
            return Err(Error::MixedVersions);
        }
        match observation.reports().find(|(_, report)| report.is_on_trial) {
            Some((node, _)) => Err(Error::OnTrial(observation.address(node))),
            None => Ok(()),
        }
    }
}

impl Rollout {
    fn resume(&mut self, force: bool, observation: &Observation, revision: u64) {
        if force {
            self.gates = Gates::Forced;
            self.nodes
                .retain(|id, node| node.phase.is_turn() || !observation.is_offline(*id));
        }
        self.status = Status::Running;
        self.halt_reason = None;
        if !self.is_staged {
            self.status = Status::Staging;
            let failed = self
                .nodes
                .values_mut()
                .filter(|node| node.phase == Phase::Failed);
            failed.for_each(|node| node.enter(Phase::Staging, revision));
        }
    }
}
