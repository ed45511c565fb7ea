//! The decisions of a delivery. They are pure: the consumer gathers the facts and acts.

use cluster_state::RemoteTarget;
use types::{Timestamp, VersionId};

use crate::status::{Status, Version};
use crate::task::{Cause, Deletion};

/// The age from which a dead letter uploads a replica again that was deleted at the target.
const RESTORE_DELAY_MS: u64 = 24 * 3600 * 1000;

/// What a queue entry requires.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Nothing,
    /// Makes the target match the version.
    Send,
    /// Sends the tags and lock of a replica back to its source.
    UpdateOriginal,
    Delete(Deletion),
}

/// Chooses the step for an entry. `found` is the version's present state, if it still exists.
pub(crate) fn next_step<'a>(
    found: Option<Version<'a>>,
    target: &'a RemoteTarget,
    cause: Cause,
    replicates_deletes: bool,
) -> Step {
    let version = match (found, cause) {
        (None, Cause::Deleted(deletion)) if replicates_deletes => return Step::Delete(deletion),
        // A version can exist despite its entry if the deletion failed, or a resync restored it.
        (None, _) | (_, Cause::Deleted(_)) => return Step::Nothing,
        (Some(version), _) => version,
    };
    match (version.status_at(target), cause) {
        _ if version.rule(target).is_err() => Step::Nothing,
        (None | Some(Status::Completed), Cause::Changed) if version.is_replica_for(target) => {
            Step::UpdateOriginal
        }
        // A new version has no status if its clock, or its import, dates it before the rule.
        (Some(Status::Completed), _) | (None, Cause::Changed | Cause::Scanned) => Step::Nothing,
        _ => Step::Send,
    }
}

/// Returns whether an entry may upload a version again that the target has acknowledged, but lacks.
///
/// Its deletion at the other site of a pair may be on its way here. `dead_letter_age_ms` is the time
/// since the change, if its entry is a dead letter.
pub(crate) fn may_restore_replica(cause: Cause, dead_letter_age_ms: Option<u64>) -> bool {
    match dead_letter_age_ms {
        Some(age_ms) => age_ms >= RESTORE_DELAY_MS,
        None => cause != Cause::Changed,
    }
}

/// Returns whether a version may replace a later null version at a target.
///
/// No client has written to a standby since it was added. A null version from before that may be the
/// only copy of a write to a former primary, and only yields to a write that followed it.
pub(crate) fn may_replace_later(version: Version<'_>, target: &RemoteTarget) -> bool {
    target.is_standby()
        && version.header.version == VersionId::Null
        && version.header.modified.as_millis() >= target.since_ms
}

/// The current object at a target, of a key that a client has erased at the source.
pub(crate) struct Leftover {
    pub(crate) is_replica: bool,
    /// In whole seconds.
    pub(crate) modified: Timestamp,
}

/// Returns the time for a delete marker that hides `leftover`, or `None` if it is live data.
///
/// A replica that predates the erasure is one that expired at the source, or that the target's lock
/// has kept. Among three sites it could also be on its way here, unless it predates the deleted
/// version too.
pub(crate) fn hiding_time(
    leftover: &Leftover,
    deletion: Deletion,
    deleted_at: Timestamp,
    has_other_targets: bool,
) -> Option<Timestamp> {
    let after_version = Timestamp::from_millis(deletion.modified_ns / 1_000_000 + 1);
    let time = deleted_at.max(after_version);
    let limit = if has_other_targets {
        after_version
    } else {
        time
    };
    (leftover.is_replica && leftover.modified < limit).then_some(time)
}
