//! Randomized tests of the bootstrap Paxos.
//!
//! Messages are lost, duplicated and reordered, and nodes restart from their stored state. At most
//! one value may be chosen, and one must be once the faults stop. The same schedules must also
//! detect each mutant.

use std::collections::{BTreeMap, BTreeSet};

use quorum::bootstrap::{
    Acceptor, PaxosRequest, PaxosResponse, ProposalId, Proposer, ProposerAction,
};
use types::NodeId;

/// A deliberate violation of one Paxos rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// All rules hold.
    None,
    /// An acceptor responds before its state is durable.
    RespondBeforePersist,
    /// A promise does not report the accepted value.
    PromiseOmitsAccepted,
    /// A proposer adopts the lowest accepted proposal instead of the highest.
    AdoptLowestAccepted,
    /// An acceptor accepts a proposal lower than its promise.
    AcceptBelowPromise,
    /// A proposer counts responses instead of distinct nodes.
    CountTwice,
    /// A restarted proposer starts at round 1 again.
    ReuseRounds,
    /// A response to an earlier round counts for the current one.
    CountStaleResponse,
}

/// SplitMix64.
struct Rng(u64);

impl Rng {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ (mixed >> 31)) % bound as u64).expect("the remainder fits a usize")
    }
}

type Value = u32;

#[derive(Debug, Clone)]
enum Message {
    Request(PaxosRequest<Value>),
    Response(PaxosResponse<Value>),
}

struct Node {
    acceptor: Acceptor<Value>,
    /// The durable state, which survives a restart.
    stored: (Option<ProposalId>, Option<(ProposalId, Value)>),
    proposer: Proposer<Value>,
    proposal: Option<ProposalId>,
}

struct Simulation {
    mutant: Mutant,
    rng: Rng,
    nodes: Vec<Node>,
    /// Undelivered messages, as `(from, to, message)`.
    in_flight: Vec<(usize, usize, Message)>,
    /// The nodes that have ever accepted each proposal.
    accepted: BTreeMap<(ProposalId, Value), BTreeSet<usize>>,
    chosen: BTreeSet<Value>,
    last_value: Value,
}

fn id(node: usize) -> NodeId {
    NodeId::new(node as u64 + 1)
}

impl Simulation {
    fn new(mutant: Mutant, seed: u64) -> Self {
        let mut sim = Self {
            mutant,
            rng: Rng(seed),
            nodes: Vec::new(),
            in_flight: Vec::new(),
            accepted: BTreeMap::new(),
            chosen: BTreeSet::new(),
            last_value: 0,
        };
        let count = 2 + sim.rng.below(4);
        for node in 0..count {
            let proposer = sim.proposer(node, count);
            sim.nodes.push(Node {
                acceptor: Acceptor::default(),
                stored: (None, None),
                proposer,
                proposal: None,
            });
        }
        sim
    }

    /// Creates a proposer with a unique initial value.
    fn proposer(&mut self, node: usize, count: usize) -> Proposer<Value> {
        self.last_value += 1;
        Proposer::new(id(node), (0..count).map(id).collect(), self.last_value)
    }

    fn step(&mut self) {
        let node = self.rng.below(self.nodes.len());
        match self.rng.below(40) {
            0 => self.restart(node),
            1 | 2 => self.start_round(node),
            roll if !self.in_flight.is_empty() => {
                let index = self.rng.below(self.in_flight.len());
                let packet = match roll {
                    3..=6 => self.in_flight[index].clone(),
                    _ => self.in_flight.swap_remove(index),
                };
                if roll < 36 {
                    self.deliver(packet);
                }
            }
            _ => {}
        }
    }

    fn restart(&mut self, node: usize) {
        let proposer = self.proposer(node, self.nodes.len());
        let node = &mut self.nodes[node];
        node.acceptor = Acceptor::restore(node.stored.0, node.stored.1);
        node.proposer = proposer;
        node.proposal = None;
    }

    fn start_round(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let request = if self.mutant == Mutant::ReuseRounds {
            node.proposer.start_round(&mut Acceptor::default())
        } else {
            node.proposer.start_round(&mut node.acceptor)
        };
        let PaxosRequest::Prepare(proposal) = request else {
            panic!("a round must start with Prepare");
        };
        node.proposal = Some(proposal);
        self.persist(index);
        self.broadcast(index, &request);
    }

    fn persist(&mut self, index: usize) {
        if self.mutant != Mutant::RespondBeforePersist || self.rng.below(4) == 0 {
            let node = &mut self.nodes[index];
            node.stored = (node.acceptor.promised(), node.acceptor.accepted().copied());
        }
    }

