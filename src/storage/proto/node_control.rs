//! The requests of `node_admin.proto` that act on the server process.

use std::time::Duration;

use crate::{Empty, admin as pb, convert_enum, convert_oneof};

/// An action on all server processes (`mc admin service`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceAction {
    /// Restarts the nodes. In a cluster, a rollout does that one node at a time.
    Restart,
    /// Stops the nodes.
    Stop,
    /// Pauses client requests.
    Freeze,
    /// Resumes client requests.
    Unfreeze,
}

/// Controls the profiler of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProfileRequest {
    /// Profiles for the given duration.
    Timed(Duration),
    /// Starts profiling. Clients from before 2022 start and stop it separately.
    Start,
    /// Stops profiling and returns the profile.
    Stop,
}

convert_enum!(ServiceAction => pb::ServiceAction { Restart, Stop, Freeze, Unfreeze });
convert_oneof!(ProfileRequest => pb::ProfileRequest, pb::profile_request::Kind {
    Timed(duration) => DurationNs(duration),
    Start => Start(Empty {}),
    Stop => Stop(Empty {}),
});
