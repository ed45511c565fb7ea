//! Authorized requests. Only [`S3Handler::authorize_request`] creates an [`S3Request`].
//!
//! A request is authorized again once its body has arrived, because the client decides how long
//! that takes. Meanwhile its credential may be revoked, its policies changed, or its bucket
//! replaced. Handlers therefore read documents with [`S3Request::read_document`] and object data
//! through [`ReauthorizedBody`].

pub(crate) mod acl;
mod actions;
pub(crate) mod authorization;
pub(crate) mod body;
pub(crate) mod client_hints;
mod condition_keys;
pub(crate) mod early_document;
mod restrictions;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use admission::{BucketLabels, UsageCharge};
use auth::{Action, ConditionValues, Identity, Resource};
use bytes::Bytes;
use cluster_state::{Bucket, Command, ProposeError, State};
use http::Method;
use http::header::{HOST, HeaderName, USER_AGENT};
use http::request::Parts;
use iam::{
    AuthenticatedRequest, ClientConnection, IncomingBody, RequestContext, RequestInfo,
    RequestInfoCell,
};
use s3_types::{
    BodyChecksum, BodyHeaders, CustomerKeys, Encryption, ErrorCode, Extension, ForeignRequest,
    ObjectOwnership, Op, S3Error,
};
use store::{Body, EventContext, ObjectMetadata, StoredVersion, VersionChoice};
use types::{BucketName, Timestamp, VersionId};

use self::actions::required_action;
use self::authorization::{Grant, VersionTarget};
use self::body::{BodyState, PayloadAuth, RequestBody};
use self::early_document::EarlyDocument;
use crate::error::map_propose_error;
use crate::handler::S3Handler;
use crate::revision;

/// How long an authorization is reused while the cluster state is unchanged, in milliseconds.
const AUTHORIZATION_TTL_MS: u64 = 1000;
/// The maximum length in bytes of a header value in an [`EventContext`].
const EVENT_HEADER_LEN_MAX: usize = 256;

/// The result of authorizing a request against the current cluster state.
struct Authorization {
    ctx: RequestContext,
    state: Arc<State>,
    grant: Option<Grant>,
}

/// An authorized request, as passed to an operation's handler.
pub(crate) struct S3Request {
    /// The name of the operation.
    operation: &'static str,
    /// The request's authorization. `None` for `DeleteObjects`, whose entries are authorized
    /// individually.
    pub(crate) grant: Option<Grant>,
    /// The operation of a request that can take long, to authorize it again later.
    pub(crate) write_op: Option<Box<Op>>,
    /// The caller and condition values.
    pub(crate) ctx: Arc<RequestContext>,
    /// The time at which the request was authenticated.
    pub(crate) now: Timestamp,
    /// The cluster state that the request was authorized against.
    pub(crate) state: Arc<State>,
    body: BodyHeaders,
    /// The request's SSE-C keys.
    pub(crate) keys: CustomerKeys,
    /// The requested SSE-S3 or SSE-KMS encryption.
    pub(crate) encryption: Option<Encryption>,
    /// The MinIO extension that replaces the operation's usual effect.
    pub(crate) extension: Option<Box<Extension>>,
    /// Set if the write copies a change from another deployment.
    pub(crate) foreign: Option<Box<ForeignRequest>>,
    /// The value of `x-amz-object-ownership`.
    pub(crate) ownership: Option<ObjectOwnership>,
    /// Whether the request stores the ACL `public-read`, and is authorized to.
    pub(crate) sets_public_acl: bool,
    incoming: Option<(IncomingBody, Result<PayloadAuth, S3Error>)>,
    pub(crate) body_state: BodyState,
    /// The body, if it was read before authorization.
    pub(crate) document: Option<EarlyDocument>,
    /// Whether the request asks to bypass GOVERNANCE retention. It may not be authorized to.
    pub(crate) bypass_governance: bool,
    /// The revision that the version or the bucket must have.
    if_revision: Option<String>,
    /// What the client expects of the response.
    pub(crate) hints: client_hints::ClientHints,
    /// Receives details for the audit log and traces, if they are enabled.
    pub(crate) info_cell: Option<RequestInfoCell>,
    /// Describes the request to the durable queue. `None` for a read that causes no event.
    event_context: Option<Box<EventContext>>,
}

impl S3Request {
    /// Splits the body from the request. See the module documentation for how to read it.
    pub(crate) fn take_body(
        mut self,
        metadata: ObjectMetadata,
    ) -> Result<(Self, RequestBody), S3Error> {
        let (incoming, payload_auth) = self.incoming.take().ok_or(ErrorCode::InternalError)?;
        let body = RequestBody::new(
            incoming,
            &self.body,
            payload_auth?,
            self.body_state.clone(),
            metadata,
        )?;
        Ok((self, body))
    }

