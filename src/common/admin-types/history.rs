//! Recent metrics for charts. This route is a Sarsen extension.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The response of `GET metrics-history`.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MetricsHistory {
    /// The interval that each value covers.
    pub step_secs: u64,
    /// The start of each interval, in Unix seconds.
    pub times: Vec<u64>,
    /// One value per interval, by metric name. `None` if no node has a sample.
    pub series: BTreeMap<String, Vec<Option<f64>>>,
    /// The nodes whose samples are missing from the sums.
    pub unreachable: Vec<String>,
}
