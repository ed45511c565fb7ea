//! A low-overhead S3 client for load generation.
//!
//! On two cores, a slow client would be the bottleneck. This one writes HTTP/1.1 directly, reuses
//! connections, signs once per request and generates bodies without copying.

pub mod body;
pub mod connection;
pub mod list;
mod operation;
pub mod payload;
pub mod report;
pub mod run;
pub mod sign;
pub mod socket;
