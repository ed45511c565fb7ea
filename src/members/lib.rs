//! Who is alive, and what each node says of itself: gossip.
//!
//! The protocol is chitchat's. This room gives it a transport, so that it travels with all other
//! node traffic, and judges liveness by the heartbeats that it spreads. What is known here is
//! seconds old and never proof of anything: leases and votes are the ledger's.
//!
//! This room must not know connections, certificates, drives or objects.

mod error;
mod facts;
mod members;
mod pulse;
mod sieve;
mod wire;

pub use error::Error;
pub use facts::{DriveFact, Facts, HealFact};
pub use members::{Member, Members};
pub use wire::Post;
