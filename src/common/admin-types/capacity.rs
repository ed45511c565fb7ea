//! The usable space of a deployment, and for how long it lasts. A Sarsen extension.

use serde::{Deserialize, Serialize};

/// The space for `STANDARD` objects, without parity.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct Capacity {
    /// What empty drives would hold, after any running drain.
    pub usable_bytes: u64,
    /// The part that objects, reserves and other files have taken.
    pub used_bytes: u64,
    /// What can be written before the first drive is full.
    pub free_bytes: u64,
    /// The used share, rounded up.
    pub used_percent: u64,
    /// The drive with the highest used share, of those that store objects.
    pub fullest_drive: DriveFill,
    /// The drives that store objects, but are left out because they are offline or read-only.
    pub omitted_drives: usize,
    /// For how long the free space lasts.
    pub forecast: Forecast,
}

/// How full a drive is.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct DriveFill {
    /// Its URL, or its path on a single node.
    pub endpoint: String,
    /// The used share of its file system, as `df` shows it.
    pub used_percent: u64,
    /// Whether other drives are on that file system.
    pub is_shared: bool,
}

/// The time until the first drive is full, at the recent rate.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct Forecast {
    /// Whether there is a forecast.
    pub state: ForecastState,
    /// The forecast as a sentence.
    pub summary: String,
    /// `None` without growth or history.
    pub days_left: Option<f64>,
    /// How fast the free space shrinks, without single bursts.
    pub bytes_per_day: u64,
    /// The length of the period that the rate comes from. It ends at the present.
    pub period_secs: u64,
    /// Whether the time left needs attention. A shorter period must predict a shorter time.
    pub is_running_out: bool,
    /// Whether the size of the objects explains less than half of the rate.
    pub is_other_data: bool,
}

/// Whether the time left is known.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum ForecastState {
    /// The free space shrinks.
    Growing,
    /// It has not shrunk, apart from a burst.
    NoGrowth,
    /// There is no free space.
    Full,
    /// The history is too short for a rate.
    #[default]
    #[serde(other)]
    TooLittleHistory,
}
