//! Manual heal jobs and the status of background healing.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::info::DriveInfo;

/// The [`HealOptions::scan_mode`] that checks only that shards exist.
pub const NORMAL_SCAN: u8 = 1;
/// The [`HealOptions::scan_mode`] that reads every shard.
pub const DEEP_SCAN: u8 = 2;

/// Request body of `POST heal/BUCKET/PREFIX`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct HealOptions {
    /// Whether to heal the objects of a bucket.
    pub recursive: bool,
    /// Whether to report damage without repairing it.
    pub dry_run: bool,
    /// [`NORMAL_SCAN`] or [`DEEP_SCAN`].
    pub scan_mode: u8,
    /// Whether MinIO removes uncommitted records. Sarsen always does.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    pub remove: Option<bool>,
    /// Whether MinIO recreates missing data. Sarsen always does.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    pub recreate: Option<bool>,
}

/// Response of `POST heal/...` that starts or stops a job.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct HealJob {
    /// The token with which to poll the job.
    pub client_token: String,
    /// Always empty.
    pub client_address: String,
    /// When the job started.
    pub start_time: String,
}

/// Response of `POST heal/...?clientToken=TOKEN`. MinIO capitalizes the field names.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct HealStatus {
    /// `running`, `finished` or `stopped`.
    #[serde(alias = "Summary")]
    #[cfg_attr(feature = "openapi", schemars(extend("enum" = ["running", "finished", "stopped"])))]
    pub summary: String,
    /// Why the job stopped.
    #[serde(alias = "Detail")]
    pub detail: String,
    /// When the job started.
    pub start_time: String,
    /// The options in the request.
    pub settings: HealOptions,
    /// The results since the previous poll.
    #[serde(alias = "Items")]
    pub items: Vec<HealItem>,
}

/// The heal result of one object or, in MinIO, of a bucket or metadata.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct HealItem {
    /// Always `object` in Sarsen.
    #[serde(rename = "type")]
    pub kind: String,
    /// The bucket name.
    pub bucket: String,
    /// The object key.
    pub object: String,
    /// The size of the newest version, in bytes.
    pub object_size: u64,
    /// Its number of data shards.
    pub data_blocks: usize,
    /// Its number of parity shards.
    pub parity_blocks: usize,
    /// The number of drives that should have it.
    pub disk_count: Option<usize>,
    /// Why it could not be healed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// The drives before healing.
    pub before: DriveStates,
    /// The drives after healing.
    pub after: DriveStates,
}

/// The state of an item on each drive.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct DriveStates {
    /// One entry per drive, in arbitrary order.
    pub drives: Option<Vec<ItemState>>,
}

/// The state of an item on one drive.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ItemState {
    /// `ok` or `missing`; in MinIO also `offline` or `corrupt`.
    pub state: String,
    /// MinIO's other fields, which the client prints unchanged.
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

/// Response of `POST background-heal/status`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BackgroundHealStatus {
    /// The addresses of unreachable nodes.
    pub offline_nodes: Vec<String>,
    /// The number of lost or undecidable versions. Not in MinIO.
    pub damaged_versions: u64,
    /// All erasure sets.
    pub sets: Vec<SetHealStatus>,
    /// The parity of each storage class.
    pub sc_parity: BTreeMap<String, usize>,
}

/// The drives of an erasure set.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SetHealStatus {
    /// `0-SET`.
    pub id: String,
    /// Always 0.
    pub pool_index: usize,
    /// Its index.
    pub set_index: usize,
    /// Its drives.
    pub disks: Vec<DriveInfo>,
}
