//! The status that each node publishes, and its encoding as gossip key-value pairs.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use tracing::warn;
use types::{DriveNumber, NodeId};

/// The key of everything but the drives.
const NODE_KEY: &str = "node";
/// Prefix of the keys of the drive list's chunks.
const DRIVES_KEY_PREFIX: &str = "drives.";
/// Drives per chunk. A chunk takes a few KiB of the 64 KiB message limit.
const DRIVES_PER_VALUE: usize = 32;
/// The longest value that is published: a longer one might never fit into a message.
const VALUE_LEN_MAX: usize = 32 << 10;

/// The status that a node publishes. For compatibility between releases, unknown fields are ignored
/// and missing ones get their default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    /// The release that it runs.
    pub version: String,
    /// The format levels that this release supports. `None` until the node publishes its status.
    pub format_levels: Option<RangeInclusive<u8>>,
    /// The address for clients.
    pub address: String,
    /// Whether it is ready to hold slot leases.
    pub ready: bool,
    /// Whether it has too few writable drives to act as a Raft voter.
    pub lacks_drives: bool,
    /// Whether it has had no recent client requests.
    pub idle: bool,
    /// Its uptime in seconds, unless it publishes [`Self::started_s`].
    pub uptime_s: u64,
    /// When it started, in Unix seconds of cluster time. From format level 10 on, this replaces the
    /// uptime, so that the status of an idle node does not change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_s: Option<u64>,
    /// The nodes that it considers alive, including itself.
    pub live_nodes: BTreeSet<NodeId>,
    /// The index of the last Raft entry that it applied.
    pub applied_index: u64,
    /// Seconds since its cluster state was last known to be current.
    pub staleness_s: u64,
    /// The failures of its self-check, each with cause and remedy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<String>,
    /// The largest number of shards that an object in this node's slots lacks. Extra parity offsets
    /// missing shards.
    pub missing_shards: usize,
    /// A summary of its drive arguments. Opaque to this crate.
    pub arguments: String,
    /// The numbers of its drives that it needs neither for the cluster state nor to start.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub released_drives: Vec<DriveNumber>,
    /// Identifies the copies of the cluster secret of which it has stored its part. Opaque to this
    /// crate.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub stored_secret: String,
    /// Its drives that must stay in place even if they are empty, each with cause and remedy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pinned_drives: Vec<(DriveNumber, String)>,
    /// Its drives.
    pub drives: Vec<NodeDriveStatus>,
    /// The expiry of its public TLS certificate, in Unix seconds.
    pub certificate_expiry: Option<u64>,
    /// The version of the node CA that it has applied.
    pub node_ca: u64,
    /// The health of the objects in its slots.
    pub heal: NodeHealStatus,
    /// Its input to the health function. `None` while it starts, and from release 0.1.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub report: Option<health::NodeReport>,
}

/// The result of a node's heal scans.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeHealStatus {
    /// Whether the objects are not yet verified as healthy, or a problem has appeared since.
    pub degraded: bool,
    /// The number of objects that the last scan could not heal.
    pub unhealed: u64,
    /// How many versions of those have too few good shards.
    pub lost: u64,
    /// How many versions of those are undecidable while drives are offline.
    pub undecidable: u64,
}

/// The published status of one drive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeDriveStatus {
    /// The drive's number in the layout.
    pub number: DriveNumber,
    /// The drive's id.
    pub drive: String,
    /// The name of its state.
    pub state: String,
    /// The reason why it is offline, or empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub offline_reason: String,
    /// Its size in bytes.
    pub total: u64,
    /// How many bytes are free.
    pub free: u64,
    /// Whether it has ever stored data.
    pub used: bool,
    /// How many entries its index has.
    pub entries: u64,
    /// Where it is stored. `None` if it is offline.
    pub backing: Option<DriveBacking>,
}

/// The file system and disks that hold a drive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DriveBacking {
    /// Identifies the kernel within which the other fields are unique.
    pub host: String,
    /// The device number of the file system.
    pub device: u64,
    /// The names of the disks.
    pub disks: Vec<String>,
    /// The names of the disks of its metadata directory, if it uses one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub metadata_disks: Vec<String>,
}

