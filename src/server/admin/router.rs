//! Entry point of the admin API. A request is authenticated and authorized before its body is read.

mod cluster_op;
mod freshness;
pub(crate) mod op;
mod revision;

use std::iter::repeat;
use std::sync::{Arc, Weak};

use admin_types::error::ErrorResponse;
use admin_types::standby::PROMOTION_HEADER;
use admission::{Connection, Resource};
use auth::{Action, Endpoint, Identity, PayloadHash, Permit, RequestView, VerifiedSignature};
use bulk::BulkService;
use bytes::Bytes;
use cluster_state::ClusterState;
use futures_util::future::{BoxFuture, OptionFuture};
use http::header::{AUTHORIZATION, CONNECTION, SERVER};
use http::request::Parts;
use http::{HeaderValue, Method, Request};
use hyper::body::Body;
use iam::{
    AuthenticatedRequest, ClientConnection, ConsoleRequest, Iam, IncomingBody, REQUEST_ID,
    RequestContext, RequestInfo, RequestInfoCell, new_request_id, request_span, run_to_completion,
};
use kms::Keyring;
use notify::Notifier;
use parking_lot::Mutex;
use replication::Replicator;
use s3_types::{Domains, ErrorCode, S3Error};
use sha2::{Digest, Sha256};
use tracing::Instrument;
use types::Timestamp;

use self::cluster_op::ClusterOp;
use self::op::{BODY_MAX, Op};
use crate::cluster::standby::describe_promotion;
use crate::context;
use crate::context::AdminContext;
use crate::context::delegation::CredentialLimits;
use crate::context::deployment::Deployment;
use crate::context::response_keys::ResponseKeys;
use crate::iam::links::LinkOp;
use crate::iam::sessions::RevokeRequest;
use crate::iam::{groups, policies, root, service_accounts, sessions, users};
use crate::node_op::diagnostics::DiagnosticOp;
use crate::node_op::{NodeOp, speed_test, update};
use crate::providers::ldap::LdapProvider;
use crate::request::read_body;
use crate::response::{AdminResponse, raw_json_response, to_json, with_revision};
use crate::unsupported::unknown_route_error;

/// A response of more bytes than this holds its request slot until it has been written.
const UNACCOUNTED_RESPONSE_MAX: u64 = 64 << 10;
const API_PREFIX: &str = "/minio/admin/v3/";

/// HTTP handler for the admin API.
pub struct AdminHandler {
    /// Authenticates and authorizes requests.
    pub iam: Arc<Iam>,
    /// This node's replica of the cluster state.
    pub cluster_state: Arc<ClusterState>,
    /// Executes the operations that need drives, objects or peers.
    pub deployment: Arc<dyn Deployment>,
    /// The master keys for server-side encryption.
    pub keyring: Arc<Keyring>,
    /// The outgoing bucket replication.
    pub replicator: Arc<Replicator>,
    /// The notification targets.
    pub notifier: Arc<Notifier>,
    /// Computes the previews of bulk jobs.
    pub bulk: Arc<BulkService>,
    /// The LDAP identity provider, if any.
    pub ldap: Option<Arc<LdapProvider>>,
    /// The keys that encrypt confidential responses.
    pub response_keys: Arc<ResponseKeys>,
}

impl AdminHandler {
    /// Returns whether `path` belongs to the admin or KMS API.
    pub fn handles_path(path: &str) -> bool {
        path.starts_with("/minio/admin/") || path.starts_with("/minio/kms/")
    }

