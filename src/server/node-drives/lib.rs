//! Manages a node's drives: discovers, formats, admits and reattaches them, and opens the cluster
//! state and the store on them.
//!
//! "Commit rule N" in comments refers to `docs/internals/commit-protocol.md`.
//!
//! # Invariants
//!
//! - Discovery inspects all directories before it writes to any.
//! - A position in an erasure set keeps its [`drive_handle::DriveHandle`] when its drive changes.
//! - A drive that lost acknowledged writes counts toward quorum again only after a rebuild, unless
//!   an operator accepts the loss.

pub(crate) mod activation;
#[cfg(test)]
mod bit_flip_tests;
pub mod degraded;
pub mod discovery;
pub mod drive_handle;
#[cfg(test)]
pub(crate) mod fixture;
pub(crate) mod initial_layout;
pub mod layout_view;
pub(crate) mod offline_drive;
pub mod reattach;
pub mod rows;
pub mod sharing;
pub mod state_init;
pub mod status;
pub(crate) mod store_setup;
pub(crate) mod unreadable_index;
