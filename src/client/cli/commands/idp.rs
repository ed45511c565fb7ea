//! `idp`: manages external identity providers and federated users.

mod ldap;
mod providers;

use admin_types::routes::parameters::SessionRealm;
use clap::Subcommand;

use crate::commands::admin::key_info::{KeyInfoArgs, KeyKind, ListKeysArgs};
use crate::commands::admin::keys::RevokeSessionsArgs;
use crate::error::Error;
use crate::session::Session;

/// Subcommands of `idp`.
#[derive(Subcommand)]
pub(crate) enum IdpCommand {
    /// Manage LDAP providers and users. Users are identified by distinguished name.
    #[command(subcommand)]
    Ldap(ldap::LdapCommand),
    /// Manage OpenID Connect (OIDC) providers and users.
    #[command(subcommand)]
    Openid(OpenidCommand),
}

/// Subcommands of `idp openid`.
#[derive(Subcommand)]
pub(crate) enum OpenidCommand {
    #[command(flatten)]
    Provider(providers::ProviderCommand),
    /// Accept a provider's changed issuer.
    ///
    /// Logins fail after such a change while users of the former issuer have access keys, share
    /// links, jobs or grants in bucket policies. Restoring the issuer also restores those.
    Rebind(providers::RebindArgs),
    /// Manage the temporary credentials of OIDC users.
    #[command(subcommand)]
    Accesskey(OpenidKeyCommand),
}

/// Subcommands of `idp openid accesskey`.
#[derive(Subcommand)]
pub(crate) enum OpenidKeyCommand {
    /// Revoke the sessions of one or all OIDC users.
    StsRevoke(RevokeSessionsArgs),
    /// List the sessions of OIDC users.
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        list: ListKeysArgs,
        /// Include all providers. This is the default unless one is named.
        #[arg(long = "all-configs")]
        _all_configs: bool,
    },
    /// Show the details of an access key.
    Info(KeyInfoArgs),
}

impl IdpCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::Ldap(command) => command.run(session).await,
            Self::Openid(OpenidCommand::Accesskey(command)) => match command {
                OpenidKeyCommand::StsRevoke(revoke) => {
                    revoke.revoke(session, SessionRealm::Openid).await
                }
                OpenidKeyCommand::List { list, .. } => {
                    list.run(session, SessionRealm::Openid).await
                }
                OpenidKeyCommand::Info(info) => info.run(session, KeyKind::Any).await,
            },
            Self::Openid(OpenidCommand::Rebind(rebind)) => rebind.run(session).await,
            Self::Openid(OpenidCommand::Provider(provider)) => {
                provider.run(session, "openid").await
            }
        }
    }
}
