//! Decides what a deployment can serve, how many more failures it tolerates, and whether a node may
//! stop. It also computes the [usable space](usable_space), and for how long that
//! [lasts](forecast()).
//!
//! [`assess`] is the only such decision. Probes, metrics, `admin info`, the advisor, the fault map
//! and the gates of rollouts all read its result. A question about another situation, such as a
//! stopped node, is the same function of a modified [`Cluster`].
//!
//! # Invariants
//!
//! - Reads are judged by the weakest stored object, not by the configured parity.
//! - Writes are judged by [`quorum::WritePolicy`], which the store also uses.
//! - No node may stop while a [`NodeReport`] is missing or incomplete.
//!
//! # Examples
//!
//! ```
//! use std::sync::Arc;
//!
//! use health::{Cluster, LayoutRows, StopBlocker, assess};
//! use types::NodeId;
//!
//! // Three nodes with two drives each, and EC:3.
//! let layout = layout::Layout::new(6, 3, [1, 1, 2, 2, 3, 3].map(NodeId::new));
//! let mut cluster = Cluster::healthy(Arc::new(LayoutRows::new(&layout, Default::default())));
//! assert_eq!(cluster.stop_blocker(NodeId::new(2)), None);
//!
//! cluster.reports.entry(NodeId::new(1)).or_default().lowest_parity = Some(1);
//! assert_eq!(cluster.stop_blocker(NodeId::new(2)), Some(StopBlocker::Reads));
//! assert_eq!(assess(&cluster).tolerance.read.map(|read| read.nodes), Some(0));
//! ```

mod assessment;
mod cluster;
mod forecast;
mod history;
mod metrics;
mod raft;
mod rows;
mod set;
mod space;
mod stop;
#[cfg(test)]
mod tests;

pub use assessment::{Health, Uncertainty, WriteBlocker, assess};
pub use cluster::{Cluster, DriveState, NodeReport, Observer};
pub use forecast::{TIME_LEFT_MAX_SECS, forecast, is_tentative};
pub use history::{History, Sample};
pub use rows::{LayoutRows, drives_to_read};
pub use set::SetHealth;
pub use space::{FileSystem, UsableSpace, usable_space};
pub use stop::{NodeRisk, StopBlocker};
