//! The transitions that the Raft leader makes.

use semver::Version;
use types::NodeId;

use crate::observation::{NodeReport, Observation};
use crate::state::{Goal, Participant, Phase, Rollout, RolloutState, Status};

impl RolloutState {
    /// Returns the next state, or `None` if the rollout has to wait or is not in progress.
    pub fn advance(&self, observation: &Observation) -> Option<Self> {
        let before = self
            .current
            .as_ref()
            .filter(|rollout| rollout.is_in_progress())?;
        let mut next = self.successor();
        let mut rollout = before.clone();
        if rollout.status == Status::Staging {
            rollout.advance_staging(observation, next.revision);
        } else {
            rollout.detect_reverted_nodes(observation);
            rollout.withdraw_waiting_turn(next.revision);
            match rollout.turn() {
                Some((id, node)) => {
                    rollout.advance_turn(id, node.clone(), observation, next.revision)
                }
                None if rollout.status == Status::Running => {
                    rollout.begin_turn(observation, next.revision)
                }
                None => {}
            }
        }
        if rollout == *before {
            return None;
        }
        next.record_effects(before, &rollout, observation);
        next.current = Some(rollout);
        Some(next)
    }

    /// Updates the parts of the state that outlast the rollout.
    fn record_effects(&mut self, before: &Rollout, after: &Rollout, observation: &Observation) {
        match &after.goal {
            _ if after.dry_run => {}
            Goal::Update(target) if after.is_staged && !before.is_staged => {
                let versions = after.nodes.values().map(|node| &node.from_version);
                let oldest = versions.min_by_key(|version| Version::parse(version).ok());
                if let Some(oldest) = oldest.filter(|oldest| **oldest != target.version) {
                    self.forget_versions_from(oldest);
                    self.previous_versions.push(oldest.clone());
                }
            }
            // A node that was skipped still needs the rollback.
            Goal::Rollback(target)
                if after.status == Status::Done
                    && observation
                        .nodes
                        .keys()
                        .all(|id| after.nodes.contains_key(id)) =>
            {
                self.forget_versions_from(&target.version);
            }
            Goal::Drain(node) if after.turn().is_some() => drop(self.drained.insert(*node)),
            _ => {}
        }
    }

    /// Removes `first` and all later versions from the rollback targets.
    fn forget_versions_from(&mut self, first: &str) {
        let first = Version::parse(first).ok();
        self.previous_versions
            .retain(|version| Version::parse(version).ok() < first);
    }
}

impl Rollout {
    /// Collects the staging results. Waits for all of them, so that every reason can be shown.
    fn advance_staging(&mut self, observation: &Observation, revision: u64) {
        for (id, node) in self
            .nodes
            .iter_mut()
            .filter(|(_, node)| node.phase == Phase::Staging)
        {
            let report = observation.report(*id);
            match report.and_then(|report| Some((report, node.result(report)?))) {
                Some((report, Ok(()))) => {
                    node.from_version.clone_from(&report.version);
                    node.enter(Phase::Staged, revision);
                }
                Some((_, Err(error))) => node.fail(error),
                None if observation.is_offline(*id) => node.fail("the node is offline".to_owned()),
                None if observation.is_overdue => node.fail("staging timed out".to_owned()),
                None => {}
            }
        }
        let any = |phase| self.nodes.values().any(|node| node.phase == phase);
        if any(Phase::Staging) {
            return;
        }
        self.is_staged = !any(Phase::Failed);
        self.status = match (self.is_staged, self.dry_run) {
            (false, _) => Status::Halted,
            (true, true) => Status::Done,
            (true, false) => Status::Running,
        };
    }

    /// Halts if a node has returned to its previous binary after its turn.
    fn detect_reverted_nodes(&mut self, observation: &Observation) {
        for (id, report) in observation.reports() {
            if let Some(error) = self.version_error(report)
                && let Some(node) = self
                    .nodes
                    .get_mut(&id)
                    .filter(|node| node.phase == Phase::Done)
            {
                node.fail(error);
                self.halt();
            }
        }
    }

