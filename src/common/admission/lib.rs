//! Admission control: divides the resources of a node among its clients
//! (`docs/internals/requests.md`).
//!
//! Every request is charged to an [`Account`]. Handlers acquire a [`Permit`] for each
//! [`Resource`] through the request's [`Connection`], which also applies the rate limits, shares
//! the CPU, and ends the request if its credential is revoked.
//!
//! # Invariants
//!
//! - Only administrators can use the reserve of a resource.
//! - Public callers, who have a link or no credential, together use at most half of a resource,
//!   except for downloads.
//! - Waiting requests are served in the order of how little their accounts hold.

mod allocator;
mod bucket_stats;
mod connection;
mod control;
mod limit;
mod meter;
mod network;
mod pool;
mod slow_client;
mod table;
mod turns;
mod usage_counters;

pub use admin_types::tenants::CallerClass;
pub use allocator::Account;
pub use bucket_stats::{BucketRequest, BucketStats, TTFB_SECONDS};
pub use connection::{Buffering, Connection, DOWNLOAD_PIECE_LEN, Proposal};
pub use control::{AdmissionControl, Occupancy};
pub use limit::{Limit, Resource};
pub use meter::{Meters, Traffic, busiest};
pub use network::client_network;
pub use pool::Permit;
pub use slow_client::SlowClientDetector;
pub use usage_counters::{BucketLabels, DayCounts, RequestCounts, UsageCharge, UsageCounters};

#[cfg(test)]
mod tests;
