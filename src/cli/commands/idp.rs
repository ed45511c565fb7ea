//! `idp`: users whom somebody else knows.

mod ldap;
mod providers;

use clap::Subcommand;

use crate::commands::admin::key_info::{ACCESS_KEY_INFO, KeyInfoArgs, ListKeysArgs};
use crate::commands::admin::keys::RevokeSessionsArgs;
use crate::error::Error;
use crate::session::Session;

/// Who knows them.
#[derive(Subcommand)]
pub(crate) enum IdpCommand {
    /// Users of a directory, by their distinguished names.
    #[command(subcommand)]
    Ldap(ldap::LdapCommand),
    /// Guests, who bring tokens of OpenID providers.
    #[command(subcommand)]
    Openid(OpenidCommand),
}

/// What is done about guests.
#[derive(Subcommand)]
pub(crate) enum OpenidCommand {
    #[command(flatten)]
    Provider(providers::ProviderCommand),
    /// Access keys, of which they have temporary ones alone.
    #[command(subcommand)]
    Accesskey(OpenidKeyCommand),
}

/// What is done about temporary access keys.
#[derive(Subcommand)]
pub(crate) enum OpenidKeyCommand {
    /// End the sessions of a guest, or of all.
    StsRevoke(RevokeSessionsArgs),
    /// List the sessions of guests.
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        list: ListKeysArgs,
        /// Of all providers, which is the rule unless one is named.
        #[arg(long = "all-configs")]
        _all_configs: bool,
    },
    /// Say what is known of one.
    Info(KeyInfoArgs),
}

impl IdpCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::Ldap(command) => command.run(session).await,
            Self::Openid(OpenidCommand::Accesskey(command)) => match command {
                OpenidKeyCommand::StsRevoke(revoke) => revoke.revoke(session, "openid").await,
                OpenidKeyCommand::List { list, .. } => list.run(session, "openid").await,
                OpenidKeyCommand::Info(info) => info.run(session, ACCESS_KEY_INFO).await,
            },
            Self::Openid(OpenidCommand::Provider(provider)) => {
                provider.run(session, "openid").await
            }
        }
    }
}
