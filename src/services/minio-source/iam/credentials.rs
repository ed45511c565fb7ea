//! Parses the `identity.json` of users and service accounts.

use admin_types::iam_archive::ExportedServiceAccount;
use auth::SecretKey;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jsonwebtoken::{Algorithm, DecodingKey, Validation};
use s3_client::now;
use s3_types::{iso8601, parse_iso8601};
use serde::Deserialize;
use serde_json::{Value, json};
use types::Timestamp;

use super::from_json;
use crate::error::UNKNOWN_FORMAT;

/// The expiration of a user. That of a service account without one is the Unix epoch.
const NEVER: &str = "0001-01-01T00:00:00Z";
/// The service account with which the other sites of a replicated deployment act as root.
const SITE_REPLICATOR: &str = "site-replicator-0";

#[derive(Deserialize)]
struct File {
    credentials: Credentials,
}

/// The stored `claims` are not read: after an edit, they are those of the previous token.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Credentials {
    access_key: String,
    secret_key: String,
    session_token: String,
    expiration: Option<String>,
    status: String,
    parent_user: String,
    name: String,
    description: String,
}

/// The claims of a service account's token.
#[derive(Deserialize)]
struct Claims {
    parent: String,
    #[serde(rename = "sa-policy")]
    policy_type: String,
    /// The embedded policy, in Base64.
    #[serde(rename = "sessionPolicy")]
    policy: Option<String>,
    /// The expiration, in Unix seconds.
    exp: Option<f64>,
}

impl Credentials {
    fn parse(name: &str, file: &[u8]) -> Result<Self, String> {
        let credentials = from_json::<File>(file)?.credentials;
        // MinIO drops slashes from the path, and then finds no policy for the access key.
        if credentials.access_key != name {
            return Err("it is stored under another name than its access key".to_owned());
        }
        if credentials.secret_key.is_empty() {
            return Err(UNKNOWN_FORMAT.to_owned());
        }
        Ok(credentials)
    }

    fn is_enabled(&self) -> Result<bool, &'static str> {
        match self.status.as_str() {
            "on" | "enabled" | "" => Ok(true),
            "off" | "disabled" => Ok(false),
            _ => Err(UNKNOWN_FORMAT),
        }
    }

    fn expiration(&self) -> Result<Option<Timestamp>, &'static str> {
        let Some(text) = self.expiration.as_deref().filter(|text| *text != NEVER) else {
            return Ok(None);
        };
        let time = parse_iso8601(text).ok_or(UNKNOWN_FORMAT)?;
        Ok((time.as_millis() > 0).then_some(time))
    }

    /// MinIO rejects an account whose token has another signature, as after a change of the root
    /// password that an old release signed it with.
    fn verify_token(&self, root_password: &SecretKey) -> Result<Claims, &'static str> {
        let mut validation = Validation::new(Algorithm::HS512);
        validation.validate_exp = false;
        validation.validate_aud = false;
        validation.required_spec_claims.clear();
        let verify = |secret: &str| {
            let key = DecodingKey::from_secret(secret.as_bytes()).ok()?;
            jsonwebtoken::decode::<Value>(&self.session_token, &key, &validation).ok()
        };
        let token = verify(&self.secret_key).or_else(|| verify(root_password.reveal()));
        let token = token.ok_or(
            "its signature is invalid. If the key works on MinIO, start with MinIO's root password",
        )?;
        serde_json::from_value(token.claims).map_err(|_| UNKNOWN_FORMAT)
    }
}

/// Returns an entry of `users.json`, or `None` if the user has expired.
pub(super) fn parse_user(name: &str, file: &[u8]) -> Result<Option<Value>, String> {
    let user = Credentials::parse(name, file)?;
    let expiration = user.expiration()?;
    if has_passed(expiration) {
        return Ok(None);
    }
    // An export cannot express these restrictions.
    if expiration.is_some() || !user.session_token.is_empty() || !user.parent_user.is_empty() {
        return Err(UNKNOWN_FORMAT.to_owned());
    }
    let status = if user.is_enabled()? {
        "enabled"
    } else {
        "disabled"
    };
    Ok(Some(
        json!({ "secretKey": user.secret_key, "status": status }),
    ))
}

/// Returns an entry of `svcaccts.json`, or `None` if the account has expired.
pub(super) fn parse_service_account(
    name: &str,
    file: &[u8],
    root_password: &SecretKey,
) -> Result<Option<ExportedServiceAccount>, String> {
    if name == SITE_REPLICATOR {
        return Err("it belongs to MinIO's site replication, which does not carry over".to_owned());
    }
    let account = Credentials::parse(name, file)?;
    let stored_expiration = account.expiration()?;
    if has_passed(stored_expiration) {
        return Ok(None);
    }
    let claims = account.verify_token(root_password)?;
    let token_expiration = claims.exp.filter(|secs| *secs != 0.0);
    let token_expiration = token_expiration.map(|secs| Timestamp::from_millis((secs * 1e3) as u64));
    let expiration = stored_expiration.into_iter().chain(token_expiration).min();
    let session_policy = match (claims.policy_type.as_str(), &claims.policy) {
        _ if claims.parent != account.parent_user => return Err(UNKNOWN_FORMAT.to_owned()),
        ("inherited-policy", _) => None,
        ("embedded-policy", Some(text)) => {
            let document = STANDARD.decode(text).map_err(|_| UNKNOWN_FORMAT)?;
            let policy: Value = from_json(&document)?;
            policy.get("Statement").ok_or(UNKNOWN_FORMAT)?;
            Some(policy)
        }
        _ => return Err(UNKNOWN_FORMAT.to_owned()),
    };
    let status = if account.is_enabled()? { "on" } else { "off" };
    Ok((!has_passed(expiration)).then(|| ExportedServiceAccount {
        parent: account.parent_user,
        ldap_id: None,
        access_key: account.access_key,
        secret_key: account.secret_key,
        groups: (),
        claims: (),
        session_policy,
        status,
        name: account.name,
        description: account.description,
        expiration: expiration.map(iso8601),
    }))
}

fn has_passed(time: Option<Timestamp>) -> bool {
    time.is_some_and(|time| time <= now())
}
