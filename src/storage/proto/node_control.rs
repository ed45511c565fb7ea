//! The admin request that acts on the server process.

use serde::{Deserialize, Serialize};

use crate::{admin as pb, convert_enum};

/// An action on all server processes (`mc admin service`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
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

convert_enum!(ServiceAction => pb::ServiceAction { Restart, Stop, Freeze, Unfreeze });
