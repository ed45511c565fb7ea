//! State space exploration: breadth-first search, random walks and counterexample traces.

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};

use crate::model::{Model, Step, Successors};
use crate::state::State;

/// A violated invariant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Violation {
    /// No ordering of the operations explains their results.
    NotLinearizable,
    /// An acknowledged write is lost.
    LostWrite,
    /// Two different records share a sequence number.
    DuplicateSeq,
    /// The loss of one node would leave the key undecidable or unreadable.
    DependsOnNode,
    /// A record is undecidable or unreadable, although at most one drive can have lost it.
    HiddenVersion,
    /// A move leaves too few voters.
    NoQuorum,
    /// No sequence of steps completes a move.
    Stuck,
}

/// How a search ended.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// Every reachable state was visited.
    Exhausted,
    /// The search reached its limit without a violation.
    Bounded,
    /// An invariant was violated after these steps.
    Violated(Violation, Vec<Step>),
}

#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) states: usize,
    pub(crate) outcome: Outcome,
}

/// Passes fingerprints through, since they are already hashes.
#[derive(Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {}

    fn write_u64(&mut self, number: u64) {
        self.0 = number;
    }
}

/// For each state, the index of its parent and of the parent's step that led to it.
type ParentLinks = Vec<(u32, u32)>;

/// Visits up to about `limit` states.
pub(crate) fn explore(model: &Model, limit: usize) -> Report {
    let mut seen: HashSet<u64, BuildHasherDefault<IdentityHasher>> = HashSet::default();
    let mut parents: ParentLinks = vec![(u32::MAX, 0)];
    let start = model.canonical(model.initial_state());
    seen.insert(start.fingerprint());
    let mut level = vec![(0u32, start)];
    let mut next = Successors::new();
    let mut depth = 0;
    while !level.is_empty() {
        let mut next_level = Vec::new();
        for (number, state) in level {
            model.successors(&state, &mut next);
            for (step, (label, successor)) in next.drain(..).enumerate() {
                if !model.allows(label, depth) {
                    continue;
                }
                let successor = model.canonical(successor);
                if !seen.insert(successor.fingerprint()) {
                    continue;
                }
                let id = u32::try_from(parents.len()).expect("searches are bounded");
                parents.push((number, u32::try_from(step).expect("few steps")));
                if let Some(violation) = check_invariants(model, &successor) {
                    let steps = reconstruct_trace(model, &parents, id);
                    return Report {
                        states: seen.len(),
                        outcome: Outcome::Violated(violation, steps),
                    };
                }
                if !model.is_terminal(&successor) {
                    next_level.push((id, successor));
                }
            }
            if seen.len() >= limit {
                return Report {
                    states: seen.len(),
                    outcome: Outcome::Bounded,
                };
            }
        }
        level = next_level;
        depth += 1;
    }
    let prefix_len = model.config.prefix.split_whitespace().count();
    assert!(
        depth > prefix_len,
        "step {depth} of the prefix is impossible"
    );
    Report {
        states: seen.len(),
        outcome: Outcome::Exhausted,
    }
}

