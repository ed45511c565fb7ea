//! The routes of bulk jobs. They need no permission of their own, because every request of a job is
//! authorized like one of its caller (decision 0093).

use admin_types::bulk::{BulkJobList, BulkJobStatus, BulkRequest, BulkState};
use admin_types::jobs::JobKind;
use auth::Action;
use cluster_state::{
    BulkChange, BulkJob, Command, Credential, JobCaller, Principal, ROOT_PRINCIPAL, State,
};
use http::Method;
use s3_types::{ErrorCode, Query, S3Error};

use crate::context::AdminContext;
use crate::context::delegation::CredentialLimits;
use crate::context::read_only::check_not_standby;
use crate::request::invalid_argument;
use crate::response::{AdminResponse, json_response};

/// An operation on bulk jobs.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BulkOp {
    Preview { after: String },
    Start,
    List { all: bool },
    Status { id: String },
    Cancel { id: String },
    Resume { id: String, continue_on_error: bool },
}

impl BulkOp {
    pub(crate) fn parse(method: &Method, path: &str, query: &Query) -> Option<Self> {
        let text = |name| query.value(name).unwrap_or_default().to_owned();
        Some(match (method.as_str(), path) {
            ("POST", "bulk-jobs/preview") => Self::Preview {
                after: text("after"),
            },
            ("POST", "bulk-jobs") => Self::Start,
            ("GET", "bulk-jobs") => Self::List {
                all: text("all") == "true",
            },
            ("GET", "bulk-jobs/status") => Self::Status { id: text("id") },
            ("POST", "bulk-jobs/cancel") => Self::Cancel { id: text("id") },
            ("POST", "bulk-jobs/resume") => Self::Resume {
                id: text("id"),
                continue_on_error: text("continueOnError") == "true",
            },
            _ => return None,
        })
    }

    pub(crate) async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let key = ctx.state.identities.service_accounts.get(ctx.access_key());
        if key.is_some_and(|key| key.has_link_name()) {
            return Err(ErrorCode::AccessDenied.into());
        }
        let caller = job_caller(ctx);
        let (id, change) = match self {
            Self::Preview { after } => {
                let request = read_request(ctx)?;
                return json_response(&ctx.bulk.preview(&request, &caller, Some(&after)).await?);
            }
            Self::List { all } => return json_response(&list(all, ctx)?),
            Self::Status { id } => {
                let (id, job) = find(&id, Some(Action::ListBatchJobs), ctx)?;
                return json_response(&describe(id, job, &ctx.state));
            }
            Self::Start => {
                let request = read_request(ctx)?;
                check_not_standby(ctx)?;
                ctx.bulk.preview(&request, &caller, None).await?;
                let id = getrandom::u64().map_err(|_| ErrorCode::InternalError)?;
                (id, BulkChange::Start { request, caller })
            }
            Self::Cancel { id } => (
                find(&id, Some(Action::CancelBatchJob), ctx)?.0,
                BulkChange::Cancel,
            ),
            // Not for administrators: the job would continue with their permissions.
            Self::Resume {
                id,
                continue_on_error,
            } => {
                let (id, job) = find(&id, None, ctx)?;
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
                (
                    id,
                    BulkChange::Resume {
                        caller,
                        continue_on_error,
                    },
                )
            }
        };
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
        json_response(&describe(id, job, &state))
    }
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

fn list(all: bool, ctx: &AdminContext) -> Result<BulkJobList, S3Error> {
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
        request: job.request.clone(),
        state: job.state,
        is_paused: job.state == BulkState::Running
            && state.jobs.controls.paused.contains(&JobKind::Bulk),
        progress: job.progress.clone(),
        started_ms: job.started_ms,
        updated_ms: job.updated_ms,
        undo: bulk::undo_request(job),
    }
}
