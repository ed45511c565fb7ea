//! The routes of bulk jobs. They need no permission of their own, because every request of a job is
//! authorized like one of its caller (decision 0093).

use admin_types::bulk::{BulkJobList, BulkJobStatus, BulkPreview, BulkRequest, BulkState};
use admin_types::jobs::JobKind;
use admin_types::routes;
use admin_types::routes::parameters::invalid_argument;
use auth::Action;
use cluster_state::{
    BulkChange, BulkJob, Command, Credential, JobCaller, Principal, ROOT_PRINCIPAL, State,
};
use s3_types::{ErrorCode, S3Error};

use crate::context::AdminContext;
use crate::context::delegation::CredentialLimits;
use crate::context::read_only::check_not_standby;
use crate::handler::Handler;
use crate::handler::access::{Access, Caller};

impl Handler for routes::PreviewBulkJob {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.is_denied |= caller.has_link_name();
    }

    async fn handle(self, ctx: &AdminContext) -> Result<BulkPreview, S3Error> {
        ctx.bulk
            .preview(&read_request(ctx)?, &job_caller(ctx), Some(&self.after))
            .await
    }
}

impl Handler for routes::GetBulkJob {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.is_denied |= caller.has_link_name();
    }

    async fn handle(self, ctx: &AdminContext) -> Result<BulkJobStatus, S3Error> {
        let (id, job) = find(&self.id, Some(Action::ListBatchJobs), ctx)?;
        Ok(describe(id, job, &ctx.state))
    }
}

impl Handler for routes::StartBulkJob {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.is_denied |= caller.has_link_name();
    }

    async fn handle(self, ctx: &AdminContext) -> Result<BulkJobStatus, S3Error> {
        let (request, caller) = (read_request(ctx)?, job_caller(ctx));
        check_not_standby(ctx)?;
        ctx.bulk.preview(&request, &caller, None).await?;
        let id = getrandom::u64().map_err(|_| ErrorCode::InternalError)?;
        propose(id, BulkChange::Start { request, caller }, ctx).await
    }
}

impl Handler for routes::CancelBulkJob {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.is_denied |= caller.has_link_name();
    }

    async fn handle(self, ctx: &AdminContext) -> Result<BulkJobStatus, S3Error> {
        let (id, _) = find(&self.id, Some(Action::CancelBatchJob), ctx)?;
        propose(id, BulkChange::Cancel, ctx).await
    }
}

impl Handler for routes::ResumeBulkJob {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.is_denied |= caller.has_link_name();
    }

    async fn handle(self, ctx: &AdminContext) -> Result<BulkJobStatus, S3Error> {
        // Not for administrators: the job would continue with their permissions.
        let (id, job) = find(&self.id, None, ctx)?;
        if job.caller.has_policy && job.caller.credential.access_key != ctx.access_key() {
            let message = format!(
                "The job was started by the access key {}, which has its own policy. Resume \
                 it with that key, or start a new job.",
                job.caller.credential.access_key
            );
            return Err(S3Error::new(ErrorCode::AccessDenied, message));
        }
        if !matches!(job.state, BulkState::Stopped | BulkState::Cancelled) {
            return Err(invalid_argument(
                "Only a stopped or cancelled job can be resumed.",
            ));
        }
        let change = BulkChange::Resume {
            caller: job_caller(ctx),
            continue_on_error: self.continue_on_error,
        };
        propose(id, change, ctx).await
    }
}

/// Changes a job, and returns its new status.
async fn propose(
    id: u64,
    change: BulkChange,
    ctx: &AdminContext,
) -> Result<BulkJobStatus, S3Error> {
    let command = Command::BulkJob {
        id,
        change: Box::new(change),
        now_ms: ctx.now.as_millis(),
    };
    ctx.propose(command)
        .await
        .map_err(|error| match error.code {
            ErrorCode::SlowDown => S3Error::new(
                ErrorCode::OperationAborted,
                "Too many jobs are running. Wait for one to end, or cancel it.",
            ),
            _ => error,
        })?;
    let state = ctx.cluster_state.view();
    let job = state
        .bulk_jobs
        .get(&id)
        .ok_or(ErrorCode::XMinioAdminNoSuchJob)?;
    Ok(describe(id, job, &state))
}

