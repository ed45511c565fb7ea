//! What servers know of those who say who somebody is.

use clap::{Args, Subcommand};
use http::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::admin::Admin;
use crate::commands::admin::config::quoted;
use crate::error::Error;
use crate::session::Session;

/// What is done about providers.
#[derive(Subcommand)]
pub(crate) enum Change {
    /// Let the users of a provider in.
    Add(Settings),
    /// Change what is known of a provider.
    Update(Settings),
    /// Forget a provider.
    #[command(visible_alias = "rm")]
    Remove(Provider),
    /// List all providers.
    #[command(visible_alias = "ls")]
    List {
        /// The server.
        alias: String,
    },
    /// Say what is known of a provider.
    Info(Provider),
    /// Let the users of a provider in again.
    Enable(Provider),
    /// Let no more users of a provider in.
    Disable(Provider),
}

/// One provider.
#[derive(Args)]
pub(crate) struct Provider {
    /// The server.
    alias: String,
    /// The provider; the one without a name if it is left out.
    #[arg(default_value = "_")]
    name: String,
}

/// What is to be known of a provider.
#[derive(Args)]
pub(crate) struct Settings {
    /// The server.
    alias: String,
    /// The name of the provider if it has one, and then settings such as client_id=sarsen.
    #[arg(value_name = "NAME|KEY=VALUE", required = true)]
    settings: Vec<String>,
}

#[derive(Deserialize)]
struct Listed {
    name: String,
    enabled: bool,
    /// What its users ask for who want its role.
    #[serde(default, rename = "roleARN")]
    role: String,
}

impl Settings {
    /// The provider, and its settings as they are sent.
    fn split(self) -> Result<(Provider, String), Error> {
        let Self {
            alias,
            mut settings,
        } = self;
        let is_named = settings.first().is_some_and(|first| !first.contains('='));
        let name = match is_named {
            true => settings.remove(0),
            false => "_".to_owned(),
        };
        if settings.is_empty() {
            let why = "nothing is said of it: add settings such as client_id=sarsen";
            return Err(Error::Usage(format!("`{name}`: {why}")));
        }
        Ok((Provider { alias, name }, quoted(&settings)?.join(" ")))
    }
}

impl Change {
    /// `kind` is `openid` or `ldap`.
    pub(crate) async fn run(self, session: &Session, kind: &str) -> Result<(), Error> {
        let (provider, method, text, done) = match self {
            Self::List { alias } => return list(session, &alias, kind).await,
            Self::Info(provider) => return provider.info(session, kind).await,
            Self::Remove(provider) => (provider, Method::DELETE, None, "Removed"),
            Self::Enable(provider) => {
                let text = "enable=on".to_owned();
                (provider, Method::POST, Some(text), "Enabled")
            }
            Self::Disable(provider) => {
                let text = "enable=off".to_owned();
                (provider, Method::POST, Some(text), "Disabled")
            }
            Self::Add(settings) => {
                let (provider, text) = settings.split()?;
                (provider, Method::PUT, Some(text), "Added")
            }
            Self::Update(settings) => {
                let (provider, text) = settings.split()?;
                (provider, Method::POST, Some(text), "Updated")
            }
        };
        let server = session.server(&session.remote(&provider.alias)?.alias)?;
        let change = Admin::new(&server, method, &provider.path(kind));
        let change = match text {
            Some(text) => change.secret_text(&text)?,
            None => change,
        };
        change.done().await?;
        let record = json!({ "type": kind, "name": provider.name });
        let line = format!("{done} {kind} provider `{}` successfully.", provider.name);
        session.say.tell(record, line)
    }
}

async fn list(session: &Session, alias: &str, kind: &str) -> Result<(), Error> {
    let server = session.server(&session.remote(alias)?.alias)?;
    let list = Admin::new(&server, Method::GET, &format!("idp-config/{kind}"));
    let providers: Vec<Value> = list.read_secret().await?;
    let mut lines = Vec::new();
    for provider in &providers {
        let unclear = |_| Error::Unclear("idp-config".to_owned());
        let listed: Listed = serde_json::from_value(provider.clone()).map_err(unclear)?;
        let status = if listed.enabled { "on" } else { "off" };
        let line = format!("{status:<4} {:<20} {}", listed.name, listed.role);
        lines.push(line.trim_end().to_owned());
    }
    session.say.tell(providers.into(), lines.join("\n"))
}

impl Provider {
    fn path(&self, kind: &str) -> String {
        format!("idp-config/{kind}/{}", self.name)
    }

    async fn info(&self, session: &Session, kind: &str) -> Result<(), Error> {
        let server = session.server(&session.remote(&self.alias)?.alias)?;
        let known = Admin::new(&server, Method::GET, &self.path(kind));
        let known: Value = known.read_secret().await?;
        let settings = known["info"].as_array().into_iter().flatten();
        let line = |setting: &Value| {
            let field = |name: &str| setting[name].as_str().unwrap_or_default();
            let place = match setting["isEnv"] == true {
                true => " (a variable)",
                false => "",
            };
            format!("{:<14} {}{place}", field("key"), field("value"))
        };
        let lines: Vec<String> = settings.map(line).collect();
        session.say.tell(known.clone(), lines.join("\n"))
    }
}
