//! Handlers for the standby site and for rate limits.

pub(crate) mod standby;
pub(crate) mod tenants;
