//! Keeps a copy of the layout on the node's drives, outside the Raft log.
//!
//! A restore or forced recovery can bring back rows whose data has since moved. The drives of a node
//! with a newer copy then reject requests until the cluster state has adopted it.

use std::path::PathBuf;
use std::time::Duration;

use cluster_state::Shared;
use drive::{CopyResult, LocalCopies};
use futures_util::future::BoxFuture;
use layout::{Layout, LayoutChange};
use store::{Mover, Store};
use tokio::time::Instant;
use types::Epoch;

use super::Agent;

/// How often a changed layout is stored while no step waits for it.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);

/// Makes the local drives reject requests while the cluster state has an older layout than they do.
/// Call it before the node serves clients or exports its drives.
pub fn load_layout(store: &Store) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        load_newest(&store.mover()).await;
    })
}

/// Returns the newest copy, if any, or `None` if no local drive responds.
async fn load_newest(mover: &Mover) -> Option<Option<Layout>> {
    let mut encoded = mover.load_layouts().await?;
    encoded.dedup();
    let decode = |bytes: &[u8]| -> CopyResult<Layout> { Ok(Some(serde_json::from_slice(bytes)?)) };
    let copies =
        LocalCopies::from_iter(encoded.iter().map(|bytes| (PathBuf::new(), decode(bytes))));
    for (_, error) in &copies.unusable {
        tracing::error!(%error, "failed to decode a drive's copy of the layout");
    }
    let newest = copies.newest(|copy| copy.revision);
    Some(
        newest
            .inspect(|newest| mover.require_revision(newest.revision))
            .cloned(),
    )
}

impl Agent {
    /// Stores and reports new revisions, and offers a newer one to a restored state. Never returns.
    pub(super) async fn maintain_copies(&self) {
        let mut newest = None;
        let mut next_save = Instant::now();
        loop {
            let state = self.cluster_state.view();
            let mut saved = self.saved_revision.lock().await;
            if saved.is_none()
                && let Some(loaded) = load_newest(&self.store.mover()).await
            {
                *saved = Some(loaded.as_ref().map_or(Epoch::ZERO, |copy| copy.revision));
                newest = newest
                    .into_iter()
                    .chain(loaded.map(Shared::from))
                    .max_by_key(|copy| copy.revision);
            }
            drop(saved);
            let layout = &state.layout;
            match &newest {
                _ if self.cluster_state.is_read_only() => {}
                Some(copy) if layout.revision < copy.revision => {
                    if !layout.is_confirmed(state.generation) {
                        tracing::warn!(
                            "the restored cluster state has an outdated layout; proposing this node's copy"
                        );
                        self.propose(LayoutChange::Adopt(Box::new(Layout::clone(copy))))
                            .await;
                    }
                }
                _ => {
                    newest = Some(layout.clone());
                    if layout.awaits_report(self.node, state.generation) {
                        self.report(layout.revision).await;
                    } else if Instant::now() >= next_save {
                        self.save(layout.revision).await;
                        next_save = Instant::now() + SAVE_INTERVAL;
                    }
                }
            }
            self.wait_for_change(&state).await;
        }
    }

    async fn report(&self, revision: Epoch) -> Option<()> {
        self.save(revision).await?;
        self.wait_until_enforced(revision).await?;
        self.propose(LayoutChange::Stored {
            node: self.node,
            revision,
        })
        .await
        .map(drop)
    }

    /// Ensures that a local drive has this revision or a later one.
    ///
    /// Fails if the cluster state is read-only, because its last entries may be uncommitted.
    pub(super) async fn save(&self, revision: Epoch) -> Option<()> {
        if self.cluster_state.is_read_only() {
            return None;
        }
        let mut saved = self.saved_revision.lock().await;
        let saved = saved.as_mut()?;
        if *saved < revision {
            let state = self.cluster_state.view();
            let layout = Some(&state.layout).filter(|layout| layout.revision >= revision)?;
            // Unchanged rows follow from the drive arguments.
            let is_saved = layout.plan_revision == Epoch::ZERO
                || self
                    .store
                    .mover()
                    .save_layout(serde_json::to_vec(layout).ok()?)
                    .await;
            *saved = is_saved.then_some(layout.revision)?;
        }
        Some(())
    }
}
