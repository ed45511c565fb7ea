//! Bulk jobs: point-in-time restore, undelete, delete, copy and move (decision 0093).
//!
//! # Invariants
//!
//! - A job has no access to the store. It sends S3 requests with the credential and address of its
//!   caller, so it can do nothing that the caller could not do at that moment.
//! - It leaves alone every key that changed after its cutoff, and each of its writes is conditional
//!   on the version that it listed. Repeating a part of a job is therefore harmless, even while
//!   another node still runs it.
//! - A reversible action only adds versions. The S3 handler enforces that for each write.

mod batches;
mod copy;
mod execute;
mod failure;
mod pass;
mod plan;
mod request;
mod scan;
mod service;

pub use request::{normalize, undo_request};
pub use service::{BulkService, CallerConnector};
