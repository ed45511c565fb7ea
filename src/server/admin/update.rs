//! Executes rolling updates, rollbacks, rolling restarts and node drains (decision 0050).
//!
//! The `rollout` crate makes the decisions. This module supplies its input and performs its tasks:
//!
//! | Module | Runs on | Purpose |
//! |---|---|---|
//! | `requests`, `status` | The node that an operator calls | Starts, controls and describes rollouts |
//! | `coordinator` | The Raft leader | Advances the rollout |
//! | `agent`, `staging`, `probe` | Every node | Performs the node's tasks |
//! | `process` | Every node | Restarts, and supervises a new binary |
//! | `installer` | Every packaged node, as root | Replaces a read-only binary |
//! | `adoption` | A replaced node | Installs the release that its peers run |
//!
//! # Invariants
//!
//! - A node executes a received binary only after verifying it with its own trusted keys.
//! - The installed binary is replaced only after the new one has passed its probe on this node,
//!   unless the node has not joined the cluster yet.
//! - Returning to the previous binary needs no peer, and no code of the new binary.

mod adoption;
mod agent;
mod binaries;
mod catch_up;
mod coordinator;
mod installer;
mod minio_reply;
mod probe;
mod process;
mod reports;
mod requests;
mod staging;
mod status;

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Weak};
use std::time::Duration;

pub(crate) use adoption::RunningRelease;
pub use adoption::{AdoptionTrigger, adopt_cluster_release};
use cluster_state::{Command, FormatLevel, ProposeError};
pub use installer::serve_install;
pub(crate) use minio_reply::MinioUpdate;
use parking_lot::Mutex;
pub use process::{Process, RESTART_CHECK_VARIABLE};
use release::BuildInfo;
pub(crate) use requests::{ReleaseSource, RolloutOptions};
use rollout::{RolloutState, TaskResult};
use server_config::Config;
use server_host::tasks::TaskGroup;
use server_node::local_node::LocalNode;
use tokio::time::Instant;

use crate::update::binaries::{BinaryStore, Installation};
use crate::update::catch_up::CatchUpTracker;
use crate::update::staging::Upload;

/// Returns the description of this build.
pub fn build_info() -> BuildInfo {
    BuildInfo {
        version: release::VERSION.to_owned(),
        platform: release::platform(),
        protocols: rpc::PROTOCOL_VERSIONS,
        format_levels: FormatLevel::BASELINE.0..=FormatLevel::NEWEST.0,
    }
}

/// A node's part in rollouts.
pub struct Updater {
    node: Arc<LocalNode>,
    process: Arc<Process>,
    /// The startup configuration. Runtime settings must not affect which releases are trusted.
    config: Config,
    installation: Installation,
    binaries: BinaryStore,
    serving_since: Instant,
    /// A random ID of this process.
    incarnation: u64,
    catch_up: Mutex<CatchUpTracker>,
    /// The result of the last task that this process finished.
    result: Mutex<Option<TaskResult>>,
    /// The binaries that this node received from operators, while peers may fetch them.
    uploads: Mutex<Vec<Weak<Upload>>>,
    /// The update whose MinIO client was told to retry, because this node restarted for it.
    unanswered_update: Mutex<Option<u64>>,
    /// When the release URL was last queried, and the version that it offered.
    latest_release: Mutex<Option<(Instant, Option<String>)>>,
}

impl Updater {
    /// Starts the agent and the coordinator. They run until the node begins to shut down.
    pub fn spawn(
        config: &Config,
        node: &Arc<LocalNode>,
        process: &Arc<Process>,
        tasks: &TaskGroup,
    ) -> Arc<Self> {
        let installation = Installation::new(process.program(), &config.update);
        let deployment = node.topology.deployment.to_string();
        let updater = Arc::new(Self {
            node: Arc::clone(node),
            process: Arc::clone(process),
            config: config.clone(),
            binaries: installation.store(config, &deployment, node.cluster_state.node()),
            installation,
            unanswered_update: Mutex::new(minio_reply::interrupted_update(node, process)),
            serving_since: Instant::now(),
            incarnation: RandomState::new().hash_one(()),
            catch_up: Mutex::default(),
            result: Mutex::default(),
            uploads: Mutex::default(),
            latest_release: Mutex::default(),
        });
        let this = Arc::clone(&updater);
        let mut draining = node.draining.clone();
        tasks.spawn_finite("updater", async move {
            tokio::select! {
                _ = draining.wait_for(|draining| *draining) => {}
                () = this.run_agent() => {}
                () = this.run_coordinator() => {}
                () = this.run_heartbeat() => {}
            }
            this.send_heartbeat(this.turn_timeout());
        });
        updater
    }

    fn state(&self) -> RolloutState {
        self.node.cluster_state.view().rollouts.clone()
    }

    async fn commit(&self, next: RolloutState) -> Result<(), ProposeError> {
        let command = Command::SetRollouts(Box::new(next));
        self.node.cluster_state.propose(command).await.map(drop)
    }

    /// Waits until `condition` holds for the locally applied state.
    async fn wait_for(&self, condition: impl Fn(&RolloutState) -> bool) {
        let cluster_state = &self.node.cluster_state;
        let mut applied = cluster_state.watch_applied();
        while !condition(&cluster_state.view().rollouts) {
            // Cannot fail, because the cluster state owns the sender.
            let _ = applied.changed().await;
        }
    }

    /// Returns whether this node's binary is replaced from outside, by a new image or package.
    fn is_external(&self) -> bool {
        self.config.update.is_external || !self.installation.is_replaceable()
    }

    /// Returns the time limit for a node's turn. It is longer than a shutdown and a trial, so that
    /// the node's own reason for failing comes first.
    fn turn_timeout(&self) -> Duration {
        let shutdown = self.config.limits.shutdown_timeout.saturating_mul(3);
        self.config.update.trial_timeout().saturating_add(shutdown)
    }
}

/// Runs blocking work outside the async runtime.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> std::io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}
