//! Re-wrap jobs: MinIO's `keyrotate` batch jobs, and a job for all objects under an outdated key
//! version.

mod definition;
#[cfg(feature = "fuzz")]
pub(crate) mod fuzz;
mod notify;
mod yaml;

use std::collections::BTreeMap;

use admin_types::batch::{JobList, JobMetric, JobStatus, JobSummary, RotationProgress};
use admin_types::routes;
use cluster_state::{
    Command, Encryption, KeyRotateSpec, KeysChange, RewrapJob, RewrapJobState, RewrapProgress,
    State,
};
use iam::{map_kms_error, map_propose_error};
use s3_types::{ErrorCode, S3Error};

use crate::context::AdminContext;
use crate::handler::Handler;
use crate::response::{AdminResponse, format_time, response_with_type};

const JOB_TYPE: &str = "keyrotate";

impl Handler for routes::StartBatchJob {
    async fn handle(self, ctx: &AdminContext) -> Result<JobSummary, S3Error> {
        let batch = definition::parse(&ctx.body, ctx.now)?;
        ctx.state
            .buckets
            .get(&batch.bucket)
            .ok_or(ErrorCode::NoSuchBucket)?;
        start(Some(batch), ctx).await
    }
}

impl Handler for routes::StartRewrap {
    async fn handle(self, ctx: &AdminContext) -> Result<JobSummary, S3Error> {
        start(None, ctx).await
    }
}

impl Handler for routes::ListBatchJobs {
    async fn handle(self, ctx: &AdminContext) -> Result<JobList, S3Error> {
        let jobs = ctx
            .state
            .keys
            .jobs
            .iter()
            .filter(|_| self.kind.is_empty() || self.kind == JOB_TYPE);
        let jobs = jobs.map(|(id, job)| summary(*id, job)).collect();
        Ok(JobList { jobs })
    }
}

impl Handler for routes::GetBatchJobStatus {
    async fn handle(self, ctx: &AdminContext) -> Result<JobStatus, S3Error> {
        let (id, job) = find(&ctx.state, &self.id)?;
        Ok(JobStatus {
            last_metric: Some(metric(id, job)),
        })
    }
}

impl Handler for routes::DescribeBatchJob {
    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let batch = find(&ctx.state, &self.id)?.1.batch.as_ref();
        let all = "# Every object that is not under the newest version of its key.\n";
        let text = batch.map_or(all.to_owned(), |batch| {
            definition::redact(&batch.definition)
        });
        Ok(response_with_type("application/yaml", text.into()))
    }
}

impl Handler for routes::CancelBatchJob {
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let cancel = KeysChange::Cancel(find(&ctx.state, &self.id)?.0);
        match ctx.propose(Command::Keys(cancel)).await {
            // The job has already ended.
            Err(error) if error.code == ErrorCode::XMinioAdminNoSuchJob => {}
            result => result?,
        }
        Ok(())
    }
}

/// Returns the progress of the named job, or of all jobs if the name is empty, for the metrics
/// stream.
pub(crate) fn batch_job_metrics(state: &State, job_id: &str) -> BTreeMap<String, JobMetric> {
    let jobs = state
        .keys
        .jobs
        .iter()
        .map(|(id, job)| (job_name(*id), metric(*id, job)));
    jobs.filter(|(name, _)| job_id.is_empty() || name == job_id)
        .collect()
}

async fn start(batch: Option<KeyRotateSpec>, ctx: &AdminContext) -> Result<JobSummary, S3Error> {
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
    Ok(summary(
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
    let after = progress.after.clone();
    let after = after.filter(|(bucket, _)| bucket != types::BucketName::INTERNAL);
    let (last_bucket, last_object) = after.unwrap_or_default();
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
