//! Adding, draining and removing drives, and changing the width. A Sarsen extension.
//!
//! A target is a node as `host:port`, or a drive as a URL or path. It may contain ellipses.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Request of `POST layout/add`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct LayoutAddition {
    /// The new drives, written as on the server's command line.
    pub endpoints: Vec<String>,
    /// The rack of their nodes.
    pub rack: String,
    /// The zone of their nodes.
    pub zone: String,
    /// Whether the drives store only the cluster state.
    pub witness: bool,
    /// The `host:port` at which new nodes reach a server that was started with local paths only.
    pub address: Option<String>,
}

/// Request of `POST layout/plan` and `POST layout/apply`. Every plan also fills the spare drives.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct LayoutEdits {
    /// The targets to empty.
    pub drain: Vec<String>,
    /// The draining or drained targets to use again.
    pub undrain: Vec<String>,
    /// `RACK` or `ZONE/RACK`, by node. An empty value removes the labels.
    pub labels: BTreeMap<String, String>,
    /// The number of drives that store each object. Changing it rewrites all data.
    pub width: Option<u8>,
    /// The `STANDARD` parity at a new width. Defaults to the configured parity, if there is one.
    pub parity: Option<u8>,
}

/// Request of `POST layout/remove`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct LayoutRemoval {
    /// The targets to remove.
    pub targets: Vec<String>,
}

/// Response of `POST layout/plan` and `POST layout/apply`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct LayoutPlan {
    /// The number of positions to move. A position is one drive's part of a slot.
    pub moves: u64,
    /// Their estimated size. If the width changes, the size of all new shards.
    pub bytes_to_move: u64,
    /// The size of all shards, including parity.
    pub stored_bytes: u64,
    /// The current layout.
    pub before: LayoutSummary,
    /// The layout after all moves.
    pub after: LayoutSummary,
    /// Whether fewer nodes, racks or zones may fail afterwards. Such a plan needs `force`.
    pub lowers_tolerance: bool,
    /// The drives that gain or lose positions, or that have unusable space.
    pub drives: Vec<PlannedDrive>,
    /// What else to consider before applying the plan.
    pub warnings: Vec<String>,
}

/// The capacity and fault tolerance of a layout while all drives are online.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct LayoutSummary {
    /// The number of drives that store each object.
    pub width: u8,
    /// How many of them store parity, in the `STANDARD` storage class.
    pub parity: u8,
    /// The size of the objects that fit, without parity.
    pub usable_bytes: u64,
    /// How many nodes may fail.
    pub nodes: DomainTolerance,
    /// How many racks may fail.
    pub racks: DomainTolerance,
    /// How many zones may fail.
    pub zones: DomainTolerance,
}

/// How many failure domains of one kind may fail at once.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct DomainTolerance {
    /// With all objects readable.
    pub reads: usize,
    /// With all keys writable.
    pub writes: usize,
}

/// The effect of a plan on a drive.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct PlannedDrive {
    /// Its URL, or its path on a single node.
    pub endpoint: String,
    /// The positions that it holds now.
    pub positions_before: usize,
    /// The positions that it holds afterwards.
    pub positions_after: usize,
    /// The space that is still free when the deployment is full, or 0 if that is under 5% of the drive.
    pub unusable_bytes: u64,
}

/// Response of `GET layout/status`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct LayoutStatus {
    /// The number of drives that store each object.
    pub width: u8,
    /// How many of them store parity, in the `STANDARD` storage class.
    pub parity: u8,
    /// Present until a change to `width` is complete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub width_change: Option<WidthChange>,
    /// Whether all data has moved, and all draining drives are safe to unplug.
    pub settled: bool,
    /// The positions that have yet to move.
    pub pending_moves: u64,
    /// The moves of the running or last plan. 0 after a cancellation.
    pub planned_moves: u64,
    /// Their estimated size.
    pub planned_bytes: u64,
    /// The estimated time until they are complete. Absent while unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub eta_seconds: Option<u64>,
    /// What delays the moves or automatic re-protection, each with a remedy.
    pub waiting_for: Vec<String>,
    /// Why the data of offline drives cannot be rebuilt on others.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repair_blocker: Option<String>,
    /// The nodes that have not compared their layout since the cluster state was restored.
    pub unreported_nodes: Vec<String>,
    /// The address of the node that has responded.
    pub responding_node: String,
    /// The drives, except for removed ones.
    pub drives: Vec<LayoutDrive>,
}

/// The progress of a change of width.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct WidthChange {
    /// The width of the objects that have not been rewritten yet.
    pub previous_width: u8,
    /// How many of the 1,024 slots may still have such objects.
    pub pending_slots: u64,
    /// The number of objects rewritten.
    pub moved_objects: u64,
    /// Their size, without parity.
    pub moved_bytes: u64,
    /// The size of all objects, without parity.
    pub total_bytes: u64,
    /// Whether this reverses a cancelled change.
    pub cancelled: bool,
}

/// A drive in a layout.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct LayoutDrive {
    /// Its URL, or its path on a single node.
    pub endpoint: String,
    /// The address of its node.
    pub node: String,
    /// The rack of its node, or empty.
    pub rack: String,
    /// The zone of its node, or empty.
    pub zone: String,
    /// `active`, `spare`, `witness`, `draining` or `drained`.
    pub role: String,
    /// Whether it was given up while offline, so that other drives rebuild its data.
    pub lost: bool,
    /// Whether its node reports that it responds.
    pub online: bool,
    /// The number of slots of which it stores a part. During a change of width, the sum for both
    /// widths.
    pub positions: usize,
    /// The number of slots that have moved away, but whose data it has not deleted yet.
    pub released_slots: usize,
    /// Whether neither objects nor the cluster state depend on it.
    pub safe_to_unplug: bool,
}
