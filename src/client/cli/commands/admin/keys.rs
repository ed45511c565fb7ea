//! `admin accesskey` and its older name `admin user svcacct`: manage service accounts.

use std::path::PathBuf;
use std::time::Duration;

use admin_types::access_keys::{
    AddServiceAccountRequest, Credentials, ServiceAccountAttributes, UpdateServiceAccountRequest,
};
use admin_types::routes::parameters::SessionRealm;
use admin_types::routes::{
    AddLdapServiceAccount, AddServiceAccount, RemoveServiceAccount, RevokeSessions,
    UpdateServiceAccount,
};
use clap::{Args, Subcommand};
use s3_client::{S3Client, now};
use s3_types::{iso8601, parse_iso8601};
use serde_json::json;
use types::Timestamp;

use crate::commands::admin::key_info::{KeyInfoArgs, KeyKind, ListKeysArgs, format_expiration};
use crate::commands::admin::policies::read_policy;
use crate::commands::parse_duration;
use crate::error::Error;
use crate::session::Session;

/// Subcommands of `admin accesskey`.
#[derive(Subcommand)]
pub(crate) enum AccessKeyCommand {
    /// Create an access key with at most its user's permissions.
    #[command(alias = "add")]
    Create {
        /// Server alias.
        alias: String,
        /// User who owns the key (default: the alias's user).
        user: Option<String>,
        #[command(flatten)]
        args: CreateKeyArgs,
    },
    /// Change an access key.
    #[command(alias = "set")]
    Edit {
        #[command(flatten)]
        key: KeyArgs,
        #[command(flatten)]
        settings: KeySettingsArgs,
    },
    /// List access keys.
    #[command(visible_alias = "ls")]
    List(ListKeysArgs),
    /// Remove an access key.
    #[command(visible_alias = "rm")]
    Remove(KeyArgs),
    /// Show the details of an access key.
    Info(KeyInfoArgs),
    /// Enable an access key.
    Enable(KeyArgs),
    /// Disable an access key.
    Disable(KeyArgs),
    /// Revoke a user's STS sessions (temporary credentials).
    StsRevoke(RevokeSessionsArgs),
}

/// Flags for a new access key.
#[derive(Args)]
pub(crate) struct CreateKeyArgs {
    /// Access key ID. Generated if omitted.
    #[arg(long)]
    access_key: Option<String>,
    #[command(flatten)]
    settings: KeySettingsArgs,
}

/// Identifies an access key.
#[derive(Args)]
pub(crate) struct KeyArgs {
    /// Server alias.
    alias: String,
    /// Access key ID.
    #[arg(value_name = "ACCESS-KEY")]
    access_key: String,
}

/// Selects the sessions to revoke.
#[derive(Args)]
pub(crate) struct RevokeSessionsArgs {
    /// Server alias.
    alias: String,
    /// User whose sessions to revoke (default: the alias's user or, for OIDC, all users).
    user: Option<String>,
    /// Revoke sessions of every token type (default).
    #[arg(long = "all", conflicts_with = "token_type")]
    _all: bool,
    /// Revoke the sessions of the alias's own user.
    #[arg(long = "self", conflicts_with = "user")]
    own: bool,
    /// Revoke only sessions created with this token type.
    #[arg(long)]
    token_type: Option<String>,
}

impl RevokeSessionsArgs {
    /// Revokes the sessions. `idp` is `builtin`, `ldap` or `openid`.
    pub(crate) async fn revoke(&self, session: &Session, idp: SessionRealm) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        // For `openid`, omitting the user means all users, so `--self` must use `builtin`.
        let request = RevokeSessions {
            realm: if self.own { SessionRealm::Builtin } else { idp },
            user: self.user.clone(),
            revoke_type: self.token_type.clone(),
            all_types: self.token_type.is_none(),
        };
        client.call(request).await?;
        let line = "Revoked the sessions successfully.";
        session.output.print(json!({ "user": self.user }), line)
    }
}

/// Accepts a secret key that starts with one hyphen. Two hyphens mean that the value was omitted
/// and the next flag was consumed instead.
fn parse_secret_key(text: &str) -> Result<String, &'static str> {
    if text.starts_with("--") {
        Err("the secret key is missing; this value looks like a flag")
    } else {
        Ok(text.to_owned())
    }
}

/// The configurable properties of an access key.
#[derive(Args)]
pub(crate) struct KeySettingsArgs {
    /// Secret key. Generated for a new access key if omitted.
    #[arg(long, allow_hyphen_values = true, value_parser = parse_secret_key)]
    secret_key: Option<String>,
    /// JSON policy file that restricts the key to a subset of its user's permissions.
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
    /// Display name.
    #[arg(long)]
    name: Option<String>,
    /// Description of the key's purpose.
    #[arg(long, alias = "comment")]
    description: Option<String>,
    /// Expiration date, such as 2027-01-31 or 2027-01-31T12:00:00Z.
    #[arg(long, value_name = "DATE", value_parser = parse_date)]
    expiry: Option<Timestamp>,
    /// Time until expiration, such as 30d.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, conflicts_with = "expiry")]
    expiry_duration: Option<Duration>,
}

/// Parses a date with an optional time. The time zone defaults to UTC.
pub(crate) fn parse_date(text: &str) -> Result<Timestamp, String> {
    let timestamp = match text.len() {
        10 => format!("{text}T00:00:00Z"),
        16 => format!("{text}:00Z"),
        19 => format!("{text}Z"),
        _ => text.to_owned(),
    };
    parse_iso8601(&timestamp)
        .ok_or_else(|| "expected a date such as 2027-01-31 or 2027-01-31T12:00:00Z".to_owned())
}