    /// Returns the description of the request that accompanies its changes.
    pub(crate) fn event_context(&self) -> EventContext {
        self.event_context.as_deref().cloned().unwrap_or_default()
    }

    /// Returns a flag that is set once the entire body has been received.
    pub(crate) fn body_complete(&self) -> &AtomicBool {
        self.body_state.complete_flag()
    }

    /// Returns the checksum declared for the body.
    pub(crate) fn checksum(&self) -> Option<BodyChecksum> {
        self.body.checksum
    }

    /// Authorizes an action on another object, such as a copy source or a bulk delete entry.
    pub(crate) async fn authorize(
        &self,
        handler: &S3Handler,
        action: Action,
        version: VersionTarget<'_>,
    ) -> Result<Grant, S3Error> {
        authorization::authorize_version(handler, &self.ctx, &self.state, action, version).await
    }

    /// Authorizes the request again for the version actually found, if its tags or ACL decide.
    pub(crate) fn recheck_version(
        &self,
        version: Option<VersionId>,
        found: &StoredVersion,
    ) -> Result<(), S3Error> {
        let grant = self.grant.as_ref().ok_or(ErrorCode::AccessDenied)?;
        grant.recheck_version(&self.ctx, version, found)
    }

    /// Checks that the caller may use a master key for SSE-KMS. MinIO policies never grant this, so
    /// it is allowed unless explicitly denied.
    pub(crate) fn authorize_master_key(&self, action: Action, master: &str) -> Result<(), S3Error> {
        let key = Resource::Key(master.to_owned());
        let policy_set = self.ctx.policy_set(&self.state, &key)?;
        self.ctx
            .check_not_denied_by(&policy_set, action, &key, &ConditionValues::default())
    }

    /// Returns whether `ListBuckets` includes this bucket for the caller.
    pub(crate) fn can_see_bucket(&self, name: &BucketName) -> bool {
        let action = self.grant.as_ref().map(Grant::action);
        action == Some(Action::ListAllMyBuckets)
            || authorization::authorize_bucket_visibility(&self.ctx, &self.state, name).is_ok()
    }

    /// Looks up a bucket in the request's cluster state, or fails with `NoSuchBucket`.
    pub(crate) fn bucket(&self, name: &BucketName) -> Result<Bucket, S3Error> {
        let bucket = self.state.buckets.get(name.as_str());
        let mut bucket = bucket.ok_or(ErrorCode::NoSuchBucket)?.clone();
        // A standby must store whatever its primary has accepted.
        if self.state.is_standby() {
            bucket.quota = None;
            bucket.object_quota = None;
        }
        Ok(bucket)
    }

    /// Returns the guardrails that the request's changes must respect.
    pub(crate) fn guardrails(&self) -> iam::Guardrails {
        self.ctx.guardrails().for_changes(&self.state)
    }

    /// Counts the request against the rate limit and the usage of a bucket that it is authorized to
    /// use.
    pub(crate) fn charge_bucket(&self, name: &BucketName) -> Result<(), S3Error> {
        let bucket = self.state.buckets.get(name.as_str());
        if bucket.is_some() {
            let admission = &self.body_state.admission;
            admission.charge_bucket(name.as_str(), &self.state.rate_limits)?;
        }
        self.charge_usage(bucket.map(|bucket| (name, bucket)));
        Ok(())
    }

    /// Counts an authorized request in the usage history of its user and its bucket.
    fn charge_usage(&self, bucket: Option<(&BucketName, &Bucket)>) {
        let tracker = self.body_state.tracker.as_ref();
        let Some(tracker) = tracker.filter(|tracker| tracker.needs_charge()) else {
            return;
        };
        let user = self.ctx.principal_name();
        let describe = |(name, bucket): (&BucketName, &Bucket)| BucketLabels {
            name: name.to_string(),
            owner: bucket.owner().map(|(name, id)| (name.to_owned(), id)),
            tags: bucket.tags.clone(),
            time: self.now,
        };
        let labels: &dyn Fn() -> BucketLabels = &|| bucket.map(describe).unwrap_or_default();
        tracker.charge_usage(&UsageCharge {
            operation: self.operation,
            time: self.now,
            user: (user, self.state.identities.user_id(user).unwrap_or(0)),
            bucket: bucket.map(|(_, bucket)| (bucket.id(), labels)),
        });
    }

