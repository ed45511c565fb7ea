//! Serves health probes and metrics, and passes all other requests to the S3 handler.

use std::sync::Arc;
use std::time::Instant;

use admission::Connection;
use bytes::Bytes;
use health::StopBlocker;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Extensions, HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body::Body;
use http_body_util::{Either, Full};
use iam::{IncomingBody, RequestInfo, ScrapeError};
use metrics_page::{Endpoint, ListFormat, Page};
use s3_types::ErrorCode;
use server_config::MetricsAccess;
use server_host::{host_gauges, process_stats};
use server_http::counters::Metrics;
use server_http::listen::{Caller, Service};

use crate::health::{HealthView, Probe, evaluate};

/// The node state that probes and metrics report.
pub trait MonitoredNode: Send + Sync + 'static {
    /// Returns this node's address, as `host:port`.
    fn address(&self) -> &str;

    /// Returns the health of this node and the erasure sets.
    fn health(&self) -> HealthView;

    /// Returns why this node must not stop, after asking the live nodes.
    fn check_stop(&self) -> impl Future<Output = Option<StopBlocker>> + Send;

    /// Lets each component write its metrics.
    fn write_metrics(&self, page: &mut Page);

    /// Checks that a bearer token authorizes reading metrics.
    ///
    /// # Errors
    ///
    /// Fails if the token is invalid or lacks the permission.
    fn may_scrape(
        &self,
        token: &str,
        headers: &HeaderMap,
        caller: Caller,
    ) -> Result<(), ScrapeError>;
}

/// Returns whether [`Router`] responds to a request with metrics, and never passes it on.
pub fn is_metrics_request(method: &Method, path: &str) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
        && path.starts_with("/minio/")
        && Endpoint::parse(path).is_some()
}

/// Handles probes and metrics, and records request metrics for the inner service.
pub struct Router<N, S> {
    node: Arc<N>,
    metrics: Arc<Metrics>,
    metrics_access: MetricsAccess,
    inner: S,
}

impl<N: MonitoredNode, S: Service> Router<N, S> {
    /// Wraps `inner`.
    pub fn new(
        node: Arc<N>,
        metrics: Arc<Metrics>,
        metrics_access: MetricsAccess,
        inner: S,
    ) -> Self {
        Self {
            node,
            metrics,
            metrics_access,
            inner,
        }
    }

    /// Handles a probe. Returns `None` for any other request.
    async fn try_probe(&self, method: &Method, uri: &Uri) -> Option<Response<Full<Bytes>>> {
        let probe = Probe::parse(uri.path(), uri.query())
            .filter(|_| matches!(*method, Method::GET | Method::HEAD))?;
        let stop_blocker = match probe {
            Probe::Maintenance => Box::pin(self.node.check_stop()).await,
            _ => None,
        };
        Some(probe_response(probe, &self.node.health(), stop_blocker))
    }

    /// Handles a metrics request. Returns `None` for any other.
    fn try_handle(
        &self,
        method: &Method,
        path: &str,
        query: Option<&str>,
        headers: &HeaderMap,
        caller: Caller,
    ) -> Option<Response<Full<Bytes>>> {
        if !path.starts_with("/minio/") {
            return None;
        }
        if !matches!(*method, Method::GET | Method::HEAD) {
            return None;
        }
        let endpoint = Endpoint::parse(path)?;
        let rejection = match self.check_token(headers, caller) {
            Err(error) if self.metrics_access == MetricsAccess::Token => {
                return Some(forbidden(error));
            }
            result => result.err(),
        };
        let is_unknown = endpoint == Endpoint::UnknownGroup;
        let mut page = Page::new(endpoint, self.node.address());
        match list_format(query, headers).filter(|_| page.is_v3()) {
            Some(format) => page.describe_as(format),
            None => page.hides_users = rejection.is_some(),
        }
        process_stats::write_metrics(&mut page);
        host_gauges::write_metrics(&mut page);
        self.metrics.write_metrics(&mut page);
        self.node.write_metrics(&mut page);
        let (kind, text) = page.finish();
        let mut response = Response::new(Full::from(text));
        if is_unknown {
            *response.status_mut() = StatusCode::NOT_FOUND;
        }
        let kind = HeaderValue::from_static(kind);
        response.headers_mut().insert(CONTENT_TYPE, kind);
        // A public page shows whether a token is valid, so guesses are throttled here too.
        if let Some(failure) = rejection.and_then(failed_login) {
            response.extensions_mut().insert(failure);
        }
        Some(response)
    }

