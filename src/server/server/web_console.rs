//! Connects the web console to its port, the API stack and the cluster state.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use admin::update::Process;
use cluster_state::ClusterState;
use console::{
    ApiSettings, AssetPack, Backend, BrowserSupport, Console, ConsoleOptions, ConsoleResponse,
    CookieKey,
};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::Request;
use http_body_util::BodyExt;
use iam::IncomingBody;
use parking_lot::Mutex;
use server_config::{Address, Config};
use server_host::certs::trust::client_config;
use server_host::tasks::TaskGroup;
use server_http::counters::Metrics;
use server_http::listen::{Caller, HttpServer, Service};
use server_import::{ImportGate, Importer};
use server_node::local_node::LocalNode;
use server_node::reloadable::effective_config;
use server_telemetry::log_buffer::LogBuffer;
use server_telemetry::startup_gate::StartupGate;
use sts::OidcProvider;
use support::tick;
use tokio::net::TcpListener;
use tokio::sync::watch;
use types::Timestamp;

/// The browser application, as listed by `build.rs`.
const ASSETS: AssetPack = include!(concat!(env!("OUT_DIR"), "/console_assets.rs"));
/// The name under which a restart hands over the console's sockets.
const SOCKET_PURPOSE: &str = "console";
/// The region to sign for if the server accepts any.
const DEFAULT_REGION: &str = "us-east-1";
/// How often to check that a session signing key exists.
const SESSION_KEY_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The console port.
pub(crate) struct ConsoleListener {
    gate: StartupGate<ImportGate<Console>>,
    /// Empty if the console is off.
    pub(crate) addresses: Vec<SocketAddr>,
}

impl ConsoleListener {
    /// Starts listening, unless disabled, with the TLS settings and limits of `server`.
    pub(crate) async fn start(
        config: &Config,
        process: &Process,
        log: &Arc<LogBuffer>,
        server: &HttpServer<impl Service>,
        stop: &watch::Receiver<bool>,
        tasks: &TaskGroup,
    ) -> io::Result<Self> {
        let mut console = Self {
            gate: StartupGate::new(process.is_restarted(), log),
            addresses: Vec::new(),
        };
        if let Some(listeners) = listen(config, process).await? {
            console.addresses = listeners
                .iter()
                .flat_map(|listener| listener.local_addr())
                .collect();
            let server = server.with_service(console.gate.clone());
            tasks.spawn_finite(
                "console port",
                server.serve(listeners, stop.clone()).map(drop),
            );
        }
        Ok(console)
    }

    /// Starts serving the console through `api`, and returns the service for the S3 port.
    pub(crate) fn open<S: Service>(
        &self,
        config: &Config,
        node: &LocalNode,
        importer: &Arc<Importer>,
        metrics: Arc<Metrics>,
        api: Arc<S>,
        tasks: &TaskGroup,
    ) -> BrowserSupport<Arc<S>> {
        let port = self.addresses.first().map(SocketAddr::port);
        if port.is_some() {
            let backend: Arc<dyn Backend> = Arc::new(NodeBackend {
                api: Arc::clone(&api),
                config: config.clone(),
                cluster_state: Arc::clone(&node.cluster_state),
                settings: Mutex::default(),
            });
            tasks.spawn("session key", maintain_session_key(Arc::clone(&backend)));
            let options = ConsoleOptions {
                config: config.console.clone(),
                proxies: config.trust.proxies.clone(),
                deployment: node.cluster_state.view().deployment.clone(),
                s3_port: node.listening.first().map_or(0, SocketAddr::port),
                assets: ASSETS,
                metrics,
            };
            let console = Console::new(options, backend);
            self.gate.open(ImportGate::new(importer, console));
        }
        BrowserSupport::new(api, config.console.clone(), port)
    }
}

/// Binds the console's port, or returns `None` if there is no console.
///
/// # Errors
///
/// Fails only on an address that the operator chose. A default console must not stop the S3 API.
async fn listen(config: &Config, process: &Process) -> io::Result<Option<Vec<TcpListener>>> {
    let Some(address) = &config.console.address else {
        return Ok(None);
    };
    if config.console.is_address_explicit {
        return process.listen(SOCKET_PURPOSE, address).await.map(Some);
    }
    let listeners = listen_with_fallback(config, process, address).await;
    if let Err(error) = &listeners {
        tracing::warn!(%error, "failed to start the web console; set --console-address");
    }
    Ok(listeners.ok())
}

