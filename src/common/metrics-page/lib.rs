//! The response to one Prometheus scrape, to which each component writes its own metrics.
//!
//! Metrics use MinIO's version 2 names where the meaning is the same, so that existing dashboards
//! keep working. The [`Page`] converts them for the endpoints of versions 1 and 3.
//!
//! ```
//! use metrics_page::{Endpoint, Page, Scope};
//!
//! fn write_metrics(page: &mut Page, depth: u64) {
//!     if page.covers(&[Scope::Node]) {
//!         page.gauge("sarsen_queue_depth", "Entries in the queue.", depth);
//!     }
//! }
//!
//! let mut page = Page::new(Endpoint::V2(Scope::Node), "node1:9000");
//! write_metrics(&mut page, 3);
//! assert_eq!(page.value("sarsen_queue_depth", &[]), Some(3.0));
//! ```

mod endpoint;
mod list;
mod page;
mod sample;
#[cfg(test)]
mod tests;
mod v1;
mod v3;

pub use endpoint::{Endpoint, Scope};
pub use list::ListFormat;
pub use page::{Page, Rows};
pub use sample::{Labels, Value, labels};
pub use v3::Selection;
