//! Service accounts and STS sessions.
//!
//! Types that contain a secret key do not implement `Debug`.

use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;

/// The request of `add-service-account`.
#[derive(Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct AddServiceAccountRequest {
    /// The parent user. Defaults to the caller.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target_user: Option<String>,
    /// The access key. Generated if absent or empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access_key: Option<String>,
    /// The secret key. Generated if absent or empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret_key: Option<String>,
    /// The other attributes.
    #[serde(flatten)]
    pub attributes: ServiceAccountAttributes,
}

/// The request of `update-service-account`. Absent fields are left unchanged.
#[derive(Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct UpdateServiceAccountRequest {
    /// The new secret key.
    #[serde(rename = "newSecretKey", skip_serializing_if = "Option::is_none")]
    pub secret_key: Option<String>,
    /// The other attributes, whose names have the prefix `new` in this request.
    #[serde(flatten, serialize_with = "serialize_as_update")]
    pub attributes: ServiceAccountAttributes,
}

/// The attributes of a service account other than its credential.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct ServiceAccountAttributes {
    /// A policy that restricts the permissions of the parent user.
    #[serde(alias = "newPolicy", alias = "sessionPolicy")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<Value>,
    /// The display name.
    #[serde(alias = "newName", skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The purpose of the account.
    #[serde(alias = "newDescription", skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// The expiration time. The Unix epoch means none.
    #[serde(alias = "newExpiration", skip_serializing_if = "Option::is_none")]
    pub expiration: Option<String>,
    /// `on` or `off`.
    #[serde(alias = "newStatus", skip_serializing_if = "Option::is_none")]
    pub status: Option<String>,
}

fn serialize_as_update<S: Serializer>(
    attributes: &ServiceAccountAttributes,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let mut map = serializer.serialize_map(None)?;
    if let Some(policy) = &attributes.policy {
        map.serialize_entry("newPolicy", policy)?;
    }
    for (name, value) in [
        ("newName", &attributes.name),
        ("newDescription", &attributes.description),
        ("newExpiration", &attributes.expiration),
        ("newStatus", &attributes.status),
    ] {
        if let Some(value) = value {
            map.serialize_entry(name, value)?;
        }
    }
    map.end()
}

/// The response of `add-service-account`.
#[derive(Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct AddServiceAccountResponse {
    /// The credentials of the new account.
    pub credentials: Credentials,
}

/// The credentials of a new service account.
#[derive(Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct Credentials {
    /// The access key.
    pub access_key: String,
    /// The secret key.
    pub secret_key: String,
    /// The expiration time. Absent or the Unix epoch means none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expiration: Option<String>,
}

/// A service account or session in a listing, and the response of `info-access-key`,
/// `info-service-account` and `temporary-account-info`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct AccessKeyInfo {
    /// The access key.
    pub access_key: String,
    /// The user that owns the key.
    pub parent_user: String,
    /// `on` or `off`.
    pub account_status: String,
    /// Whether the key has no policy of its own.
    pub implied_policy: bool,
    /// The policy document as JSON text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    /// The display name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// The purpose of the key.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// The expiration time. Absent or the Unix epoch means none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expiration: Option<String>,
    /// `Service Account` or `STS`. Absent in listings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_type: Option<String>,
    /// The identity provider, such as `builtin` or `ldap`. Absent in listings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_provider: Option<String>,
}

/// The response of `list-service-accounts`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ServiceAccountList {
    /// The user's service accounts.
    pub accounts: Vec<AccessKeyInfo>,
}

/// The keys of one user. `list-access-keys-bulk` returns a map of these by user name.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct UserKeys {
    /// The user's service accounts.
    pub service_accounts: Vec<AccessKeyInfo>,
    /// The user's sessions.
    pub sts_keys: Vec<AccessKeyInfo>,
}

/// An entry in the response of `idp/openid/list-access-keys-bulk`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct OidcProviderKeys {
    /// The provider name.
    pub config_name: String,
    /// The provider's users that have keys.
    pub users: Vec<OidcUserKeys>,
}

/// The keys of one OIDC user.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct OidcUserKeys {
    /// The user name, including its provider prefix.
    #[serde(rename = "minioAccessKey")]
    pub user: String,
    /// The user's ID at the provider.
    #[serde(rename = "ID")]
    pub subject: String,
    /// The user's keys.
    #[serde(flatten)]
    pub keys: UserKeys,
}
