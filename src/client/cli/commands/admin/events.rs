//! `admin event`: shows the notification targets, and manages their undelivered events.

use std::time::Duration;

use admin_types::events::{
    EventList, EventStatus, LogTargetStatus, PurgeResult, RetryResult, TargetStatus,
    UndeliveredEvent,
};
use admin_types::routes::{GetEventStatus, ListEvents, PurgeEvents, RetryEvents};
use clap::{Args, Subcommand};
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
    /// List up to 1,000 undelivered events of a target.
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        selection: EventSelection,
        /// List only the events that the target kept refusing.
        #[arg(long)]
        dead_letters: bool,
    },
    /// Send the dead letters of a target again.
    Retry {
        #[command(flatten)]
        selection: EventSelection,
    },
    /// Discard the backlog and the dead letters of a target. This cannot be undone.
    Purge {
        #[command(flatten)]
        selection: EventSelection,
        /// Discard only the events that the target kept refusing.
        #[arg(long)]
        dead_letters: bool,
        /// Confirm that the events are to be lost.
        #[arg(long, required = true)]
        force: bool,
    },
}

/// The arguments that select undelivered events.
#[derive(Args)]
pub(crate) struct EventSelection {
    /// Server alias.
    alias: String,
    /// The target, such as arn:minio:sqs::primary:webhook or audit_webhook:primary.
    arn: String,
    /// Select only the events of this bucket, which may have been deleted.
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    bucket: Option<String>,
}

impl EventCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let alias = match &self {
            Self::Status { alias } => alias,
            Self::Ls { selection, .. }
            | Self::Retry { selection }
            | Self::Purge { selection, .. } => &selection.alias,
        };
        let client = session.client(&session.parse_remote(alias)?.alias)?;
        match &self {
            Self::Status { .. } => {
                let (status, record) = client.call(GetEventStatus::default()).document().await?;
                session.output.print(record, format_status(&status))
            }
            Self::Ls {
                selection,
                dead_letters,
            } => {
                let request = ListEvents {
                    arn: selection.arn.clone(),
                    bucket: selection.bucket.clone(),
                    only_dead_letters: *dead_letters,
                };
                let (list, record) = client.call(request).document().await?;
                warn_of_skipped_nodes(session, &list.unreachable_nodes);
                session.output.print(record, format_list(&list))
            }
            Self::Retry { selection } => {
                let request = RetryEvents {
                    arn: selection.arn.clone(),
                    bucket: selection.bucket.clone(),
                    only_dead_letters: true,
                };
                let RetryResult {
                    retried,
                    unreachable_nodes,
                } = client.call(request).await?;
                warn_of_skipped_nodes(session, &unreachable_nodes);
                let arn = &selection.arn;
                let line = format!("Queued {} for {arn} again.", format_count(retried, "event"));
                session
                    .output
                    .print(json!({ "arn": arn, "retried": retried }), line)
            }
            Self::Purge {
                selection,
                dead_letters,
                ..
            } => {
                let request = PurgeEvents {
                    arn: selection.arn.clone(),
                    bucket: selection.bucket.clone(),
                    only_dead_letters: *dead_letters,
                };
                let PurgeResult {
                    purged,
                    unreachable_nodes,
                } = client.call(request).await?;
                warn_of_skipped_nodes(session, &unreachable_nodes);
                let arn = &selection.arn;
                let line = format!("Discarded {} of {arn}.", format_count(purged, "event"));
                session
                    .output
                    .print(json!({ "arn": arn, "purged": purged }), line)
            }
        }
    }
}

fn warn_of_skipped_nodes(session: &Session, nodes: &[String]) {
    for node in nodes {
        session.warn(&format!(
            "{node} did not respond, so its events of reads and buckets, and its audit records, are \
             left out; repeat the command when it is back"
        ));
    }
}

fn format_log_targets(targets: &[LogTargetStatus]) -> String {
    let row = |target: &LogTargetStatus| {
        [
            target.name.clone(),
            target.backlog.to_string(),
            target.dropped.to_string(),
            target.dead_letters.to_string(),
        ]
    };
    let heading = ["AUDIT OR LOG TARGET", "BACKLOG", "DROPPED", "DEAD LETTERS"];
    format_table(heading, targets.iter().map(row).collect())
}

fn format_list(list: &EventList) -> String {
    if list.events.is_empty() {
        return "No undelivered events match.".to_owned();
    }
    let row = |event: &UndeliveredEvent| {
        let state = if event.is_dead_letter {
            "dead letter"
        } else {
            "waiting"
        };
        // An audit record has the bucket that the client sent.
        let (bucket, key) = (event.bucket.escape_debug(), event.key.escape_debug());
        let object = format!("{bucket}/{key}");
        [
            event.time.clone(),
            state.to_owned(),
            event.name.clone(),
            object,
        ]
    };
    let mut text = format_table(
        ["TIME", "STATE", "EVENT", "OBJECT"],
        list.events.iter().map(row).collect(),
    );
    if list.is_truncated {
        text.push_str("\nThere are more events than are shown.");
    }
    text
}

fn format_status(status: &EventStatus) -> String {
    let row = |target: &TargetStatus| {
        let oldest = format_duration(Duration::from_secs(target.oldest_seconds));
        [
            target.arn.clone(),
            target.state.clone(),
            format!(
                "{}{}",
                target.backlog,
                if target.is_full { " (full)" } else { "" }
            ),
            if target.backlog > 0 {
                oldest
            } else {
                "-".into()
            },
            target.sent.to_string(),
            target.dropped.to_string(),
            target.denied.to_string(),
            target.dead_letters.to_string(),
        ]
    };
    let heading = [
        "ARN",
        "STATE",
        "BACKLOG",
        "OLDEST",
        "SENT",
        "DROPPED",
        "DENIED",
        "DEAD LETTERS",
    ];
    let mut lines = vec![if status.targets.is_empty() {
        "No notification target is configured.".to_owned()
    } else {
        format_table(heading, status.targets.iter().map(row).collect())
    }];
    for target in &status.targets {
        let errors = target.errors.iter();
        lines.extend(errors.map(|(node, error)| format!("{} on {node}: {error}", target.arn)));
    }
    if !status.log_targets.is_empty() {
        lines.push(format!("\n{}", format_log_targets(&status.log_targets)));
    }
    let unreachable = status.unreachable_nodes.iter();
    lines.extend(unreachable.map(|node| format!("Warning: {node} did not respond.")));
    lines.join("\n")
}
