//! The reasons for which the server cannot start or continue.

use std::io;

use node_join::ClusterError;
use server_import::DirectoryError;
use server_telemetry::logging;

/// An error that prevented the server from starting.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Logging could not be initialized.
    #[error(transparent)]
    Telemetry(#[from] logging::Error),
    /// TLS certificates could not be loaded.
    #[error(transparent)]
    Tls(#[from] server_host::certs::Error),
    /// The listen address could not be bound.
    #[error(transparent)]
    Bind(io::Error),
    /// This node is not listed in the drive arguments.
    #[error(transparent)]
    Config(#[from] server_config::Error),
    /// This node could not open its drives or the cluster state, or join its cluster.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The node cannot keep its data beside MinIO's.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The node has prepared its empty drives like those of its peers, and must start again.
    #[error("the other nodes keep their data in DRIVE/.sarsen-data")]
    DataDirsCreated,
    /// The setup file is invalid. Only `--check` fails for this.
    #[error(transparent)]
    Setup(#[from] setup::Error),
    /// Erasure coding or hashing gave wrong results on this machine.
    #[error(
        "the erasure coding and hashing self-test failed: this machine may have faulty hardware"
    )]
    SelfTest,
    /// The node must not continue, for example because it found data of a newer release.
    #[error("{0}")]
    Aborted(String),
    /// An operating system call failed.
    #[error("cannot start: {0}")]
    System(#[from] io::Error),
}
