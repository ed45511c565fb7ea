//! `admin jobs`: the status and controls of background jobs.

use std::time::Duration;

use admin_types::jobs::{ControlChange, JobKind, JobList, JobState, JobStatus, KindStatus};
use admin_types::routes::{ControlJobs, ListJobs};
use clap::{Args, Subcommand};
use s3_client::S3Client;
use serde_json::json;

use crate::commands::admin::info::format_duration;
use crate::error::Error;
use crate::output::{Output, format_table, one_line};
use crate::session::Session;

/// Arguments of `admin jobs`.
#[derive(Args)]
#[command(subcommand_negates_reqs = true)]
pub(crate) struct JobsArgs {
    /// Server alias whose jobs to list.
    #[arg(required = true)]
    alias: Option<String>,
    #[command(subcommand)]
    command: Option<JobsCommand>,
}

#[derive(Subcommand)]
enum JobsCommand {
    /// List the jobs of all nodes. This is the default.
    #[command(alias = "list")]
    Ls {
        /// Server alias.
        alias: String,
    },
    /// Pause a job on all nodes. It stays paused across restarts.
    Pause(Selection),
    /// Resume a paused job.
    Resume(Selection),
    /// Set the percentage of time that a job may work.
    Speed {
        #[command(flatten)]
        selection: Selection,
        /// From 1 to 100, or `default`.
        #[arg(value_parser = parse_percent)]
        percent: Percent,
    },
    /// Limit the sum of the speeds of each node's working jobs.
    Budget {
        /// Server alias.
        alias: String,
        /// From 1 to 1000, or `default`.
        #[arg(value_parser = parse_percent)]
        percent: Percent,
    },
}

#[derive(Args)]
struct Selection {
    /// Server alias.
    alias: String,
    /// The job's name, as listed by `admin jobs`.
    job: JobKind,
}

/// `None` stands for the default. The alias keeps clap from making the argument optional.
type Percent = Option<u32>;

fn parse_percent(text: &str) -> Result<Percent, &'static str> {
    if text == "default" {
        return Ok(None);
    }
    let number = text.strip_suffix('%').unwrap_or(text).parse();
    number
        .map(Some)
        .or(Err("expected a whole number, or `default`"))
}

impl JobsArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (alias, change, message) = match self.command {
            None => return list(session, &self.alias.unwrap_or_default()).await,
            Some(JobsCommand::Ls { alias }) => return list(session, &alias).await,
            Some(JobsCommand::Pause(Selection { alias, job })) => (
                alias,
                ControlChange::Pause { job },
                format!("Paused {job}. It stops after its current step, until you resume it."),
            ),
            Some(JobsCommand::Resume(Selection { alias, job })) => (
                alias,
                ControlChange::Resume { job },
                format!("Resumed {job}."),
            ),
            Some(JobsCommand::Speed { selection, percent }) => {
                let Selection { alias, job } = selection;
                (
                    alias,
                    ControlChange::Speed { job, percent },
                    format!("Set the speed of {job}."),
                )
            }
            Some(JobsCommand::Budget { alias, percent }) => (
                alias,
                ControlChange::Budget { percent },
                "Set the budget.".to_owned(),
            ),
        };
        let client = session.client(&session.parse_remote(&alias)?.alias)?;
        client.call_with(ControlJobs, &change).await?;
        if let ControlChange::Pause { job: JobKind::Heal } = change {
            Output::print_warning(
                &session.program,
                "Drives are not repaired now, so further failures can lose data.",
            );
        }
        session.output.print(json!(change), message)
    }
}

/// Warns if the work that a command reports on is paused. The caller may lack the permission, and
/// the server may be MinIO, so errors are ignored.
pub(crate) async fn warn_if_paused(session: &Session, client: &S3Client, job: JobKind) {
    let list = client.call(ListJobs).await;
    if list.is_ok_and(|list| list.controls.paused.contains(&job)) {
        let message = format!("The background job {job} is paused. See `admin jobs resume`.");
        Output::print_warning(&session.program, &message);
    }
}

async fn list(session: &Session, alias: &str) -> Result<(), Error> {
    let client = session.client(&session.parse_remote(alias)?.alias)?;
    let list = client.call(ListJobs).await?;
    session.output.print(json!(list), format_list(&list))
}

/// Lists the jobs by kind. A kind that has no work on any node gets a single row.
fn format_list(list: &JobList) -> String {
    let mut rows = Vec::new();
    let mut notes = vec![format!("Budget: {}% per node", list.budget_percent)];
    for kind in JobKind::ALL {
        let first_row = rows.len();
        let mut idle_row = None;
        for (node, kinds) in &list.nodes {
            for group in kinds.iter().filter(|group| group.kind == kind) {
                for job in &group.jobs {
                    if job.has_work {
                        rows.push(format_row(node, group, job));
                    } else {
                        idle_row = Some(format_row(
                            "-",
                            group,
                            &JobStatus {
                                state: job.state,
                                ..JobStatus::default()
                            },
                        ));
                    }
                    if let Some(reason) = &job.waiting_for {
                        notes.push(format!("{kind} on {node} is waiting for {reason}."));
                    }
                    if let Some(error) = &job.last_error {
                        let age = format_duration(Duration::from_secs(error.age_seconds));
                        notes.push(format!(
                            "Last error of {kind} on {node}, {age} ago: {}",
                            one_line(&error.message)
                        ));
                    }
                }
                if group.omitted > 0 {
                    notes.push(format!("{node} has {} more {kind} jobs.", group.omitted));
                }
            }
        }
        if rows.len() == first_row {
            rows.extend(idle_row);
        }
    }
    for (node, reason) in &list.unreachable {
        notes.push(format!("Warning: the jobs of {node} are unknown: {reason}"));
    }
    let heading = [
        "JOB", "NODE", "STATE", "SPEED", "PROGRESS", "RATE", "ETA", "TARGET",
    ];
    format!("{}\n\n{}", format_table(heading, rows), notes.join("\n"))
}

fn format_row(node: &str, group: &KindStatus, job: &JobStatus) -> [String; 8] {
    let progress = job.has_work.then(|| match job.total {
        Some(total) => format!("{} of ~{total}", job.done),
        None => job.done.to_string(),
    });
    let rate = (job.state == JobState::Running).then(|| format!("{:.1}/s", job.rate));
    let eta = job
        .eta_seconds
        .map(Duration::from_secs)
        .map(format_duration);
    let [progress, rate, eta] =
        [progress, rate, eta].map(|cell| cell.unwrap_or_else(|| "-".to_owned()));
    [
        group.kind.to_string(),
        node.to_owned(),
        job.state.name().to_owned(),
        format!("{:.0}%", group.speed_percent),
        progress,
        rate,
        eta,
        job.target.clone(),
    ]
}
