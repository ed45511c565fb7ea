//! Determines whether this node can have been replaced while it was paused or cut off.
//!
//! A replacement begins with a change of the Raft membership, which a majority of the voters stores
//! without this node. After a gap in its contact with all peers, the node therefore needs enough
//! voters without a newer membership that the others form no majority.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::raft::ProbeResponse;
use tokio::time::Instant;
use types::NodeId;

use crate::handle::ClusterState;
use crate::member::{MemberId, VoterSets, is_quorum};

/// The longest time without a response from any peer that does not count as a gap.
const GAP_MIN: Duration = Duration::from_secs(10);

/// The last response of a peer.
struct Reply {
    response: ProbeResponse,
    sent_at: Instant,
}

/// This node's contact with its peers.
pub(crate) struct Contact {
    replies: BTreeMap<NodeId, Reply>,
    /// When a gap begins, unless another peer responds.
    expires_at: Instant,
    /// Set after a gap. Only the probes that were sent since then can rule out a replacement.
    doubted_since: Option<Instant>,
}

impl Default for Contact {
    fn default() -> Self {
        Self {
            replies: BTreeMap::new(),
            expires_at: Instant::now() + GAP_MIN,
            doubted_since: None,
        }
    }
}

impl Contact {
    pub(crate) fn record(&mut self, node: NodeId, response: ProbeResponse, sent_at: Instant) {
        // The clock of a suspended machine stands still, so only that of the peer shows the gap.
        let was_suspended = self.replies.get(&node).is_some_and(|last| {
            let passed_ms = response
                .wall_clock_ms
                .saturating_sub(last.response.wall_clock_ms);
            Duration::from_millis(passed_ms) >= last.sent_at.elapsed() + GAP_MIN
        });
        let has_expired = Instant::now() >= self.expires_at;
        self.doubted_since = (self.doubted_since)
            .max(has_expired.then_some(self.expires_at))
            .max(was_suspended.then_some(sent_at));
        self.expires_at = self.expires_at.max(sent_at + GAP_MIN);
        self.replies.insert(node, Reply { response, sent_at });
    }

    /// Implements [`ClusterState::unreplaced_until`] for the member `local`, which has applied the
    /// membership with `voters` at `index`.
    fn evaluate(&mut self, local: MemberId, voters: &VoterSets, index: u64) -> Option<Instant> {
        if !is_quorum(voters, |voter| voter != local) {
            self.doubted_since = None;
            return None;
        }
        let Some(since) = self.doubted_since else {
            return Some(self.expires_at);
        };
        let confirms = |voter: MemberId| {
            self.replies.get(&voter.node()).is_some_and(|reply| {
                reply.sent_at >= since
                    && reply.response.member == Some(voter.0)
                    && reply.response.membership_index <= index
            })
        };
        if is_quorum(voters, |voter| voter != local && !confirms(voter)) {
            return Some(since);
        }
        self.doubted_since = None;
        Some(self.expires_at)
    }
}

impl ClusterState {
    /// Returns until when this node may assume that no other machine has replaced it unnoticed.
    /// That time has passed while it is out of contact with its peers, and until they have ruled
    /// out a replacement. Returns `None` if there is no such limit.
    pub fn unreplaced_until(&self) -> Option<Instant> {
        if self.is_detached() || self.is_read_only() {
            return None;
        }
        let (voters, index) = self.machine.applied_voters();
        let mut links = self.links.lock();
        links.contact.evaluate(self.member, &voters, index)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const INDEX: u64 = 7;

    fn respond(contact: &mut Contact, node: u64, membership_index: u64, wall_clock_ms: u64) {
        let response = ProbeResponse {
            member: Some(node),
            membership_index,
            wall_clock_ms,
            ..ProbeResponse::default()
        };
        contact.record(NodeId::new(node), response, Instant::now());
    }

    fn may_serve(contact: &mut Contact, voters: u64) -> bool {
        let voters = vec![(1..=voters).map(MemberId).collect()];
        let until = contact.evaluate(MemberId(1), &voters, INDEX);
        until.is_none_or(|until| Instant::now() < until)
    }

    #[tokio::test(start_paused = true)]
    async fn gap_ends_once_the_other_voters_cannot_have_changed_the_membership() {
        let mut contact = Contact::default();
        (2..=5).for_each(|node| respond(&mut contact, node, INDEX, 0));
        assert!(may_serve(&mut contact, 5));
        advance(GAP_MIN).await;
        assert!(!may_serve(&mut contact, 5));
        respond(&mut contact, 2, INDEX, 0);
        assert!(!may_serve(&mut contact, 5), "three others are a majority");
        respond(&mut contact, 3, INDEX + 1, 0);
        assert!(!may_serve(&mut contact, 5), "node 3 knows of a change");
        respond(&mut contact, 4, INDEX, 0);
        assert!(may_serve(&mut contact, 5));
    }

    #[tokio::test(start_paused = true)]
    async fn one_peer_keeps_up_the_contact_unless_its_clock_shows_a_gap() {
        let mut contact = Contact::default();
        for second in 0..30 {
            respond(&mut contact, 2, INDEX, 1000 * second);
            assert!(may_serve(&mut contact, 7));
            advance(Duration::from_secs(1)).await;
        }
        respond(&mut contact, 2, INDEX, 3_600_000);
        assert!(!may_serve(&mut contact, 7));
    }

    #[tokio::test(start_paused = true)]
    async fn one_of_two_voters_cannot_be_replaced() {
        let mut contact = Contact::default();
        advance(2 * GAP_MIN).await;
        assert!(may_serve(&mut contact, 2));
    }
}
