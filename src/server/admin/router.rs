//! Entry point of the admin API. A request is authenticated and authorized before its body is read.

mod authorization;
mod body;
mod freshness;
pub(crate) mod table;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Weak};

use admin_types::error::ErrorResponse;
use admin_types::routes::{self, API_PREFIX, Property, Request as _};
use admin_types::standby::PROMOTION_HEADER;
use admission::Connection;
use auth::{Endpoint, Permit, RequestView};
use bulk::BulkService;
use bytes::Bytes;
use cluster_state::ClusterState;
use futures_util::future::{BoxFuture, OptionFuture};
use http::header::{AUTHORIZATION, CONNECTION, SERVER};
use http::request::Parts;
use http::{HeaderValue, Request};
use http_body_util::{Either, Full};
use hyper::body::Body;
use iam::{
    AuthenticatedRequest, ClientConnection, ConsoleRequest, Iam, IncomingBody, REQUEST_ID,
    RequestContext, RequestInfo, RequestInfoCell, RequestedChanges, new_request_id, request_span,
    run_to_completion,
};
use parking_lot::Mutex;
use s3_types::{Domains, ErrorCode, S3Error};
use sts::LdapProvider;
use tracing::Instrument;
use types::Timestamp;

use self::authorization::authorize;
use self::body::receive_body;
use self::table::Operation;
use crate::cluster::ClusterAdmin;
use crate::context::AdminContext;
use crate::context::response_keys::ResponseKeys;
use crate::replication::standby::describe_promotion;
use crate::response::{HttpResponse, JSON, http_response, to_json};

/// A response of more bytes than this holds its request slot until it has been written.
const UNACCOUNTED_RESPONSE_MAX: u64 = 64 << 10;

/// HTTP handler for the admin API.
pub struct AdminHandler {
    admin: Arc<ClusterAdmin>,
    iam: Arc<Iam>,
    cluster_state: Arc<ClusterState>,
    bulk: Arc<BulkService>,
    ldap: Option<Arc<LdapProvider>>,
    response_keys: Arc<ResponseKeys>,
}

impl AdminHandler {
    /// Creates the handler. `bulk` computes the previews of bulk jobs.
    pub fn new(
        admin: &Arc<ClusterAdmin>,
        bulk: &Arc<BulkService>,
        ldap: Option<Arc<LdapProvider>>,
    ) -> Self {
        Self {
            admin: Arc::clone(admin),
            iam: Arc::clone(&admin.node.iam),
            cluster_state: Arc::clone(&admin.node.cluster_state),
            bulk: Arc::clone(bulk),
            ldap,
            response_keys: Arc::default(),
        }
    }

