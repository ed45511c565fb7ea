//! An online linearizability checker for one key. It tracks every linearization that is consistent
//! with the results returned so far.

use std::collections::HashSet;

use crate::config::Operation;
use crate::state::{OPS, Progress};

/// The state after one possible ordering of the operations.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(crate) struct Linearization {
    /// The key's versions, as the one-based numbers of the operations that wrote them: four bits
    /// each, newest in the lowest. An unversioned key has at most one.
    value: u16,
    /// Bit mask of the operations that have taken effect.
    applied: u8,
    /// The encoded results of operations that have taken effect but not yet returned.
    results: [u16; OPS],
}

impl Linearization {
    /// Drops the result of an operation whose client has timed out.
    pub(crate) fn discard_result(&mut self, op: usize) {
        self.results[op] = 0;
    }
}

/// The result returned to a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OpResult {
    /// The write succeeded.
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

/// The sequential specification of a run's operations.
pub(crate) struct Semantics<'a> {
    pub(crate) operations: &'a [Operation],
    pub(crate) versioned: bool,
}

impl Semantics<'_> {
    /// Returns the linearizations that are consistent with `op` returning `result`. If there are
    /// none, the history is not linearizable.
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

    /// Returns the state after the first `ops` operations have completed in order.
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
