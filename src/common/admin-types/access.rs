//! Identifying the caller, and simulating access decisions. These routes are Sarsen extensions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The response of `GET whoami`.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct CallerInfo {
    /// The user that owns the signing credential, or root's access key.
    pub user: String,
    /// The LDAP login name, or a name from the OIDC claims, or else the user name.
    pub display_name: String,
    /// `root`, `builtin`, `ldap`, or the type of a federated provider, such as `openid`.
    pub provider: String,
    /// `primary`, `session` or `serviceAccount`.
    pub credential: String,
    /// The signing access key.
    pub access_key: String,
    /// When the credential expires.
    pub expiration: Option<String>,
    /// The user's groups.
    pub groups: Vec<String>,
    /// The policies attached directly or through an enabled group.
    pub policies: Vec<String>,
    /// The actions that are allowed without naming a bucket.
    pub actions: Vec<String>,
    /// The buckets and prefixes that the caller can access.
    pub locations: Vec<LocationAccess>,
    /// Whether there are more locations.
    pub locations_truncated: bool,
    /// The longest expiry of the user's share links and service accounts.
    pub key_lifetime_max_secs: u64,
    /// The longest retention that the deployment accepts, such as `90d` or `7y`.
    pub max_retention: Option<String>,
    /// Whether the deployment blocks public access to all buckets.
    pub blocks_public_access: bool,
    /// How long the node may have been missing cluster state changes.
    pub state_age_secs: u64,
    /// Whether the node can commit cluster state changes.
    pub has_quorum: bool,
    /// The deployment ID.
    pub deployment_id: String,
    /// The server version.
    pub version: String,
}

/// The permissions on a bucket or a prefix. Policies may make exceptions for keys below it.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct LocationAccess {
    /// The bucket.
    pub bucket: String,
    /// The key prefix. Empty for the whole bucket.
    pub prefix: String,
    /// Whether `s3:ListBucket` is allowed.
    pub list: bool,
    /// Whether `s3:GetObject` is allowed.
    pub read: bool,
    /// Whether `s3:PutObject` is allowed.
    pub write: bool,
    /// Whether `s3:DeleteObject` is allowed.
    pub delete: bool,
}

/// The response of `GET access/bucket`.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct BucketAccessList {
    /// The permissions of anonymous callers, then those of users by name.
    pub entries: Vec<UserAccess>,
    /// Whether there may be more entries.
    pub truncated: bool,
    /// Whether ACLs can make single objects public. The entries do not include those.
    pub has_acls: bool,
}

/// The permissions of one user on some keys. A narrower entry overrides a wider one.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct UserAccess {
    /// The user. `None` for anonymous callers.
    pub user: Option<String>,
    /// The location and the permissions.
    #[serde(flatten)]
    pub access: LocationAccess,
    /// A key, or a pattern with `*` and `?`, if the entry does not cover all keys with the prefix.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pattern: Option<String>,
    /// Those of `list`, `read`, `write` and `delete` that some of these keys lack.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub partial: Vec<String>,
    /// Those that depend on the request, such as on its address or on the object's tags.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conditional: Vec<String>,
}

/// A hypothetical request.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct AccessCheck {
    /// The policy action, such as `s3:GetObject`.
    pub action: String,
    /// The bucket.
    pub bucket: Option<String>,
    /// The object key, the prefix of a listing, or the master key of a KMS action.
    pub key: Option<String>,
    /// Values of condition keys, which replace the defaults.
    pub context: BTreeMap<String, Vec<String>>,
}

/// The request of `POST access/check`.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct AccessCheckRequest {
    /// The requests to evaluate for the caller.
    pub checks: Vec<AccessCheck>,
}

/// The response of `POST access/check`.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct AccessCheckResponse {
    /// The decisions, in the order of the checks.
    pub allowed: Vec<bool>,
}

/// The response of `POST validate-policy`.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct PolicyValidation {
    /// Whether the server would accept the policy.
    pub valid: bool,
    /// Why it would not.
    pub error: Option<String>,
    /// The line of a JSON syntax error, from 1.
    pub line: Option<usize>,
    /// The column of a JSON syntax error.
    pub column: Option<usize>,
    /// Whether a bucket policy grants access to any caller from any address.
    pub public: bool,
}

