//! The election timer.
//!
//! It replaces openraft's timer, whose timeout is fixed when the node starts. An election needs
//! three successive syncs, so with slow drives each attempt would cancel the previous one.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ServerState;
use support::next_tick;
use tokio::time::{Instant, sleep_until};

use crate::handle::ClusterState;

/// How long a follower rejects candidates after a message from its leader, and how long a leader
/// accepts proposals after a quorum has acknowledged it.
pub(crate) const LEADER_LEASE: Duration = Duration::from_millis(1200);
/// The range of the random part of the timeout, before backoff.
const JITTER: Duration = Duration::from_millis(400);
/// How often that range can double.
const BACKOFF_STEPS_MAX: u32 = 4;
/// The longest time between two checks of the timer.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The events that postpone this node's next candidacy.
pub(crate) struct ElectionTimer {
    reset_at: Instant,
    /// The elections that this node has seen since it last had a leader.
    elections: u32,
}

impl ElectionTimer {
    pub(crate) fn new() -> Self {
        Self {
            reset_at: Instant::now(),
            elections: 0,
        }
    }

    pub(crate) fn record_leader(&mut self) {
        *self = Self::new();
    }

    fn record_election(&mut self) {
        self.reset_at = Instant::now();
        self.elections = self.elections.saturating_add(1);
    }
}

/// Returns how long a node waits for a leader. `random` selects a point in the range of the jitter.
fn election_timeout(latency: Duration, elections: u32, random: u8) -> Duration {
    let backoff = JITTER * (1 << elections.saturating_sub(1).min(BACKOFF_STEPS_MAX));
    let syncs = if elections == 0 { 1 } else { 3 };
    LEADER_LEASE + latency * syncs + (backoff - JITTER) + backoff * u32::from(random) / 256
}

/// Starts a pre-vote whenever the timer expires, until the handle is dropped.
///
/// A failed pre-vote disturbs no node, so only real elections cause backoff.
pub(crate) async fn election_loop(cluster_state: Weak<ClusterState>) {
    let draw = || getrandom::u32().unwrap_or(0).to_le_bytes()[0];
    let mut random = draw();
    let mut known_term = None;
    let mut known_leader = None;
    while let Some(cluster_state) = cluster_state.upgrade() {
        let (term, role, has_leader) = cluster_state.with_metrics(|metrics| {
            (
                metrics.vote.leader_id.term,
                metrics.state,
                metrics.vote.committed,
            )
        });
        if let Some(leader) = cluster_state.leader()
            && known_leader.replace((term, leader)) != Some((term, leader))
        {
            tracing::info!(node = leader.as_u64(), term, "Raft leader changed");
        }
        let latency = cluster_state.links.lock().latency;
        let is_only_voter = cluster_state.voter_sets() == [[cluster_state.member].into()];
        let remaining = {
            let mut timer = cluster_state.election_timer.lock();
            let is_new_term = known_term.replace(term).is_some_and(|known| known != term);
            if role == ServerState::Leader || cluster_state.is_installing.load(Ordering::SeqCst) {
                timer.record_leader();
            } else if is_new_term && !has_leader {
                timer.record_election();
            } else if cluster_state.log.is_saving_vote() {
                timer.reset_at = Instant::now();
            }
            election_timeout(latency, timer.elections, random)
                .saturating_sub(timer.reset_at.elapsed())
        };
        let mut next_check = next_tick(CHECK_INTERVAL);
        let is_due = remaining.is_zero() || is_only_voter && role == ServerState::Follower;
        if !is_due {
            next_check = next_check.min(Instant::now() + remaining);
        } else if cluster_state.may_lead() && !cluster_state.log.is_saving_vote() {
            // This fails only if Raft has stopped, which `wait_stopped` reports.
            let _ = cluster_state.raft.trigger().elect(true).await;
            random = draw();
            next_check = Instant::now() + JITTER + 2 * latency;
        }
        drop(cluster_state);
        sleep_until(next_check).await;
    }
}

impl ClusterState {
    fn may_lead(&self) -> bool {
        self.can_vote() && !self.is_isolated() && !self.lacks_drives()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_grows_with_latency_and_failed_elections_up_to_a_limit() {
        let range = |latency_ms, elections| {
            let latency = Duration::from_millis(latency_ms);
            [0, 255].map(|random| election_timeout(latency, elections, random).as_millis())
        };
        assert_eq!(range(0, 0), [1200, 1598]);
        assert_eq!(range(500, 1), [2700, 3098]);
        assert_eq!(range(0, 3), [2400, 3993]);
        assert_eq!(range(0, u32::MAX), [7200, 13575]);
    }
}
