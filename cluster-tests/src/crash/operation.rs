//! The operations and failpoints that `crash steps` covers.

use std::fmt::{self, Display, Formatter};

use super::process::DRIVES;
use super::requests::MIN_PART_SIZE;

/// Object size that is stored inline in the drive log.
const SMALL: u64 = 5_000;
/// Object size that is stored in shard files.
const LARGE: u64 = 300_000;

/// Drive engine failpoints for writing a shard file, in execution order.
const FILE_FAILPOINTS: [&str; 4] = [
    "stage.before-sync",
    "stage.after-sync",
    "publish.before-sync",
    "publish.after-sync",
];
/// Drive engine failpoints for committing a log batch, in execution order.
const LOG_FAILPOINTS: [&str; 5] = [
    "commit.before-write",
    "commit.before-sync",
    "commit.after-sync",
    "commit.visible",
    "commit.acknowledged",
];

/// The request that an operation sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    /// Writes an object of this size.
    Put(u64),
    Delete,
    /// Copies an object of this size.
    Copy(u64),
    /// Completes an upload of parts of these sizes.
    Complete(&'static [u64]),
    /// Aborts an upload with parts of these sizes.
    Abort(&'static [u64]),
    /// Changes the tags.
    Tag,
}

/// A change, and the state of the key before it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Operation {
    pub(super) name: &'static str,
    /// Size of the object that exists beforehand, if any.
    pub(super) initial_size: Option<u64>,
    pub(super) change: Change,
    /// Log batches written per drive: one per commit, plus one for the final commit watermark.
    batches: u64,
}

const fn operation(
    name: &'static str,
    initial_size: Option<u64>,
    change: Change,
    batches: u64,
) -> Operation {
    Operation {
        name,
        initial_size,
        change,
        batches,
    }
}

const OPERATIONS: [Operation; 14] = [
    operation("put-inline", None, Change::Put(SMALL), 2),
    operation("put-file", None, Change::Put(LARGE), 2),
    operation("overwrite-inline", Some(LARGE), Change::Put(SMALL), 2),
    operation("overwrite-file", Some(SMALL), Change::Put(LARGE), 2),
    operation("delete-inline", Some(SMALL), Change::Delete, 2),
    operation("delete-file", Some(LARGE), Change::Delete, 2),
    operation("copy-inline", None, Change::Copy(SMALL), 2),
    operation("copy-file", None, Change::Copy(LARGE), 2),
    operation("copy-over", Some(LARGE), Change::Copy(LARGE), 2),
    operation("tag-inline", Some(SMALL), Change::Tag, 2),
    operation("tag-file", Some(LARGE), Change::Tag, 2),
    // The five batches: completion marker, object, end of the upload, part records, commit
    // watermark.
    operation(
        "complete",
        None,
        Change::Complete(&[MIN_PART_SIZE, SMALL]),
        5,
    ),
    operation("complete-over", Some(LARGE), Change::Complete(&[LARGE]), 5),
    operation("abort", Some(SMALL), Change::Abort(&[LARGE]), 3),
];

/// One crash: on the `hit`-th pass through `failpoint`, after `drives` drives finished the step.
#[derive(Debug, Clone, Copy)]
pub struct Case {
    pub(super) operation: Operation,
    pub(super) failpoint: &'static str,
    pub(super) hit: u64,
    pub(super) drives: usize,
}

impl Case {
    /// Returns the object key, which is unique to this case.
    pub(super) fn key(&self) -> String {
        self.to_string()
    }
}

impl Display for Case {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        let Self {
            operation,
            failpoint,
            hit,
            drives,
        } = self;
        write!(formatter, "{}/{failpoint}/{hit}/{drives}", operation.name)
    }
}

impl Operation {
    fn cases(self) -> Vec<Case> {
        let files = match self.change {
            Change::Put(size) | Change::Copy(size) if size == LARGE => &FILE_FAILPOINTS[..],
            _ => &[],
        };
        let files = files.iter().map(|failpoint| (*failpoint, 1));
        let log =
            (1..=self.batches).flat_map(|hit| LOG_FAILPOINTS.map(|failpoint| (failpoint, hit)));
        let cases_at = |(failpoint, hit)| {
            (0..DRIVES).map(move |drives| Case {
                operation: self,
                failpoint,
                hit,
                drives,
            })
        };
        files.chain(log).flat_map(cases_at).collect()
    }
}

/// Returns one in `every` cases, starting at an offset derived from `seed`.
pub fn cases(every: usize, seed: u64) -> Vec<Case> {
    let every = every.max(1);
    let skipped = usize::try_from(seed % every as u64).unwrap_or(0);
    let all = OPERATIONS.into_iter().flat_map(Operation::cases);
    all.skip(skipped).step_by(every).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{Case, OPERATIONS, cases};

    #[test]
    fn samples_of_all_seeds_partition_the_cases() {
        let keys = |cases: Vec<Case>| cases.iter().map(Case::key).collect::<Vec<_>>();
        let all: BTreeSet<_> = keys(cases(1, 9)).into_iter().collect();
        let slices = (0..7).flat_map(|seed| keys(cases(7, seed)));
        let slices: Vec<_> = slices.collect();
        assert_eq!(slices.len(), all.len());
        assert_eq!(slices.into_iter().collect::<BTreeSet<_>>(), all);
        assert!(all.contains("complete/commit.after-sync/3/2"));
        assert!(all.contains("copy-file/stage.after-sync/1/0"));
        assert!(!all.contains("put-inline/stage.after-sync/1/0"));
        for operation in OPERATIONS {
            assert!(all.iter().any(|key| key.starts_with(operation.name)));
        }
    }
}
