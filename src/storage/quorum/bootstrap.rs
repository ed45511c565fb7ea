//! Single-decree Paxos, with which the nodes of a new deployment agree on its ID and cluster secret
//! before a Raft group exists.
//!
//! Every node is an [`Acceptor`]. Any node may run a [`Proposer`], which is also how it learns a
//! value that was chosen earlier. The caller must ensure the following:
//!
//! - Acceptor state is durable before the node sends a message that depends on it: a response from
//!   [`Acceptor::handle`] or the request from [`Proposer::start_round`].
//! - Requests go to all nodes, including the local one. They may be lost, duplicated or reordered.
//! - A node that lost its acceptor state no longer takes part. It must not restart with an empty
//!   state.

use std::collections::{BTreeMap, BTreeSet};

use types::NodeId;

/// A Paxos proposal number. Totally ordered and unique across nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProposalId {
    /// The round, starting at 1. A node never reuses a round.
    pub round: u64,
    /// The proposing node.
    pub node: NodeId,
}

impl ProposalId {
    /// The highest round that acceptors promise, so that a faulty peer cannot overflow the counter.
    pub const ROUND_MAX: u64 = 1 << 62;
}

/// A request from a proposer to all acceptors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PaxosRequest<V> {
    /// Phase 1: promise to reject lower proposals, and report the last accepted value.
    Prepare(ProposalId),
    /// Phase 2: accept this value.
    Accept(ProposalId, V),
}

/// An acceptor's response. The first field is the proposal that it responds to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PaxosResponse<V> {
    /// The acceptor will reject lower proposals. Includes the last value it accepted.
    Promised(ProposalId, Option<(ProposalId, V)>),
    /// The acceptor accepted the value.
    Accepted(ProposalId),
    /// The acceptor rejected the request. Includes the highest proposal it has promised.
    Rejected(ProposalId, Option<ProposalId>),
}

/// A node's durable Paxos state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acceptor<V> {
    promised: Option<ProposalId>,
    accepted: Option<(ProposalId, V)>,
}

impl<V: Clone + Eq> Default for Acceptor<V> {
    fn default() -> Self {
        Self::restore(None, None)
    }
}

impl<V: Clone + Eq> Acceptor<V> {
    /// Restores an acceptor from the stored results of [`Self::promised`] and [`Self::accepted`].
    /// Both are `None` for a node that never took part.
    pub fn restore(promised: Option<ProposalId>, accepted: Option<(ProposalId, V)>) -> Self {
        Self { promised, accepted }
    }

    /// Returns the highest proposal promised.
    pub fn promised(&self) -> Option<ProposalId> {
        self.promised
    }

    /// Returns the last accepted proposal and its value, which is not necessarily chosen.
    pub fn accepted(&self) -> Option<&(ProposalId, V)> {
        self.accepted.as_ref()
    }

    /// Handles a request. The caller must persist the state before it sends the response.
    pub fn handle(&mut self, request: &PaxosRequest<V>) -> PaxosResponse<V> {
        let (PaxosRequest::Prepare(proposal) | PaxosRequest::Accept(proposal, _)) = request;
        let proposal = *proposal;
        if Some(proposal) < self.promised || proposal.round > ProposalId::ROUND_MAX {
            return PaxosResponse::Rejected(proposal, self.promised);
        }
        match request {
            PaxosRequest::Prepare(_) => {
                self.promised = Some(proposal);
                PaxosResponse::Promised(proposal, self.accepted.clone())
            }
            PaxosRequest::Accept(_, value) if self.conflicts_with_accepted(proposal, value) => {
                PaxosResponse::Rejected(proposal, self.promised)
            }
            PaxosRequest::Accept(_, value) => {
                self.promised = Some(proposal);
                self.accepted = Some((proposal, value.clone()));
                PaxosResponse::Accepted(proposal)
            }
        }
    }

    /// Returns whether a different value was accepted for the same proposal, which means that two
    /// processes use the same node ID.
    fn conflicts_with_accepted(&self, proposal: ProposalId, value: &V) -> bool {
        let accepted = self.accepted.as_ref();
        accepted.is_some_and(|(accepted, other)| *accepted == proposal && other != value)
    }
}

/// What the caller must do after passing a response to the proposer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProposerAction<V> {
    /// Wait for more responses. If none arrive, start a new round.
    Wait,
    /// Send this request to all nodes.
    Broadcast(PaxosRequest<V>),
    /// A higher proposal exists. Start a new round after a random backoff, so that one proposer can
    /// finish.
    Preempted,
    /// This value is chosen, permanently and for all nodes.
    Chosen(V),
}

#[derive(Debug, Clone)]
enum Phase<V> {
    Idle,
    Preparing(BTreeMap<NodeId, Option<(ProposalId, V)>>),
    Accepting(V, BTreeSet<NodeId>),
    Chosen(V),
}

/// Runs Paxos rounds until a value is chosen, which may be another proposer's value.
#[derive(Debug, Clone)]
pub struct Proposer<V> {
    local_node: NodeId,
    nodes: BTreeSet<NodeId>,
    initial_value: V,
    proposal: Option<ProposalId>,
    phase: Phase<V>,
    rejected_by: BTreeSet<NodeId>,
    /// The highest round reported in a rejection.
    highest_round_seen: u64,
}

