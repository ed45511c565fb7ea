//! `admin damage`: lists, reverts and deletes object versions that heal cannot repair.

use admin_types::damage::{DamageEntry, DamageList, VersionSummary};
use clap::{Args, Subcommand};
use http::Method;
use s3_client::{AdminRequest, array_items};
use serde_json::Value;

use crate::error::Error;
use crate::output::format_size;
use crate::session::Session;

/// Operations on damaged versions.
#[derive(Subcommand)]
pub(crate) enum DamageCommand {
    /// List the lost and undecidable versions that have been found.
    #[command(alias = "ls")]
    List {
        /// ALIAS, ALIAS/BUCKET or ALIAS/BUCKET/PREFIX.
        path: String,
    },
    /// Discard a damaged version and restore the previous one.
    Revert(Target),
    /// Permanently delete a damaged version, and any content that it overwrote.
    #[command(alias = "rm")]
    Delete(Target),
}

/// Selects one damaged version.
#[derive(Args)]
pub(crate) struct Target {
    /// The version. Required if several versions of the key are damaged.
    #[arg(long, alias = "vid")]
    version_id: Option<String>,
    /// Proceed although offline drives may still restore the version.
    #[arg(long)]
    force: bool,
    /// ALIAS/BUCKET/KEY.
    path: String,
}

impl DamageCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::List { path } => list(&path, session).await,
            Self::Revert(target) => {
                let (entry, json) = target.send("damage/revert", session).await?;
                let line = format!("Reverted {} to {}.", name(&entry), previous(&entry));
                session.output.print(json, line)
            }
            Self::Delete(target) => {
                let (entry, json) = target.send("damage/delete", session).await?;
                let line = format!("Deleted {}, {}.", name(&entry), summarize(&entry.version));
                session.output.print(json, line)
            }
        }
    }
}

impl Target {
    async fn send(&self, route: &str, session: &Session) -> Result<(DamageEntry, Value), Error> {
        let remote = session.parse_remote(&self.path)?;
        let client = session.client(&remote.alias)?;
        Ok(AdminRequest::new(&client, Method::POST, route)
            .query("bucket", &remote.bucket)
            .query("key", &remote.key)
            .query("versionId", self.version_id.as_deref().unwrap_or_default())
            .query("force", &self.force.to_string())
            .read_document()
            .await?)
    }
}

async fn list(path: &str, session: &Session) -> Result<(), Error> {
    let remote = session.parse_remote(path)?;
    let client = session.client(&remote.alias)?;
    let mut marker = String::new();
    loop {
        let (page, json): (DamageList, _) = AdminRequest::new(&client, Method::GET, "damage/list")
            .query("bucket", &remote.bucket)
            .query("prefix", &remote.key)
            .query("marker", &marker)
            .read_document()
            .await?;
        for (entry, json) in page.versions.iter().zip(array_items(&json["versions"])) {
            let detail = entry.error.clone().unwrap_or_else(|| {
                let version = summarize(&entry.version);
                format!("{version}; previous: {}", previous(entry))
            });
            let line = format!("{}: {}, {detail}", name(entry), entry.state);
            session.output.print(json.clone(), line)?;
        }
        marker = page.next_marker.unwrap_or_default();
        if marker.is_empty() {
            return Ok(());
        }
    }
}

fn name(entry: &DamageEntry) -> String {
    format!("{}/{}", entry.bucket, entry.key)
}

fn previous(entry: &DamageEntry) -> String {
    summarize(entry.previous.as_ref().unwrap_or(&None))
}

fn summarize(version: &Option<VersionSummary>) -> String {
    let Some(version) = version else {
        return "none".to_owned();
    };
    let content = if version.is_delete_marker {
        "delete marker".to_owned()
    } else {
        format_size(version.size)
    };
    let id = &version.version_id;
    let modified = &version.last_modified;
    format!("version {id} ({content}, {modified})")
}
