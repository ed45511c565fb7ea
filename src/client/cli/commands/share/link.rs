//! `share link`: creates, lists and revokes share links.

use std::time::Duration;

use admin_types::links::{CreateLinkRequest, LinkInfo, LinkKind, LinkList, LinkState, LinkTarget};
use admin_types::routes::{CreateLink, ListLinks, RevokeLink};
use clap::{Args, Subcommand};
use http::{HeaderValue, Method};
use s3_client::ApiRequest;
use serde_json::json;

use crate::commands::parse_duration;
use crate::config::Alias;
use crate::error::Error;
use crate::output::Output;
use crate::session::Session;

/// Subcommands of `share link`.
#[derive(Subcommand)]
pub(crate) enum LinkCommand {
    /// Create a link. Its URL is shown only once.
    Create(CreateArgs),
    /// List your unexpired links.
    #[command(visible_alias = "ls")]
    List {
        /// Server alias.
        alias: String,
        /// List the links of this user.
        #[arg(short, long, conflicts_with = "all")]
        user: Option<String>,
        /// List the links of all users.
        #[arg(long)]
        all: bool,
    },
    /// Revoke a link.
    #[command(visible_alias = "rm")]
    Revoke {
        /// Server alias.
        alias: String,
        /// The ID from `share link list`.
        id: String,
    },
}

/// Arguments of `share link create`.
#[derive(Args)]
pub(crate) struct CreateArgs {
    /// ALIAS/BUCKET/KEY for an object, or ALIAS/BUCKET/PREFIX/ for a folder.
    path: String,
    /// Time until expiry, from 15m to 365d.
    #[arg(short = 'E', long, value_name = "TIME", value_parser = parse_duration, default_value = "7d")]
    expire: Duration,
    /// Allow uploads to the folder instead of downloads.
    #[arg(long, conflicts_with = "version_id")]
    upload: bool,
    /// Share this object version.
    #[arg(long, value_name = "ID")]
    version_id: Option<String>,
    /// A note, which holders of the link can read.
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// The address of the web console (default: where the server redirects browsers).
    #[arg(long, value_name = "URL")]
    console_url: Option<String>,
}

impl LinkCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::Create(args) => args.run(session).await,
            Self::List { alias, user, all } => {
                let client = session.client(&session.parse_remote(&alias)?.alias)?;
                let call = match user {
                    Some(user) => client.call(ListLinks {
                        users: [user].into(),
                        all: false,
                    }),
                    None => client
                        .call(ListLinks {
                            users: [].into(),
                            all,
                        })
                        .or_query("all", "false"),
                };
                let LinkList { links } = call.await?;
                links
                    .iter()
                    .try_for_each(|link| session.output.print(json!(link), describe(link)))
            }
            Self::Revoke { alias, id } => {
                let client = session.client(&session.parse_remote(&alias)?.alias)?;
                client.call(RevokeLink { id: id.clone() }).await?;
                session
                    .output
                    .print(json!({ "id": id }), format!("Revoked link `{id}`."))
            }
        }
    }
}

/// Returns the URL to which the server redirects anonymous browsers, or `""`.
async fn find_console_url(session: &Session, alias: &str, url: &str) -> Result<String, Error> {
    let anonymous = session.new_client(alias, &Alias::new(url, "", ""))?;
    let request = ApiRequest::service(Method::GET, "")
        .header("accept", HeaderValue::from_static("text/html"));
    let console_url = anonymous.find_redirect(&request).await;
    if console_url.is_none() && !session.output.json {
        let message = "the console's address is unknown: add --console-url for a complete link.";
        Output::print_warning(&session.program, message);
    }
    Ok(console_url.unwrap_or_default())
}

impl CreateArgs {
    async fn run(self, session: &Session) -> Result<(), Error> {
        let path = session.parse_remote(&self.path)?;
        let client = session.client(&path.alias)?;
        let kind = if self.upload {
            LinkKind::Upload
        } else if path.key.is_empty() || path.key.ends_with('/') {
            LinkKind::Folder
        } else {
            super::check_exists(session, &path, self.version_id.as_deref()).await?;
            LinkKind::Object
        };
        let base = match self.console_url {
            Some(url) => url,
            None => find_console_url(session, &path.alias, &client.url()).await?,
        };
        let body = CreateLinkRequest {
            target: LinkTarget {
                kind,
                bucket: path.bucket,
                key: path.key,
                version_id: self.version_id,
            },
            expires_secs: self.expire.as_secs(),
            description: self.description,
            must_exist: true,
        };
        let created = client.call_with(CreateLink, &body).await?;
        let url = format!("{}/s/{}", base.trim_end_matches('/'), created.token);
        let mut record = json!(created);
        record["url"] = json!(url);
        session
            .output
            .print(record, format!("{}\n{url}", describe(&created.link)))
    }
}

fn describe(link: &LinkInfo) -> String {
    let target = &link.resource.target;
    let expiry = &link.resource.expiration;
    let kind = match target.kind {
        LinkKind::Object => "object",
        LinkKind::Folder => "folder",
        LinkKind::Upload => "upload",
    };
    let path = format!("{}/{}", target.bucket, target.key);
    let status = match link.state {
        _ if !link.enabled => "  (disabled)",
        LinkState::Working => "",
        LinkState::Missing => "  (the object does not exist)",
        LinkState::Empty => "  (the folder is empty)",
        LinkState::Denied => "  (access is denied)",
        LinkState::Unknown => "  (not checked)",
    };
    format!(
        "{}  {kind}  {}  by {}  until {expiry}{status}",
        link.id,
        path.escape_debug(),
        link.owner
    )
}
