//! Decides from a key's listed versions what a job does with it.

use admin_types::bulk::{BulkAction, DeleteMode, LastChange};
use s3_client::ListedVersion;

/// How many noncurrent versions of one key are held in memory.
pub(crate) const OLDER_VERSIONS_MAX: usize = 100;
pub(crate) const CHANGED: &str = "The object has changed in the meantime.";

/// The parameters of the decisions of one job. Times are in Unix milliseconds.
#[derive(Clone, Copy)]
pub(crate) struct Planner<'a> {
    pub(crate) action: &'a BulkAction,
    pub(crate) cutoff_ms: u64,
    /// All writes of the job are later.
    pub(crate) started_ms: u64,
}

/// The versions of a key that matter to a job.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeyHistory {
    pub(crate) current: ListedVersion,
    /// The version that was current at the cutoff.
    base: Option<ListedVersion>,
    /// The number of versions seen so far, from the base on.
    depth: u64,
    /// The version to return to.
    target: Option<ListedVersion>,
    /// For the deletion of all versions: the first noncurrent ones.
    pub(crate) older: Vec<ListedVersion>,
}

/// The change that a key needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change<'a> {
    /// Copy this version to its own key.
    Revert(&'a ListedVersion),
    /// Copy or move the current version.
    Transfer,
    Delete,
    DeleteAllVersions,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Plan<'a> {
    Unchanged,
    /// The key changed after the cutoff.
    Skip,
    /// The job has deleted the key since its last checkpoint.
    AlreadyDeleted,
    /// The job has restored this version if the current one has the same data. Otherwise skip.
    Verify(&'a ListedVersion),
    Apply(Change<'a>),
}

impl Planner<'_> {
    /// Returns whether the job lists versions, and not only current objects.
    pub(crate) fn needs_versions(self) -> bool {
        match self.action {
            BulkAction::Delete { mode } => *mode == DeleteMode::AllVersions,
            action => action.destination().is_none(),
        }
    }

    pub(crate) fn is_after_cutoff(self, version: &ListedVersion) -> bool {
        version.modified.as_millis() > self.cutoff_ms
    }

    /// Returns whether `version` is the job's copy of `source`, provided that their data is equal.
    pub(crate) fn may_be_own_copy(self, version: &ListedVersion, source: &ListedVersion) -> bool {
        version.modified.as_millis() > self.started_ms
            && !version.is_delete_marker
            && version.size == source.size
    }

    pub(crate) fn begin_history(self, current: ListedVersion) -> KeyHistory {
        let mut history = KeyHistory {
            current: current.clone(),
            ..KeyHistory::default()
        };
        self.extend_history(&mut history, current);
        history
    }

    /// Adds the next older version.
    pub(crate) fn extend_history(self, history: &mut KeyHistory, version: ListedVersion) {
        if self.is_complete(history) || history.base.is_none() && self.is_after_cutoff(&version) {
            return;
        }
        history.base.get_or_insert_with(|| version.clone());
        history.depth += 1;
        let is_target = match self.action {
            BulkAction::Restore { time_ms, .. } => version.modified.as_millis() <= *time_ms,
            BulkAction::Undelete { .. } => !version.is_delete_marker,
            BulkAction::Undo { last, .. } => history.depth > u64::from(*last),
            _ => {
                history.older.extend((history.depth > 1).then_some(version));
                return;
            }
        };
        history.target = is_target.then_some(version);
    }

    /// Returns whether older versions cannot affect the plan.
    pub(crate) fn is_complete(self, history: &KeyHistory) -> bool {
        !self.needs_versions()
            || history.target.is_some()
            || history.older.len() >= OLDER_VERSIONS_MAX
    }

    pub(crate) fn plan(self, history: &KeyHistory) -> Plan<'_> {
        let Some(change) = self.wanted_change(history) else {
            return Plan::Unchanged;
        };
        let current = &history.current;
        match change {
            Change::Revert(target) if target.id == current.id => Plan::Unchanged,
            Change::Revert(target) if self.may_be_own_copy(current, target) => Plan::Verify(target),
            Change::Delete if current.is_delete_marker => {
                if current.modified.as_millis() > self.started_ms {
                    Plan::AlreadyDeleted
                } else {
                    Plan::Unchanged
                }
            }
            _ if self.is_after_cutoff(current) => Plan::Skip,
            _ => Plan::Apply(change),
        }
    }

    fn wanted_change(self, history: &KeyHistory) -> Option<Change<'_>> {
        let target = history
            .target
            .as_ref()
            .filter(|target| !target.is_delete_marker);
        let revert = target.map(Change::Revert);
        let base = history.base.as_ref();
        match self.action {
            BulkAction::Restore {
                keep_new,
                keep_new_keys,
                ..
            } => {
                let stays = *keep_new || *keep_new_keys && history.target.is_none();
                revert.or((!stays).then_some(Change::Delete))
            }
            BulkAction::Undelete { since_ms } => {
                base.filter(|base| {
                    base.is_delete_marker && base.modified.as_millis() >= *since_ms
                })?;
                revert
            }
            BulkAction::Undo { only, .. } => {
                let was_deleted = base?.is_delete_marker;
                let is_selected =
                    only.is_none_or(|only| was_deleted == (only == LastChange::Delete));
                is_selected.then_some(revert.unwrap_or(Change::Delete))
            }
            BulkAction::Delete {
                mode: DeleteMode::AllVersions,
            } => Some(Change::DeleteAllVersions),
            BulkAction::Delete { .. } => Some(Change::Delete),
            BulkAction::Copy { .. } | BulkAction::Move { .. } => Some(Change::Transfer),
        }
    }

    /// Fails with the reason if a copy must not replace the object at its destination.
    pub(crate) fn check_replaceable(self, existing: &ListedVersion) -> Result<(), &'static str> {
        if !self
            .action
            .destination()
            .is_some_and(|destination| destination.overwrite)
        {
            Err("The destination exists.")
        } else if self.is_after_cutoff(existing) {
            Err("The destination has changed in the meantime.")
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use admin_types::bulk::Destination;
    use types::Timestamp;

    use super::*;

    fn planner(action: &BulkAction) -> Planner<'_> {
        Planner {
            action,
            cutoff_ms: 50,
            started_ms: 60,
        }
    }

    /// Parses `a10`, the data `a` written at time 10, or `-10`, a delete marker.
    fn version(text: &str) -> ListedVersion {
        let (data, time) = text.split_at(1);
        ListedVersion {
            id: text.to_owned(),
            is_delete_marker: data == "-",
            size: data.bytes().map(u64::from).sum(),
            modified: Timestamp::from_millis(time.parse().unwrap()),
            ..ListedVersion::default()
        }
    }

    /// Checks pairs of a history, newest first, and its plan.
    fn check(action: &BulkAction, cases: &[(&str, &str)]) {
        let planner = planner(action);
        for (listing, expected) in cases {
            let mut versions = listing.split(' ').map(version);
            let mut history = planner.begin_history(versions.next().unwrap());
            versions.for_each(|version| planner.extend_history(&mut history, version));
            let plan = match planner.plan(&history) {
                Plan::Apply(Change::Revert(target)) => target.id.clone(),
                Plan::Apply(change) => format!("{change:?}"),
                Plan::Verify(target) => format!("Verify {}", target.id),
                plan => format!("{plan:?}"),
            };
            assert_eq!(plan, *expected, "{listing}");
        }
    }

    #[test]
    fn restore_selects_the_version_that_was_current() {
        let restore = |keep_new| BulkAction::Restore {
            time_ms: 20,
            keep_new,
            keep_new_keys: false,
        };
        check(
            &restore(false),
            &[
                ("a20", "Unchanged"),
                ("c21 b20 a10", "b20"),
                ("-40 b30 a10", "a10"),
                ("a30 a10", "a10"),
                ("b30", "Delete"),
                ("b30 -15 a10", "Delete"),
                ("-40 b30", "Unchanged"),
                ("-15 a10", "Unchanged"),
            ],
        );
        check(&restore(true), &[("b30", "Unchanged"), ("b30 a10", "a10")]);
    }

    #[test]
    fn undoing_a_job_keeps_the_keys_that_others_created() {
        let undo = BulkAction::Restore {
            time_ms: 20,
            keep_new: false,
            keep_new_keys: true,
        };
        check(&undo, &[("b30", "Unchanged"), ("a30 -15 a10", "Delete")]);
    }

    #[test]
    fn repeated_work_is_recognized_and_later_changes_are_kept() {
        let cases = [
            ("a61 b30 a10", "Verify a10"),
            ("-61 b30", "AlreadyDeleted"),
            ("c51 b30 a10", "Skip"),
            ("c70 a61 b30 a10", "Skip"),
            ("-70 a61 b30 a10", "Skip"),
        ];
        check(
            &BulkAction::Restore {
                time_ms: 20,
                keep_new: false,
                keep_new_keys: false,
            },
            &cases,
        );
        check(
            &BulkAction::Undo {
                last: 1,
                only: None,
            },
            &cases,
        );
        let delete = |mode| BulkAction::Delete { mode };
        check(
            &delete(DeleteMode::Current),
            &[("a50", "Delete"), ("a51", "Skip")],
        );
        check(
            &delete(DeleteMode::AllVersions),
            &[("-50 a10", "DeleteAllVersions"), ("-51 a10", "Skip")],
        );
    }

    #[test]
    fn undelete_selects_only_keys_deleted_since_the_time() {
        check(
            &BulkAction::Undelete { since_ms: 30 },
            &[
                ("-40 -35 b20 a10", "b20"),
                ("-29 a10", "Unchanged"),
                ("b40 -35 a10", "Unchanged"),
                ("-40", "Unchanged"),
                ("-55 a10", "Unchanged"),
                ("a61 -40 a10", "Verify a10"),
            ],
        );
    }

    #[test]
    fn undo_counts_changes_and_filters_by_the_last() {
        check(
            &BulkAction::Undo {
                last: 2,
                only: Some(LastChange::Put),
            },
            &[
                ("c30 -20 a10", "a10"),
                ("b20 a10", "Delete"),
                ("-30 b20 a10", "Unchanged"),
            ],
        );
    }

    #[test]
    fn move_neither_trusts_an_earlier_destination_nor_replaces_a_later_one() {
        for overwrite in [false, true] {
            let destination = Destination {
                bucket: String::new(),
                strip_prefix: String::new(),
                prefix: String::new(),
                overwrite,
            };
            let action = BulkAction::Move { destination };
            let planner = planner(&action);
            assert!(planner.may_be_own_copy(&version("a61"), &version("a10")));
            // An opposite move may be about to delete it.
            assert!(!planner.may_be_own_copy(&version("a60"), &version("a10")));
            assert_eq!(
                planner.check_replaceable(&version("b50")).is_ok(),
                overwrite
            );
            assert!(planner.check_replaceable(&version("b51")).is_err());
        }
    }
}
