//! Drive discovery: inspects the configured directories, and finds their deployment and its secret.

mod capacity;
mod dry_run;
mod inspect;
mod metadata_dir;
mod open;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use cluster_state::{ClusterSecret, SecretHistory};
use drive::{DriveFormat, Limits, MetadataDir};
use placement::ConfiguredParity;
use server_config::{Endpoint, KmsConfig, NodeAddress};
use server_host::fs_check::FsPolicy;
use server_host::{descriptors_max, memory_max};
use types::{DeploymentId, DriveNumber, Geometry, NodeId};

use crate::deployment_record::DeploymentRecord;
use crate::directories::drive_format;
use crate::discovery::inspect::{
    DriveDir, check_file_systems, check_unambiguous, count_deployments, inspect_dirs, is_blank,
    most_common_deployment, reject_unusable, reset_interrupted_formats,
};
use crate::error::{DiscoveryError, SecretError};
use crate::registry::{Arguments, Registry};
use crate::resolved_config::ResolvedConfig;
use crate::topology::{SecretCheck, SecretSources};

pub(crate) use inspect::{EMPTY_DIR, MOUNT_MISSING};
pub use metadata_dir::{SourceShortage, remove_obsolete_metadata};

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
    pub secret_sources: SecretSources,
    /// The earlier secrets from a peer or a backup, encrypted and in hexadecimal, or else empty.
    pub received_history: String,
    /// The configured master keys. `None` skips the key check, for offline commands.
    pub keys: Option<KmsConfig>,
    record: DeploymentRecord,
    dirs: Vec<DriveDir>,
    /// Each drive's share of the process limits.
    pub(crate) limits: Limits,
    metadata_dir: Option<MetadataDir>,
    /// The drives whose index the metadata directory lacks. Opening them starts their rebuild.
    lost_metadata: BTreeSet<DriveNumber>,
    /// The drives whose index was found, if the node has a metadata directory.
    pub intact_metadata: BTreeSet<DriveNumber>,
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
    pub fn discover(&self) -> Result<DriveDiscovery, DiscoveryError> {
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
    pub fn recorded_deployment(&self) -> Option<DeploymentId> {
        self.record.deployment()
    }

    /// Returns the file that records this node's deployment.
    pub fn record_path(&self) -> Option<PathBuf> {
        self.record.path.clone()
    }

    /// Checks a deployment against the record in the state directory.
    ///
    /// # Errors
    ///
    /// Fails if the state directory names another deployment.
    pub fn check_recorded(&self, deployment: DeploymentId) -> Result<(), DiscoveryError> {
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
    pub fn secret_history(&self) -> Result<SecretHistory, SecretError> {
        Ok(self.secret_check().open(&self.secret()?)?)
    }

    /// Reads what is needed to check a secret against the drives. Blocks, with a timeout.
    pub fn secret_check(&self) -> SecretCheck {
        let directory = self.record.directory();
        SecretCheck::read(
            &self.deployment_drives(),
            directory.as_deref(),
            &self.received_history,
        )
    }

    /// Returns the formatted drives that belong to [`Self::deployment`].
    pub fn deployment_drives(&self) -> Vec<(&Path, &DriveFormat)> {
        let deployment = self.deployment();
        let drives = self.dirs.iter();
        let drives = drives.filter_map(|dir| Some((&*dir.path, drive_format(&dir.found)?)));
        let drives = drives.filter(|(_, drive)| Some(drive.identity.deployment) == deployment);
        drives.collect()
    }

    /// Returns the number of drive directories on this node.
    pub fn dir_count(&self) -> usize {
        self.dirs.len()
    }

    /// Returns the directories that are empty or missing.
    pub fn blank_dirs(&self) -> Vec<PathBuf> {
        let blanks = self.dirs.iter().filter(|dir| is_blank(dir));
        blanks.map(|dir| dir.path.clone()).collect()
    }

    /// Returns the erasure code of the layout when this node last ran.
    fn geometry(&self) -> Geometry {
        self.registry.code.geometry(self.parity)
    }

    /// Whether all rows had parity when this node last ran.
    pub fn has_parity(&self) -> bool {
        self.registry.code.parity > 0
    }
}

/// Returns how many intact drives any possible row has, if `missing` drives of the layout are not.
fn worst_case_intact(geometry: Geometry, missing: usize) -> usize {
    geometry.drives().saturating_sub(missing)
}
