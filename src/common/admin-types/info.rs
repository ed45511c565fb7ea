//! The status, layout and usage of a deployment. Sizes are in bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::advisor::Report;
use crate::capacity::Capacity;

/// Response of `GET info`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct ServerInfo {
    /// Always `online`.
    pub mode: String,
    /// The deployment's ID.
    #[serde(rename = "deploymentID")]
    pub deployment_id: String,
    /// The ARNs of the responding node's enabled notification targets.
    #[serde(rename = "sqsARN", skip_serializing_if = "Vec::is_empty")]
    pub sqs_arn: Vec<String>,
    /// The number of buckets.
    pub buckets: Count,
    /// The number of objects. This and the other totals are absent until usage is counted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objects: Option<Count>,
    /// The number of versions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub versions: Option<Count>,
    /// The number of delete markers.
    #[serde(rename = "deletemarkers", skip_serializing_if = "Option::is_none")]
    pub delete_markers: Option<Count>,
    /// The size of all versions, without parity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usage: Option<Size>,
    /// The external services, as the responding node observes them.
    pub services: Services,
    /// Drive counts and parity.
    pub backend: ErasureSummary,
    /// All nodes.
    pub servers: Vec<NodeInfo>,
    /// The drives in sets of the layout's width, by pool index (always 0) and set index.
    pub pools: BTreeMap<usize, BTreeMap<usize, SetCapacity>>,
    /// The usable space and the forecast. Absent if no drive is online. Not in MinIO.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity: Option<Capacity>,
    /// How many more failures are tolerated. Not in MinIO.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fault_tolerance: Option<FaultTolerance>,
    /// The most drives of one erasure set that are on the same disk. Not in MinIO.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drives_per_disk: Option<usize>,
    /// Conditions that need attention. Not in MinIO.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advisor: Option<Report>,
    /// A newer version at the configured release URL. Not in MinIO.
    #[serde(rename = "availableVersion", skip_serializing_if = "Option::is_none")]
    pub available_version: Option<String>,
}

/// A total in [`ServerInfo`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Count {
    /// The number of items.
    pub count: u64,
}

/// A total size in [`ServerInfo`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Size {
    /// The number of bytes.
    pub size: u64,
}

/// The status of external services.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct Services {
    /// The source of master keys, as a single entry.
    pub kms_status: Vec<KeySourceStatus>,
    /// The LDAP server.
    pub ldap: ServiceStatus,
    /// The audit webhooks. Each entry maps one name to its status.
    pub audit: Vec<BTreeMap<String, ServiceStatus>>,
    /// The log webhooks, in the same form.
    pub logger: Vec<BTreeMap<String, ServiceStatus>>,
    /// The notification targets. Each entry maps one type to its targets.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notifications: Vec<BTreeMap<String, StatusById>>,
}

/// Services of one type. Each entry maps one ID to its status.
pub type StatusById = Vec<BTreeMap<String, ServiceStatus>>;

/// The status of an LDAP server or webhook.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ServiceStatus {
    /// `online` or `offline`. Absent if the service is not configured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<String>,
}

/// The last known status of the source of master keys.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct KeySourceStatus {
    /// `online` or `offline`.
    pub status: String,
    /// The key server URLs, separated by commas.
    pub endpoint: String,
    /// The kind of source. Not in MinIO.
    pub source: Option<String>,
    /// The name of the default master key.
    pub default_key: String,
    /// The last error.
    pub error: Option<String>,
    /// How to protect the keys better.
    pub advice: Option<String>,
}

/// Drive counts and parity of the deployment.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct ErasureSummary {
    /// Always `Erasure`.
    pub backend_type: String,
    /// The number of drives that accept writes.
    pub online_disks: usize,
    /// The number of other drives.
    pub offline_disks: usize,
    /// The `STANDARD` parity.
    #[serde(rename = "standardSCParity")]
    pub standard_parity: usize,
    /// The `REDUCED_REDUNDANCY` parity.
    #[serde(rename = "rrSCParity")]
    pub reduced_parity: usize,
    /// The number of erasure sets, as a single entry. The last set may be partial.
    pub total_sets: Vec<usize>,
    /// The width of the layout, as a single entry.
    pub total_drives_per_set: Vec<usize>,
}

