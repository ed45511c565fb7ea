//! Traces, logs and locks. Durations are in nanoseconds, and sizes in bytes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// HTTP header values by name, with secrets redacted.
pub type Headers = BTreeMap<String, Vec<String>>;

/// A line in the response of `GET trace`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct TraceEntry {
    /// MinIO's trace type bit.
    #[serde(rename = "type")]
    pub kind: u64,
    /// The node's address.
    pub nodename: String,
    /// The operation, such as `s3.PutObject`.
    pub funcname: String,
    /// When it started.
    pub time: String,
    /// The request path, drive or object.
    pub path: String,
    /// How long it took.
    pub dur: u64,
    /// The size of both HTTP bodies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// The result of an internal operation, or `null` if that failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub msg: Option<Option<String>>,
    /// The error. Empty or `null` on success.
    pub error: Option<String>,
    /// Further attributes, such as `accessKey`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub custom: Option<BTreeMap<String, String>>,
    /// Absent for internal operations.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http: Option<HttpTrace>,
}

/// The HTTP exchange of a traced request.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct HttpTrace {
    /// The request.
    pub request: TracedRequest,
    /// The response.
    pub response: TracedResponse,
    /// Sizes and timing.
    pub stats: TracedStats,
}

/// The head of a traced request.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct TracedRequest {
    /// When it was received.
    pub time: String,
    /// The HTTP version.
    pub proto: String,
    /// The HTTP method.
    pub method: String,
    /// The path, as sent.
    pub path: String,
    /// The query string, with secrets redacted.
    pub rawquery: String,
    /// The request headers.
    pub headers: Headers,
    /// The client's IP address.
    pub client: String,
}

/// The head of a traced response.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct TracedResponse {
    /// When it ended.
    pub time: String,
    /// The response headers.
    pub headers: Headers,
    /// The HTTP status.
    pub statuscode: Option<u16>,
}

/// The sizes and timing of a traced request.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct TracedStats {
    /// The size of the request body.
    pub inputbytes: u64,
    /// The size of the response body.
    pub outputbytes: u64,
    /// The time until the response ended.
    pub latency: u64,
    /// The time until the response began.
    pub timetofirstbyte: u64,
}

/// A line in the response of `GET log`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct LogEntry {
    /// The deployment's ID. `mc` prints only entries that have it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deploymentid: Option<String>,
    /// The node's address.
    pub node: String,
    /// The level, such as `WARN`.
    pub level: String,
    /// When the line was logged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// The message and its fields.
    pub message: String,
    /// The whole line as it appears in the server's log.
    #[serde(rename = "ConsoleMsg")]
    pub console_msg: String,
}

/// An entry in the response of `GET top/locks`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct LockEntry {
    /// When the lock was taken.
    pub time: String,
    /// How long it has been held.
    pub elapsed: u64,
    /// `BUCKET/KEY`.
    pub resource: String,
    /// Always `WRITE`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The address of the key's leaseholder.
    pub owner: String,
    /// Only the owner.
    pub serverlist: Vec<String>,
}
