//! The body of a failed response.

use serde::{Deserialize, Serialize};

/// The body of every admin API response with an error status.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct ErrorResponse {
    /// The error code, such as `AccessDenied`.
    pub code: String,
    /// The cause and remedy.
    pub message: String,
    /// The request path.
    pub resource: String,
    /// The value of the `x-amz-request-id` header.
    pub request_id: String,
    /// Always empty.
    pub host_id: String,
}
