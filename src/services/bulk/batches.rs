//! Processes the selected keys in batches, and tracks the position from which a job can resume.

use std::collections::VecDeque;

use admin_types::bulk::{
    BulkAction, BulkCounts, BulkProgress, BulkState, KeyOutcome, KeyResult, KeysInFlight,
};
use cluster_state::FormatLevel;
use futures_util::{FutureExt, StreamExt, stream};
use maintenance::Walk;

use crate::execute::{CONCURRENT_KEYS, Executor, change_result, problem_result};
use crate::failure::{Interruption, KeyError};
use crate::plan::{KeyHistory, Plan};
use crate::scan::Scanner;

/// The most keys in a batch.
const BATCH_KEYS_MAX: usize = 256;
/// A batch ends with the key that takes it to this many bytes.
const BATCH_BYTES: u64 = 512 << 20;
const PROBLEMS_MAX: usize = 100;
/// The size as JSON from which no more problems are stored.
const PROBLEMS_LEN_MAX: usize = 24 << 10;

struct PendingKey {
    history: KeyHistory,
    attempts: u32,
    result: Option<KeyResult>,
}

impl PendingKey {
    fn new(history: KeyHistory) -> Self {
        Self {
            history,
            attempts: 0,
            result: None,
        }
    }

    /// Returns its result, if it was changed.
    fn change(&self) -> Option<&KeyResult> {
        let result = self.result.as_ref();
        result.filter(|result| matches!(result.outcome, KeyOutcome::Written | KeyOutcome::Deleted))
    }
}

/// The work of a job from its checkpoint on.
pub(crate) struct Batches<'a> {
    executor: &'a Executor<'a>,
    walk: Walk<Scanner<'a>, PendingKey>,
    /// The progress up to the first pending key. `in_flight` is set only after a resume, until
    /// [`Self::count_removed_keys`] has counted those keys.
    progress: BulkProgress,
    /// Whether the format level lets checkpoints have a total and keys in flight.
    stores_counts: bool,
    /// Counts the selection ahead of the walk. With it, the number of keys that it has passed.
    counter: Option<(Scanner<'a>, u64)>,
}

impl<'a> Batches<'a> {
    pub(crate) fn new(
        executor: &'a Executor<'a>,
        mut progress: BulkProgress,
        level: FormatLevel,
    ) -> Self {
        let ahead = std::mem::take(&mut progress.ahead);
        let counts = progress.counts;
        progress.counts = BulkCounts {
            scanned: counts.scanned.saturating_sub(ahead.scanned),
            written: counts.written.saturating_sub(ahead.written),
            deleted: counts.deleted.saturating_sub(ahead.deleted),
            bytes: counts.bytes.saturating_sub(ahead.bytes),
            ..counts
        };
        let start = Scanner::new(executor.request, executor.planner, &progress.after);
        let stores_counts = level >= FormatLevel::V10;
        let needs_total = progress.total.or(executor.request.expected_keys).is_none();
        Self {
            executor,
            stores_counts,
            counter: (stores_counts && needs_total)
                .then(|| (start.clone(), progress.counts.scanned)),
            walk: Walk::new(start),
            progress,
        }
    }

    /// Returns the checkpoint. It also counts the changed keys that follow an unfinished one.
    pub(crate) fn checkpoint(&self) -> BulkProgress {
        let mut progress = self.progress.clone();
        for result in self.walk.pending.iter().filter_map(PendingKey::change) {
            progress.counts.record(result);
            if !self.removes_keys() {
                progress.ahead.record(result);
            }
        }
        progress.in_flight = progress.in_flight.or_else(|| self.keys_in_flight());
        progress
    }

    fn removes_keys(&self) -> bool {
        let action = &self.executor.request.action;
        matches!(action, BulkAction::Delete { .. } | BulkAction::Move { .. })
    }

    fn keys_in_flight(&self) -> Option<KeysInFlight> {
        (self.stores_counts && self.removes_keys())
            .then(|| describe_unchanged(&self.walk.pending))
            .flatten()
    }