/// Visits all states, and checks that each can reach one in which no move is under way. Further
/// failures, lease grants and abandoning the move do not count as progress.
pub(crate) fn check_progress(model: &Model) -> Report {
    let start = model.canonical(model.initial_state());
    let mut ids: HashMap<u64, u32, BuildHasherDefault<IdentityHasher>> = HashMap::default();
    ids.insert(start.fingerprint(), 0);
    let mut parents: ParentLinks = vec![(u32::MAX, 0)];
    let mut predecessors: Vec<Vec<u32>> = vec![Vec::new()];
    let mut settled = Vec::new();
    let mut queue = VecDeque::from([(0u32, start)]);
    let mut next = Successors::new();
    while let Some((number, state)) = queue.pop_front() {
        settled.extend((!model.is_moving(&state)).then_some(number));
        model.successors(&state, &mut next);
        for (choice, (step, successor)) in (0..).zip(next.drain(..)) {
            let successor = model.canonical(successor);
            let id = *ids.entry(successor.fingerprint()).or_insert_with(|| {
                let id = u32::try_from(parents.len()).expect("models are small");
                parents.push((number, choice));
                predecessors.push(Vec::new());
                queue.push_back((id, successor));
                id
            });
            if !matches!(
                step,
                Step::Fail { .. } | Step::Resume | Step::Grant { .. } | Step::Renew { .. }
            ) {
                predecessors[id as usize].push(number);
            }
        }
    }
    let mut can_settle = vec![false; parents.len()];
    while let Some(id) = settled.pop() {
        if !std::mem::replace(&mut can_settle[id as usize], true) {
            settled.append(&mut predecessors[id as usize]);
        }
    }
    let stuck = (0..).zip(can_settle).find(|(_, can_settle)| !can_settle);
    Report {
        states: parents.len(),
        outcome: stuck.map_or(Outcome::Exhausted, |(id, _)| {
            Outcome::Violated(Violation::Stuck, reconstruct_trace(model, &parents, id))
        }),
    }
}

/// Performs random walks from the initial state, which go deeper than a bounded search.
pub(crate) fn random_walks(model: &Model, walks: usize) -> Report {
    const STEPS_MAX: usize = 100;
    let mut rng: u64 = 0x5EED_0F5A_125E_4001;
    let mut states = 0;
    let mut next = Successors::new();
    for _ in 0..walks {
        let mut state = model.initial_state();
        let mut steps = Vec::new();
        while steps.len() < STEPS_MAX && !model.is_terminal(&state) {
            model.successors(&state, &mut next);
            next.retain(|(step, _)| model.allows(*step, steps.len()));
            if next.is_empty() {
                break;
            }
            let mut choice = xorshift(&mut rng) % next.len();
            // Bias against completing a read, which usually ends the walk.
            if next[choice].0.returns() && !xorshift(&mut rng).is_multiple_of(8) {
                choice = xorshift(&mut rng) % next.len();
            }
            let (step, successor) = next.swap_remove(choice);
            next.clear();
            state = successor;
            steps.push(step);
            states += 1;
            if let Some(violation) = check_invariants(model, &state) {
                return Report {
                    states,
                    outcome: Outcome::Violated(violation, steps),
                };
            }
        }
        next.clear();
    }
    Report {
        states,
        outcome: Outcome::Bounded,
    }
}

fn xorshift(rng: &mut u64) -> usize {
    *rng ^= *rng << 13;
    *rng ^= *rng >> 7;
    *rng ^= *rng << 17;
    (*rng >> 11) as usize
}

fn check_invariants(model: &Model, state: &State) -> Option<Violation> {
    if state.linearizations.is_empty() {
        Some(Violation::NotLinearizable)
    } else if model.has_lost_write(state) {
        Some(Violation::LostWrite)
    } else if model.depends_on_a_node(state) {
        Some(Violation::DependsOnNode)
    } else if model.hides_previous_version(state) {
        Some(Violation::HiddenVersion)
    } else if model.move_breaks_quorum(state) {
        Some(Violation::NoQuorum)
    } else {
        model
            .has_duplicate_seq(state)
            .then_some(Violation::DuplicateSeq)
    }
}

/// Returns the steps that led to a state, by replaying them from the initial state.
fn reconstruct_trace(model: &Model, parents: &ParentLinks, mut id: u32) -> Vec<Step> {
    let mut choices = Vec::new();
    while let Some((parent, step)) = parents
        .get(id as usize)
        .filter(|(parent, _)| *parent != u32::MAX)
    {
        choices.push(*step as usize);
        id = *parent;
    }
    let mut state = model.canonical(model.initial_state());
    let mut steps = Vec::new();
    for choice in choices.into_iter().rev() {
        let mut next = Successors::new();
        model.successors(&state, &mut next);
        let (step, successor) = next.swap_remove(choice);
        steps.push(step);
        state = model.canonical(successor);
    }
    steps
}
