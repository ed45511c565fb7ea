//! Which setup files have been applied, by the keyed digests of their content
//! (`docs/internals/requests.md`).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::NodeId;

/// The replicated record of setup files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetupRecord {
    /// The content that was applied last, unless other content has been applied in part since.
    applied: Option<String>,
    /// The content that a node last began to apply, unless other content has finished since.
    started: Option<String>,
    /// The content that each node last applied or adopted.
    handled: BTreeMap<NodeId, String>,
}

/// What a node does with its setup file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SetupAction {
    /// Nothing, because it has handled this content.
    Skip,
    /// Record the content as handled, because another node has applied it.
    Adopt,
    /// Apply the content.
    Apply,
}

/// A node's progress with its setup file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetupProgress {
    /// The node is about to make the first change.
    Started,
    /// The node has made all changes.
    Applied,
    /// The node found that another has applied the same content.
    Adopted,
}

impl SetupRecord {
    pub(crate) fn is_initial(&self) -> bool {
        *self == Self::default()
    }

    /// Decides what `node` does with a file whose content has `digest`.
    pub fn decide(&self, node: NodeId, digest: &str) -> SetupAction {
        if self.handled.get(&node).is_some_and(|last| last == digest) {
            SetupAction::Skip
        } else if self.applied.as_deref() == Some(digest) {
            SetupAction::Adopt
        } else {
            SetupAction::Apply
        }
    }

    pub(crate) fn record(&mut self, node: NodeId, digest: &str, progress: SetupProgress) {
        match progress {
            SetupProgress::Started => {
                // If the attempt fails halfway, going back to the previous file must apply it again.
                self.applied.take_if(|applied| applied != digest);
                self.started = Some(digest.to_owned());
                self.handled.remove(&node);
                return;
            }
            SetupProgress::Applied => {
                // If different files were applied concurrently, neither is known to be in effect.
                self.started.take_if(|started| started != digest);
                self.applied.clone_from(&self.started);
            }
            SetupProgress::Adopted => {}
        }
        self.handled.insert(node, digest.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::SetupAction::{Adopt, Apply, Skip};
    use super::SetupProgress::{Adopted, Applied, Started};
    use super::*;

    /// Returns the record after node 1 has applied `old`, followed by `events`.
    fn record(events: &[(u64, &str, SetupProgress)]) -> SetupRecord {
        let mut record = SetupRecord::default();
        for (node, digest, progress) in [(1, "old", Started), (1, "old", Applied)]
            .iter()
            .chain(events)
        {
            record.record(NodeId::new(*node), digest, *progress);
        }
        record
    }

    #[test]
    fn only_content_that_is_new_to_node_and_cluster_is_applied() {
        let record = record(&[
            (1, "new", Started),
            (1, "new", Applied),
            (2, "old", Adopted),
        ]);
        assert_eq!(record.decide(NodeId::new(1), "new"), Skip, "restart");
        assert_eq!(record.decide(NodeId::new(2), "old"), Skip, "outdated file");
        assert_eq!(record.decide(NodeId::new(2), "new"), Adopt, "late update");
        assert_eq!(record.decide(NodeId::new(3), "new"), Adopt, "new node");
        assert_eq!(record.decide(NodeId::new(1), "old"), Apply, "rollback");
    }

    #[test]
    fn rollback_after_a_partial_attempt_is_applied() {
        assert_eq!(
            record(&[(1, "new", Started)]).decide(NodeId::new(1), "old"),
            Apply
        );
    }

    #[test]
    fn concurrent_attempts_count_only_if_their_content_is_equal() {
        for (other, action) in [("new", Adopt), ("other", Apply)] {
            let record = record(&[
                (1, other, Started),
                (2, "new", Started),
                (1, other, Applied),
                (2, "new", Applied),
            ]);
            assert_eq!(record.decide(NodeId::new(3), "new"), action);
        }
    }
}
