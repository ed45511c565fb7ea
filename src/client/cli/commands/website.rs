//! `website`: manages the static website of a bucket.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use http::Method;
use s3_client::ApiRequest;
use s3_types::{RedirectTarget, WEBSITE_URL_HEADER, Website, parse_website, website_configuration};
use serde_json::json;

use super::cors::{is_xml, read_document};
use crate::error::Error;
use crate::output::Output;
use crate::session::Session;

/// Subcommands of `website`.
#[derive(Subcommand)]
pub(crate) enum WebsiteCommand {
    /// Replace a bucket's website configuration. This does not make the bucket public.
    Set {
        /// ALIAS/BUCKET.
        path: String,
        #[command(flatten)]
        options: WebsiteOptions,
    },
    /// Show a bucket's website configuration and URL.
    Info {
        /// ALIAS/BUCKET.
        path: String,
        /// Print the XML document, which `set --file` accepts.
        #[arg(long)]
        xml: bool,
    },
    /// Stop serving a bucket as a website. Its objects and policy stay.
    #[command(alias = "remove")]
    Rm {
        /// ALIAS/BUCKET.
        path: String,
    },
}

/// Flags of `website set`.
#[derive(Args)]
pub(crate) struct WebsiteOptions {
    /// Object to serve for the root and for each folder.
    #[arg(long, value_name = "NAME", default_value = "index.html")]
    index: String,
    /// Object to serve with status 403 and 404.
    #[arg(long, value_name = "KEY")]
    error: Option<String>,
    /// Redirect all requests to this host, such as example.org. It may start with a protocol.
    #[arg(long, value_name = "HOST", conflicts_with_all = ["index", "error"])]
    redirect_to: Option<String>,
    /// XML file with a WebsiteConfiguration, or - for standard input. Needed for routing rules.
    #[arg(long, conflicts_with_all = ["index", "error", "redirect_to"])]
    file: Option<PathBuf>,
}

impl WebsiteOptions {
    fn to_document(&self) -> Result<String, Error> {
        if let Some(file) = &self.file {
            let document = read_document(file)?;
            if !is_xml(&document) {
                let message = "XML is required, not JSON or other text; `website info --xml` prints an example";
                return Err(Error::Usage(message.to_owned()));
            }
            return Ok(document);
        }
        let mut website = Website::default();
        if let Some(target) = self.redirect_to.as_deref() {
            let parts = target.split_once("://");
            let host = parts.map_or(target, |(_, host)| host);
            website.redirect_all = Some(RedirectTarget {
                protocol: parts.map(|(protocol, _)| protocol.to_owned()),
                host: Some(host.trim_end_matches('/').to_owned()),
                ..RedirectTarget::default()
            });
        } else {
            website.index_suffix = Some(self.index.clone());
            website.error_key.clone_from(&self.error);
        }
        Ok(website_configuration(&website))
    }
}

impl WebsiteCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (Self::Set { path, .. } | Self::Info { path, .. } | Self::Rm { path }) = &self;
        let (client, target) = session.resolve_bucket(path)?;
        if !target.key.is_empty() {
            return Err(Error::Usage(format!(
                "`{path}` has a prefix, but a website is a whole bucket: use ALIAS/BUCKET"
            )));
        }
        let request = |method| ApiRequest::new(method, &target.bucket, "").query("website", "");
        let (response, website) = match &self {
            Self::Rm { .. } => {
                client.send(&request(Method::DELETE)).await?;
                let line = format!("Removed the website configuration of `{path}`.");
                return session.output.print(json!({}), line);
            }
            Self::Set { options, .. } => {
                let document = options.to_document()?;
                let website = parse_website(document.as_bytes());
                let put = request(Method::PUT).body(document).with_content_md5();
                (client.send(&put).await?, website)
            }
            Self::Info { .. } => match client.send(&request(Method::GET)).await {
                Err(error) if error.code() == "NoSuchWebsiteConfiguration" => {
                    let line = format!("`{path}` has no website configuration.");
                    return session.output.print(json!({ "status": "not found" }), line);
                }
                response => {
                    let response = response?;
                    let website = parse_website(&response.body);
                    (response, website)
                }
            },
        };
        let website = website.map_err(|error| Error::InvalidResponse(error.to_string()))?;
        let warn = |message: &str| Output::print_warning(&session.program, message);
        session.warn(response.header(s3_types::WARNING_HEADER));
        let url = response.header(WEBSITE_URL_HEADER);
        match url {
            "off" => warn("this server does not serve websites: start it with --website-address"),
            "none" => warn(
                "the bucket's host name is reserved: it needs an entry in the setting `website aliases`",
            ),
            _ => {}
        }
        if let Some(index) = &website.index_suffix
            && is_hidden_from_visitors(session, &target.alias, &target.bucket, index).await?
        {
            warn(&format!(
                "anonymous users cannot read `{index}`: upload it, and allow s3:GetObject in the \
                 bucket policy or run `anonymous set download {path}`"
            ));
        }
        let url = url.starts_with("http").then_some(url);
        let text = match &self {
            Self::Info { xml: true, .. } => website_configuration(&website),
            _ => describe(&website, url),
        };
        session
            .output
            .print(json!({ "url": url, "website": website }), text)
    }
}

/// Returns whether an anonymous request for an object gets 403 or 404.
async fn is_hidden_from_visitors(
    session: &Session,
    name: &str,
    bucket: &str,
    key: &str,
) -> Result<bool, Error> {
    let mut alias = session.config.alias(name).unwrap_or_default();
    alias.access_key.clear();
    alias.secret_key.clear();
    alias.session_token.clear();
    let client = session.new_client(name, &alias)?;
    let result = client
        .send(&ApiRequest::new(Method::HEAD, bucket, key))
        .await;
    Ok(result.is_err_and(|error| matches!(error.status(), Some(403 | 404))))
}

fn describe(website: &Website, url: Option<&str>) -> String {
    let redirect = website.redirect_all.clone().unwrap_or_default();
    let rules = (!website.rules.is_empty()).then(|| website.rules.len().to_string());
    let rows = [
        ("URL:", url),
        ("Index document:", website.index_suffix.as_deref()),
        ("Error document:", website.error_key.as_deref()),
        ("Redirects to:", redirect.host.as_deref()),
        ("Protocol:", redirect.protocol.as_deref()),
        ("Routing rules:", rules.as_deref()),
    ];
    let lines = rows
        .into_iter()
        .filter_map(|(name, value)| Some(format!("{name:<16}{}", value?)));
    lines.collect::<Vec<_>>().join("\n")
}
