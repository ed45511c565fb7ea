//! Puts added drives to use, and moves what a node needs to start off the drives that leave.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_state::{ClusterState, State};
use drive::{Drive, Status};
use layout::{DriveRole, Layout};
use node_drives::drive_handle::{DriveHandle, REMOVED_REASON, close_in_background};
use node_drives::registry::Registry;
use node_drives::topology::{Topology, update_secret_copies};
use rpc::RpcServer;
use server_host::shutdown::ServiceControl;
use store::Store;
use support::next_tick;
use tokio::time::{Instant, sleep, timeout_at};
use types::{DriveId, DriveNumber};

use crate::registry_sync::{REMOVAL_DELAY, commit_registry, next_registry, persist_registry};
use crate::services::export_drive;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_secs(20);

/// Returns whether a drive is drained or lost, and no slot needs it.
fn is_vacated(layout: &Layout, drive: DriveNumber) -> bool {
    let is_lost = layout.drive(drive).is_some_and(|entry| entry.is_lost);
    layout.is_drained(drive) || is_lost && !layout.needs_drive(drive)
}

/// Returns the drives that should store a node's cluster state: those in use, or else its spares.
/// A node that leaves as a whole keeps all of them.
fn choose_members(layout: &Layout, usable: Vec<DriveNumber>) -> Vec<DriveNumber> {
    let mut staying = usable.clone();
    staying.retain(|drive| !is_vacated(layout, *drive));
    let mut in_use = staying.clone();
    in_use.retain(|drive| {
        layout
            .drive(*drive)
            .is_none_or(|entry| entry.role != DriveRole::Spare)
    });
    [in_use, staying]
        .into_iter()
        .find(|drives| !drives.is_empty())
        .unwrap_or(usable)
}

/// Returns whether a node that cannot store Raft records should start a new copy on `chosen`: all of
/// these are online, and the members that it has given up leave no majority.
fn needs_new_copy(
    members: &[DriveNumber],
    chosen: &[DriveNumber],
    is_online: impl Fn(DriveNumber) -> bool,
) -> bool {
    let gone = members
        .iter()
        .filter(|drive| !chosen.contains(drive) && !is_online(**drive));
    !chosen.is_empty()
        && chosen.iter().all(|drive| is_online(*drive))
        && 2 * gone.count() >= members.len()
}

/// What the local drives should hold.
#[derive(PartialEq)]
struct Target {
    registry: (u64, u64),
    open: Vec<DriveId>,
    /// The drives for the cluster state and the shares of the secret.
    members: Vec<DriveNumber>,
}

/// Keeps the store, the RPC server and the local drives in line with the topology.
pub(crate) struct DriveSync {
    topology: Arc<Topology>,
    cluster_state: Arc<ClusterState>,
    store: Arc<Store>,
    host: Arc<RpcServer>,
    attached: BTreeSet<DriveNumber>,
    /// The last target, and when to retry it if it was not reached.
    last: Option<(Target, Option<Instant>)>,
}

impl DriveSync {
    /// Exports the local drives. [`Self::run`] applies later changes.
    pub(crate) fn new(
        topology: &Arc<Topology>,
        cluster_state: &Arc<ClusterState>,
        store: &Arc<Store>,
        host: &Arc<RpcServer>,
    ) -> Self {
        let mut this = Self {
            topology: Arc::clone(topology),
            cluster_state: Arc::clone(cluster_state),
            store: Arc::clone(store),
            host: Arc::clone(host),
            attached: BTreeSet::new(),
            last: None,
        };
        this.attach_new_drives();
        this
    }

