//! Drive discovery: inspects the configured directories, formats new drives and opens the rest.

mod bootstrap_files;
mod capacity;
mod deployment_record;
mod dry_run;
mod error;
mod hardware;
mod history_file;
mod inspect;
mod metadata_dir;
mod minio_drive;
mod position_file;
mod required_keys;
mod rollback;
mod secret;
mod secret_adoption;
mod secret_copies;
mod secret_file;
mod secret_store;
mod shares;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterSecret, SecretHistory, StateCipher};
use drive::{
    Drive, DriveFormat, Identity, Limits, LocalDrive, MetadataDir, Options, PathState,
    RebuildState, Status,
};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use placement::ConfiguredParity;
use server_config::{Endpoint, KmsConfig, NodeAddress};
use server_host::fs_check::FsPolicy;
use server_host::{descriptors_max, memory_max};
use server_telemetry::broadcast::Broadcaster;
use server_telemetry::storage_trace::TraceChannel;
use tokio::task::JoinSet;
use types::{DeploymentId, DriveId, Geometry, NodeId};

use crate::cluster::ResolvedConfig;
use crate::cluster::registry::{Arguments, Registry};
use crate::drives::discovery::deployment_record::DeploymentRecord;
use crate::drives::discovery::inspect::{
    DriveDir, assign_positions, check_any_usable, check_file_systems, check_read_quorum,
    check_unambiguous, count_deployments, has_mounts, inspect_dirs, is_blank, is_usable,
    most_common_deployment, reject_unusable, reset_interrupted_formats, write_mount_markers,
};
use crate::drives::discovery::required_keys::RequiredKeys;
use crate::drives::drive_handle::{DriveHandle, unidentified};
use crate::drives::layout_view::RowCache;
use crate::drives::offline_drive::OfflineDrive;
use crate::drives::rows::{drives_to_read, worst_case_intact};

pub(crate) use bootstrap_files::reinstate_key_versions;
pub use bootstrap_files::{flush_bootstrap_files, maintain_bootstrap_files};
pub use deployment_record::is_new_machine;
pub(crate) use deployment_record::recorded_registry;
pub use error::DiscoveryError;
pub(crate) use hardware::Hardware;
pub(crate) use history_file::SecretCheck;
pub use inspect::INSPECT_TIMEOUT;
pub(crate) use inspect::{EMPTY_DIR, MOUNT_MISSING};
pub(crate) use inspect::{drive_format, run_parallel};
pub use metadata_dir::remove_obsolete_metadata;
pub(crate) use minio_drive::{DATA_DIR, check_outside_minio};
pub use required_keys::MissingKey;
pub use rollback::reopen_rolled_back;
pub(crate) use rollback::{
    accept_stale_drive, demote_rolled_back, has_lost_run, start_run, start_runs,
};
pub use secret::{SecretError, SecretLocation, find_local_secret};
pub(crate) use secret::{SecretSources, read_node_shares};
pub use secret_adoption::AdoptionStep;
pub(crate) use secret_adoption::PendingSecret;
pub use secret_copies::Shortfall;
pub(crate) use secret_copies::{NodeShare, recover};
pub use secret_store::maintain_secret_copies;
pub(crate) use secret_store::{SecretStore, update_secret_copies};

