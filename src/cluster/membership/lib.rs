//! Failure detection and node status, by gossip.
//!
//! Nodes exchange heartbeats and status through a [`GossipOutbox`], so that gossip shares the
//! transport of all other node traffic. Liveness is derived from the heartbeats.
//!
//! # Invariants
//!
//! The view is eventually consistent and may be seconds old. It is not proof of anything: leases
//! and quorum membership come from the cluster state. This crate does not handle connections,
//! certificates, drives or objects.
//!
//! # Examples
//!
//! ```
//! use membership::Membership;
//!
//! fn count_ready_nodes(cluster: &Membership) -> usize {
//!     cluster.live_members().filter(|member| member.status.ready).count()
//! }
//! ```

mod error;
mod failure_detector;
mod gossip;
mod node_status;
mod records;
mod wire;

pub use error::Error;
pub use gossip::{GossipOutbox, Member, Membership};
pub use node_status::{DriveBacking, NodeDriveStatus, NodeHealStatus, NodeStatus};