    /// Counts the keys that a resumed job removed between its last checkpoint and the interruption.
    async fn count_removed_keys(&mut self) -> Result<(), Interruption> {
        let (Some(in_flight), Some(start)) = (&self.progress.in_flight, self.walk.position())
        else {
            return Ok(());
        };
        let client = self.executor.client;
        let left = start.clone().measure_through(&in_flight.last_key, client);
        let left = left
            .await
            .map_err(|error| Interruption::for_listing(&error))?;
        let removed = record_removed(&mut self.progress, &self.executor.request.action, left);
        if let Some((_, keys)) = &mut self.counter {
            *keys += removed;
        }
        Ok(())
    }

    /// Continues the count. An error ends it without a total, and is left to the walk to report.
    async fn count_selection(&mut self) {
        let Some((mut scanner, passed)) = self.counter.take() else {
            return;
        };
        match scanner.count(self.executor.client).await {
            Ok(keys) if scanner.is_finished() => self.progress.total = Some(passed + keys),
            Ok(keys) => self.counter = Some((scanner, passed + keys)),
            Err(_) => {}
        }
    }

    /// Processes one batch, and returns the job's state. After an error, no key has been passed over.
    ///
    /// A call that lists new keys in flight changes none of them, so that the caller can store the
    /// checkpoint first.
    pub(crate) async fn advance(&mut self) -> Result<BulkState, Interruption> {
        (self.executor.check_write)()?;
        self.count_removed_keys().await?;
        self.count_selection().await;
        let is_new_page = self.walk.pending.is_empty();
        let client = self.executor.client;
        let list = |scanner: Scanner<'a>| async move {
            let page = scanner.list(client).await;
            page.map(|page| page.map_items(PendingKey::new))
        };
        let listed = self.walk.read_page(list).await;
        listed.map_err(|error| Interruption::for_listing(&error))?;
        if is_new_page && self.keys_in_flight().is_some() {
            return Ok(BulkState::Running);
        }
        let processed = self.process_batch().await;
        let pending = &mut self.walk.pending;
        while let Some(result) = pending.front_mut().and_then(|key| key.result.take()) {
            pending.pop_front();
            record(&mut self.progress, result);
        }
        self.walk.leave_finished_page();
        processed?;
        if !self.walk.is_finished() {
            return Ok(BulkState::Running);
        }
        let counts = self.progress.counts;
        self.progress.total = self.stores_counts.then_some(counts.scanned);
        Ok(if counts.skipped + counts.failed > 0 {
            BulkState::Incomplete
        } else {
            BulkState::Completed
        })
    }

    async fn process_batch(&mut self) -> Result<(), Interruption> {
        let executor = self.executor;
        let mut bytes = 0;
        let mut attempts = Vec::new();
        for key in self.walk.pending.iter_mut().take(BATCH_KEYS_MAX) {
            if key.result.is_some() || bytes >= BATCH_BYTES {
                continue;
            }
            if let Plan::Apply(change) = executor.planner.plan(&key.history) {
                bytes += change_result(&key.history, Some(change)).bytes;
            }
            attempts.push(async move { (executor.apply(&key.history).await, key) }.boxed());
        }
        let results: Vec<_> = stream::iter(attempts)
            .buffer_unordered(CONCURRENT_KEYS)
            .collect()
            .boxed()
            .await;
        let mut failures = Vec::new();
        let mut interruption = None;
        for (result, key) in results {
            match result {
                Ok(result) => key.result = Some(result),
                Err(KeyError::Skipped(reason)) => {
                    key.result = Some(problem_result(&key.history, KeyOutcome::Skipped, reason))
                }
                Err(KeyError::Request(error)) => failures.push((key, error)),
                Err(KeyError::Interrupted(cause)) => interruption = Some(cause),
            }
        }
        if !failures.is_empty() && interruption.is_none() {
            // A revoked credential or an outage is not the fault of these keys.
            executor
                .probe()
                .await
                .map_err(|error| Interruption::for_listing(&error))?;
            for (key, error) in failures {
                key.attempts += 1;
                match Interruption::for_key(
                    &error,
                    key.attempts,
                    executor.request.continue_on_error,
                ) {
                    None => {
                        key.result = Some(problem_result(
                            &key.history,
                            KeyOutcome::Failed,
                            &error.to_string(),
                        ))
                    }
                    Some(stop @ Interruption::Stop(_)) => return Err(stop),
                    retry => interruption = retry,
                }
            }
        }
        interruption.map_or(Ok(()), Err)
    }
}

