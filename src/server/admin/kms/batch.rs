//! Re-wrap jobs: MinIO's `keyrotate` batch jobs, and a job for all objects under an outdated key
//! version.

mod definition;
#[cfg(feature = "fuzz")]
pub(crate) mod fuzz;
mod notify;
mod yaml;

use std::collections::BTreeMap;

use admin_types::batch::{JobList, JobMetric, JobStatus, JobSummary, RotationProgress};
use auth::Action;
use cluster_state::{
    Command, Encryption, KeyRotateSpec, KeysChange, RewrapJob, RewrapJobState, RewrapProgress,
    State,
};
use http::Method;
use iam::map_kms_error;
pub use notify::notify_finished_jobs;
use s3_types::{ErrorCode, Query, S3Error};

use crate::context::AdminContext;
use crate::response::{
    AdminResponse, format_time, json_response, map_propose_error, no_content_response,
    response_with_type,
};

const JOB_TYPE: &str = "keyrotate";

/// A batch job operation.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum JobOp {
    Start,
    Rewrap,
    /// Lists the jobs of one type, or all jobs if the type is empty.
    List(String),
    Status(String),
    Describe(String),
    Cancel(String),
}

impl JobOp {
    pub(crate) fn parse(method: &Method, path: &str, query: &Query) -> Option<Self> {
        let value = |name| query.value(name).unwrap_or_default().to_owned();
        Some(match (method.as_str(), path) {
            ("POST", "start-job") => Self::Start,
            ("POST", "kms/rewrap") => Self::Rewrap,
            ("GET", "list-jobs") => Self::List(value("jobType")),
            ("GET", "status-job") => Self::Status(value("jobId")),
            ("GET", "describe-job") => Self::Describe(value("jobId")),
            ("DELETE", "cancel-job") => Self::Cancel(value("id")),
            _ => return None,
        })
    }

    pub(crate) fn required_actions(&self) -> &'static [Action] {
        match self {
            Self::Start | Self::Rewrap => &[Action::StartBatchJob],
            Self::List(_) | Self::Status(_) => &[Action::ListBatchJobs],
            Self::Describe(_) => &[Action::DescribeBatchJob],
            Self::Cancel(_) => &[Action::CancelBatchJob],
        }
    }

    pub(crate) async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        match self {
            Self::Start => {
                let batch = definition::parse(&ctx.body, ctx.now)?;
                ctx.state
                    .buckets
                    .get(&batch.bucket)
                    .ok_or(ErrorCode::NoSuchBucket)?;
                start(Some(batch), ctx).await
            }
            Self::Rewrap => start(None, ctx).await,
            Self::List(kind) => {
                let jobs = ctx
                    .state
                    .keys
                    .jobs
                    .iter()
                    .filter(|_| kind.is_empty() || kind == JOB_TYPE);
                let jobs = jobs.map(|(id, job)| summary(*id, job)).collect();
                json_response(&JobList { jobs })
            }
            Self::Status(name) => {
                let (id, job) = find(&ctx.state, &name)?;
                json_response(&JobStatus {
                    last_metric: Some(metric(id, job)),
                })
            }
            Self::Describe(name) => {
                let batch = find(&ctx.state, &name)?.1.batch.as_ref();
                let all = "# Every object that is not under the newest version of its key.\n";
                let text = batch.map_or(all.to_owned(), |batch| {
                    definition::redact(&batch.definition)
                });
                Ok(response_with_type("application/yaml", text.into()))
            }
            Self::Cancel(name) => {
                let cancel = KeysChange::Cancel(find(&ctx.state, &name)?.0);
                match ctx.propose(Command::Keys(cancel)).await {
                    // The job has already ended.
                    Err(error) if error.code == ErrorCode::XMinioAdminNoSuchJob => {}
                    result => result?,
                }
                Ok(no_content_response())
            }
        }
    }
}

/// Returns the progress of the named job, or of all jobs if the name is empty, for the metrics
/// stream.
pub fn batch_job_metrics(state: &State, job_id: &str) -> BTreeMap<String, JobMetric> {
    let jobs = state
        .keys
        .jobs
        .iter()
        .map(|(id, job)| (job_name(*id), metric(*id, job)));
    jobs.filter(|(name, _)| job_id.is_empty() || name == job_id)
        .collect()
}

async fn start(batch: Option<KeyRotateSpec>, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let master = match batch.as_ref().map(|batch| &batch.encryption) {
        Some(Encryption::SseKms(Some(master))) => master,
        _ => ctx.keyring.source().default_key(),
    };
    ctx.keyring.probe(master).await.map_err(map_kms_error)?;
    let job = RewrapJob {
        requested_by: ctx.access_key().to_owned(),
        key_config: ctx.keyring.source().config_id(),
        batch,
        started_ms: ctx.now.as_millis(),
        progress: RewrapProgress {
            updated_ms: ctx.now.as_millis(),
            ..RewrapProgress::default()
        },
    };
    let start = Command::Keys(KeysChange::Start(Box::new(job.clone())));
    let entry = ctx.cluster_state.propose(start).await;
    json_response(&summary(
        entry.map_err(|error| map_propose_error(&error))?.as_u64(),
        &job,
    ))
}

fn job_name(id: u64) -> String {
    format!("{JOB_TYPE}-{id}")
}

fn find<'a>(state: &'a State, job_id: &str) -> Result<(u64, &'a RewrapJob), S3Error> {
    let found = state
        .keys
        .jobs
        .iter()
        .find(|(id, _)| job_name(**id) == job_id);
    let (id, job) = found.ok_or(ErrorCode::XMinioAdminNoSuchJob)?;
    Ok((*id, job))
}

fn summary(id: u64, job: &RewrapJob) -> JobSummary {
    let elapsed_ms = job.progress.updated_ms.saturating_sub(job.started_ms);
    JobSummary {
        id: job_name(id),
        kind: JOB_TYPE.to_owned(),
        user: job.requested_by.clone(),
        started: format_time(job.started_ms),
        elapsed: elapsed_ms.saturating_mul(1_000_000),
    }
}

fn metric(id: u64, job: &RewrapJob) -> JobMetric {
    let progress = &job.progress;
    let (last_bucket, last_object) = progress.after.clone().unwrap_or_default();
    let complete = progress.state == RewrapJobState::Done && progress.failed == 0;
    JobMetric {
        job_id: job_name(id),
        job_type: JOB_TYPE.to_owned(),
        start_time: format_time(job.started_ms),
        last_update: format_time(progress.updated_ms),
        retry_attempts: 0,
        complete,
        failed: !complete && !job.is_running(),
        cancelled: progress.state == RewrapJobState::Cancelled,
        rotation: RotationProgress {
            last_bucket,
            last_object,
            objects: progress.rewrapped,
            objects_failed: progress.failed,
            last_error: progress.error.clone(),
            keys_in_use: progress.in_use.clone(),
        },
    }
}
