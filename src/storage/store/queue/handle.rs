//! [`Queue`]: the entry points of the durable queue.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join};
use proto::Convert;
use tokio::time::{Instant, sleep};
use types::{BucketId, DriveNumber, Epoch, ObjectKey, SlotMask};

use crate::error::{Cause, Error};
use crate::protocol::codec::decode_response;
use crate::protocol::messages::{ForwardedRequest, ForwardedResponse};
use crate::protocol::queue::{QueueAction, QueueReport, QueueSelection, TargetId};
use crate::queue::DurableQueue;
use crate::queue::consumer::QueueConsumer;
use crate::queue::stats::{QueueProgress, TargetStats};
use crate::set::fences::confirm_fence;
use crate::set::leaseholder::FENCED;

/// How long a purge or another action waits for slots that are changing their leaseholder.
const PURGE_TIMEOUT: Duration = Duration::from_secs(10);
const PURGE_RETRY_DELAY: Duration = Duration::from_millis(250);

/// The durable queue of a store. Created by [`Store::queue`](crate::Store::queue).
///
/// Each acknowledged change reaches each target that the rules select at least once. The first
/// deliveries of a key's changes are in order. Duplicates are possible, and so are entries of
/// changes that failed with [`Error::Unavailable`].
#[derive(Clone, Copy)]
pub struct Queue<'a> {
    pub(crate) queue: &'a Arc<DurableQueue>,
}

