//! `idp ldap`: manages LDAP providers, and the policies and access keys of LDAP users.

use admin_types::routes::parameters::{Realm, SessionRealm};
use clap::Subcommand;
use http::{HeaderValue, Method};
use s3_client::{ApiRequest, S3Client, child_text};

use crate::commands::admin::{keys, policies};
use crate::commands::idp::providers::ProviderCommand;
use crate::config::Alias;
use crate::error::Error;
use crate::input;
use crate::session::Session;

/// Subcommands of `idp ldap`.
#[derive(Subcommand)]
pub(crate) enum LdapCommand {
    #[command(flatten)]
    Provider(ProviderCommand),
    /// Manage the policy attachments of LDAP users and groups.
    #[command(subcommand)]
    Policy(LdapPolicyCommand),
    /// Manage the access keys of LDAP users.
    #[command(subcommand)]
    Accesskey(LdapKeyCommand),
}

/// Subcommands of `idp ldap accesskey`.
#[derive(Subcommand)]
pub(crate) enum LdapKeyCommand {
    #[command(flatten)]
    Common(keys::AccessKeyCommand),
    /// Create an access key by logging in. Reads the LDAP user name and password from standard
    /// input.
    CreateWithLogin {
        /// Server URL.
        url: String,
        #[command(flatten)]
        args: keys::CreateKeyArgs,
    },
}

/// Subcommands of `idp ldap policy`.
#[derive(Subcommand)]
pub(crate) enum LdapPolicyCommand {
    /// Attach policies to a user or group.
    Attach(policies::AttachmentArgs),
    /// Detach policies from a user or group.
    Detach(policies::AttachmentArgs),
    /// List policy attachments.
    Entities(policies::EntitiesArgs),
}

impl LdapCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::Provider(provider) => provider.run(session, "ldap").await,
            Self::Policy(LdapPolicyCommand::Attach(to)) => {
                policies::update_attachments(session, &to, Realm::Ldap, "attach").await
            }
            Self::Policy(LdapPolicyCommand::Detach(from)) => {
                policies::update_attachments(session, &from, Realm::Ldap, "detach").await
            }
            Self::Policy(LdapPolicyCommand::Entities(filters)) => {
                policies::list_entities(session, filters, Realm::Ldap).await
            }
            Self::Accesskey(LdapKeyCommand::CreateWithLogin { url, args }) => {
                let client = login(session, &url).await?;
                keys::create(session, &client, SessionRealm::Ldap, None, args).await
            }
            Self::Accesskey(LdapKeyCommand::Common(command)) => {
                command.run(session, SessionRealm::Ldap).await
            }
        }
    }
}

async fn login(session: &Session, url: &str) -> Result<S3Client, Error> {
    let client = session.new_client(url, &Alias::new(url, "", ""))?;
    let mut request = ApiRequest::service(Method::POST, "")
        .query("Action", "AssumeRoleWithLDAPIdentity")
        .query("Version", "2011-06-15")
        .query("LDAPUsername", &input::read_secret("LDAP user: ")?)
        .query("LDAPPassword", &input::read_secret("LDAP password: ")?);
    // Send the parameters in the body, because proxies log URLs.
    let form = std::mem::take(&mut request.query);
    let content_type = HeaderValue::from_static("application/x-www-form-urlencoded");
    let response = client
        .send(&request.header("content-type", content_type).body(form))
        .await?;
    let document = response.parse_xml("AssumeRoleWithLDAPIdentityResponse")?;
    let mut parts = document.children.iter().flat_map(|result| &result.children);
    let credentials = parts.find(|part| part.name == "Credentials");
    let credentials = credentials.ok_or_else(|| Error::InvalidResponse(url.to_owned()))?;
    let mut alias = Alias::new(
        url,
        child_text(credentials, "AccessKeyId"),
        child_text(credentials, "SecretAccessKey"),
    );
    child_text(credentials, "SessionToken").clone_into(&mut alias.session_token);
    session.new_client(url, &alias)
}
