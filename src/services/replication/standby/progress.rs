//! Determines the time up to which a standby is complete. This module is pure.

use std::collections::{BTreeMap, BTreeSet};

use admin_types::standby::SiteProgress;
use cluster_state::State;
use serde::{Deserialize, Serialize};
use types::{Epoch, Slot};

/// What one node has yet to send to the standby.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StandbyQueue {
    /// The slots whose entries the node has loaded, with the epochs of their leases.
    pub(crate) leases: Vec<(Slot, Epoch)>,
    pub(crate) pending: u64,
    /// The time of its oldest undelivered change, in Unix milliseconds.
    pub(crate) oldest_ms: Option<u64>,
    /// The IDs of the targets that have dead letters, and their number.
    pub(crate) dead_letters: Vec<(u64, u64)>,
    /// The cause of a recent failure.
    pub(crate) error: String,
}

/// Returns whether each slot was reported under its current lease.
pub(crate) fn covers_all_slots(queues: &[StandbyQueue], state: &State) -> bool {
    let loaded: BTreeSet<_> = queues.iter().flat_map(|queue| &queue.leases).collect();
    let mut leases = Slot::all().zip(state.leases.iter().map(|lease| lease.grant_epoch));
    !state.leases.is_empty() && leases.all(|lease| loaded.contains(&lease))
}

/// Combines the nodes' queues with the scans of the buckets.
///
/// The settings were read after `started_ms`, then the queues, and `state` last. A change that was
/// acknowledged before that time and is not delivered is therefore in a queue or a dead letter, or
/// has left a scan or a missed change in `state`. `is_excluded` selects the buckets that are not
/// copied.
pub(crate) fn assess(
    started_ms: u64,
    queues: &[StandbyQueue],
    state: &State,
    is_excluded: impl Fn(&str) -> bool,
) -> SiteProgress {
    let mut progress = SiteProgress::default();
    let mut complete_ms = started_ms;
    for queue in queues.iter().filter(|queue| queue.oldest_ms.is_some()) {
        complete_ms = complete_ms.min(queue.oldest_ms.unwrap_or(0));
        progress.queued += queue.pending;
        if progress.error.is_empty() {
            progress.error.clone_from(&queue.error);
        }
    }
    let mut dead_letters: BTreeMap<u64, u64> = BTreeMap::new();
    for (target, count) in queues.iter().flat_map(|queue| &queue.dead_letters) {
        *dead_letters.entry(*target).or_default() += count;
    }
    if !covers_all_slots(queues, state) {
        complete_ms = 0;
        progress.error = "some nodes have not reported their queues".to_owned();
    }
    for (name, bucket) in state.buckets.iter().filter(|(name, _)| !is_excluded(name)) {
        let target = bucket.standby_target();
        if target.is_none_or(|target| target.is_catching_up()) {
            complete_ms = complete_ms.min(bucket.created_ms);
            progress.scanning_buckets += 1;
            progress.scanned += target
                .and_then(|target| target.running_scan())
                .map_or(0, |scan| scan.scanned);
        }
        if let Some(count) = target.and_then(|target| dead_letters.get(&target.id)) {
            progress.exceptions.push(format!(
                "bucket {name}: {count} changes failed; `replicate backlog` lists them"
            ));
        }
        let missed = target.map(|target| target.missed).unwrap_or_default();
        if missed.versions > 0 {
            progress.exceptions.push(format!(
                "bucket {name}: at least {} versions failed; `replicate backlog --full` lists them",
                missed.versions
            ));
        }
        if missed.deletions {
            progress.exceptions.push(format!(
                "bucket {name}: the standby may have versions that the primary lacks; `replicate \
                 verify` lists them"
            ));
        }
    }
    let since_ms = state.sites.standby.as_ref().map(|site| site.since_ms);
    progress.complete_ms = since_ms
        .filter(|since_ms| *since_ms <= complete_ms)
        .map(|_| complete_ms);
    progress
}