fn read_request(ctx: &AdminContext) -> Result<BulkRequest, S3Error> {
    let mut request = ctx.json_body()?;
    bulk::normalize(&mut request, ctx.now.as_millis()).map_err(invalid_argument)?;
    Ok(request)
}

fn user_name(ctx: &AdminContext) -> &str {
    ctx.requester.identity().user().unwrap_or(ROOT_PRINCIPAL)
}

fn has_policy(ctx: &AdminContext) -> bool {
    CredentialLimits::of(ctx.requester.identity(), &ctx.state).has_policy
}

fn job_caller(ctx: &AdminContext) -> JobCaller {
    JobCaller {
        user: user_name(ctx).to_owned(),
        is_administrator: ctx.requester.principal(&ctx.state) == Principal::Administrator,
        has_policy: has_policy(ctx),
        credential: Credential {
            access_key: ctx.access_key().to_owned(),
            secret_key: ctx.secret.reveal().to_owned(),
        },
        session_token: ctx.session_token.clone(),
        address: ctx.client.address,
        is_secure: ctx.client.secure,
        is_tls13: ctx.client.is_tls13,
    }
}

/// Returns whether the job is the caller's. A credential with its own policy has only the jobs that
/// it started, because the others name objects that it may not list.
fn is_owner(job: &BulkJob, ctx: &AdminContext) -> bool {
    !job.is_orphaned
        && job.caller.user == user_name(ctx)
        && (!has_policy(ctx) || job.caller.credential.access_key == ctx.access_key())
}

/// Looks up a job of the caller, or of any user if the caller is allowed `admin_action`.
fn find<'a>(
    id: &str,
    admin_action: Option<Action>,
    ctx: &'a AdminContext,
) -> Result<(u64, &'a BulkJob), S3Error> {
    let is_administrator = admin_action.is_some_and(|action| ctx.authorize(action).is_ok());
    u64::from_str_radix(id, 16)
        .ok()
        .and_then(|id| Some((id, &**ctx.state.bulk_jobs.get(&id)?)))
        .filter(|(_, job)| is_administrator || is_owner(job, ctx))
        .ok_or_else(|| {
            S3Error::new(
                ErrorCode::XMinioAdminNoSuchJob,
                "You have no job with this ID.",
            )
        })
}

impl Handler for routes::ListBulkJobs {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.is_denied |= caller.has_link_name();
    }

    async fn handle(self, ctx: &AdminContext) -> Result<BulkJobList, S3Error> {
        let all = self.all;
        if all {
            ctx.authorize(Action::ListBatchJobs)?;
        }
        let visible = ctx
            .state
            .bulk_jobs
            .iter()
            .filter(|(_, job)| all || is_owner(job, ctx));
        let mut jobs: Vec<_> = visible
            .map(|(id, job)| describe(*id, job, &ctx.state))
            .collect();
        jobs.sort_by_key(|job| std::cmp::Reverse(job.started_ms));
        Ok(BulkJobList { jobs })
    }
}

fn describe(id: u64, job: &BulkJob, state: &State) -> BulkJobStatus {
    let root = state
        .root
        .as_ref()
        .filter(|_| job.caller.user == ROOT_PRINCIPAL);
    BulkJobStatus {
        id: format!("{id:016x}"),
        user: root
            .map_or(&job.caller.user, |root| &root.access_key)
            .clone(),
        request: BulkRequest {
            expected_keys: job.progress.total.or(job.request.expected_keys),
            ..job.request.clone()
        },
        state: job.state,
        is_paused: job.state == BulkState::Running
            && state.jobs.controls.paused.contains(&JobKind::Bulk),
        progress: job.progress.clone(),
        started_ms: job.started_ms,
        updated_ms: job.updated_ms,
        undo: bulk::undo_request(job),
    }
}
