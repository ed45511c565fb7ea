//! Performs the tasks that a rollout assigns to this node.

use std::future::pending;
use std::time::Duration;

use release::VERSION;
use rollout::{Gates, Goal, Participant, Phase, Rollout, RolloutState, Status, TaskResult};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::update::process::{Message, TrialState};
use crate::update::{Updater, run_blocking};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a node waits for a gate that closed during its turn, before it gives the turn back.
const GATE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node may take to hand over its leases when it is drained.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

impl Updater {
    /// Reacts to each change of the rollout state. Never returns.
    pub(crate) async fn run_agent(&self) {
        if let Some(reason) = self.process.fallback_reason() {
            tracing::error!(
                reason,
                version = VERSION,
                "update failed; running the previous binary"
            );
        }
        loop {
            let state = self.state();
            self.end_trial(&state);
            self.prune_binaries(&state).await;
            if let Some(rollout) = state.unfinished()
                && let Some(own) = rollout.nodes.get(&self.node.cluster_state.node())
                && self
                    .result
                    .lock()
                    .as_ref()
                    .is_none_or(|result| result.task != own.task)
                && let Some(result) = self.perform(rollout, own).await
            {
                let error = result.err();
                if let Some(error) = &error {
                    tracing::error!(
                        phase = own.phase.name(),
                        error,
                        "rollout failed on this node"
                    );
                }
                *self.result.lock() = Some(TaskResult {
                    task: own.task,
                    error,
                });
            }
            self.wait_for(|latest| latest.revision != state.revision)
                .await;
        }
    }

    /// During a trial, reports to the supervisor for as long as this node responds to requests.
    /// Never returns.
    pub(crate) async fn run_heartbeat(&self) {
        while *self.process.trial_state.lock() != TrialState::None {
            sleep(self.config.update.timeout / 10).await;
            if self.check_port().await.is_ok() {
                self.send_heartbeat(self.config.update.timeout);
            }
        }
        pending().await
    }

    /// Postpones the supervisor's fallback until `delay` from now.
    pub(crate) fn send_heartbeat(&self, delay: Duration) {
        if *self.process.trial_state.lock() == TrialState::Passed {
            self.process.notify(&Message::Heartbeat(delay.as_secs()));
        }
    }

    /// Returns `None` if the phase has no task for this process.
    async fn perform(&self, rollout: &Rollout, own: &Participant) -> Option<Result<(), String>> {
        Some(match own.phase {
            Phase::Staging if rollout.status != Status::Cancelled => {
                self.stage(&rollout.goal).await.map(drop)
            }
            Phase::Restarting if own.incarnation == self.incarnation => {
                self.restart(rollout, own).await
            }
            Phase::Verifying => self.verify(rollout, own).await,
            Phase::Draining => self.wait_for_lease_handover().await,
            _ => return None,
        })
    }

    /// Returns only if the node does not restart. `Ok` gives the turn back.
    async fn restart(&self, rollout: &Rollout, own: &Participant) -> Result<(), String> {
        // The files and the configuration may have changed since staging.
        let trial = self.stage(&rollout.goal).await?;
        if !self.may_stop(own).await {
            return Ok(());
        }
        let version = rollout.goal.target().map(|target| target.version.as_str());
        tracing::info!(
            kind = rollout.goal.name(),
            version,
            "restarting for a rollout"
        );
        *self.process.next_trial.lock() = trial;
        self.node.control.restart_unless_stopping();
        pending().await
    }

