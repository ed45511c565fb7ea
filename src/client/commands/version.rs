//! `version`: whether a bucket keeps what was there before.

use clap::{Args, Subcommand};
use http::Method;
use s3wire::{Versioning, versioning_configuration};
use serde_json::json;

use crate::ask::{Ask, text};
use crate::error::Error;
use crate::server::Server;
use crate::session::Session;

/// What is done about versions.
#[derive(Subcommand)]
pub(crate) enum Word {
    /// Keep them from now on.
    Enable(Bucket),
    /// Make no more, and keep those that there are.
    Suspend(Bucket),
    /// Say whether they are kept.
    Info(Bucket),
}

/// Of which bucket.
#[derive(Args)]
pub(crate) struct Bucket {
    /// ALIAS/BUCKET.
    #[arg(value_name = "PATH")]
    path: String,
}

impl Word {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (word, path, wanted) = match self {
            Self::Enable(bucket) => ("enable", bucket.path, Some(Versioning::Enabled)),
            Self::Suspend(bucket) => ("suspend", bucket.path, Some(Versioning::Suspended)),
            Self::Info(bucket) => ("info", bucket.path, None),
        };
        let (server, at) = session.in_bucket(&path)?;
        if wanted.is_some() {
            let ask = Ask::new(Method::PUT, &at.bucket, "").query("versioning", "");
            server
                .ask(&ask.body(versioning_configuration(wanted)).summed())
                .await?;
        }
        let status = state(&server, &at.bucket).await?;
        let record =
            json!({ "Op": word, "url": path, "versioning": { "status": status, "MFADelete": "" } });
        let line = match status.as_str() {
            "" => format!("{path} is un-versioned"),
            status => format!("{path} versioning is {}", status.to_lowercase()),
        };
        session.say.tell(record, line)
    }
}

/// `Enabled`, `Suspended`, or nothing if nobody ever said.
pub(crate) async fn state(server: &Server, bucket: &str) -> Result<String, Error> {
    let ask = Ask::new(Method::GET, bucket, "").query("versioning", "");
    let document = server
        .ask(&ask)
        .await?
        .document("VersioningConfiguration")?;
    Ok(text(&document, "Status").to_owned())
}
