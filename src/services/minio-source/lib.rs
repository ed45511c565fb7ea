//! Presents the drives of a stopped MinIO to `migrate` as a running one.
//!
//! A [`Source`] responds in this process to the S3 and admin requests that a pass sends to a MinIO
//! source, and to no others. [`Source::survey`] names what cannot be read before a pass starts.
//!
//! # Invariants
//!
//! - What cannot be read is never reported as absent. The request fails, unless the operator has
//!   accepted the loss ([`Options::accepts`]).
//! - An accepted loss gives no user or client a right that it lacked on MinIO.
//! - Files are removed only with [`Options::moves`], and only when the caller has deleted every
//!   version of their key.
//! - Memory use does not depend on the number of readable keys.

mod bucket;
mod cache;
mod config;
mod error;
mod headers;
mod iam;
mod listing;
mod objects;
mod response;
mod router;
mod source;
mod survey;

pub use error::{Error, Obstacle};
pub use source::{Accepts, Options, Source};
pub use survey::Survey;
