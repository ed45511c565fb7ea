//! Forced recovery of the cluster state, run on a stopped node.
//!
//! Starts a new Raft group from a backup, or from the node's own replica. This is needed after a
//! majority of the nodes is permanently lost, or too many drives have lost acknowledged writes.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{
    Backup, BackupError, LocalRaftState, NodeCa, PeerRaftStatus, RaftTransport, RecoveryCheckError,
    State, StateCipher, query_raft_status,
};
use drive::Drive;
use futures_util::future::{LocalBoxFuture, join_all};
use node_drives::discovery::DriveDiscovery;
use node_drives::error::DiscoveryError;
use node_drives::offline_drive::OfflineDrive;
use node_drives::resolved_config::ResolvedConfig;
use node_drives::state_init::{StateInitError, is_accepted_stale, most_drives_rebuilding};
use node_drives::topology::{Topology, accept_stale_drive};
use rpc::{Peers, Probe};
use server_config::{Config, LossConsent, RecoveryMode, find_local_node};
use server_host::interfaces;
use tokio::task::spawn_blocking;
use types::{DeploymentId, NodeId};

use crate::data_loss;
use crate::data_loss::LossError;
use crate::node_ca::CaManager;
use crate::services::RaftRpcClient;

/// Time limit for probing whether a peer is running.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// An error that stopped a recovery or restore.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The backup cannot be read.
    #[error("{}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file is not a usable backup.
    #[error("{}: {reason}", path.display())]
    Backup {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: BackupError,
    },
    /// The backup is from another deployment.
    #[error("{}: the backup is from deployment {in_backup}, but the drives belong to {on_drives}", path.display())]
    DeploymentMismatch {
        /// The file.
        path: PathBuf,
        /// The deployment of the backup.
        in_backup: String,
        /// The deployment of the drives.
        on_drives: DeploymentId,
    },
    /// None of the directories is a formatted drive.
    #[error(
        "none of these directories is a drive of this node: there is no cluster state to recover"
    )]
    NoDrives,
    /// Most drives are rebuilding, so the next start would discard the restored state in favour of
    /// the peers'.
    #[error(
        "most drives of this node are new or missing acknowledged writes; restore the backup on \
         another node"
    )]
    StaleDrives,
    /// A peer is running, so the cluster state that would be replaced is still in use.
    #[error("node {0} is running: stop all nodes first")]
    NodeRunning(String),
    /// The peer at this address has newer cluster state.
    #[error("{0}: {1}")]
    PeerIsNewer(String, RecoveryCheckError),
    /// A running node cannot be asked, so it would be mistaken for a lost one.
    #[error(
        "{0} is running with another node CA, so one of the two nodes missed a rotation: start this node to synchronize them, or stop that one"
    )]
    CaMismatch(String),
    /// Data would be lost, and the operator has not agreed.
    #[error(transparent)]
    Loss(#[from] LossError),
    /// The state of this node or its peers makes recovery unsafe or unnecessary.
    #[error(transparent)]
    Rejected(#[from] RecoveryCheckError),
    /// The cluster state could not be read or written.
    #[error(transparent)]
    ClusterState(#[from] cluster_state::Error),
    /// The drives could not be opened.
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    /// A stale drive could not be accepted.
    #[error(transparent)]
    StateInit(#[from] StateInitError),
    /// This node is not listed in the drive arguments.
    #[error(transparent)]
    Config(#[from] server_config::Error),
    /// RPC to the peers could not be set up.
    #[error(transparent)]
    Rpc(#[from] rpc::Error),
}

/// Recovers the cluster state from this node's replica. Returns a summary for the operator.
///
/// # Errors
///
/// Fails if the drives or the replica are unusable, or the operator does not accept a loss.
pub fn recover(
    config: &Config,
    recovery: RecoveryMode,
    consent: LossConsent,
) -> LocalBoxFuture<'_, Result<String, RecoverError>> {
    Box::pin(async move {
        let (node_config, discovery) = discover_node(config).await?;
        if recovery == RecoveryMode::AcceptStaleDrives {
            data_loss::discard_damage(&discovery, None, consent).await?;
        }
        let node = StoppedNode::open(&node_config, discovery, consent).await?;
        let recovered = match recovery {
            RecoveryMode::AcceptStaleDrives => node.accept_stale_drives().await,
            RecoveryMode::Normal => node.recover().await,
        };
        node.topology.close().await;
        recovered
    })
}

/// Restores the cluster state from a backup. Returns a summary for the operator.
///
/// # Errors
///
/// Fails if the backup is invalid or belongs to another deployment, the drives are unusable, or the
/// operator does not accept a loss.
pub fn restore<'a>(
    config: &'a Config,
    path: &'a Path,
    consent: LossConsent,
) -> LocalBoxFuture<'a, Result<String, RecoverError>> {
    Box::pin(async move {
        let owned_path = || path.to_owned();
        let file = std::fs::read(path).map_err(|source| RecoverError::File {
            path: owned_path(),
            source,
        })?;
        let invalid = |reason| RecoverError::Backup {
            path: owned_path(),
            reason,
        };
        let backup = Backup::parse(&file).map_err(invalid)?;
        let (node_config, mut discovery) = discover_node(config).await?;
        discovery.received_history = backup.history.map(hex::encode).unwrap_or_default();
        let on_drives = discovery.deployment().ok_or(RecoverError::NoDrives)?;
        if backup.deployment != on_drives.to_string() {
            return Err(RecoverError::DeploymentMismatch {
                path: owned_path(),
                in_backup: backup.deployment.to_owned(),
                on_drives,
            });
        }
        let history = discovery.secret_history().map_err(DiscoveryError::from)?;
        let cipher = StateCipher::with_history(history);
        let (index, state) = backup.decrypt(&cipher).map_err(invalid)?;
        data_loss::discard_damage(&discovery, Some(&state), consent).await?;
        let node = StoppedNode::open(&node_config, discovery, consent).await?;
        let restored = node.restore(index, state).await;
        node.topology.close().await;
        restored
    })
}

/// Identifies this node and inspects its drives, with formatting disabled.
async fn discover_node(config: &Config) -> Result<(ResolvedConfig, DriveDiscovery), RecoverError> {
    let configured_id = find_local_node(&config.nodes, &config.address, &interfaces()).await?;
    let node_config = ResolvedConfig::load(config, configured_id)?;
    let mut discovery = node_config.discover()?;
    discovery.disable_formatting();
    discovery.keys = None;
    Ok((node_config, discovery))
}

async fn check_peers_share_ca(
    node_config: &ResolvedConfig,
    ca: &CaManager,
) -> Result<(), RecoverError> {
    let others = node_config
        .nodes
        .iter()
        .filter(|(node, _)| **node != node_config.node_id);
    let probes = others.map(|(node, address)| async move {
        match ca.credentials().probe(*node, address, PEER_TIMEOUT).await {
            Probe::OtherCa => Err(RecoverError::CaMismatch(address.clone())),
            _ => Ok(()),
        }
    });
    join_all(probes).await.into_iter().collect()
}

/// A node whose drives are open for an offline command.
struct StoppedNode {
    node_id: NodeId,
    topology: Arc<Topology>,
    /// The newest node CA on the drives.
    node_ca: NodeCa,
    /// The address of each other node.
    peers: BTreeMap<NodeId, String>,
    transport: Arc<dyn RaftTransport>,
    consent: LossConsent,
}

/// Lists the lifecycle rules that a restore or recovery has disabled, which are given by bucket.
fn describe_disabled_rules(disabled: &BTreeMap<String, Vec<String>>) -> String {
    if disabled.is_empty() {
        return String::new();
    }
    let describe = |(bucket, ids): (&String, &Vec<String>)| format!("  {bucket}: {ids:?}\n");
    let rules: String = disabled.iter().map(describe).collect();
    format!(
        "These lifecycle rules are now disabled, because they may be out of date. Check each one, \
         then run `sarsen ilm rule edit --enable --id ID ALIAS/BUCKET`:\n{rules}"
    )
}

impl StoppedNode {
    async fn open(
        node_config: &ResolvedConfig,
        discovery: DriveDiscovery,
        consent: LossConsent,
    ) -> Result<Self, RecoverError> {
        if discovery.deployment().is_none() {
            return Err(RecoverError::NoDrives);
        }
        let placeholder = |_, identity| {
            Arc::new(OfflineDrive::new(identity, "not used during recovery")) as Arc<dyn Drive>
        };
        let topology = spawn_blocking(move || discovery.format_and_open(None, placeholder)).await;
        let topology = topology.map_err(|_| DiscoveryError::Interrupted)??;
        let node_id = node_config.node_id;
        let topology = Arc::new(topology);
        topology.load_state_drives().await;
        let ca = CaManager::load(&topology).await?;
        if let Err(error) = check_peers_share_ca(node_config, &ca).await {
            topology.close().await;
            return Err(error);
        }
        let peers = Peers::new(node_id, ca.credentials().clone(), node_config.nodes.clone());
        let others = node_config
            .nodes
            .iter()
            .filter(|(node, _)| **node != node_id);
        Ok(Self {
            node_id,
            topology,
            node_ca: ca.current(),
            peers: others
                .map(|(node, address)| (*node, address.clone()))
                .collect(),
            transport: Arc::new(RaftRpcClient(peers)),
            consent,
        })
    }

    async fn query_peers(&self) -> BTreeMap<NodeId, PeerRaftStatus> {
        let peers: Vec<NodeId> = self.peers.keys().copied().collect();
        query_raft_status(Arc::clone(&self.transport), &peers, PEER_TIMEOUT).await
    }

    fn peer_address(&self, node: NodeId) -> String {
        self.peers.get(&node).cloned().unwrap_or_default()
    }

    async fn recover(&self) -> Result<String, RecoverError> {
        let local_state =
            LocalRaftState::read(self.topology.drives(), &self.topology.cipher).await?;
        let check = local_state.check_recovery(self.node_id, &self.query_peers().await);
        check.map_err(|error| match error {
            RecoveryCheckError::NewerGeneration(node) | RecoveryCheckError::PeerAhead(node) => {
                RecoverError::PeerIsNewer(self.peer_address(node), error)
            }
            _ => error.into(),
        })?;
        let mut state = State::clone(&local_state.state());
        let expiry_notice = describe_disabled_rules(&state.disable_expiry());
        let buckets = state.buckets.len();
        let generation = self.start_generation(Ok(local_state), state).await?;
        Ok(format!(
            "Recovered the cluster state on this node as generation {generation}. Buckets: \
             {buckets}.\nChanges to buckets, settings and credentials that had not reached this \
             node are lost.\n{expiry_notice}Start this node as usual, then the \
             others. They join it with either old or new drives.\n"
        ))
    }

    async fn check_peers_stopped(&self) -> Result<(), RecoverError> {
        match self.query_peers().await.first_key_value() {
            Some((node, _)) => Err(RecoverError::NodeRunning(self.peer_address(*node))),
            None => Ok(()),
        }
    }

    /// Makes all drives count toward quorum as they are. Starts a new generation, because the
    /// cluster state may have lost lease grants that the drives have seen.
    async fn accept_stale_drives(&self) -> Result<String, RecoverError> {
        self.check_peers_stopped().await?;
        let local_state =
            LocalRaftState::read_accepting_stale(self.topology.drives(), &self.topology.cipher)
                .await?;
        let mut state = State::clone(&local_state.state());
        if state.deployment.is_empty() {
            return Err(RecoveryCheckError::NoLocalState.into());
        }
        for assignment in state.assignments.values_mut() {
            assignment.accept_stale = true;
        }
        let expiry_notice = describe_disabled_rules(&state.disable_expiry());
        let generation = self
            .start_generation(Ok(local_state), state.clone())
            .await?;
        // This cannot wait for the next start, which reads the cluster state only from drives that
        // count toward quorum.
        for drive in self.topology.open_drives() {
            if is_accepted_stale(&state, &drive.identity()) {
                accept_stale_drive(&drive)
                    .await
                    .map_err(StateInitError::from)?;
            }
        }
        Ok(format!(
            "Recovered the cluster state on this node as generation {generation}, and accepted \
             all drives as they are. Buckets: {}.\nRecent changes that only some drives hold may \
             be lost or undone. `sarsen admin heal` lists lost objects.\n\
             {expiry_notice}{}",
            state.buckets.len(),
            self.next_steps()
        ))
    }

    fn next_steps(&self) -> &'static str {
        if !self.peers.is_empty() {
            "Start this node as usual, then the others, which join it.\n"
        } else if most_drives_rebuilding(&self.topology) {
            "Most drives are missing acknowledged writes: run `recover \
                 --accept-stale-drives` before starting this node.\n"
        } else {
            "Start this node as usual.\n"
        }
    }

    /// Restores a backup that ends with the entry at `index`.
    async fn restore(&self, index: u64, backup: State) -> Result<String, RecoverError> {
        self.check_peers_stopped().await?;
        let drives = self.topology.drives();
        let cipher = &self.topology.cipher;
        let local_state = if !most_drives_rebuilding(&self.topology) {
            LocalRaftState::read(drives, cipher).await
        } else if !self.peers.is_empty() {
            return Err(RecoverError::StaleDrives);
        } else {
            LocalRaftState::read_accepting_stale(drives, cipher).await
        };
        // A too-new replica must not be discarded like an unreadable one.
        if let Err(error @ cluster_state::Error::TooNew(_)) = local_state {
            return Err(error.into());
        }
        // A replica that is older than the backup adds nothing.
        let newer = local_state
            .as_ref()
            .ok()
            .filter(|local| local.last_index() >= index);
        let known = newer.map(LocalRaftState::state).unwrap_or_default();
        let is_known = known.deployment == backup.deployment;
        let bucket_notice = if is_known {
            "Buckets created after the backup are kept if this node has a record of them."
        } else {
            "Buckets created after the backup are lost: their objects remain on the drives \
                 but are inaccessible."
        };
        let ca_notice = self.describe_restored_ca(&backup, &local_state);
        let mut state = backup.merge_for_restore(&known);
        let expiry_notice = describe_disabled_rules(&state.disable_expiry());
        let buckets = state.buckets.len();
        let generation = self.start_generation(local_state, state).await?;
        Ok(format!(
            "Restored the cluster state on this node as generation {generation}. Buckets: \
             {buckets}.\n{bucket_notice}\nSettings and credentials are those of the \
             backup.\nNewer built-in master keys are taken from each node's drives when it \
             starts.\n{ca_notice}{expiry_notice}{}",
            self.next_steps()
        ))
    }

    /// Returns the newest node CA of `state`, the previous cluster state and the drives' copies.
    fn newest_ca(
        &self,
        state: &State,
        local_state: &Result<LocalRaftState, cluster_state::Error>,
    ) -> NodeCa {
        let previous = local_state
            .as_ref()
            .ok()
            .map(|local| local.state().node_ca.clone());
        let all = [self.node_ca.clone(), state.node_ca.clone()]
            .into_iter()
            .chain(previous);
        all.max_by_key(NodeCa::version).unwrap_or_default()
    }

    fn describe_restored_ca(
        &self,
        backup: &State,
        local_state: &Result<LocalRaftState, cluster_state::Error>,
    ) -> String {
        let newest = self.newest_ca(backup, local_state).version();
        let generation = newest.generation();
        if backup.secret.version < self.topology.cipher.history().version() {
            "The backup predates a rotation of the cluster secret. The secret and the node CA are kept, and so is root if this node has a record of it. A holder of the old secret has the restored credentials: run `sarsen admin secret rotate` again.\n".to_owned()
        } else if newest > backup.node_ca.version() {
            format!(
                "The backup predates the node CA of generation {generation}, which is kept. If that rotation followed a leak, the restored credentials have leaked: rotate them and the CA again.\n"
            )
        } else if self.peers.is_empty() {
            String::new()
        } else {
            format!(
                "The node CA is of generation {generation}. If this node missed a later rotation, it trusts a retired CA until it reaches a node that did not.\n"
            )
        }
    }

    /// Writes `state` as the start of a new generation, and returns its number.
    async fn start_generation(
        &self,
        local_state: Result<LocalRaftState, cluster_state::Error>,
        mut state: State,
    ) -> Result<u16, RecoverError> {
        state.node_ca = self.newest_ca(&state, &local_state);
        state.merge_key_versions(&self.topology.persisted_key_versions());
        let previous = local_state.as_ref().ok().map(LocalRaftState::state);
        data_loss::confirm_buckets(&self.topology, previous.as_deref(), &state, self.consent)
            .await?;
        // Discard an unreadable replica only after all checks have passed: one more drive might
        // make it readable.
        let local_state = match local_state {
            Ok(local_state) => local_state,
            Err(error) => {
                tracing::error!(%error, "discarding this node's unreadable replica of the cluster state");
                LocalRaftState::clear(self.topology.drives(), &self.topology.cipher).await?
            }
        };
        let generation = local_state
            .force_new_cluster(self.node_id, state, self.highest_fenced_generation())
            .await?;
        if let Err(error) = self.topology.reset_position() {
            tracing::warn!(%error, "failed to remove the Raft position from the state directory");
        }
        Ok(generation)
    }

    /// Returns the highest generation in any local drive's fences, which the cluster state may have
    /// lost.
    fn highest_fenced_generation(&self) -> u16 {
        let local = self.topology.open_drives();
        let fences = local.iter().map(|drive| drive.highest_fence());
        fences.max().unwrap_or_default().generation()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ffi::OsString;

    use bytes::Bytes;
    use drive::MetaWrite;
    use server_config::load;

    use super::*;
    use node_drives::fixture::{DRIVES, TestNode, release};

    /// Opens the drives of a stopped test node.
    async fn open_stopped(dir: &Path) -> StoppedNode {
        let drives = (0..DRIVES).map(|place| dir.join(format!("{place}")).into_os_string());
        let command = ["sarsen", "server"].map(OsString::from);
        let variables = BTreeMap::from([("SARSEN_DEV".to_owned(), "on".to_owned())]);
        let config = load(command.into_iter().chain(drives), &variables).unwrap();
        let place = ResolvedConfig::load(&config, NodeId::new(1)).unwrap();
        let discovery = place.discover().unwrap();
        StoppedNode::open(&place, discovery, LossConsent::Prompt)
            .await
            .unwrap()
    }

    /// Even without a replica, a restore must not reuse a generation, or sequence numbers would
    /// repeat. The drives must also keep counting toward quorum.
    #[tokio::test(flavor = "multi_thread")]
    async fn repeated_restores_keep_objects_and_advance_generation() {
        let dir = tempfile::tempdir().unwrap();
        let node = TestNode::start(dir.path()).await;
        node.fill().await;
        let file = node.cluster_state.back_up().await.unwrap();
        let assignments = node.cluster_state.view().assignments.clone();
        node.stop().await;
        let backup = Backup::parse(&file).unwrap();
        let mut generations = Vec::new();
        for round in ["once", "twice"] {
            let stopped = open_stopped(dir.path()).await;
            let drives = stopped.topology.drives();
            drop(
                LocalRaftState::clear(drives, &stopped.topology.cipher)
                    .await
                    .unwrap(),
            );
            let (index, state) = backup.decrypt(&stopped.topology.cipher).unwrap();
            let output = stopped.restore(index, state).await.unwrap();
            assert!(
                output.contains("Buckets created after the backup are lost"),
                "{output}"
            );
            stopped.topology.close().await;
            release(&stopped.topology).await;
            let node = TestNode::start(dir.path()).await;
            node.check(round).await;
            // Rewrite an object, so that the drives see this generation.
            node.put("empty", Vec::new(), store::Versioning::Off).await;
            let view = node.cluster_state.view();
            assert_eq!(view.assignments, assignments, "{round}");
            generations.push(view.generation);
            node.stop().await;
        }
        assert!(generations.is_sorted_by(|previous, next| previous < next));
    }

    /// An unreadable replica must not be discarded before the command is rejected.
    #[tokio::test(flavor = "multi_thread")]
    async fn unconfirmed_restore_changes_nothing() {
        if io::IsTerminal::is_terminal(&io::stdin()) {
            // The command would wait for input.
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let node = TestNode::start(dir.path()).await;
        let backup = State::clone(&node.cluster_state.view());
        node.stop().await;
        let stopped = open_stopped(dir.path()).await;
        let drives = stopped.topology.drives();
        let raft_prefix = Bytes::from_static(b"raft/");
        let write = |key, value: &'static [u8]| MetaWrite {
            key,
            value: Some(Bytes::from_static(value)),
        };
        for drive in &drives {
            let records = drive
                .meta_scan(raft_prefix.clone())
                .await
                .unwrap()
                .into_iter();
            let writes = records.map(|(key, _)| write(key, &[7; 99])).collect();
            drive.meta_write(writes).await.unwrap();
        }
        let before = drives[0].meta_scan(raft_prefix.clone()).await.unwrap();
        let read = LocalRaftState::read(drives.clone(), &stopped.topology.cipher).await;
        assert!(read.is_err());
        let error = stopped.restore(1, backup).await.unwrap_err();
        assert!(
            matches!(error, RecoverError::Loss(LossError::NotConfirmed)),
            "{error}"
        );
        assert_eq!(drives[0].meta_scan(raft_prefix).await.unwrap(), before);
        stopped.topology.close().await;
    }
}
