//! Makes a node part of its deployment: bootstrap, joining, pool expansion, forced recovery and the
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
//! - Nodes and pools keep their numbers when the drive arguments change.

mod acceptor_storage;
mod admitted_drives;
mod bootstrapper;
mod ca_sync;
mod context;
mod data_loss;
mod expansion;
mod forwarding;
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
mod single_node;
mod startup;

pub use context::StartupContext;
pub use expansion::drives_known_to_all;
pub use handle::{ClusterHandle, ServingStatus};
pub use peer_acceptor::{PeerAcceptor, audit_joins};
pub use registry_admin::{
    RegistryError, add_endpoints, is_pool_empty, is_safe_to_unplug, pinned_drives, remove_drives,
};
pub use resolved_config::ResolvedConfig;
pub(crate) use services::RaftRpcClient;
pub use single_node::start_single_node;
pub use startup::{ClusterError, StartedNode, check_drives, start_node};