impl<V: Clone + Eq> Proposer<V> {
    /// Creates a proposer that proposes `initial_value` unless it finds an accepted value.
    ///
    /// `nodes` lists all acceptors, including `local_node`, and must be the same for every
    /// proposer.
    pub fn new(local_node: NodeId, nodes: BTreeSet<NodeId>, initial_value: V) -> Self {
        Self {
            local_node,
            nodes,
            initial_value,
            proposal: None,
            phase: Phase::Idle,
            rejected_by: BTreeSet::new(),
            highest_round_seen: 0,
        }
    }

    /// Starts a round higher than any seen so far. Responses to earlier rounds are then ignored.
    ///
    /// The local `acceptor` promises the proposal immediately. The caller must persist it before
    /// sending the returned request, so that a restarted proposer never reuses a proposal ID.
    pub fn start_round(&mut self, acceptor: &mut Acceptor<V>) -> PaxosRequest<V> {
        let promised = acceptor.promised.map_or(0, |proposal| proposal.round);
        let proposal = ProposalId {
            round: promised.max(self.highest_round_seen) + 1,
            node: self.local_node,
        };
        acceptor.promised = Some(proposal);
        self.proposal = Some(proposal);
        self.phase = Phase::Preparing(BTreeMap::new());
        self.rejected_by.clear();
        PaxosRequest::Prepare(proposal)
    }

    /// Handles a response. Responses to earlier rounds or from unknown nodes are ignored.
    pub fn handle_response(
        &mut self,
        from: NodeId,
        response: PaxosResponse<V>,
    ) -> ProposerAction<V> {
        if let Phase::Chosen(value) = &self.phase {
            return ProposerAction::Chosen(value.clone());
        }
        let (PaxosResponse::Promised(proposal, _)
        | PaxosResponse::Accepted(proposal)
        | PaxosResponse::Rejected(proposal, _)) = &response;
        if Some(*proposal) != self.proposal || !self.nodes.contains(&from) {
            return ProposerAction::Wait;
        }
        match response {
            PaxosResponse::Promised(proposal, accepted) => {
                self.on_promise(from, proposal, accepted)
            }
            PaxosResponse::Accepted(_) => self.on_accepted(from),
            PaxosResponse::Rejected(_, promised) => self.on_rejected(from, promised),
        }
    }

    fn on_promise(
        &mut self,
        from: NodeId,
        proposal: ProposalId,
        accepted: Option<(ProposalId, V)>,
    ) -> ProposerAction<V> {
        let majority = self.majority();
        let Phase::Preparing(promises) = &mut self.phase else {
            return ProposerAction::Wait;
        };
        promises.insert(from, accepted);
        if promises.len() < majority {
            return ProposerAction::Wait;
        }
        // If a value was chosen, a member of every majority has accepted it, and all later
        // proposals carry the same value. The highest accepted proposal is therefore safe to adopt.
        let accepted = promises.values().flatten();
        let last = accepted.max_by_key(|(proposal, _)| *proposal);
        let value = last.map_or_else(|| self.initial_value.clone(), |(_, value)| value.clone());
        self.phase = Phase::Accepting(value.clone(), BTreeSet::new());
        ProposerAction::Broadcast(PaxosRequest::Accept(proposal, value))
    }

    fn on_accepted(&mut self, from: NodeId) -> ProposerAction<V> {
        let majority = self.majority();
        let Phase::Accepting(value, accepted_by) = &mut self.phase else {
            return ProposerAction::Wait;
        };
        accepted_by.insert(from);
        if accepted_by.len() < majority {
            return ProposerAction::Wait;
        }
        let value = value.clone();
        self.phase = Phase::Chosen(value.clone());
        ProposerAction::Chosen(value)
    }

    fn on_rejected(&mut self, from: NodeId, promised: Option<ProposalId>) -> ProposerAction<V> {
        let round = promised.map_or(0, |proposal| proposal.round);
        self.highest_round_seen = self
            .highest_round_seen
            .max(round.min(ProposalId::ROUND_MAX));
        self.rejected_by.insert(from);
        if self.nodes.len() - self.rejected_by.len() < self.majority() {
            ProposerAction::Preempted
        } else {
            ProposerAction::Wait
        }
    }

    fn majority(&self) -> usize {
        self.nodes.len() / 2 + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proposal_id(round: u64, node: u64) -> ProposalId {
        ProposalId {
            round,
            node: NodeId::new(node),
        }
    }

    fn proposer(
        local_node: u64,
        nodes: u64,
        initial_value: &'static str,
    ) -> Proposer<&'static str> {
        let nodes = (1..=nodes).map(NodeId::new).collect();
        Proposer::new(NodeId::new(local_node), nodes, initial_value)
    }