/// The status of a node.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct NodeInfo {
    /// `online`, `initializing` or `offline`.
    #[cfg_attr(
        feature = "openapi",
        schemars(extend("enum" = ["online", "initializing", "offline"]))
    )]
    pub state: String,
    /// The client address.
    pub endpoint: String,
    /// Whether it may be switched off, because its drives are drained. Not in MinIO.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unused: bool,
    /// Absent if the node is offline.
    #[serde(flatten)]
    pub report: Option<NodeReport>,
    /// The node's drives.
    pub drives: Vec<DriveInfo>,
    /// The first of `pool_numbers`.
    pub pool_number: usize,
    /// The pools with drives on this node, counted from 1. Sarsen reports one pool.
    pub pool_numbers: BTreeSet<usize>,
}

/// The status that a node reports about itself.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct NodeReport {
    /// The server version.
    pub version: String,
    /// Seconds since the process started.
    pub uptime: Option<u64>,
    /// For how many seconds the node may have missed cluster state changes. Not in MinIO.
    pub state_age: u64,
    /// `online` or `offline` for each node address, as observed from this node.
    pub network: BTreeMap<String, String>,
    /// The earliest expiry time of its TLS certificates. Not in MinIO.
    pub certificate_expiry: Option<String>,
}

/// The status of a drive.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct DriveInfo {
    /// The drive as given on the command line.
    pub endpoint: String,
    /// The data directory.
    pub path: String,
    /// The drive ID, or empty if unknown.
    pub uuid: String,
    /// `ok`, `faulty` (read-only) or `offline`.
    pub state: String,
    /// Always 0.
    pub pool_index: usize,
    /// Its drive number divided by the width of the layout.
    pub set_index: usize,
    /// Its index in the erasure set.
    pub disk_index: usize,
    /// The number of drives on its file system, if there are several. Not in MinIO.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shared_by: Option<u64>,
    /// The size of the file system. This and the other sizes are divided by `shared_by`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub totalspace: Option<u64>,
    /// The used space. In the heal status of a healing drive, the estimated bytes rebuilt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usedspace: Option<u64>,
    /// The free space.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub availspace: Option<u64>,
    /// Whether it is drained, so that no object needs it. Not in MinIO.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drained: bool,
    /// Whether the drive is being rebuilt.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub healing: bool,
    /// The progress of the rebuild. Only in the heal status.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub heal_info: Option<RebuildProgress>,
}

/// The progress of rebuilding a drive.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RebuildProgress {
    /// When the drive was attached.
    pub started: String,
    /// When this response was built.
    pub last_update: String,
    /// The estimated number of keys to scan.
    pub objects_total_count: u64,
    /// The number of keys scanned.
    pub items_healed: u64,
    /// The number of damaged versions in the deployment.
    pub items_failed: u64,
    /// An estimate of the bytes that are rebuilt.
    pub bytes_done: u64,
}

/// The raw space of an erasure set.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct SetCapacity {
    /// The index of the set.
    pub id: usize,
    /// The total space of its drives.
    pub raw_capacity: u64,
    /// The used space of its drives.
    pub raw_usage: u64,
    /// The number of drives being rebuilt.
    pub heal_disks: u64,
}

/// The tolerance of each kind of request. `None` if such requests already fail.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct FaultTolerance {
    /// Reads of objects with the current `STANDARD` parity. Drives count per erasure set.
    pub read: Option<Tolerance>,
    /// Writes of objects. Drives count per erasure set.
    pub write: Option<Tolerance>,
    /// Changes to buckets, users and settings. Drives count across the deployment.
    pub cluster_state: Option<Tolerance>,
}

/// How many drives, or else how many nodes, racks or zones, may fail in the worst combination.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Tolerance {
    /// Drive failures, with no node failure.
    pub drives: usize,
    /// Node failures, with no other drive failure.
    pub nodes: usize,
    /// Rack failures. Absent if no node has a rack label.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub racks: Option<usize>,
    /// Zone failures. Absent if no node has a zone label.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zones: Option<usize>,
}

impl Tolerance {
    /// Returns the failures that both tolerate.
    #[must_use]
    pub fn intersect(self, other: Self) -> Self {
        Self {
            drives: self.drives.min(other.drives),
            nodes: self.nodes.min(other.nodes),
            racks: self.racks.min(other.racks),
            zones: self.zones.min(other.zones),
        }
    }

