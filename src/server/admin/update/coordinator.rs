//! Advances the rollout while this node is the Raft leader.

use std::time::Duration;

use rollout::{Observation, Rollout, RolloutState, Status};
use support::Backoff;
use tokio::time::{Instant, sleep};

use crate::update::Updater;
use crate::update::status::describe;

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Delay after a failure to remove the probe's bucket. It doubles with each further failure.
const CLEANUP_RETRY_DELAY: Duration = Duration::from_secs(2);

impl Updater {
    /// Never returns.
    pub(crate) async fn run_coordinator(&self) {
        let cluster_state = &self.node.cluster_state;
        let bucket = self.probe_bucket();
        let has_probe_bucket = || cluster_state.view().buckets.contains_key(&bucket);
        // The revision for which the time limit is running, and since when. A new leader starts over.
        let mut waiting: Option<(u64, Instant)> = None;
        let mut cleanup_at = Instant::now();
        let mut cleanup_backoff = Backoff::new(CLEANUP_RETRY_DELAY, Duration::MAX);
        loop {
            self.wait_for(|state| {
                state.current.as_ref().is_some_and(Rollout::is_in_progress) || has_probe_bucket()
            })
            .await;
            sleep(POLL_INTERVAL).await;
            if self.leader() != Some(cluster_state.node()) {
                continue;
            }
            let state = self.state();
            let rollout = state
                .current
                .as_ref()
                .filter(|rollout| rollout.is_in_progress());
            if rollout.and_then(Rollout::turn).is_none()
                && has_probe_bucket()
                && cleanup_at <= Instant::now()
            {
                match self.remove_probe_bucket().await {
                    Ok(()) => cleanup_backoff.reset(),
                    Err(error) => {
                        tracing::warn!(
                            bucket,
                            error,
                            "failed to remove the probe bucket; will retry"
                        );
                        cleanup_at = Instant::now() + cleanup_backoff.next_delay();
                    }
                }
            }
            let Some(rollout) = rollout else { continue };
            let mut observation = self.observe(&state).await;
            waiting.take_if(|(revision, _)| {
                *revision != state.revision || !rollout.has_time_limit(&observation)
            });
            let (_, since) = waiting.get_or_insert((state.revision, Instant::now()));
            observation.is_overdue = since.elapsed() > self.turn_timeout();
            self.advance(&state, &observation).await;
        }
    }

    async fn advance(&self, state: &RolloutState, observation: &Observation) {
        let Some(next) = state.advance(observation) else {
            return;
        };
        let Some(rollout) = next.current.clone() else {
            return;
        };
        if let Err(error) = self.commit(next).await {
            return tracing::debug!(%error, "failed to advance the rollout; will retry");
        }
        let kind = rollout.goal.name();
        let status = rollout.status_name();
        if let Some((id, node)) = rollout.turn() {
            let peer = observation.address(id);
            let phase = node.phase.name();
            tracing::info!(kind, peer, phase, "rollout advanced");
        } else if rollout.status == Status::Halted {
            tracing::error!(
                kind,
                reason = describe(&rollout, observation),
                "rollout halted"
            );
        } else if !rollout.is_in_progress() {
            tracing::info!(kind, status, "rollout ended");
        }
    }
}