    #[test]
    fn single_node_chooses_its_own_value() {
        let mut acceptor = Acceptor::default();
        let mut proposer = proposer(1, 1, "a");
        let prepare = proposer.start_round(&mut acceptor);
        let promise = acceptor.handle(&prepare);
        let ProposerAction::Broadcast(accept) = proposer.handle_response(NodeId::new(1), promise)
        else {
            panic!("one of one is a majority");
        };
        let accepted = acceptor.handle(&accept);
        let chosen = ProposerAction::Chosen("a");
        assert_eq!(
            proposer.handle_response(NodeId::new(1), accepted.clone()),
            chosen
        );
        assert_eq!(proposer.handle_response(NodeId::new(1), accepted), chosen);
        assert_eq!(acceptor.accepted(), Some(&(proposal_id(1, 1), "a")));
    }

    #[test]
    fn proposer_adopts_highest_accepted_value() {
        let mut proposer = proposer(1, 5, "mine");
        let mut acceptor = Acceptor::restore(Some(proposal_id(6, 3)), None);
        assert_eq!(
            proposer.start_round(&mut acceptor),
            PaxosRequest::Prepare(proposal_id(7, 1))
        );
        let mut promise = |node, accepted| {
            proposer.handle_response(
                NodeId::new(node),
                PaxosResponse::Promised(proposal_id(7, 1), accepted),
            )
        };
        assert_eq!(promise(1, None), ProposerAction::Wait);
        assert_eq!(
            promise(2, Some((proposal_id(4, 5), "last"))),
            ProposerAction::Wait
        );
        assert_eq!(
            promise(2, Some((proposal_id(4, 5), "last"))),
            ProposerAction::Wait
        );
        assert_eq!(
            promise(9, None),
            ProposerAction::Wait,
            "unknown nodes do not count"
        );
        assert_eq!(
            promise(4, Some((proposal_id(4, 2), "earlier"))),
            ProposerAction::Broadcast(PaxosRequest::Accept(proposal_id(7, 1), "last"))
        );
        assert_eq!(
            promise(5, None),
            ProposerAction::Wait,
            "Accept is sent only once"
        );
    }

    #[test]
    fn promise_rejects_only_lower_proposals() {
        let mut acceptor = Acceptor::default();
        acceptor.handle(&PaxosRequest::Prepare(proposal_id(2, 2)));
        for early in [
            PaxosRequest::Prepare(proposal_id(2, 1)),
            PaxosRequest::Accept(proposal_id(1, 3), "a"),
        ] {
            let response = acceptor.handle(&early);
            assert!(
                matches!(response, PaxosResponse::Rejected(_, Some(promised)) if promised == proposal_id(2, 2))
            );
        }
        let later = acceptor.handle(&PaxosRequest::Accept(proposal_id(2, 3), "a"));
        assert_eq!(later, PaxosResponse::Accepted(proposal_id(2, 3)));
        assert_eq!(acceptor.promised(), Some(proposal_id(2, 3)));
    }

    #[test]
    fn acceptor_rejects_second_value_for_same_proposal() {
        let mut acceptor = Acceptor::default();
        let accepted = PaxosResponse::Accepted(proposal_id(1, 1));
        assert_eq!(
            acceptor.handle(&PaxosRequest::Accept(proposal_id(1, 1), "a")),
            accepted
        );
        assert_eq!(
            acceptor.handle(&PaxosRequest::Accept(proposal_id(1, 1), "a")),
            accepted
        );
        let other = acceptor.handle(&PaxosRequest::Accept(proposal_id(1, 1), "b"));
        assert!(matches!(other, PaxosResponse::Rejected(..)));
        assert_eq!(acceptor.accepted(), Some(&(proposal_id(1, 1), "a")));
    }

    #[test]
    fn preempted_proposer_retries_with_higher_round() {
        let mut acceptor = Acceptor::default();
        let mut proposer = proposer(1, 3, "a");
        proposer.start_round(&mut acceptor);
        let rejected = |promised| PaxosResponse::Rejected(proposal_id(1, 1), Some(promised));
        let first = proposer.handle_response(NodeId::new(2), rejected(proposal_id(5, 2)));
        assert_eq!(
            first,
            ProposerAction::Wait,
            "the other two can still form a majority"
        );
        let second = proposer.handle_response(NodeId::new(3), rejected(proposal_id(4, 2)));
        assert_eq!(second, ProposerAction::Preempted);
        assert_eq!(
            proposer.start_round(&mut acceptor),
            PaxosRequest::Prepare(proposal_id(6, 1))
        );
    }

    #[test]
    fn faulty_peer_cannot_overflow_round() {
        let mut acceptor = Acceptor::default();
        let mut proposer = proposer(1, 3, "a");
        let response = acceptor.handle(&PaxosRequest::Prepare(proposal_id(u64::MAX, 2)));
        assert_eq!(
            response,
            PaxosResponse::Rejected(proposal_id(u64::MAX, 2), None)
        );
        proposer.start_round(&mut acceptor);
        let rejected = PaxosResponse::Rejected(proposal_id(1, 1), Some(proposal_id(u64::MAX, 2)));
        proposer.handle_response(NodeId::new(2), rejected);
        let above = proposal_id(ProposalId::ROUND_MAX + 1, 1);
        assert_eq!(
            proposer.start_round(&mut acceptor),
            PaxosRequest::Prepare(above)
        );
    }
}