    /// Handles one request.
    pub fn call(
        &self,
        request: Request<IncomingBody>,
        caller: ClientConnection,
    ) -> BoxFuture<'_, AdminResponse> {
        // Boxed so that the future is compiled in this crate and not again in the caller's.
        Box::pin(self.serve(request, caller))
    }

    async fn serve(
        &self,
        request: Request<IncomingBody>,
        caller: ClientConnection,
    ) -> AdminResponse {
        let (parts, incoming) = request.into_parts();
        let has_body = !incoming.is_end_stream();
        let id = new_request_id();
        let request_id = id.to_string();
        let mut served = RequestInfo::default();
        let result = self.try_serve(&parts, incoming, caller, &mut served);
        let result = result.instrument(request_span(id)).await;
        let failed = result.is_err();
        let error = result.as_ref().err();
        let may_be_former_primary = error
            .is_some_and(|error| error.code == ErrorCode::InvalidAccessKeyId)
            && parts.uri.path().strip_prefix(API_PREFIX) == Some("standby/status");
        served.record_error(result.as_ref().err(), &parts);
        let mut response =
            result.unwrap_or_else(|error| error_response(&error, &parts, &request_id));
        response.extensions_mut().insert(served);
        let headers = response.headers_mut();
        headers.insert(SERVER, HeaderValue::from_static("Sarsen"));
        if let Ok(id) = HeaderValue::from_str(&request_id) {
            headers.insert(REQUEST_ID, id);
        }
        if may_be_former_primary
            && let Some(promotion) = describe_promotion(&self.cluster_state, &view_of(&parts))
        {
            headers.insert(PROMOTION_HEADER, promotion);
        }
        if failed && has_body {
            // Unread body bytes would be parsed as the next request.
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    async fn try_serve(
        &self,
        parts: &Parts,
        incoming: IncomingBody,
        caller: ClientConnection,
        served: &mut RequestInfo,
    ) -> Result<AdminResponse, S3Error> {
        let path = parts.uri.path();
        let query = parts.uri.query().unwrap_or_default();
        let path = route_of(path)?;
        let now = self.cluster_state.now();
        let identified = self.authenticate(parts, now).await?;
        let op = Op::parse(&parts.method, path, query)?;
        let op = op.ok_or_else(|| unknown_route_error(path))?;
        let is_console = parts.extensions.get::<ConsoleRequest>().is_some();
        let mut admit = |identified: &AuthenticatedRequest| {
            let context = || iam::base_conditions(&parts.headers, caller, now);
            let requester = Arc::new(self.iam.request_context(identified, context));
            served.ctx = Some(Arc::clone(&requester));
            let permit = authorize(&requester, identified, &op, &self.keyring, is_console)?;
            Ok::<_, S3Error>((requester, permit))
        };
        admit(&identified)?;
        let connection = Connection::of(parts)?;
        let verified = identified.verified.as_ref();
        let (body, slot) = receive_body(incoming, &op, connection, verified, is_console).await?;
        let is_change = parts.method != Method::GET && !op.is_read_only_post();
        let proposal = OptionFuture::from(is_change.then(|| connection.begin_proposal()));
        let proposal = proposal.await.transpose()?;
        // Authorize again: access may have been revoked while the client delayed the body.
        let identified = self.authenticate_locally(parts, now).await?;
        let (requester, permit) = admit(&identified)?;
        let changes = served.changes.get_or_insert_default().clone();
        RequestInfoCell::publish(parts, served);
        let secret = self.iam.secret(&identified);
        let secret = secret.ok_or(ErrorCode::AccessDenied)?;
        let ctx = AdminContext {
            permit,
            requester,
            base_conditions: iam::base_conditions(&parts.headers, caller, now),
            now,
            state: Arc::clone(&identified.state),
            cluster_state: Arc::clone(&self.cluster_state),
            iam: Arc::clone(&self.iam),
            deployment: Arc::clone(&self.deployment),
            replicator: Arc::clone(&self.replicator),
            notifier: Arc::clone(&self.notifier),
            bulk: Arc::clone(&self.bulk),
            client: caller,
            session_token: session_token(parts, &identified)
                .unwrap_or_default()
                .to_owned(),
            ldap: self.ldap.clone(),
            keyring: Arc::clone(&self.keyring),
            connection: Arc::clone(connection),
            secret,
            response_keys: Arc::clone(&self.response_keys),
            is_console,
            has_strict_parser: s3_types::has_strict_parser(&parts.headers),
            body,
            if_revision: Mutex::new(
                parts
                    .headers
                    .get(s3_types::IF_REVISION)
                    .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned()),
            ),
            changes: changes.clone(),
            slot: slot.as_ref().map_or_else(Weak::new, Arc::downgrade),
        };
        let access_key = ctx.access_key().to_owned();
        let action = ctx.permit.action().as_str();
        let user = ctx.parent_user().to_owned();
        let revision = revision::read_by(&op, &ctx.state);
        let result = if op.outlives_client() {
            let slot = slot.clone();
            let work = async move {
                let _slot = slot;
                dispatch(op, ctx).await
            };
            run_to_completion(work).await
        } else {
            dispatch(op, ctx).await
        };
        let result = result.map(|response| with_revision(response, revision.as_deref()));
        if let Ok(response) = &result {
            let size = response.body().size_hint();
            if let Some(slot) = slot.filter(|_| size.lower() > UNACCOUNTED_RESPONSE_MAX) {
                connection.hold(slot);
            }
            // Only streams are watched, because a request may revoke its own credential.
            if size.exact().is_none() {
                self.iam.end_on_revocation(connection, &identified, now);
            }
        }
        if let Some(proposal) = proposal {
            proposal.finish();
            let error = result.as_ref().err().map(|error| error.code.as_str());
            tracing::info!(
                user,
                access_key,
                action,
                route = path,
                query = (!query.is_empty())
                    .then(|| iam::redact_query(query))
                    .as_deref(),
                changes = changes.summary().as_deref(),
                error,
                "admin API change requested"
            );
        }
        result
    }

    /// Authenticates a request against the latest committed cluster state.
    async fn authenticate(
        &self,
        parts: &Parts,
        now: Timestamp,
    ) -> Result<AuthenticatedRequest, S3Error> {
        if !parts.headers.contains_key(AUTHORIZATION) {
            return Err(ErrorCode::AccessDenied.into());
        }
        // Authenticate locally first, so that unauthenticated requests cause no Raft traffic.
        let identified = self.authenticate_locally(parts, now).await?;
        self.iam
            .admit(Connection::of(parts)?, &identified, None)
            .await?;
        freshness::sync_state(&self.cluster_state, parts).await?;
        self.authenticate_locally(parts, now).await
    }

    /// Authenticates a request against this node's copy of the cluster state.
    async fn authenticate_locally(
        &self,
        parts: &Parts,
        now: Timestamp,
    ) -> Result<AuthenticatedRequest, S3Error> {
        let view = view_of(parts);
        let domains = Domains::default();
        let identified = self
            .iam
            .authenticate(&view, &domains, Endpoint::s3(None), now);
        identified.await?.require_sigv4()
    }
}

