//! `job`: lists, follows and controls the bulk jobs that `undo` and the console start.

use std::sync::Arc;
use std::time::{Duration, Instant};

use admin_types::bulk::{
    BulkAction, BulkCounts, BulkJobStatus, BulkRequest, BulkState, DeleteMode, KeyOutcome,
    KeyResult,
};
use admin_types::routes::body::Json;
use admin_types::routes::{CancelBulkJob, GetBulkJob, ListBulkJobs, ResumeBulkJob};
use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};
use s3_client::{Call, S3Client};
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::{sleep, timeout};
use types::Timestamp;

use crate::error::Error;
use crate::output::{Output, format_size, format_table, format_time, one_line};
use crate::session::Session;

const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
const STATUS_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the server may be unreachable before the client stops waiting for a job.
const OUTAGE_MAX: Duration = Duration::from_secs(600);

/// Subcommands of `job`.
#[derive(Subcommand)]
pub(crate) enum JobCommand {
    /// List your recent jobs.
    #[command(alias = "list")]
    Ls {
        /// Server alias.
        alias: String,
        /// List the jobs of all users. Needs admin:ListBatchJobs.
        #[arg(long)]
        all: bool,
    },
    /// Show the progress of a job, and the first keys that were skipped or failed.
    Status {
        #[command(flatten)]
        job: JobRef,
        /// Wait until the job ends, and fail unless it is completed.
        #[arg(long)]
        wait: bool,
    },
    /// Stop a job. The changes that it has made remain.
    Cancel(JobRef),
    /// Continue a stopped or cancelled job with your current credentials.
    Resume {
        #[command(flatten)]
        job: JobRef,
        /// Count a key that is denied, over quota or unavailable as failed, and continue.
        #[arg(long)]
        continue_on_error: bool,
        /// Do not wait for the job to end.
        #[arg(long)]
        detach: bool,
    },
}

/// The arguments that select a job.
#[derive(Args)]
pub(crate) struct JobRef {
    /// Server alias.
    alias: String,
    /// The job's ID, as listed by `job ls`.
    id: String,
}

impl JobCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::Ls { alias, all } => JobClient::new(session, &alias)?.list(all).await,
            Self::Status { job, wait } => {
                let jobs = JobClient::new(session, &job.alias)?;
                let status = jobs.status(&job.id).await?;
                if wait {
                    jobs.wait(status).await
                } else {
                    jobs.print(&status)
                }
            }
            Self::Cancel(job) => {
                let jobs = JobClient::new(session, &job.alias)?;
                let call = jobs.client.call(CancelBulkJob { id: job.id.clone() });
                jobs.print(&jobs.send(call).await?)
            }
            Self::Resume {
                job,
                continue_on_error,
                detach,
            } => {
                let jobs = JobClient::new(session, &job.alias)?;
                let request = ResumeBulkJob {
                    id: job.id.clone(),
                    continue_on_error,
                };
                jobs.start(jobs.client.call(request), detach).await
            }
        }
    }
}

/// The bulk job routes of one server.
pub(super) struct JobClient<'a> {
    session: &'a Session,
    alias: String,
    pub(super) client: Arc<S3Client>,
}

impl<'a> JobClient<'a> {
    pub(super) fn new(session: &'a Session, path: &str) -> Result<Self, Error> {
        let alias = session.parse_remote(path)?.alias;
        Ok(Self {
            session,
            client: session.client(&alias)?,
            alias,
        })
    }

