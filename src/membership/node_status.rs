//! What a node says of itself, and how that is cut into the small values that gossip carries.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tracing::warn;

/// The key of everything but the drives.
const NODE_KEY: &str = "node";
/// Begins the key of each part of the drives.
const DRIVES_KEY_PREFIX: &str = "drives.";
/// Drives in one value: some kilobytes, of the 64 KiB that a message may have.
const DRIVES_PER_VALUE: usize = 32;
/// The longest value that is published: a longer one might never fit into a message.
const VALUE_LEN_MAX: usize = 32 << 10;

/// What a node says of itself. Fields that another release does not know are ignored there, and
/// those that it does not send are empty here.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    /// The release that it runs.
    pub version: String,
    /// Where clients reach it.
    pub address: String,
    /// Whether it is ready to hold slots.
    #[serde(rename = "serves")]
    pub ready: bool,
    /// Whether it has too few writable drives to act as a Raft voter.
    pub lacks_drives: bool,
    /// Whether no client has wanted anything of it for a moment.
    pub idle: bool,
    /// For how many seconds it runs.
    #[serde(rename = "up_s")]
    pub uptime_s: u64,
    /// The nodes that it hears, itself among them.
    #[serde(rename = "hears")]
    pub live_nodes: BTreeSet<u64>,
    /// The last entry of the ledger that it applied.
    #[serde(rename = "applied")]
    pub applied_index: u64,
    /// For how many seconds it may have missed what follows.
    #[serde(rename = "unheard_s")]
    pub staleness_s: u64,
    /// Its clock, in milliseconds since 1970, when it said this.
    pub clock_ms: u64,
    /// By number the pools that it was started with, each with a mark of its drives.
    pub pools: BTreeMap<u16, String>,
    /// Its drives.
    pub drives: Vec<NodeDriveStatus>,
    /// When its public certificate ends, in seconds since 1970.
    #[serde(rename = "certificate_ends")]
    pub certificate_expiry: Option<u64>,
    /// The version of the node CA that it has applied.
    pub node_ca: u64,
    /// How the objects of its slots are.
    pub heal: NodeHealStatus,
}

/// What a node says of the objects that it counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeHealStatus {
    /// Whether it has not found all of them whole, or knows of something amiss since.
    #[serde(rename = "amiss")]
    pub degraded: bool,
    /// How many its last walk could not make whole.
    pub unhealed: u64,
    /// How many versions of those have too few good shards.
    pub lost: u64,
    /// How many versions of those are undecidable while drives are offline.
    pub undecidable: u64,
}

/// What a node says of one of its drives.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeDriveStatus {
    /// The pool of its seat.
    pub pool: u16,
    /// The set of its seat.
    pub set: u16,
    /// The place of its seat.
    #[serde(rename = "place")]
    pub index: u8,
    /// The drive's id.
    pub drive: String,
    /// How it does, in a word.
    pub state: String,
    /// Why it is offline, if it is.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[serde(rename = "why")]
    pub offline_reason: String,
    /// Its size in bytes.
    pub total: u64,
    /// How many bytes are free.
    pub free: u64,
    /// Whether anything was ever stored there.
    pub used: bool,
    /// How many entries its index has.
    pub entries: u64,
}

impl NodeStatus {
    /// The keys and values that say this. What changes often is apart from the drives, which may be
    /// many. `parts_before` is how many parts the drives had when they were published last: those
    /// that are not needed any more are emptied.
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

    /// How many parts the drives are cut into.
    pub(crate) fn drive_chunk_count(&self) -> usize {
        self.drives.len().div_ceil(DRIVES_PER_VALUE)
    }

    /// The inverse of [`Self::values`], with keys in order. What cannot be read counts as not said.
    pub(crate) fn from_key_values<'a>(values: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        let (mut status, mut drives) = (Self::default(), Vec::new());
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
    serde_json::to_string(value).expect("numbers, texts and lists are always JSON")
}

fn fits(key: &str, value: &str) -> bool {
    let fits = value.len() <= VALUE_LEN_MAX;
    if !fits {
        warn!(key, len = value.len(), "too long to tell the other nodes");
    }
    fits
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status_with_drives(drives: u8) -> NodeStatus {
        let drive = |index| NodeDriveStatus {
            index,
            drive: format!("{index:032x}"),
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
            ("node", "{\"applied\":7,\"x\":[]}"),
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
