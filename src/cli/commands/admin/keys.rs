//! `admin accesskey`, and `admin user svcacct`, which is the same in older words.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use http::Method;
use s3_types::{iso8601, parse_iso8601};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use types::Timestamp;

use crate::admin::AdminRequest;
use crate::commands::admin::key_info::{
    ACCESS_KEY_INFO, KeyInfoArgs, ListKeysArgs, format_expiration,
};
use crate::commands::parse_duration;
use crate::error::Error;
use crate::s3_client::{S3Client, now};
use crate::session::Session;

/// What is done about access keys.
#[derive(Subcommand)]
pub(crate) enum AccessKeyCommand {
    /// Make an access key that may do what its user may, or less.
    #[command(alias = "add")]
    Create {
        /// The server.
        alias: String,
        /// Whose it is; without it, that of the alias.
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
    /// Say what is known of an access key.
    Info(KeyInfoArgs),
    /// Let programs sign with it again.
    Enable(KeyArgs),
    /// Refuse it.
    Disable(KeyArgs),
    /// End the sessions of a user, which are temporary access keys.
    StsRevoke(RevokeSessionsArgs),
}

/// An access key that is to be made.
#[derive(Args)]
pub(crate) struct CreateKeyArgs {
    /// Made if it is left out.
    #[arg(long)]
    access_key: Option<String>,
    #[command(flatten)]
    settings: KeySettingsArgs,
}

/// One access key.
#[derive(Args)]
pub(crate) struct KeyArgs {
    /// The server.
    alias: String,
    /// The access key.
    #[arg(value_name = "ACCESS-KEY")]
    access_key: String,
}

/// Whose sessions are to end.
#[derive(Args)]
pub(crate) struct RevokeSessionsArgs {
    /// The server.
    alias: String,
    /// Whose they are; without it, of the user of the alias, or of all guests.
    user: Option<String>,
    /// All of them, which is the rule.
    #[arg(long = "all", conflicts_with = "token_type")]
    _all: bool,
    /// Those of the user of the alias.
    #[arg(long = "self", conflicts_with = "user")]
    own: bool,
    /// Only those that were begun with this type.
    #[arg(long)]
    token_type: Option<String>,
}

impl RevokeSessionsArgs {
    /// Ends them. Who knows whose they are: `builtin`, `ldap` or `openid`.
    pub(crate) async fn revoke(&self, session: &Session, idp: &str) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        // Among guests, nobody is everybody.
        let idp = if self.own { "builtin" } else { idp };
        let mut request = AdminRequest::new(&client, Method::POST, &format!("revoke-tokens/{idp}"));
        request = match &self.token_type {
            Some(kind) => request.query("tokenRevokeType", kind),
            None => request.query("fullRevoke", "true"),
        };
        if let Some(user) = &self.user {
            request = request.query("user", user);
        }
        request.send().await?;
        let line = "Ended the sessions successfully.";
        session.output.print(json!({ "user": self.user }), line)
    }
}

/// A secret may begin with a hyphen. A word that begins with two is the flag behind one that was forgotten.
fn parse_secret_key(text: &str) -> Result<String, &'static str> {
    match text.starts_with("--") {
        true => Err("this is a flag, and the secret key is missing"),
        false => Ok(text.to_owned()),
    }
}

/// What can be said of an access key.
#[derive(Args)]
pub(crate) struct KeySettingsArgs {
    /// The secret key; one is made for a new access key if it is left out.
    #[arg(long, allow_hyphen_values = true, value_parser = parse_secret_key)]
    secret_key: Option<String>,
    /// A file of JSON with what it may do, of all that its user may.
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
    /// What people call it.
    #[arg(long)]
    name: Option<String>,
    /// What it is for.
    #[arg(long, alias = "comment")]
    description: Option<String>,
    /// When it ends, such as 2027-01-31 or 2027-01-31T12:00:00Z.
    #[arg(long, value_name = "DATE", value_parser = parse_date)]
    expiry: Option<Timestamp>,
    /// After which time it ends, such as 30d.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, conflicts_with = "expiry")]
    expiry_duration: Option<Duration>,
}

/// Reads a date with or without a time, which is that of UTC.
pub(crate) fn parse_date(text: &str) -> Result<Timestamp, String> {
    let timestamp = match text.len() {
        10 => format!("{text}T00:00:00Z"),
        16 => format!("{text}:00Z"),
        19 => format!("{text}Z"),
        _ => text.to_owned(),
    };
    parse_iso8601(&timestamp)
        .ok_or_else(|| "it must be like 2027-01-31 or 2027-01-31T12:00:00Z".to_owned())
}