impl NodeStatus {
    /// Encodes the status. The possibly long drive list is kept apart from the fields that change
    /// often.
    ///
    /// `previous_chunks` is the number of drive chunks published before. Those no longer needed are
    /// overwritten with empty lists.
    pub(crate) fn to_key_values(&self, previous_chunks: usize) -> Vec<(String, String)> {
        let node = Self {
            drives: Vec::new(),
            ..self.clone()
        };
        let mut chunks: Vec<&[NodeDriveStatus]> = self.drives.chunks(DRIVES_PER_VALUE).collect();
        chunks.resize(chunks.len().max(previous_chunks), &[]);
        let drives = chunks.iter().enumerate();
        let drives = drives
            .map(|(chunk, drives)| (format!("{DRIVES_KEY_PREFIX}{chunk:04}"), to_json(drives)));
        let all = std::iter::once((NODE_KEY.to_owned(), to_json(&node))).chain(drives);
        all.filter(|(key, value)| fits(key, value)).collect()
    }

    /// Returns the number of chunks of the drive list.
    pub(crate) fn drive_chunk_count(&self) -> usize {
        self.drives.len().div_ceil(DRIVES_PER_VALUE)
    }

    /// Decodes a status from pairs sorted by key. Invalid values are treated as absent.
    pub(crate) fn from_key_values<'a>(values: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        let mut status = Self::default();
        let mut drives = Vec::new();
        for (key, value) in values {
            if key == NODE_KEY {
                status = serde_json::from_str(value).unwrap_or_default();
            } else if key.starts_with(DRIVES_KEY_PREFIX) {
                let chunk: Vec<NodeDriveStatus> = serde_json::from_str(value).unwrap_or_default();
                drives.extend(chunk);
            }
        }
        Self { drives, ..status }
    }
}

fn to_json<T: Serialize + ?Sized>(value: &T) -> String {
    serde_json::to_string(value).expect("node status serialises to JSON")
}

fn fits(key: &str, value: &str) -> bool {
    let fits = value.len() <= VALUE_LEN_MAX;
    if !fits {
        warn!(
            key,
            len = value.len(),
            "node status value is too large to gossip"
        );
    }
    fits
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status_with_drives(drives: u16) -> NodeStatus {
        let drive = |number| NodeDriveStatus {
            number: DriveNumber::new(number),
            drive: format!("{number:032x}"),
            total: u64::MAX,
            ..NodeDriveStatus::default()
        };
        NodeStatus {
            version: "1.2.3".to_owned(),
            ready: true,
            drives: (0..drives).map(drive).collect(),
            ..NodeStatus::default()
        }
    }

    fn read(values: &[(String, String)]) -> NodeStatus {
        NodeStatus::from_key_values(
            values
                .iter()
                .map(|(key, value)| (key.as_str(), value.as_str())),
        )
    }

    #[test]
    fn status_round_trips_through_key_values() {
        for drives in [0, 1, 32, 33, 200] {
            let status = status_with_drives(drives);
            let values = status.to_key_values(0);
            assert_eq!(values.len(), 1 + status.drive_chunk_count());
            assert_eq!(read(&values), status);
        }
    }

    #[test]
    fn unused_drive_chunks_are_cleared() {
        let before = status_with_drives(100);
        let after = status_with_drives(3);
        let values = after.to_key_values(before.drive_chunk_count());
        assert_eq!(values.len(), 1 + before.drive_chunk_count());
        assert_eq!(read(&values), after);
    }

    #[test]
    fn tolerates_unknown_and_missing_fields() {
        let values = [
            ("drives.0000", "[{\"spin\":7}]"),
            ("mood", "?"),
            ("node", "{\"applied_index\":7,\"x\":[]}"),
        ];
        let status = NodeStatus::from_key_values(values.into_iter());
        assert_eq!((status.applied_index, status.drives.len()), (7, 1));
        assert_eq!(
            NodeStatus::from_key_values([("node", "junk")].into_iter()),
            NodeStatus::default()
        );
    }

    #[test]
    fn oversized_value_is_not_published() {
        let oversized = NodeStatus {
            address: "a".repeat(VALUE_LEN_MAX),
            ..status_with_drives(1)
        };
        assert_eq!(oversized.to_key_values(0).len(), 1);
    }
}
