//! Makes a node part of its deployment: bootstrap, joining, the node CA, forced recovery and the
//! services that nodes provide to each other.
//!
//! Start reading at [`join_deployment`].
//!
//! "Commit rule N" in comments refers to `docs/internals/commit-protocol.md`.
//!
//! # Invariants
//!
//! - A single node is a cluster of one. It has the same components, but starts none of the tasks
//!   that serve peers, and accepts no peer. It restarts when it gains one.
//! - An empty node never bootstraps a cluster while it can reach an existing member.
//! - Only an authenticated node receives the cluster secret.
//! - Nodes and drives keep their numbers when the drive arguments change.

mod acceptor_storage;
mod admitted_drives;
mod bootstrapper;
mod ca_sync;
mod data_loss;
mod error;
mod forwarding;
mod handle;
mod initial_drives;
mod join_log;
mod lease_allocator;
mod local_drives;
mod messages;
mod network;
mod node_ca;
mod opening;
mod own_address;
mod peer_acceptor;
pub mod recovery;
mod registration;
mod registry_sync;
mod relay;
mod root_key;
mod secret_update;
mod services;
mod share_exchange;
mod startup;
mod waiting;

pub use error::ClusterError;
pub use handle::{ClusterHandle, ServingStatus};
pub use join_log::{JoinCaller, JoinMonitor};
pub use node_ca::CaManager;
pub use opening::check_drives;
pub use own_address::is_local;
pub use peer_acceptor::PeerAcceptor;
pub use registry_sync::commit_registry;
pub use root_key::RootKey;
pub use secret_update::SecretUpdate;
pub use startup::{JoinedNode, join_deployment};
pub use waiting::poll_briefly;