/// The request of `POST access/explain`.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct ExplainRequest {
    /// The request to explain.
    #[serde(flatten)]
    pub check: AccessCheck,
    /// The user, LDAP login name or service account that sends it. The default is the caller.
    pub user: Option<String>,
    /// Whether the request is unsigned.
    pub anonymous: bool,
    /// Policy texts by name, which replace the user's policies or apply in addition.
    pub draft_policies: BTreeMap<String, String>,
    /// A text that replaces the bucket policy.
    pub draft_bucket_policy: Option<String>,
}

/// The response of `POST access/explain`.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct Explanation {
    /// The decision.
    pub allowed: bool,
    /// The rule that led to the decision.
    pub reason: DecisionReason,
    /// The decision and its reason, as a sentence.
    pub summary: String,
    /// The user whose policies were evaluated. Empty for an anonymous request.
    pub user: String,
    /// The decisive statements, then the others from the closest match to the least close.
    pub statements: Vec<StatementResult>,
}

/// The rule that decides a request.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum DecisionReason {
    /// No statement allows it.
    #[default]
    ImplicitDeny,
    /// A statement denies it.
    ExplicitDeny,
    /// The policy of the session or service account does not allow it.
    InlinePolicy,
    /// The user or credential is disabled, revoked or expired.
    Disabled,
    /// A policy is missing, invalid or too expensive to evaluate.
    PolicyError,
    /// A statement allows it, and none denies it.
    Allowed,
    /// No policy applies to root.
    Root,
}

/// How one statement relates to a request. Its details are absent if the caller may not read it.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct StatementResult {
    /// `identity`, `disabledGroup`, `bucket` or `inline`.
    #[cfg_attr(
        feature = "openapi",
        schemars(extend("enum" = ["identity", "disabledGroup", "bucket", "inline"]))
    )]
    pub source: String,
    /// The name of the policy, bucket or access key.
    pub policy: String,
    /// Whether the policy is a draft from the request.
    pub draft: bool,
    /// `Allow` or `Deny`.
    #[cfg_attr(feature = "openapi", schemars(extend("enum" = ["Allow", "Deny"])))]
    pub effect: String,
    /// Whether the statement determines the decision.
    pub decisive: bool,
    /// Whether the statement matches.
    pub outcome: StatementOutcome,
    /// The position in the policy, from 0.
    pub index: Option<usize>,
    /// The statement ID.
    pub sid: Option<String>,
    /// The statement as written.
    pub statement: Option<Value>,
    /// The conditions that are false.
    pub failed_conditions: Vec<FailedCondition>,
}

impl StatementResult {
    /// Names the statement for display, as in `statement 2 (NoDeletes) of policy staff`.
    pub fn label(&self) -> String {
        let kind = match self.source.as_str() {
            "bucket" => "the policy of bucket",
            "inline" => "the policy of access key",
            "disabledGroup" => "a disabled group's policy",
            _ => "policy",
        };
        let statement = match (self.index, &self.sid) {
            (Some(index), Some(sid)) => format!("statement {} ({sid}) of ", index + 1),
            (Some(index), None) => format!("statement {} of ", index + 1),
            (None, _) => String::new(),
        };
        let draft = if self.draft { " (draft)" } else { "" };
        format!("{statement}{kind} {}{draft}", self.policy)
    }
}

/// Whether a statement matches a request, or else its first element that does not.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum StatementOutcome {
    /// The statement applies.
    #[default]
    Matched,
    /// A condition is false.
    Condition,
    /// The resource differs.
    Resource,
    /// The principal differs.
    Principal,
    /// The action differs.
    Action,
}

/// A condition that is false for a request.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct FailedCondition {
    /// The operator, such as `IpAddress`.
    pub operator: String,
    /// The condition key.
    pub key: String,
    /// The values in the policy.
    pub expected: Vec<String>,
    /// The values in the request.
    pub actual: Vec<String>,
}