    /// Returns when the cluster state closes. Restarts the node when it gains its first peer, loses
    /// its last, or needs a new copy of the cluster state.
    pub(crate) async fn run(mut self, control: Arc<ServiceControl>) {
        let mut changes = self.cluster_state.watch_applied();
        let mut seen = String::new();
        let mut committed = Registry::default();
        loop {
            let state = self.cluster_state.view();
            if state.registry != seen {
                seen.clone_from(&state.registry);
                committed = Registry::parse(&seen).unwrap_or_default();
                // `PeerSync` does this on a node with peers.
                if self.topology.is_single_node() {
                    self.topology.apply_registry(committed.clone());
                }
            }
            self.attach_new_drives();
            self.update_local_drives(&state).await;
            if let Err(error) = self.cluster_state.refresh_mirror().await {
                tracing::debug!(%error, "failed to record which drives hold the cluster state");
            }
            let has_parity = self.topology.registry().code.parity > 0;
            self.topology
                .options
                .has_parity
                .store(has_parity, Ordering::Relaxed);
            if self.prepare_mode_change().await || self.prepare_new_copy(&state).await {
                return control.restart_unless_stopping();
            }
            if !self.cluster_state.is_read_only()
                && let Some(next) = next_registry(
                    &committed,
                    &state,
                    &self.topology,
                    self.cluster_state.is_leader(),
                )
            {
                commit_registry(&self.cluster_state, &state, &next).await;
            }
            if let Ok(Err(_)) = timeout_at(next_tick(POLL_INTERVAL), changes.changed()).await {
                return;
            }
        }
    }

    /// Returns whether a restart would turn a single node into a cluster node, or the reverse.
    async fn prepare_mode_change(&self) -> bool {
        // The handles change before the registry does, but the next start reads only the registry.
        let registry = self.topology.registry();
        let is_single = !registry.has_multiple_nodes();
        if is_single == self.topology.is_single_node()
            || self.cluster_state.voters().len() > 1
            || !persist_registry(&self.topology, registry).await
        {
            return false;
        }
        if is_single {
            tracing::warn!("all other nodes were removed; restarting as a single node");
            // They must first learn of their removal, and leave the Raft group.
            sleep(REMOVAL_DELAY).await;
        } else {
            tracing::warn!("other nodes were added; restarting as a cluster node");
        }
        true
    }

    /// Abandons a copy of the cluster state whose drives are lost. Returns whether the node must restart.
    async fn prepare_new_copy(&self, state: &State) -> bool {
        let cluster_state = &self.cluster_state;
        if !cluster_state.lacks_drives()
            || cluster_state.is_read_only()
            || self.topology.is_single_node()
        {
            return false;
        }
        let chosen = choose_members(&state.layout, self.usable_drives());
        let members = self
            .local_drives()
            .filter(|(_, handle)| handle.stores_state());
        let members = Vec::from_iter(members.map(|(drive, _)| drive));
        let is_online = |drive| {
            let handle = self.topology.drive(drive);
            handle.is_some_and(|handle| handle.status() == Status::Online)
        };
        // A forced recovery may need the remains of this copy while the peers have no quorum.
        if !needs_new_copy(&members, &chosen, is_online)
            || !self.topology.can_start_from(&chosen)
            || cluster_state.barrier().await.is_err()
        {
            return false;
        }
        tracing::warn!(
            "the drives with this node's copy of the cluster state are lost; restarting to fetch a new copy"
        );
        let abandoned =
            cluster_state.abandon_mirror(self.select_drives(&chosen), self.topology.drives());
        match abandoned.await {
            Ok(()) => {
                self.set_members(&chosen);
                self.update_shares().await;
            }
            Err(error) => {
                tracing::warn!(%error, "failed to prepare the drives for a new copy of the cluster state")
            }
        }
        true
    }

    fn select_drives(&self, numbers: &[DriveNumber]) -> Vec<Arc<dyn Drive>> {
        let drives = self
            .local_drives()
            .filter(|(drive, _)| numbers.contains(drive));
        drives.map(|(_, handle)| Arc::clone(handle) as _).collect()
    }

    fn set_members(&self, members: &[DriveNumber]) {
        for (drive, handle) in self.local_drives() {
            handle.set_stores_state(members.contains(&drive));
        }
    }

