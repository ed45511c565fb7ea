//! Passes pending entries to their consumers, and applies the outcomes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::QueueEntryId;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use types::ObjectKey;

use crate::protocol::queue::TargetId;
use crate::queue::DurableQueue;
use crate::queue::backlog::decode_body;
use crate::queue::backlog::target::PendingEntry;
use crate::queue::consumer::{DeliveryOutcome, QueueConsumer, QueuedEntry};
use crate::queue::dead_letters::DeferError;
use crate::queue::drives::read_bodies;
use crate::set::fences::confirm_fence;

/// How long the scheduler sleeps if nothing is due.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// One call of a consumer. Dropping it applies the outcomes, so that a consumer that panics blocks
/// no key.
struct Delivery {
    queue: Arc<DurableQueue>,
    target: TargetId,
    consumer: Arc<dyn QueueConsumer>,
    entries: Vec<(QueueEntryId, PendingEntry)>,
    /// The outcomes so far, by index into `entries`.
    outcomes: Vec<Option<DeliveryOutcome>>,
    /// Whether the consumer has been called.
    is_started: bool,
}

impl DurableQueue {
    /// Starts deliveries whenever entries are ready. Runs forever.
    pub(super) async fn run_deliveries(self: &Arc<Self>) {
        let mut tasks = JoinSet::new();
        loop {
            let (deliveries, next_due) = self.take_deliveries();
            for delivery in deliveries {
                tasks.spawn(delivery.run());
            }
            let _ = timeout_at(next_due, self.backlog.wake.notified()).await;
            while tasks.try_join_next().is_some() {}
        }
    }

    /// Returns the deliveries that can start, and when the next pause or delay ends.
    fn take_deliveries(self: &Arc<Self>) -> (Vec<Delivery>, Instant) {
        let now = Instant::now();
        let mut deliveries = Vec::new();
        let mut next_due = now + IDLE_INTERVAL;
        let mut state = self.backlog.state.lock();
        // Taken out, because the check of an entry reads the rest of the state.
        let mut targets = std::mem::take(&mut state.targets);
        for (target, backlog) in &mut targets {
            while let Some(entries) = backlog.take_batch(now, |id| self.is_deliverable(&state, id))
                && let Some((consumer, _)) = &backlog.consumer
            {
                let delivery = Delivery {
                    queue: Arc::clone(self),
                    target: *target,
                    consumer: Arc::clone(consumer),
                    outcomes: vec![None; entries.len()],
                    is_started: false,
                    entries,
                };
                deliveries.push(delivery);
            }
            next_due = backlog
                .next_due(now)
                .map_or(next_due, |due| due.min(next_due));
        }
        state.targets = targets;
        (deliveries, next_due)
    }

    /// Reads entries from the drives. Returns their bodies, and the entries that no longer exist.
    pub(super) async fn fetch_bodies(
        &self,
        ids: Vec<QueueEntryId>,
    ) -> (BTreeMap<QueueEntryId, Bytes>, BTreeSet<QueueEntryId>) {
        // Entries are read together if their slots have the same rows. The request uses the
        // membership index and the voters of the first one.
        let rows_of = |id: &QueueEntryId| -> Vec<_> {
            let rows = self
                .namespaces_of(id)
                .map(|namespace| (namespace.id, namespace.rows.row(id.change.slot)));
            rows.map(|(namespace, row)| {
                let members = row.members.iter().enumerate();
                let positions = members.map(|(at, member)| (member.number, row.state(at)));
                (
                    namespace,
                    row.fence,
                    row.membership,
                    Vec::from_iter(positions),
                )
            })
            .collect()
        };
        let mut by_rows: BTreeMap<_, Vec<QueueEntryId>> = BTreeMap::new();
        for id in ids {
            by_rows.entry(rows_of(&id)).or_default().push(id);
        }
        let mut bodies = BTreeMap::new();
        let mut lost = BTreeSet::new();
        for (rows, ids) in by_rows {
            // The home namespace is read last, because an entry may be moving there.
            let namespaces = Vec::from_iter(
                rows.iter()
                    .filter_map(|(number, ..)| self.namespaces.snapshot().get(*number).cloned()),
            );
            let mut is_conclusive = !namespaces.is_empty();
            for namespace in &namespaces {
                is_conclusive &=
                    read_bodies(&namespace.set(ids[0].change.slot), &ids, &mut bodies).await;
            }
            is_conclusive &= rows_of(&ids[0]) == rows;
            for id in ids.into_iter().filter(|id| !bodies.contains_key(id)) {
                // A later leaseholder may have delivered or moved the entry.
                for namespace in &namespaces {
                    is_conclusive &= match namespace.leaseholder.lease(id.change.slot) {
                        Ok(lease) => confirm_fence(&namespace.set(id.change.slot), lease.fence)
                            .await
                            .is_ok(),
                        Err(_) => false,
                    };
                }
                lost.extend((is_conclusive && rows_of(&id) == rows).then_some(id));
            }
        }
        (bodies, lost)
    }
}