/// Binds `preferred`, or else a free port on its host. An in-place restart keeps either port.
async fn listen_with_fallback(
    config: &Config,
    process: &Process,
    preferred: &Address,
) -> io::Result<Vec<TcpListener>> {
    let any_port = Address {
        host: preferred.host.clone(),
        port: 0,
    };
    if *preferred != any_port && !process.has_inherited(SOCKET_PURPOSE, &any_port) {
        match process.listen(SOCKET_PURPOSE, preferred).await {
            Ok(listeners) => return Ok(listeners),
            Err(error) => tracing::warn!(
                %error,
                "the web console falls back to a free port; set --console-address to choose one"
            ),
        }
    }
    // The system may pick the port of a peer that has not started. Holding it forces another pick.
    let mut held = Vec::new();
    loop {
        let listeners = process.listen(SOCKET_PURPOSE, &any_port).await?;
        let is_peer_port =
            |bound: SocketAddr| config.nodes.values().any(|node| node.port == bound.port());
        if !listeners
            .iter()
            .flat_map(TcpListener::local_addr)
            .any(is_peer_port)
        {
            return Ok(listeners);
        }
        held.push(listeners);
    }
}

/// Creates the first session signing key in advance, so that sign-in works without a Raft quorum.
async fn maintain_session_key(backend: Arc<dyn Backend>) {
    let mut known = None;
    loop {
        // Revoking all sessions discards the keys.
        if known.and_then(|id| backend.cookie_key(id)).is_none() {
            known = backend.current_cookie_key().await.map(|key| key.id);
        }
        tick(SESSION_KEY_CHECK_INTERVAL).await;
    }
}

struct NodeBackend<S> {
    api: Arc<S>,
    config: Config,
    cluster_state: Arc<ClusterState>,
    /// The cached settings and their revision.
    settings: Mutex<Option<(u64, Arc<ApiSettings>)>>,
}

impl<S: Service> Backend for NodeBackend<S> {
    fn call(
        &self,
        request: Request<IncomingBody>,
        caller: Caller,
    ) -> BoxFuture<'_, ConsoleResponse> {
        Box::pin(async move {
            let response = self.api.call(request, caller).await;
            response.map(|body| body.map_err(Into::into).boxed_unsync())
        })
    }

    fn now(&self) -> Timestamp {
        self.cluster_state.now()
    }

    fn settings(&self) -> Arc<ApiSettings> {
        let mut cached = self.settings.lock();
        let state = self.cluster_state.view();
        let revision = &state.settings.current;
        cached.take_if(|(id, _)| *id != revision.id);
        let (_, settings) = cached.get_or_insert_with(|| {
            let config = effective_config(&self.config, revision);
            (revision.id, Arc::new(api_settings(config)))
        });
        Arc::clone(settings)
    }

    fn current_cookie_key(&self) -> BoxFuture<'_, Option<CookieKey>> {
        Box::pin(async move {
            let now = self.cluster_state.now();
            let (id, _) = self.cluster_state.session_key(now).await.ok()?;
            self.cookie_key(id)
        })
    }

    fn cookie_key(&self, id: u64) -> Option<CookieKey> {
        let state = self.cluster_state.view();
        let bytes = state.session_keys.get(id)?.derive_cookie_key();
        Some(CookieKey { id, bytes })
    }
}

fn api_settings(config: Config) -> ApiSettings {
    let identity = config.identity;
    let provider = |oidc| OidcProvider::new(oidc, client_config(&identity.ca_paths));
    ApiSettings {
        region: config.region.unwrap_or_else(|| DEFAULT_REGION.to_owned()),
        has_ldap: identity.ldap.is_some(),
        oidc: identity.oidc.into_iter().map(provider).collect(),
        hsts: config.console.hsts.and_then(|value| value.parse().ok()),
    }
}
