//! The messages of the node admin RPC.

use std::time::Duration;

use admin_api::{
    DriveTestParams, HealRequest, ObjectTestParams, ProfileRequest, ServiceAction, StreamRequest,
};
use serde::{Deserialize, Serialize};
use server_config::PoolAction;

use crate::bucket_usage::PageRequest;

/// The first byte of a successful response. The payload follows.
pub const TAG_OK: u8 = 0;

/// The first byte of a failed response. A one-line message follows.
pub const TAG_ERROR: u8 = 1;

/// An admin request to one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeRequest {
    /// Returns a backup of the cluster state.
    #[serde(rename = "BackUpLedger")]
    BackUpState,
    /// Returns where the node stores the cluster secret.
    SecretLocation,
    /// Runs a pool command and returns its output.
    Pools(PoolAction),
    /// Returns a page of the node's latest usage snapshot.
    #[serde(rename = "Inventory")]
    BucketUsage(PageRequest),
    /// Freezes, unfreezes, restarts or stops the node.
    Service(ServiceAction),
    /// Returns the number of online drives and whether healing is complete.
    #[serde(rename = "State")]
    HealthSummary,
    /// Returns whether the node is coordinating a rolling restart.
    #[serde(rename = "Rolls")]
    IsRestarting,
    /// Returns the keys with writes in progress on the node.
    #[serde(rename = "Busy")]
    LockedKeys,
    /// Starts, polls or stops a heal job.
    Heal(HealRequest),
    /// Returns the trace or log lines since the last poll of this feed ID.
    #[serde(rename = "Follow")]
    PollEvents(u64, StreamRequest),
    /// Returns host and drive metrics.
    #[serde(rename = "Vitals")]
    HostMetrics,
    /// Profiles CPU and memory use.
    Profile(ProfileRequest),
    /// Returns a page of sessions after an access key, optionally filtered by name or owner.
    Sessions(String, Option<String>),
    /// Runs the node's part of a speed test.
    #[serde(rename = "Race")]
    SpeedTest(NodeTask),
    /// Returns the node's master key configuration.
    KeySetup,
    /// Returns whether the node could read and write without the given node.
    #[serde(rename = "Spare")]
    CanSpare(u64),
    /// Checks all shard files of the node's slots in the given pool and set.
    #[serde(rename = "Files")]
    CheckShardFiles(u16, u16),
}

/// Returns the payload of a response.
///
/// # Errors
///
/// Fails if the response is malformed or carries an error message.
pub fn decode_response(mut response: Vec<u8>) -> Result<Vec<u8>, String> {
    match response.first() {
        Some(&TAG_OK) => Ok(response.split_off(1)),
        Some(&TAG_ERROR) => Err(String::from_utf8_lossy(&response.split_off(1)).into_owned()),
        _ => Err("invalid response".to_owned()),
    }
}

/// One node's part of a speed test.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeTask {
    /// Write or read objects.
    Objects(ObjectTestPhase),
    /// Write and read a file on each local drive.
    Drives(DriveTestParams),
    /// Download from all peers for this long.
    Receive(Duration),
    /// Respond with this many bytes.
    Send(usize),
}

/// The write or read phase of a test on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectTestPhase {
    /// The ID of the temporary bucket.
    pub bucket: u64,
    /// The object size, concurrency and duration.
    #[serde(rename = "course")]
    pub params: ObjectTestParams,
    /// The number of objects available to read, or `None` in the write phase.
    pub written: Option<u64>,
}
