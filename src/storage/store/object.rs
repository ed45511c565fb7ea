//! Operations on one object within its erasure set. Changes run on the leaseholder.

mod delete;
pub(crate) mod foreign;
mod gaps;
pub(crate) mod get;
pub(crate) mod history;
pub(crate) mod lock;
pub(crate) mod put;
pub(crate) mod revision;
