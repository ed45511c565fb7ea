//! The access that a share link grants. It is stored as the policy of a service account.

use serde::{Deserialize, Serialize};

/// The display name of the service account of every link.
pub const LINK_ACCOUNT_NAME: &str = "share-link";

/// What the holder of a link may do.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum LinkKind {
    /// Download one object.
    #[default]
    Object,
    /// List and download the objects under a prefix.
    Folder,
    /// Upload objects under a prefix.
    Upload,
}

/// The access that a link grants.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct LinkTarget {
    /// The permitted operations.
    pub kind: LinkKind,
    /// The bucket.
    pub bucket: String,
    /// The object key, or a prefix that is empty or ends with a slash.
    pub key: String,
    /// The version of an object. `None` follows the current version.
    pub version_id: Option<String>,
}
