//! Stores this node's Raft position beside its deployment record
//! (`docs/internals/cluster-state.md`).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cluster_state::{PositionStore, RaftPosition};
use drive::CopyFile;
use futures_util::future::BoxFuture;
use tokio::task::spawn_blocking;

use crate::topology::Topology;

struct PositionFile {
    path: PathBuf,
    /// Whether the last write failed, so that a series of failures is logged once.
    is_failing: Arc<AtomicBool>,
}

impl PositionStore for PositionFile {
    fn load(&self) -> RaftPosition {
        // The position is only a further check of the drives, so a node can start without it.
        let stored = CopyFile::OffDrives(&self.path).read_json();
        stored.ok().flatten().unwrap_or_default()
    }

    fn store(&self, position: RaftPosition) -> BoxFuture<'static, bool> {
        let path = self.path.clone();
        let is_failing = Arc::clone(&self.is_failing);
        let write = move || {
            let file = CopyFile::OffDrives(&path);
            let written = file.write_json(&position);
            if !is_failing.swap(written.is_err(), Ordering::Relaxed)
                && let Err(error) = &written
            {
                tracing::warn!(
                    path = %path.display(),
                    %error,
                    "failed to record the Raft position; outdated drives may go undetected"
                );
            }
            written.is_ok() || file.write(&[]).is_ok()
        };
        Box::pin(async move { spawn_blocking(write).await.unwrap_or(false) })
    }
}

impl Topology {
    /// Returns the path of a file beside the deployment record. It names the node as well, because
    /// nodes may share a state directory or a copy of one.
    pub(super) fn record_path(&self, kind: &str) -> Option<PathBuf> {
        let name = format!("{kind}-{}-{}.json", self.deployment, self.node_id);
        Some(self.record_dir.as_ref()?.join(name))
    }

    fn position_path(&self) -> Option<PathBuf> {
        self.record_path("raft-position")
    }

    /// Returns the store for the Raft position, unless this node has no directory for it.
    pub fn position_store(&self) -> Option<Arc<dyn PositionStore>> {
        Some(Arc::new(PositionFile {
            path: self.position_path()?,
            is_failing: Arc::default(),
        }))
    }

    /// Removes the recorded position, after an operator has chosen which copy to continue from.
    ///
    /// # Errors
    ///
    /// Fails if the file exists and cannot be removed.
    pub fn reset_position(&self) -> io::Result<()> {
        self.position_path()
            .map_or(Ok(()), |path| CopyFile::OffDrives(&path).write(&[]))
    }
}
