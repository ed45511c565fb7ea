//! `admin jobs`: the status and controls of background jobs.

use std::time::Duration;

use admin_types::jobs::{ControlChange, JobKind, JobList, JobState, JobStatus};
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
    #[command(aliases = ["list", "status"])]
    Ls {
        /// Server alias.
        alias: String,
    },
    /// Pause a job on all nodes. It stays paused across restarts.
    Pause(Selection),
    /// Resume a paused job.
    Resume(Selection),
    /// Name the command that cancels a job.
    #[command(hide = true)]
    Cancel(Selection),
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
            Some(JobsCommand::Cancel(Selection { job, .. })) => {
                let advice = job.control_advice().trim_end_matches('.');
                let message = format!("`admin jobs` does not cancel {job}. {advice}");
                return Err(Error::Usage(message));
            }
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

/// Lists the jobs by kind. A kind without a running or finished job on any node gets one row.
fn format_list(list: &JobList) -> String {
    let mut rows = Vec::new();
    let mut notes = vec![format!("Budget: {}% per node", list.budget_percent)];
    for kind in JobKind::ALL {
        let first_row = rows.len();
        let mut idle_row = None;
        for (node, kinds) in &list.nodes {
            for group in kinds.iter().filter(|group| group.kind == kind) {
                let speed = format!("{:.0}%", group.speed_percent);
                for job in &group.jobs {
                    if job.has_work || job.is_finished {
                        rows.push(format_row(kind, node, &speed, job, ""));
                    } else {
                        let idle = JobStatus {
                            state: job.state,
                            ..JobStatus::default()
                        };
                        idle_row = Some(format_row(kind, "", &speed, &idle, ""));
                    }
                    add_notes(&mut notes, &format!("{kind} on {node}"), job);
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
    for operation in &list.operations {
        let (kind, job) = (operation.kind, &operation.status);
        rows.push(format_row(kind, &operation.node, "", job, &operation.unit));
        add_notes(&mut notes, kind.name(), job);
        if !operation.detail.is_empty() {
            notes.push(format!("{kind}: {}", one_line(&operation.detail)));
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

fn add_notes(notes: &mut Vec<String>, name: &str, job: &JobStatus) {
    if let Some(reason) = &job.waiting_for {
        notes.push(format!("{name} is waiting for {reason}."));
    }
    if let Some(error) = &job.last_error {
        let age = format_duration(Duration::from_secs(error.age_seconds));
        let message = one_line(&error.message);
        notes.push(format!("Last error of {name}, {age} ago: {message}"));
    }
}

fn format_row(kind: JobKind, node: &str, speed: &str, job: &JobStatus, unit: &str) -> [String; 8] {
    let rate =
        (job.state == JobState::Running && job.rate > 0.0).then(|| format!("{:.1}/s", job.rate));
    let eta = job
        .eta_seconds
        .map(Duration::from_secs)
        .map(format_duration);
    let or_dash = |cell: &str| if cell.is_empty() { "-" } else { cell }.to_owned();
    [
        kind.to_string(),
        or_dash(node),
        job.state.name().to_owned(),
        or_dash(speed),
        or_dash(&format_progress(job, unit)),
        or_dash(&rate.unwrap_or_default()),
        or_dash(&eta.unwrap_or_default()),
        job.target.clone(),
    ]
}

/// Returns an empty string for a job that has no work and has not finished.
fn format_progress(job: &JobStatus, unit: &str) -> String {
    let done = job.done;
    let count = match job.total {
        _ if job.is_finished => format!("finished: {done}"),
        _ if !job.has_work => return String::new(),
        Some(total) if job.is_total_exact => format!("{done} of {total}"),
        Some(total) => format!("{done} of ~{total}"),
        None => done.to_string(),
    };
    format!("{count} {unit}").trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_marks_estimates_and_finished_jobs() {
        let mut job = JobStatus {
            done: 3,
            total: Some(4),
            ..JobStatus::default()
        };
        assert_eq!(format_progress(&job, "nodes"), "");
        job.has_work = true;
        assert_eq!(format_progress(&job, ""), "3 of ~4");
        job.is_total_exact = true;
        assert_eq!(format_progress(&job, "nodes"), "3 of 4 nodes");
        (job.has_work, job.is_finished) = (false, true);
        assert_eq!(format_progress(&job, ""), "finished: 3");
    }
}
