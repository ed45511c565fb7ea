//! Routes admin API and STS requests, which share the S3 port.

use std::sync::Arc;

use admin::{AdminHandler, ResponseBody};
use admin_types::routes::is_admin_path;
use cluster_state::ClusterState;
use http::{Request, Response};
use http_body_util::Either;
use iam::IncomingBody;
use s3_types::Domains;
use server_config::Config;
use server_http::cors::BucketRulesLookup;
use server_http::listen::{Caller, Service, to_client_connection};
use sts::StsHandler;

/// Returns the lookup of bucket CORS rules.
///
/// The server's own endpoints are also reachable under a bucket's host name. A bucket's rules must
/// not open them to other origins.
pub(crate) fn bucket_cors_rules(
    config: &Config,
    cluster_state: &Arc<ClusterState>,
) -> BucketRulesLookup {
    let domains = Domains::new(config.domains.iter().map(String::as_str));
    let cluster_state = Arc::clone(cluster_state);
    Box::new(move |request| {
        let path = request.uri().path();
        if path.starts_with("/minio/") || StsHandler::handles(request) {
            return None;
        }
        let name = domains.request_bucket(path, request.headers())?;
        cluster_state
            .view()
            .buckets
            .get(name.as_str())?
            .cors
            .clone()
    })
}

/// Serves admin and STS requests, and passes all others to the inner service.
pub(crate) struct AdminRouter<S> {
    admin: AdminHandler,
    sts: StsHandler,
    inner: S,
}

impl<S> AdminRouter<S> {
    pub(crate) fn new(admin: AdminHandler, sts: StsHandler, inner: S) -> Self {
        Self { admin, sts, inner }
    }
}

impl<S: Service> Service for AdminRouter<S> {
    type Body = Either<ResponseBody, S::Body>;

    async fn call(&self, request: Request<IncomingBody>, caller: Caller) -> Response<Self::Body> {
        if is_admin_path(request.uri().path()) {
            let response = self.admin.call(request, to_client_connection(caller)).await;
            response.map(Either::Left)
        } else if StsHandler::handles(&request) {
            // Boxed, or this large future would inflate that of every S3 request, which is copied
            // twice.
            let response = Box::pin(self.sts.call(request, to_client_connection(caller))).await;
            response.map(|body| Either::Left(Either::Left(body)))
        } else {
            self.inner.call(request, caller).await.map(Either::Right)
        }
    }
}
