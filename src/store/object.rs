//! Operations on one object within its erasure set. Changes run on the leaseholder.

mod delete;
pub(crate) mod get;
mod put;
