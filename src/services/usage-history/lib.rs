//! The daily history of usage by bucket, tag and user (`docs/internals/usage-history.md`).
//!
//! Each day is one object in the internal bucket. Every node's [`Recorder`] adds its requests to
//! that object, and the Raft leader's also a [`Sample`] of what is stored. A [`Query`] reads the
//! objects together with what the nodes have not saved yet.
//!
//! # Invariants
//!
//! - Adding a batch of requests to a day for the second time changes nothing.
//! - A day that cannot be read is never replaced.
//! - A day without a sample has no stored figures. They are not zero.

mod csv;
mod day;
mod figures;
mod query;
mod record;
mod recorder;
mod storage;
mod unsaved;

pub use csv::to_csv;
pub use day::Day;
pub use figures::{Selection, Viewer, principal_of};
pub use query::Query;
pub use recorder::{NodeReport, Recorder, Sample};

/// A failure to read or write the history.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The internal bucket has failed.
    #[error(transparent)]
    Bucket(#[from] internal_bucket::Error),
    /// The record of a day cannot be encoded or decoded.
    #[error("the record is malformed")]
    Malformed,
}