impl Delivery {
    async fn run(mut self) {
        let uncached = self
            .entries
            .iter()
            .filter(|(_, entry)| entry.body.is_none());
        let uncached: Vec<_> = uncached.map(|(id, _)| *id).collect();
        let (mut bodies, lost) = if uncached.is_empty() {
            Default::default()
        } else {
            Box::pin(self.queue.fetch_bodies(uncached)).await
        };
        self.forget_removed(&lost);
        let mut batch = Vec::with_capacity(self.entries.len());
        let mut indices = Vec::with_capacity(self.entries.len());
        let entries = self.entries.iter_mut().zip(&mut self.outcomes);
        for (index, ((id, entry), outcome)) in entries.enumerate() {
            entry.body = entry.body.take().or_else(|| bodies.remove(id));
            match to_queued_entry(id, entry) {
                Some(entry) => {
                    batch.push(entry);
                    indices.push((index, *id));
                }
                None if (entry.body.is_some() || lost.contains(id))
                    && self.consumer.handle_overflow().await =>
                {
                    let reason = "the entry is malformed or missing from the drives";
                    *outcome = Some(DeliveryOutcome::Rejected(reason.into()));
                }
                None => {
                    let reason = "failed to read the entry from the drives";
                    *outcome = Some(DeliveryOutcome::Retry(reason.into()));
                }
            }
        }
        if !batch.is_empty() {
            self.is_started = true;
            let outcomes = self.consumer.deliver(&batch).await;
            for (((index, id), entry), outcome) in indices.into_iter().zip(&batch).zip(outcomes) {
                let outcome = self.store_if_deferred(id, entry, outcome).await;
                if let Some(open) = self.outcomes.get_mut(index) {
                    *open = Some(outcome);
                }
            }
        }
    }

    /// Makes a dead letter of a deferred entry. Returns another outcome if that fails.
    async fn store_if_deferred(
        &self,
        id: QueueEntryId,
        entry: &QueuedEntry,
        outcome: DeliveryOutcome,
    ) -> DeliveryOutcome {
        let DeliveryOutcome::Deferred { reason, subject } = outcome else {
            return outcome;
        };
        let limit = self.consumer.dead_letters_max();
        match Box::pin(self.queue.defer(id, subject, limit)).await {
            Ok(()) => DeliveryOutcome::Deferred { reason, subject },
            Err(DeferError::Full) if self.consumer.give_up(entry).await => {
                DeliveryOutcome::Rejected(reason)
            }
            Err(_) => DeliveryOutcome::Retry(reason),
        }
    }

    /// Drops those of the `lost` entries that a scan found, or that are from earlier leases. They
    /// were removed after they were loaded here, or they were never acknowledged.
    fn forget_removed(&mut self, lost: &BTreeSet<QueueEntryId>) {
        for id in lost {
            let mut state = self.queue.backlog.state.lock();
            let mut entries = self.entries.iter();
            let is_scanned = entries.any(|(other, entry)| other == id && entry.is_scanned);
            if is_scanned || !state.is_current(id.change.slot, id.change.seq.epoch) {
                self.queue.remove_entry(&mut state, *id);
                state.target(self.target).finish(id);
                self.entries.retain(|(other, _)| other != id);
                self.outcomes.pop();
            }
        }
    }