fn view_of(parts: &Parts) -> RequestView<'_> {
    RequestView {
        method: &parts.method,
        path: parts.uri.path(),
        query: parts.uri.query().unwrap_or_default(),
        headers: &parts.headers,
    }
}

fn session_token<'a>(parts: &'a Parts, identified: &AuthenticatedRequest) -> Option<&'a str> {
    identified.identity.session()?;
    parts.headers.get("x-amz-security-token")?.to_str().ok()
}

/// Returns the part of a path that names the route.
fn route_of(path: &str) -> Result<&str, ErrorCode> {
    let kms_path = path
        .strip_prefix("/minio/")
        .filter(|path| path.starts_with("kms/v1/"));
    // Newer clients fall back to v3 when they receive a version mismatch error.
    path.strip_prefix(API_PREFIX)
        .or(kms_path)
        .ok_or(ErrorCode::XMinioAdminVersionMismatch)
}

/// Reads the request body and acquires an admin request slot, if the operation needs one.
///
/// A small body is read without a slot, so that slow clients cannot block other requests.
async fn receive_body(
    incoming: IncomingBody,
    op: &Op,
    connection: &Connection,
    verified: Option<&VerifiedSignature>,
    is_console: bool,
) -> Result<(Bytes, Option<Arc<admission::Permit>>), S3Error> {
    let acquire_slot = || connection.acquire(Resource::AdminRequests, 1);
    let mut slot = None;
    let body = match op {
        // Every use of a share link starts with this lookup in memory.
        Op::Links(LinkOp::DescribeSelf) => return Ok((Bytes::new(), None)),
        Op::Node(NodeOp::Diagnostic(DiagnosticOp::DevNull)) => {
            speed_test::discard_body(incoming).await?;
            Bytes::new()
        }
        Op::Node(NodeOp::Update(op)) if op.accepts_bundle() => {
            slot = Some(acquire_slot().await?);
            update::read_bundle(incoming).await?
        }
        _ => {
            if op.body_max() > BODY_MAX {
                slot = Some(acquire_slot().await?);
            } else {
                let len = incoming
                    .size_hint()
                    .exact()
                    .and_then(|len| usize::try_from(len).ok());
                connection
                    .reserve_memory(len.unwrap_or(BODY_MAX).min(BODY_MAX))
                    .await?;
            }
            if is_console {
                // The gateway signs in this process, where a digest would protect nothing.
                read_body(incoming, op.body_max()).await?
            } else {
                read_signed_body(incoming, verified, op.body_max()).await?
            }
        }
    };
    if slot.is_none() {
        slot = Some(acquire_slot().await?);
    }
    Ok((body, slot.map(Arc::new)))
}

