//! Rotation of the cluster secret. Not in MinIO.

use serde::{Deserialize, Serialize};

/// The request of `POST secret/rotate`.
#[derive(Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct RotateSecretRequest {
    /// Root's new secret key. It must not have been used before.
    pub secret_key: String,
    /// The new cluster secret, as 64 hexadecimal digits or Base64. Required if a node has
    /// `SARSEN_CLUSTER_SECRET`, and otherwise generated if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_secret: Option<String>,
}

/// The response of `POST secret/rotate`: the credentials that the rotation cannot replace.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct RemainingCredentials {
    /// The users that have a secret key.
    pub users: Vec<String>,
    /// All access keys and share links.
    pub access_keys: Vec<RemainingAccessKey>,
}

/// An access key whose secret key predates a rotation.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct RemainingAccessKey {
    /// The access key.
    pub access_key: String,
    /// Its parent user.
    pub owner: String,
    /// Whether it belongs to a share link.
    pub is_link: bool,
}

/// The response of `GET secret/status`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct SecretStatus {
    /// The number of rotations.
    pub generation: u64,
    /// The progress of the last one.
    pub phase: SecretPhase,
    /// All nodes.
    pub nodes: Vec<NodeSecret>,
    /// The nodes that have left the cluster with the current secret.
    pub departed_nodes: Vec<DepartedNode>,
}

/// The progress of a rotation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum SecretPhase {
    /// An online node lacks the secret, or still trusts the previous node CA.
    #[default]
    Rotating,
    /// All online nodes have the secret, and reject the previous credentials.
    Complete,
    /// A rotation was interrupted, or a restore brought back older credentials. Rotate again.
    Unfinished,
}

/// The cluster secret of one node.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct NodeSecret {
    /// The node's client address.
    pub address: String,
    /// Its progress. Absent if it is offline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub phase: Option<SecretPhase>,
    /// Whether it takes the secret from `SARSEN_CLUSTER_SECRET` or its `_FILE` form.
    pub is_configured: bool,
}

/// A node that has left the cluster.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct DepartedNode {
    /// The address that it had.
    pub address: String,
    /// `removed`, `lost` or `replaced`.
    pub reason: String,
}

impl SecretPhase {
    /// Returns the name in documents.
    pub fn name(self) -> &'static str {
        match self {
            Self::Rotating => "rotating",
            Self::Complete => "complete",
            Self::Unfinished => "unfinished",
        }
    }
}
