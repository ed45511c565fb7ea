//! `idp ldap`: users of a directory, and what they may do.

use clap::Subcommand;
use http::{HeaderValue, Method};

use crate::commands::admin::{keys, policies};
use crate::commands::idp::providers::ProviderCommand;
use crate::config::Alias;
use crate::error::Error;
use crate::input;
use crate::request::{ApiRequest, child_text};
use crate::s3_client::S3Client;
use crate::session::Session;

/// What is done about them.
#[derive(Subcommand)]
pub(crate) enum LdapCommand {
    #[command(flatten)]
    Provider(ProviderCommand),
    /// Policies, and who has them.
    #[command(subcommand)]
    Policy(LdapPolicyCommand),
    /// Access keys that are made for programs.
    #[command(subcommand)]
    Accesskey(LdapKeyCommand),
}

/// What is done about access keys.
#[derive(Subcommand)]
pub(crate) enum LdapKeyCommand {
    #[command(flatten)]
    Common(keys::AccessKeyCommand),
    /// Make one for oneself by name and password, which are asked for or piped in.
    CreateWithLogin {
        /// The URL of the server.
        url: String,
        #[command(flatten)]
        args: keys::CreateKeyArgs,
    },
}

/// What is done about policies.
#[derive(Subcommand)]
pub(crate) enum LdapPolicyCommand {
    /// Give policies to a user or group, beside those that they have.
    Attach(policies::AttachmentArgs),
    /// Take policies away from a user or group.
    Detach(policies::AttachmentArgs),
    /// Say who has which policies.
    Entities(policies::EntitiesArgs),
}

impl LdapCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::Provider(provider) => provider.run(session, "ldap").await,
            Self::Policy(LdapPolicyCommand::Attach(to)) => {
                policies::update_attachments(session, &to, "ldap", "attach").await
            }
            Self::Policy(LdapPolicyCommand::Detach(from)) => {
                policies::update_attachments(session, &from, "ldap", "detach").await
            }
            Self::Policy(LdapPolicyCommand::Entities(filters)) => {
                policies::list_entities(session, filters, "ldap").await
            }
            Self::Accesskey(LdapKeyCommand::CreateWithLogin { url, args }) => {
                let client = login(session, &url).await?;
                keys::create(session, &client, "idp/ldap/add-service-account", None, args).await
            }
            Self::Accesskey(LdapKeyCommand::Common(command)) => command.run(session, "ldap").await,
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
    // In a URL the password would be in the logs of proxies.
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
