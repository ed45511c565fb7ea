//! Runs the bulk jobs that are assigned to this node, and computes previews.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admin_types::bulk::{BulkPreview, BulkRequest, BulkState, KeyOutcome};
use admin_types::jobs::JobKind;
use cluster_state::{BulkJob, ClusterState, JobCaller, Shared, State, Versioning};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use http_client::CertVerifier;
use maintenance::JobRunner;
use s3_client::{Endpoint, Error, S3Client, TransportOptions};
use s3_types::{ErrorCode, S3Error};
use support::next_tick;
use tokio::io::DuplexStream;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout, timeout_at};

use crate::batches::Batches;
use crate::copy::WriteCheck;
use crate::execute::{CONCURRENT_KEYS, Executor};
use crate::failure::Interruption;
use crate::pass::Pass;
use crate::plan::Planner;
use crate::scan::Scanner;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the requests of a cancelled or reassigned job may take to finish.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// A node with an older cluster state sends no writes, because it may have missed a cancellation.
const STALENESS_MAX: Duration = Duration::from_secs(10);
/// A slow copy sends a byte every few seconds.
const REQUEST_IDLE_TIMEOUT: Duration = Duration::from_secs(120);
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(50);
/// The listing for one page of a preview ends after this time, or this many keys.
const PREVIEW_DURATION: Duration = Duration::from_secs(1);
const PREVIEW_KEYS: usize = 500;

/// Opens a connection to this node's S3 API that has the caller's address and TLS properties.
pub type CallerConnector = Arc<dyn Fn(&JobCaller) -> DuplexStream + Send + Sync>;

/// The bulk jobs of one node.
pub struct BulkService {
    /// Holds the jobs.
    pub cluster_state: Arc<ClusterState>,
    /// Throttles and pauses them.
    pub runner: Arc<JobRunner>,
    /// Carries their requests.
    pub connector: CallerConnector,
}

