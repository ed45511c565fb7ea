//! Users, groups, policies, the root credential and account info.
//!
//! Types that contain a secret key do not implement `Debug`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::buckets::BucketQuota;
use crate::info::ErasureLayout;

/// Allowed lifetime of an expiring service account, in milliseconds: 15 minutes to 365 days.
pub const SERVICE_ACCOUNT_LIFETIME_MS: std::ops::RangeInclusive<u64> = 900_000..=31_536_000_000;

/// Minimum length of an access key, in bytes.
pub const ACCESS_KEY_LEN_MIN: usize = 3;
/// Allowed length of a secret key, in bytes.
pub const SECRET_KEY_LEN: std::ops::RangeInclusive<usize> = 8..=256;
/// Maximum length of a policy or group name, in bytes.
pub const NAME_LEN_MAX: usize = 128;

/// Returns whether a policy or group can have this name. Commas separate the names in lists.
pub fn is_valid_name(name: &str) -> bool {
    let legal = |c: char| c != ',' && !c.is_control();
    name.trim() == name && name.len() <= NAME_LEN_MAX && name.chars().all(legal)
}

/// The request of `add-user`, and an entry of `users.json` in an IAM archive.
#[derive(Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct AddUserRequest {
    /// The user's secret key.
    pub secret_key: String,
    /// Comma-separated policies to attach.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub policy: String,
    /// `enabled` or `disabled`. Empty means enabled.
    pub status: String,
    /// Restricts what the request changes. A Sarsen extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub only: Option<AddUserScope>,
}

/// The one effect that a request of `add-user` may have on the user's credential and status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum AddUserScope {
    /// Creates the user. An existing user is left unchanged.
    Create,
    /// Changes the secret key of an existing user, and keeps the status.
    SecretKey,
}

/// An entry in the request of `check-secret-keys`. The response has one boolean for each.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct SecretKeyCandidate {
    /// The user's name.
    pub access_key: String,
    /// The secret key to compare with the user's.
    pub secret_key: String,
}

/// The response of `user-info`. `list-users` returns a map of these by user name.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct UserInfo {
    /// The attached policies, comma-separated.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub policy_name: String,
    /// `enabled` or `disabled`.
    pub status: String,
    /// Why an LDAP user is suspended. The status is then `disabled`. A Sarsen extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub suspension: Option<String>,
    /// The user's groups.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub member_of: Vec<String>,
    /// The time of the last change.
    pub updated_at: String,
}

/// The request of `update-group-members`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct UpdateGroupRequest {
    /// The group name.
    pub group: String,
    /// The users to add or remove; `mc` sends `null` for none. Removing none deletes the group.
    pub members: Option<BTreeSet<String>>,
    /// `enabled` or `disabled`.
    #[serde(default)]
    pub group_status: String,
    /// Whether to remove the users instead of adding them.
    #[serde(default)]
    pub is_remove: bool,
}

/// The response of `group`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct GroupInfo {
    /// The group name.
    pub name: String,
    /// `enabled` or `disabled`.
    pub status: String,
    /// The users in the group.
    pub members: Vec<String>,
    /// The attached policies, comma-separated.
    pub policy: String,
    /// The time of the last change.
    pub updated_at: String,
}

/// The response of `info-canned-policy?v=2`.
///
/// Deserialize it directly: [`crate::from_response`] would drop negative numbers from the policy.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase", default)]
pub struct PolicyInfo {
    /// The policy name.
    pub policy_name: String,
    /// The policy document.
    pub policy: Value,
    /// The creation time. Absent for a built-in policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub create_date: Option<String>,
    /// The time of the last change. Absent for a built-in policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub update_date: Option<String>,
}

/// The request of `idp/<realm>/policy/attach` and `detach`. It names either a user or a group.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct PolicyAttachmentRequest {
    /// The policies to attach or detach.
    pub policies: BTreeSet<String>,
    /// The target user.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// The target group.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub group: String,
}

/// The response of `idp/<realm>/policy/attach` and `detach`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct PolicyAttachmentResponse {
    /// The policies that were not attached before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policies_attached: Option<Vec<String>>,
    /// The policies that are no longer attached.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policies_detached: Option<Vec<String>>,
    /// The time of the change.
    pub updated_at: String,
}

