//! Runtime settings and identity provider configuration.
//!
//! Types that contain setting values, which may be secrets, do not implement `Debug`.

use serde::{Deserialize, Serialize};

/// The response of `help-config-kv`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct ConfigHelp {
    /// The subsystem name. Empty if the response lists the subsystems.
    pub sub_sys: String,
    /// The purpose of the subsystem.
    pub description: String,
    /// Whether the subsystem can have named targets.
    pub multiple_targets: bool,
    /// The subsystem's settings, or all subsystems.
    pub keys_help: Vec<KeyHelp>,
}

/// Describes a setting or a subsystem.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct KeyHelp {
    /// The name.
    pub key: String,
    /// The value type. Empty for a subsystem.
    #[serde(rename = "type")]
    pub kind: String,
    /// The purpose.
    pub description: String,
    /// Whether the setting may be omitted.
    pub optional: bool,
    /// The label in a form. Only for the console.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub label: String,
    /// The default value, or a description of what applies without a value. Only for the console.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub default_text: String,
    /// Whether the setting offers no choice, so that a form can omit it. Only for the console.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub compatibility_only: bool,
    /// Whether the subsystem can have named targets.
    pub multiple_targets: bool,
}

/// An entry in the response of `list-config-history-kv`.
#[derive(Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct ConfigHistoryEntry {
    /// The ID for `restore-config-history-kv`.
    pub restore_id: String,
    /// The time of the change.
    pub create_time: String,
    /// The settings as configuration lines.
    pub data: String,
}

/// An entry in the response of `idp-config/<type>`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct IdpSummary {
    /// The provider type, such as `openid` or `ldap`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The provider name; `_` is the default provider.
    pub name: String,
    /// Whether the provider accepts logins.
    pub enabled: bool,
    /// The ARN that users pass to STS to assume the provider's role.
    #[serde(rename = "roleARN", skip_serializing_if = "Option::is_none")]
    pub role_arn: Option<String>,
}

/// The response of `idp-config/<type>/<name>`.
#[derive(Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct IdpConfig {
    /// The provider type, such as `openid` or `ldap`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The provider name; `_` is the default provider.
    pub name: String,
    /// The settings in effect.
    pub info: Vec<IdpSetting>,
}

/// A setting of an identity provider.
#[derive(Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct IdpSetting {
    /// The setting name.
    pub key: String,
    /// The value in effect.
    pub value: String,
    /// Whether the value is configured, as opposed to derived.
    pub is_cfg: bool,
    /// Whether an environment variable sets the value.
    pub is_env: bool,
}
