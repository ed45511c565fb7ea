//! `version`: manages bucket versioning.

use clap::{Args, Subcommand};
use http::Method;
use s3_client::{ApiRequest, S3Client, child_text};
use s3_types::{
    Versioning, VersioningExclusions, parse_versioning, versioning_configuration_with_exclusions,
};
use serde_json::json;

use crate::error::Error;
use crate::session::Session;

/// Subcommands of `version`.
#[derive(Subcommand)]
pub(crate) enum VersionCommand {
    /// Enable versioning.
    Enable {
        #[command(flatten)]
        bucket: BucketArgs,
        /// Keep no versions of keys with these prefixes, in which * matches any text.
        #[arg(long, value_name = "PREFIX,...", value_delimiter = ',')]
        excluded_prefixes: Vec<String>,
        /// Keep no versions of keys that end with a slash.
        #[arg(long)]
        exclude_folders: bool,
    },
    /// Suspend versioning. Existing versions are kept.
    Suspend(BucketArgs),
    /// Show the versioning status.
    Info(BucketArgs),
}

/// Identifies a bucket.
#[derive(Args)]
pub(crate) struct BucketArgs {
    /// ALIAS/BUCKET.
    #[arg(value_name = "PATH")]
    path: String,
}

impl VersionCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let mut exclusions = VersioningExclusions::default();
        let (op, path, requested) = match self {
            Self::Enable {
                bucket,
                excluded_prefixes,
                exclude_folders,
            } => {
                exclusions.prefixes = excluded_prefixes;
                exclusions.folders = exclude_folders;
                ("enable", bucket.path, Some(Versioning::Enabled))
            }
            Self::Suspend(bucket) => ("suspend", bucket.path, Some(Versioning::Suspended)),
            Self::Info(bucket) => ("info", bucket.path, None),
        };
        let (client, target) = session.resolve_bucket(&path)?;
        if requested.is_some() {
            let request = ApiRequest::new(Method::PUT, &target.bucket, "").query("versioning", "");
            client
                .send(
                    &request
                        .body(versioning_configuration_with_exclusions(
                            requested,
                            &exclusions,
                        ))
                        .with_content_md5(),
                )
                .await?;
        }
        let (status, exclusions) = fetch_versioning(&client, &target.bucket).await?;
        let mut record =
            json!({ "Op": op, "url": path, "versioning": { "status": status, "MFADelete": "" } });
        if !exclusions.prefixes.is_empty() {
            record["versioning"]["ExcludedPrefixes"] = json!(exclusions.prefixes);
        }
        if exclusions.folders {
            record["versioning"]["ExcludeFolders"] = json!(true);
        }
        let line = match status.as_str() {
            "" => format!("{path} is un-versioned"),
            status => format!("{path} versioning is {}", status.to_lowercase()),
        };
        session.output.print(record, line)
    }
}

/// Returns `Enabled`, `Suspended`, or `""` if versioning was never configured.
pub(crate) async fn versioning_status(client: &S3Client, bucket: &str) -> Result<String, Error> {
    Ok(fetch_versioning(client, bucket).await?.0)
}

async fn fetch_versioning(
    client: &S3Client,
    bucket: &str,
) -> Result<(String, VersioningExclusions), Error> {
    let request = ApiRequest::new(Method::GET, bucket, "").query("versioning", "");
    let response = client.send(&request).await?;
    let document = response.parse_xml("VersioningConfiguration")?;
    let exclusions = parse_versioning(&response.body).map(|(_, exclusions)| exclusions);
    Ok((
        child_text(&document, "Status").to_owned(),
        exclusions.unwrap_or_default(),
    ))
}
