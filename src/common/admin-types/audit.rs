//! The searchable history of changes and denials. These routes are Sarsen extensions.

use serde::{Deserialize, Serialize};

/// One change or denial. Text that does not apply is empty.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct AuditRecord {
    /// Identifies the record. IDs sort by time.
    pub id: String,
    /// When the operation ended.
    pub time: String,
    /// `write`, `delete`, `bucket`, `admin`, `session` or `denied`.
    pub kind: String,
    /// The operation, such as `PutObject`.
    pub operation: String,
    /// The user who owns the credential. Empty unless the caller was authenticated.
    pub user: String,
    /// The login name of an LDAP or OIDC user.
    pub login: String,
    /// The access key. Without a user, it is only the caller's claim.
    pub access_key: String,
    /// The client's IP address.
    pub address: String,
    /// `session`, or what sent the request for the user, such as `console`, `job` or `lifecycle`.
    pub via: String,
    /// The node that made the record.
    pub node: String,
    /// The `x-amz-request-id` of the response.
    pub request_id: String,
    /// The bucket.
    pub bucket: String,
    /// The object key.
    pub key: String,
    /// The version that was written, changed or removed.
    pub version_id: String,
    /// Whether the request created a delete marker, or removed one if `detail` is `permanent`.
    pub delete_marker: bool,
    /// The bytes that an upload sent.
    pub size: u64,
    /// The source of a copy, as `BUCKET/KEY[?versionId=ID]`.
    pub source: String,
    /// The HTTP status, or 0 without a request.
    pub status_code: u16,
    /// The error code. With `OutcomeUnknown`, the client left and the change may have been made.
    pub error: String,
    /// The policy action of a denied request, if it is known.
    pub action: String,
    /// Further facts, such as the redacted summary of an admin change.
    pub detail: String,
}

/// The period for which there are records, and what is missing from it.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct AuditCoverage {
    /// The start of the period. `None` if there is no record.
    pub since: Option<String>,
    /// The shares that start later, because their oldest records were removed. At most 100.
    pub shortened: Vec<AuditShare>,
    /// Descriptions of the latest periods in which records may have been lost.
    pub gaps: Vec<String>,
    /// The nodes on which recording is off.
    pub disabled_nodes: Vec<String>,
    /// The nodes that did not respond. Only their last seconds can be missing.
    pub unreachable_nodes: Vec<String>,
    /// Descriptions of the stored parts that could not be read.
    pub unreadable: Vec<String>,
}

/// Records that compete for space only with each other.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct AuditShare {
    /// `CLASS:USER`, or `lifecycle:BUCKET`. The user is empty for unauthenticated callers.
    pub name: String,
    /// The number of its stored records.
    pub records: u64,
    /// Their size, without parity.
    pub bytes: u64,
    /// The time from which it is complete, if that is later than the retention period implies.
    pub since: Option<String>,
}

/// The response of `GET audit/search`.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct AuditPage {
    /// The matching records, newest first. A slow search can return few or none, and go on.
    pub records: Vec<AuditRecord>,
    /// The `marker` of the next page. `None` on the last.
    pub next_marker: Option<String>,
    /// What was searched.
    pub coverage: AuditCoverage,
}

/// The response of `GET audit/status`.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct AuditStatus {
    /// The number of stored records.
    pub records: u64,
    /// The number of objects that hold them.
    pub segments: u64,
    /// Their size, without parity.
    pub bytes: u64,
    /// The limit of that size.
    pub bytes_max: u64,
    /// The age at which records expire.
    pub retention_secs: u64,
    /// The 100 largest shares.
    pub shares: Vec<AuditShare>,
    /// The nodes that responded.
    pub nodes: Vec<AuditNode>,
    /// The covered period.
    pub coverage: AuditCoverage,
}

/// The state of recording on one node.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct AuditNode {
    /// Its address.
    pub node: String,
    /// Whether it records.
    pub is_enabled: bool,
    /// The number of records since it started.
    pub recorded: u64,
    /// How many of them are only in memory.
    pub pending: u64,
    /// How many of them were dropped.
    pub dropped: u64,
    /// Whether one was dropped in the last five minutes.
    pub is_dropping: bool,
    /// Why it cannot store its records.
    pub error: Option<String>,
}

/// The only line of the response of `GET audit/verify`.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct AuditVerification {
    /// Whether everything was checked, and nothing is wrong.
    pub is_intact: bool,
    /// The number of records whose hashes were checked.
    pub records: u64,
    /// The number of segments that hold them.
    pub segments: u64,
    /// The number of records that the retention removed from the start of the present chains.
    pub expired: u64,
    /// What was changed, removed, reordered or damaged. At most 100.
    pub problems: Vec<String>,
    /// What could not be checked. At most 100.
    pub unchecked: Vec<String>,
    /// Crashes, dropped records and unreachable nodes. They are no sign of tampering.
    pub notes: Vec<String>,
}
