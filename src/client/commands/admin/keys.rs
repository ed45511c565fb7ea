//! `admin accesskey`, and `admin user svcacct`, which is the same in older words.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use http::Method;
use s3wire::{iso8601, parse_iso8601};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use types::Timestamp;

use crate::admin::Admin;
use crate::commands::admin::key_info::{Info, List, OF_ANY, end};
use crate::commands::duration;
use crate::error::Error;
use crate::server::{Server, now};
use crate::session::Session;

/// What is done about access keys.
#[derive(Subcommand)]
pub(crate) enum Word {
    /// Make an access key that may do what its user may, or less.
    #[command(alias = "add")]
    Create {
        /// The server.
        alias: String,
        /// Whose it is; without it, that of the alias.
        user: Option<String>,
        #[command(flatten)]
        new: New,
    },
    /// Change an access key.
    #[command(alias = "set")]
    Edit {
        #[command(flatten)]
        key: Key,
        #[command(flatten)]
        about: About,
    },
    /// List access keys.
    #[command(visible_alias = "ls")]
    List(List),
    /// Remove an access key.
    #[command(visible_alias = "rm")]
    Remove(Key),
    /// Say what is known of an access key.
    Info(Info),
    /// Let programs sign with it again.
    Enable(Key),
    /// Refuse it.
    Disable(Key),
    /// End the sessions of a user, which are temporary access keys.
    StsRevoke(Sessions),
}

/// An access key that is to be made.
#[derive(Args)]
pub(crate) struct New {
    /// Made if it is left out.
    #[arg(long)]
    access_key: Option<String>,
    #[command(flatten)]
    about: About,
}

/// One access key.
#[derive(Args)]
pub(crate) struct Key {
    /// The server.
    alias: String,
    /// The access key.
    #[arg(value_name = "ACCESS-KEY")]
    access_key: String,
}

/// Whose sessions are to end.
#[derive(Args)]
pub(crate) struct Sessions {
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

impl Sessions {
    /// Ends them. Who knows whose they are: `builtin`, `ldap` or `openid`.
    pub(crate) async fn end(&self, session: &Session, realm: &str) -> Result<(), Error> {
        let server = session.server(&session.remote(&self.alias)?.alias)?;
        // Among guests, nobody is everybody.
        let realm = if self.own { "builtin" } else { realm };
        let mut end = Admin::new(&server, Method::POST, &format!("revoke-tokens/{realm}"));
        end = match &self.token_type {
            Some(kind) => end.query("tokenRevokeType", kind),
            None => end.query("fullRevoke", "true"),
        };
        if let Some(user) = &self.user {
            end = end.query("user", user);
        }
        end.done().await?;
        let line = "Ended the sessions successfully.";
        session.say.tell(json!({ "user": self.user }), line)
    }
}

/// A secret may begin with a hyphen. A word that begins with two is the flag behind one that was forgotten.
fn no_flag(word: &str) -> Result<String, &'static str> {
    match word.starts_with("--") {
        true => Err("this is a flag, and the secret key is missing"),
        false => Ok(word.to_owned()),
    }
}

/// What can be said of an access key.
#[derive(Args)]
pub(crate) struct About {
    /// The secret key; one is made for a new access key if it is left out.
    #[arg(long, allow_hyphen_values = true, value_parser = no_flag)]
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
    #[arg(long, value_name = "DATE", value_parser = date)]
    expiry: Option<Timestamp>,
    /// After which time it ends, such as 30d.
    #[arg(long, value_name = "TIME", value_parser = duration, conflicts_with = "expiry")]
    expiry_duration: Option<Duration>,
}

/// Reads a date with or without a time, which is that of UTC.
pub(crate) fn date(text: &str) -> Result<Timestamp, String> {
    let whole = match text.len() {
        10 => format!("{text}T00:00:00Z"),
        16 => format!("{text}:00Z"),
        19 => format!("{text}Z"),
        _ => text.to_owned(),
    };
    parse_iso8601(&whole)
        .ok_or_else(|| "it must be like 2027-01-31 or 2027-01-31T12:00:00Z".to_owned())
}

impl About {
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
        if let Some(end) = self.expiry.or_else(|| self.expiry_duration.map(after)) {
            put("expiration", iso8601(end).into());
        }
        Ok(fields)
    }
}

