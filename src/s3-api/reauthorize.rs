//! Authorises a request again once its body has arrived.
//!
//! The client decides how long a body takes. Meanwhile its credential may be revoked, its policies
//! changed, or its bucket replaced. Handlers therefore read documents with
//! [`S3Request::read_document`] and object data through [`ReauthorizedBody`].

use std::sync::Arc;

use bytes::Bytes;
use cluster_state::State;
use iam::RequestContext;
use s3_types::{ErrorCode, Op, S3Error};
use store::{Body, ObjectMetadata};

use crate::body::RequestBody;
use crate::handler::{S3Handler, S3Request, now};
use crate::policy::{self, Grant};
use crate::route::required_action;

/// How long an authorization is reused while the cluster state is unchanged, in milliseconds.
const AUTHORIZATION_TTL_MS: u64 = 1000;

/// The result of authorizing a request against the current cluster state.
struct Authorization {
    ctx: RequestContext,
    state: Arc<State>,
    grant: Option<Grant>,
}

impl S3Request {
    /// Reads the request's XML or JSON body, then authorises the request again.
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
        now().as_millis().abs_diff(self.now.as_millis()) < AUTHORIZATION_TTL_MS
            && Arc::ptr_eq(&self.state, &handler.cluster_state.view())
    }

    /// Fails as a new request would, or with `NoSuchBucket` if the bucket was replaced.
    async fn authorize_now(&self, handler: &S3Handler) -> Result<Authorization, S3Error> {
        let op = self.write_op.as_deref().ok_or(ErrorCode::InternalError)?;
        let action = required_action(op).ok_or(ErrorCode::InternalError)?;
        let (ctx, state) = handler.iam.reauthenticate(&self.ctx, now()).await?;
        let grant = policy::authorize_op(handler, &ctx, &state, op, action).await?;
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

    fn finish(&mut self, md5: [u8; 16]) -> Result<ObjectMetadata, S3Error> {
        self.body.finish(md5)
    }
}
