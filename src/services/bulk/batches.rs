//! Processes the selected keys in batches, and tracks the position from which a job can resume.

use admin_types::bulk::{BulkAction, BulkCounts, BulkProgress, BulkState, KeyOutcome, KeyResult};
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
}

/// The work of a job from its checkpoint on.
pub(crate) struct Batches<'a> {
    executor: &'a Executor<'a>,
    walk: Walk<Scanner<'a>, PendingKey>,
    /// Covers no pending key.
    progress: BulkProgress,
}

impl<'a> Batches<'a> {
    pub(crate) fn new(executor: &'a Executor<'a>, mut progress: BulkProgress) -> Self {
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
        Self {
            executor,
            walk: Walk::new(start),
            progress,
        }
    }

    /// Returns the checkpoint. It also counts the changed keys that follow an unfinished one.
    pub(crate) fn checkpoint(&self) -> BulkProgress {
        let mut progress = self.progress.clone();
        let action = &self.executor.request.action;
        let is_listed_again =
            !matches!(action, BulkAction::Delete { .. } | BulkAction::Move { .. });
        let pending = &self.walk.pending;
        for result in pending.iter().filter_map(|key| key.result.as_ref()) {
            if matches!(result.outcome, KeyOutcome::Written | KeyOutcome::Deleted) {
                progress.counts.record(result);
                if is_listed_again {
                    progress.ahead.record(result);
                }
            }
        }
        progress
    }

    /// Processes one batch, and returns the job's state. After an error, no key has been passed over.
    pub(crate) async fn advance(&mut self) -> Result<BulkState, Interruption> {
        (self.executor.check_write)()?;
        let client = self.executor.client;
        let list = |scanner: Scanner<'a>| async move {
            let page = scanner.list(client).await;
            page.map(|page| page.map_items(PendingKey::new))
        };
        let listed = self.walk.read_page(list).await;
        listed.map_err(|error| Interruption::for_listing(&error))?;
        let processed = self.process_batch().await;
        let pending = &mut self.walk.pending;
        while let Some(result) = pending.front_mut().and_then(|key| key.result.take()) {
            pending.pop_front();
            record(&mut self.progress, result);
        }
        self.walk.leave_finished_page();
        processed?;
        let counts = self.progress.counts;
        Ok(if !self.walk.is_finished() {
            BulkState::Running
        } else if counts.skipped + counts.failed > 0 {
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