impl<'a> Queue<'a> {
    /// Returns the task that loads, delivers and removes entries. It runs until it is dropped,
    /// which also drops the consumers.
    pub fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(Arc::clone(self.queue).run())
    }

    /// Adds, replaces or removes the consumer of a target. Its entries wait while it has none.
    /// Running deliveries continue.
    pub fn set_consumer(self, target: TargetId, consumer: Option<Arc<dyn QueueConsumer>>) {
        let consumer = consumer.map(|consumer| (Arc::clone(&consumer), consumer.limits()));
        let backlog = &self.queue.backlog;
        let previous = backlog.state.lock().target(target).set_consumer(consumer);
        drop(previous);
        backlog.wake.notify_one();
    }

    /// Sets the numbers of the drives that are nearly full, on which
    /// [`BacklogLimit::only_if_nearly_full`](crate::BacklogLimit::only_if_nearly_full) depends.
    pub fn set_nearly_full_drives(self, drives: BTreeSet<DriveNumber>) {
        self.queue.backlog.state.lock().nearly_full = drives;
    }

    /// Returns whether a drive that stores entries is nearly full.
    pub fn has_nearly_full_drive(self) -> bool {
        let drives = self.queue.backlog.state.lock().nearly_full.clone();
        let table = self.queue.namespaces.snapshot().owner.rows.table();
        let mut members = table.rows.iter().flat_map(|(row, _)| row.members.iter());
        members.any(|member| drives.contains(&member.number))
    }

    /// Delivers this node's dead letters of a target now, if its consumer
    /// [retries them](QueueConsumer::retries_dead_letters).
    pub fn retry_dead_letters(self, target: TargetId) {
        let backlog = &self.queue.backlog;
        backlog.state.lock().target(target).retry_dead_letters();
        backlog.wake.notify_one();
    }

    /// Removes the delivered entries from the drives now. Call it before the drives close, or the
    /// next leaseholder delivers them again.
    pub fn flush(self) -> BoxFuture<'a, ()> {
        Box::pin(self.queue.flush())
    }

    /// Returns this node's statistics of the targets that it has a consumer or entries for.
    pub fn stats(self) -> Vec<TargetStats> {
        self.queue.stats()
    }

    /// Returns how far this node has delivered the entries of `targets`.
    pub fn progress(self, targets: &[TargetId]) -> QueueProgress {
        self.queue.progress(targets)
    }

    /// Returns the epoch of this node's lease on a key, if it has one according to its local state.
    pub fn lease_epoch(self, bucket: BucketId, key: &ObjectKey) -> Option<Epoch> {
        let slot = placement::locate(self.queue.deployment, bucket, key).slot;
        let namespaces = self.queue.namespaces.snapshot();
        Some(namespaces.owner.leaseholder.lease(slot).ok()?.epoch)
    }

    /// Like [`Self::lease_epoch`], but confirms with the drives that no other node has begun to
    /// deliver the key's entries.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if the lease has moved, or too few drives respond.
    pub fn confirm_lease(
        self,
        bucket: BucketId,
        key: &'a ObjectKey,
    ) -> BoxFuture<'a, Result<Epoch, Error>> {
        Box::pin(async move {
            let slot = placement::locate(self.queue.deployment, bucket, key).slot;
            let namespace = Arc::clone(&self.queue.namespaces.snapshot().owner);
            loop {
                let lease = namespace.leaseholder.lease(slot)?;
                match confirm_fence(&namespace.set(slot), lease.fence).await {
                    // This releases the lease, unless it was renewed or only its fence has risen.
                    Err(error) if error == FENCED => _ = namespace.handle_fenced(lease).await,
                    result => return result.map(|()| lease.epoch),
                }
            }
        })
    }

    /// Removes all entries of a target on all nodes, and returns their number. They count
    /// as dropped.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if entries may remain in some slots. The others are purged.
    pub fn purge(self, target: TargetId) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(async move {
            if !self
                .queue
                .namespaces
                .all()
                .iter()
                .any(|namespace| namespace.uses_queue())
            {
                return Ok(0);
            }
            let mut deadline = Instant::now() + PURGE_TIMEOUT;
            let mut total = 0;
            let mut purged_slots = SlotMask::default();
            loop {
                let purged_before = purged_slots;
                let remote = self.broadcast(ForwardedRequest::PurgeQueue(target));
                let ((entries, slots), remote) =
                    join(self.queue.purge(target, false), remote).await;
                total += entries;
                purged_slots = purged_slots.or(slots);
                for response in remote {
                    if let ForwardedResponse::PurgedQueue { entries, slots } = response {
                        total += entries;
                        purged_slots = purged_slots.or(slots);
                    }
                }
                if purged_slots.is_all() {
                    return Ok(total);
                }
                if purged_slots != purged_before {
                    deadline = Instant::now() + PURGE_TIMEOUT;
                } else if Instant::now() > deadline {
                    return Err(Error::Unavailable(Cause::QueueNotLoaded));
                }
                sleep(PURGE_RETRY_DELAY).await;
            }
        })
    }

    /// Applies an action to the selected entries on all nodes.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if the leaseholder or the drives of some slots do not respond. The
    /// action has taken effect in the others, and can be repeated.
    pub fn manage(
        self,
        action: QueueAction,
        selection: QueueSelection,
    ) -> BoxFuture<'a, Result<QueueReport, Error>> {
        Box::pin(async move {
            let mut total = QueueReport::default();
            if !self
                .queue
                .namespaces
                .all()
                .iter()
                .any(|namespace| namespace.uses_queue())
            {
                return Ok(total);
            }
            if action == QueueAction::Purge
                && selection.bucket.is_none()
                && !selection.only_dead_letters
            {
                // This needs no entry to be read.
                total.changed = self.purge(selection.target).await?;
                return Ok(total);
            }
            let mut deadline = Instant::now() + PURGE_TIMEOUT;
            let mut finished = SlotMask::default();
            while !finished.is_all() && !total.is_truncated() {
                let finished_before = finished;
                let open = SlotMask::all().without(finished);
                let remote = self.broadcast(ForwardedRequest::ManageQueue(
                    action,
                    selection.clone(),
                    open,
                ));
                let ((report, slots), mut responses) =
                    join(self.queue.manage(action, &selection, open), remote).await;
                responses.push(ForwardedResponse::QueueReport(report, slots));
                for response in responses {
                    if let ForwardedResponse::QueueReport(report, slots) = response {
                        total.changed += report.changed;
                        total.listed.extend(report.listed);
                        finished = finished.or(slots);
                    }
                }
                if finished != finished_before {
                    deadline = Instant::now() + PURGE_TIMEOUT;
                } else if Instant::now() > deadline {
                    return Err(Error::Unavailable(Cause::QueueNotLoaded));
                } else {
                    sleep(PURGE_RETRY_DELAY).await;
                }
            }
            Ok(total)
        })
    }

    /// Sends a request to all other live nodes, and returns the successful responses.
    async fn broadcast(self, request: ForwardedRequest) -> Vec<ForwardedResponse> {
        let responses = self
            .queue
            .services
            .transport
            .broadcast(request.to_proto())
            .await;
        let responses = responses.into_iter().flatten();
        responses
            .filter_map(|response| decode_response(response).ok())
            .collect()
    }
}
