//! Applies leases, the layout and drive admissions from the cluster state to the store.

use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ChangeToken, ClusterState, Command, Lease, LeaseGrant, State};
use futures_util::future::BoxFuture;
use layout::{Admission, Layout};
use store::Store;
use tokio::sync::watch;
use tokio::time::{interval, timeout};
use types::{Epoch, NodeId, Slot, StartId};

/// How often to check for leases that drives have rejected.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long [`catch_up`] waits for the store.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// Keeps a store in sync with the cluster state.
pub struct StoreSync {
    local_node: NodeId,
    start: StartId,
    leases: Vec<Lease>,
    generation: u16,
    /// What was last applied.
    layout: Option<(ChangeToken<Layout>, Vec<Admission>)>,
}

impl StoreSync {
    /// Creates the state for a process whose store has no leases yet.
    pub fn new(local_node: NodeId, start: StartId) -> Self {
        Self {
            local_node,
            start,
            leases: Vec::new(),
            generation: 0,
            layout: None,
        }
    }

    /// Applies the changes since the last call.
    pub fn apply(&mut self, state: &State, store: &Store) {
        let admissions = state.admissions();
        let current = Some((state.layout.change_token(), admissions.clone()));
        if self.layout == current {
            self.apply_leases(state, store);
        } else {
            self.layout = current;
            store.apply_layout(&state.layout, &admissions, || {
                self.apply_leases(state, store)
            });
        }
    }

    fn apply_leases(&mut self, state: &State, store: &Store) {
        // After a forced recovery, the cluster state has no record of the old leases and cannot
        // fence them, so revoke them all.
        if std::mem::replace(&mut self.generation, state.generation) < state.generation {
            let generation_start = Epoch::new(state.generation, 0);
            Slot::all().for_each(|slot| store.observe_remote_grant(slot, generation_start));
        }
        for (slot, lease) in Slot::all().zip(&state.leases) {
            if self.leases.get(slot.index()) == Some(lease) || lease.node == NodeId::NONE {
                continue;
            }
            if self.is_local(lease) {
                store.grant(slot, lease.grant_epoch);
            } else {
                store.observe_remote_grant(slot, lease.grant_epoch);
            }
        }
        self.leases.clone_from(&state.leases);
    }

    /// Applies all future changes, and publishes the last applied Raft index to `synced_index`.
    pub fn run(
        mut self,
        cluster_state: Arc<ClusterState>,
        store: Arc<Store>,
        synced_index: watch::Sender<u64>,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut changes = cluster_state.watch_applied();
            let mut ticks = interval(LEASE_CHECK_INTERVAL);
            loop {
                let applied = *changes.borrow_and_update();
                self.apply(&cluster_state.view(), &store);
                synced_index.send_replace(applied);
                tokio::select! {
                    changed = changes.changed() => if changed.is_err() { return },
                    _ = ticks.tick() => self.renew_lost_leases(&cluster_state, &store).await,
                }
            }
        })
    }

    /// Requests new leases for slots that the cluster state assigns to this process but the store
    /// no longer holds, for example because drives rejected the fence. A released lease is never
    /// reused.
    async fn renew_lost_leases(&self, cluster_state: &ClusterState, store: &Store) {
        let is_lost =
            |(slot, lease): &(Slot, &Lease)| self.is_local(lease) && !store.holds_lease(*slot);
        let lost = Slot::all().zip(&self.leases).filter(is_lost);
        let slots: Vec<Slot> = lost.map(|(slot, _)| slot).collect();
        if slots.is_empty() {
            return;
        }
        let count = slots.len();
        let grant = LeaseGrant {
            node: self.local_node,
            incarnation: self.start.as_u64(),
            slots,
        };
        let grants = vec![grant];
        match cluster_state.propose(Command::GrantLeases { grants }).await {
            Ok(_) => tracing::info!(
                slots = count,
                "resumed writes to key partitions whose leases were outdated"
            ),
            Err(error) => tracing::warn!(%error, "failed to renew leases; will retry"),
        }
    }

    fn is_local(&self, lease: &Lease) -> bool {
        (lease.node, lease.incarnation) == (self.local_node, self.start.as_u64())
    }
}

/// Waits until a [`StoreSync`] has applied all committed Raft entries to the store.
///
/// Returns `false` on failure or after a few seconds.
pub fn catch_up(
    cluster_state: Arc<ClusterState>,
    mut synced_index: watch::Receiver<u64>,
) -> BoxFuture<'static, bool> {
    Box::pin(async move {
        let caught_up = async {
            cluster_state.barrier().await.ok()?;
            let applied = *cluster_state.watch_applied().borrow();
            synced_index
                .wait_for(|synced_index| *synced_index >= applied)
                .await
                .ok()
                .map(drop)
        };
        timeout(CATCH_UP_TIMEOUT, caught_up).await == Ok(Some(()))
    })
}

/// Applies the layout to a store that has no leases yet.
pub fn apply_layout(state: &State, store: &Store) {
    store.apply_layout(&state.layout, &state.admissions(), || {});
}