    /// Handles one request.
    pub fn call(
        &self,
        request: Request<IncomingBody>,
        caller: ClientConnection,
    ) -> BoxFuture<'_, HttpResponse> {
        // Boxed so that the future is compiled in this crate and not again in the caller's.
        Box::pin(self.serve(request, caller))
    }

    async fn serve(
        &self,
        request: Request<IncomingBody>,
        caller: ClientConnection,
    ) -> HttpResponse {
        let (parts, incoming) = request.into_parts();
        let has_body = !incoming.is_end_stream();
        let id = new_request_id();
        let request_id = id.to_string();
        let mut served = RequestInfo {
            request_id: Some(id),
            ..RequestInfo::default()
        };
        let result = self.try_serve(&parts, incoming, caller, &mut served);
        let result = result.instrument(request_span(id)).await;
        let failed = result.is_err();
        let error = result.as_ref().err();
        let may_be_former_primary = error
            .is_some_and(|error| error.code == ErrorCode::InvalidAccessKeyId)
            && parts.uri.path().strip_prefix(API_PREFIX)
                == Some(routes::GetStandbyStatus::ROUTE.path);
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
    ) -> Result<HttpResponse, S3Error> {
        // Newer clients fall back to v3 when they receive a version mismatch error.
        let path =
            routes::route_path(parts.uri.path()).ok_or(ErrorCode::XMinioAdminVersionMismatch)?;
        let query = parts.uri.query().unwrap_or_default();
        let now = self.cluster_state.now();
        let identified = self.authenticate(parts, now).await?;
        let operation = table::parse(parts.method.as_str(), path, query)?;
        served.is_admin_change = operation.is_change();
        let route = operation.route();
        let is_console = is_console(parts);
        let mut admit = |identified: &AuthenticatedRequest| {
            let context = || iam::base_conditions(&parts.headers, caller, now);
            let requester = Arc::new(self.iam.request_context(identified, context));
            served.ctx = Some(Arc::clone(&requester));
            let keyring = &self.admin.node.keyring;
            let permit = authorize(&requester, identified, &*operation, keyring, is_console)?;
            Ok::<_, S3Error>((requester, permit))
        };
        admit(&identified)?;
        let connection = Connection::of(parts)?;
        let verified = identified.verified.as_ref();
        let (body, slot) = receive_body(incoming, route, connection, verified, is_console).await?;
        let proposal =
            OptionFuture::from(operation.is_change().then(|| connection.begin_proposal()));
        let proposal = proposal.await.transpose()?;
        // Authorize again: access may have been revoked while the client delayed the body.
        let identified = self.authenticate_locally(parts, now).await?;
        let admitted = admit(&identified)?;
        let changes = served.changes.get_or_insert_default().clone();
        RequestInfoCell::publish(parts, served);
        let ctx = AdminContext {
            body,
            changes: changes.clone(),
            slot: slot.as_ref().map_or_else(Weak::new, Arc::downgrade),
            ..self.new_context(parts, caller, now, &identified, admitted)?
        };
        let access_key = ctx.access_key().to_owned();
        let action = ctx.permit.action().as_str();
        let user = ctx.parent_user().to_owned();
        let result = execute(operation, ctx, slot.clone()).await;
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
            let query = (!query.is_empty()).then(|| iam::redact_query(query));
            tracing::info!(
                user,
                access_key,
                action,
                route = path,
                query = query.as_deref(),
                changes = changes.summary().as_deref(),
                error,
                "admin API change requested"
            );
        }
        result
    }

    /// Returns the context of an authorized request, without its body.
    fn new_context(
        &self,
        parts: &Parts,
        client: ClientConnection,
        now: Timestamp,
        identified: &AuthenticatedRequest,
        (requester, permit): (Arc<RequestContext>, Permit),
    ) -> Result<AdminContext, S3Error> {
        let node = &self.admin.node;
        let if_revision = parts.headers.get(s3_types::IF_REVISION);
        let if_revision =
            if_revision.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
        Ok(AdminContext {
            secret: self.iam.secret(identified).ok_or(ErrorCode::AccessDenied)?,
            permit,
            requester,
            base_conditions: iam::base_conditions(&parts.headers, client, now),
            now,
            state: Arc::clone(&identified.state),
            admin: Arc::clone(&self.admin),
            cluster_state: Arc::clone(&self.cluster_state),
            keyring: Arc::clone(&node.keyring),
            replicator: Arc::clone(&node.replicator),
            bulk: Arc::clone(&self.bulk),
            client,
            session_token: session_token(parts, identified)
                .unwrap_or_default()
                .to_owned(),
            ldap: self.ldap.clone(),
            connection: Arc::clone(Connection::of(parts)?),
            response_keys: Arc::clone(&self.response_keys),
            is_console: is_console(parts),
            has_strict_parser: s3_types::has_strict_parser(&parts.headers),
            body: Bytes::new(),
            if_revision: Mutex::new(if_revision),
            response_headers: Mutex::default(),
            changes: RequestedChanges::default(),
            slot: Weak::new(),
        })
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

/// Runs the handler, which holds `slot` even if it outlives the client.
async fn execute(
    operation: Box<dyn Operation>,
    ctx: AdminContext,
    slot: Option<Arc<admission::Permit>>,
) -> Result<HttpResponse, S3Error> {
    let outlives_client = operation.route().has(Property::OutlivesClient);
    let work = async move {
        let _slot = slot;
        let response = operation.run(&ctx).await?;
        ctx.finish(response).await
    };
    if outlives_client {
        run_to_completion(work).await
    } else {
        work.await
    }
}

fn is_console(parts: &Parts) -> bool {
    parts.extensions.get::<ConsoleRequest>().is_some()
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

fn error_response(error: &S3Error, parts: &Parts, request_id: &str) -> HttpResponse {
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
    let body = Either::Left(Full::from(to_json(&document).unwrap_or_default()));
    http_response(error.code.status(), Some(JSON), body)
}
