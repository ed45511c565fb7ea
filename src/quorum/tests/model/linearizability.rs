//! Linearizability of one key, checked as the run goes: every way in which the operations that
//! were invoked may have happened so far.

use std::collections::HashSet;

use crate::config::Operation;
use crate::state::{OPS, Progress};

/// One way in which operations may have happened.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(crate) struct Linearization {
    /// The key: the operations that wrote its versions, from 1, four bits each, the newest in the
    /// lowest. An unversioned key has one at most.
    value: u16,
    /// The operations that have happened, as bits.
    applied: u8,
    /// What those that still owe their client an answer will say.
    results: [u16; OPS],
}

impl Linearization {
    /// The client of this operation waits no more.
    pub(crate) fn discard_result(&mut self, op: usize) {
        self.results[op] = 0;
    }
}

/// What a client is told.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OpResult {
    /// The write happened.
    Written,
    /// The condition failed.
    PreconditionFailed,
    /// The version that this operation wrote, or NotFound.
    Found(Option<usize>),
    /// The operations that wrote the versions, newest first.
    Versions([Option<usize>; 4]),
}

impl OpResult {
    fn code(self) -> u16 {
        let digit = |op: Option<usize>| op.map_or(0, |op| op as u16 + 1);
        match self {
            Self::Written => 1,
            Self::PreconditionFailed => 2,
            Self::Found(op) => digit(op) + 1,
            Self::Versions(ops) => {
                let ops = ops.iter().rev().filter(|op| op.is_some());
                ops.fold(0, |value, op| value << 4 | digit(*op))
                    .wrapping_add(1)
            }
        }
    }
}

/// The operations of a program, and whether its bucket keeps versions.
pub(crate) struct Semantics<'a> {
    pub(crate) operations: &'a [Operation],
    pub(crate) versioned: bool,
}

impl Semantics<'_> {
    /// The ways that remain when a client is told something; none means that no order of the
    /// operations explains what clients were told.
    pub(crate) fn observe(
        &self,
        candidates: &[Linearization],
        ops: &[Progress; OPS],
        op: usize,
        result: OpResult,
    ) -> Vec<Linearization> {
        let mut seen: HashSet<Linearization> = candidates.iter().copied().collect();
        let mut stack: Vec<Linearization> = candidates.to_vec();
        while let Some(candidate) = stack.pop() {
            for (next, progress) in ops.iter().enumerate().take(self.operations.len()) {
                let pending = matches!(progress, Progress::Invoked | Progress::TimedOut);
                if pending && candidate.applied & (1 << next) == 0 {
                    let mut extended = self.apply(candidate, next);
                    if *progress == Progress::TimedOut {
                        extended.results[next] = 0;
                    }
                    if seen.insert(extended) {
                        stack.push(extended);
                    }
                }
            }
        }
        let fits = |candidate: &Linearization| {
            candidate.applied & (1 << op) != 0 && candidate.results[op] == result.code()
        };
        let mut remaining: Vec<Linearization> = seen.into_iter().filter(fits).collect();
        for candidate in &mut remaining {
            candidate.results[op] = 0;
        }
        remaining.sort_unstable();
        remaining.dedup();
        remaining
    }

    /// The one way in which so many operations have happened, and their client knows.
    pub(crate) fn initial(&self, ops: usize) -> Linearization {
        (0..ops).fold(Linearization::default(), |candidate, op| {
            let mut candidate = self.apply(candidate, op);
            candidate.results[op] = 0;
            candidate
        })
    }

    fn apply(&self, mut candidate: Linearization, op: usize) -> Linearization {
        let digit = op as u16 + 1;
        let written = if self.versioned {
            candidate.value << 4 | digit
        } else {
            digit
        };
        let newest = candidate.value & 15;
        let exists = newest != 0 && self.operations[usize::from(newest) - 1] != Operation::Delete;
        candidate.applied |= 1 << op;
        candidate.results[op] = match self.operations[op] {
            Operation::Put | Operation::Delete => OpResult::Written.code(),
            Operation::PutIfAbsent if exists => OpResult::PreconditionFailed.code(),
            Operation::PutIfAbsent => OpResult::Written.code(),
            Operation::Get => OpResult::Found(exists.then(|| usize::from(newest) - 1)).code(),
            Operation::ListVersions => candidate.value.wrapping_add(1),
        };
        match self.operations[op] {
            Operation::Put => candidate.value = written,
            Operation::PutIfAbsent if !exists => candidate.value = written,
            Operation::Delete => candidate.value = if self.versioned { written } else { 0 },
            _ => {}
        }
        candidate
    }
}