    async fn update_shares(&self) -> bool {
        let stored = update_secret_copies(&self.topology, &self.cluster_state).await;
        stored.is_written
    }

    fn attach_new_drives(&mut self) {
        for (drive, handle) in DriveNumber::all().zip(self.topology.all_handles()) {
            if handle.is_removed() || !self.attached.insert(drive) {
                continue;
            }
            self.store.attach_drive(drive, Arc::clone(handle) as _);
            if handle.node() == self.topology.node_id {
                export_drive(&self.host, self.store.export_drive(drive));
            }
        }
    }

    /// Returns this node's drives, including those that were removed since it started.
    fn local_drives(&self) -> impl Iterator<Item = (DriveNumber, &Arc<DriveHandle>)> {
        DriveNumber::all()
            .zip(self.topology.all_handles())
            .filter(|(_, handle)| handle.node() == self.topology.node_id)
    }

    /// Returns the members of the mirror, and the drives that are ready to become one.
    fn usable_drives(&self) -> Vec<DriveNumber> {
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
            members: choose_members(&state.layout, self.usable_drives()),
        };
        if self.last.as_ref().is_some_and(|(last, retry_at)| {
            *last == target && retry_at.is_none_or(|at| Instant::now() < at)
        }) {
            return;
        }
        self.topology
            .released_drives
            .lock()
            .retain(|drive| !target.members.contains(drive));
        // This comes first, because the next start does not open the drives that the registry omits.
        let has_moved = self.move_cluster_state(&target.members).await;
        let is_persisted =
            registry.revision == 0 || persist_registry(&self.topology, registry).await;
        let released = Vec::from_iter(
            self.local_drives()
                .filter(|(_, handle)| !handle.stores_state()),
        );
        let is_done = has_moved && is_persisted && self.update_shares().await;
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

    async fn move_cluster_state(&self, members: &[DriveNumber]) -> bool {
        let is_unchanged = self
            .local_drives()
            .all(|(drive, handle)| handle.stores_state() == members.contains(&drive));
        if self.cluster_state.is_detached() {
            return is_unchanged;
        }
        let drives = self.select_drives(members);
        if let Err(error) = self.cluster_state.set_mirror_drives(drives).await {
            if !is_unchanged {
                tracing::warn!(%error, "failed to move the cluster state between this node's drives; will retry");
            }
            return false;
        }
        self.set_members(members);
        true
    }
}

#[cfg(test)]
mod tests {
    use layout::DriveEntry;
    use types::NodeId;

    use super::*;

    fn numbers(drives: impl IntoIterator<Item = u16>) -> Vec<DriveNumber> {
        drives.into_iter().map(DriveNumber::new).collect()
    }

    #[test]
    fn new_copy_starts_only_when_vacated_drives_leave_no_majority() {
        for (members, chosen, online, expected) in [
            (0..1, 1..2, 1..2, true),
            (0..4, 2..4, 2..4, true),
            // The offline drives have not been given up yet.
            (0..4, 0..4, 2..4, false),
            (0..4, 1..4, 2..4, false),
            // The copy can move.
            (0..4, 1..4, 1..4, false),
            (0..4, 2..4, 1..4, false),
            (0..1, 0..0, 0..0, false),
        ] {
            let (members, chosen) = (numbers(members), numbers(chosen));
            let is_needed =
                needs_new_copy(&members, &chosen, |drive| online.contains(&drive.as_u16()));
            assert_eq!(is_needed, expected, "{members:?} {chosen:?} {online:?}");
        }
    }

    #[test]
    fn cluster_state_prefers_used_drives_to_spares_and_those_to_vacated_ones() {
        let mut layout = Layout::new(2, 1, [1, 1].map(NodeId::new));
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
        for (usable, members) in [(0..5, 0..2), (2..5, 2..3), (3..5, 3..5)] {
            assert_eq!(choose_members(&layout, numbers(usable)), numbers(members));
        }
    }
}