    /// Selects the version whose metadata the request changes, with the revision that it requires.
    pub(crate) fn choose_version(&self, id: Option<VersionId>) -> VersionChoice {
        let revision = self.if_revision.clone();
        VersionChoice { id, revision }
    }

    /// Makes a change of the bucket's settings conditional, if the request requires a revision.
    pub(crate) fn conditional(&self, command: Command) -> Result<Command, S3Error> {
        let Some(revision) = &self.if_revision else {
            return Ok(command);
        };
        let command = command.if_unchanged(revision, &self.state);
        command.map_err(|cause| map_propose_error(&ProposeError::Rejected(cause)))
    }

    /// Runs a change of the cluster state within the caller's share of proposals.
    pub(crate) async fn propose<F: Future>(
        &self,
        handler: &S3Handler,
        proposal: F,
    ) -> Result<F::Output, S3Error> {
        let permit = self.body_state.admission.begin_proposal().await?;
        let authorized = async {
            if !self.is_authorization_current(handler) {
                Box::pin(self.authorize_now(handler)).await?;
            }
            Ok(proposal.await)
        };
        let result = authorized.await;
        permit.finish();
        result
    }

    /// Reads the request's XML or JSON body, then authorizes the request again.
    pub(crate) async fn read_document(self, handler: &S3Handler) -> Result<(Self, Bytes), S3Error> {
        let (mut req, body) = self.take_body(ObjectMetadata::default())?;
        let document = body.read_document().await?;
        req.reauthorize(handler).await?;
        Ok((req, document))
    }

    /// Authorizes the request again, and makes later checks use the current cluster state.
    pub(crate) async fn reauthorize(&mut self, handler: &S3Handler) -> Result<(), S3Error> {
        if self.is_authorization_current(handler) {
            return Ok(());
        }
        let current = Box::pin(self.authorize_now(handler)).await?;
        self.ctx = Arc::new(current.ctx);
        self.state = current.state;
        self.grant = current.grant;
        Ok(())
    }

    fn is_authorization_current(&self, handler: &S3Handler) -> bool {
        handler
            .cluster_state
            .now()
            .as_millis()
            .abs_diff(self.now.as_millis())
            < AUTHORIZATION_TTL_MS
            && Arc::ptr_eq(&self.state, &handler.cluster_state.view())
    }

    /// Fails as a new request would, or with `NoSuchBucket` if the bucket was replaced.
    async fn authorize_now(&self, handler: &S3Handler) -> Result<Authorization, S3Error> {
        let op = self.write_op.as_deref().ok_or(ErrorCode::InternalError)?;
        self.authorize_op_now(handler, op).await
    }

    /// Authorizes an operation that is part of this request, such as writing an archive's entry.
    pub(crate) async fn authorize_related(
        &self,
        handler: &S3Handler,
        op: &Op,
    ) -> Result<(), S3Error> {
        self.authorize_op_now(handler, op).await.map(drop)
    }

    async fn authorize_op_now(
        &self,
        handler: &S3Handler,
        op: &Op,
    ) -> Result<Authorization, S3Error> {
        let action = required_action(op).ok_or(ErrorCode::InternalError)?;
        let (ctx, state) = handler
            .iam
            .reauthenticate(&self.ctx, handler.cluster_state.now())
            .await?;
        let grant =
            authorization::authorize_op(handler, &ctx, &state, op, self.foreign.as_deref(), action)
                .await?;
        if self.sets_public_acl {
            Box::pin(acl::authorize_public(handler, &ctx, &state, op)).await?;
        }
        if !op.is_listen() {
            let role = handler.cluster_state.site_role(&state);
            restrictions::check_change(&state, role, &ctx, op, self.foreign.is_some())?;
        }
        if let Some(name) = op.bucket().filter(|_| !matches!(op, Op::CreateBucket(_))) {
            let id = |state: &State| state.buckets.get(name.as_str()).map(|bucket| bucket.id());
            if id(&self.state) != id(&state) {
                return Err(ErrorCode::NoSuchBucket.into());
            }
        }
        Ok(Authorization { ctx, state, grant })
    }
}

/// Object data that fails at its end, before the commit, if the request is no longer authorized.
pub(crate) struct ReauthorizedBody<'a> {
    pub(crate) handler: &'a S3Handler,
    pub(crate) req: &'a S3Request,
    pub(crate) body: RequestBody,
}

impl Body for ReauthorizedBody<'_> {
    type Error = S3Error;

    async fn next(&mut self) -> Result<Option<Bytes>, S3Error> {
        let piece = self.body.next().await?;
        if piece.is_none() && !self.req.is_authorization_current(self.handler) {
            Box::pin(self.req.authorize_now(self.handler)).await?;
        }
        Ok(piece)
    }

    fn set_stored_crc(&mut self, crc: u64) {
        self.body.set_stored_crc(crc);
    }

    fn finish(&mut self, md5: [u8; 16]) -> Result<ObjectMetadata, S3Error> {
        self.body.finish(md5)
    }
}

