//! `admin damage`: lists, reverts and deletes object versions that heal cannot repair.

use admin_types::damage::{DamageEntry, VersionSummary};
use admin_types::routes::{DeleteDamage, ListDamage, RevertDamage};
use clap::{Args, Subcommand};
use s3_client::array_items;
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
                let (entry, json) = target.resolve(true, session).await?;
                let line = format!("Reverted {} to {}.", name(&entry), previous(&entry));
                session.output.print(json, line)
            }
            Self::Delete(target) => {
                let (entry, json) = target.resolve(false, session).await?;
                let line = format!("Deleted {}, {}.", name(&entry), summarize(&entry.version));
                session.output.print(json, line)
            }
        }
    }
}

impl Target {
    /// Reverts the version, or else deletes it.
    async fn resolve(
        &self,
        is_revert: bool,
        session: &Session,
    ) -> Result<(DamageEntry, Value), Error> {
        let remote = session.parse_remote(&self.path)?;
        let client = session.client(&remote.alias)?;
        let (bucket, key, force) = (remote.bucket, remote.key, self.force);
        let version = Some(self.version_id.clone().unwrap_or_default());
        let call = if is_revert {
            client.call(RevertDamage {
                bucket,
                key,
                version,
                force,
            })
        } else {
            client.call(DeleteDamage {
                bucket,
                key,
                version,
                force,
            })
        };
        Ok(call.or_query("force", "false").document().await?)
    }
}

async fn list(path: &str, session: &Session) -> Result<(), Error> {
    let remote = session.parse_remote(path)?;
    let client = session.client(&remote.alias)?;
    let mut marker = String::new();
    loop {
        let request = ListDamage {
            bucket: Some(remote.bucket.clone()),
            prefix: remote.key.clone(),
            marker: Some(marker),
        };
        let (page, json) = client.call(request).document().await?;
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