    /// Confirms the turn and its gates at the last moment. Another node may have failed since the
    /// turn began, and after a pause of this process, another node may have its turn.
    async fn may_stop(&self, own: &Participant) -> bool {
        let cluster_state = &self.node.cluster_state;
        let started = Instant::now();
        while started.elapsed() < GATE_TIMEOUT {
            if cluster_state.barrier().await.is_ok() {
                let state = self.state();
                let current = state.current.as_ref();
                let Some(rollout) =
                    current.filter(|rollout| rollout.turn() == Some((cluster_state.node(), own)))
                else {
                    return false;
                };
                if !rollout.is_turn_unsafe(&self.observe(&state).await) {
                    return true;
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
        false
    }

    /// Probes this node. On a trial, installs the new binary or returns to the previous one.
    async fn verify(&self, rollout: &Rollout, own: &Participant) -> Result<(), String> {
        let result = self.probe_with_retries(rollout, own).await;
        if result.is_ok() && rollout.goal.target().is_some() {
            sleep_until(self.serving_since + self.config.update.observation_period).await;
        }
        if *self.process.trial_state.lock() != TrialState::Unverified {
            return result;
        }
        let store = self.binaries.clone();
        let installation = self.installation.clone();
        let install = move || installation.install(&store.path(VERSION)?);
        let reason = match result {
            Err(reason) => reason,
            Ok(()) => match run_blocking(install).await {
                Err(error) => format!("could not be installed: {error}"),
                Ok(()) => {
                    self.process.notify(&Message::Passed);
                    *self.process.trial_state.lock() = TrialState::Passed;
                    tracing::info!(version = VERSION, "installed the new binary");
                    return Ok(());
                }
            },
        };
        self.process.notify(&Message::Failed(reason));
        self.node.control.restart_unless_stopping();
        pending().await
    }

    async fn probe_with_retries(&self, rollout: &Rollout, own: &Participant) -> Result<(), String> {
        // This leaves time to report the cause before the supervisor's time limit.
        let deadline = Instant::now() + self.config.update.timeout / 4;
        // The probe depends on the other nodes, whose faults a forced rollout may be meant to fix.
        let is_optional =
            !matches!(rollout.goal, Goal::Update(_)) || self.node.assess().has_write_fault();
        if rollout.gates == Gates::Forced && is_optional {
            return Ok(());
        }
        loop {
            let drives = self.local_drives();
            let expected = own.drives;
            let result = if drives < expected {
                Err(format!("only {drives} of {expected} drives are online"))
            } else {
                self.probe().await
            };
            if result.is_ok() || Instant::now() > deadline {
                return result.map_err(|reason| format!("failed its probe: {reason}"));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn wait_for_lease_handover(&self) -> Result<(), String> {
        let cluster_state = &self.node.cluster_state;
        let id = self.node.cluster_state.node();
        let has_leases = || {
            cluster_state
                .view()
                .leases
                .iter()
                .any(|lease| lease.node == id)
        };
        let handed_over = self.wait_for(|state| !state.drained.contains(&id) || !has_leases());
        let result = timeout(DRAIN_TIMEOUT, handed_over).await;
        result.map_err(|_| "no other node took over its leases".to_owned())
    }

    /// Disables the fallback once no update or rollback is unfinished.
    fn end_trial(&self, state: &RolloutState) {
        let target = state.unfinished().and_then(|rollout| rollout.goal.target());
        let mut trial = self.process.trial_state.lock();
        if *trial == TrialState::Passed && target.is_none() {
            self.process.notify(&Message::TrialEnded);
            *trial = TrialState::None;
        }
    }

    /// Removes the binaries that no rollout, fallback or rollback can need.
    async fn prune_binaries(&self, state: &RolloutState) {
        if state.is_initial() || *self.process.trial_state.lock() != TrialState::None {
            return;
        }
        let store = self.binaries.clone();
        let mut keep = state.previous_versions.clone();
        let target = state.unfinished().and_then(|rollout| rollout.goal.target());
        keep.extend(target.map(|target| target.version.clone()));
        keep.push(VERSION.to_owned());
        if let Err(error) = run_blocking(move || store.prune(&keep)).await {
            let path = self.binaries.root().display();
            tracing::warn!(%error, %path, "failed to remove unused binaries");
        }
    }
}
