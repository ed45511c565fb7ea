//! `batch`: manages server-side batch jobs.

use std::path::PathBuf;
use std::time::Duration;

use admin_types::batch::{JobList, JobStatus, JobSummary};
use admin_types::routes::{
    CancelBatchJob, DescribeBatchJob, GetBatchJobStatus, ListBatchJobs, StartBatchJob,
};
use clap::{Args, Subcommand};
use indicatif::ProgressBar;
use s3_client::S3Client;
use serde_json::json;
use tokio::time::sleep;

use crate::error::Error;
use crate::session::Session;

const POLL_INTERVAL: Duration = Duration::from_millis(300);
const KEYROTATE_TEMPLATE: &str = "\
keyrotate:
  apiVersion: v1
  bucket: BUCKET
  prefix: ''
  encryption:
    type: sse-s3 # or sse-kms, with:
    # key: NAME
  flags:
    filter: # objects must match every condition
      # newerThan: 7d
      # olderThan: 12h
      # createdAfter: 2026-01-01
      # createdBefore: 2026-12-24T18:00:00Z
      # tags: [{key: project, value: 'apollo*'}]
      # metadata: [{key: content-type, value: 'image/*'}]
      # kmskey: OLD-NAME";

/// Subcommands of `batch`.
#[derive(Subcommand)]
pub(crate) enum BatchCommand {
    /// Print a job definition template.
    Generate {
        /// Server alias.
        alias: String,
        /// Job type.
        #[arg(value_name = "TYPE", value_parser = ["keyrotate"])]
        _kind: String,
    },
    /// Start a job.
    Start {
        /// Server alias.
        alias: String,
        /// YAML file with the job definition.
        file: PathBuf,
    },
    /// List recent jobs.
    #[command(alias = "ls")]
    List {
        /// Server alias.
        alias: String,
        /// List only jobs of this type.
        #[arg(long = "type", value_name = "TYPE")]
        kind: Option<String>,
    },
    /// Show a job's progress until it finishes.
    Status(JobArgs),
    /// Print the definition of a job.
    Describe(JobArgs),
    /// Cancel a running job.
    Cancel(JobArgs),
}

/// Identifies a job.
#[derive(Args)]
pub(crate) struct JobArgs {
    /// Server alias.
    alias: String,
    /// Job ID.
    id: String,
}

impl BatchCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let alias = match &self {
            Self::Generate { alias, .. } | Self::Start { alias, .. } | Self::List { alias, .. } => {
                alias
            }
            Self::Status(job) | Self::Describe(job) | Self::Cancel(job) => &job.alias,
        };
        let client = session.client(&session.parse_remote(alias)?.alias)?;
        let output = session.output;
        let line =
            |job: &JobSummary| format!("{}  {}  {}  {}", job.id, job.kind, job.user, job.started);
        match self {
            Self::Generate { .. } => output.print_line(KEYROTATE_TEMPLATE),
            Self::Start { file, .. } => {
                let definition = support::read_text_file(&file).map_err(Error::file(&file))?;
                let (job, json) = client
                    .call_with(StartBatchJob, &definition)
                    .document()
                    .await?;
                output.print(json!({ "result": json }), line(&job))
            }
            Self::List { kind, .. } => {
                let kind = kind.unwrap_or_default();
                let (JobList { jobs }, json) =
                    client.call(ListBatchJobs { kind }).document().await?;
                let lines: Vec<String> = jobs.iter().map(line).collect();
                output.print(json, lines.join("\n"))
            }
            Self::Status(JobArgs { id, .. }) => wait_for_job(session, &client, &id).await,
            Self::Describe(JobArgs { id, .. }) => {
                let text = client.call(DescribeBatchJob { id }).response().await?.body;
                output.print_line(String::from_utf8_lossy(&text).trim_end())
            }
            Self::Cancel(JobArgs { id, .. }) => {
                client.call(CancelBatchJob { id: id.clone() }).await?;
                output.print(json!({ "job-id": id }), format!("Cancelled `{id}`."))
            }
        }
    }
}

/// Waits for a job to finish. Fails unless it completed successfully.
pub(crate) async fn wait_for_job(
    session: &Session,
    client: &S3Client,
    id: &str,
) -> Result<(), Error> {
    let bar = if session.output.shows_progress() {
        ProgressBar::new_spinner()
    } else {
        ProgressBar::hidden()
    };
    let (metric, json, mut report) = loop {
        let call = client.call(GetBatchJobStatus { id: id.to_owned() });
        let (JobStatus { last_metric }, json) = call.document().await?;
        let metric = last_metric.ok_or_else(|| Error::InvalidResponse(id.to_owned()))?;
        let rewrapped = metric.rotation.objects;
        let failed = metric.rotation.objects_failed;
        let line = format!("{id}: {rewrapped} re-wrapped, {failed} failed");
        if metric.complete || metric.failed {
            break (metric, json, line);
        }
        match &metric.rotation.last_error {
            Some(reason) => bar.set_message(format!("{line}; {reason}")),
            None => bar.set_message(line),
        }
        sleep(POLL_INTERVAL).await;
    };
    bar.finish_and_clear();
    for (key, count) in &metric.rotation.keys_in_use {
        report += &format!("\n  {key} is still in use (count: {count})");
    }
    let record = json!({ "metric": json["LastMetric"] });
    session.output.print(record, report)?;
    if metric.complete {
        return Ok(());
    }
    let reason = metric.rotation.last_error;
    let reason = reason.as_deref().unwrap_or("it was cancelled");
    Err(Error::Usage(format!(
        "job `{id}` did not complete, so keep the old keys: {reason}"
    )))
}