    pub(super) async fn send<T: DeserializeOwned + 'static>(
        &self,
        call: Call<'_, Json<T>>,
    ) -> Result<T, Error> {
        call.await.map_err(|error| {
            // MinIO returns 426 for an unknown admin route, and S3 returns 405 for the POST.
            if !matches!(error.status(), Some(405 | 426 | 501)) {
                return Error::Client(error);
            }
            Error::Usage(format!(
                "`{}` does not support Sarsen's bulk jobs ({error}): copy earlier versions with \
                 `cp --rewind` instead",
                self.alias
            ))
        })
    }

    pub(super) async fn status(&self, id: &str) -> Result<BulkJobStatus, Error> {
        let id = id.to_owned();
        self.send(self.client.call(GetBulkJob { id })).await
    }

    /// Sends a request that starts or resumes a job, and waits for the job unless `detach` is set.
    pub(super) async fn start(
        &self,
        call: Call<'_, Json<BulkJobStatus>>,
        detach: bool,
    ) -> Result<(), Error> {
        let job = self.send(call).await?;
        let line = format!(
            "Job {} is running on the server. To stop it: {}",
            job.id,
            self.format_command("job cancel", &job)
        );
        self.session.output.print(json!(job), line)?;
        if detach { Ok(()) } else { self.wait(job).await }
    }

    async fn list(&self, all: bool) -> Result<(), Error> {
        let call = self.client.call(ListBulkJobs { all });
        let list = self.send(call.or_query("all", "false")).await?;
        if self.session.output.json {
            return list.jobs.iter().try_for_each(|job| self.print(job));
        }
        let rows = list.jobs.iter().map(|job| {
            [
                job.id.clone(),
                format_millis(job.started_ms),
                job.user.clone(),
                state_name(job).to_owned(),
                format_position(job),
                format_request(&job.request),
            ]
        });
        let heading = ["ID", "STARTED", "USER", "STATE", "KEYS", "ACTION"];
        let table = format_table(heading, rows.collect());
        self.session.output.print_line(table)
    }

    /// Waits until a job ends, and prints it. Fails unless it is completed.
    async fn wait(&self, job: BulkJobStatus) -> Result<(), Error> {
        let template = if job.request.expected_keys.is_some() {
            "{wide_bar} {msg}, ETA {eta}"
        } else {
            "{msg}"
        };
        let bar = progress_bar(self.session.output, template);
        bar.set_length(job.request.expected_keys.unwrap_or_default());
        bar.set_position(job.progress.counts.scanned);
        bar.reset_eta();
        let ended = self.poll(job, &bar).await;
        bar.finish_and_clear();
        let job = ended?;
        self.print(&job)?;
        let remedy = match job.state {
            BulkState::Completed => return Ok(()),
            BulkState::Incomplete => "some keys were skipped or failed".to_owned(),
            _ => format!(
                "continue it with `{}`",
                self.format_command("job resume", &job)
            ),
        };
        Err(Error::Usage(format!(
            "the job is {}: {remedy}",
            state_name(&job)
        )))
    }

    async fn poll(
        &self,
        mut job: BulkJobStatus,
        bar: &ProgressBar,
    ) -> Result<BulkJobStatus, Error> {
        let started = Instant::now();
        let mut last_response = started;
        let mut last_warning = None;
        while job.state == BulkState::Running {
            sleep((started.elapsed() / 20).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
            let response = timeout(STATUS_TIMEOUT, self.status(&job.id)).await;
            let warning = match response {
                Ok(Ok(status)) => {
                    job = status;
                    last_response = Instant::now();
                    delay_reason(&job)
                }
                Ok(Err(error)) if !error.is_retryable() => return Err(error),
                _ if last_response.elapsed() > OUTAGE_MAX => {
                    return Err(Error::Usage(format!(
                        "the server is unavailable, and the job may still run: check it with `{}`",
                        self.format_command("job status", &job)
                    )));
                }
                _ => Some("The server is unavailable. Retrying.".to_owned()),
            };
            if warning != last_warning
                && let Some(text) = &warning
            {
                bar.suspend(|| Output::print_warning(&self.session.program, text));
            }
            last_warning = warning;
            bar.set_position(job.progress.counts.scanned);
            bar.set_message(format!(
                "{} keys, {:.0}/s",
                format_position(&job),
                bar.per_sec()
            ));
        }
        Ok(job)
    }

    fn print(&self, job: &BulkJobStatus) -> Result<(), Error> {
        let mut lines = vec![
            format!("Action:  {}", format_request(&job.request)),
            format!("State:   {}", state_name(job)),
            format!("Keys:    {}", format_position(job)),
            format!("Changes: {}", format_counts(&job.progress.counts)),
        ];
        if let Some(error) = &job.progress.error {
            lines.push(format!("Error:   {}", one_line(error)));
        }
        if job.undo.is_some() {
            let program = &self.session.program;
            lines.push(format!(
                "Undo:    {program} undo --job {} {}",
                job.id, self.alias
            ));
        }
        lines.extend(job.progress.problems.iter().map(format_key));
        self.session.output.print(json!(job), lines.join("\n"))
    }

    fn format_command(&self, command: &str, job: &BulkJobStatus) -> String {
        format!(
            "{} {command} {} {}",
            self.session.program, self.alias, job.id
        )
    }
}