impl KeySettingsArgs {
    /// Returns the attributes that the flags set.
    fn attributes(&self) -> Result<ServiceAccountAttributes, Error> {
        let after = |after: Duration| {
            let after = u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
            Timestamp::from_millis(now().as_millis().saturating_add(after))
        };
        let expires = self.expiry.or_else(|| self.expiry_duration.map(after));
        Ok(ServiceAccountAttributes {
            policy: self.policy.as_deref().map(read_policy).transpose()?,
            name: self.name.clone(),
            description: self.description.clone(),
            expiration: expires.map(iso8601),
            status: None,
        })
    }
}

impl AccessKeyCommand {
    /// Runs the command for the users of `idp`, which is `builtin` or `ldap`.
    pub(crate) async fn run(self, session: &Session, idp: SessionRealm) -> Result<(), Error> {
        match self {
            Self::Create { alias, user, args } => {
                let client = session.client(&session.parse_remote(&alias)?.alias)?;
                create(session, &client, idp, user, args).await
            }
            Self::Edit { key, settings } => {
                let attributes = settings.attributes()?;
                let secret_key = settings.secret_key;
                if secret_key.is_none() && attributes == ServiceAccountAttributes::default() {
                    return Err(Error::Usage(
                        "no changes specified: add --secret-key, --policy or another flag"
                            .to_owned(),
                    ));
                }
                let update = UpdateServiceAccountRequest {
                    secret_key,
                    attributes,
                };
                edit(session, &key, update, "Edited").await
            }
            Self::Enable(key) => edit(session, &key, status_update("on"), "Enabled").await,
            Self::Disable(key) => edit(session, &key, status_update("off"), "Disabled").await,
            Self::List(list) => list.run(session, idp).await,
            Self::Remove(key) => {
                let client = session.client(&session.parse_remote(&key.alias)?.alias)?;
                let access_key = key.access_key.clone();
                client.call(RemoveServiceAccount { access_key }).await?;
                let line = format!("Removed access key `{}` successfully.", key.access_key);
                session
                    .output
                    .print(json!({ "accessKey": key.access_key }), line)
            }
            Self::Info(info) => info.run(session, KeyKind::Any).await,
            Self::StsRevoke(revoke_args) => revoke_args.revoke(session, idp).await,
        }
    }
}

fn status_update(status: &str) -> UpdateServiceAccountRequest {
    let mut update = UpdateServiceAccountRequest::default();
    update.attributes.status = Some(status.to_owned());
    update
}

pub(crate) async fn create(
    session: &Session,
    client: &S3Client,
    idp: SessionRealm,
    user: Option<String>,
    CreateKeyArgs {
        access_key,
        settings,
    }: CreateKeyArgs,
) -> Result<(), Error> {
    let document = AddServiceAccountRequest {
        target_user: user,
        access_key,
        attributes: settings.attributes()?,
        secret_key: settings.secret_key,
    };
    let call = match idp {
        SessionRealm::Ldap => client.call_with(AddLdapServiceAccount, &document),
        _ => client.call_with(AddServiceAccount, &document),
    };
    let Credentials {
        access_key,
        secret_key,
        expiration,
    } = call.await?.credentials;
    // The Unix epoch means that the key does not expire.
    let expiration = expiration.unwrap_or_else(|| iso8601(Timestamp::default()));
    let record = json!({ "accessKey": access_key, "secretKey": secret_key, "accountStatus": "enabled", "expiration": expiration });
    let expires = format_expiration(Some(&expiration));
    session.output.print(
        record,
        format!("Access Key: {access_key}\nSecret Key: {secret_key}\nExpiration: {expires}"),
    )
}

async fn edit(
    session: &Session,
    key: &KeyArgs,
    update: UpdateServiceAccountRequest,
    action: &str,
) -> Result<(), Error> {
    let client = session.client(&session.parse_remote(&key.alias)?.alias)?;
    let access_key = key.access_key.clone();
    let request = UpdateServiceAccount { access_key };
    client.call_with(request, &update).await?;
    let line = format!("{action} access key `{}` successfully.", key.access_key);
    session
        .output
        .print(json!({ "accessKey": key.access_key }), line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_dates_with_optional_time() {
        for bad in ["", "2027", "2027-13-01", "2027-01-31 12:00", "31.1.2027"] {
            assert!(parse_date(bad).is_err(), "{bad}");
        }
        for (text, timestamp) in [
            ("2027-01-31", "2027-01-31T00:00:00.000Z"),
            ("2027-01-31T12:30", "2027-01-31T12:30:00.000Z"),
            ("2027-01-31T12:30:05Z", "2027-01-31T12:30:05.000Z"),
        ] {
            assert_eq!(iso8601(parse_date(text).unwrap()), timestamp);
        }
    }

    #[test]
    fn sends_only_specified_fields() {
        let settings = |name: Option<&str>| KeySettingsArgs {
            secret_key: None,
            policy: None,
            name: name.map(str::to_owned),
            description: None,
            expiry: None,
            expiry_duration: None,
        };
        let attributes = |name| settings(name).attributes().unwrap();
        let update = |name| {
            json!(UpdateServiceAccountRequest {
                secret_key: None,
                attributes: attributes(name)
            })
        };
        assert_eq!(update(None), json!({}));
        assert_eq!(update(Some("x")), json!({ "newName": "x" }));
        assert_eq!(json!(attributes(Some("x"))), json!({ "name": "x" }));
    }
}
