//! Revocable share links. These routes are Sarsen extensions.

use serde::{Deserialize, Serialize};
pub use stored_types::links::{LINK_ACCOUNT_NAME, LinkKind, LinkTarget};

const ACCESS_KEY_LEN: usize = 20;
const SECRET_KEY_LEN: usize = 40;

/// The request of `POST share-links`.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct CreateLinkRequest {
    /// The access to grant.
    #[serde(flatten)]
    pub target: LinkTarget,
    /// The lifetime of the link.
    pub expires_secs: u64,
    /// A note, which holders of the link can read.
    pub description: Option<String>,
    /// Whether to fail if the object of the link does not exist.
    pub must_exist: bool,
}

/// The response of `GET share-links/self`, which is signed with the credential of a link.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct SharedResource {
    /// The access that the link grants.
    #[serde(flatten)]
    pub target: LinkTarget,
    /// When the link expires.
    pub expiration: String,
    /// The owner's note.
    pub description: String,
}

/// A link, without its secret.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct LinkInfo {
    /// The access key of the link.
    pub id: String,
    /// The user whose permissions the link uses.
    pub owner: String,
    /// Whether the link and its owner are enabled.
    pub enabled: bool,
    /// What a holder finds while it is enabled.
    pub state: LinkState,
    /// The target and expiry.
    #[serde(flatten)]
    pub resource: SharedResource,
}

/// What the holder of a link finds.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum LinkState {
    /// The link works.
    Working,
    /// The object or version does not exist.
    Missing,
    /// The folder has no objects.
    Empty,
    /// The owner's policies or the bucket's no longer allow the access.
    Denied,
    /// The lookup failed or took too long, or the caller may not learn its result.
    #[default]
    Unknown,
}

/// The encrypted response of `POST share-links`.
#[derive(Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct CreatedLink {
    /// The new link.
    #[serde(flatten)]
    pub link: LinkInfo,
    /// The secret last segment of the URL. No later response includes it.
    pub token: String,
}

/// The response of `GET share-links`.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct LinkList {
    /// The unexpired links.
    pub links: Vec<LinkInfo>,
}

/// Splits the token of a link into its access key and secret key. `None` if it is malformed.
pub fn split_token(token: &str) -> Option<(&str, &str)> {
    let is_valid = token.len() == ACCESS_KEY_LEN + SECRET_KEY_LEN
        && token.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_valid.then(|| token.split_at(ACCESS_KEY_LEN))
}