fn record(progress: &mut BulkProgress, result: KeyResult) {
    progress.counts.record(&result);
    progress.after.clone_from(&result.key);
    let problems = &mut progress.problems;
    let is_among_first = progress.counts.skipped + progress.counts.failed <= PROBLEMS_MAX as u64;
    if result.reason.is_some()
        && is_among_first
        && serde_json::to_vec(problems).is_ok_and(|json| json.len() < PROBLEMS_LEN_MAX)
    {
        problems.push(result);
    }
}

/// Describes the pending keys that a checkpoint does not count.
fn describe_unchanged(pending: &VecDeque<PendingKey>) -> Option<KeysInFlight> {
    let unchanged = || pending.iter().filter(|key| key.change().is_none());
    Some(KeysInFlight {
        last_key: pending.back()?.history.current.key.clone(),
        keys: unchanged().count() as u64,
        bytes: unchanged().map(|key| key.history.current.size).sum(),
    })
}

/// Counts the keys in flight as removed, except the keys and bytes that are `left`. Returns the
/// number of removed keys.
fn record_removed(progress: &mut BulkProgress, action: &BulkAction, left: (u64, u64)) -> u64 {
    let Some(in_flight) = progress.in_flight.take() else {
        return 0;
    };
    let (counts, keys) = (&mut progress.counts, in_flight.keys.saturating_sub(left.0));
    counts.scanned += keys;
    if action.destination().is_none() {
        counts.deleted += keys;
    } else if keys > 0 {
        counts.written += keys;
        counts.bytes += in_flight.bytes.saturating_sub(left.1);
    }
    keys
}

#[cfg(test)]
mod tests {
    use admin_types::bulk::{DeleteMode, Destination};

    use super::*;

    /// Returns a checkpoint with four keys of ten bytes, of which one is removed and one skipped.
    fn checkpoint() -> BulkProgress {
        let pending = |(name, outcome): (&str, Option<KeyOutcome>)| {
            let mut key = PendingKey::new(KeyHistory::default());
            key.history.current.key = name.to_owned();
            key.history.current.size = 10;
            key.result = outcome.map(|outcome| problem_result(&key.history, outcome, ""));
            key
        };
        let keys = [
            ("a", None),
            ("b", Some(KeyOutcome::Skipped)),
            ("c", None),
            ("d", Some(KeyOutcome::Written)),
        ];
        BulkProgress {
            in_flight: describe_unchanged(&keys.map(pending).into()),
            ..BulkProgress::default()
        }
    }

    #[test]
    fn keys_in_flight_that_are_gone_count_once_as_moved_or_deleted() {
        assert_eq!(checkpoint().in_flight.unwrap().last_key, "d");
        let destination = Destination {
            bucket: "bucket".to_owned(),
            strip_prefix: String::new(),
            prefix: String::new(),
            overwrite: false,
        };
        let (relocate, mode) = (BulkAction::Move { destination }, DeleteMode::Current);
        for (action, left, expected) in [
            (&relocate, (1, 10), [2, 2, 0, 20]),
            (&BulkAction::Delete { mode }, (1, 10), [2, 0, 2, 0]),
            (&relocate, (3, 30), [0; 4]),
            // Other clients have added keys, or replaced them by smaller ones.
            (&relocate, (5, 5), [0; 4]),
        ] {
            let mut progress = checkpoint();
            assert_eq!(record_removed(&mut progress, action, left), expected[0]);
            assert_eq!(record_removed(&mut progress, action, (0, 0)), 0);
            let BulkCounts {
                scanned,
                written,
                deleted,
                bytes,
                ..
            } = progress.counts;
            assert_eq!([scanned, written, deleted, bytes], expected);
        }
    }
}
