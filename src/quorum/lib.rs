//! The commit rules as pure decisions: what a set of answers proves about one register (one key's
//! history), when a write counts, what may be shown, repaired, collected or thrown away.
//!
//! Rule numbers refer to `docs/internals/commit-protocol.md`.
//! The store, the simulation and the model in `tests/` all run these very functions.
//!
//! This room must not know what a drive, a node, a message or a clock is: it counts answers by
//! their place in the set. Whoever calls it fences, sends, waits and retries.
//!
//! [`founding`] is apart from these rules: it is how the nodes of a new deployment agree once on
//! what it is.
//!
//! How the histories of versioned buckets chain: `prev` of a version's first row is what
//! [`History::prev`] gave, and later rows of the version copy it. Of two versions, one of which
//! was born strictly between `prev` and `born` of the other, at most one is ever committed.

pub mod bootstrap;
mod drive_mask;
mod gc;
mod heal;
mod history;
mod list;
mod mutants;
mod read;
mod recovery;
mod responses;
mod sequencer;
mod tally;
#[cfg(test)]
mod testing;
mod undecidable;
mod write_policy;

pub use drive_mask::DriveMask;
pub use gc::{DiscardableRecords, collectable_tombstones, discardable_records};
pub use heal::{HealPlan, ShardHealth, plan_heal, plan_part_heal};
pub use history::{DecidedRecord, History};
pub use list::{ListDecision, decide_listing, decide_version_listing};
#[cfg(feature = "mutants")]
pub use mutants::disable_rule;
pub use mutants::{ProtocolRule, is_rule_disabled};
pub use read::{ReadDecision, VersionsDecision, decide_read, decide_reread, decide_versions};
pub use recovery::{RecoveryDecision, decide_recovery, decide_recovery_excluding};
pub use responses::{QuorumResponses, ReplicaRecord, VersionSelector};
pub use sequencer::Sequencer;
pub use tally::{CommitTally, TallyStatus, can_start_commit};
pub use undecidable::{decide_recovery_presuming, history_before, presumed_listing};
pub use write_policy::{WritePolicy, is_write_quorum};
