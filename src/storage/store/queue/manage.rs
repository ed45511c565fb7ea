//! Lists, retries and purges the entries that an operator selects.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use drive::{QueueEntryId, QueueEntryKind};
use tokio::time::Instant;
use types::{Slot, SlotMask};

use crate::protocol::queue::{
    ListedQueueEntry, QueueAction, QueueReport, QueueSelection, TargetId,
};
use crate::queue::DurableQueue;
use crate::queue::backlog::{BacklogState, decode_body};
use crate::queue::refill::SpillScan;

/// After this time, a request starts no further slot. The caller sends another for the rest.
const REQUEST_BUDGET: Duration = Duration::from_secs(1);
/// How many slots a purge scans together.
const PURGED_SLOTS_PER_SCAN: usize = 8;

impl DurableQueue {
    /// Removes the entries of a target, for about [`REQUEST_BUDGET`]. Returns their number, and the
    /// slots in which none can remain. The overflow markers stay, unless the target has been removed.
    pub(crate) async fn purge(&self, target: TargetId, is_removed: bool) -> (u64, SlotMask) {
        let lock = self.rewrite_lock.lock().await;
        let deadline = Instant::now() + REQUEST_BUDGET;
        let mut purged = 0;
        let (loaded, spilled) = {
            let mut state = self.backlog.state.lock();
            let loaded: SlotMask = self.loaded_slots(&state).collect();
            for id in state.target(target).ids(is_removed) {
                if id.kind == QueueEntryKind::OverflowMarker {
                    self.remove_entry(&mut state, id);
                } else {
                    purged += u64::from(self.purge_entry(&mut state, id));
                }
            }
            (loaded, state.target(target).spilled_slots())
        };
        let mut unfinished = BTreeSet::from_iter(spilled.iter().copied());
        for slots in spilled.chunks(PURGED_SLOTS_PER_SCAN) {
            let mut scan = SpillScan::new(self, target, slots.iter().copied());
            while let Some(page) = Box::pin(scan.next_page()).await {
                {
                    let mut state = self.backlog.state.lock();
                    for id in page.into_keys() {
                        purged += u64::from(self.purge_entry(&mut state, id));
                    }
                }
                self.flush().await;
            }
            unfinished.retain(|slot| !scan.covers(*slot));
            if Instant::now() > deadline {
                break;
            }
        }
        drop(lock);
        if purged > 0 {
            let target = self.backlog.describe(target);
            let entries = purged;
            tracing::warn!(target, entries, "purged undelivered queue entries");
        }
        self.flush().await;
        (purged, loaded.without(unfinished.into_iter().collect()))
    }

    /// Removes and counts an entry that is in memory, or that a [`SpillScan`] has returned. Returns
    /// whether it was still pending.
    fn purge_entry(&self, state: &mut BacklogState, id: QueueEntryId) -> bool {
        let is_spilled = state.may_be_spilled(&id);
        if !is_spilled && !state.is_pending(&id) {
            return false;
        }
        self.remove_entry(state, id);
        let backlog = state.target(TargetId(id.target));
        backlog.stats.dropped += 1;
        if is_spilled {
            backlog.remove_spilled(&id);
        }
        true
    }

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
        let includes_pending = !selection.only_dead_letters && action != QueueAction::Retry;
        // The entries in memory, and whether there may be others.
        let selected_now = || {
            let mut state = self.backlog.state.lock();
            let backlog = state.target(selection.target);
            let ids = backlog.ids_in(slot);
            let ids = Vec::from_iter(ids.filter(|id| includes_pending || id.is_dead_letter()));
            (ids, includes_pending && backlog.has_spill(slot))
        };
        if selected_now() == (Vec::new(), false) {
            return Some(());
        }
        let _lock = self.rewrite_lock.lock().await;
        let (ids, has_spill) = selected_now();
        self.manage_entries(action, selection, ids, report).await?;
        if !has_spill {
            return Some(());
        }
        let mut scan = SpillScan::new(self, selection.target, [slot]);
        while !report.is_truncated()
            && let Some(page) = Box::pin(scan.next_page()).await
        {
            let ids = page.into_keys().collect();
            self.manage_entries(action, selection, ids, report).await?;
            self.flush().await;
        }
        scan.covers(slot).then_some(())
    }

    /// Applies an action to those of `ids` that are selected. Returns `None` if it may have missed
    /// one.
    async fn manage_entries(
        &self,
        action: QueueAction,
        selection: &QueueSelection,
        ids: Vec<QueueEntryId>,
        report: &mut QueueReport,
    ) -> Option<()> {
        for ids in self.group_for_rewrite(ids) {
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
                        report.changed += u64::from(self.purge_entry(&mut state, id));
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
