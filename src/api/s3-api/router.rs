//! The entry point of the S3 API: authenticates, parses, authorizes and dispatches each request.

mod keep_alive;
mod stale;

use std::sync::Arc;

use admission::Connection;
use auth::{Endpoint, Identity, RequestView};
use bucket_settings::SettingKind as Kind;
use futures_util::future::BoxFuture;
use http::header::{CONNECTION, EXPECT, HeaderName, SERVER, VARY, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use iam::{
    ClientConnection, IncomingBody, REQUEST_ID, RequestInfo, WebsiteRequest, new_request_id,
    request_span, run_to_completion,
};
use s3_types::{ErrorCode, Extension, Op, S3Error};
use tracing::Instrument;

use self::keep_alive::with_keep_alive;
use self::stale::StaleBucketCheck;
use crate::archive::{snowball, zip};
use crate::bucket::settings;
use crate::handler::{self, S3Handler};
use crate::object::{self, attributes, force_delete, foreign, form, lock, tagging};
use crate::request::body::BodyState;
use crate::request::early_document::EarlyDocument;
use crate::request::{HttpRequest, S3Request, authorization, request_url};
use crate::response::{ResponseBody, S3Response};
use crate::{bucket, copy, events, list, multipart, revision};

const HOST_ID: HeaderName = HeaderName::from_static("x-amz-id-2");

impl S3Handler {
    /// Serves one request.
    ///
    /// Dropping the future cancels a write that has no sequence number yet. A commit that has
    /// started runs to completion.
    pub fn call<'d>(
        self: &'d Arc<Self>,
        request: Request<IncomingBody>,
        client: ClientConnection,
    ) -> BoxFuture<'d, Response<ResponseBody>> {
        // Boxed so that this future, which contains every operation, is compiled here and not again
        // in the calling crate.
        Box::pin(self.serve(request, client))
    }

    async fn serve(
        self: &Arc<Self>,
        request: Request<IncomingBody>,
        client: ClientConnection,
    ) -> Response<ResponseBody> {
        let (head, incoming) = request.into_parts();
        let id = new_request_id();
        let request_id = id.to_string();
        let span = request_span(id);
        let tracker = head.extensions.get().cloned();
        let body_state = match Connection::of(&head) {
            Ok(admission) => BodyState::new(&incoming, self.body_idle_timeout, admission, tracker),
            Err(error) => return self.error_response(&error, &head, &request_id).finish(),
        };
        // An empty body with `Preconditions` gets no `100 Continue`. awscli and boto3 then misread
        // the next response on the connection, so it must be closed.
        let skipped_continue = body_state.is_complete() && head.headers.contains_key(EXPECT);
        let mut info = RequestInfo {
            request_id: Some(id),
            operation: Some("Unknown"),
            ..RequestInfo::default()
        };
        let result = self.handle(&head, client, incoming, &body_state, &mut info);
        let mut result = result.instrument(span).await;
        // A write has taken effect by now. The charge for its body covers its response.
        if head.method == Method::GET {
            result = result.and_then(|response| response.charge_memory(&body_state.admission));
        }
        info.record_error(result.as_ref().err(), &head);
        // Unread body bytes would be parsed as the next request.
        let close = skipped_continue || (result.is_err() && !body_state.is_complete());
        let mut builder =
            result.unwrap_or_else(|error| self.error_response(&error, &head, &request_id));
        if close {
            builder = builder.with_header(CONNECTION, "close");
        }
        if zip::may_depend_on_header(&head) {
            builder = builder.with_header(VARY, zip::EXTRACT_HEADER);
        }
        builder = foreign::with_server_id(builder, &head.headers, self);
        builder = foreign::with_readiness(builder, &head.headers)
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
        incoming: IncomingBody,
        body_state: &BodyState,
        info: &mut RequestInfo,
    ) -> Result<S3Response, S3Error> {
        let mut now = self.cluster_state.now();
        let path = head.uri.path();
        let query = head.uri.query().unwrap_or_default();
        let view = RequestView {
            method: &head.method,
            path,
            query,
            headers: &head.headers,
        };
        // Errors in the request are reported only after those in its signature.
        let request = s3_types::parse(&head.method, path, query, &head.headers, &self.domains);
        let endpoint = match &request {
            Ok(request) if precedes_region_lookup(&request.op) => Endpoint::s3(None),
            _ => self.endpoint(),
        };
        let authenticate = |now| self.iam.authenticate(&view, &self.domains, endpoint, now);
        let mut is_stale = handler::is_stale(&self.cluster_state);
        let mut authenticated = authenticate(now).await?;
        let admission = &body_state.admission;
        let bucket = request
            .as_ref()
            .ok()
            .and_then(|request| request.op.bucket());
        self.iam.admit(admission, &authenticated, bucket).await?;
        self.iam.end_on_revocation(admission, &authenticated, now);
        let request = request?;
        info.operation = Some(request.op.name());
        info.extension = request.extension_name();
        if let (Some(tracker), Some(bucket)) = (&body_state.tracker, request.op.bucket())
            && authenticated.state.buckets.contains_key(bucket.as_str())
        {
            tracker.begin(bucket.as_str(), request.op.name(), now);
        }
        if let Op::PostObject(op) = &request.op {
            request.check_requirements(&self.owner)?;
            let form_request = form::FormRequest {
                head,
                bucket: &op.bucket,
                body_headers: &request.body,
            };
            return Box::pin(form::post(
                self,
                form_request,
                client,
                incoming,
                body_state,
                info,
            ))
            .await;
        }
        admission.charge_user()?;
        if takes_slot_first(&request.op, &authenticated.identity)
            && admission.acquire_request_slot().await?
        {
            now = self.cluster_state.now();
            is_stale = handler::is_stale(&self.cluster_state);
            authenticated = authenticate(now).await?;
        }
        let http = HttpRequest {
            head,
            client,
            incoming: Some(incoming),
            body_state,
        };
        let (op, mut req) = self
            .authorize_request(http, request, authenticated, now, info)
            .await?;
        let ctx = Arc::clone(&req.ctx);
        let state = Arc::clone(&req.state);
        let is_website = head.extensions.get::<WebsiteRequest>().is_some();
        let object = authorization::looked_up_key(&op).filter(|(bucket, _)| {
            !is_website || authorization::depends_on_tags(&ctx, &state, bucket)
        });
        let stale_check = StaleBucketCheck::for_op(&op, &state, is_stale);
        let bucket_revision = revision::of_bucket(&head.method, &op, &state);
        let mut result = match req.extension.take() {
            None => self.dispatch(op, req, || request_url(head, client)).await,
            Some(extension) => Box::pin(self.dispatch_extension(*extension, op, req)).await,
        };
        if let Some(stale_check) = stale_check {
            result = Box::pin(stale_check.verify(self, result)).await;
        }
        revision::add(result, bucket_revision)
            .map_err(|error| authorization::mask_not_found(&ctx, &state, object, error))
    }

    #[expect(clippy::too_many_lines, reason = "one arm per operation")]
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
                self.run_detached(req, |handler, req| async move {
                    bucket::delete(&handler, &op, &req).await
                })
                .await
            }
            Op::GetBucketLocation(op) => bucket::get_location(self, &op, &req),
            Op::GetBucketVersioning(op) => settings::get(self, &op, &req, Kind::Versioning),
            Op::PutBucketVersioning(op) => settings::put(self, op, req, Kind::Versioning).await,
            Op::GetObjectLockConfiguration(op) => settings::get(self, &op, &req, Kind::ObjectLock),
            Op::PutObjectLockConfiguration(op) => {
                settings::put(self, op, req, Kind::ObjectLock).await
            }
            Op::GetBucketTagging(op) => settings::get(self, &op, &req, Kind::Tags),
            Op::PutBucketTagging(op) => settings::put(self, op, req, Kind::Tags).await,
            Op::DeleteBucketTagging(op) => settings::delete(self, &op, &req, Kind::Tags).await,
            Op::GetBucketPolicy(op) => settings::get(self, &op, &req, Kind::Policy),
            Op::GetBucketPolicyStatus(op) => settings::policy_status(&op, &req),
            Op::PutBucketPolicy(op) => settings::put(self, op, req, Kind::Policy).await,
            Op::DeleteBucketPolicy(op) => settings::delete(self, &op, &req, Kind::Policy).await,
            Op::GetBucketEncryption(op) => settings::get(self, &op, &req, Kind::Encryption),
            Op::PutBucketEncryption(op) => settings::put(self, op, req, Kind::Encryption).await,
            Op::DeleteBucketEncryption(op) => {
                settings::delete(self, &op, &req, Kind::Encryption).await
            }
            Op::GetBucketLifecycleConfiguration(op) => {
                settings::get(self, &op, &req, Kind::Lifecycle)
            }
            Op::PutBucketLifecycleConfiguration(op) => {
                settings::put(self, op, req, Kind::Lifecycle).await
            }
            Op::DeleteBucketLifecycle(op) => {
                settings::delete(self, &op, &req, Kind::Lifecycle).await
            }
            Op::GetBucketNotificationConfiguration(op) => {
                settings::get(self, &op, &req, Kind::Notification)
            }
            Op::PutBucketNotificationConfiguration(op) => {
                settings::put(self, op, req, Kind::Notification).await
            }
            Op::ListenBucketNotification(_) | Op::ListenNotification(_) => {
                events::listen(self, &op, req)
            }
            Op::GetBucketReplication(op) => settings::get(self, &op, &req, Kind::Replication),
            Op::PutBucketReplication(op) => bucket::replication::put(self, op, req).await,
            Op::DeleteBucketReplication(op) => bucket::replication::delete(self, &op, &req).await,
            Op::CheckBucketReplication(op) => bucket::replication::check(self, &op, &req).await,
            Op::GetBucketReplicationMetrics(op) => {
                bucket::replication::metrics(self, &op, &req).await
            }
            Op::ResetBucketReplication(op) => {
                bucket::replication::start_resync(self, op, &req).await
            }
            Op::GetBucketReplicationResyncStatus(op) => {
                bucket::replication::resync_status(&op, &req)
            }
            Op::GetBucketCors(op) => settings::get(self, &op, &req, Kind::Cors),
            Op::PutBucketCors(op) => settings::put(self, op, req, Kind::Cors).await,
            Op::DeleteBucketCors(op) => settings::delete(self, &op, &req, Kind::Cors).await,
            Op::GetPublicAccessBlock(op) => settings::get(self, &op, &req, Kind::PublicAccessBlock),
            Op::PutPublicAccessBlock(op) => {
                settings::put(self, op, req, Kind::PublicAccessBlock).await
            }
            Op::DeletePublicAccessBlock(op) => {
                settings::delete(self, &op, &req, Kind::PublicAccessBlock).await
            }
            Op::GetBucketOwnershipControls(op) => settings::get(self, &op, &req, Kind::Ownership),
            Op::PutBucketOwnershipControls(op) => {
                settings::put(self, op, req, Kind::Ownership).await
            }
            Op::DeleteBucketOwnershipControls(op) => {
                settings::delete(self, &op, &req, Kind::Ownership).await
            }
            Op::GetBucketAcl(op) => settings::get(self, &op, &req, Kind::Acl),
            Op::PutBucketAcl(op) => settings::put(self, op, req, Kind::Acl).await,
            Op::GetBucketWebsite(op) => settings::get(self, &op, &req, Kind::Website),
            Op::PutBucketWebsite(op) => settings::put(self, op, req, Kind::Website).await,
            Op::DeleteBucketWebsite(op) => settings::delete(self, &op, &req, Kind::Website).await,
            Op::GetAbsentConfiguration(op) => bucket::get_unset_config(&op, &req),
            Op::ListObjects(op) => list::objects(self, &op, &req).await,
            Op::ListObjectsV2(op) => list::objects_v2(self, &op, &req).await,
            Op::ListObjectVersions(op) => list::versions(self, &op, &req).await,
            Op::DeleteObjects(op) => object::delete::delete_many(self, &op, req).await,
            // Handled before dispatch, because a form's credential is in its body.
            Op::PostObject(_) => Err(ErrorCode::InternalError.into()),
            Op::GetObject(op) => object::read::get(self, &op, &req).await,
            Op::HeadObject(op) => object::read::head(self, &op, &req).await,
            Op::PutObject(op) => object::put::put(self, op, req).await,
            Op::DeleteObject(op) => object::delete::delete(self, &op, &req).await,
            Op::CopyObject(op) => {
                let handler = Arc::clone(self);
                with_keep_alive(
                    |early| async move { copy::object(&handler, &op, &req, early).await },
                )
                .await
            }
            Op::GetObjectAttributes(op) => attributes::get(self, &op, &req).await,
            Op::GetObjectTagging(op) => tagging::get(self, &op, &req).await,
            Op::PutObjectTagging(op) => tagging::put(self, &op, &req).await,
            Op::DeleteObjectTagging(op) => tagging::delete(self, &op, &req).await,
            Op::GetObjectRetention(op) => lock::get_retention(self, &op, &req).await,
            Op::GetObjectLegalHold(op) => lock::get_legal_hold(self, &op, &req).await,
            Op::PutObjectRetention(op) | Op::PutObjectLegalHold(op) => {
                lock::put(self, &op, &req).await
            }
            Op::GetObjectAcl(op) => attributes::get_acl(self, &op, &req).await,
            Op::PutObjectAcl(op) => attributes::put_acl(self, op, req).await,
            Op::CreateMultipartUpload(op) => multipart::create(self, op, &req).await,
            Op::UploadPart(op) => multipart::upload_part(self, &op, req).await,
            Op::ListParts(op) => multipart::list_parts(self, &op, &req).await,
            Op::CompleteMultipartUpload(op) => multipart::complete(self, &op, req, &url()).await,
            Op::ListMultipartUploads(op) => multipart::list_uploads(self, &op, &req).await,
            Op::UploadPartCopy(op) => {
                let handler = Arc::clone(self);
                with_keep_alive(|early| async move { copy::part(&handler, &op, &req, early).await })
                    .await
            }
            Op::AbortMultipartUpload(op) => {
                self.run_detached(req, |handler, req| async move {
                    multipart::abort(&handler, &op, &req).await
                })
                .await
            }
            Op::NotImplemented(op) => Err(S3Error::not_implemented(op.name)),
        }
    }

    async fn dispatch_extension(
        self: &Arc<Self>,
        extension: Extension,
        op: Op,
        mut req: S3Request,
    ) -> Result<S3Response, S3Error> {
        match (extension, op) {
            (Extension::ForceDelete, Op::DeleteBucket(op)) => {
                force_delete::empty_bucket(self, &op.bucket, &mut req).await?;
                self.run_detached(req, |handler, req| async move {
                    bucket::delete(&handler, &op, &req).await
                })
                .await
            }
            (Extension::ForceDelete, Op::DeleteObject(op)) => {
                force_delete::delete_tree(self, &op, &mut req).await
            }
            (Extension::Snowball(options), Op::PutObject(op)) => {
                snowball::extract(self, op, options, req).await
            }
            (Extension::ZipMember(path), Op::GetObject(op)) => {
                zip::get(self, &op, &path, &req).await
            }
            (Extension::ZipMember(path), Op::HeadObject(op)) => {
                zip::head(self, &op, &path, &req).await
            }
            (Extension::ZipListing(key), Op::ListObjectsV2(op)) => {
                zip::list(self, &op, &key, &req).await
            }
            // The parser produces no other pair.
            _ => Err(ErrorCode::InternalError.into()),
        }
    }

    /// Runs an operation that must finish even if the client disconnects. It keeps its request slot.
    async fn run_detached<F>(
        self: &Arc<Self>,
        req: S3Request,
        work: impl FnOnce(Arc<Self>, S3Request) -> F,
    ) -> Result<S3Response, S3Error>
    where
        F: Future<Output = Result<S3Response, S3Error>> + Send + 'static,
    {
        let connection = Arc::clone(&req.body_state.admission);
        run_to_completion(connection.keep_charged(work(Arc::clone(self), req))).await
    }

    /// Renders an error.
    fn error_response(&self, error: &S3Error, head: &Parts, request_id: &str) -> S3Response {
        let status = error.code.status();
        let mut response = if status == StatusCode::NOT_MODIFIED {
            S3Response::empty(status)
        } else if head.method == Method::HEAD {
            // MinIO's SDKs use this header to distinguish a missing bucket from a missing key.
            S3Response::empty(status)
                .with_header_str("x-minio-error-code", error.code.as_str())
                // AWS's SDKs look up a bucket's region with an anonymous HeadBucket.
                .with_header(iam::BUCKET_REGION, self.region())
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

/// Returns whether a request acquires its request slot before it is authorized.
///
/// Some bodies are read before authorization. Any caller could hold a request slot by withholding
/// them, so an anonymous request acquires one later. A user's event stream would hold it
/// indefinitely, and has a limit of its own.
fn takes_slot_first(op: &Op, caller: &Identity) -> bool {
    match caller {
        Identity::Anonymous => EarlyDocument::parser(op).is_none(),
        _ => !op.is_listen(),
    }
}

/// Returns whether clients send an operation before they know the server's region, so that its
/// signature may name any.
fn precedes_region_lookup(op: &Op) -> bool {
    matches!(
        op,
        Op::ListBuckets(_) | Op::CreateBucket(_) | Op::HeadBucket(_) | Op::GetBucketLocation(_)
    )
}
