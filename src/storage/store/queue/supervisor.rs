//! Periodic work for each target: reports overflows, schedules dead letters, and purges the entries
//! of a removed target.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::protocol::queue::TargetId;
use crate::queue::DurableQueue;

/// How often the targets are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a consumer may take to record an overflow.
const OVERFLOW_TIMEOUT: Duration = Duration::from_secs(30);

impl DurableQueue {
    /// Checks all targets periodically. Runs forever.
    pub(super) async fn supervise_targets(&self) {
        let mut unnamed_before = BTreeSet::new();
        let mut unnamed_last = BTreeSet::new();
        loop {
            sleep(CHECK_INTERVAL).await;
            let targets: Vec<TargetId> = {
                let mut state = self.backlog.state.lock();
                for backlog in state.targets.values_mut() {
                    backlog.compact();
                    if backlog.sweep_dead_letters(Instant::now()) {
                        self.backlog.wake.notify_one();
                    }
                }
                state.targets.keys().copied().collect()
            };
            targets
                .iter()
                .for_each(|target| self.log_overflows(*target));
            join_all(targets.iter().map(|target| self.report_overflow(*target))).await;
            let unnamed = targets.into_iter();
            let unnamed = unnamed.filter(|target| self.backlog.target_name(*target).is_none());
            let unnamed: BTreeSet<_> = unnamed.collect();
            // A target that is replaced may briefly have no name, so three checks must agree.
            for target in &(&(&unnamed & &unnamed_last) & &unnamed_before) {
                self.forget_target(*target).await;
            }
            unnamed_before = std::mem::replace(&mut unnamed_last, unnamed);
        }
    }

    /// Logs the entries that did not fit, even if the target has no consumer.
    fn log_overflows(&self, target: TargetId) {
        let mut state = self.backlog.state.lock();
        let count = state.target(target).take_unlogged_overflows(Instant::now());
        drop(state);
        if let Some(count) = count {
            let target = self.backlog.describe(target);
            tracing::warn!(
                target,
                count,
                "dropped queue entries because the target's backlog is full"
            );
        }
    }

    /// Reports the overflow markers of a target to its consumer, and removes them if it succeeds.
    async fn report_overflow(&self, target: TargetId) -> Option<()> {
        let (consumer, markers) = {
            let mut state = self.backlog.state.lock();
            let backlog = state.target(target);
            (backlog.consumer.clone()?.0, backlog.close_markers())
        };
        if markers.is_empty() {
            return None;
        }
        let is_recorded = timeout(OVERFLOW_TIMEOUT, consumer.handle_overflow()).await == Ok(true);
        let mut state = self.backlog.state.lock();
        if is_recorded {
            markers
                .into_iter()
                .for_each(|id| self.remove_entry(&mut state, id));
        } else {
            state.target(target).reopen_markers();
        }
        Some(())
    }

    /// Purges a target that no rules name, unless this node's cluster state is stale.
    async fn forget_target(&self, target: TargetId) -> Option<()> {
        if !self.backlog.state.lock().target(target).is_idle() {
            let is_current = self
                .namespaces
                .snapshot()
                .owner
                .services
                .transport
                .catch_up()
                .await;
            if !is_current || self.backlog.target_name(target).is_some() {
                return None;
            }
            self.purge(target, true).await;
        }
        let mut state = self.backlog.state.lock();
        let backlog = state.target(target);
        if backlog.is_idle() && backlog.consumer.is_none() {
            state.targets.remove(&target);
        }
        Some(())
    }
}