    fn broadcast(&mut self, from: usize, request: &PaxosRequest<Value>) {
        let all = 0..self.nodes.len();
        let packets = all.map(|to| (from, to, Message::Request(request.clone())));
        self.in_flight.extend(packets);
    }

    fn deliver(&mut self, packet: (usize, usize, Message)) {
        let (from, to, message) = packet;
        match message {
            Message::Request(request) => {
                let response = self.handle_request(to, &request);
                if let (PaxosResponse::Accepted(proposal), PaxosRequest::Accept(_, value)) =
                    (&response, &request)
                {
                    let acceptors = self.accepted.entry((*proposal, *value)).or_default();
                    acceptors.insert(to);
                    if acceptors.len() > self.nodes.len() / 2 {
                        self.chosen.insert(*value);
                    }
                }
                self.persist(to);
                self.in_flight.push((to, from, Message::Response(response)));
            }
            Message::Response(response) => self.handle_response(to, from, response),
        }
    }

    fn handle_request(
        &mut self,
        index: usize,
        request: &PaxosRequest<Value>,
    ) -> PaxosResponse<Value> {
        let acceptor = &mut self.nodes[index].acceptor;
        if self.mutant != Mutant::AcceptBelowPromise || matches!(request, PaxosRequest::Prepare(_))
        {
            return acceptor.handle(request);
        }
        let promised = acceptor.promised();
        let mut unpromised = Acceptor::restore(None, acceptor.accepted().copied());
        let response = unpromised.handle(request);
        *acceptor = Acceptor::restore(
            promised.max(unpromised.promised()),
            unpromised.accepted().copied(),
        );
        response
    }

    fn handle_response(&mut self, to: usize, from: usize, mut response: PaxosResponse<Value>) {
        let count = self.nodes.len();
        let node = &mut self.nodes[to];
        match (self.mutant, &mut response) {
            (Mutant::PromiseOmitsAccepted, PaxosResponse::Promised(_, accepted)) => {
                *accepted = None
            }
            (Mutant::AdoptLowestAccepted, PaxosResponse::Promised(_, Some((proposal, _)))) => {
                proposal.round = ProposalId::ROUND_MAX - proposal.round;
            }
            (
                Mutant::CountStaleResponse,
                PaxosResponse::Promised(proposal, _) | PaxosResponse::Accepted(proposal),
            ) => {
                *proposal = node.proposal.unwrap_or(*proposal);
            }
            _ => {}
        }
        let mut step = node.proposer.handle_response(id(from), response.clone());
        if self.mutant == Mutant::CountTwice && step == ProposerAction::Wait {
            step = node
                .proposer
                .handle_response(id((from + 1) % count), response);
        }
        match step {
            ProposerAction::Wait | ProposerAction::Preempted => {}
            ProposerAction::Broadcast(request) => self.broadcast(to, &request),
            ProposerAction::Chosen(value) => {
                self.chosen.insert(value);
            }
        }
    }

    /// Runs rounds on one node without faults, and checks that a value is chosen.
    fn converge(&mut self) {
        let known = self.chosen.clone();
        for _ in 0..3 {
            self.in_flight.clear();
            self.start_round(0);
            while let Some(packet) = self.in_flight.pop() {
                self.deliver(packet);
            }
        }
        assert!(!self.chosen.is_empty(), "nothing was chosen without faults");
        assert!(known.is_subset(&self.chosen));
    }
}

/// Runs one schedule and returns the number of distinct values chosen.
fn count_chosen(mutant: Mutant, seed: u64) -> usize {
    let mut sim = Simulation::new(mutant, seed);
    for _ in 0..250 {
        sim.step();
    }
    if mutant == Mutant::None {
        sim.converge();
    }
    sim.chosen.len()
}

#[test]
fn chooses_exactly_one_value_under_faults() {
    for seed in 0..40_000 {
        assert_eq!(count_chosen(Mutant::None, seed), 1, "seed {seed}");
    }
}

#[test]
fn detects_every_mutant() {
    let mutants = [
        Mutant::RespondBeforePersist,
        Mutant::PromiseOmitsAccepted,
        Mutant::AdoptLowestAccepted,
        Mutant::AcceptBelowPromise,
        Mutant::CountTwice,
        Mutant::ReuseRounds,
        Mutant::CountStaleResponse,
    ];
    for mutant in mutants {
        let found = (0..40_000).find(|seed| count_chosen(mutant, *seed) > 1);
        assert!(found.is_some(), "{mutant:?} was not detected");
    }
}
