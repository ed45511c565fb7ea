//! Errors that prevent a node from joining its deployment.

use node_drives::error::DiscoveryError;
use node_drives::state_init::StateInitError;
use types::DeploymentId;

/// An error that prevents a node from joining its cluster.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// No root credential is configured, so nodes cannot authenticate each other.
    #[error(
        "cluster nodes authenticate each other with the root credential: set MINIO_ROOT_USER and \
         MINIO_ROOT_PASSWORD to the same values on all nodes. Unlike MinIO, Sarsen has no default"
    )]
    NoCredential,
    /// The arguments name no peers, and the registry has another address for this node.
    #[error(
        "these drives belong to a cluster, and this server does not listen at {0}; start it at that \
         address, or list the drives of all nodes as URLs"
    )]
    AddressChanged(String),
    /// The configured cluster secret differs from the cluster's.
    #[error("SARSEN_CLUSTER_SECRET does not match the cluster's secret")]
    SecretMismatch,
    /// Neither this node's drives nor its peers supply the cluster state.
    #[error("too few drives and nodes are online to read the cluster state")]
    Detached,
    /// The local drives and the peers belong to different deployments.
    #[error("this node's drives belong to deployment {local}, and the other nodes to {peers}")]
    DeploymentMismatch {
        /// The deployment of the local drives.
        local: DeploymentId,
        /// The deployment of the peers.
        peers: DeploymentId,
    },
    /// Bootstrapping or joining failed.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// The drives could not be opened.
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    /// The cluster state could not be initialized or does not match the drives.
    #[error(transparent)]
    StateInit(#[from] StateInitError),
    /// The cluster state could not be opened.
    #[error(transparent)]
    ClusterState(#[from] cluster_state::Error),
    /// Node certificates could not be created.
    #[error(transparent)]
    Rpc(#[from] rpc::Error),
    /// A target of the audit log could not be opened.
    #[error("cannot start: {0}")]
    Audit(#[source] std::io::Error),
    /// Gossip could not be started.
    #[error(transparent)]
    Membership(#[from] membership::Error),
}

impl ClusterError {
    /// Returns whether the node can start once its drives have a `.sarsen-data` directory.
    pub fn needs_data_dirs(&self) -> bool {
        matches!(
            self,
            Self::Discovery(DiscoveryError::NoDataDirs)
                | Self::Bootstrap(BootstrapError::Discovery(DiscoveryError::NoDataDirs))
        )
    }
}

/// An error in bootstrapping or joining a deployment.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// This node's configuration or clock differs from that of most peers.
    #[error("this node {0}; configure it like the other nodes")]
    ConfigMismatch(String),
    /// The Paxos acceptor state could not be read or written.
    #[error("failed to read or write the bootstrap state: {0}")]
    Storage(#[from] std::io::Error),
    /// The operating system's random number generator failed.
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
}
