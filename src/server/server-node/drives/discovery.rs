//! Drive discovery: inspects the configured directories, formats new drives and opens the rest.

mod bootstrap_files;
mod capacity;
mod deployment_record;
mod dry_run;
mod error;
mod expansion;
mod hardware;
mod inspect;
mod metadata_dir;
mod minio_drive;
mod pools;
mod position_file;
mod required_keys;
mod rollback;
mod secret;
mod sets;
mod shares;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use cluster_state::ClusterSecret;
use drive::{
    Drive, DriveFormat, Identity, Limits, LocalDrive, MetadataDir, Options, PathState,
    RebuildState, Status,
};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use server_config::{Config, Endpoint, KmsConfig, NodeAddress, Pool};
use server_host::fs_check::FsPolicy;
use server_host::{descriptors_max, memory_max};
use server_telemetry::broadcast::Broadcaster;
use server_telemetry::storage_trace::TraceChannel;
use tokio::task::JoinSet;
use types::{DeploymentId, DriveId, NodeId};

use crate::cluster::ResolvedConfig;
use crate::cluster::registry::Registry;
use crate::drives::discovery::deployment_record::DeploymentRecord;
use crate::drives::discovery::inspect::{
    DriveDir, assign_positions, check_any_usable, check_file_systems, check_read_quorum,
    check_set_sizes, check_unambiguous, count_deployments, drive_format, has_mounts, inspect_dirs,
    is_blank, most_common_deployment, reject_unusable, reset_interrupted_formats,
    write_mount_markers,
};
use crate::drives::discovery::required_keys::RequiredKeys;
use crate::drives::discovery::sets::{configured_sets, restore_pool_numbers};
use crate::drives::drive_handle::{DriveHandle, UNKNOWN_DRIVE_ID, identity_at};
use crate::drives::offline_drive::OfflineDrive;
use crate::drives::pool_view::RowCache;

pub(crate) use bootstrap_files::reinstate_key_versions;
pub use bootstrap_files::{flush_bootstrap_files, maintain_bootstrap_files};
pub use deployment_record::{is_new_machine, record_pools};
pub use error::DiscoveryError;
pub(crate) use expansion::check_strength;
pub(crate) use hardware::Hardware;
pub use inspect::INSPECT_TIMEOUT;
pub(crate) use inspect::run_parallel;
pub(crate) use inspect::{EMPTY_DIR, MOUNT_MISSING};
pub use metadata_dir::remove_obsolete_metadata;
pub(crate) use minio_drive::check_outside_minio;
pub(crate) use pools::{has_fewer_pools, persist_pools};
pub use required_keys::MissingKey;
pub(crate) use rollback::{accept_stale_drive, demote_rolled_back};
pub use rollback::{log_positions, reopen_rolled_back};
pub use secret::SecretError;
pub use secret::{SecretLocation, find_local_secret};
pub use sets::SetLayout;
pub(crate) use sets::{DrivePosition, find_position};
pub(crate) use shares::update_shares;

/// A drive is considered hung if opening it makes no progress for this long.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);

/// All drive positions of the deployment, with this node's drives attached.
pub struct Topology {
    /// The deployment ID.
    pub deployment: DeploymentId,
    /// The cluster secret.
    pub secret: ClusterSecret,
    /// Where this node stores the cluster secret.
    pub secret_location: SecretLocation,
    /// Whether the last check found shares of the secret, which remain after it has been moved.
    pub(crate) has_shares: AtomicBool,
    /// The directory in which this node records its deployment and Raft position.
    pub(crate) record_dir: Option<PathBuf>,
    /// The master keys that stored objects depend on.
    pub(crate) required_keys: Mutex<RequiredKeys>,
    /// The ID of this node.
    pub node_id: NodeId,
    /// The drives and nodes at startup, which lead to the current ones.
    pub(crate) hardware: Hardware,
    /// The pool and number of the local drives that this node does not need in order to start.
    pub(crate) released_drives: Mutex<Vec<(u16, u16)>>,
    /// Held while the shares of the secret are rewritten.
    pub(crate) share_lock: Mutex<()>,
    /// See [`Self::pool_views`].
    pub(crate) row_cache: RowCache,
    /// Whether all local drives are new, so that they hold no cluster state.
    pub(crate) fresh: bool,
    /// Local drives that were formatted for newly added pools.
    pub(crate) added: BTreeSet<DriveId>,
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
    /// Returns the handles of all drives but removed ones, in set order.
    pub fn handles(&self) -> impl Iterator<Item = &Arc<DriveHandle>> {
        self.sets()
            .iter()
            .flat_map(|set| &set.drives)
            .filter(|handle| !handle.is_removed())
    }

