//! The entry point of the S3 API: authenticates, parses, authorises and dispatches each request.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use auth::{Action, ConditionValues, Endpoint, Identity, RequestView, Resource};
use cluster_state::{Bucket, ClusterState, State};
use crypto::EtagCipher;
use futures_util::future::BoxFuture;
use http::header::{CONNECTION, EXPECT, HOST, HeaderName, SERVER, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use iam::{
    AuthenticatedRequest, ClientConnection, Iam, REQUEST_ID, RequestContext, RequestInfo,
    RequestInfoSlot, admission_of, new_request_id, request_span, run_to_completion,
};
use kms::Keyring;
use s3_types::{
    BodyChecksum, BodyHeaders, CustomerKeys, Domains, Encryption, ErrorCode, Op, Owner, S3Error,
    TagSet,
};
use store::{ObjectMetadata, Store, StoredVersion};
use tokio::sync::Semaphore;
use tracing::Instrument;
use types::{BucketId, BucketName, Timestamp, VersionId};

use crate::body::{BodyState, PayloadAuth, RequestBody};
use crate::keep_alive::with_keep_alive;
use crate::policy::{self, Grant, VersionTarget};
use crate::quota::Quotas;
use crate::response::{ResponseBody, S3Response};
use crate::route::required_action;
use crate::stale::{StaleBucketCheck, is_stale};
use crate::upload_id::UploadIds;
use crate::{
    attributes, bucket, condition_keys, copy, form, list, multipart, object, tagging, uploads,
};

const HOST_ID: HeaderName = HeaderName::from_static("x-amz-id-2");

/// The dependencies and settings of an [`S3Handler`].
pub struct S3HandlerConfig {
    /// The object store.
    pub store: Arc<Store>,
    /// The cluster state, which holds buckets and their configuration.
    pub cluster_state: Arc<ClusterState>,
    /// Authenticates and authorises requests.
    pub iam: Arc<Iam>,
    /// The region that signatures must use; `None` accepts any.
    pub region: Option<String>,
    /// The base domains for virtual-hosted-style requests.
    pub domains: Domains,
    /// Provides bucket keys for SSE-S3 and SSE-KMS.
    pub keyring: Arc<Keyring>,
    /// The encryption to use if neither the request nor the bucket specifies one.
    pub encryption: Option<s3_types::Encryption>,
    /// How long a client may make little or no progress sending a body.
    pub body_idle_timeout: Duration,
    /// Bucket quota accounting.
    pub quotas: Arc<Quotas>,
}

/// Serves the S3 API.
pub struct S3Handler {
    pub(crate) store: Arc<Store>,
    pub(crate) cluster_state: Arc<ClusterState>,
    pub(crate) keyring: Arc<Keyring>,
    pub(crate) etag_cipher: EtagCipher,
    pub(crate) upload_ids: UploadIds,
    pub(crate) encryption: Option<s3_types::Encryption>,
    region: Option<String>,
    pub(crate) domains: Domains,
    body_idle_timeout: Duration,
    pub(crate) iam: Arc<Iam>,
    /// Memory available for buffering POST forms; one permit per byte.
    pub(crate) form_buffer_budget: Semaphore,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) owner: Owner,
}

/// An authorised request, as passed to an operation's handler.
pub(crate) struct S3Request {
    /// The request's authorisation. `None` for `DeleteObjects`, whose entries are authorised
    /// individually.
    pub(crate) grant: Option<Grant>,
    /// The operation of a PUT or POST, kept to authorize it again after its body.
    pub(crate) write_op: Option<Box<Op>>,
    /// The caller and condition values.
    pub(crate) ctx: Arc<RequestContext>,
    /// The time at which the request was authenticated.
    pub(crate) now: Timestamp,
    /// The cluster state that the request was authorised against.
    pub(crate) state: Arc<State>,
    body: BodyHeaders,
    /// The request's SSE-C keys.
    pub(crate) keys: CustomerKeys,
    /// The requested SSE-S3 or SSE-KMS encryption.
    pub(crate) encryption: Option<Encryption>,
    incoming: Option<(Incoming, Result<PayloadAuth, S3Error>)>,
    body_state: BodyState,
    /// The body of `PutObjectTagging`, which is read before authorisation.
    pub(crate) tags: Option<TagSet>,
    /// Receives details for the audit log and traces, if they are enabled.
    pub(crate) info_slot: Option<RequestInfoSlot>,
}

