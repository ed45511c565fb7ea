//! A low-overhead S3 client for load generation, and baseline benchmarks to compare against.
//!
//! On two cores, a slow client would be the bottleneck. This one writes HTTP/1.1 directly, reuses
//! connections, signs once per request and generates bodies without copying.

pub mod baseline_server;
pub mod body;
pub mod commit_files;
pub mod connection;
pub mod list;
pub mod md5;
pub mod report;
pub mod run;
pub mod sign;
pub mod socket;