    /// Charges a public metrics page, which grows with the number of buckets, until it is written.
    fn account_for_page(
        &self,
        page: Response<Full<Bytes>>,
        admission: &Connection,
    ) -> Response<Full<Bytes>> {
        if self.metrics_access == MetricsAccess::Token {
            admission.mark_authenticated();
            return page;
        }
        let len = usize::try_from(page.body().size_hint().lower()).unwrap_or(usize::MAX);
        if admission.try_reserve_memory(len).is_ok() {
            return page;
        }
        let text = "too many unauthenticated requests; retry later\n";
        let mut response = Response::new(Full::from(text));
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        response
    }

    fn check_token(&self, headers: &HeaderMap, caller: Caller) -> Result<(), ScrapeError> {
        let value = headers
            .get(AUTHORIZATION)
            .and_then(|value| value.to_str().ok());
        let token = value.and_then(|value| value.strip_prefix("Bearer "));
        let token = token.ok_or(ScrapeError::Denied)?;
        self.node.may_scrape(token.trim(), headers, caller)
    }
}

impl<N: MonitoredNode, S: Service> Service for Router<N, S> {
    type Body = Either<Full<Bytes>, S::Body>;

    async fn call(&self, request: Request<IncomingBody>, caller: Caller) -> Response<Self::Body> {
        let uri = request.uri();
        let headers = request.headers();
        if let Some(response) = self.try_probe(request.method(), uri).await {
            return response.map(Either::Left);
        }
        if let Some(mut handled) =
            self.try_handle(request.method(), uri.path(), uri.query(), headers, caller)
        {
            if let Some(admission) = request.extensions().get::<Arc<Connection>>()
                && handled.status().is_success()
            {
                handled = self.account_for_page(handled, admission);
            }
            return handled.map(Either::Left);
        }
        let started = Instant::now();
        let response = self.inner.call(request, caller).await;
        if let Some(operation) = operation(response.extensions()) {
            self.metrics
                .record_request(operation, response.status().as_u16(), started.elapsed());
            let info = response.extensions().get::<RequestInfo>();
            if info.and_then(|info| info.error_code)
                == Some(ErrorCode::RequestTimeTooSkewed.as_str())
            {
                self.metrics.skewed.inc();
            }
            if let Some(name) = info.and_then(|info| info.extension) {
                self.metrics.extensions.with_label_values(&[name]).inc();
            }
        }
        response.map(Either::Right)
    }
}

/// Returns the format of the metric descriptions, if the query asks for them with `list`.
///
/// As in MinIO, the request's `Content-Type` selects it.
fn list_format(query: Option<&str>, headers: &HeaderMap) -> Option<ListFormat> {
    let mut names = query?.split('&').filter_map(|pair| pair.split('=').next());
    let format = match headers.get(CONTENT_TYPE) {
        Some(kind) if kind == ListFormat::Json.content_type() => ListFormat::Json,
        _ => ListFormat::Markdown,
    };
    names.any(|name| name == "list").then_some(format)
}

