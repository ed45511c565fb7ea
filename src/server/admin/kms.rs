//! Handlers for master keys, and for the batch jobs that re-wrap object keys after a rotation.

pub(crate) mod batch;
pub(crate) mod master_keys;