/// The HTTP request from which an operation was parsed.
pub(crate) struct HttpRequest<'a> {
    pub(crate) head: &'a Parts,
    pub(crate) client: ClientConnection,
    /// The unread body. `None` if the caller reads it.
    pub(crate) incoming: Option<IncomingBody>,
    pub(crate) body_state: &'a BodyState,
}

impl S3Handler {
    /// Authorizes a parsed request and prepares it for dispatch.
    pub(crate) async fn authorize_request(
        &self,
        http: HttpRequest<'_>,
        mut request: s3_types::Request,
        mut authenticated: AuthenticatedRequest,
        now: Timestamp,
        info: &mut RequestInfo,
    ) -> Result<(Op, S3Request), S3Error> {
        let HttpRequest {
            head,
            client,
            mut incoming,
            body_state,
        } = http;
        let Some(action) = required_action(&request.op) else {
            return match authenticated.identity {
                Identity::Anonymous => Err(ErrorCode::AccessDenied.into()),
                _ => Err(not_implemented(&request.op)),
            };
        };
        info.action = Some(action.as_str());
        info.is_foreign = request.foreign.is_some();
        self.refresh_if_bucket_unknown(&request.op, &mut authenticated)
            .await?;
        if authenticated.is_link() {
            restrictions::forbid_replacing(&mut request.op)?;
        }
        let op = &request.op;
        // Errors in a body that is read first are reported only after authorization.
        let mut document = None;
        if let Some(parser) = EarlyDocument::parser(op)
            && let Some(incoming) = incoming.take()
        {
            let payload_auth = PayloadAuth::new(authenticated.verified.as_mut(), &head.headers);
            let headers = &request.body;
            let state = body_state.clone();
            let read = EarlyDocument::read(parser, incoming, headers, payload_auth, state);
            document = Some(read.await);
            // The request is authorized again below, which covers a wait for the request slot.
            body_state.admission.acquire_request_slot().await?;
        }
        let parsed = document.as_ref().and_then(|result| result.as_ref().ok());
        let ctx = self.iam.request_context(&authenticated, || {
            let mut keys = iam::base_conditions(&head.headers, client, now);
            if let Some(verified) = &authenticated.verified {
                verified.set_condition_keys(&mut keys, now);
            }
            condition_keys::describe(&mut keys, &request, parsed, self.region(), now);
            keys
        });
        let ctx = Arc::clone(info.ctx.insert(Arc::new(ctx)));
        let state = authenticated.state;
        let grant =
            authorization::authorize_op(self, &ctx, &state, op, request.foreign.as_ref(), action)
                .await?;
        let signature = authenticated.verified.as_ref();
        // First, because AWS's errors for disabled ACLs take precedence over `NotImplemented`.
        let sets_public_acl = acl::resolve(self, &state, &request, parsed, signature)?;
        if sets_public_acl {
            Box::pin(acl::authorize_public(self, &ctx, &state, op)).await?;
        }
        restrictions::check(&state, &request, &ctx, signature, &self.owner)?;
        restrictions::check_foreign_times(&request, now)?;
        if !matches!(head.method, Method::GET | Method::HEAD) {
            let role = self.cluster_state.site_role(&state);
            restrictions::check_change(&state, role, &ctx, op, request.foreign.is_some())?;
        }
        if ctx.is_link() {
            Box::pin(restrictions::forbid_replacing_hidden(
                &self.store,
                &state,
                op,
            ))
            .await?;
        }
        check_keys_are_protected(&request, client)?;
        let payload_auth = PayloadAuth::new(authenticated.verified.as_mut(), &head.headers);
        let mut req = S3Request {
            operation: op.name(),
            grant,
            if_revision: revision::required(head, op, &state)?,
            event_context: (self.may_cause_event(head, op, &state))
                .then(|| event_context(head, &ctx, &state, client, now, info)),
            write_op: is_checked_again(&head.method, &request).then(|| Box::new(op.clone())),
            ctx,
            now,
            state,
            body: request.body,
            keys: request.keys,
            encryption: request.encryption,
            extension: request.extension.map(Box::new),
            foreign: request.foreign.map(Box::new),
            ownership: request.explicit.ownership,
            sets_public_acl,
            incoming: incoming.zip(Some(payload_auth)),
            body_state: body_state.clone(),
            document: document.transpose()?,
            bypass_governance: request.bypass_governance,
            hints: client_hints::ClientHints::parse(&head.headers),
            info_cell: RequestInfoCell::publish(head, info),
        };
        if req.document.is_some() {
            req.reauthorize(self).await?;
        }
        match op.bucket() {
            Some(bucket) if req.grant.is_some() => req.charge_bucket(bucket)?,
            Some(_) => {}
            None => req.charge_usage(None),
        }
        tracing::trace!(grant = ?req.grant, "request authorized");
        Ok((request.op, req))
    }

