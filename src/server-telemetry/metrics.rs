//! This node's counters and its Prometheus endpoints.
//!
//! Metrics use MinIO's version 2 names where the meaning is the same, so that existing dashboards
//! keep working.

mod history;
mod page;
mod process;
mod render;
mod snapshot;
mod state_usage;
mod usage;
mod v3;

pub use history::{MetricsReading, SampleBuffer};
pub(crate) use render::render;
pub(crate) use snapshot::Section;
pub use snapshot::{DriveSnapshot, HealSnapshot, MetricsSnapshot, ScanProgress};
pub use state_usage::StateUsage;
pub use usage::{BucketMetrics, Usage};
