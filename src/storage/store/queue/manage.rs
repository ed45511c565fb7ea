//! Lists, retries and purges the entries that an operator selects.

use std::time::Duration;

use bytes::Bytes;
use drive::QueueEntryId;
use tokio::time::Instant;
use types::{Slot, SlotMask};

use crate::protocol::queue::{
    ListedQueueEntry, QueueAction, QueueReport, QueueSelection, TargetId,
};
use crate::queue::DurableQueue;
use crate::set::backlog::decode_body;

/// After this time, a request starts no further slot. The caller sends another for the rest.
const REQUEST_BUDGET: Duration = Duration::from_secs(1);

impl DurableQueue {
    /// Applies an action in those of `slots` that this process has loaded. Also returns the slots
    /// in which it is finished.
    pub(crate) async fn manage(
        &self,
        action: QueueAction,
        selection: &QueueSelection,
        slots: SlotMask,
    ) -> (QueueReport, SlotMask) {
        let deadline = Instant::now() + REQUEST_BUDGET;
        let leases = self.progress(&[]).leases;
        let mut report = QueueReport::default();
        let mut finished = Vec::new();
        for (slot, epoch) in leases.into_iter().filter(|(slot, _)| slots.contains(*slot)) {
            let listed = report.listed.len();
            let result = self.manage_slot(action, selection, slot, &mut report).await;
            let is_held = self
                .namespaces
                .all()
                .iter()
                .any(|namespace| namespace.leaseholder.holds(slot));
            if result.is_some() && is_held && self.backlog.state.lock().is_current(slot, epoch) {
                finished.push(slot);
            } else {
                report.listed.truncate(listed);
            }
            if report.is_truncated() || Instant::now() > deadline {
                break;
            }
        }
        if report.changed > 0 {
            if action == QueueAction::Purge {
                let target = self.backlog.describe(selection.target);
                let bucket = selection.bucket.as_deref();
                tracing::warn!(
                    target,
                    bucket,
                    entries = report.changed,
                    "purged undelivered queue entries"
                );
            }
            self.flush().await;
        }
        (report, finished.into_iter().collect())
    }

    /// Applies an action in one slot. Returns `None` if it may have missed an entry.
    async fn manage_slot(
        &self,
        action: QueueAction,
        selection: &QueueSelection,
        slot: Slot,
        report: &mut QueueReport,
    ) -> Option<()> {
        let ids_now = || {
            let includes_pending = !selection.only_dead_letters && action != QueueAction::Retry;
            let mut state = self.backlog.state.lock();
            let ids = state.target(selection.target).ids_in(slot);
            Vec::from_iter(ids.filter(|id| includes_pending || id.is_dead_letter()))
        };
        if ids_now().is_empty() {
            return Some(());
        }
        let _lock = self.rewrite_lock.lock().await;
        for ids in self.group_for_rewrite(ids_now()) {
            let (ids, entries) = self.read_selected(ids, selection).await?;
            match action {
                _ if ids.is_empty() => {}
                QueueAction::List => report.listed.extend(entries),
                QueueAction::Retry => {
                    report.changed += self.toggle_dead_letters(&ids).await?.len() as u64
                }
                QueueAction::Purge => {
                    let mut state = self.backlog.state.lock();
                    for id in ids {
                        if state.is_pending(&id) {
                            self.remove_entry(&mut state, id);
                            state.target(selection.target).stats.dropped += 1;
                            report.changed += 1;
                        }
                    }
                }
            }
            if report.is_truncated() {
                break;
            }
        }
        Some(())
    }

    /// Returns the entries of the selected bucket, or `None` if an entry cannot be read.
    async fn read_selected(
        &self,
        ids: Vec<QueueEntryId>,
        selection: &QueueSelection,
    ) -> Option<(Vec<QueueEntryId>, Vec<ListedQueueEntry>)> {
        let (bodies, lost) = self.fetch_bodies(ids.clone()).await;
        let mut selected = Vec::new();
        for id in ids {
            if !lost.contains(&id) {
                let entry = self.to_listed_entry(&id, bodies.get(&id)?);
                if selection
                    .bucket
                    .as_ref()
                    .is_none_or(|bucket| *bucket == entry.bucket)
                {
                    selected.push((id, entry));
                }
            } else if id.is_dead_letter() {
                // An earlier leaseholder removed it after it was loaded here.
                self.remove_entry(&mut self.backlog.state.lock(), id);
            }
        }
        Some(selected.into_iter().unzip())
    }

    /// Describes an entry. The texts of a malformed one are empty.
    fn to_listed_entry(&self, id: &QueueEntryId, body: &Bytes) -> ListedQueueEntry {
        let described = decode_body(body).and_then(|(record_key, payload)| {
            let mut rules = self.backlog.rules.iter();
            let summary = rules.find_map(|rules| rules.summarize(TargetId(id.target), &payload))?;
            Some((
                String::from_utf8_lossy(record_key.key()).into_owned(),
                summary,
            ))
        });
        let (key, summary) = described.unwrap_or_default();
        ListedQueueEntry {
            queued_at: id.queued_at,
            bucket: summary.bucket,
            key,
            event: summary.event,
            is_dead_letter: id.is_dead_letter(),
        }
    }
}
