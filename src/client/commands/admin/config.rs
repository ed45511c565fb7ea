//! `admin config`: settings of a deployment that change while it runs.

use std::io::{read_to_string, stdin};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use http::Method;
use s3wire::{http_date, parse_iso8601};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::admin::Admin;
use crate::error::Error;
use crate::say::time;
use crate::server::Server;
use crate::session::Session;

/// What is done about settings.
#[derive(Subcommand)]
pub(crate) enum Word {
    /// Print the settings of a subsystem, or which ones there are.
    Get(Subsystem),
    /// Change settings, which count at once; without any, print which ones there are.
    Set {
        #[command(flatten)]
        subsystem: Subsystem,
        /// Such as requests_max=64.
        #[arg(value_name = "KEY=VALUE")]
        settings: Vec<String>,
        /// Print which ones there are by the names of their variables.
        #[arg(long, conflicts_with = "settings")]
        env: bool,
    },
    /// Have settings be as if nobody had set them.
    Reset {
        #[command(flatten)]
        subsystem: Subsystem,
        /// Only these.
        #[arg(value_name = "KEY")]
        keys: Vec<String>,
    },
    /// List what was set, and when.
    History {
        /// The server.
        alias: String,
        /// How many changes at most, the last ones.
        #[arg(short = 'n', long, default_value_t = 10)]
        count: u32,
        /// Forget all of them.
        #[arg(short, long)]
        clear: bool,
    },
    /// Have all settings be as they were.
    Restore {
        /// The server.
        alias: String,
        /// What `admin config history` says before it.
        restore_id: String,
    },
    /// Print all settings, for `admin config import`.
    Export {
        /// The server.
        alias: String,
    },
    /// Have all settings be as the standard input says.
    Import {
        /// The server.
        alias: String,
    },
}

/// Settings that belong together.
#[derive(Args)]
pub(crate) struct Subsystem {
    /// The server.
    alias: String,
    /// Such as api.
    #[arg(value_name = "SUBSYSTEM")]
    name: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Help {
    keys_help: Vec<HelpKey>,
}

#[derive(Deserialize)]
struct HelpKey {
    key: String,
    description: String,
}

impl Word {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let alias = match &self {
            Self::Get(subsystem) | Self::Set { subsystem, .. } | Self::Reset { subsystem, .. } => {
                &subsystem.alias
            }
            Self::History { alias, .. }
            | Self::Restore { alias, .. }
            | Self::Export { alias }
            | Self::Import { alias } => alias,
        };
        let server = session.server(&session.remote(alias)?.alias)?;
        match self {
            Self::Get(Subsystem {
                name: Some(name), ..
            }) => get(session, &server, &name).await,
            Self::Set {
                subsystem,
                settings,
                ..
            } if !settings.is_empty() => {
                let line = subsystem.line(&quoted(&settings)?);
                send(&server, Method::PUT, "set-config-kv", &line).await?;
                applied(session)
            }
            Self::Reset { subsystem, keys } if subsystem.name.is_some() => {
                let line = subsystem.line(&keys);
                send(&server, Method::DELETE, "del-config-kv", &line).await?;
                let done = format!("'{line}' is successfully reset.");
                session.say.tell(json!({}), done)
            }
            Self::Set {
                subsystem,
                env: true,
                ..
            } => help(session, subsystem.help(&server).query("env", "")).await,
            Self::Get(subsystem) | Self::Set { subsystem, .. } | Self::Reset { subsystem, .. } => {
                help(session, subsystem.help(&server)).await
            }
            Self::History { clear: true, .. } => {
                let clear = Admin::new(&server, Method::DELETE, "clear-config-history-kv");
                clear.query("restoreId", "all").done().await?;
                let done = "The history of settings is forgotten.";
                session.say.tell(json!({ "entries": null }), done)
            }
            Self::History { count, .. } => history(session, &server, count).await,
            Self::Restore { restore_id, .. } => {
                let restore = Admin::new(&server, Method::PUT, "restore-config-history-kv");
                restore.query("restoreId", &restore_id).done().await?;
                let record = json!({ "restoreID": restore_id });
                session.say.tell(record, "Settings are as they were then.")
            }
            Self::Export { .. } => {
                let export = Admin::new(&server, Method::GET, "config");
                let text = export.read_text().await?;
                session
                    .say
                    .tell(json!({ "value": STANDARD.encode(&text) }), text.trim_end())
            }
            Self::Import { .. } => {
                let text = read_to_string(stdin())?;
                send(&server, Method::PUT, "config", &text).await?;
                applied(session)
            }
        }
    }
}