impl S3Request {
    /// Splits the body from the request. See [`crate::reauthorize`] for how to read it.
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

    /// Returns a flag that is set once the entire body has been received.
    pub(crate) fn body_complete(&self) -> &AtomicBool {
        self.body_state.complete_flag()
    }

    /// Returns the checksum declared for the body.
    pub(crate) fn checksum(&self) -> Option<BodyChecksum> {
        self.body.checksum
    }

    /// Authorises an action on another object, such as a copy source or a bulk delete entry.
    pub(crate) async fn authorize(
        &self,
        handler: &S3Handler,
        action: Action,
        version: VersionTarget<'_>,
    ) -> Result<Grant, S3Error> {
        policy::authorize_version(handler, &self.ctx, &self.state, action, version).await
    }

    /// Authorises the request again for the version actually found, if policies depend on its tags.
    pub(crate) fn recheck_tags(
        &self,
        version: Option<VersionId>,
        found: &StoredVersion,
    ) -> Result<(), S3Error> {
        let grant = self.grant.as_ref().ok_or(ErrorCode::AccessDenied)?;
        grant.recheck_tags(&self.ctx, version, found)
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
            || policy::authorize_bucket_visibility(&self.ctx, &self.state, name).is_ok()
    }

    /// Looks up a bucket in the request's cluster state, or fails with `NoSuchBucket`.
    pub(crate) fn bucket(&self, name: &BucketName) -> Result<Bucket, S3Error> {
        let bucket = self.state.buckets.get(name.as_str());
        Ok(bucket.ok_or(ErrorCode::NoSuchBucket)?.clone())
    }
}

impl S3Handler {
    /// Creates a handler.
    pub fn new(config: S3HandlerConfig) -> Self {
        let owner = Owner {
            id: "02d6176db174dc93cb1b899f7c6078f08654445fe8cf1b6ce98d8855f66bdbf4".to_owned(),
            display_name: "sarsen".to_owned(),
        };
        Self {
            etag_cipher: EtagCipher::new(config.cluster_state.keyring_root()),
            upload_ids: UploadIds::new(config.cluster_state.keyring_root()),
            store: config.store,
            cluster_state: config.cluster_state,
            keyring: config.keyring,
            encryption: config.encryption,
            region: config.region,
            domains: config.domains,
            body_idle_timeout: config.body_idle_timeout,
            iam: config.iam,
            quotas: config.quotas,
            form_buffer_budget: Semaphore::new(form::BUFFER_BUDGET),
            owner,
        }
    }

    /// Returns the region reported to clients.
    pub(crate) fn region(&self) -> &str {
        self.region.as_deref().unwrap_or("us-east-1")
    }

    /// Returns whether a bucket can be created with this location constraint. Any is accepted if no
    /// region is configured.
    pub(crate) fn accepts_region(&self, region: &str) -> bool {
        region == "us-east-1" || self.region.as_ref().is_none_or(|own| own == region)
    }

