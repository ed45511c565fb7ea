//! Between two nodes: who they are to each other, and what one asks of the other.
//!
//! [`Host`] serves, [`Peers`] calls; in between is mutual TLS under the deployment's own
//! [`Authority`]. A node's drives are [`RemoteDrive`]s to the others. A node that has no part of the
//! cluster's secret yet talks through [`join`], and so do operators' commands. This room must not know what the bytes of a call
//! mean, who holds a slot, or what an object is.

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