/// Returns a progress bar, which is hidden unless `output` shows progress.
pub(super) fn progress_bar(output: Output, template: &str) -> ProgressBar {
    match ProgressStyle::with_template(template) {
        Ok(style) if output.shows_progress() => ProgressBar::new(0).with_style(style),
        _ => ProgressBar::hidden(),
    }
}

/// Returns why a running job makes no progress.
fn delay_reason(job: &BulkJobStatus) -> Option<String> {
    if job.is_paused {
        return Some("An operator has paused all bulk jobs. See `admin jobs`.".to_owned());
    }
    let error = job.progress.error.as_ref()?;
    (job.state == BulkState::Running).then(|| format!("The job is retrying: {}", one_line(error)))
}

fn state_name(job: &BulkJobStatus) -> &'static str {
    match job.state {
        BulkState::Running if job.is_paused => "paused",
        BulkState::Running => "running",
        BulkState::Completed => "completed",
        BulkState::Incomplete => "incomplete",
        BulkState::Stopped => "stopped",
        BulkState::Cancelled => "cancelled",
    }
}

fn format_millis(millis: u64) -> String {
    format_time(Timestamp::from_millis(millis))
}

fn format_position(job: &BulkJobStatus) -> String {
    let scanned = job.progress.counts.scanned;
    match job.request.expected_keys {
        Some(total) if total > scanned => format!("{scanned} of {total}"),
        _ => scanned.to_string(),
    }
}

/// Describes the action and selection of a job.
pub(super) fn format_request(request: &BulkRequest) -> String {
    let first = request.paths.first().map_or("", String::as_str);
    let mut paths = format!("{}/{}", request.bucket, one_line(first));
    if request.paths.len() > 1 {
        paths.push_str(&format!(" and {} more", request.paths.len() - 1));
    }
    let action = match &request.action {
        BulkAction::Restore { time_ms, .. } => {
            format!("restore {paths} to {}", format_millis(*time_ms))
        }
        BulkAction::Undelete { .. } => format!("undelete {paths}"),
        BulkAction::Undo { last: 1, .. } => format!("undo the last change of {paths}"),
        BulkAction::Undo { last, .. } => format!("undo the last {last} changes of {paths}"),
        BulkAction::Delete {
            mode: DeleteMode::AllVersions,
        } => format!("delete all versions of {paths}"),
        BulkAction::Delete { .. } => format!("delete {paths}"),
        BulkAction::Copy { .. } => format!("copy {paths}"),
        BulkAction::Move { .. } => format!("move {paths}"),
    };
    match request.action.destination() {
        Some(to) => format!("{action} to {}/{}", to.bucket, one_line(&to.prefix)),
        None => action,
    }
}

fn format_counts(counts: &BulkCounts) -> String {
    format!(
        "{} written ({}), {} deleted, {} skipped, {} failed",
        counts.written,
        format_size(counts.bytes),
        counts.deleted,
        counts.skipped,
        counts.failed
    )
}

/// Formats a key of a restore's preview, or a problem of any job.
pub(super) fn format_key(result: &KeyResult) -> String {
    let verb = match result.outcome {
        KeyOutcome::Unchanged => "keep",
        KeyOutcome::Written => "restore",
        KeyOutcome::Deleted => "delete",
        KeyOutcome::Skipped => "skip",
        KeyOutcome::Failed => "failed",
    };
    let line = format!("{verb:8} {}", one_line(&result.key));
    match &result.reason {
        Some(reason) => format!("{line}: {}", one_line(reason)),
        None => line,
    }
}