    /// Returns the service and region that signatures must match.
    pub(crate) fn endpoint(&self) -> Endpoint<'_> {
        Endpoint::s3(self.region.as_deref())
    }

    /// Checks that a bucket still exists and is not being deleted.
    ///
    /// Call this after registering the write with the store. A concurrent bucket deletion is then
    /// either visible here, or waits for the write.
    pub(crate) fn check_bucket_writable(
        &self,
        name: &BucketName,
        id: BucketId,
    ) -> Result<(), S3Error> {
        let state = self.cluster_state.view();
        let bucket = state
            .buckets
            .get(name.as_str())
            .filter(|bucket| bucket.id() == id);
        match bucket.ok_or(ErrorCode::NoSuchBucket)?.deleting {
            true => Err(ErrorCode::OperationAborted.into()),
            false => Ok(()),
        }
    }

    /// Serves one request.
    ///
    /// Dropping the future cancels a write that has no sequence number yet. A commit that has
    /// started runs to completion.
    pub fn call<'d>(
        self: &'d Arc<Self>,
        request: Request<Incoming>,
        client: ClientConnection,
    ) -> BoxFuture<'d, Response<ResponseBody>> {
        // Boxed so that this future, which contains every operation, is compiled here and not again
        // in the calling crate.
        Box::pin(self.serve(request, client))
    }

    async fn serve(
        self: &Arc<Self>,
        request: Request<Incoming>,
        client: ClientConnection,
    ) -> Response<ResponseBody> {
        let (head, incoming) = request.into_parts();
        let id = new_request_id();
        let (request_id, span) = (id.to_string(), request_span(id));
        let body_state = match admission_of(&head) {
            Ok(admission) => BodyState::new(&incoming, self.body_idle_timeout, admission),
            Err(error) => return self.error_response(&error, &head, &request_id).finish(),
        };
        // An empty body with `Preconditions` gets no `100 Continue`. awscli and boto3 then misread
        // the next response on the connection, so it must be closed.
        let skipped_continue = body_state.is_complete() && head.headers.contains_key(EXPECT);
        let mut info = RequestInfo {
            operation: Some("Unknown"),
            ..RequestInfo::default()
        };
        let result = self.handle(&head, client, (incoming, &body_state), &mut info);
        let result = result.instrument(span).await;
        info.record_error(result.as_ref().err(), &head);
        // Unread body bytes would be parsed as the next request.
        let close = skipped_continue || (result.is_err() && !body_state.is_complete());
        let mut builder =
            result.unwrap_or_else(|error| self.error_response(&error, &head, &request_id));
        if close {
            builder = builder.with_header(CONNECTION, "close");
        }
        builder = builder
            .with_header(REQUEST_ID, &request_id)
            .with_header(HOST_ID, &self.owner.id)
            .with_header(X_CONTENT_TYPE_OPTIONS, "nosniff")
            .with_header(SERVER, "Sarsen");
        let mut response = builder.finish();
        tracing::debug!(
            request_id,
            operation = info.operation,
            status = response.status().as_u16(),
            "request completed"
        );
        response.extensions_mut().insert(info);
        response
    }

    async fn handle(
        self: &Arc<Self>,
        head: &Parts,
        client: ClientConnection,
        (incoming, body_state): (Incoming, &BodyState),
        info: &mut RequestInfo,
    ) -> Result<S3Response, S3Error> {
        let mut now = now();
        let path = head.uri.path();
        let query = head.uri.query().unwrap_or_default();
        let view = RequestView {
            method: &head.method,
            path,
            query,
            headers: &head.headers,
        };
        let authenticate = |now| {
            self.iam
                .authenticate(&view, &self.domains, self.endpoint(), now)
        };
        let mut is_stale = is_stale(&self.cluster_state);
        let mut authenticated = authenticate(now).await?;
        body_state
            .admission
            .record_identity(&authenticated.identity);
        let request = s3_types::parse(&head.method, path, query, &head.headers, &self.domains)?;
        info.operation = Some(request.op.name());
        if let Op::PostObject(op) = &request.op {
            request.check_requirements(&self.owner)?;
            let form_request = (head, &op.bucket, &request.body);
            return Box::pin(form::post(
                self,
                form_request,
                client,
                (incoming, body_state),
                info,
            ))
            .await;
        }
        // Tags are read before authorisation. Any caller could hold a slot by withholding them, so
        // an anonymous request acquires its slot in `authorize_request`, after they have arrived.
        let is_deferred = authenticated.identity == Identity::Anonymous
            && matches!(request.op, Op::PutObjectTagging(_));
        if !is_deferred && body_state.admission.acquire_slot().await? {
            (now, is_stale) = (self::now(), crate::stale::is_stale(&self.cluster_state));
            authenticated = authenticate(now).await?;
        }
        let body = (Some(incoming), body_state);
        let (op, req) = self
            .authorize_request((head, request), authenticated, (client, now), body, info)
            .await?;
        let (ctx, state) = (Arc::clone(&req.ctx), Arc::clone(&req.state));
        let bucket = op.bucket().cloned();
        let stale_check = StaleBucketCheck::for_op(&op, &state, is_stale);
        let mut result = self.dispatch(op, req, || request_url(head, client)).await;
        if let Some(stale_check) = stale_check {
            result = Box::pin(stale_check.verify(self, result)).await;
        }
        result.map_err(|error| policy::mask_not_found(&ctx, &state, bucket, error))
    }

    /// Authorises a parsed request and prepares it for dispatch.
    pub(crate) async fn authorize_request(
        &self,
        (head, request): (&Parts, s3_types::Request),
        mut authenticated: AuthenticatedRequest,
        (client, now): (ClientConnection, Timestamp),
        (mut incoming, body_state): (Option<Incoming>, &BodyState),
        info: &mut RequestInfo,
    ) -> Result<(Op, S3Request), S3Error> {
        let Some(action) = required_action(&request.op) else {
            return match authenticated.identity {
                Identity::Anonymous => Err(ErrorCode::AccessDenied.into()),
                _ => Err(S3Error::not_implemented(request.op.name())),
            };
        };
        self.refresh_if_bucket_unknown(&request.op, &mut authenticated)
            .await?;
        let op = &request.op;
        // Policies can test the new tags, so they are read first. Errors in them are reported only
        // after authorisation.
        let mut tags = None;
        if let Some(incoming) = incoming.take_if(|_| matches!(op, Op::PutObjectTagging(_))) {
            let payload_auth = PayloadAuth::new(authenticated.verified.as_mut(), &head.headers);
            let read =
                tagging::read_tags(incoming, &request.body, payload_auth, body_state.clone());
            tags = Some(read.await);
            // The request is authorized again below, which covers a wait for the slot.
            body_state.admission.acquire_slot().await?;
        }
        let ctx = self.iam.request_context(&authenticated, || {
            let tags = tags.as_ref().and_then(|tags| tags.as_ref().ok());
            let mut keys = iam::base_conditions(&head.headers, client, now);
            if let Some(verified) = &authenticated.verified {
                verified.set_condition_keys(&mut keys, now);
            }
            condition_keys::describe(&mut keys, &request, tags, self.region());
            keys
        });
        let ctx = Arc::new(ctx);
        info.ctx = Some(Arc::clone(&ctx));
        let state = authenticated.state;
        let grant = policy::authorize_op(self, &ctx, &state, op, action).await?;
        request.check_requirements(&self.owner)?;
        if !client.secure && !request.keys.is_empty() {
            return Err(S3Error::invalid_request(
                "Requests specifying Server Side Encryption with Customer provided keys must be made over a secure connection.",
            ));
        }
        let payload_auth = PayloadAuth::new(authenticated.verified.as_mut(), &head.headers);
        let is_write = matches!(head.method, Method::PUT | Method::POST);
        let mut req = S3Request {
            grant,
            write_op: is_write.then(|| Box::new(op.clone())),
            ctx,
            now,
            state,
            body: request.body,
            keys: request.keys,
            encryption: request.encryption,
            incoming: incoming.zip(Some(payload_auth)),
            body_state: body_state.clone(),
            tags: tags.transpose()?,
            info_slot: RequestInfoSlot::publish(head, info),
        };
        if req.tags.is_some() {
            req.reauthorize(self).await?;
        }
        tracing::trace!(grant = ?req.grant, "request authorized");
        Ok((request.op, req))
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

    async fn dispatch(
        self: &Arc<Self>,
        op: Op,
        req: S3Request,
        url: impl FnOnce() -> String,
    ) -> Result<S3Response, S3Error> {
        match op {
            Op::ListBuckets(op) => bucket::list(self, &op, &req).await,
            Op::CreateBucket(op) => bucket::create(self, op, req).await,
            Op::HeadBucket(op) => bucket::head(self, &op, &req),
            Op::DeleteBucket(op) => {
                let handler = Arc::clone(self);
                run_to_completion(async move { bucket::delete(&handler, &op, &req).await }).await
            }
            Op::GetBucketLocation(op) => bucket::get_location(self, &op, &req),
            Op::GetBucketVersioning(op) => bucket::get_versioning(&op, &req),
            Op::PutBucketVersioning(op) => bucket::put_versioning(self, op, req).await,
            Op::GetBucketTagging(op) => bucket::get_tagging(&op, &req),
            Op::PutBucketTagging(op) => bucket::put_tagging(self, op, req).await,
            Op::DeleteBucketTagging(op) => bucket::delete_tagging(self, &op, &req).await,
            Op::GetBucketPolicy(op) => policy::get(&op, &req),
            Op::GetBucketPolicyStatus(op) => policy::status(&op, &req),
            Op::PutBucketPolicy(op) => policy::put(self, op, req).await,
            Op::DeleteBucketPolicy(op) => policy::delete(self, &op, &req).await,
            Op::GetBucketEncryption(op) => bucket::get_encryption(self, &op, &req),
            Op::PutBucketEncryption(op) => bucket::put_encryption(self, op, req).await,
            Op::DeleteBucketEncryption(op) => bucket::delete_encryption(self, &op, &req).await,
            Op::GetBucketAcl(op) => bucket::get_acl(self, &op, &req),
            Op::PutBucketAcl(op) => attributes::put_bucket_acl(self, op, req).await,
            Op::DeleteBucketWebsite(op) => bucket::delete_website(&op, &req),
            Op::GetAbsentConfiguration(op) => bucket::get_unset_config(&op, &req),
            Op::ListObjects(op) => list::objects(self, &op, &req).await,
            Op::ListObjectsV2(op) => list::objects_v2(self, &op, &req).await,
            Op::ListObjectVersions(op) => list::versions(self, &op, &req).await,
            Op::DeleteObjects(op) => object::delete_many(self, &op, req).await,
            // Handled before dispatch, because a form's credential is in its body.
            Op::PostObject(_) => Err(ErrorCode::InternalError.into()),
            Op::GetObject(op) => object::get(self, &op, &req).await,
            Op::HeadObject(op) => object::head(self, &op, &req).await,
            Op::PutObject(op) => object::put(self, op, req).await,
            Op::DeleteObject(op) => object::delete(self, &op, &req).await,
            Op::CopyObject(op) => {
                let handler = Arc::clone(self);
                with_keep_alive(async move { copy::object(&handler, &op, &req).await }).await
            }
            Op::GetObjectAttributes(op) => attributes::get(self, &op, &req).await,
            Op::GetObjectTagging(op) => tagging::get(self, &op, &req).await,
            Op::PutObjectTagging(op) => tagging::put(self, &op, &req).await,
            Op::DeleteObjectTagging(op) => tagging::delete(self, &op, &req).await,
            Op::GetObjectAcl(op) => attributes::get_acl(self, &op, &req).await,
            Op::PutObjectAcl(op) => attributes::put_acl(self, op, req).await,
            Op::CreateMultipartUpload(op) => multipart::create(self, op, &req).await,
            Op::UploadPart(op) => multipart::upload_part(self, &op, req).await,
            Op::ListParts(op) => multipart::list_parts(self, &op, &req).await,
            Op::CompleteMultipartUpload(op) => multipart::complete(self, &op, req, &url()).await,
            Op::ListMultipartUploads(op) => uploads::list(self, &op, &req).await,
            Op::UploadPartCopy(op) => {
                let handler = Arc::clone(self);
                with_keep_alive(async move { copy::part(&handler, &op, &req).await }).await
            }
            Op::AbortMultipartUpload(op) => {
                let handler = Arc::clone(self);
                run_to_completion(async move { multipart::abort(&handler, &op, &req).await }).await
            }
            Op::NotImplemented(op) => Err(S3Error::not_implemented(op.name)),
        }
    }

    /// Renders an error.
    fn error_response(&self, error: &S3Error, head: &Parts, request_id: &str) -> S3Response {
        let status = error.code.status();
        let mut response = if status == StatusCode::NOT_MODIFIED {
            S3Response::empty(status)
        } else if head.method == Method::HEAD {
            // MinIO's SDKs use this header to distinguish a missing bucket from a missing key.
            S3Response::empty(status).with_header_str("x-minio-error-code", error.code.as_str())
        } else {
            let document = error.to_xml(head.uri.path(), request_id, &self.owner.id);
            S3Response::xml(status, document)
        };
        for (name, value) in &error.headers {
            response = response.with_header(name.clone(), value);
        }
        response
    }
}

/// Returns the request's URL as the client sent it, without the query.
pub(crate) fn request_url(head: &Parts, client: ClientConnection) -> String {
    let host = head.headers.get(HOST).and_then(|host| host.to_str().ok());
    let scheme = if client.secure { "https" } else { "http" };
    format!("{scheme}://{}{}", host.unwrap_or_default(), head.uri.path())
}

pub(crate) fn now() -> Timestamp {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    Timestamp::from_millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