    /// Returns the handle at `index` in a set. `set` indexes the sets of all pools.
    pub fn handle(&self, set: usize, index: usize) -> Option<&Arc<DriveHandle>> {
        self.sets().get(set)?.drives.get(index)
    }

    /// Returns the handles of this node's drives, including offline ones.
    pub fn local_handles(&self) -> impl Iterator<Item = &Arc<DriveHandle>> {
        self.handles()
            .filter(|handle| handle.node() == self.node_id)
    }

    /// Returns the numbers of all listed pools.
    pub fn pools(&self) -> BTreeSet<u16> {
        self.sets().iter().map(|set| set.id.0).collect()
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
    pub(crate) fn intact_drives(&self) -> Vec<DrivePosition> {
        let mut drives = self.open_drives();
        drives.retain(|drive| {
            drive.rebuild_state() == RebuildState::InSync
                && !matches!(drive.status(), Status::Offline(_))
        });
        let position = |drive: &Arc<LocalDrive>| DrivePosition::from(&drive.identity());
        drives.iter().map(position).collect()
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

/// Discovers, formats and opens the drives of a single-node deployment.
///
/// # Errors
///
/// Fails if [`discover`] or [`DriveDiscovery::format_and_open`] does.
pub fn open_single_node(config: &Config) -> Result<Topology, DiscoveryError> {
    open_with_limits(config, None)
}

/// Like [`open_single_node`], but `limits` overrides each drive's share of the process limits.
pub(crate) fn open_with_limits(
    config: &Config,
    limits: Option<Limits>,
) -> Result<Topology, DiscoveryError> {
    if config.nodes.len() > 1 {
        return Err(DiscoveryError::NotBootstrapped);
    }
    let no_remote =
        |_, identity| Arc::new(OfflineDrive::new(identity, "not a node")) as Arc<dyn Drive>;
    let mut discovery = ResolvedConfig::load(config, NodeId::new(1))?.discover()?;
    if discovery.has_lost_metadata() {
        // The registry names peers, and only a cluster's startup checks their drives.
        return Err(DiscoveryError::NotBootstrapped);
    }
    discovery.limits = limits.unwrap_or(discovery.limits);
    discovery.format_and_open(None, no_remote)
}

/// The result of inspecting this node's drive directories.
pub struct DriveDiscovery {
    pub(crate) registry: Registry,
    argument_paths: BTreeSet<PathBuf>,
    nodes: BTreeMap<NodeId, NodeAddress>,
    pools: Vec<Pool>,
    allow_weaker_pool: bool,
    sets: Vec<SetLayout<Endpoint>>,
    node_id: NodeId,
    /// Whether the deployment has other nodes.
    has_peers: bool,
    fs_policy: FsPolicy,
    /// Where this node stores the cluster secret.
    pub secret_location: SecretLocation,
    /// The configured master keys. `None` skips the key check, for offline commands.
    pub keys: Option<KmsConfig>,
    /// Pools last known to be pending. A blank directory in one is new rather than a lost drive.
    pub(crate) pending_pools: BTreeSet<u16>,
    /// Whether the peers report a deployment that is already in service.
    pub(crate) joins_existing: bool,
    record: DeploymentRecord,
    dirs: Vec<DriveDir>,
    limits: Limits,
    metadata_dir: Option<MetadataDir>,
    /// The drives whose index the metadata directory lacks. Opening them starts their rebuild.
    lost_metadata: BTreeSet<DrivePosition>,
    /// The drives whose index was found, if the node has a metadata directory.
    pub(crate) intact_metadata: BTreeSet<DrivePosition>,
}

/// Inspects all drive directories of a node without writing. Blocks, with a timeout for hung
/// drives.
///
/// # Errors
///
/// Fails if the directories are unusable or contradict the configuration.
pub fn discover(config: &Config, node_id: NodeId) -> Result<DriveDiscovery, DiscoveryError> {
    discover_with_arguments(config, node_id, local_paths(config, node_id))
}

/// Returns the paths of a node's drives.
pub(crate) fn local_paths(config: &Config, node_id: NodeId) -> BTreeSet<PathBuf> {
    let drives = config.pools.iter().flat_map(|pool| &pool.sets).flatten();
    drives
        .filter(|drive| drive.node == node_id)
        .map(|drive| drive.path.clone())
        .collect()
}

/// Like [`discover`], for a configuration in which the registry has added to the `argument_paths`.
/// An unsuitable directory among those additions stays offline instead of failing the start,
/// because only a running server can remove it.
pub(crate) fn discover_with_arguments(
    config: &Config,
    node_id: NodeId,
    argument_paths: BTreeSet<PathBuf>,
) -> Result<DriveDiscovery, DiscoveryError> {
    let mut sets = configured_sets(&config.pools);
    let mut dirs = inspect_dirs(&sets, node_id, &argument_paths)?;
    let record = DeploymentRecord::load(config, dirs.iter().map(|dir| &dir.path));
    inspect::check_not_too_new(&dirs, record.deployment())?;
    let has_peers = config.nodes.len() > 1;
    if !has_peers {
        reset_interrupted_formats(&mut dirs);
        restore_pool_numbers(&mut sets, &mut dirs);
    }
    check_file_systems(&mut dirs, config.fs_policy)?;
    let is_blank_node = most_common_deployment(&dirs).is_none();
    if is_blank_node {
        reject_unusable(&mut dirs, has_peers)?;
    }
    record.check_not_too_old()?;
    if is_blank_node {
        if !has_peers {
            record.check_deployment(None)?;
        }
        let blanks = dirs.iter().filter(|dir| is_blank(dir));
        record.check_blank_node(&blanks.map(|dir| dir.path.clone()).collect::<Vec<_>>())?;
    } else if record.deployment().is_none() {
        check_unambiguous(&dirs)?;
    }
    capacity::check_capacity(&dirs)?;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let limits = Limits::shared_by(dirs.len(), descriptors_max(), memory_max()).with_read_share(
        dirs.len(),
        memory_max(),
        cores,
    );
    let mut discovery = DriveDiscovery {
        registry: Registry::default(),
        argument_paths,
        nodes: config.nodes.clone(),
        pools: config.pools.clone(),
        allow_weaker_pool: config.allow_weaker_pool,
        sets,
        node_id,
        has_peers,
        fs_policy: config.fs_policy,
        secret_location: SecretLocation::from_config(config),
        keys: Some(config.keys.clone()),
        pending_pools: BTreeSet::new(),
        joins_existing: false,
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

    /// Loads the cluster secret of the drives' deployment. Blocks like [`discover`].
    ///
    /// # Errors
    ///
    /// Fails if the secret is missing, unreadable or not that of this deployment.
    pub fn secret(&self) -> Result<ClusterSecret, SecretError> {
        self.secret_location.find(&self.deployment_drives())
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

    /// Formats the eligible blank directories and opens all usable drives. Blocks like
    /// [`discover`].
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
        self.check_pending_pools()?;
        let known = self.deployment();
        let (agreed, secret) = decision.unzip();
        let deployment = match agreed.or(known) {
            Some(deployment) => deployment,
            None if self.has_peers => return Err(DiscoveryError::NotBootstrapped),
            None => DeploymentId::from_bytes(random()?),
        };
        let (pools, blank) = self.match_directories(deployment)?;
        let secret = match secret {
            Some(agreed) => agreed,
            None if known.is_some() => self.secret()?,
            None => (self.secret_location.load_external()?)
                .unwrap_or(ClusterSecret::from_bytes(random()?)),
        };
        let mut required_keys = RequiredKeys::load(&self.deployment_drives(), &secret);
        if let Some(keys) = &self.keys {
            required_keys = required_keys.check_configured(keys)?;
        }
        self.secret_location.persist(&secret)?;
        let mut topology = self.empty_topology(deployment, secret, required_keys, &remote);
        self.format(&topology, &pools)?;
        topology.dir_policy.requires_mount = has_mounts(&self.dirs);
        self.open_into(&mut topology, &pools)?;
        if topology.fresh && !self.has_peers {
            check_read_quorum(&self.dirs, &self.sets, &pools)?;
        }
        reopen_rolled_back(&topology);
        if known.is_some() && pools.len() + blank.len() > 1 {
            self.add_pools(&mut topology)?;
        }
        write_mount_markers(&self.dirs);
        let open = topology
            .local_handles()
            .filter(|handle| handle.local().is_some());
        let metadata_dir = self.metadata_dir.as_ref().map(MetadataDir::path);
        self.record.save(
            deployment,
            open.map(|handle| handle.path()).chain(metadata_dir),
        );
        // From now on an empty drive is a replacement.
        topology.options.initial_state = RebuildState::Rebuilding;
        // A running node cannot tell a new SSD from one that is about to return.
        if let Some(dir) = &mut topology.options.metadata_dir {
            dir.may_rebuild = false;
        }
        topology.warn_if_secret_on_drives();
        Ok(topology)
    }

    /// Assigns the directories to drive positions. Returns the pools to open, and those whose local
    /// directories are all blank.
    fn match_directories(
        &mut self,
        deployment: DeploymentId,
    ) -> Result<(BTreeSet<u16>, BTreeSet<u16>), DiscoveryError> {
        let known = self.deployment();
        self.check_recorded(deployment)?;
        if known.is_some() {
            check_set_sizes(&self.dirs, deployment, &self.sets)?;
            assign_positions(&mut self.dirs, deployment, &self.sets, self.node_id);
        }
        let mut pools: BTreeSet<u16> = self.sets.iter().map(|set| set.id.0).collect();
        let blank = match known {
            Some(_) => self.blank_pools(&pools),
            None => BTreeSet::new(),
        };
        pools.retain(|pool| !blank.contains(pool));
        if known.is_some() {
            self.defer_replacements(&pools);
            self.check_can_serve(&pools)?;
        }
        Ok((pools, blank))
    }

    /// Builds the topology with no local drive attached.
    fn empty_topology(
        &self,
        deployment: DeploymentId,
        secret: ClusterSecret,
        required_keys: RequiredKeys,
        remote: &impl Fn(NodeId, Identity) -> Arc<dyn Drive>,
    ) -> Topology {
        let fresh = self.deployment().is_none();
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
            failpoints: drive::Failpoints::from_env(),
            ..Options::new(secret.drive_secret())
        };
        let traces = Broadcaster::new();
        let sets = self.sets.iter();
        let sets = sets.map(|set| empty_set(deployment, self.node_id, set, &traces, remote));
        Topology {
            deployment,
            secret,
            secret_location: self.secret_location.clone(),
            row_cache: RowCache::default(),
            has_shares: AtomicBool::new(false),
            record_dir: self.record.directory(),
            required_keys: Mutex::new(required_keys),
            node_id: self.node_id,
            hardware: Hardware {
                sets: sets.collect(),
                nodes: self.nodes.clone(),
                registry: self.registry.clone(),
                argument_paths: self.argument_paths.clone(),
                ..Hardware::default()
            },
            released_drives: Mutex::default(),
            share_lock: Mutex::default(),
            fresh,
            added: BTreeSet::new(),
            dir_policy: DirPolicy {
                requires_mount: false,
                fs_policy: self.fs_policy,
            },
            options,
            traces,
        }
    }

    /// Returns the pools whose local directories are all blank, because they are new or lost.
    fn blank_pools(&self, pools: &BTreeSet<u16>) -> BTreeSet<u16> {
        let is_blank = |pool: &&u16| {
            let mut dirs = self.dirs.iter().filter(|dir| dir.pool == **pool).peekable();
            dirs.peek().is_some() && dirs.all(is_blank)
        };
        pools.iter().filter(is_blank).copied().collect()
    }

    /// Checks that this node can serve: with any drive in a cluster, or else with one readable
    /// pool. The error describes one of `pools`.
    fn check_can_serve(&self, pools: &BTreeSet<u16>) -> Result<(), DiscoveryError> {
        if self.has_peers {
            check_any_usable(&self.dirs)
        } else if self.has_readable_pool() {
            Ok(())
        } else {
            check_read_quorum(&self.dirs, &self.sets, pools)
        }
    }

    /// Defers the formatting of replacement drives, unless this node cannot start without them.
    ///
    /// Whether a drive can be rebuilt depends on remote drives, which are not reachable yet.
    fn defer_replacements(&mut self, pools: &BTreeSet<u16>) {
        let dirs = |pool: u16| self.dirs.iter().filter(move |dir| dir.pool == pool);
        let usable =
            |dir: &&DriveDir| dir.rejection.is_none() && drive_format(&dir.found).is_some();
        let is_intact = |pool: &u16| 2 * dirs(*pool).filter(usable).count() > dirs(*pool).count();
        let has_intact_pool = (pools - &self.pending_pools).iter().any(is_intact);
        // Formatting would hide that a pool is lost, and take the place of its missing mounts.
        self.defer_formatting(&self.possibly_unreadable_pools(pools));
        if self.has_peers && has_intact_pool {
            self.defer_formatting(&(pools - &self.pending_pools));
        }
    }

    /// Prevents all blank directories from being formatted, and lost metadata from being replaced.
    pub(crate) fn disable_formatting(&mut self) {
        if let Some(dir) = &mut self.metadata_dir {
            dir.may_rebuild = false;
        }
        let pools = self.sets.iter().map(|set| set.id.0).collect();
        self.defer_formatting(&pools);
    }

    fn defer_formatting(&mut self, pools: &BTreeSet<u16>) {
        let dirs = self.dirs.iter_mut();
        let blank = dirs.filter(|dir| pools.contains(&dir.pool) && is_blank(dir));
        blank.for_each(|dir| dir.reject(EMPTY_DIR));
    }

    fn log_formatting(&self, topology: &Topology, pools: &BTreeSet<u16>) {
        let dirs = self.dirs.iter().filter(|dir| pools.contains(&dir.pool));
        let selected = dirs.filter(|dir| dir.rejection.is_none() && is_blank(dir));
        let paths: Vec<&PathBuf> = selected.map(|dir| &dir.path).collect();
        let purpose = if topology.fresh && !self.joins_existing {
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

    /// Formats the blank directories of `pools`.
    ///
    /// A failure normally leaves that drive offline. It is fatal in a new pool of a single node,
    /// and if a new node is left without a majority of its drives, which it needs to reconstruct
    /// the cluster secret.
    fn format(&mut self, topology: &Topology, pools: &BTreeSet<u16>) -> Result<(), DiscoveryError> {
        self.log_formatting(topology, pools);
        let new = self.blank_pools(pools);
        let mut usable = self.blank_dirs().len();
        let total = self.dir_count();
        let selected = self.dirs.iter().filter(|dir| pools.contains(&dir.pool));
        // Undo an interrupted format completely first: drives from two attempts would belong to
        // different deployments.
        for dir in selected.filter(|dir| dir.partly_formatted) {
            let path = dir.path.clone();
            drive::unformat(&path).map_err(|source| drive::FormatError::Io { path, source })?;
        }
        let dirs = self.dirs.iter_mut();
        let dirs = dirs.filter(|dir| dir.rejection.is_none() && pools.contains(&dir.pool));
        for dir in dirs {
            let set = self.sets.get(dir.set);
            if let (Some(set), PathState::Empty { .. } | PathState::Missing) = (set, &dir.found) {
                let drive = DriveId::from_bytes(random()?);
                let identity = identity_at(topology.deployment, set.id, dir.index, drive);
                let geometry = set.classes.standard;
                let secret = &topology.options.secret;
                let note = topology.initial_share_file(dir.set, dir.index);
                match drive::format(&dir.path, &identity, geometry, secret, note.as_deref()) {
                    Ok(created) => dir.found = PathState::Formatted(created),
                    Err(error) => {
                        usable -= 1;
                        let too_few = topology.fresh && 2 * usable <= total;
                        if too_few || !self.has_peers && new.contains(&dir.pool) {
                            return Err(error.into());
                        }
                        dir.reject(without_path(&error.to_string(), &dir.path));
                    }
                }
            }
        }
        Ok(())
    }

    /// Opens the drives of `pools` in parallel.
    fn open_into(
        &mut self,
        topology: &mut Topology,
        pools: &BTreeSet<u16>,
    ) -> Result<(), DiscoveryError> {
        let options = &topology.options;
        let is_selected = |dir: &DriveDir| pools.contains(&dir.pool);
        let work = |dir: &DriveDir| {
            let path = dir.path.clone();
            let options = options.clone();
            let identity = drive_format(&dir.found).map(|drive| drive.identity.clone());
            let identity = identity.filter(|_| dir.rejection.is_none() && is_selected(dir));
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
        self.check_can_serve(pools)?;
        for dir in self.dirs.iter().filter(|dir| is_selected(dir)) {
            let Some(reason) = &dir.rejection else {
                continue;
            };
            tracing::error!(path = %dir.path.display(), reason, "drive is offline");
            let is_member = |drive: &&DriveFormat| drive.identity.deployment == topology.deployment;
            let member = drive_format(&dir.found).filter(is_member);
            let member = member.and_then(|drive| find_position(topology.sets(), &drive.identity));
            let local_handle = |(set, index): (usize, usize)| {
                let handle = topology.handle(set, index);
                handle.filter(|handle| handle.node() == topology.node_id)
            };
            let handle = member
                .and_then(local_handle)
                .or_else(|| local_handle((dir.set, dir.index)));
            if let Some(handle) = handle.filter(|handle| handle.local().is_none()) {
                handle.detach(reason);
            }
        }
        Ok(())
    }
}

/// Runs a drive operation to completion from a blocking thread.
fn block_on<T>(work: impl Future<Output = T>) -> Result<T, DiscoveryError> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().build();
    Ok(runtime
        .map_err(|_| DiscoveryError::Interrupted)?
        .block_on(work))
}

/// Attaches a drive at the position recorded in its identity.
fn attach_drive(topology: &mut Topology, dir: &DriveDir, drive: LocalDrive, identity: &Identity) {
    if drive.status() == Status::ReadOnly {
        tracing::error!(path = %dir.path.display(), "drive is read-only");
    }
    let pos = find_position(topology.sets(), identity);
    let handle =
        pos.and_then(|(set, index)| topology.hardware.sets.get_mut(set)?.drives.get_mut(index));
    if let Some(handle) = handle {
        let endpoint = Endpoint {
            node: topology.node_id,
            path: dir.path.clone(),
        };
        *handle = Arc::new(DriveHandle::new_local(endpoint, drive, &topology.traces));
    }
}

/// Builds a set of handles whose drives are not identified yet.
fn empty_set(
    deployment: DeploymentId,
    node_id: NodeId,
    set: &SetLayout<Endpoint>,
    traces: &TraceChannel,
    remote: &impl Fn(NodeId, Identity) -> Arc<dyn Drive>,
) -> SetLayout<Arc<DriveHandle>> {
    let handle = |(index, endpoint): (usize, &Endpoint)| {
        let identity = identity_at(deployment, set.id, index, UNKNOWN_DRIVE_ID);
        Arc::new(if endpoint.node == node_id {
            DriveHandle::new_offline(endpoint.clone(), identity, traces)
        } else {
            let drive = remote(endpoint.node, identity);
            DriveHandle::new_remote(endpoint.clone(), drive)
        })
    };
    SetLayout {
        id: set.id,
        pattern: set.pattern.clone(),
        classes: set.classes,
        drives: set.drives.iter().enumerate().map(handle).collect(),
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
