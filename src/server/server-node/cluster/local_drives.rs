//! Puts added drives to use, and moves what a node needs to start off the drives that leave.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, State};
use drive::{Drive, Status};
use layout::DriveRole;
use rpc::RpcServer;
use store::Store;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};
use types::DriveId;

use crate::cluster::registry::{Registry, write_registry};
use crate::cluster::registry_sync::commit_registry;
use crate::cluster::startup::export_drive;
use crate::drives::discovery::{SecretLocation, Topology, update_shares};
use crate::drives::drive_handle::{DriveHandle, REMOVED_REASON, close_in_background};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_secs(20);

/// Writes a registry to the open local drives. Returns whether most of them have it.
pub(crate) async fn persist_registry(topology: &Arc<Topology>, registry: &Registry) -> bool {
    let (topology, text) = (Arc::clone(topology), registry.to_json());
    let written = spawn_blocking(move || {
        topology.on_open_drives(|_| {
            let text = text.clone();
            move |path: &Path| write_registry(path, &text)
        })
    });
    let written = Vec::from_iter(written.await.unwrap_or_default().into_iter().flatten());
    2 * written.iter().filter(|written| **written).count() > written.len()
}

/// Returns whether a drive is drained or lost, and no slot needs it.
fn is_vacated(state: &State, pool: u16, drive: u16) -> bool {
    state.layouts.get(&pool).is_some_and(|layout| {
        let is_lost = layout.drive(drive).is_some_and(|entry| entry.is_lost);
        layout.is_drained(drive) || is_lost && !layout.rows.iter().any(|row| row.depends_on(drive))
    })
}

/// Returns the drives that should store a node's cluster state: those in use, or else its spares.
/// A node that leaves as a whole keeps all of them.
fn choose_members(state: &State, usable: Vec<(u16, u16)>) -> Vec<(u16, u16)> {
    let mut staying = usable.clone();
    staying.retain(|(pool, drive)| {
        !state.pools.is_decommissioned(*pool) && !is_vacated(state, *pool, *drive)
    });
    let mut in_use = staying.clone();
    in_use.retain(|(pool, drive)| {
        let entry = state
            .layouts
            .get(pool)
            .and_then(|layout| layout.drive(*drive));
        entry.is_none_or(|entry| entry.role != DriveRole::Spare)
    });
    // A pending pool may be omitted at the next start.
    let has_active_pool = |drives: &Vec<(u16, u16)>| {
        drives
            .iter()
            .any(|(pool, _)| state.layouts.contains_key(pool))
    };
    [in_use, staying]
        .into_iter()
        .find(has_active_pool)
        .unwrap_or(usable)
}

/// What the local drives should hold.
#[derive(PartialEq)]
struct Target {
    registry: (u64, u64),
    open: Vec<DriveId>,
    /// The pool and number of the drives for the cluster state and the shares of the secret.
    members: Vec<(u16, u16)>,
}

/// Keeps the store, the RPC server and the local drives in line with the topology.
pub(crate) struct DriveSync {
    topology: Arc<Topology>,
    cluster_state: Arc<ClusterState>,
    store: Arc<Store>,
    /// `None` in a single-node deployment.
    host: Option<Arc<RpcServer>>,
    attached: BTreeSet<(u16, u16)>,
    /// False on a single node for as long as its arguments must list all drives.
    persists_registry: bool,
    /// The last target, and when to retry it if it was not reached.
    last: Option<(Target, Option<Instant>)>,
}

impl DriveSync {
    /// Exports the local drives. [`Self::run`] applies later changes.
    pub(crate) fn new(
        topology: &Arc<Topology>,
        cluster_state: &Arc<ClusterState>,
        store: &Arc<Store>,
        host: Option<Arc<RpcServer>>,
    ) -> Self {
        let mut this = Self {
            topology: Arc::clone(topology),
            cluster_state: Arc::clone(cluster_state),
            store: Arc::clone(store),
            persists_registry: host.is_some() || topology.registry().revision > 0,
            host,
            attached: BTreeSet::new(),
            last: None,
        };
        this.attach_new_drives();
        this
    }

    /// Returns when the cluster state closes.
    pub(crate) async fn run(mut self) {
        let mut changes = self.cluster_state.watch_applied();
        let mut seen = String::new();
        let mut committed = (0, 0);
        loop {
            let state = self.cluster_state.view();
            if state.registry != seen {
                seen.clone_from(&state.registry);
                let registry = Registry::parse(&seen).unwrap_or_default();
                committed = registry.version();
                if self.host.is_none() {
                    self.topology.apply_registry(registry);
                }
            }
            self.attach_new_drives();
            self.update_local_drives(&state).await;
            if committed < self.topology.registry().version() {
                commit_registry(&self.cluster_state, &self.topology, None).await;
            }
            if let Ok(Err(_)) = timeout(POLL_INTERVAL, changes.changed()).await {
                return;
            }
        }
    }

