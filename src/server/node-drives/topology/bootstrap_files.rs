//! Maintains the bootstrap files, which hold what startup needs before it can open the drives.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, Command, KeysChange};
use drive::{CopyWrites, Drive, PathState};
use futures_util::future::{BoxFuture, join};
use kms::UsedMasterKeys;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{interval, timeout};
use types::DriveId;

use crate::directories::{OPEN_TIMEOUT, run_parallel};
use crate::drive_handle::DriveHandle;
use crate::topology::Topology;
use crate::topology::required_keys::last_rewrap;
use crate::topology::secret_store::update_secret_copies;

/// Interval for retrying failed writes and checking for reattached drives.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// How long a hung drive may delay shutdown.
const FINAL_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// Key versions per Raft entry when they are reinstated.
const REINSTATE_BATCH_MAX: usize = 64;

/// Rewrites the bootstrap files when their contents or the open drives change. Returns when the
/// cluster state shuts down.
pub fn maintain_bootstrap_files(
    topology: Arc<Topology>,
    cluster_state: Arc<ClusterState>,
    mut used: watch::Receiver<UsedMasterKeys>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut changes = cluster_state.watch_applied();
        let mut retry = interval(RETRY_INTERVAL);
        let mut last = None;
        let mut is_done = true;
        loop {
            let state = cluster_state.view();
            let in_use = used.borrow_and_update().clone();
            let holders = topology.share_holders();
            let identities: Vec<_> = holders.iter().map(|handle| handle.identity()).collect();
            let open: Vec<_> = topology
                .local_handles()
                .map(|handle| handle.local().is_some())
                .collect();
            let rewrap = last_rewrap(&state.keys).map(|(generation, _)| generation);
            let versions = state.keys.versions.change_token();
            let current = Some((identities, open, rewrap, in_use.clone(), versions));
            if current != last {
                let task_topology = Arc::clone(&topology);
                let done = spawn_blocking(move || {
                    task_topology.persist_history()
                        & task_topology.persist_required_keys(&state.keys, &in_use)
                });
                is_done = done.await.unwrap_or(false);
                last = current;
                is_done &= reinstate_key_versions(&topology, &cluster_state).await;
            }
            let changed = tokio::select! {
                changed = changes.changed() => changed,
                changed = used.changed() => changed,
                _ = retry.tick() => {
                    last = last.filter(|_| is_done);
                    Ok(())
                }
            };
            if changed.is_err() {
                return;
            }
        }
    })
}

/// Adds the built-in key versions on this node's drives to the cluster state, if a restore or a
/// recovery has dropped them. Returns whether the state has all of them now.
pub fn reinstate_key_versions<'a>(
    topology: &'a Topology,
    cluster_state: &'a ClusterState,
) -> BoxFuture<'a, bool> {
    Box::pin(async move {
        let persisted = topology.persisted_key_versions();
        loop {
            let missing =
                persisted.missing_from(&cluster_state.view().keys.versions, REINSTATE_BATCH_MAX);
            let count = missing.len();
            if count == 0 {
                return true;
            }
            let command = Command::Keys(KeysChange::Reinstate(missing));
            if let Err(error) = cluster_state.propose(command).await {
                tracing::error!(count, %error, "failed to restore built-in master key versions to the cluster state; will retry");
                return false;
            }
            tracing::warn!(
                count,
                "reinstated built-in master key versions from this node's drives; run `sarsen \
                 cluster-state backup`"
            );
        }
    })
}

/// Persists the required keys and the cluster secret at shutdown. A re-wrap may just have released
/// a key that the operator removes before the next start, or the root password may have changed.
pub fn flush_bootstrap_files<'a>(
    topology: &'a Arc<Topology>,
    cluster_state: &'a ClusterState,
    used: UsedMasterKeys,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let stored = update_secret_copies(topology, cluster_state);
        let topology = Arc::clone(topology);
        let state = cluster_state.view();
        let persisted = spawn_blocking(move || topology.persist_required_keys(&state.keys, &used));
        // Failures are already logged.
        let _ = timeout(FINAL_FLUSH_TIMEOUT, join(persisted, stored)).await;
    })
}

/// A drive stays open for a few seconds after another one has taken its place. Blocks.
fn holds_other_drive(path: &Path, id: DriveId) -> bool {
    match drive::inspect(path) {
        PathState::Formatted(found) | PathState::ReadOnly(found) | PathState::Unmounted(found) => {
            found.identity.drive != id
        }
        state => matches!(state, PathState::TooOld | PathState::TooNew(..)),
    }
}

impl Topology {
    /// Runs a job on the path of each local drive. The result is `None` for a drive that is not
    /// open, and `Some(false)` on a timeout or if another drive has appeared at its path.
    pub(crate) fn on_open_drives<W>(&self, work_for: impl Fn(&Arc<DriveHandle>) -> W) -> CopyWrites
    where
        W: FnOnce(&Path) -> bool + Send + 'static,
    {
        let work = |handle: &Arc<DriveHandle>| {
            let path = handle.local().map(|_| handle.path().to_owned());
            let (id, work) = (handle.identity().drive, work_for(handle));
            move || path.map(|path| !holds_other_drive(&path, id) && work(&path))
        };
        let done = run_parallel(self.local_handles().map(work).collect(), OPEN_TIMEOUT);
        CopyWrites(
            done.into_iter()
                .map(|done| done.unwrap_or(Some(false)))
                .collect(),
        )
    }
}
