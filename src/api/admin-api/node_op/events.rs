//! Requests for the backlogs of notification targets.

use notify::QueueAction;
use s3_types::Query;

/// A request to list, retry or discard the undelivered events of one target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BacklogOp {
    /// What to do with the events.
    pub action: QueueAction,
    /// The ARN of the target.
    pub arn: String,
    /// An empty name selects nothing, so that an unset shell variable cannot widen a purge.
    pub bucket: Option<String>,
    /// Whether to select only dead letters.
    pub only_dead_letters: bool,
}

impl BacklogOp {
    pub(crate) fn parse(action: QueueAction, query: &Query) -> Self {
        Self {
            action,
            arn: query.value("arn").unwrap_or_default().to_owned(),
            bucket: query.value("bucket").map(str::to_owned),
            only_dead_letters: query
                .value("dead-letters")
                .is_some_and(|value| value != "false"),
        }
    }
}
