//! `admin event`: shows the notification targets, and discards their backlogs.

use std::time::Duration;

use admin_types::events::{EventStatus, PurgeResult, TargetStatus};
use clap::Subcommand;
use http::Method;
use s3_client::AdminRequest;
use serde_json::json;

use super::info::{format_count, format_duration};
use crate::error::Error;
use crate::output::format_table;
use crate::session::Session;

/// Subcommands of `admin event`.
#[derive(Subcommand)]
pub(crate) enum EventCommand {
    /// Show the state and backlog of each target, summed over all nodes.
    Status {
        /// Server alias.
        alias: String,
    },
    /// Discard the undelivered events of a target. This cannot be undone.
    Purge {
        /// Server alias.
        alias: String,
        /// The target, such as arn:minio:sqs::primary:webhook.
        arn: String,
        /// Confirm that the events are to be lost.
        #[arg(long, required = true)]
        force: bool,
    },
}

impl EventCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (Self::Status { alias } | Self::Purge { alias, .. }) = &self;
        let client = session.client(&session.parse_remote(alias)?.alias)?;
        match &self {
            Self::Status { .. } => {
                let request = AdminRequest::new(&client, Method::GET, "events/status");
                let (status, record) = request.read_document().await?;
                session.output.print(record, format_status(&status))
            }
            Self::Purge { arn, .. } => {
                let request = AdminRequest::new(&client, Method::POST, "events/purge");
                let PurgeResult { purged } = request.query("arn", arn).read_json().await?;
                let line = format!("Discarded {} of {arn}.", format_count(purged, "event"));
                let record = json!({ "arn": arn, "purged": purged });
                session.output.print(record, line)
            }
        }
    }
}

fn format_status(status: &EventStatus) -> String {
    let row = |it: &TargetStatus| {
        let oldest = format_duration(Duration::from_secs(it.oldest_seconds));
        [
            it.arn.clone(),
            it.state.clone(),
            format!("{}{}", it.backlog, if it.is_full { " (full)" } else { "" }),
            if it.backlog > 0 { oldest } else { "-".into() },
            it.sent.to_string(),
            it.dropped.to_string(),
        ]
    };
    let heading = ["ARN", "STATE", "BACKLOG", "OLDEST", "SENT", "DROPPED"];
    let mut lines = vec![match status.targets.is_empty() {
        true => "No notification target is configured.".to_owned(),
        false => format_table(heading, status.targets.iter().map(row).collect()),
    }];
    for target in &status.targets {
        let errors = target.errors.iter();
        lines.extend(errors.map(|(node, error)| format!("{} on {node}: {error}", target.arn)));
    }
    let unreachable = status.unreachable_nodes.iter();
    lines.extend(unreachable.map(|node| format!("Warning: {node} did not respond.")));
    lines.join("\n")
}