    /// Returns `false` for a read that no rule or listener can select.
    fn may_cause_event(&self, head: &Parts, op: &Op, state: &State) -> bool {
        let bucket = || state.buckets.get(op.bucket()?.as_str());
        !matches!(head.method, Method::GET | Method::HEAD)
            || self.notifier.listeners().count() > 0
            || bucket().is_some_and(|bucket| bucket.notification.is_some())
    }

    /// Waits for a read barrier if the request's bucket is unknown: it may just have been created
    /// through another node, with a policy that denies the request. Anonymous requests use the
    /// local state.
    async fn refresh_if_bucket_unknown(
        &self,
        op: &Op,
        authenticated: &mut AuthenticatedRequest,
    ) -> Result<(), S3Error> {
        let known = |name: &BucketName| authenticated.state.buckets.contains_key(name.as_str());
        let is_anonymous = authenticated.identity == Identity::Anonymous;
        if is_anonymous || matches!(op, Op::CreateBucket(_)) || op.bucket().is_none_or(known) {
            return Ok(());
        }
        if let Err(error) = self.cluster_state.barrier().await {
            tracing::warn!(%error, "failed to refresh cluster state for an unknown bucket");
            return Err(ErrorCode::ServiceUnavailable.into());
        }
        authenticated.state = self.cluster_state.view();
        Ok(())
    }
}

/// Returns the error for an unimplemented operation, with an alternative if there is one.
fn not_implemented(op: &Op) -> S3Error {
    match op.name() {
        "PutBucketLogging" => S3Error::new(
            ErrorCode::NotImplemented,
            "PutBucketLogging is not implemented. Use the audit log, which records the requests \
             to all buckets.",
        ),
        name => S3Error::not_implemented(name),
    }
}

/// Returns whether a request can wait or run for so long that it is authorized again.
fn is_checked_again(method: &Method, request: &s3_types::Request) -> bool {
    matches!(*method, Method::PUT | Method::POST)
        || (method == Method::DELETE && request.op.key().is_none())
        || request.extension == Some(Extension::ForceDelete)
        || request.op.is_listen()
}

/// Rejects customer-provided encryption keys on a plain connection.
fn check_keys_are_protected(
    request: &s3_types::Request,
    client: ClientConnection,
) -> Result<(), S3Error> {
    if !client.secure && !request.keys.is_empty() {
        return Err(S3Error::invalid_request(
            "Requests specifying Server Side Encryption with Customer provided keys must be made over a secure connection.",
        ));
    }
    Ok(())
}

/// Describes a request for its events and queue entries.
fn event_context(
    head: &Parts,
    ctx: &RequestContext,
    state: &State,
    client: ClientConnection,
    now: Timestamp,
    info: &RequestInfo,
) -> Box<EventContext> {
    let header = |name: HeaderName| {
        let value = head.headers.get(name).and_then(|value| value.to_str().ok());
        // The value is ASCII, so it can be cut anywhere.
        let value = value.unwrap_or_default();
        value
            .get(..EVENT_HEADER_LEN_MAX)
            .unwrap_or(value)
            .to_owned()
    };
    let principal = match ctx.identity() {
        Identity::Root(_) => state.root.as_ref().map(|root| root.access_key.as_str()),
        identity => identity.user(),
    };
    Box::new(EventContext {
        origin: store::ChangeOrigin::Client,
        operation: info.operation.unwrap_or_default().to_owned(),
        principal: principal.unwrap_or_default().to_owned(),
        source_ip: client.address.to_canonical().to_string(),
        host: header(HOST),
        request_id: info
            .request_id
            .map_or_else(String::new, |id| id.to_string()),
        user_agent: header(USER_AGENT),
        time: Some(now),
    })
}

/// Returns the request's URL as the client sent it, without the query.
pub(crate) fn request_url(head: &Parts, client: ClientConnection) -> String {
    let host = head.headers.get(HOST).and_then(|host| host.to_str().ok());
    let scheme = if client.secure { "https" } else { "http" };
    format!("{scheme}://{}{}", host.unwrap_or_default(), head.uri.path())
}
