//! `admin import`: follows and concludes the import of the MinIO drives that a server was started on.

use std::time::Duration;

use admin_types::import::{ImportFinding, ImportList, ImportPhase, ImportStatus};
use admin_types::routes::{AcceptImport, FreeImport, GetImportStatus, RepeatImport};
use clap::Subcommand;
use s3_client::S3Client;
use serde_json::Value;
use tokio::time::sleep;

use crate::error::Error;
use crate::input::ask_to_continue;
use crate::output::{format_size, one_line};
use crate::session::Session;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Subcommands of `admin import`.
#[derive(Subcommand)]
pub(crate) enum ImportCommand {
    /// Show the progress, what was not imported, and the next step.
    Status {
        /// Server alias.
        alias: String,
    },
    /// Do without what the status lists. An incomplete import then admits clients.
    Accept {
        /// Server alias.
        alias: String,
        /// The ID of the list, from the status.
        id: String,
    },
    /// Import again, and wait for the result. Changes of Sarsen's clients are kept.
    Repeat {
        /// Server alias.
        alias: String,
        /// Apply lifecycle rules although they expire versions at once.
        #[arg(long)]
        apply_lifecycle: bool,
        /// Copy data that does not match its ETag, and drop the tags and metadata that Sarsen rejects.
        #[arg(long)]
        accept_differences: bool,
    },
    /// Delete MinIO's files from the drives. MinIO cannot start on them afterwards.
    Free {
        /// Server alias.
        alias: String,
        /// Also delete what was not imported: the ID of the list, from the status.
        #[arg(long, value_name = "ID")]
        discard: Option<String>,
        /// Do not ask for confirmation.
        #[arg(short, long)]
        yes: bool,
    },
}

impl ImportCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (Self::Status { alias }
        | Self::Accept { alias, .. }
        | Self::Repeat { alias, .. }
        | Self::Free { alias, .. }) = &self;
        let alias = session.parse_remote(alias)?.alias;
        let client = session.client(&alias)?;
        let call = match &self {
            Self::Status { .. } => {
                let (status, json) = client.call(GetImportStatus).document().await?;
                return session.output.print(json, describe(&status, &alias));
            }
            Self::Accept { id, .. } => client.call(AcceptImport { list: id.clone() }),
            &Self::Repeat {
                apply_lifecycle,
                accept_differences,
                ..
            } => client
                .call(RepeatImport {
                    apply_lifecycle,
                    accept_differences,
                })
                .or_query("apply-lifecycle", "false")
                .or_query("accept-differences", "false"),
            Self::Free { discard, yes, .. } => {
                let warning = "this deletes MinIO's files, and leaves no way back to MinIO";
                if !yes && !ask_to_continue(warning)? {
                    return Err(Error::Usage(format!("{warning}: confirm with --yes")));
                }
                let discard = discard.clone().unwrap_or_default();
                client.call(FreeImport { discard })
            }
        };
        call.await?;
        let (status, json) = wait_for_result(&client).await?;
        session.output.print(json, describe(&status, &alias))?;
        if status.blocker.is_some() || status.phase.is_partial() {
            return Err(Error::PartialFailure(1));
        }
        Ok(())
    }
}

/// Returns the status once the server has finished its work, or is blocked.
async fn wait_for_result(client: &S3Client) -> Result<(ImportStatus, Value), s3_client::Error> {
    // The first reason may be that of an earlier attempt.
    let mut was_blocked = false;
    loop {
        let (status, json) = client.call(GetImportStatus).document().await?;
        let is_working = matches!(
            status.phase,
            ImportPhase::Importing | ImportPhase::Merging | ImportPhase::Freeing
        );
        let is_blocked = status.blocker.is_some() && status.progress.is_none();
        if !is_working || is_blocked && was_blocked {
            return Ok((status, json));
        }
        was_blocked = is_blocked;
        sleep(POLL_INTERVAL).await;
    }
}

fn describe(status: &ImportStatus, alias: &str) -> String {
    if status.phase == ImportPhase::None {
        return "This deployment was not started on MinIO's drives.".to_owned();
    }
    let mut lines = vec![format!("Import from MinIO: {}", status.phase.name())];
    match &status.progress {
        Some(progress) => lines.push(format!("Progress: {}", progress.text)),
        None if status.phase == ImportPhase::Importing => {}
        None => lines.push(format!(
            "Found: {} versions, {}",
            status.versions,
            format_size(status.bytes)
        )),
    }
    lines.extend(describe_list("Note", &status.notes));
    lines.extend(describe_list("Missing", &status.missing));
    let changed = status.changed_drives.iter();
    lines.extend(changed.map(|drive| format!("Changed by MinIO: {drive}")));
    lines.extend(status.blocker.iter().map(|why| format!("Blocked: {why}")));
    if status.missing.count > 0 {
        lines.push(format!("List ID: {}", status.list_id));
    }
    if !status.next_step.is_empty() {
        lines.push(status.next_step.replace("ALIAS", alias));
    }
    Vec::from_iter(lines.into_iter().map(one_line)).join("\n")
}

fn describe_list(label: &str, list: &ImportList) -> Vec<String> {
    let describe = |entry: &ImportFinding| {
        let version = entry.version_id.as_ref();
        let version = version.map(|id| format!(" (version {id})"));
        let message = entry.message.trim_end_matches('.');
        let subject = &entry.subject;
        format!(
            "{label}: {subject}{}: {message}.",
            version.unwrap_or_default()
        )
    };
    let mut lines = Vec::from_iter(list.entries.iter().map(describe));
    if let omitted @ 1.. = list.count.saturating_sub(lines.len() as u64) {
        lines.push(format!(
            "{label}: {omitted} more, which the server's log names."
        ));
    }
    lines
}
