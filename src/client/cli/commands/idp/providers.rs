//! Configuration commands shared by OIDC and LDAP identity providers.

use admin_types::config::IdpSetting;
use admin_types::routes::parameters::FormerUsers;
use admin_types::routes::{
    AddProvider, GetProvider, ListProviders, RebindIssuer, RemoveProvider, UpdateProvider,
};
use clap::{Args, Subcommand};
use serde_json::json;

use crate::commands::admin::config::quote_settings;
use crate::error::Error;
use crate::session::Session;

/// Subcommands that configure providers.
#[derive(Subcommand)]
pub(crate) enum ProviderCommand {
    /// Add an identity provider.
    Add(ProviderSettingsArgs),
    /// Update a provider's settings.
    Update(ProviderSettingsArgs),
    /// Remove a provider.
    #[command(visible_alias = "rm")]
    Remove(ProviderArgs),
    /// List all providers.
    #[command(visible_alias = "ls")]
    List {
        /// Server alias.
        alias: String,
    },
    /// Show a provider's settings.
    Info(ProviderArgs),
    /// Enable logins through a provider.
    Enable(ProviderArgs),
    /// Disable logins through a provider.
    Disable(ProviderArgs),
}

/// Identifies a provider.
#[derive(Args)]
pub(crate) struct ProviderArgs {
    /// Server alias.
    alias: String,
    /// Provider name; `_` is the unnamed default provider.
    #[arg(default_value = "_")]
    name: String,
}

/// Arguments of `idp openid rebind`.
#[derive(Args)]
pub(crate) struct RebindArgs {
    #[command(flatten)]
    provider: ProviderArgs,
    /// The provider was only renamed: its users keep their access keys, links and grants.
    #[arg(long, required_unless_present = "remove_users")]
    keep_users: bool,
    /// It is another provider: permanently remove those of the former issuer's users.
    #[arg(long, conflicts_with = "keep_users")]
    remove_users: bool,
}

impl RebindArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let ProviderArgs { alias, name } = &self.provider;
        let client = session.client(&session.parse_remote(alias)?.alias)?;
        let users = if self.remove_users && !self.keep_users {
            FormerUsers::Remove
        } else {
            FormerUsers::Keep
        };
        let provider = name.clone();
        client.call(RebindIssuer { provider, users }).await?;
        let record = json!({ "type": "openid", "name": name, "users": users.as_str() });
        let line = format!("Accepted the current issuer of openid provider `{name}`.");
        session.output.print(record, line)
    }
}

/// A provider and its new settings.
#[derive(Args)]
pub(crate) struct ProviderSettingsArgs {
    /// Server alias.
    alias: String,
    /// Optional provider name, followed by settings such as client_id=sarsen.
    #[arg(value_name = "NAME|KEY=VALUE", required = true)]
    settings: Vec<String>,
}

impl ProviderSettingsArgs {
    /// Returns the provider and the request body that holds its settings.
    fn split(self) -> Result<(ProviderArgs, String), Error> {
        let Self {
            alias,
            mut settings,
        } = self;
        let is_named = settings.first().is_some_and(|first| !first.contains('='));
        let name = if is_named {
            settings.remove(0)
        } else {
            "_".to_owned()
        };
        if settings.is_empty() {
            let reason = "no settings given: add settings such as client_id=sarsen";
            return Err(Error::Usage(format!("`{name}`: {reason}")));
        }
        Ok((
            ProviderArgs { alias, name },
            quote_settings(&settings)?.join(" "),
        ))
    }
}

impl ProviderCommand {
    /// Runs the command. `kind` is `openid` or `ldap`.
    pub(crate) async fn run(self, session: &Session, kind: &str) -> Result<(), Error> {
        let is_new = matches!(self, Self::Add(_));
        let (provider, text, action) = match self {
            Self::List { alias } => return list(session, &alias, kind).await,
            Self::Info(provider) => return provider.info(session, kind).await,
            Self::Remove(provider) => (provider, None, "Removed"),
            Self::Enable(provider) => (provider, Some("enable=on".to_owned()), "Enabled"),
            Self::Disable(provider) => (provider, Some("enable=off".to_owned()), "Disabled"),
            Self::Add(settings) | Self::Update(settings) => {
                let (provider, text) = settings.split()?;
                (
                    provider,
                    Some(text),
                    if is_new { "Added" } else { "Updated" },
                )
            }
        };
        let client = session.client(&session.parse_remote(&provider.alias)?.alias)?;
        let call = match (kind.to_owned(), provider.name.clone(), text) {
            (kind, name, None) => client.call(RemoveProvider { kind, name }),
            (kind, name, Some(text)) if is_new => {
                client.call_with(AddProvider { kind, name }, &text)
            }
            (kind, name, Some(text)) => client.call_with(UpdateProvider { kind, name }, &text),
        };
        call.await?;
        let record = json!({ "type": kind, "name": provider.name });
        let line = format!("{action} {kind} provider `{}` successfully.", provider.name);
        session.output.print(record, line)
    }
}

async fn list(session: &Session, alias: &str, kind: &str) -> Result<(), Error> {
    let client = session.client(&session.parse_remote(alias)?.alias)?;
    let kind = kind.to_owned();
    let (providers, json) = client.call(ListProviders { kind }).document().await?;
    let mut lines = Vec::new();
    for provider in providers {
        let status = if provider.enabled { "on" } else { "off" };
        let role = provider.role_arn.unwrap_or_default();
        let line = format!("{status:<4} {:<20} {role}", provider.name);
        lines.push(line.trim_end().to_owned());
    }
    let json = if json.is_null() { json!([]) } else { json };
    session.output.print(json, lines.join("\n"))
}

impl ProviderArgs {
    async fn info(&self, session: &Session, kind: &str) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        let (kind, name) = (kind.to_owned(), self.name.clone());
        let (config, json) = client.call(GetProvider { kind, name }).document().await?;
        let line = |setting: &IdpSetting| {
            let origin = if setting.is_env { " (environment)" } else { "" };
            format!("{:<14} {}{origin}", setting.key, setting.value)
        };
        let lines: Vec<String> = config.info.iter().map(line).collect();
        if lines.is_empty() {
            return session.output.print(json, "Not configured.");
        }
        session.output.print(json, lines.join("\n"))
    }
}