impl Subsystem {
    /// To ask which settings it has, or which subsystems there are.
    fn help<'a>(&self, server: &'a Server) -> Admin<'a> {
        let ask = Admin::new(server, Method::GET, "help-config-kv").query("key", "");
        ask.query("subSys", self.name.as_deref().unwrap_or_default())
    }

    /// Itself, and what is said of it.
    fn line(&self, words: &[String]) -> String {
        let name = self.name.iter();
        let line: Vec<&str> = name.chain(words).map(String::as_str).collect();
        line.join(" ")
    }
}

async fn get(session: &Session, server: &Server, subsystem: &str) -> Result<(), Error> {
    let get = Admin::new(server, Method::GET, "get-config-kv").query("key", subsystem);
    let text = get.read_text().await?;
    let config: Vec<Value> = text.lines().filter_map(record).collect();
    session
        .say
        .tell(json!({ "config": config }), text.trim_end())
}

async fn send(server: &Server, method: Method, path: &str, text: &str) -> Result<(), Error> {
    let send = Admin::new(server, method, path).secret_text(text)?;
    send.done().await
}

fn applied(session: &Session) -> Result<(), Error> {
    session
        .say
        .tell(json!({}), "Successfully applied new settings.")
}

/// A line of settings in the fields of `mc`; `None` for a comment.
fn record(line: &str) -> Option<Value> {
    let mut is_quoted = false;
    let mut words = line.split(|letter| {
        is_quoted ^= letter == '"';
        letter == ' ' && !is_quoted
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

/// Settings as they are sent. Shells take quotation marks away, and servers need them around spaces.
pub(crate) fn quoted(settings: &[String]) -> Result<Vec<String>, Error> {
    let quote = |setting: &String| match setting.split_once('=') {
        Some((key, value)) if value.contains(char::is_whitespace) && !value.contains('"') => {
            Ok(format!("{key}=\"{value}\""))
        }
        Some(_) => Ok(setting.clone()),
        None => Err(Error::Usage(format!("`{setting}` is not like KEY=VALUE"))),
    };
    settings.iter().map(quote).collect()
}

async fn help(session: &Session, ask: Admin<'_>) -> Result<(), Error> {
    let told: Value = ask.read().await?;
    let unclear = |_| Error::Unclear("help-config-kv".to_owned());
    let help: Help = serde_json::from_value(told.clone()).map_err(unclear)?;
    let lines = help.keys_help.iter();
    let lines = lines.map(|key| format!("{:<31} {}", key.key, key.description));
    session.say.tell(
        json!({ "help": told }),
        lines.collect::<Vec<_>>().join("\n"),
    )
}

async fn history(session: &Session, server: &Server, count: u32) -> Result<(), Error> {
    let ask = Admin::new(server, Method::GET, "list-config-history-kv");
    let past: Vec<Value> = ask.query("count", &count.to_string()).read_secret().await?;
    let (mut entries, mut lines) = (Vec::new(), Vec::new());
    for revision in past {
        let field = |name: &str| revision[name].as_str().unwrap_or_default();
        let date = parse_iso8601(field("createTime")).unwrap_or_default();
        let line = format!(
            "RestoreId: {}\nDate: {}\n\n{}",
            field("restoreId"),
            time(date),
            field("data")
        );
        lines.push(line);
        entries.push(json!({ "restoreId": field("restoreId"), "createTime": http_date(date), "targets": field("data") }));
    }
    session
        .say
        .tell(json!({ "entries": entries }), lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_shell_took_away_is_given_back() {
        let quoted = |setting: &str| quoted(&[setting.to_owned()]).map(|all| all.join(" "));
        assert_eq!(quoted("a=b c").ok().as_deref(), Some("a=\"b c\""));
        assert_eq!(quoted("a=\"b c\"").ok().as_deref(), Some("a=\"b c\""));
        assert_eq!(quoted("a=b=c").ok().as_deref(), Some("a=b=c"));
        assert!(quoted("a").is_err());
    }
}
