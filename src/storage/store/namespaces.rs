//! Maps slots to namespaces. There are two during a change of width (decision 0106).

use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all, select};
use tokio::sync::watch;
use types::{NamespaceId, Slot, SlotMask};

use crate::error::Error;
use crate::set::ErasureSet;
use crate::set::leaseholder::NOT_LEASEHOLDER;
use crate::set::namespace::Namespace;

/// The namespaces of one layout, and the slots in each.
pub(crate) struct NamespaceMap {
    /// The namespace that receives new keys.
    pub(crate) owner: Arc<Namespace>,
    /// The source of a relocation or, until that starts, its target.
    pub(crate) other: Option<Arc<Namespace>>,
    /// The slots that may have keys in `other`.
    pub(crate) relocating: SlotMask,
}

impl NamespaceMap {
    /// Returns the namespaces in lookup order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Namespace>> {
        self.other.iter().chain([&self.owner])
    }

    pub(crate) fn get(&self, id: NamespaceId) -> Option<&Arc<Namespace>> {
        self.iter().find(|namespace| namespace.id == id)
    }

    /// Returns the namespace from which a slot's keys are relocating.
    pub(crate) fn source(&self, slot: Slot) -> Option<&Arc<Namespace>> {
        self.other
            .as_ref()
            .filter(|_| self.relocating.contains(slot))
    }

    /// Returns the slots that may have keys in a namespace.
    pub(crate) fn slots_in(&self, id: NamespaceId) -> SlotMask {
        match self.get(id) {
            Some(_) if id == self.owner.id => SlotMask::all(),
            Some(_) => self.relocating,
            None => SlotMask::default(),
        }
    }

    /// Returns the sets that may contain a slot's keys, in lookup order. The second is the target of
    /// a relocation.
    pub(crate) fn sets(&self, slot: Slot) -> (Arc<ErasureSet>, Option<Arc<ErasureSet>>) {
        match self.source(slot) {
            Some(source) => (source.set(slot), Some(self.owner.set(slot))),
            None => (self.owner.set(slot), None),
        }
    }

    fn summary(&self) -> (NamespaceId, Option<NamespaceId>, SlotMask) {
        (
            self.owner.id,
            self.other.as_ref().map(|other| other.id),
            self.relocating,
        )
    }
}

/// The current [`NamespaceMap`].
pub(crate) struct Namespaces(watch::Sender<Arc<NamespaceMap>>);

impl Namespaces {
    pub(crate) fn new(owner: Arc<Namespace>) -> Self {
        Self(watch::Sender::new(Arc::new(NamespaceMap {
            owner,
            other: None,
            relocating: SlotMask::default(),
        })))
    }

    /// Replaces the map, unless it is the same.
    pub(crate) fn replace(&self, map: NamespaceMap) {
        let before = self.snapshot();
        if before.summary() == map.summary() {
            return;
        }
        let map = Arc::new(map);
        self.0.send_replace(Arc::clone(&map));
        for namespace in map.iter() {
            namespace.leaseholder.set_may_relocate(map.other.is_some());
            *namespace.relocating_slots.write() = map.relocating;
        }
        if let Some(other) = &map.other {
            *other.other.write() = Arc::downgrade(&map.owner);
            *map.owner.other.write() = Arc::downgrade(other);
        }
        for retired in before
            .iter()
            .filter(|namespace| map.get(namespace.id).is_none())
        {
            for lease in retired.leaseholder.leases() {
                retired.leaseholder.release_lease(lease);
            }
        }
    }

    pub(crate) fn snapshot(&self) -> Arc<NamespaceMap> {
        Arc::clone(&self.0.borrow())
    }

    /// Returns whether nothing has changed since the snapshot `map`.
    pub(crate) fn is_current(&self, map: &Arc<NamespaceMap>) -> bool {
        Arc::ptr_eq(&self.0.borrow(), map)
    }

    /// Returns all namespaces, including one without slots.
    pub(crate) fn all(&self) -> Vec<Arc<Namespace>> {
        self.snapshot().iter().cloned().collect()
    }

    /// Waits for a map that satisfies `condition`.
    pub(crate) async fn wait_until(&self, condition: impl FnMut(&Arc<NamespaceMap>) -> bool) {
        // This cannot fail while the sender is borrowed.
        let _ = self.0.subscribe().wait_for(condition).await;
    }

    /// Runs a task for each namespace, and cancels it when that is retired. Never returns.
    pub(crate) async fn run_for_each<'a>(&self, run: impl Fn(Arc<Namespace>) -> BoxFuture<'a, ()>) {
        let run = &run;
        let follow = |id| async move {
            loop {
                self.wait_until(|map| map.get(id).is_some()).await;
                let Some(namespace) = self.snapshot().get(id).cloned() else {
                    continue;
                };
                let is_retired = |map: &Arc<NamespaceMap>| {
                    !map.iter().any(|other| Arc::ptr_eq(other, &namespace))
                };
                select(
                    Box::pin(self.wait_until(is_retired)),
                    run(Arc::clone(&namespace)),
                )
                .await;
                self.wait_until(is_retired).await;
            }
        };
        join_all(NamespaceId::all().map(follow)).await;
    }
}

/// Keeps newer leases on a slot from taking effect while a change runs. Between two leases, another
/// process could have relocated the key.
pub(crate) struct LeasePin {
    set: Arc<ErasureSet>,
    slot: Slot,
}

impl LeasePin {
    pub(crate) fn new(set: &Arc<ErasureSet>, slot: Slot) -> Result<Self, Error> {
        if set.leaseholder.pin(slot) {
            Ok(Self {
                set: Arc::clone(set),
                slot,
            })
        } else {
            Err(NOT_LEASEHOLDER)
        }
    }
}

impl Drop for LeasePin {
    fn drop(&mut self) {
        self.set.leaseholder.unpin(self.slot);
    }
}
