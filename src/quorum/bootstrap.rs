//! Founding: how the nodes of a new deployment agree, once and for ever, on one value (what the
//! deployment is called and what its secret is), before there is a ledger that could decide it.
//!
//! Paxos for a single decree. Every node is an [`Acceptor`]; any node may run a [`Proposer`], also
//! to learn what was chosen long ago. Three things are the caller's part:
//! - An acceptor's state is durable before anything that followed from it leaves the node: the
//!   answers of [`Acceptor::answer`], and the request of [`Proposer::begin`].
//! - Requests go to all nodes, this one included; they may be lost, repeated and reordered.
//! - A node that lost its state is no acceptor any more. It must not start with an empty one.

use std::collections::{BTreeMap, BTreeSet};

use types::NodeId;

/// One try of one node to have a value chosen. Later ones are greater; no two nodes share one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProposalId {
    /// Counts from 1. A node never uses the same one twice.
    pub round: u64,
    /// Who tries.
    pub node: NodeId,
}

impl ProposalId {
    /// Acceptors promise nothing above this, so that a mad peer cannot use up the rounds.
    pub const ROUND_MAX: u64 = 1 << 62;
}

/// What a proposer asks of every acceptor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PaxosRequest<V> {
    /// To take nothing of earlier attempts any more, and to say what it has taken.
    Prepare(ProposalId),
    /// To take this value.
    Accept(ProposalId, V),
}

/// What an acceptor says. Each answer names the attempt that it answers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PaxosResponse<V> {
    /// It takes nothing of earlier attempts any more; this is the last that it took.
    Promised(ProposalId, Option<(ProposalId, V)>),
    /// It took the value.
    Accepted(ProposalId),
    /// It did nothing, because it promised a later attempt, which is named second.
    Rejected(ProposalId, Option<ProposalId>),
}

/// What a node promised and took.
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
    /// An acceptor as it was stored: what [`Self::promised`] and [`Self::accepted`] gave. Both are
    /// `None` for a node that never took part.
    pub fn restore(promised: Option<ProposalId>, accepted: Option<(ProposalId, V)>) -> Self {
        Self { promised, accepted }
    }

    /// The latest attempt that it promised.
    pub fn promised(&self) -> Option<ProposalId> {
        self.promised
    }

    /// The last value that it took, and whose. Not necessarily chosen.
    pub fn accepted(&self) -> Option<&(ProposalId, V)> {
        self.accepted.as_ref()
    }

    /// Answers a request. The state must be durable before the answer leaves the node.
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

    /// Whether the attempt already brought another value: two processes take themselves for one
    /// node.
    fn conflicts_with_accepted(&self, proposal: ProposalId, value: &V) -> bool {
        let accepted = self.accepted.as_ref();
        accepted.is_some_and(|(accepted, other)| *accepted == proposal && other != value)
    }
}

/// What to do after an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProposerAction<V> {
    /// Nothing: more answers are to come. If none does, begin again.
    Wait,
    /// Send this to all nodes.
    Broadcast(PaxosRequest<V>),
    /// Others were faster: begin again after a random pause, which lets one of them finish.
    Preempted,
    /// This is the value, for ever and for every node.
    Chosen(V),
}

#[derive(Debug, Clone)]
enum Phase<V> {
    Idle,
    Preparing(BTreeMap<NodeId, Option<(ProposalId, V)>>),
    Accepting(V, BTreeSet<NodeId>),
    Chosen(V),
}

/// Tries to have a value chosen. What is chosen may be another's.
#[derive(Debug, Clone)]
pub struct Proposer<V> {
    local_node: NodeId,
    nodes: BTreeSet<NodeId>,
    initial_value: V,
    proposal: Option<ProposalId>,
    phase: Phase<V>,
    rejected_by: BTreeSet<NodeId>,
    /// The latest round that a refusal named.
    highest_round_seen: u64,
}

impl<V: Clone + Eq> Proposer<V> {
    /// A proposer on node `me` that wishes for a value. `nodes` are all nodes of the deployment,
    /// this one among them; every proposer must be given the same.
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

    /// Begins a new attempt, greater than all that are known here; answers to the one before no
    /// longer count. `own` is this node's acceptor, which promises it at once: when it is durable,
    /// and only then, may the request be sent. That is what keeps a proposer that was started again
    /// from using an attempt twice.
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

    /// Takes the answer of a node. Answers to earlier attempts and those of strangers change
    /// nothing.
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
        // What may have been chosen was taken by one of any majority, and no later attempt than
        // that has brought another value.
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
        let (mut acceptor, mut proposer) = (Acceptor::default(), proposer(1, 1, "a"));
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
            "a stranger does not count"
        );
        assert_eq!(
            promise(4, Some((proposal_id(4, 2), "earlier"))),
            ProposerAction::Broadcast(PaxosRequest::Accept(proposal_id(7, 1), "last"))
        );
        assert_eq!(promise(5, None), ProposerAction::Wait, "it is asked once");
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
        let (mut acceptor, mut proposer) = (Acceptor::default(), proposer(1, 3, "a"));
        proposer.start_round(&mut acceptor);
        let rejected = |promised| PaxosResponse::Rejected(proposal_id(1, 1), Some(promised));
        let first = proposer.handle_response(NodeId::new(2), rejected(proposal_id(5, 2)));
        assert_eq!(first, ProposerAction::Wait, "the two others may still do");
        let second = proposer.handle_response(NodeId::new(3), rejected(proposal_id(4, 2)));
        assert_eq!(second, ProposerAction::Preempted);
        assert_eq!(
            proposer.start_round(&mut acceptor),
            PaxosRequest::Prepare(proposal_id(6, 1))
        );
    }

    #[test]
    fn faulty_peer_cannot_overflow_round() {
        let (mut acceptor, mut proposer) = (Acceptor::default(), proposer(1, 3, "a"));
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