/// Evaluates a health probe and builds its HTTP response.
pub fn probe_response(
    probe: Probe,
    view: &HealthView,
    stop_blocker: Option<StopBlocker>,
) -> Response<Full<Bytes>> {
    let result = evaluate(probe, view, stop_blocker);
    let mut response = Response::new(Full::default());
    *response.status_mut() =
        StatusCode::from_u16(result.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    for (name, value) in result.headers {
        if let Ok(value) = HeaderValue::try_from(value) {
            response.headers_mut().insert(name, value);
        }
    }
    response
}

fn forbidden(error: ScrapeError) -> Response<Full<Bytes>> {
    let text = match error {
        ScrapeError::SiteReplaced => {
            "this site serves only root, because its standby was promoted\n"
        }
        _ => "a valid bearer token is required\n",
    };
    let mut response = Response::new(Full::from(text));
    *response.status_mut() = StatusCode::FORBIDDEN;
    if let Some(failure) = failed_login(error) {
        response.extensions_mut().insert(failure);
    }
    response
}

fn failed_login(error: ScrapeError) -> Option<RequestInfo> {
    match error {
        ScrapeError::InvalidToken(name) => Some(RequestInfo {
            error_code: Some("InvalidBearerToken"),
            failed_login: Some(name),
            ..RequestInfo::default()
        }),
        ScrapeError::Denied | ScrapeError::SiteReplaced => None,
    }
}

/// Returns the S3 operation of a response, such as `PutObject`.
pub fn operation(extensions: &Extensions) -> Option<&'static str> {
    extensions.get::<RequestInfo>()?.operation
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    struct StubNode;

    impl MonitoredNode for StubNode {
        async fn check_stop(&self) -> Option<StopBlocker> {
            None
        }

        fn health(&self) -> HealthView {
            HealthView::default()
        }

        fn address(&self) -> &str {
            "a:1"
        }

        fn write_metrics(&self, _: &mut Page) {}

        fn may_scrape(&self, token: &str, _: &HeaderMap, _: Caller) -> Result<(), ScrapeError> {
            (token == "good").then_some(()).ok_or(ScrapeError::Denied)
        }
    }

    struct UnreachableService;

    impl Service for UnreachableService {
        type Body = Full<Bytes>;

        async fn call(
            &self,
            _request: Request<IncomingBody>,
            _caller: Caller,
        ) -> Response<Self::Body> {
            panic!("not reached by these tests")
        }
    }

    fn status(
        metrics_access: MetricsAccess,
        method: &Method,
        path: &str,
        token: &str,
    ) -> Option<u16> {
        let router = Router::new(
            Arc::new(StubNode),
            Arc::new(Metrics::new()),
            metrics_access,
            UnreachableService,
        );
        let mut headers = HeaderMap::new();
        headers.insert(AUTHORIZATION, HeaderValue::try_from(token).unwrap());
        let caller = Caller {
            address: ([127, 0, 0, 1], 1).into(),
            scheme: server_http::listen::Scheme::Http,
            is_tls13: false,
            via: "",
        };
        let probed = router
            .try_probe(method, &path.parse().unwrap())
            .now_or_never();
        let result = (probed.unwrap()).or(router.try_handle(method, path, None, &headers, caller));
        result.map(|response| response.status().as_u16())
    }

    #[test]
    fn metrics_require_valid_token_unless_public() {
        let good = "Bearer good";
        let table = [
            (MetricsAccess::Token, "", 403),
            (MetricsAccess::Token, "Bearer x.y.z", 403),
            (
                MetricsAccess::Token,
                good.trim_start_matches("Bearer "),
                403,
            ),
            (MetricsAccess::Token, good, 200),
            (MetricsAccess::Public, "", 200),
        ];
        for (metrics_access, token, expected) in table {
            let status = status(
                metrics_access,
                &Method::GET,
                "/minio/v2/metrics/cluster",
                token,
            );
            assert_eq!(status, Some(expected), "{metrics_access:?} {token}");
        }
    }

    #[test]
    fn handles_probes_and_passes_other_requests_on() {
        let table = [
            (Method::GET, "/minio/health/live", Some(200)),
            (Method::HEAD, "/minio/health/live", Some(200)),
            (Method::GET, "/minio/health/cluster", Some(503)),
            (Method::PUT, "/minio/health/live", None),
            (Method::GET, "/minio/health/else", None),
            (Method::GET, "/minio", None),
            (Method::GET, "/photos/minio/health/live", None),
        ];
        for (method, path, expected) in table {
            let status = status(MetricsAccess::Token, &method, path, "");
            assert_eq!(status, expected, "{method} {path}");
        }
    }
}