    /// Withdraws a turn that waits for an image, unless the rollout is running.
    pub(crate) fn withdraw_waiting_turn(&mut self, revision: u64) {
        for node in self.nodes.values_mut() {
            if node.phase == Phase::WaitingForImage && self.status != Status::Running {
                node.enter(Phase::Staged, revision);
            }
        }
    }

    fn begin_turn(&mut self, observation: &Observation, revision: u64) {
        if let Some(node) = self
            .unavailable_node(observation)
            .filter(|_| observation.is_overdue)
        {
            self.halt_reason = Some(format!("{} is offline", observation.address(node)));
            return self.halt();
        }
        // A node that already runs the target is only verified, which interrupts nothing.
        let updated = observation.reports().find(|(id, report)| {
            let is_waiting = self
                .nodes
                .get(id)
                .is_some_and(|node| node.phase != Phase::Done);
            is_waiting
                && self
                    .goal
                    .target()
                    .is_some_and(|target| target.version == report.version)
        });
        let updated = updated.map(|(id, _)| id);
        if updated.is_none() && self.blocker(observation).is_some() {
            return;
        }
        let Some(id) = updated.or_else(|| self.next_node(observation.leader)) else {
            self.status = Status::Done;
            return;
        };
        if let (Some(node), Some(report)) = (self.nodes.get_mut(&id), observation.report(id)) {
            let phase = match self.goal {
                Goal::Drain(_) => Phase::Draining,
                Goal::Restart => Phase::Restarting,
                _ if updated.is_some() => Phase::Verifying,
                _ if report.is_external => Phase::WaitingForImage,
                _ => Phase::Restarting,
            };
            node.enter(phase, revision);
            node.incarnation = report.incarnation;
            node.drives = report.local_drives;
        }
    }

    fn advance_turn(
        &mut self,
        id: NodeId,
        mut node: Participant,
        observation: &Observation,
        revision: u64,
    ) {
        let next = match self.next_phase(id, &node, observation) {
            None if observation.is_overdue && self.has_time_limit(observation) => Some(Err(
                "the node did not become ready in time; check its log".to_owned(),
            )),
            next => next,
        };
        match next {
            Some(Ok(phase)) => node.enter(phase, revision),
            Some(Err(error)) => {
                node.fail(error);
                self.halt();
            }
            None => return,
        }
        self.nodes.insert(id, node);
    }

    /// Returns the next phase of the node that has its turn, or why it failed.
    fn next_phase(
        &self,
        id: NodeId,
        node: &Participant,
        observation: &Observation,
    ) -> Option<Result<Phase, String>> {
        let report = observation
            .report(id)
            .filter(|report| !report.is_stopping)?;
        match (node.phase, self.version_error(report)) {
            (Phase::Restarting, _) if report.incarnation == node.incarnation => {
                // Success without a restart means that the node found a gate closed.
                Some(node.result(report)?.map(|()| Phase::Staged))
            }
            (Phase::Restarting | Phase::WaitingForImage, None) => Some(Ok(Phase::Verifying)),
            // The wait can be long, so the turn is withdrawn when the node can no longer be spared.
            (Phase::WaitingForImage, Some(_)) => self
                .is_turn_unsafe(observation)
                .then_some(Ok(Phase::Staged)),
            (_, Some(error)) => Some(Err(error)),
            (_, None) => Some(node.result(report)?.map(|()| Phase::Done)),
        }
    }

    /// Returns an error if the node does not run the target version.
    fn version_error(&self, report: &NodeReport) -> Option<String> {
        let target = self
            .goal
            .target()
            .filter(|target| target.version != report.version)?;
        let target = &target.version;
        let running = &report.version;
        Some(match &report.fallback_reason {
            Some(reason) => format!("version {target} {reason}; the node returned to {running}"),
            None => format!("the node was restarted and runs {running} instead of {target}"),
        })
    }

    fn halt(&mut self) {
        if self.status != Status::Cancelled {
            self.status = Status::Halted;
        }
    }
}

impl Participant {
    /// Returns the result of the current task, if the node has finished it.
    fn result(&self, report: &NodeReport) -> Option<Result<(), String>> {
        let result = report
            .result
            .as_ref()
            .filter(|result| result.task == self.task)?;
        Some(result.error.clone().map_or(Ok(()), Err))
    }
}
