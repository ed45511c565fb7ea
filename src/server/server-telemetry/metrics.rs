//! This node's counters and its Prometheus endpoints.
//!
//! Metrics use MinIO's version 2 names where the meaning is the same, so that existing dashboards
//! keep working. Versions 1 and 3 serve the same values under other names.

mod bucket_requests;
mod events;
mod history;
mod host;
mod import;
mod jobs;
mod page;
mod peers;
mod process;
mod queue;
mod render;
mod replication;
mod self_check;
mod snapshot;
mod state_usage;
mod usage;
mod v1;
mod v3;

pub use events::EventSnapshot;
pub use history::{MetricsReading, SampleBuffer};
pub(crate) use page::ListFormat;
pub use peers::PeerSnapshot;
pub(crate) use render::{render, render_list};
pub(crate) use snapshot::Section;
pub use snapshot::{DriveSnapshot, HealSnapshot, LayoutSnapshot, MetricsSnapshot, ScanProgress};
pub use state_usage::StateUsage;
pub use usage::{BucketMetrics, Usage};