/// A drive is considered hung if opening it makes no progress for this long.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);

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
    pub(crate) secret_store: SecretStore,
    /// The directory in which this node records its deployment and Raft position.
    pub(crate) record_dir: Option<PathBuf>,
    /// The master keys that stored objects depend on.
    pub(crate) required_keys: Mutex<RequiredKeys>,
    /// The ID of this node.
    pub node_id: NodeId,
    /// The drives and nodes at startup, which lead to the current ones.
    pub(crate) hardware: Hardware,
    /// The local drives that this node does not need in order to start.
    pub(crate) released_drives: Mutex<Vec<u16>>,
    /// See [`Self::layout_view`].
    pub(crate) row_cache: RowCache,
    /// Whether all local drives are new, so that they hold no cluster state.
    pub(crate) fresh: bool,
    /// The drive arguments.
    pub(crate) arguments: Arguments,
    /// The parity in the startup configuration.
    pub(crate) parity: ConfiguredParity,
    /// Requirements for drive directories.
    pub(crate) dir_policy: DirPolicy,
    /// Options for opening drives.
    pub options: Options,
    /// Traces of the requests to local drives.
    pub(crate) traces: TraceChannel,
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

    /// Returns whether this node owns all drives.
    pub(crate) fn is_single_node(&self) -> bool {
        self.handles().all(|handle| handle.node() == self.node_id)
    }

    /// Returns the local handles as trait objects, for crates that store node-local data.
    pub fn drives(&self) -> Vec<Arc<dyn Drive>> {
        let drive = |handle: &Arc<DriveHandle>| Arc::clone(handle) as Arc<dyn Drive>;
        self.local_handles().map(drive).collect()
    }

    /// Returns the open local drives. They cannot be closed while the references are held.
    pub(crate) fn open_drives(&self) -> Vec<Arc<LocalDrive>> {
        self.local_handles()
            .filter_map(|handle| handle.local())
            .collect()
    }

    /// Returns the local drives that count toward the read quorum.
    pub(crate) fn intact_drives(&self) -> Vec<u16> {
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

/// Discovers, formats and opens the drives of a single-node deployment. `limits` overrides each
/// drive's share of the process limits.
///
/// # Errors
///
/// Fails if discovery or [`DriveDiscovery::format_and_open`] does.
pub(crate) fn open_single_node(
    config: &ResolvedConfig,
    limits: Option<Limits>,
) -> Result<Topology, DiscoveryError> {
    let no_remote =
        |_, identity| Arc::new(OfflineDrive::new(identity, "not a node")) as Arc<dyn Drive>;
    let mut discovery = config.discover()?;
    discovery.limits = limits.unwrap_or(discovery.limits);
    discovery.format_and_open(None, no_remote)
}

/// The result of inspecting this node's drive directories.
pub struct DriveDiscovery {
    registry: Registry,
    arguments: Arguments,
    nodes: BTreeMap<NodeId, NodeAddress>,
    /// All drives, by number.
    endpoints: Vec<Endpoint>,
    parity: ConfiguredParity,
    node_id: NodeId,
    /// Whether the deployment has other nodes.
    has_peers: bool,
    fs_policy: FsPolicy,
    /// Where this node looks for the cluster secret.
    pub(crate) secret_sources: SecretSources,
    /// The earlier secrets from a peer or a backup, encrypted and in hexadecimal, or else empty.
    pub(crate) received_history: String,
    /// The configured master keys. `None` skips the key check, for offline commands.
    pub keys: Option<KmsConfig>,
    record: DeploymentRecord,
    dirs: Vec<DriveDir>,
    limits: Limits,
    metadata_dir: Option<MetadataDir>,
    /// The drives whose index the metadata directory lacks. Opening them starts their rebuild.
    lost_metadata: BTreeSet<u16>,
    /// The drives whose index was found, if the node has a metadata directory.
    pub(crate) intact_metadata: BTreeSet<u16>,
}

impl ResolvedConfig {
    /// Inspects all drive directories of this node without writing. Blocks, with a timeout for hung
    /// drives.
    ///
    /// An unsuitable directory that only the registry names stays offline instead of failing the
    /// start, because only a running server can remove it.
    ///
    /// # Errors
    ///
    /// Fails if the directories are unusable or contradict the configuration.
    pub(crate) fn discover(&self) -> Result<DriveDiscovery, DiscoveryError> {
        let (config, node_id) = (&self.config, self.node_id);
        let mut dirs = inspect_dirs(&self.endpoints, node_id, &self.arguments)?;
        let record = DeploymentRecord::load(config, dirs.iter().map(|dir| &dir.path));
        inspect::check_not_too_new(&dirs, record.deployment())?;
        let has_peers = config.nodes.len() > 1;
        if !has_peers {
            reset_interrupted_formats(&mut dirs);
        }
        check_file_systems(&mut dirs, config.fs_policy)?;
        let is_blank_node = most_common_deployment(&dirs).is_none();
        if is_blank_node {
            reject_unusable(&mut dirs, has_peers)?;
        }
        record.check_not_too_old()?;
        if is_blank_node {
            // Nothing could rebuild the drives.
            if !has_peers || self.registry.code.parity == 0 {
                record.check_deployment(None)?;
            }
            if !has_peers && let Ok(recorded) = DeploymentId::parse(&self.registry.deployment) {
                return Err(DiscoveryError::OnlyRegistry(recorded));
            }
            // A mistyped pattern must not replace all drives of a node by new directories.
            let changed = &self.arguments.changed_paths;
            if let Some(dir) = dirs.iter().find(|dir| changed.contains_key(&dir.number)) {
                return Err(DiscoveryError::Unusable {
        path: dir.path.clone(),
        found: "this path is not registered, and has none of this node's drives; correct the \
                            arguments, or mount the drives".to_owned(),
    });
            }
            let blanks = dirs.iter().filter(|dir| is_blank(dir));
            record.check_blank_node(&blanks.map(|dir| dir.path.clone()).collect::<Vec<_>>())?;
            capacity::check_capacity(&dirs)?;
        } else if record.deployment().is_none() {
            check_unambiguous(&dirs)?;
        }
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let limits = Limits::shared_by(dirs.len(), descriptors_max(), memory_max())
            .with_read_share(dirs.len(), memory_max(), cores);
        let mut discovery = DriveDiscovery {
            registry: self.registry.clone(),
            arguments: self.arguments.clone(),
            nodes: config.nodes.clone(),
            endpoints: self.endpoints.clone(),
            parity: config.parity,
            node_id,
            has_peers,
            fs_policy: config.fs_policy,
            secret_sources: SecretSources::new(config, &record),
            received_history: String::new(),
            keys: Some(config.keys.clone()),
            record,
            dirs,
            limits,
            metadata_dir: None,
            lost_metadata: BTreeSet::new(),
            intact_metadata: BTreeSet::new(),
        };
        discovery.check_metadata_dir(config.metadata_dir.as_deref())?;
        Ok(discovery)
    }
}

impl DriveDiscovery {
    /// Returns the deployment of the drives: the recorded one if any drive has it, or else the most
    /// common one. `None` if no drive is formatted.
    pub fn deployment(&self) -> Option<DeploymentId> {
        let has_drives = |id: &DeploymentId| count_deployments(&self.dirs).contains_key(id);
        let recorded = self.recorded_deployment().filter(has_drives);
        recorded.or_else(|| most_common_deployment(&self.dirs))
    }

    /// Returns the deployment that the state directory names.
    pub(crate) fn recorded_deployment(&self) -> Option<DeploymentId> {
        self.record.deployment()
    }

    /// Returns the file that records this node's deployment.
    pub(crate) fn record_path(&self) -> Option<PathBuf> {
        self.record.path.clone()
    }

    /// Checks a deployment against the record in the state directory.
    ///
    /// # Errors
    ///
    /// Fails if the state directory names another deployment.
    pub(crate) fn check_recorded(&self, deployment: DeploymentId) -> Result<(), DiscoveryError> {
        self.record.check_deployment(Some(deployment))
    }

    /// Loads the cluster secret of the drives' deployment. Blocks, with a timeout.
    ///
    /// # Errors
    ///
    /// Fails if the secret is missing, unreadable or not that of this deployment.
    pub fn secret(&self) -> Result<ClusterSecret, SecretError> {
        (self.secret_sources).find(&self.deployment_drives(), &self.secret_check())
    }

    /// Like [`Self::secret`], with the earlier secrets.
    pub(crate) fn secret_history(&self) -> Result<SecretHistory, SecretError> {
        Ok(self.secret_check().open(&self.secret()?)?)
    }

    /// Reads what is needed to check a secret against the drives. Blocks, with a timeout.
    pub(crate) fn secret_check(&self) -> SecretCheck {
        let directory = self.record.directory();
        SecretCheck::read(
            &self.deployment_drives(),
            directory.as_deref(),
            &self.received_history,
        )
    }

    /// Returns the formatted drives that belong to [`Self::deployment`].
    pub(crate) fn deployment_drives(&self) -> Vec<(&Path, &DriveFormat)> {
        let deployment = self.deployment();
        let drives = self.dirs.iter();
        let drives = drives.filter_map(|dir| Some((&*dir.path, drive_format(&dir.found)?)));
        let drives = drives.filter(|(_, drive)| Some(drive.identity.deployment) == deployment);
        drives.collect()
    }

    /// Returns the number of drive directories on this node.
    pub(crate) fn dir_count(&self) -> usize {
        self.dirs.len()
    }

    /// Returns the directories that are empty or missing.
    pub(crate) fn blank_dirs(&self) -> Vec<PathBuf> {
        let blanks = self.dirs.iter().filter(|dir| is_blank(dir));
        blanks.map(|dir| dir.path.clone()).collect()
    }

    /// Formats the eligible blank directories and opens all usable drives. Blocks, with a timeout.
    ///
    /// `decision` is the deployment ID and secret that the nodes agreed on; a single node needs
    /// none. `remote` creates the client for another node's drive, of which only the position is
    /// known at this point.
    ///
    /// # Errors
    ///
    /// Fails if too few drives are usable, or the cluster secret or a required master key is
    /// unavailable.
    pub fn format_and_open(
        mut self,
        decision: Option<(DeploymentId, ClusterSecret)>,
        remote: impl Fn(NodeId, Identity) -> Arc<dyn Drive>,
    ) -> Result<Topology, DiscoveryError> {
        let known = self.deployment();
        let (agreed, secret) = decision.unzip();
        let deployment = match agreed.or(known) {
            Some(deployment) => deployment,
            None if self.has_peers => return Err(DiscoveryError::NotBootstrapped),
            None => DeploymentId::from_bytes(random()?),
        };
        self.match_directories(deployment)?;
        let secret = match secret {
            Some(agreed) => agreed,
            None if known.is_some() => self.secret()?,
            None => (self.secret_sources.preset()?).unwrap_or(ClusterSecret::from_bytes(random()?)),
        };
        let history = self
            .secret_check()
            .open(&secret)
            .map_err(SecretError::from)?;
        let cipher = StateCipher::with_history(history);
        let mut required_keys = RequiredKeys::load(&self.deployment_drives(), &cipher);
        if let Some(keys) = &self.keys {
            required_keys = required_keys.check_configured(keys)?;
        }
        let mut topology = self.empty_topology(deployment, cipher, required_keys, &remote);
        self.format(&topology)?;
        topology.dir_policy.requires_mount = has_mounts(&self.dirs);
        self.open_into(&mut topology)?;
        reopen_rolled_back(&topology);
        write_mount_markers(&self.dirs);
        let open = topology
            .local_handles()
            .filter(|handle| handle.local().is_some());
        let metadata_dir = self.metadata_dir.as_ref().map(MetadataDir::path);
        self.record.save(
            deployment,
            open.map(|handle| handle.path()).chain(metadata_dir),
        );
        if topology.fresh {
            // The next start must keep these numbers, even if its arguments differ.
            topology.store_registry(topology.registry());
        } else {
            // The drives must require the secret before it encrypts a record on them.
            topology.persist_history();
        }
        // From now on an empty drive is a replacement.
        topology.options.initial_state = RebuildState::Rebuilding;
        // A running node cannot tell a new SSD from one that is about to return.
        if let Some(dir) = &mut topology.options.metadata_dir {
            dir.may_rebuild = false;
        }
        if topology.fresh && matches!(topology.secret_location, SecretLocation::Drives { .. }) {
            tracing::warn!("the cluster secret is stored {}", topology.backup_advice());
        }
        Ok(topology)
    }

    /// Assigns the directories to drive numbers, and rejects those that must not be used.
    fn match_directories(&mut self, deployment: DeploymentId) -> Result<(), DiscoveryError> {
        self.check_recorded(deployment)?;
        if self.deployment().is_some() {
            assign_positions(&mut self.dirs, deployment, &self.endpoints, self.node_id);
            self.defer_replacements();
            self.check_can_serve()?;
        }
        Ok(())
    }

    /// Stores the secret in the state directory, and builds the topology with no local drive
    /// attached.
    fn empty_topology(
        &self,
        deployment: DeploymentId,
        cipher: StateCipher,
        required_keys: RequiredKeys,
        remote: &impl Fn(NodeId, Identity) -> Arc<dyn Drive>,
    ) -> Topology {
        let fresh = self.deployment().is_none();
        let history = cipher.history();
        let options = Options {
            limits: self.limits.clone(),
            // Only a single node can be sure that the deployment is new. In a cluster, the cluster
            // state decides which drives count toward quorum.
            initial_state: if fresh && !self.has_peers {
                RebuildState::InSync
            } else {
                RebuildState::Rebuilding
            },
            metadata_dir: self.metadata_dir.clone(),
            has_parity: Arc::new(self.has_parity().into()),
            failpoints: drive::Failpoints::from_env(),
            ..Options::new(history.first().drive_secret())
        };
        let traces = Broadcaster::new();
        let drives = (0..).zip(self.endpoints.clone()).map(|(number, endpoint)| {
            let identity = unidentified(deployment, number);
            Arc::new(if endpoint.node == self.node_id {
                DriveHandle::new_offline(endpoint, identity, &traces)
            } else {
                let drive = remote(endpoint.node, identity);
                DriveHandle::new_remote(endpoint, drive)
            })
        });
        let mut registry = self.registry.clone();
        registry.deployment = deployment.to_string();
        let responsive = self.dirs.iter().filter(|dir| dir.rejection.is_none());
        let responsive = Vec::from_iter(responsive.map(|dir| dir.path.clone()));
        let secret_location = self.secret_sources.persist(&history.current(), &responsive);
        Topology {
            deployment,
            cipher,
            pending_secret: Mutex::default(),
            secret_location,
            row_cache: RowCache::default(),
            secret_store: SecretStore::new(!self.secret_sources.has_state_dir),
            record_dir: self.record.directory(),
            required_keys: Mutex::new(required_keys),
            node_id: self.node_id,
            hardware: Hardware {
                drives: drives.collect(),
                nodes: self.nodes.clone(),
                registry,
                ..Hardware::default()
            },
            arguments: self.arguments.clone(),
            parity: self.parity,
            released_drives: Mutex::default(),
            fresh,
            dir_policy: DirPolicy {
                requires_mount: false,
                fs_policy: self.fs_policy,
            },
            options,
            traces,
        }
    }

    /// Returns the erasure code of the layout when this node last ran.
    fn geometry(&self) -> Geometry {
        self.registry.code.geometry(self.parity)
    }

    /// Whether all rows had parity when this node last ran.
    pub(crate) fn has_parity(&self) -> bool {
        self.registry.code.parity > 0
    }

    /// Checks that this node can serve: with any drive in a cluster, or else with enough for one row.
    fn check_can_serve(&self) -> Result<(), DiscoveryError> {
        if self.has_peers {
            check_any_usable(&self.dirs)
        } else {
            check_read_quorum(&self.dirs, self.geometry())
        }
    }

    /// Leaves the formatting of replacement drives to the running node, which knows whether their
    /// rows can be rebuilt. The exceptions are a cluster node that cannot start without them, and a
    /// single node on which any row can be rebuilt.
    fn defer_replacements(&mut self) {
        let missing = self.dirs.iter().filter(|dir| !is_usable(dir)).count();
        let defers = if self.has_peers {
            2 * missing < self.dirs.len()
        } else {
            worst_case_intact(self.geometry(), missing) < drives_to_read(self.geometry())
        };
        if defers {
            self.defer_formatting();
        }
    }

    /// Prevents all blank directories from being formatted, and lost metadata from being replaced.
    pub(crate) fn disable_formatting(&mut self) {
        if let Some(dir) = &mut self.metadata_dir {
            dir.may_rebuild = false;
        }
        self.defer_formatting();
    }

    fn defer_formatting(&mut self) {
        let dirs = self.dirs.iter_mut();
        let blank = dirs.filter(|dir| is_blank(dir));
        blank.for_each(|dir| dir.reject(EMPTY_DIR));
    }

    fn log_formatting(&self, topology: &Topology) {
        let dirs = self.dirs.iter();
        let selected = dirs.filter(|dir| dir.rejection.is_none() && is_blank(dir));
        let paths: Vec<&PathBuf> = selected.map(|dir| &dir.path).collect();
        let purpose = if topology.fresh && self.registry.revision == 0 {
            "a new deployment"
        } else {
            "an existing deployment"
        };
        let count = paths.len();
        let deployment = topology.deployment;
        if count > 0 {
            tracing::warn!(count, %deployment, ?paths, "formatting drives for {purpose}");
        }
    }

    /// Formats the blank directories.
    ///
    /// A failure normally leaves that drive offline. It is fatal on a new single node,
    /// and if a new node is left without a majority of its drives, which it needs to reconstruct
    /// the cluster secret.
    fn format(&mut self, topology: &Topology) -> Result<(), DiscoveryError> {
        self.log_formatting(topology);
        let mut usable = self.blank_dirs().len();
        let total = self.dir_count();
        // Undo an interrupted format completely first: drives from two attempts would belong to
        // different deployments.
        for dir in self.dirs.iter().filter(|dir| dir.partly_formatted) {
            let path = dir.path.clone();
            drive::unformat(&path).map_err(|source| drive::FormatError::Io { path, source })?;
        }
        let standalone = self.registry.code.width == 1;
        for dir in self
            .dirs
            .iter_mut()
            .filter(|dir| dir.rejection.is_none() && is_blank(dir))
        {
            let identity = Identity {
                deployment: topology.deployment,
                drive: DriveId::from_bytes(random()?),
                number: dir.number,
            };
            let secret = &topology.options.secret;
            let share = topology.initial_share_file(dir.number);
            match drive::format(&dir.path, &identity, standalone, secret, share.as_deref()) {
                Ok(created) => dir.found = PathState::Formatted(created),
                Err(error) => {
                    usable -= 1;
                    if topology.fresh && (2 * usable <= total || !self.has_peers) {
                        return Err(error.into());
                    }
                    dir.reject(without_path(&error.to_string(), &dir.path));
                }
            }
        }
        Ok(())
    }

    /// Opens the drives in parallel.
    fn open_into(&mut self, topology: &mut Topology) -> Result<(), DiscoveryError> {
        let options = &topology.options;
        let work = |dir: &DriveDir| {
            let path = dir.path.clone();
            let options = options.clone();
            let identity = drive_format(&dir.found).map(|drive| drive.identity.clone());
            let identity = identity.filter(|_| dir.rejection.is_none());
            move || identity.map(|identity| (open_drive(&path, &identity, &options), identity))
        };
        let jobs = self.dirs.iter().map(work).collect();
        let opened = inspect::run_until_stalled(jobs, OPEN_TIMEOUT, &options.progress);
        for (dir, opened) in self.dirs.iter_mut().zip(opened) {
            match opened {
                Some(Some((Ok(drive), identity))) => attach_drive(topology, dir, drive, &identity),
                Some(Some((Err(reason), _))) => dir.reject(reason),
                Some(None) => {}
                None => dir.reject("timed out opening the drive"),
            }
        }
        self.check_can_serve()?;
        for dir in &self.dirs {
            let Some(reason) = &dir.rejection else {
                continue;
            };
            tracing::error!(path = %dir.path.display(), reason, "drive is offline");
            let is_member = |drive: &&DriveFormat| drive.identity.deployment == topology.deployment;
            let member = drive_format(&dir.found).filter(is_member);
            let member = member.map(|drive| drive.identity.number);
            let local_handle = |number| {
                let handle = topology.drive(number);
                handle.filter(|handle| handle.node() == topology.node_id)
            };
            let handle = member
                .and_then(local_handle)
                .or_else(|| local_handle(dir.number));
            if let Some(handle) = handle.filter(|handle| handle.local().is_none()) {
                handle.detach(reason);
            }
        }
        Ok(())
    }
}

/// Attaches a drive at the position recorded in its identity.
fn attach_drive(topology: &mut Topology, dir: &DriveDir, drive: LocalDrive, identity: &Identity) {
    if drive.status() == Status::ReadOnly {
        tracing::error!(path = %dir.path.display(), "drive is read-only");
    }
    if let Some(handle) = topology
        .hardware
        .drives
        .get_mut(usize::from(identity.number))
    {
        let endpoint = Endpoint {
            node: topology.node_id,
            path: dir.path.clone(),
        };
        *handle = Arc::new(DriveHandle::new_local(endpoint, drive, &topology.traces));
    }
}

/// Opens the drive at `path`, or returns the reason why it is offline.
pub(crate) fn open_drive(
    path: &Path,
    identity: &Identity,
    options: &Options,
) -> Result<LocalDrive, String> {
    LocalDrive::open(path, identity, options).map_err(|error| {
        let reason = match error {
            drive::Error::Offline(reason) => reason.to_string(),
            other => other.to_string(),
        };
        without_path(&reason, path)
    })
}

/// Strips the leading path from an error message, for callers that report it separately.
fn without_path(reason: &str, path: &Path) -> String {
    let path = format!("{}: ", path.display());
    reason.strip_prefix(&path).unwrap_or(reason).to_owned()
}

/// Returns random bytes from the operating system.
///
/// # Errors
///
/// Fails if the operating system's random number generator does.
pub(crate) fn random<const LEN: usize>() -> Result<[u8; LEN], DiscoveryError> {
    let mut bytes = [0; LEN];
    getrandom::fill(&mut bytes).map_err(|_| DiscoveryError::Randomness)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests;
