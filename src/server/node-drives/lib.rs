//! Manages a node's drives: discovers, formats, admits and reattaches them, and opens the cluster
//! state and the store on them.
//!
//! Start reading at [`discovery`], which results in a [`topology::Topology`].
//!
//! "Commit rule N" in comments refers to `docs/internals/commit-protocol.md`.
//!
//! # Invariants
//!
//! - Discovery inspects all directories before it writes to any.
//! - A position in an erasure set keeps its [`drive_handle::DriveHandle`] when its drive changes.
//! - A drive that lost acknowledged writes counts toward quorum again only after a rebuild, unless
//!   an operator accepts the loss.

pub mod activation;
#[cfg(test)]
mod bit_flip_tests;
pub mod committed_parities;
pub mod degraded;
pub mod deployment_record;
pub mod directories;
pub mod discovery;
pub mod drive_handle;
pub mod error;
#[cfg(any(test, feature = "fixture"))]
pub mod fixture;
pub mod initial_layout;
pub mod minio_drive;
pub mod offline_drive;
pub mod parity_guard;
pub mod reattach;
pub mod registry;
pub mod resolved_config;
pub mod sharing;
pub mod state_init;
pub mod status;
pub mod store_setup;
pub mod topology;
pub mod tracer;
pub mod unreadable_index;