impl BulkService {
    /// Checks that the caller may list the selection of a normalized request, and that its bucket is
    /// suitable. With `after`, also returns the page of the preview that follows that key.
    ///
    /// # Errors
    ///
    /// That of the listing, or `InvalidBucketState` if the action needs versioning.
    pub fn preview<'a>(
        &'a self,
        request: &'a BulkRequest,
        caller: &'a JobCaller,
        after: Option<&'a str>,
    ) -> BoxFuture<'a, Result<BulkPreview, S3Error>> {
        let preview = async move {
            let client = self.client(caller).map_err(to_s3_error)?;
            let executor =
                self.executor(&client, request, u64::MAX, &|| Err(Interruption::Released));
            executor.probe().await.map_err(to_s3_error)?;
            let is_versioned = executor.test_bucket(&request.bucket, |bucket| {
                bucket.versioning == Versioning::Enabled
            });
            if request.action.is_reversible() && !is_versioned {
                let message =
                    "This job adds versions, but versioning is not enabled. Enable it first.";
                return Err(S3Error::new(ErrorCode::InvalidBucketState, message));
            }
            match after {
                Some(after) => preview_page(&executor, after).await.map_err(to_s3_error),
                None => Ok(BulkPreview::default()),
            }
        };
        let timed_out = |_| {
            Err(S3Error::new(
                ErrorCode::ServiceUnavailable,
                "The listing timed out.",
            ))
        };
        timeout(PREVIEW_TIMEOUT, preview)
            .map(move |result| result.unwrap_or_else(timed_out))
            .boxed()
    }

    /// Keeps running the jobs of this node. Dropping the future interrupts them.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut applied = self.cluster_state.watch_applied();
            let mut tasks = JoinSet::new();
            let mut running = BTreeMap::<u64, AbortHandle>::new();
            loop {
                while tasks.try_join_next().is_some() {}
                running.retain(|_, task| !task.is_finished());
                let state = self.cluster_state.view();
                for (id, job) in state.bulk_jobs.iter() {
                    if self.is_assigned(&state, *id, job) && !running.contains_key(id) {
                        running.insert(
                            *id,
                            tasks.spawn(Arc::clone(&self).run_job(*id, job.clone())),
                        );
                    }
                }
                if let Ok(Err(_)) = timeout_at(next_tick(POLL_INTERVAL), applied.changed()).await {
                    return;
                }
            }
        })
    }

    /// Returns whether this node should run this attempt of a job.
    fn is_assigned(&self, state: &State, id: u64, job: &BulkJob) -> bool {
        let current = state.bulk_jobs.get(&id);
        current.is_some_and(|current| {
            current.state == BulkState::Running && current.attempt == job.attempt
        }) && state.bulk_job_node(id) == Some(self.cluster_state.node())
    }

    fn check_write(&self, id: u64, job: &BulkJob) -> Result<(), Interruption> {
        let state = self.cluster_state.view();
        if !self.is_assigned(&state, id, job) {
            return Err(Interruption::Released);
        }
        if self.cluster_state.staleness() > STALENESS_MAX {
            return Err(Interruption::Retry(
                "The node has no Raft quorum.".to_owned(),
            ));
        }
        // The job may have been cancelled after the backup was taken.
        if state.generation != job.generation {
            return Err(Interruption::Stop(
                "The cluster state was restored or recovered.".to_owned(),
            ));
        }
        if state.bucket_ids(&job.request) != job.bucket_ids {
            return Err(Interruption::Stop(
                "A bucket of the job was deleted or created. Start a new job.".to_owned(),
            ));
        }
        Ok(())
    }

    async fn run_job(self: Arc<Self>, id: u64, job: Shared<BulkJob>) {
        let name = format!("{id:016x}");
        let client = match self.client(&job.caller) {
            Ok(client) => client,
            Err(error) => return tracing::error!(job = name, %error, "failed to start a bulk job"),
        };
        let check_write = || self.check_write(id, &job);
        let executor = self.executor(&client, &job.request, job.started_ms, &check_write);
        let level = self.cluster_state.view().format_level;
        let pass = Pass::new(
            &self.cluster_state,
            id,
            &job,
            Batches::new(&executor, job.progress.clone(), level),
        );
        let work = async {
            // The time of a version shows whether the job can have written it.
            while let Some(ahead_ms) = job
                .started_ms
                .checked_sub(self.cluster_state.now().as_millis())
            {
                sleep(Duration::from_millis(ahead_ms + 1).min(POLL_INTERVAL)).await;
            }
            tracing::info!(
                job = name,
                user = job.caller.user,
                bucket = job.request.bucket,
                "running a bulk job"
            );
            self.runner.run(JobKind::Bulk, &name, pass).await;
        };
        let released = async {
            while self.is_assigned(&self.cluster_state.view(), id, &job) {
                sleep(POLL_INTERVAL).await;
            }
            sleep(RELEASE_TIMEOUT).await;
        };
        tokio::select! {
            () = work => {}
            () = released => {}
        }
    }

    fn executor<'a>(
        &'a self,
        client: &'a S3Client,
        request: &'a BulkRequest,
        started_ms: u64,
        check_write: &'a WriteCheck<'a>,
    ) -> Executor<'a> {
        Executor {
            client,
            cluster_state: &self.cluster_state,
            request,
            planner: Planner {
                action: &request.action,
                cutoff_ms: request.cutoff_ms.unwrap_or(0),
                started_ms,
            },
            check_write,
        }
    }

    fn client(&self, caller: &JobCaller) -> Result<S3Client, Error> {
        let endpoint = Endpoint {
            url: "http://localhost".to_owned(),
            access_key: caller.credential.access_key.clone(),
            secret_key: caller.credential.secret_key.clone(),
            session_token: caller.session_token.clone(),
            ..Endpoint::default()
        };
        let connector = Arc::clone(&self.connector);
        let caller = caller.clone();
        let time = Arc::clone(self.cluster_state.time());
        let transport = TransportOptions {
            in_memory: Some(Arc::new(move || connector(&caller))),
            clock: Some(Arc::new(move || time.now())),
            idle_timeout: Some(REQUEST_IDLE_TIMEOUT),
            ..TransportOptions::default()
        };
        S3Client::new(
            &endpoint,
            http_client::tls_config(CertVerifier::accept_any()),
            transport,
        )
    }
}

async fn preview_page(executor: &Executor<'_>, after: &str) -> Result<BulkPreview, Error> {
    let mut scanner = Scanner::new(executor.request, executor.planner, after);
    let mut keys = Vec::new();
    let started = tokio::time::Instant::now();
    let is_full = |len| len >= PREVIEW_KEYS || len > 0 && started.elapsed() > PREVIEW_DURATION;
    while !scanner.is_finished() && !is_full(keys.len()) {
        keys.extend(scanner.next_page(executor.client).await?);
    }
    let last = keys.last().filter(|_| !scanner.is_finished());
    let mut preview = BulkPreview {
        cutoff_ms: executor.planner.cutoff_ms,
        next: last.map(|last| last.current.key.clone()),
        ..BulkPreview::default()
    };
    for chunk in keys.chunks(CONCURRENT_KEYS) {
        let results = Vec::from_iter(chunk.iter().map(|history| executor.preview(history)));
        for (result, _) in join_all(results).await {
            preview.counts.record(&result);
            if result.outcome != KeyOutcome::Unchanged {
                preview.changes.push(result);
            }
        }
    }
    Ok(preview)
}

fn to_s3_error(error: Error) -> S3Error {
    let code = match error.status() {
        Some(403) => ErrorCode::AccessDenied,
        Some(404) => ErrorCode::NoSuchBucket,
        _ if error.is_retryable() => ErrorCode::ServiceUnavailable,
        _ => ErrorCode::InvalidRequest,
    };
    S3Error::new(code, format!("Failed to list {error}."))
}