    /// Updates the backlog. Returns the target's availability if that changed, and the indices of
    /// the entries whose failure is to be logged.
    fn apply_outcomes(&self) -> (Option<bool>, Vec<usize>) {
        let now = Instant::now();
        let mut state = self.queue.backlog.state.lock();
        let mut is_available = None;
        let mut to_log = Vec::new();
        for (index, ((id, _), outcome)) in self.entries.iter().zip(&self.outcomes).enumerate() {
            if let Some(DeliveryOutcome::Delivered | DeliveryOutcome::Rejected(_)) = outcome {
                self.queue.remove_entry(&mut state, *id);
            }
            if let Some(DeliveryOutcome::Refused(_)) = outcome
                && state.target(self.target).count_refusal(id)
            {
                state.refused.insert(*id);
                self.queue.refusals.notify_one();
            }
            let backlog = state.target(self.target);
            match outcome {
                Some(DeliveryOutcome::Delivered) => backlog.stats.delivered += 1,
                Some(DeliveryOutcome::Rejected(_)) => backlog.stats.rejected += 1,
                _ => backlog.stats.failed += 1,
            }
            if let Some(reason) = failure_reason(outcome.as_ref()) {
                backlog.stats.last_error = Some(reason.to_owned());
            }
            let is_down = matches!(outcome, Some(DeliveryOutcome::Unavailable(_)));
            if is_down {
                backlog.dead_letters.mark_due(id);
            } else {
                backlog.dead_letters.postpone(id, now);
            }
            if let Some(DeliveryOutcome::Retry(_) | DeliveryOutcome::Refused(_)) | None = outcome {
                to_log.extend(backlog.retry_later(id, now).then_some(index));
                continue;
            }
            backlog.finish(id);
            match outcome {
                Some(DeliveryOutcome::Deferred { .. }) if !id.is_dead_letter() => {
                    to_log.push(index)
                }
                Some(DeliveryOutcome::Rejected(_)) => to_log.push(index),
                _ => {}
            }
            is_available = Some(is_available.unwrap_or(true) && !is_down);
        }
        let backlog = state.target(self.target);
        backlog.calls -= 1;
        let changed = is_available
            .filter(|available| self.is_started && backlog.set_available(*available, now));
        (changed, to_log)
    }

    fn log_availability(&self, is_available: bool) {
        let target = self.queue.backlog.describe(self.target);
        let mut outcomes = self.outcomes.iter().flatten();
        let error = failure_reason(
            outcomes.find(|outcome| matches!(outcome, DeliveryOutcome::Unavailable(_))),
        );
        if is_available {
            tracing::info!(target, "queue target is available again");
        } else {
            tracing::warn!(
                target,
                error,
                "queue target is unavailable; entries are kept"
            );
        }
    }

    fn log_failure(&self, index: usize) -> Option<()> {
        let (_, entry) = self.entries.get(index)?;
        let outcome = self.outcomes.get(index)?;
        let target = self.queue.backlog.describe(self.target);
        let record_key = entry.body.as_ref().and_then(decode_body);
        let namespace = Arc::clone(&self.queue.namespaces.snapshot().owner);
        let object = record_key.map(|(record_key, _)| namespace.object_name(&record_key));
        let error = failure_reason(outcome.as_ref());
        match outcome {
            Some(DeliveryOutcome::Rejected(_)) => {
                tracing::error!(target, object, error, "dropped undeliverable queue entry");
            }
            Some(DeliveryOutcome::Deferred { .. }) => {
                tracing::warn!(
                    target,
                    object,
                    error,
                    "moved queue entry to the dead-letter list"
                );
            }
            _ => tracing::warn!(
                target,
                object,
                error,
                "failed to deliver queue entry; will retry"
            ),
        }
        Some(())
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        let (availability, to_log) = self.apply_outcomes();
        self.queue.backlog.wake.notify_one();
        if let Some(is_available) = availability {
            self.log_availability(is_available);
        }
        // A delivery without any outcome was cancelled by a shutdown.
        if self.outcomes.iter().any(Option::is_some) {
            for index in to_log {
                self.log_failure(index);
            }
        }
    }
}

fn failure_reason(outcome: Option<&DeliveryOutcome>) -> Option<&str> {
    match outcome? {
        DeliveryOutcome::Delivered => None,
        DeliveryOutcome::Unavailable(reason)
        | DeliveryOutcome::Retry(reason)
        | DeliveryOutcome::Refused(reason)
        | DeliveryOutcome::Deferred { reason, .. }
        | DeliveryOutcome::Rejected(reason) => Some(reason),
    }
}

fn to_queued_entry(id: &QueueEntryId, entry: &PendingEntry) -> Option<QueuedEntry> {
    let (record_key, payload) = decode_body(entry.body.as_ref()?)?;
    Some(QueuedEntry {
        bucket: record_key.bucket(),
        key: ObjectKey::parse(std::str::from_utf8(record_key.key()).ok()?).ok()?,
        queued_at: id.queued_at,
        attempts: entry.attempts,
        is_dead_letter: id.is_dead_letter(),
        payload,
    })
}
