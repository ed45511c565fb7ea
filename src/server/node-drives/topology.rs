//! The drives of the deployment as this node sees them, and the state that it keeps outside Raft.

mod bootstrap_files;
mod hardware;
mod history_file;
mod layout_view;
mod position_file;
mod required_keys;
mod rollback;
mod secret;
mod secret_adoption;
mod secret_copies;
mod secret_file;
mod secret_store;
mod shares;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use cluster_state::StateCipher;
use drive::{Drive, LocalDrive, Options, RebuildState, Status};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use placement::ConfiguredParity;
use secret_adoption::PendingSecret;
use server_host::fs_check::FsPolicy;
use tokio::task::JoinSet;
use types::{DeploymentId, DriveNumber, NodeId};

use crate::drive_handle::DriveHandle;
use crate::registry::Arguments;
use crate::tracer::DriveTraces;

pub use bootstrap_files::{
    flush_bootstrap_files, maintain_bootstrap_files, reinstate_key_versions,
};
pub(crate) use hardware::Hardware;
pub use history_file::{Refusal, SecretCheck};
pub use layout_view::LayoutView;
pub(crate) use layout_view::RowCache;
pub(crate) use required_keys::RequiredKeys;
pub use rollback::{accept_stale_drive, demote_rolled_back, reopen_rolled_back, start_runs};
pub(crate) use rollback::{has_lost_run, start_run};
pub use secret::{SecretLocation, SecretSources, find_local_secret, read_node_shares};
pub use secret_adoption::AdoptionStep;
pub use secret_copies::{NodeShare, recover};
pub use secret_store::{SecretStore, Stored, maintain_secret_copies, update_secret_copies};

/// All drive positions of the deployment, with this node's drives attached.
pub struct Topology {
    /// The deployment ID.
    pub deployment: DeploymentId,
    /// The current and the earlier cluster secrets.
    pub cipher: StateCipher,
    /// The secret of a running rotation. Locked while any form of the secret is written.
    pub(crate) pending_secret: Mutex<Option<PendingSecret>>,
    /// Where this node stores the cluster secret.
    pub secret_location: SecretLocation,
    /// The state of this node's copies of the cluster secret.
    pub secret_store: SecretStore,
    /// The directory in which this node records its deployment and Raft position.
    pub(crate) record_dir: Option<PathBuf>,
    /// The master keys that stored objects depend on.
    pub(crate) required_keys: Mutex<RequiredKeys>,
    /// The ID of this node.
    pub node_id: NodeId,
    /// The drives and nodes at startup, which lead to the current ones.
    pub(crate) hardware: Hardware,
    /// The local drives that this node does not need in order to start.
    pub released_drives: Mutex<Vec<DriveNumber>>,
    /// See [`Self::layout_view`].
    pub(crate) row_cache: RowCache,
    /// Whether all local drives are new, so that they hold no cluster state.
    pub(crate) fresh: bool,
    /// The drive arguments.
    pub arguments: Arguments,
    /// The parity in the startup configuration.
    pub parity: ConfiguredParity,
    /// Requirements for drive directories.
    pub(crate) dir_policy: DirPolicy,
    /// Options for opening drives.
    pub options: Options,
    /// Traces of the requests to local drives.
    pub traces: Arc<DriveTraces>,
}

/// Requirements that a directory must meet to be used as a drive.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DirPolicy {
    /// Whether this node's drives are mount points. If so, an empty plain directory indicates a
    /// missing mount.
    pub(crate) requires_mount: bool,
    /// Which file systems are accepted.
    pub(crate) fs_policy: FsPolicy,
}

impl Topology {
    /// Returns the handles of all drives but removed ones, in order of number.
    pub fn handles(&self) -> impl Iterator<Item = &Arc<DriveHandle>> {
        self.all_handles()
            .iter()
            .filter(|handle| !handle.is_removed())
    }

    /// Returns the handles of this node's drives, including offline ones.
    pub fn local_handles(&self) -> impl Iterator<Item = &Arc<DriveHandle>> {
        self.handles()
            .filter(|handle| handle.node() == self.node_id)
    }

    /// Returns all nodes that own a drive.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        self.handles().map(|handle| handle.node()).collect()
    }

    /// Returns whether this node had no peers when it started. It restarts when it gains its first
    /// or loses its last.
    pub fn is_single_node(&self) -> bool {
        let mut owners = self.hardware.drives.iter().map(|handle| handle.node());
        owners.all(|owner| owner == self.node_id || owner == NodeId::NONE)
    }

    /// Returns the local handles as trait objects, for crates that store node-local data.
    pub fn drives(&self) -> Vec<Arc<dyn Drive>> {
        let drive = |handle: &Arc<DriveHandle>| Arc::clone(handle) as Arc<dyn Drive>;
        self.local_handles().map(drive).collect()
    }

    /// Returns the open local drives. They cannot be closed while the references are held.
    pub fn open_drives(&self) -> Vec<Arc<LocalDrive>> {
        self.local_handles()
            .filter_map(|handle| handle.local())
            .collect()
    }

    /// Returns the local drives that count toward the read quorum.
    pub fn intact_drives(&self) -> Vec<DriveNumber> {
        let mut drives = self.open_drives();
        drives.retain(|drive| {
            drive.rebuild_state() == RebuildState::InSync
                && !matches!(drive.status(), Status::Offline(_))
        });
        drives.iter().map(|drive| drive.identity().number).collect()
    }

    /// Has this node's standalone drives check and repair their files in the background.
    pub fn request_verification(&self) {
        for drive in self.open_drives() {
            drive.request_verification();
        }
    }

    /// Closes the local drives in parallel, so that the next start has no log to replay. They stay
    /// locked until they are dropped.
    pub fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut closing = JoinSet::new();
            for drive in self.open_drives() {
                closing.spawn_blocking(move || drive.close());
            }
            while closing.join_next().await.is_some() {}
        })
    }
}
