//! `admin config`: manages a deployment's runtime settings.

use std::io::stdin;

use admin_types::config::ConfigHelp;
use admin_types::routes::body::{Empty, Json};
use admin_types::routes::{
    ClearSettingsHistory, ExportSettings, GetSettings, GetSettingsHelp, ImportSettings,
    ListSettingsHistory, ResetSettings, RestoreSettings, SetSettings,
};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use s3_client::{Call, S3Client};
use s3_types::{http_date, parse_iso8601};
use serde_json::{Value, json};

use crate::error::Error;
use crate::output::format_time;
use crate::session::Session;

/// Subcommands of `admin config`.
#[derive(Subcommand)]
pub(crate) enum ConfigCommand {
    /// Show a subsystem's settings, or list the subsystems.
    Get(SubsystemArgs),
    /// Change settings with immediate effect, or list the available settings if none are given.
    Set {
        #[command(flatten)]
        subsystem: SubsystemArgs,
        /// Settings to change, such as requests_max=64.
        #[arg(value_name = "KEY=VALUE")]
        settings: Vec<String>,
        /// List the available settings as environment variable names.
        #[arg(long, conflicts_with = "settings")]
        env: bool,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Reset settings to their defaults.
    Reset {
        #[command(flatten)]
        subsystem: SubsystemArgs,
        /// Settings to reset (default: all in the subsystem).
        #[arg(value_name = "KEY")]
        keys: Vec<String>,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// List past configuration changes.
    History {
        /// Server alias.
        alias: String,
        /// Number of recent changes to show.
        #[arg(short = 'n', long, default_value_t = 10)]
        count: u32,
        /// Delete the history.
        #[arg(short, long)]
        clear: bool,
    },
    /// Restore the settings from a history entry.
    Restore {
        /// Server alias.
        alias: String,
        /// The RestoreId shown by `admin config history`.
        restore_id: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Print all settings, for `admin config import`.
    Export {
        /// Server alias.
        alias: String,
    },
    /// Replace all settings with those read from standard input.
    Import {
        /// Server alias.
        alias: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

/// Confirms a change that the server would refuse.
#[derive(Args)]
pub(crate) struct Confirmation {
    /// Confirm settings that lower the parity of new objects.
    #[arg(long)]
    force: bool,
}

/// Identifies a configuration subsystem.
#[derive(Args)]
pub(crate) struct SubsystemArgs {
    /// Server alias.
    alias: String,
    /// Subsystem name, such as api.
    #[arg(value_name = "SUBSYSTEM")]
    name: Option<String>,
}

impl ConfigCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let alias = match &self {
            Self::Get(subsystem) | Self::Set { subsystem, .. } | Self::Reset { subsystem, .. } => {
                &subsystem.alias
            }
            Self::History { alias, .. }
            | Self::Restore { alias, .. }
            | Self::Export { alias }
            | Self::Import { alias, .. } => alias,
        };
        let client = session.client(&session.parse_remote(alias)?.alias)?;
        match self {
            Self::Get(SubsystemArgs {
                name: Some(name), ..
            }) => get(session, &client, &name).await,
            Self::Set {
                subsystem,
                settings,
                confirmation: Confirmation { force },
                ..
            } if !settings.is_empty() => {
                let line = subsystem.config_line(&quote_settings(&settings)?);
                send(session, client.call_with(SetSettings { force }, &line)).await?;
                print_applied(session)
            }
            Self::Reset {
                subsystem,
                keys,
                confirmation: Confirmation { force },
            } if subsystem.name.is_some() => {
                let line = subsystem.config_line(&keys);
                send(session, client.call_with(ResetSettings { force }, &line)).await?;
                let message = format!("'{line}' is successfully reset.");
                session.output.print(json!({}), message)
            }
            Self::Set {
                subsystem,
                env: true,
                ..
            } => print_help(session, subsystem.help_call(&client).or_query("env", "")).await,
            Self::Get(subsystem) | Self::Set { subsystem, .. } | Self::Reset { subsystem, .. } => {
                print_help(session, subsystem.help_call(&client)).await
            }
            Self::History { clear: true, .. } => {
                let id = "all".to_owned();
                client.call(ClearSettingsHistory { id }).await?;
                let message = "Cleared the configuration history.";
                session.output.print(json!({ "entries": null }), message)
            }
            Self::History { count, .. } => print_history(session, &client, count).await,
            Self::Restore {
                restore_id,
                confirmation: Confirmation { force },
                ..
            } => {
                let id = restore_id.clone();
                let call = client.call(RestoreSettings { id, force });
                call.or_query("force", "false").await?;
                let record = json!({ "restoreID": restore_id });
                session.output.print(record, "Restored the settings.")
            }
            Self::Export { .. } => {
                let text = client.call(ExportSettings).await?;
                session
                    .output
                    .print(json!({ "value": STANDARD.encode(&text) }), text.trim_end())
            }
            Self::Import { confirmation, .. } => {
                let force = confirmation.force;
                let text = support::read_text(stdin()).map_err(Error::Input)?;
                send(session, client.call_with(ImportSettings { force }, &text)).await?;
                print_applied(session)
            }
        }
    }
}

impl SubsystemArgs {
    /// Builds a request that lists the subsystem's settings, or all subsystems if none is named.
    fn help_call<'a>(&self, client: &'a S3Client) -> Call<'a, Json<ConfigHelp>> {
        client.call(GetSettingsHelp {
            subsystem: self.name.clone().unwrap_or_default(),
            ..Default::default()
        })
    }

    /// Joins the subsystem name and `words` into one configuration line.
    fn config_line(&self, words: &[String]) -> String {
        let name = self.name.iter();
        let line: Vec<&str> = name.chain(words).map(String::as_str).collect();
        line.join(" ")
    }
}

async fn get(session: &Session, client: &S3Client, subsystem: &str) -> Result<(), Error> {
    let key = subsystem.to_owned();
    let text = client.call(GetSettings { key }).await?;
    let config: Vec<Value> = text.lines().filter_map(parse_config_line).collect();
    session
        .output
        .print(json!({ "config": config }), text.trim_end())
}

async fn send(session: &Session, call: Call<'_, Empty>) -> Result<(), Error> {
    session.warn(&call.or_query("force", "false").warning().await?);
    Ok(())
}

fn print_applied(session: &Session) -> Result<(), Error> {
    session
        .output
        .print(json!({}), "Successfully applied new settings.")
}

/// Converts a configuration line to `mc`'s JSON format. Returns `None` for a comment.
fn parse_config_line(line: &str) -> Option<Value> {
    let mut is_quoted = false;
    let mut words = line.split(|ch| {
        is_quoted ^= ch == '"';
        ch == ' ' && !is_quoted
    });
    let name = words
        .next()
        .filter(|name| name.starts_with(char::is_alphabetic))?;
    let pairs = words.filter_map(|word| word.split_once('='));
    let pairs = pairs.map(|(key, value)| json!({ "key": key, "value": value.trim_matches('"') }));
    let pairs: Vec<Value> = pairs.collect();
    Some(match name.split_once(':') {
        Some((name, target)) => json!({ "subSystem": name, "target": target, "kv": pairs }),
        None => json!({ "subSystem": name, "kv": pairs }),
    })
}

/// Quotes values that contain whitespace. The server requires the quotes that the shell removed.
pub(crate) fn quote_settings(settings: &[String]) -> Result<Vec<String>, Error> {
    let quote = |setting: &String| match setting.split_once('=') {
        Some((key, value)) if value.contains(char::is_whitespace) && !value.contains('"') => {
            Ok(format!("{key}=\"{value}\""))
        }
        Some(_) => Ok(setting.clone()),
        None => Err(Error::Usage(format!(
            "invalid setting `{setting}`: expected KEY=VALUE"
        ))),
    };
    settings.iter().map(quote).collect()
}

async fn print_help(session: &Session, call: Call<'_, Json<ConfigHelp>>) -> Result<(), Error> {
    let (help, json) = call.document().await?;
    let lines = help.keys_help.iter();
    let lines = lines.map(|key| format!("{:<31} {}", key.key, key.description));
    session.output.print(
        json!({ "help": json }),
        lines.collect::<Vec<_>>().join("\n"),
    )
}

async fn print_history(session: &Session, client: &S3Client, count: u32) -> Result<(), Error> {
    let count = Some(count.into());
    let (revisions, _) = client
        .call(ListSettingsHistory { count })
        .document()
        .await?;
    let mut entries = Vec::new();
    let mut lines = Vec::new();
    for revision in revisions {
        let date = parse_iso8601(&revision.create_time).unwrap_or_default();
        let line = format!(
            "RestoreId: {}\nDate: {}\n\n{}",
            revision.restore_id,
            format_time(date),
            revision.data
        );
        lines.push(line);
        entries.push(json!({ "restoreId": revision.restore_id, "createTime": http_date(date), "targets": revision.data }));
    }
    if session.output.json {
        session.output.print(json!({ "entries": entries }), "")
    } else {
        session.output.print_line(lines.join("\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_values_with_whitespace() {
        let quoted = |setting: &str| quote_settings(&[setting.to_owned()]).map(|all| all.join(" "));
        assert_eq!(quoted("a=b c").ok().as_deref(), Some("a=\"b c\""));
        assert_eq!(quoted("a=\"b c\"").ok().as_deref(), Some("a=\"b c\""));
        assert_eq!(quoted("a=b=c").ok().as_deref(), Some("a=b=c"));
        assert!(quoted("a").is_err());
    }
}
