//! Deduplication of retried proposals. The table is replicated, so that every node returns the same
//! result for a retry.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::command_error::CommandError;

/// Number of results that are kept. A command that is older than all of them is not applied.
const RESULTS_MAX: usize = 1024;

/// The result of applying a log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ApplyResult {
    /// The entry's index. For a duplicate, the index of the first occurrence.
    pub(crate) index: u64,
    /// Whether the command took effect.
    pub(crate) outcome: Outcome,
}

/// The outcome of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    /// The command took effect.
    Applied,
    /// The state machine rejected the command.
    Rejected(CommandError),
    /// The command was skipped, because the result of an earlier attempt may have been evicted.
    Expired,
}

impl From<Result<(), CommandError>> for Outcome {
    fn from(result: Result<(), CommandError>) -> Self {
        result.map_or_else(Self::Rejected, |()| Self::Applied)
    }
}

/// The results of the most recent commands, with their request IDs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub(crate) struct DedupTable {
    results: VecDeque<(u64, ApplyResult)>,
    /// The log index of the most recently evicted result.
    last_evicted: u64,
}

impl DedupTable {
    /// Returns the result for request `id`, first sent after entry `since`, if it is or may be a
    /// duplicate. `None` means that the command must be applied.
    pub(crate) fn find(&self, id: u64, since: u64, index: u64) -> Option<ApplyResult> {
        let has_id = |(known, _): &&(u64, ApplyResult)| *known == id;
        if let Some((_, applied)) = self.results.iter().rev().find(has_id) {
            return Some(applied.clone());
        }
        let outcome = Outcome::Expired;
        (since < self.last_evicted).then_some(ApplyResult { index, outcome })
    }

    /// Records a result, and evicts the oldest one if the table is full.
    pub(crate) fn insert(&mut self, id: u64, applied: ApplyResult) {
        self.results.push_back((id, applied));
        if self.results.len() > RESULTS_MAX
            && let Some((_, oldest)) = self.results.pop_front()
        {
            self.last_evicted = oldest.index;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_is_not_reapplied_after_its_result_is_evicted() {
        let mut table = DedupTable::default();
        let applied_at = |index| ApplyResult {
            index,
            outcome: Outcome::Applied,
        };
        assert_eq!(table.find(7, 0, 1), None);
        for index in 1..=RESULTS_MAX as u64 {
            table.insert(index + 100, applied_at(index));
        }
        assert_eq!(table.find(101, 0, 5000), Some(applied_at(1)));
        table.insert(9, applied_at(2000));
        let expired = table.find(101, 0, 5000).unwrap();
        assert_eq!(expired.outcome, Outcome::Expired);
        assert_eq!(
            table.find(8, 1, 5000),
            None,
            "a command sent after the last evicted entry must be applied"
        );
    }
}