/// The response of `idp/<realm>/policy-entities`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct PolicyEntities {
    /// The time of the query.
    pub timestamp: String,
    /// The attachments by user.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub user_mappings: Vec<UserMapping>,
    /// The attachments by group.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub group_mappings: Vec<GroupMapping>,
    /// The attachments by policy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub policy_mappings: Vec<PolicyMapping>,
}

/// The policies of a user.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct UserMapping {
    /// The user name.
    pub user: String,
    /// The directly attached policies.
    pub policies: Vec<String>,
    /// The policies of the user's groups.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub member_of_mappings: Vec<GroupMapping>,
}

/// The policies of a group.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct GroupMapping {
    /// The group name.
    pub group: String,
    /// The attached policies.
    pub policies: Vec<String>,
}

/// The users and groups that a policy is attached to.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PolicyMapping {
    /// The policy name.
    pub policy: String,
    /// The user names.
    pub users: Vec<String>,
    /// The group names.
    pub groups: Vec<String>,
}

/// The request of `rotate-root`.
#[derive(Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct RotateRootRequest {
    /// The new access key. Absent or empty keeps the current one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access_key: Option<String>,
    /// The new secret key.
    pub secret_key: String,
}

/// The response of `accountinfo`.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct AccountInfo {
    /// The access key that signed the request.
    pub account_name: String,
    /// The erasure coding layout.
    pub server: ErasureLayout,
    /// The caller's identity policies, merged into one document.
    pub policy: Value,
    /// The buckets that the caller can read or write.
    pub buckets: Vec<AccountBucket>,
}

/// A bucket in [`AccountInfo`].
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct AccountBucket {
    /// The bucket name.
    pub name: String,
    /// The creation time.
    pub created: String,
    /// The caller's permissions.
    pub access: BucketAccess,
    /// The bucket's settings.
    pub details: BucketDetails,
    /// The size in bytes, if usage is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// The number of objects, if usage is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objects: Option<u64>,
}

/// The caller's permissions on a bucket.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct BucketAccess {
    /// Whether the caller can list the bucket or read all its objects.
    pub read: bool,
    /// Whether the caller can write all its objects.
    pub write: bool,
}

/// The settings of an [`AccountBucket`].
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct BucketDetails {
    /// Whether versioning is enabled.
    pub versioning: bool,
    /// Whether versioning is suspended.
    pub versioning_suspended: bool,
    /// Whether object lock is enabled.
    pub locking: bool,
    /// Whether a replication rule is enabled.
    pub replication: bool,
    /// Whether a lifecycle rule is enabled. Not in MinIO.
    pub lifecycle: bool,
    /// Whether the caller may open any of the bucket's settings. Only for the console.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub has_settings: Option<bool>,
    /// What the bucket policy allows anonymous users, if anything. Not in MinIO.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub public: Option<PublicAccess>,
    /// The quota, if one is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota: Option<BucketQuota>,
}

/// What a bucket's policy, or else its ACLs, allow anonymous users.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum PublicAccess {
    /// Only reading or listing.
    Read,
    /// Uploads, deletions or other changes.
    Write,
    /// Listing, by the bucket's ACL, and reading the objects that have a public ACL.
    List,
    /// Only reading the objects that have a public ACL, if there are any.
    Objects,
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::from_response;

    #[test]
    fn responses_accept_null_missing_and_unknown_fields() {
        let group: GroupInfo = from_response(&json!({ "members": null, "new": 1 })).unwrap();
        assert!(group.members.is_empty());
        let entities = json!({ "policyMappings": [{ "users": ["ann"], "groups": null }] });
        let entities: PolicyEntities = from_response(&entities).unwrap();
        assert_eq!(entities.policy_mappings[0].users, ["ann"]);
    }

    #[test]
    fn requests_reject_missing_required_fields() {
        assert!(from_value::<RotateRootRequest>(json!({ "accessKey": "a" })).is_err());
        assert!(from_value::<UpdateGroupRequest>(json!({ "members": null })).is_err());
        assert!(from_value::<PolicyAttachmentRequest>(json!({ "user": "ann" })).is_err());
        assert!(from_value::<AddUserRequest>(json!({ "secretKey": null })).is_err());
    }
}
