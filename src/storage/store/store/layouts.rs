//! Applies the layout and the parity settings to a store.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use layout::{Admission, Layout};
use placement::{ConfiguredParity, StorageClasses};
use types::{DriveNumber, NamespaceId};

use crate::commit::{BackgroundCommitter, run_watermark_loop};
use crate::namespaces::NamespaceMap;
use crate::set::namespace::{Namespace, SharedResources};
use crate::store::Store;

pub(super) struct AppliedLayout {
    /// The namespace of [`Layout::rows`].
    pub(super) current: Arc<Namespace>,
    pub(super) parity: ConfiguredParity,
}

/// Creates a namespace with its background tasks, which end when it is dropped.
pub(super) fn start_namespace(
    layout: &Layout,
    parity: ConfiguredParity,
    shared: &SharedResources,
) -> Arc<Namespace> {
    // The channel needs no bound: it only carries pending commits, and no commit starts while too
    // few drives are healthy (commit rule 4, one commit at a time).
    let (background_commits, incoming) = tokio::sync::mpsc::unbounded_channel();
    let namespace = Arc::new(Namespace::new(layout, parity, shared, background_commits));
    tokio::spawn(BackgroundCommitter::new(incoming));
    tokio::spawn(run_watermark_loop(Arc::downgrade(&namespace)));
    namespace
}

impl Store {
    /// Applies a layout, with the admissions of its drives.
    ///
    /// `apply_grants` must apply the leases of the same cluster state. It runs after requests have
    /// switched to the new rows, because a new lease must not reach the old ones. It runs before
    /// fences rise, because that would revive a lease that has ended.
    pub fn apply_layout(
        &self,
        layout: &Layout,
        admissions: &[Admission],
        apply_grants: impl FnOnce(),
    ) {
        let mut applied = self.applied.lock();
        let gate = &self.shared.drives.gate;
        gate.prepare(layout.revision);
        for (number, admission) in DriveNumber::all().zip(admissions) {
            self.shared.drives.get(number).set_admission(*admission);
        }
        let before = self.namespaces.snapshot();
        let open = |layout: &Layout| {
            before.get(layout.namespace).cloned().unwrap_or_else(|| {
                let namespace = start_namespace(layout, applied.parity, &self.shared);
                namespace
                    .presumption_delay
                    .set(before.owner.presumption_delay.get());
                namespace
            })
        };
        let previous_layout = layout.previous_layout();
        let (current, previous) = (open(layout), previous_layout.as_ref().map(open));
        let both = || {
            previous
                .iter()
                .zip(&previous_layout)
                .chain([(&current, layout)])
        };
        if let Some((namespace, stored)) = previous.as_ref().zip(layout.previous.as_ref()) {
            namespace.given_up.write().clone_from(&stored.given_up);
            for drive in stored
                .given_up
                .iter()
                .filter(|drive| layout.is_removed(**drive))
            {
                namespace.member(*drive).mark_destroyed();
            }
        }
        let (owner, other) = match &previous {
            Some(previous) if previous.id == layout.owning_namespace() => {
                (previous, Some(&current))
            }
            _ => (&current, previous.as_ref()),
        };
        // Before the rows, so that a read with their membership index knows of both namespaces.
        self.namespaces.replace(NamespaceMap {
            relocating: other
                .map(|other| layout.slots_in(other.id))
                .unwrap_or_default(),
            owner: Arc::clone(owner),
            other: other.cloned(),
        });
        both().for_each(|(namespace, layout)| namespace.route_by(layout));
        apply_grants();
        for (namespace, layout) in both() {
            for (slot, row) in layout.slots() {
                let fence = row.effective_fence(admissions);
                namespace.leaseholder.admit(slot, fence);
            }
        }
        gate.enforce(layout);
        applied.current = current;
    }

    /// Sets the parity of new objects.
    pub fn set_parity(&self, parity: ConfiguredParity) {
        let mut applied = self.applied.lock();
        applied.parity = parity;
        self.namespaces
            .snapshot()
            .iter()
            .for_each(|namespace| namespace.set_parity(parity));
    }

    /// Returns the parity settings.
    pub fn parity(&self) -> ConfiguredParity {
        self.applied.lock().parity
    }

    /// Returns the erasure codes of new objects in the current rows.
    pub fn classes(&self) -> StorageClasses {
        *self.applied.lock().current.classes.read()
    }

    /// Runs a task for each namespace, and cancels it when that is retired. Never returns.
    pub fn run_for_each_namespace<'a>(
        &'a self,
        run: impl Fn(NamespaceId) -> BoxFuture<'a, ()> + Send + Sync + 'a,
    ) -> BoxFuture<'a, ()> {
        Box::pin(
            self.namespaces
                .run_for_each(move |namespace| run(namespace.id)),
        )
    }
}
