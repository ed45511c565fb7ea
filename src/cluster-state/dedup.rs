//! What became of changes that another node may send again. Part of the replicated state: every
//! node gives the same answer.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::command_error::CommandError;

/// How many are remembered. One that was sent before so many others is not made any more.
const RESULTS_MAX: usize = 1024;

/// What applying an entry gave.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ApplyResult {
    /// Where it stands: the first time, if it is in the log more than once.
    pub(crate) index: u64,
    /// What became of it.
    pub(crate) outcome: Outcome,
}

/// What became of a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    /// It is made.
    #[serde(rename = "Made")]
    Applied,
    /// The state refuses it.
    #[serde(rename = "Refused")]
    Rejected(CommandError),
    /// It came so late that nobody knows whether it was made before: this time it was not.
    #[serde(rename = "Late")]
    Expired,
}

impl From<Result<(), CommandError>> for Outcome {
    fn from(result: Result<(), CommandError>) -> Self {
        result.map_or_else(Self::Rejected, |()| Self::Applied)
    }
}

/// The last changes that had a number of their own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub(crate) struct DedupTable {
    #[serde(rename = "kept")]
    results: VecDeque<(u64, ApplyResult)>,
    /// The last entry that is forgotten.
    #[serde(rename = "forgotten")]
    last_evicted: u64,
}

impl DedupTable {
    /// The answer to the change `id`, which was first sent after entry `since`, if it must not be
    /// made now.
    pub(crate) fn find(&self, id: u64, since: u64, index: u64) -> Option<ApplyResult> {
        let has_id = |(known, _): &&(u64, ApplyResult)| *known == id;
        if let Some((_, applied)) = self.results.iter().rev().find(has_id) {
            return Some(applied.clone());
        }
        let outcome = Outcome::Expired;
        (since < self.last_evicted).then_some(ApplyResult { index, outcome })
    }

    /// Remembers what became of a change.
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
            "sent after all that is forgotten"
        );
    }
}
