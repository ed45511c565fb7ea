//! Connects the website service to its port, the API stack and the cluster state.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use admin::update::Process;
use admin_types::standby::{REPLACED_SITE_REFUSAL, SiteRole};
use cluster_state::{ClusterState, Shared};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::Request;
use http_body_util::BodyExt;
use iam::IncomingBody;
use s3_types::{ErrorCode, S3Error, Website};
use server_config::Config;
use server_host::tasks::TaskGroup;
use server_http::counters::Metrics;
use server_http::listen::{Caller, HttpServer, Service};
use server_http::website::{PageResponse, WebsiteBackend, WebsiteService};
use server_node::reloadable::Reloadable;
use server_telemetry::startup_gate::StartupGate;
use tokio::net::TcpListener;
use tokio::sync::watch;
use types::BucketName;

/// The name under which a restart hands over the website sockets.
const SOCKET_PURPOSE: &str = "website";

/// The website port.
pub(crate) struct WebsiteListener {
    gate: StartupGate<Arc<Reloadable<WebsiteService>>>,
    /// Empty if websites are off.
    pub(crate) addresses: Vec<SocketAddr>,
}

impl WebsiteListener {
    /// Starts listening, if configured, with the TLS settings and limits of `server`.
    pub(crate) async fn start(
        config: &Config,
        process: &Process,
        server: &HttpServer<impl Service>,
        stop: &watch::Receiver<bool>,
        tasks: &TaskGroup,
    ) -> io::Result<Self> {
        let mut port = Self {
            gate: StartupGate::without_status(process.is_restarted()),
            addresses: Vec::new(),
        };
        if let Some(address) = &config.website_address {
            let listeners = process.listen(SOCKET_PURPOSE, address).await?;
            port.addresses
                .extend(listeners.iter().flat_map(TcpListener::local_addr));
            let server = server.with_service(port.gate.clone());
            tasks.spawn_finite(
                "website port",
                server.serve(listeners, stop.clone()).map(drop),
            );
        }
        Ok(port)
    }

    /// Starts serving websites through `api`.
    pub(crate) fn open<S: Service>(
        &self,
        config: &Config,
        cluster_state: &Arc<ClusterState>,
        metrics: &Metrics,
        api: &Arc<S>,
    ) {
        if self.addresses.is_empty() {
            return;
        }
        let backend: Arc<dyn WebsiteBackend> = Arc::new(NodeBackend {
            api: Arc::clone(api),
            cluster_state: Arc::clone(cluster_state),
        });
        let requests = metrics.website_requests.clone();
        let build = move |config: &Config| WebsiteService {
            hosts: config
                .website_endpoint()
                .map(|endpoint| endpoint.hosts)
                .unwrap_or_default(),
            proxies: config.trust.proxies.clone(),
            backend: Arc::clone(&backend),
            requests: requests.clone(),
        };
        self.gate
            .open(Reloadable::new(config.clone(), cluster_state, build));
    }
}

struct NodeBackend<S> {
    api: Arc<S>,
    cluster_state: Arc<ClusterState>,
}

impl<S: Service> WebsiteBackend for NodeBackend<S> {
    fn configuration(&self, bucket: &BucketName) -> Result<Option<Shared<Website>>, S3Error> {
        let state = self.cluster_state.view();
        // Redirects are served without an S3 request, which would be rejected.
        if self.cluster_state.site_role(&state) == SiteRole::Replaced {
            return Err(S3Error::new(
                ErrorCode::ServiceUnavailable,
                REPLACED_SITE_REFUSAL,
            ));
        }
        let bucket = state.buckets.get(bucket.as_str());
        Ok(bucket.and_then(|bucket| bucket.website.clone()))
    }

    fn send(&self, request: Request<IncomingBody>, caller: Caller) -> BoxFuture<'_, PageResponse> {
        Box::pin(async move {
            let response = self.api.call(request, caller).await;
            response.map(|body| body.map_err(Into::into).boxed_unsync())
        })
    }
}
