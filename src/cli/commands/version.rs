//! `version`: manages bucket versioning.

use clap::{Args, Subcommand};
use http::Method;
use s3_types::{Versioning, versioning_configuration};
use serde_json::json;

use crate::error::Error;
use crate::request::{ApiRequest, child_text};
use crate::s3_client::S3Client;
use crate::session::Session;

/// Subcommands of `version`.
#[derive(Subcommand)]
pub(crate) enum VersionCommand {
    /// Enable versioning.
    Enable(BucketArgs),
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
        let (op, path, requested) = match self {
            Self::Enable(bucket) => ("enable", bucket.path, Some(Versioning::Enabled)),
            Self::Suspend(bucket) => ("suspend", bucket.path, Some(Versioning::Suspended)),
            Self::Info(bucket) => ("info", bucket.path, None),
        };
        let (client, target) = session.resolve_bucket(&path)?;
        if requested.is_some() {
            let request = ApiRequest::new(Method::PUT, &target.bucket, "").query("versioning", "");
            client
                .send(
                    &request
                        .body(versioning_configuration(requested))
                        .with_content_md5(),
                )
                .await?;
        }
        let status = versioning_status(&client, &target.bucket).await?;
        let record =
            json!({ "Op": op, "url": path, "versioning": { "status": status, "MFADelete": "" } });
        let line = match status.as_str() {
            "" => format!("{path} is un-versioned"),
            status => format!("{path} versioning is {}", status.to_lowercase()),
        };
        session.output.print(record, line)
    }
}

/// Returns `Enabled`, `Suspended`, or `""` if versioning was never configured.
pub(crate) async fn versioning_status(client: &S3Client, bucket: &str) -> Result<String, Error> {
    let request = ApiRequest::new(Method::GET, bucket, "").query("versioning", "");
    let document = client
        .send(&request)
        .await?
        .parse_xml("VersioningConfiguration")?;
    Ok(child_text(&document, "Status").to_owned())
}
