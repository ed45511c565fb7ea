//! Who is alive, and what each node says of itself: gossip.
//!
//! The protocol is chitchat's. This room gives it a transport, so that it travels with all other
//! node traffic, and judges liveness by the heartbeats that it spreads. What is known here is
//! seconds old and never proof of anything: leases and votes are the ledger's.
//!
//! This room must not know connections, certificates, drives or objects.

mod error;
mod failure_detector;
mod gossip;
mod node_status;
mod transport;
mod validator;

pub use error::Error;
pub use gossip::{Member, Membership};
pub use node_status::{NodeDriveStatus, NodeHealStatus, NodeStatus};
pub use transport::GossipOutbox;