/// Checks that the caller may perform `op`, and returns the proof.
fn authorize(
    requester: &RequestContext,
    identified: &AuthenticatedRequest,
    op: &Op,
    keyring: &Keyring,
    is_console: bool,
) -> Result<Permit, S3Error> {
    if op.needs_no_permission() {
        let (no_policies, context) = Default::default();
        let permit = auth::authorize_self_service(
            requester.identity(),
            auth::Action::GetUser,
            &no_policies,
            &context,
        );
        return permit.map_err(|_| ErrorCode::AccessDenied.into());
    }
    let state = &identified.state;
    let account = context::account_name(requester.identity(), state, is_console);
    let mut required = op.required_access(state, account);
    // Like a service account, a session has no self-service rights, except to read its account info
    // and to revoke its own sessions. It must not see any secret key.
    let is_session = requester.identity().session().is_some();
    let is_restricted_session = is_session && requester.identity().user() != Some(account);
    required.is_self_service &= !is_restricted_session
        || matches!(
            op,
            Op::Node(NodeOp::AccountInfo) | Op::RevokeSessions(RevokeRequest::OwnType)
        );
    if is_console && matches!(op, Op::RevokeSessions(RevokeRequest::OwnType)) {
        // A user who may sign in may sign out, even if a policy denies all admin actions.
        required.any_of = &[Action::RemoveServiceAccount, Action::AssumeRole];
    }
    let is_root = matches!(identified.identity, Identity::Root(_)) && identified.uses_primary_key();
    let is_denied = match op {
        // Changing one's own password requires the current one.
        Op::AddUser(name) => is_console && is_session && name == account,
        Op::Cluster(ClusterOp::ExportIam) => {
            CredentialLimits::of(requester.identity(), state).is_limited()
        }
        Op::RotateRoot | Op::Node(NodeOp::RotateNodeCa { .. } | NodeOp::RotateSecret) => !is_root,
        Op::Node(NodeOp::Layout(op)) => op.needs_root() && !is_root,
        Op::Standby(op) => op.needs_root() && !is_root,
        _ => false,
    };
    if is_denied {
        return Err(ErrorCode::AccessDenied.into());
    }
    // The response lists users, groups and policies, so a Deny of any of them applies.
    if matches!(op, Op::PolicyEntities(..)) {
        for action in required.any_of {
            requester.check_not_denied(state, *action, &op.resource(keyring))?;
        }
    }
    // The requested lifetime of a service account is in the body, which is parsed later. Here it is
    // enough that the shortest lifetime is allowed.
    let shortest_lived = matches!(
        op,
        Op::AddServiceAccount | Op::UpdateServiceAccount(_) | Op::Links(LinkOp::Create)
    )
    .then(|| service_accounts::with_min_lifetime(requester));
    let candidates = || [requester].into_iter().chain(&shortest_lived);
    let mut last_error = ErrorCode::AccessDenied.into();
    for (action, requester) in required
        .any_of
        .iter()
        .flat_map(|action| repeat(action).zip(candidates()))
    {
        let result = if required.is_self_service {
            requester.authorize_self_service(state, *action)
        } else {
            requester.authorize(state, *action, op.resource(keyring))
        };
        match result {
            Ok(permit) => return Ok(permit),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Reads the whole body and verifies it against the signed SHA-256 digest.
async fn read_signed_body(
    incoming: IncomingBody,
    verified: Option<&VerifiedSignature>,
    len_max: usize,
) -> Result<Bytes, S3Error> {
    let Some(PayloadHash::Sha256(signed)) = verified.map(VerifiedSignature::payload) else {
        return Err(S3Error::invalid_request("The body must be signed."));
    };
    let body = read_body(incoming, len_max).await?;
    if <[u8; 32]>::from(Sha256::digest(&body)) != signed {
        return Err(ErrorCode::XAmzContentSHA256Mismatch.into());
    }
    Ok(body)
}

async fn dispatch(op: Op, ctx: AdminContext) -> Result<AdminResponse, S3Error> {
    match op {
        Op::AddUser(name) => users::add(name, &ctx).await,
        Op::CheckSecretKeys => users::check_secret_keys(&ctx).await,
        Op::RemoveUser(name) => users::remove(name, &ctx).await,
        Op::ListUsers(bucket) => users::list(bucket.as_ref(), &ctx).await,
        Op::UserInfo(name) => users::info(&name, &ctx),
        Op::SetUserStatus(name, status) => users::set_status(name, status, &ctx).await,
        Op::AddPolicy(name) => policies::add(name, &ctx).await,
        Op::RemovePolicy(name) => policies::remove(name, &ctx).await,
        Op::ListPolicies(bucket) => policies::list(bucket.as_ref(), &ctx),
        Op::PolicyInfo(name, detail) => policies::info(&name, detail, &ctx),
        Op::SetPolicies(target, names) => policies::set(target, names, &ctx).await,
        Op::ChangePolicies(realm, assignment) => {
            policies::attach_or_detach(realm, assignment, &ctx).await
        }
        Op::PolicyEntities(realm, filter) => policies::entities(realm, &filter, &ctx).await,
        Op::UpdateGroup => groups::update(&ctx).await,
        Op::GroupInfo(name) => groups::info(&name, &ctx),
        Op::ListGroups => groups::list(&ctx),
        Op::SetGroupStatus(name, status) => groups::set_status(name, status, &ctx).await,
        Op::AddServiceAccount => service_accounts::add(&ctx).await,
        Op::UpdateServiceAccount(name) => service_accounts::update(&name, &ctx).await,
        Op::RemoveServiceAccount(name) => service_accounts::remove(name, &ctx).await,
        Op::ServiceAccountInfo(name) => service_accounts::info(&name, &ctx).await,
        Op::ListServiceAccounts(user) => service_accounts::list(user.as_deref(), &ctx).await,
        Op::AccessKeyInfo(name) if ctx.state.identities.service_accounts.contains_key(&name) => {
            service_accounts::info(&name, &ctx).await
        }
        Op::AccessKeyInfo(name) | Op::SessionInfo(name) => sessions::info(&name, &ctx).await,
        Op::RevokeSessions(revocation) => revocation.handle(&ctx).await,
        Op::ListOidcKeys(only, user_filter, key_types) => {
            sessions::list_oidc(only.as_deref(), &user_filter, key_types, &ctx).await
        }
        Op::RebindIssuer(request) => request.handle(&ctx).await,
        Op::RotateRoot => root::rotate(&ctx).await,
        Op::ListKeysBulk(realm, user_filter, key_types) => {
            service_accounts::list_bulk(realm, &user_filter, key_types, &ctx).await
        }
        Op::ListLdapKeys(user, key_types) => {
            service_accounts::list_ldap(&user, key_types, &ctx).await
        }
        Op::Access(op) => op.handle(&ctx).await,
        Op::Bulk(op) => op.handle(&ctx).await,
        Op::Links(op) => op.handle(&ctx).await,
        Op::Replication(op) => op.handle(&ctx).await,
        Op::Standby(op) => op.handle(&ctx).await,
        Op::Tenants(op) => op.handle(&ctx).await,
        Op::MasterKeys(op) => op.handle(&ctx).await,
        Op::Jobs(op) => op.handle(&ctx).await,
        Op::Cluster(op) => op.handle(&ctx).await,
        Op::Node(mut op) => {
            if let NodeOp::Update(update) = &mut op {
                update.attach_bundle(&ctx.body)?;
            }
            Arc::clone(&ctx.deployment).handle(op, &ctx).await
        }
    }
}

fn error_response(error: &S3Error, parts: &Parts, request_id: &str) -> AdminResponse {
    // `mc` falls back from listing all access keys to the user's own only on this exact message.
    let message: &str = match error.code {
        ErrorCode::AccessDenied if error.message == "Access Denied" => "Access Denied.",
        _ => &error.message,
    };
    let document = ErrorResponse {
        code: error.code.as_str().to_owned(),
        message: message.to_owned(),
        resource: parts.uri.path().to_owned(),
        request_id: request_id.to_owned(),
        host_id: String::new(),
    };
    let mut response = raw_json_response(to_json(&document).unwrap_or_default());
    *response.status_mut() = error.code.status();
    response
}
