//! RPC between the nodes of a deployment: gRPC over mutual TLS (`proto/node.proto`).
//!
//! [`RpcServer`] serves a node's services and drives. [`Peers`] calls other nodes, and exposes
//! their drives as [`RemoteDrive`]s. Nodes that do not have the cluster secret yet, and operator
//! commands, use the password-authenticated [`join`] protocol instead.
//!
//! # Invariants
//!
//! A peer is identified by its certificate from the deployment's [`CertificateAuthority`], never by
//! its address. Every call has a timeout, and its [`CallError`] tells whether it may have been
//! executed. Payloads are opaque: this crate does not interpret leases or objects.
//!
//! # Examples
//!
//! ```
//! use std::time::Duration;
//!
//! use bytes::Bytes;
//! use rpc::{CallError, Peers, Service};
//! use types::NodeId;
//!
//! async fn call_node_two(peers: &Peers, request: Bytes) -> Result<Bytes, CallError> {
//!     peers.call(NodeId::new(2), Service::Node, request, Duration::from_secs(2)).await
//! }
//! ```

mod admissions;
mod bulk;
mod channel;
mod codec;
mod credentials;
mod drive_error;
#[cfg(test)]
mod drive_tests;
#[cfg(feature = "fuzz")]
pub mod fuzz;
pub mod join;
mod mismatch;
mod mux_client;
mod mux_server;
mod node_client;
mod pages;
mod peers;
mod protocol;
mod reader;
mod remote_drive;
mod server;
mod service;
mod shard_pins;
mod socket;
mod stage;
#[cfg(test)]
mod tests;
mod watermarks;
/// The messages of `proto/node.proto`.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::wildcard_imports,
    clippy::too_many_lines,
    clippy::large_enum_variant,
    reason = "generated"
)]
mod proto {
    tonic::include_proto!("sarsen.node");
}

pub use admissions::{Admission, AdmittedDrives};
pub use credentials::{
    CertificateAuthority, Credentials, Error, JOIN_ALPN, NODE_ALPN, OPERATOR_ALPN, Probe,
};
pub use join::{JoinError, JoinKey, join_server_config};
pub use mismatch::MismatchLogger;
pub use peers::{CallError, Peers};
pub use remote_drive::RemoteDrive;
pub use server::{RpcFuture, RpcHandler, RpcRejection, RpcServer, Service};
pub use socket::{Socket, buffered_socket, enlarge_write_buffer};