    fn attach_new_drives(&mut self) {
        for ((pool, drive), handle) in self.topology.numbered_drives() {
            if handle.is_removed() || !self.attached.insert((pool, drive)) {
                continue;
            }
            self.store
                .attach_drive(pool, drive, Arc::clone(handle) as _);
            if let Some(host) = &self.host
                && handle.node() == self.topology.node_id
                && let Some(exported) = self.store.export_drive(pool, drive)
            {
                export_drive(host, exported);
            }
        }
    }

    /// Returns this node's drives, including those that were removed since it started.
    fn local_drives(&self) -> impl Iterator<Item = ((u16, u16), &Arc<DriveHandle>)> {
        self.topology
            .numbered_drives()
            .filter(|(_, handle)| handle.node() == self.topology.node_id)
    }

    /// Returns the members of the mirror, and the drives that are ready to become one.
    fn usable_drives(&self) -> Vec<(u16, u16)> {
        let usable = self.local_drives().filter(|(_, handle)| {
            !handle.is_removed() && (handle.stores_state() || handle.status() == Status::Online)
        });
        usable.map(|(drive, _)| drive).collect()
    }

    async fn update_local_drives(&mut self, state: &State) {
        let registry = self.topology.registry();
        let open = self.topology.open_drives().into_iter();
        let target = Target {
            registry: registry.version(),
            open: open.map(|drive| drive.identity().drive).collect(),
            members: choose_members(state, self.usable_drives()),
        };
        if self.last.as_ref().is_some_and(|(last, retry_at)| {
            *last == target && retry_at.is_none_or(|at| Instant::now() < at)
        }) {
            return;
        }
        let has_vacated = self
            .local_drives()
            .any(|((pool, drive), _)| is_vacated(state, pool, drive));
        self.persists_registry |= registry.edits > 0 || has_vacated;
        self.topology
            .released_drives
            .lock()
            .retain(|drive| !target.members.contains(drive));
        // This comes first, because the next start does not open the drives that the registry omits.
        let has_moved = self.move_cluster_state(&target.members).await;
        let is_persisted = !self.persists_registry
            || registry.revision == 0
            || persist_registry(&self.topology, registry).await;
        let released = Vec::from_iter(
            self.local_drives()
                .filter(|(_, handle)| !handle.stores_state()),
        );
        let is_done = has_moved
            && is_persisted
            && (!matches!(self.topology.secret_location, SecretLocation::Shares)
                || update_shares(&self.topology, &self.cluster_state).await);
        if is_done {
            *self.topology.released_drives.lock() =
                released.iter().map(|(drive, _)| *drive).collect();
        }
        for (_, handle) in released.iter().filter(|(_, handle)| handle.is_removed()) {
            if let Some(drive) = handle.detach(REMOVED_REASON) {
                tracing::info!(path = %handle.path().display(), "closing removed drive");
                close_in_background(drive);
            }
        }
        self.last = Some((target, (!is_done).then(|| Instant::now() + RETRY_INTERVAL)));
    }

    async fn move_cluster_state(&self, members: &[(u16, u16)]) -> bool {
        let is_unchanged = self
            .local_drives()
            .all(|(drive, handle)| handle.stores_state() == members.contains(&drive));
        if self.cluster_state.is_detached() {
            return is_unchanged;
        }
        let drives = self
            .local_drives()
            .filter(|(drive, _)| members.contains(drive));
        let drives = Vec::from_iter(drives.map(|(_, handle)| Arc::clone(handle) as Arc<dyn Drive>));
        let pools = self.local_drives().map(|((pool, _), _)| pool).collect();
        if let Err(error) = self.cluster_state.set_mirror_drives(drives, pools).await {
            if !is_unchanged {
                tracing::warn!(%error, "failed to move the cluster state between this node's drives; will retry");
            }
            return false;
        }
        for (drive, handle) in self.local_drives() {
            handle.set_stores_state(members.contains(&drive));
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use layout::{DriveEntry, Layout};

    use super::*;

    #[test]
    fn cluster_state_prefers_used_drives_to_spares_and_those_to_vacated_ones() {
        let mut layout = Layout::new(2, [1, 1]);
        layout.drives[1].role = DriveRole::Draining;
        let empty = [
            (DriveRole::Spare, false),
            (DriveRole::Draining, false),
            (DriveRole::Active, true),
        ];
        layout
            .drives
            .extend(empty.map(|(role, is_lost)| DriveEntry {
                role,
                is_lost,
                ..DriveEntry::default()
            }));
        let mut state = State::default();
        state.layouts.insert(0, layout.into());
        let drives =
            |numbers: std::ops::Range<u16>| Vec::from_iter(numbers.map(|drive| (0, drive)));
        for (usable, members) in [(0..5, 0..2), (2..5, 2..3), (3..5, 3..5)] {
            assert_eq!(choose_members(&state, drives(usable)), drives(members));
        }
    }
}
