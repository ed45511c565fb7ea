//! Makes a node part of its deployment: bootstrap, joining, the registry, forced recovery and the
//! services that nodes provide to each other.
//!
//! Start reading at [`start_node`].
//!
//! "Commit rule N" in comments refers to `docs/internals/commit-protocol.md`.
//!
//! # Invariants
//!
//! - An empty node never bootstraps a cluster while it can reach an existing member.
//! - Only an authenticated node receives the cluster secret.
//! - Nodes and drives keep their numbers when the drive arguments change.

mod acceptor_storage;
mod admitted_drives;
mod argument_sync;
mod bootstrapper;
mod ca_sync;
mod context;
mod data_loss;
mod event_spool;
mod forwarding;
mod growth;
mod handle;
pub mod initial_buckets;
mod initial_drives;
mod join_log;

mod lease_allocator;
mod local_drives;
mod messages;
pub mod node_ca;
mod peer_acceptor;
pub mod recovery;
pub(crate) mod registry;
mod registry_admin;
mod registry_sync;
mod relay;
mod resolved_config;
pub mod root_key;
mod services;
mod share_exchange;
mod single_node;
mod startup;

pub use argument_sync::follow_arguments;
pub use context::StartupContext;
pub use handle::{ClusterHandle, ServingStatus};
pub use peer_acceptor::{PeerAcceptor, audit_joins};
pub use registry::DriveGroup;
pub use registry_admin::{
    RegistryError, add_endpoints, is_group_drained, is_safe_to_unplug, pinned_drives, remove_drives,
};
pub use resolved_config::ResolvedConfig;
pub(crate) use services::RaftRpcClient;
pub use startup::{ClusterError, StartedNode, check_drives, start_node};
