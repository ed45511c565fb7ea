//! The fault-tolerance map. This route is a Sarsen extension.

use serde::{Deserialize, Serialize};

use crate::capacity::Capacity;
use crate::info::{FaultTolerance, Tolerance};

/// The response of `GET fault-tolerance`. Status and tolerances include the assumed failures.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct FaultMap {
    /// The status as a sentence.
    pub summary: String,
    /// `healthy`, `degraded`, `readOnly` or `unavailable`.
    #[cfg_attr(
        feature = "openapi",
        schemars(extend("enum" = ["healthy", "degraded", "readOnly", "unavailable"]))
    )]
    pub status: String,
    /// How many more failures the deployment tolerates.
    pub tolerance: FaultTolerance,
    /// The most drives of one erasure set that are on the same disk, and so fail together.
    pub drives_per_disk: usize,
    /// How long the responding node may have been missing cluster state changes.
    pub state_age_secs: u64,
    /// The size of the online drives, excluding `STANDARD` parity.
    pub usable_bytes: u64,
    /// How much of that can be written before the first drive is full.
    pub usable_free_bytes: u64,
    /// These figures with the forecast. `None` if no drive is online.
    pub capacity: Option<Capacity>,
    /// What a read of the requested key finds. `None` without a key.
    pub object: Option<ObjectState>,
    /// All nodes.
    pub nodes: Vec<MapNode>,
    /// All drives, in groups of the layout's width. The last group may be smaller.
    pub sets: Vec<MapSet>,
}

/// What a read of a key finds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum ObjectState {
    /// An object.
    Stored,
    /// A delete marker, which may hide older versions.
    DeleteMarker,
    /// No version.
    Missing,
    /// The read fails.
    #[serde(other)]
    Unreadable,
}

/// A node in the map.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct MapNode {
    /// The client address, which the `node` parameter accepts.
    pub address: String,
    /// Whether the node is reachable.
    pub online: bool,
    /// Whether it may be switched off, because its drives are drained.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unused: bool,
    /// Whether it is a Raft voter.
    pub voter: bool,
    /// Whether it is the Raft leader.
    pub leader: bool,
    /// Whether the request assumes its failure.
    pub assumed_failed: bool,
}

/// A numbered group of drives. Its tolerances are those of the weakest slot on any of them.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct MapSet {
    /// The number of the set, from 0. The client and the console count from 1.
    pub set: u16,
    /// Data shards of the `STANDARD` storage class.
    pub data: usize,
    /// Parity shards of the `STANDARD` storage class.
    pub parity: usize,
    /// Whether any of its drives holds or receives objects.
    pub in_use: bool,
    /// The further failures that reads tolerate. `None` if they fail.
    pub read: Option<Tolerance>,
    /// The further failures that writes tolerate, apart from Raft. `None` if they fail.
    pub write: Option<Tolerance>,
    /// The drives in order.
    pub drives: Vec<MapDrive>,
}

/// A drive in the map.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct MapDrive {
    /// The node address followed by the path, which the `drive` parameter accepts.
    pub id: String,
    /// The address of its node.
    pub node: String,
    /// The data directory.
    pub path: String,
    /// The actual state: `online`, `healing`, `readOnly`, `full` or `offline`.
    #[cfg_attr(
        feature = "openapi",
        schemars(extend("enum" = ["online", "healing", "readOnly", "full", "offline"]))
    )]
    pub state: String,
    /// Whether the request assumes the failure of the drive or its node.
    pub assumed_failed: bool,
    /// Whether the layout assigns no slot to it, so that its failure affects no object.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unused: bool,
    /// Whether it is drained, so that it may be unplugged.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drained: bool,
    /// Its part of the size of its file system, or 0 if unknown.
    pub total_bytes: u64,
    /// Its part of the free space.
    pub free_bytes: u64,
    /// Whether it has a record of the requested key, unless that key is missing.
    /// `None` if it is offline or lacks the slot.
    pub holds_object: Option<bool>,
}
