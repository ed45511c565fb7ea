//! Master keys and key server status. Routes are relative to `/minio/kms/v1`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The response of `status`.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct KmsStatus {
    /// The type of key source.
    pub name: &'static str,
    /// The name of the default master key.
    pub default_key_id: String,
    /// `online` or `offline`, by key server endpoint.
    pub endpoints: BTreeMap<String, &'static str>,
}

/// The response of `metrics`: counts of requests to the key source.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct KmsMetrics {
    /// Requests that succeeded.
    #[serde(rename = "kes_http_request_success")]
    pub succeeded: u64,
    /// Requests that the key source rejected.
    #[serde(rename = "kes_http_request_error")]
    pub rejected: u64,
    /// Requests that failed for another reason.
    #[serde(rename = "kes_http_request_failure")]
    pub failed: u64,
}

/// An entry in the response of `apis`.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct KmsRoute {
    /// The HTTP method.
    pub method: &'static str,
    /// The path, starting with `/v1/`.
    pub path: String,
}

/// The response of `version`.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct KmsVersion {
    /// The server version.
    pub version: &'static str,
}

/// An entry in the response of `key/list`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MasterKeyInfo {
    /// The master key name.
    pub name: String,
}

/// The response of `key/status`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct MasterKeyStatus {
    /// The master key name.
    pub key_id: Option<String>,
    /// Why the test encryption failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption_error: Option<String>,
    /// Why the test decryption failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decryption_error: Option<String>,
}
