//! Formats the new drives that discovery has found, and opens all usable ones.

use std::path::PathBuf;
use std::sync::Arc;

use cluster_state::{ClusterSecret, StateCipher};
use drive::{
    Drive, DriveFormat, Identity, LocalDrive, MetadataDir, Options, PathState, RebuildState, Status,
};
use health::drives_to_read;
use parking_lot::Mutex;
use server_config::Endpoint;
use types::{DeploymentId, DriveId, DriveNumber, NodeId};

use crate::directories::{OPEN_TIMEOUT, drive_format, run_until_stalled};
use crate::discovery::inspect::{
    DriveDir, EMPTY_DIR, assign_positions, check_any_usable, check_read_quorum, has_mounts,
    is_blank, is_usable, write_mount_markers,
};
use crate::discovery::{DriveDiscovery, worst_case_intact};
use crate::drive_handle::{DriveHandle, open_drive, unidentified, without_path};
use crate::error::{DiscoveryError, SecretError, random};
use crate::topology::{
    DirPolicy, Hardware, RequiredKeys, RowCache, SecretLocation, SecretStore, Topology,
    reopen_rolled_back,
};

impl DriveDiscovery {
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
    pub(super) fn match_directories(
        &mut self,
        deployment: DeploymentId,
    ) -> Result<(), DiscoveryError> {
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
        let traces = Arc::default();
        let drives = DriveNumber::all()
            .zip(self.endpoints.clone())
            .map(|(number, endpoint)| {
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
    pub fn disable_formatting(&mut self) {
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
        let opened = run_until_stalled(jobs, OPEN_TIMEOUT, &options.progress);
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
    if let Some(handle) = topology.hardware.drives.get_mut(identity.number.index()) {
        let endpoint = Endpoint {
            node: topology.node_id,
            path: dir.path.clone(),
        };
        *handle = Arc::new(DriveHandle::new_local(endpoint, drive, &topology.traces));
    }
}