impl KeySettingsArgs {
    /// The fields that the server is told, each behind `prefix`.
    fn fields(&self, prefix: &str) -> Result<Map<String, Value>, Error> {
        let mut fields = Map::new();
        let mut put = |name: &str, value: Value| {
            let name = match (prefix, name.split_at(1)) {
                ("", _) => name.to_owned(),
                (prefix, (first, rest)) => format!("{prefix}{}{rest}", first.to_uppercase()),
            };
            fields.insert(name, value);
        };
        for (name, value) in [
            ("secretKey", &self.secret_key),
            ("name", &self.name),
            ("description", &self.description),
        ] {
            if let Some(value) = value {
                put(name, value.as_str().into());
            }
        }
        if let Some(path) = &self.policy {
            let text = fs::read_to_string(path).map_err(Error::file(path))?;
            let policy = serde_json::from_str(&text);
            put(
                "policy",
                policy.map_err(|error| {
                    Error::Usage(format!("`{}` is no policy: {error}", path.display()))
                })?,
            );
        }
        let after = |after: Duration| {
            let after = u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
            Timestamp::from_millis(now().as_millis().saturating_add(after))
        };
        if let Some(expires) = self.expiry.or_else(|| self.expiry_duration.map(after)) {
            put("expiration", iso8601(expires).into());
        }
        Ok(fields)
    }
}

#[derive(Default, Deserialize)]
struct CreateKeyResponse {
    credentials: Credentials,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Credentials {
    access_key: String,
    secret_key: String,
    expiration: Option<String>,
}

impl AccessKeyCommand {
    /// Does it about users whom a realm knows: `builtin` or `ldap`.
    pub(crate) async fn run(self, session: &Session, idp: &str) -> Result<(), Error> {
        match self {
            Self::Create { alias, user, args } => {
                let path = match idp {
                    "ldap" => "idp/ldap/add-service-account",
                    _ => "add-service-account",
                };
                let client = session.client(&session.parse_remote(&alias)?.alias)?;
                create(session, &client, path, user, args).await
            }
            Self::Edit { key, settings } => {
                let fields = settings.fields("new")?;
                if fields.is_empty() {
                    return Err(Error::Usage(
                        "nothing is to be changed: add --secret-key, --policy or another flag"
                            .to_owned(),
                    ));
                }
                edit(session, &key, fields, "Edited").await
            }
            Self::Enable(key) => edit(session, &key, status_update("on"), "Enabled").await,
            Self::Disable(key) => edit(session, &key, status_update("off"), "Disabled").await,
            Self::List(list) => list.run(session, idp).await,
            Self::Remove(key) => {
                let client = session.client(&session.parse_remote(&key.alias)?.alias)?;
                let remove = AdminRequest::new(&client, Method::DELETE, "delete-service-account");
                remove.query("accessKey", &key.access_key).send().await?;
                let line = format!("Removed access key `{}` successfully.", key.access_key);
                session
                    .output
                    .print(json!({ "accessKey": key.access_key }), line)
            }
            Self::Info(info) => info.run(session, ACCESS_KEY_INFO).await,
            Self::StsRevoke(revoke_args) => revoke_args.revoke(session, idp).await,
        }
    }
}

fn status_update(status: &str) -> Map<String, Value> {
    Map::from_iter([("newStatus".to_owned(), status.into())])
}

pub(crate) async fn create(
    session: &Session,
    client: &S3Client,
    path: &str,
    user: Option<String>,
    CreateKeyArgs {
        access_key,
        settings,
    }: CreateKeyArgs,
) -> Result<(), Error> {
    let mut fields = settings.fields("")?;
    for (name, value) in [("targetUser", user), ("accessKey", access_key)] {
        if let Some(value) = value {
            fields.insert(name.to_owned(), value.into());
        }
    }
    let create = AdminRequest::new(client, Method::PUT, path).encrypted_json(&fields.into())?;
    let Credentials {
        access_key,
        secret_key,
        expiration,
    } = create
        .read_encrypted_json::<CreateKeyResponse>()
        .await?
        .credentials;
    // The beginning of time stands for none.
    let expiration = expiration.unwrap_or_else(|| iso8601(Timestamp::default()));
    let record = json!({ "accessKey": access_key, "secretKey": secret_key, "accountStatus": "enabled", "expiration": expiration });
    let expires = format_expiration(&record).to_owned();
    session.output.print(
        record,
        format!("Access Key: {access_key}\nSecret Key: {secret_key}\nExpiration: {expires}"),
    )
}

async fn edit(
    session: &Session,
    key: &KeyArgs,
    fields: Map<String, Value>,
    action: &str,
) -> Result<(), Error> {
    let client = session.client(&session.parse_remote(&key.alias)?.alias)?;
    let edit = AdminRequest::new(&client, Method::POST, "update-service-account")
        .query("accessKey", &key.access_key);
    edit.encrypted_json(&fields.into())?.send().await?;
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
        assert!(settings(None).fields("new").unwrap().is_empty());
        assert_eq!(settings(Some("x")).fields("new").unwrap()["newName"], "x");
        assert_eq!(settings(Some("x")).fields("").unwrap()["name"], "x");
    }
}
