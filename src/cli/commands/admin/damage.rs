//! `admin damage`: lists, reverts and deletes object versions that heal cannot repair.

use clap::{Args, Subcommand};
use http::Method;
use serde_json::Value;

use crate::admin::{AdminRequest, array_items, str_field};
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
                let entry = target.send("damage/revert", session).await?;
                let line = format!(
                    "Reverted {} to {}.",
                    name(&entry),
                    summarize(&entry["previous"])
                );
                session.output.print(entry, line)
            }
            Self::Delete(target) => {
                let entry = target.send("damage/delete", session).await?;
                let line = format!("Deleted {}, {}.", name(&entry), summarize(&entry));
                session.output.print(entry, line)
            }
        }
    }
}

impl Target {
    async fn send(&self, route: &str, session: &Session) -> Result<Value, Error> {
        let remote = session.parse_remote(&self.path)?;
        let client = session.client(&remote.alias)?;
        AdminRequest::new(&client, Method::POST, route)
            .query("bucket", &remote.bucket)
            .query("key", &remote.key)
            .query("versionId", self.version_id.as_deref().unwrap_or_default())
            .query("force", &self.force.to_string())
            .read_json()
            .await
    }
}

async fn list(path: &str, session: &Session) -> Result<(), Error> {
    let remote = session.parse_remote(path)?;
    let client = session.client(&remote.alias)?;
    let mut marker = String::new();
    loop {
        let page: Value = AdminRequest::new(&client, Method::GET, "damage/list")
            .query("bucket", &remote.bucket)
            .query("prefix", &remote.key)
            .query("marker", &marker)
            .read_json()
            .await?;
        for entry in array_items(&page["versions"]) {
            let detail = match str_field(entry, "error") {
                "" => format!(
                    "{}; previous: {}",
                    summarize(entry),
                    summarize(&entry["previous"])
                ),
                error => error.to_owned(),
            };
            let line = format!("{}: {}, {detail}", name(entry), str_field(entry, "state"));
            session.output.print(entry.clone(), line)?;
        }
        marker = str_field(&page, "nextMarker").to_owned();
        if marker.is_empty() {
            return Ok(());
        }
    }
}

fn name(entry: &Value) -> String {
    format!("{}/{}", str_field(entry, "bucket"), str_field(entry, "key"))
}

fn summarize(version: &Value) -> String {
    let content = match version["size"].as_u64() {
        None => return "none".to_owned(),
        Some(_) if version["isDeleteMarker"] == true => "delete marker".to_owned(),
        Some(bytes) => format_size(bytes),
    };
    let (id, modified) = (
        str_field(version, "versionId"),
        str_field(version, "lastModified"),
    );
    format!("version {id} ({content}, {modified})")
}