#[derive(Default, Deserialize)]
struct Made {
    credentials: Credentials,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Credentials {
    access_key: String,
    secret_key: String,
    expiration: Option<String>,
}

impl Word {
    /// Does it about users whom a realm knows: `builtin` or `ldap`.
    pub(crate) async fn run(self, session: &Session, realm: &str) -> Result<(), Error> {
        match self {
            Self::Create { alias, user, new } => {
                let path = match realm {
                    "ldap" => "idp/ldap/add-service-account",
                    _ => "add-service-account",
                };
                let server = session.server(&session.remote(&alias)?.alias)?;
                create(session, &server, path, user, new).await
            }
            Self::Edit { key, about } => {
                let fields = about.fields("new")?;
                if fields.is_empty() {
                    return Err(Error::Usage(
                        "nothing is to be changed: add --secret-key, --policy or another flag"
                            .to_owned(),
                    ));
                }
                edit(session, &key, fields, "Edited").await
            }
            Self::Enable(key) => edit(session, &key, status("on"), "Enabled").await,
            Self::Disable(key) => edit(session, &key, status("off"), "Disabled").await,
            Self::List(list) => list.run(session, realm).await,
            Self::Remove(key) => {
                let server = session.server(&session.remote(&key.alias)?.alias)?;
                let remove = Admin::new(&server, Method::DELETE, "delete-service-account");
                remove.query("accessKey", &key.access_key).done().await?;
                let line = format!("Removed access key `{}` successfully.", key.access_key);
                session
                    .say
                    .tell(json!({ "accessKey": key.access_key }), line)
            }
            Self::Info(info) => info.run(session, OF_ANY).await,
            Self::StsRevoke(sessions) => sessions.end(session, realm).await,
        }
    }
}

fn status(status: &str) -> Map<String, Value> {
    Map::from_iter([("newStatus".to_owned(), status.into())])
}

pub(crate) async fn create(
    session: &Session,
    server: &Server,
    path: &str,
    user: Option<String>,
    New { access_key, about }: New,
) -> Result<(), Error> {
    let mut fields = about.fields("")?;
    for (name, value) in [("targetUser", user), ("accessKey", access_key)] {
        if let Some(value) = value {
            fields.insert(name.to_owned(), value.into());
        }
    }
    let create = Admin::new(server, Method::PUT, path).secret(&fields.into())?;
    let Credentials {
        access_key,
        secret_key,
        expiration,
    } = create.read_secret::<Made>().await?.credentials;
    // The beginning of time stands for none.
    let expiration = expiration.unwrap_or_else(|| iso8601(Timestamp::default()));
    let record = json!({ "accessKey": access_key, "secretKey": secret_key, "accountStatus": "enabled", "expiration": expiration });
    let end = end(&record).to_owned();
    session.say.tell(
        record,
        format!("Access Key: {access_key}\nSecret Key: {secret_key}\nExpiration: {end}"),
    )
}

async fn edit(
    session: &Session,
    key: &Key,
    fields: Map<String, Value>,
    done: &str,
) -> Result<(), Error> {
    let server = session.server(&session.remote(&key.alias)?.alias)?;
    let edit = Admin::new(&server, Method::POST, "update-service-account")
        .query("accessKey", &key.access_key);
    edit.secret(&fields.into())?.done().await?;
    let line = format!("{done} access key `{}` successfully.", key.access_key);
    session
        .say
        .tell(json!({ "accessKey": key.access_key }), line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_may_leave_out_the_time() {
        for bad in ["", "2027", "2027-13-01", "2027-01-31 12:00", "31.1.2027"] {
            assert!(date(bad).is_err(), "{bad}");
        }
        for (text, whole) in [
            ("2027-01-31", "2027-01-31T00:00:00.000Z"),
            ("2027-01-31T12:30", "2027-01-31T12:30:00.000Z"),
            ("2027-01-31T12:30:05Z", "2027-01-31T12:30:05.000Z"),
        ] {
            assert_eq!(iso8601(date(text).unwrap()), whole);
        }
    }

    #[test]
    fn only_what_is_said_is_sent() {
        let about = |name: Option<&str>| About {
            secret_key: None,
            policy: None,
            name: name.map(str::to_owned),
            description: None,
            expiry: None,
            expiry_duration: None,
        };
        assert!(about(None).fields("new").unwrap().is_empty());
        assert_eq!(about(Some("x")).fields("new").unwrap()["newName"], "x");
        assert_eq!(about(Some("x")).fields("").unwrap()["name"], "x");
    }
}
