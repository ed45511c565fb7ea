//! `admin parity`: change the parity of stored objects.

use admin_types::jobs::JobKind;
use admin_types::parity::{ClassParity, ParityPlan, ParityStatus};
use admin_types::routes::{ApplyParity, GetParityStatus};
use clap::Subcommand;
use serde_json::json;

use super::jobs::warn_if_paused;
use crate::error::Error;
use crate::output::format_size;
use crate::session::Session;

/// Subcommands of `admin parity`.
#[derive(Subcommand)]
pub(crate) enum ParityCommand {
    /// Show the parity of new and stored objects, and whether a change has finished.
    Status {
        /// Server alias.
        alias: String,
    },
    /// Re-encode stored objects in the background with the parity of their storage class.
    Apply {
        /// Server alias.
        alias: String,
        /// Show the amount of data and the space needed, and change nothing.
        #[arg(long)]
        dry_run: bool,
        /// Apply the settings even if they lower the parity of stored objects.
        #[arg(long)]
        force: bool,
    },
}

impl ParityCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (Self::Status { alias } | Self::Apply { alias, .. }) = &self;
        let client = session.client(&session.parse_remote(alias)?.alias)?;
        match self {
            Self::Status { .. } => {
                let status = client.call(GetParityStatus).await?;
                session
                    .output
                    .print(json!(status), format_status(&status))?;
            }
            Self::Apply { dry_run, force, .. } => {
                let call = client.call(ApplyParity { force, dry_run });
                let call = call.or_query("dry-run", "false").or_query("force", "false");
                let plan = call.await?;
                session
                    .output
                    .print(json!(plan), format_plan(&plan, dry_run))?;
            }
        }
        warn_if_paused(session, &client, JobKind::Parity).await;
        Ok(())
    }
}

fn format_parity(ClassParity { standard, reduced }: ClassParity) -> String {
    format!("STANDARD EC:{standard}, REDUCED_REDUNDANCY EC:{reduced}")
}

fn format_status(status: &ParityStatus) -> String {
    let applied = status
        .applied
        .map_or_else(|| "never".to_owned(), format_parity);
    let scan = match (status.pending, status.failed_versions) {
        (false, _) => "none pending".to_owned(),
        (true, 0) => "pending; see `admin jobs`".to_owned(),
        (true, failed) => format!("pending; {failed} versions failed, see `admin logs`"),
    };
    let mut lines = vec![
        format!("New objects:    {}", format_parity(status.configured)),
        format!("Last applied:   {applied}"),
        format!("Reclaimed to:   {}", format_parity(status.retained)),
        format!("Scan:           {scan}"),
    ];
    if let Some(parity) = status.lowest_stored {
        let cause = if parity == usize::from(status.configured.reduced) {
            " (REDUCED_REDUNDANCY objects keep it until you raise `storage_class rrs`)"
        } else {
            ""
        };
        lines.push(format!("Lowest stored:  EC:{parity}{cause}"));
    }
    lines.join("\n")
}

fn format_plan(plan: &ParityPlan, dry_run: bool) -> String {
    let outcome = if !dry_run {
        "Started. Run `admin parity status` to see when it has finished."
    } else if !plan.fits {
        "This does not fit on the drives."
    } else if plan.lowers_parity {
        "This can lower the parity of stored objects, and needs --force."
    } else {
        "This fits on the drives."
    };
    format!(
        "{}\n  Rewrites up to {} versions ({}), and needs about {} more space.\n  {outcome}",
        format_parity(plan.parity),
        plan.versions,
        format_size(plan.bytes),
        format_size(plan.extra_bytes),
    )
}