    /// Returns the text that follows the number of drives, such as " or 2 nodes or 1 rack".
    pub fn describe_domains(self) -> String {
        let levels = [
            (Some(self.nodes), "node"),
            (self.racks, "rack"),
            (self.zones, "zone"),
        ];
        let describe = |(count, noun): (Option<usize>, &str)| match count? {
            1 => Some(format!(" or 1 {noun}")),
            count => Some(format!(" or {count} {noun}s")),
        };
        levels.into_iter().filter_map(describe).collect()
    }

    /// Returns the clause that follows this tolerance if one disk holds several drives of a set.
    pub fn shared_disk_caveat(self, drives_per_disk: usize) -> String {
        if drives_per_disk < 2 || self.drives == 0 {
            String::new()
        } else if drives_per_disk > self.drives {
            format!(", but not the disk that {drives_per_disk} drives share")
        } else {
            format!(", and one disk counts as {drives_per_disk} drives")
        }
    }
}

impl fmt::Display for Tolerance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = if self.drives == 1 { "" } else { "s" };
        write!(
            f,
            "{} drive{plural}{}",
            self.drives,
            self.describe_domains()
        )
    }
}

/// Response of `GET storageinfo`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct StorageInfo {
    /// All drives.
    pub disks: Vec<DriveInfo>,
    /// The erasure coding layout.
    pub backend: ErasureLayout,
}

/// The erasure coding layout, in storage info and account info. Lists have one entry.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct ErasureLayout {
    /// Always 2, MinIO's erasure backend.
    #[serde(rename = "Type")]
    pub kind: u8,
    /// The number of drives that accept writes, by node address.
    pub online_disks: BTreeMap<String, usize>,
    /// The number of other drives, by node address.
    pub offline_disks: BTreeMap<String, usize>,
    /// Data shards of `STANDARD` objects.
    #[serde(rename = "StandardSCData")]
    pub standard_data: Vec<usize>,
    /// Parity shards of `STANDARD` objects.
    #[serde(rename = "StandardSCParities")]
    pub standard_parities: Vec<usize>,
    /// The lowest of `standard_parities`.
    #[serde(rename = "StandardSCParity")]
    pub standard_parity: usize,
    /// Data shards of `REDUCED_REDUNDANCY` objects.
    #[serde(rename = "RRSCData")]
    pub reduced_data: Vec<usize>,
    /// Parity shards of `REDUCED_REDUNDANCY` objects.
    #[serde(rename = "RRSCParities")]
    pub reduced_parities: Vec<usize>,
    /// The lowest of `reduced_parities`.
    #[serde(rename = "RRSCParity")]
    pub reduced_parity: usize,
    /// The number of erasure sets.
    pub total_sets: Vec<usize>,
    /// The set size.
    pub drives_per_set: Vec<usize>,
}

/// Response of `GET datausageinfo`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct DataUsage {
    /// The number of buckets.
    pub buckets_count: usize,
    /// Absent until usage is counted.
    #[serde(flatten)]
    pub counted: Option<CountedUsage>,
    /// The total space of all drives that report it.
    pub capacity: u64,
    /// Their free space.
    pub free_capacity: u64,
    /// Their used space.
    pub used_capacity: u64,
}

/// The result of the last usage count.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct CountedUsage {
    /// When the usage was counted.
    pub last_update: String,
    /// The totals of all buckets.
    #[serde(flatten)]
    pub counts: ObjectCounts,
    /// The size of all versions, without parity.
    pub objects_total_size: u64,
    /// Usage by bucket name.
    pub buckets_usage_info: BTreeMap<String, BucketUsageInfo>,
    /// Size by bucket name, for older clients.
    pub buckets_sizes: BTreeMap<String, u64>,
}

/// The usage of one bucket.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BucketUsageInfo {
    /// The size of all versions, without parity.
    pub size: u64,
    /// The contents.
    #[serde(flatten)]
    pub counts: ObjectCounts,
}

/// The contents of one or all buckets.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct ObjectCounts {
    /// The number of objects.
    pub objects_count: u64,
    /// The number of versions.
    pub versions_count: u64,
    /// The number of delete markers.
    pub delete_markers_count: u64,
}
