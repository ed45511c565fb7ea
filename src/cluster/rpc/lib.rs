//! RPC between the nodes of a deployment: gRPC over mutual TLS (`proto/`).
//!
//! [`RpcServer`] serves a node's services and drives. [`Peers`] calls other nodes, and exposes
//! their drives as [`RemoteDrive`]s. Nodes that do not have the cluster secret yet, and operator
//! commands, use the password-authenticated [`join`] protocol instead.
//!
//! "Commit rule N" in comments refers to `docs/internals/commit-protocol.md`.
//!
//! # Invariants
//!
//! A peer is identified by its certificate from the deployment's [`CertificateAuthority`], never by
//! its address. Every call has a timeout, and its [`CallError`] tells whether it may have been
//! executed. This crate does not interpret leases or objects.
//!
//! # Examples
//!
//! ```
//! use std::time::Duration;
//!
//! use proto::admin::{KeyConfigRequest, KeyConfigResponse};
//! use rpc::{CallError, Peers};
//! use types::NodeId;
//!
//! async fn key_config(peers: &Peers, node: NodeId) -> Result<KeyConfigResponse, CallError> {
//!     peers.call_admin(node, KeyConfigRequest {}, Duration::from_secs(2)).await
//! }
//! ```

mod admissions;
mod bulk;
mod channel;
mod channel_group;
mod credentials;
mod drive_error;
mod drive_status;
#[cfg(test)]
mod drive_tests;
#[cfg(feature = "fuzz")]
pub mod fuzz;
pub mod join;
mod mismatch;
mod mux_client;
mod mux_server;
mod node_client;
mod on_demand;
mod packet_loss;
mod pages;
mod peers;
mod protocol;
mod reader;
mod remote_drive;
mod resolver;
mod server;
mod service;
mod shard_copy;
mod shard_pins;
mod socket;
mod stage;
#[cfg(test)]
mod tests;
mod traffic;
mod unary;
mod watermarks;

pub use admissions::{Admission, AdmittedDrives};
pub use credentials::{
    CertificateAuthority, Credentials, Error, JOIN_ALPN, NODE_ALPN, OPERATOR_ALPN, Probe,
};
pub use join::{JoinError, JoinKey, join_server_config};
pub use mismatch::MismatchLogger;
pub use peers::{CallError, Peers};
pub use protocol::PROTOCOL_VERSIONS;
pub use remote_drive::RemoteDrive;
pub use server::{RelayRequest, RpcFuture, RpcHandler, RpcServer};
pub use socket::{Socket, buffered_socket, enlarge_write_buffer};
pub use traffic::Traffic;

// Only the benchmark uses it.
#[cfg(feature = "jemalloc")]
use tikv_jemallocator as _;
