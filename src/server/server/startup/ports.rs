//! Binds the ports, which peers must be able to reach during startup.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use admin::operator::NodeAdminServer;
use admin::update::Process;
use node_drives::registry::SINGLE_NODE_ID;
use node_join::{ClusterError, PeerAcceptor};
use server_config::{Config, find_local_node};
use server_host::tasks::TaskGroup;
use server_http::counters::Metrics;
use server_http::listen::{AlpnHandler, Caller, HttpServer, Service};
use server_http::tls::Certificates;
use server_node::join_audit::JoinAudit;
use server_telemetry::log_buffer::LogBuffer;
use server_telemetry::request_log::AuthFailures;
use server_telemetry::startup_gate::StartupGate;
use tokio::io::DuplexStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;
use types::NodeId;

use super::Error;
use crate::web_console::ConsoleListener;
use crate::website::WebsiteListener;

/// Opens a connection to the S3 port on behalf of a caller, without a socket.
pub(super) type InMemoryConnector = Arc<dyn Fn(Caller) -> DuplexStream + Send + Sync>;

/// The listening ports, and the handlers that receive the running node at the end of startup.
pub(super) struct Ports<S> {
    pub(super) certificates: Option<Arc<Certificates>>,
    /// The bound addresses of the S3 port.
    pub(super) listening: Vec<SocketAddr>,
    pub(super) auth_failures: Arc<AuthFailures>,
    pub(super) acceptor: Arc<PeerAcceptor>,
    pub(super) join_audit: Arc<JoinAudit>,
    pub(super) admin_server: Arc<NodeAdminServer>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) startup_gate: StartupGate<S>,
    pub(super) console: ConsoleListener,
    pub(super) website: WebsiteListener,
    pub(super) in_memory: InMemoryConnector,
    pub(super) stop_tx: watch::Sender<bool>,
    /// Yields the number of connections that were still busy at shutdown.
    pub(super) serving: JoinHandle<usize>,
}

impl<S: Service> Ports<S> {
    pub(super) async fn open(
        config: &Config,
        process: &Process,
        log: &Arc<LogBuffer>,
        interfaces: &[IpAddr],
        tasks: &TaskGroup,
    ) -> Result<Self, Error> {
        let certificates = Certificates::load(&config.tls, interfaces)?;
        let tls = tls_acceptor(config, certificates.as_ref())?;
        let listeners = process
            .listen(Process::S3_SOCKETS, &config.address)
            .await
            .map_err(Error::Bind)?;
        let listening = listeners.iter().map(|listener| listener.local_addr());
        let listening: Vec<SocketAddr> = listening.collect::<Result<_, _>>()?;
        let auth_failures = Arc::<AuthFailures>::default();
        let join_audit = JoinAudit::new(&auth_failures);
        let node = configured_id(config, interfaces).await?;
        let acceptor = PeerAcceptor::new(node, Arc::<JoinAudit>::clone(&join_audit))?;
        let admin_server = NodeAdminServer::new().map_err(ClusterError::from)?;
        let handlers = alpn_handlers(
            Arc::clone(&acceptor),
            &admin_server,
            certificates.as_deref(),
        );
        let metrics = Arc::new(Metrics::new());
        let startup_gate = StartupGate::new(process.is_restarted(), log);
        let server = HttpServer::new(
            startup_gate.clone(),
            tls,
            handlers,
            Arc::clone(&metrics),
            &config.limits,
        );
        let (stop_tx, stop_rx) = watch::channel(false);
        let console = ConsoleListener::start(config, process, log, &server, &stop_rx, tasks)
            .await
            .map_err(Error::Bind)?;
        let website = WebsiteListener::start(config, process, &server, &stop_rx, tasks)
            .await
            .map_err(Error::Bind)?;
        process.close_unused_sockets();
        let local = server.clone();
        let serving = tokio::spawn(server.serve(listeners, stop_rx));
        Ok(Self {
            certificates,
            listening,
            auth_failures,
            acceptor,
            join_audit,
            admin_server,
            metrics,
            startup_gate,
            console,
            website,
            in_memory: Arc::new(move |caller| local.clone().connect_in_memory(caller)),
            stop_tx,
            serving,
        })
    }
}

/// Returns this node's number in the drive arguments.
pub(super) async fn configured_id(config: &Config, interfaces: &[IpAddr]) -> Result<NodeId, Error> {
    Ok(match config.nodes.len() {
        ..2 => SINGLE_NODE_ID,
        _ => find_local_node(&config.nodes, &config.address, interfaces).await?,
    })
}

/// Returns the handlers of the other protocols on the S3 port: peers, operator commands and ACME.
fn alpn_handlers(
    acceptor: Arc<PeerAcceptor>,
    admin_server: &Arc<NodeAdminServer>,
    certificates: Option<&Certificates>,
) -> Vec<Arc<dyn AlpnHandler>> {
    let operator: Arc<dyn AlpnHandler> = Arc::<NodeAdminServer>::clone(admin_server);
    let acme = certificates.and_then(Certificates::acme_handler);
    [operator, acceptor].into_iter().chain(acme).collect()
}

pub(super) fn tls_acceptor(
    config: &Config,
    certificates: Option<&Arc<Certificates>>,
) -> Result<Option<TlsAcceptor>, Error> {
    let clients = &config.identity.client_ca_paths;
    let tls = certificates.map(|found| found.server_config(clients));
    Ok(tls.transpose()?.map(|tls| TlsAcceptor::from(Arc::new(tls))))
}
