//! Builds a node from its configuration, serves requests, and shuts the components down in order.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use admin_api::{
    IdentityPlugin, IdentityProviders, LdapProvider, OidcProvider, StreamRequest, StsHandler,
};
use bulk::BulkService;
use cluster_state::{ClusterState, Credential, JobCaller};
use futures_util::FutureExt;
use futures_util::future::join_all;
use kms::Keyring;
use maintenance::{Maintenance, MaintenanceConfig, MaintenanceConfigWatch};
use node_drives::directories::INSPECT_TIMEOUT;
use node_drives::discovery::remove_obsolete_metadata;
use node_drives::drive_handle::is_online;
use node_drives::reattach::DriveMonitor;
use node_drives::registry::SINGLE_NODE_ID;
use node_drives::sharing::drives_per_disk;
use node_drives::state_init::configured_root;
use node_drives::topology::{
    flush_bootstrap_files, maintain_bootstrap_files, maintain_secret_copies,
};
use node_drives::{degraded, reattach};
use node_join::{ClusterError, ClusterHandle, PeerAcceptor};
use s3_api::Quotas;
use server_admin::admin_backend::ClusterAdmin;
use server_admin::operator::NodeAdminServer;
use server_admin::setup_file;
use server_admin::update::{
    AdoptionTrigger, Process, RESTART_CHECK_VARIABLE, Updater, adopt_cluster_release,
};
use server_config::{Config, IdentityConfig, Tls, find_local_node};
use server_host::certs::trust::client_config;
use server_host::profile::Profiler;
use server_host::secret::Secret;
use server_host::shutdown::{ServiceControl, StopSignals, hangups};
use server_host::{interfaces, keep_blocking_thread_alive, memory_max, raise_file_limit};
use server_http::cors::Cors;
use server_http::counters::Metrics;
use server_http::listen::{AlpnHandler, Caller, HttpServer, Scheme, Service};
use server_http::tls::Certificates;
use server_import::{
    DirectoryError, IMPORT_CALLER, ImportGate, Importer, create_data_dirs, use_data_dirs,
};
use server_node::bucket_usage::UsageSnapshot;
use server_node::heal_jobs::HealJobs;
use server_node::initial_buckets::{create_initial_buckets, watch_bucket_directories};
use server_node::join_audit::JoinAudit;
use server_node::keyring::{disable_core_dumps, open_keyring, spawn_key_tasks};
use server_node::local_node::{LocalNode, SetupStatus};
use server_node::maintenance_context::ClusterConditions;
use server_node::reloadable::{Reloadable, effective_config};
use server_node::replicator::new_replicator;
use server_node::s3_service::{S3Service, default_request_slots, s3_handler_config};
use server_node::startup::{StartedNode, StartupContext};
use server_node::{bucket_usage, ca_rotation, rebuild, root_credential, status_log};
use server_telemetry::log_buffer::LogBuffer;
use server_telemetry::log_writer::write_with_timeout;
use server_telemetry::logging;
use server_telemetry::request_log::{AuthFailures, RequestLogger};
use server_telemetry::router::Router;
use server_telemetry::startup_gate::StartupGate;
use tokio::io::DuplexStream;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{Mutex, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use types::NodeId;

use crate::admin_router::{AdminRouter, bucket_cors_rules};
use crate::banner::{BannerInfo, ClientTransport, render, transport_warning};
use crate::panic_hook;
use crate::web_console::ConsoleListener;
use crate::website::WebsiteListener;

/// An error that prevented the server from starting.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Logging could not be initialized.
    #[error(transparent)]
    Telemetry(#[from] logging::Error),
    /// TLS certificates could not be loaded.
    #[error(transparent)]
    Tls(#[from] server_host::certs::Error),
    /// The listen address could not be bound.
    #[error(transparent)]
    Bind(io::Error),
    /// This node is not listed in the drive arguments.
    #[error(transparent)]
    Config(#[from] server_config::Error),
    /// This node could not open its drives or the cluster state, or join its cluster.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The node cannot keep its data beside MinIO's.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The node has prepared its empty drives like those of its peers, and must start again.
    #[error("the other nodes keep their data in DRIVE/.sarsen-data")]
    DataDirsCreated,
    /// The setup file is invalid. Only `--check` fails for this.
    #[error(transparent)]
    Setup(#[from] setup::Error),
    /// Erasure coding or hashing gave wrong results on this machine.
    #[error(
        "the erasure coding and hashing self-test failed: this machine may have faulty hardware"
    )]
    SelfTest,
    /// The node must not continue, for example because it found data of a newer release.
    #[error("{0}")]
    Aborted(String),
    /// An operating system call failed.
    #[error("cannot start: {0}")]
    System(#[from] io::Error),
}

/// Runs the server until it is stopped. Blocks.
// The runtime is created here so that the server's futures are not compiled in the binary crate.
pub(crate) fn serve(config: Config, process: &Arc<Process>) -> Result<(), Error> {
    let control = Arc::<ServiceControl>::default();
    let log_buffer = start_logging(&config)?;
    let log = Arc::clone(&log_buffer.writer);
    panic_hook::install(Arc::clone(&control), Arc::clone(&log));
    disable_core_dumps();
    let adopt = |trigger| {
        let is_adopted = adopt_release(&config, process, trigger);
        log.drain();
        is_adopted
    };
    if adopt(AdoptionTrigger::Start) {
        return Ok(process.restart()?);
    }
    let runtime = Runtime::new()?;
    runtime.spawn(keep_blocking_thread_alive());
    let result = runtime.block_on(async {
        tokio::select! {
            biased;
            reason = control.wait_aborted() => Err(Error::Aborted(reason)),
            result = Box::pin(run(config.clone(), &control, process, log_buffer)) => result,
        }
    });
    runtime.shutdown_background();
    log.drain();
    match result {
        Ok(()) if control.should_restart() => Ok(process.restart()?),
        Err(Error::Cluster(error @ ClusterError::Detached)) => {
            tracing::warn!(%error, "restarting to look for the offline drives again");
            log.drain();
            Ok(process.restart()?)
        }
        Err(error @ Error::DataDirsCreated) => {
            tracing::info!(reason = %error, "restarting to use the same directories");
            log.drain();
            Ok(process.restart()?)
        }
        Err(Error::Cluster(_) | Error::Aborted(_)) if adopt(AdoptionTrigger::Failure) => {
            Ok(process.restart()?)
        }
        result => result.map(|()| process.announce_stop()),
    }
}

/// Runs [`adopt_cluster_release`] while the server does not. Blocks.
fn adopt_release(config: &Config, process: &Process, trigger: AdoptionTrigger) -> bool {
    let Ok(runtime) = Builder::new_current_thread().enable_all().build() else {
        return false;
    };
    let is_adopted = runtime.block_on(adopt_cluster_release(
        config,
        process,
        &interfaces(),
        trigger,
    ));
    runtime.shutdown_background();
    is_adopted
}

/// Opens a connection to the S3 port on behalf of a caller, without a socket.
type InMemoryConnector = Arc<dyn Fn(Caller) -> DuplexStream + Send + Sync>;

/// The listening ports, and the handlers that receive the running node at the end of startup.
struct Ports<S> {
    certificates: Option<Arc<Certificates>>,
    /// The bound addresses of the S3 port.
    listening: Vec<SocketAddr>,
    auth_failures: Arc<AuthFailures>,
    acceptor: Arc<PeerAcceptor>,
    join_audit: Arc<JoinAudit>,
    admin_server: Arc<NodeAdminServer>,
    metrics: Arc<Metrics>,
    startup_gate: StartupGate<S>,
    console: ConsoleListener,
    website: WebsiteListener,
    in_memory: InMemoryConnector,
    stop_tx: watch::Sender<bool>,
    /// Yields the number of connections that were still busy at shutdown.
    serving: JoinHandle<usize>,
}

impl<S: Service> Ports<S> {
    async fn open(
        config: &Config,
        process: &Process,
        log: &Arc<LogBuffer>,
        interfaces: &[IpAddr],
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
        let console = ConsoleListener::start(config, process, log, &server, &stop_rx)
            .await
            .map_err(Error::Bind)?;
        let website = WebsiteListener::start(config, process, &server, &stop_rx)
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

async fn run(
    mut config: Config,
    control: &Arc<ServiceControl>,
    process: &Arc<Process>,
    log_buffer: Arc<LogBuffer>,
) -> Result<(), Error> {
    let mut stop = StopSignals::listen(control, process.is_supervised())?;
    let hangups = hangups()?;
    raise_file_limit();
    let interfaces = interfaces();
    erasure::self_test().map_err(|_| Error::SelfTest)?;

    // Start listening now: peers must be able to connect during startup.
    let mut ports = Ports::open(&config, process, &log_buffer, &interfaces).await?;
    let nested_drives = use_data_dirs(&mut config, ports.acceptor.configured_id).await?;
    create_data_dirs(&nested_drives).await?;
    let context = StartupContext {
        config: &config,
        control,
        listening: &ports.listening,
        certificates: ports.certificates.as_ref(),
        metrics: &ports.metrics,
        auth_failures: &ports.auth_failures,
        log_buffer: &log_buffer,
    };
    let (mut started, keyring) = tokio::select! {
        started = start_node(&context, &ports.acceptor) => started?,
        () = stop.next() => return Ok(()),
    };

    let config = started.config.clone();
    // Apply the stored settings before background work starts. They may extend the upload expiry,
    // or have gained a notification target while this node was waiting for its peers.
    let current = effective_config(&config, &started.cluster_state.view().settings.current);
    started.sources.configure(&started.store, &current);
    let (rate_tx, rate_rx) = watch::channel(current.maintenance);
    let mut background = BackgroundTasks::start(&context, rate_rx.into(), &started, keyring);
    let (drain, draining) = watch::channel(false);
    let node = build_node(&context, &started, &mut background, draining);

    node.replicator.check_promotion_at_start().await;
    background.tasks.spawn(Arc::clone(&node.replicator).run());

    let backend = start_admin(&config, &node, &started, process, &ports.admin_server);
    server_node::metrics_sampler::spawn(&node, &ports.metrics);
    let importer = new_importer(&config, &node, &backend, &ports.in_memory, nested_drives);
    background.tasks.spawn(Arc::clone(&importer).run());
    background.tasks.spawn(Arc::clone(&backend).run_advisor());
    spawn_layout_tasks(&node, rate_tx.subscribe().into(), &mut background.tasks);
    let bulk = bulk_service(&node, Arc::clone(&ports.in_memory));
    let api = ApiBuilder {
        bulk: Arc::clone(&bulk),
        node: Arc::clone(&node),
        backend,
        metrics: Arc::clone(&ports.metrics),
        default_slots: default_request_slots(
            memory_max(),
            Handle::current().metrics().num_workers(),
        ),
    };
    let service = start_api(&config, api, rate_tx, &mut background);
    spawn_reporters(&node, ports.join_audit, started.previous_root.take());
    let service = Arc::new(ImportGate::new(&importer, service));
    ports
        .website
        .open(&config, &node.cluster_state, &ports.metrics, &service);
    let service = ports
        .console
        .open(&config, &node, &importer, ports.metrics, service);
    ports.startup_gate.open(service);
    background.tasks.spawn(bulk.run());
    let setup = apply_setup_file(&config, &node, &importer, ports.in_memory);
    background.tasks.spawn(setup);
    let generated_root = started.generated_root.take();
    let console = ports.console.addresses;
    let websites = ports.website.addresses;
    announce(
        &config,
        &node,
        generated_root,
        interfaces,
        console,
        websites,
    )?;
    announce_readiness(importer, &mut background.tasks);
    if let Some(certificates) = ports.certificates {
        tokio::spawn(certificates.run_reload_loop(hangups));
    }

    let leave = async {
        if !control.should_restart() {
            process.announce_stop();
        }
        leave_cluster(&started.cluster_handle, &node, &config).await;
    };
    tokio::select! {
        abandoned = &mut ports.serving => {
            if let Ok(abandoned @ 1..) = abandoned {
                tracing::warn!(connections = abandoned, "closed busy connections at shutdown");
            }
        }
        () = stop.watch(drain, leave, ports.stop_tx) => {}
    }
    background.stop(&started).await;
    let sources = &node.sources;
    tokio::join!(sources.sinks.audit.flush(), sources.notifier.flush());
    close(started).await;
    Ok(())
}

/// Starts the updater, and serves the admin requests of peers and operator commands.
fn start_admin(
    config: &Config,
    node: &Arc<LocalNode>,
    started: &StartedNode,
    process: &Arc<Process>,
    admin_server: &NodeAdminServer,
) -> Arc<ClusterAdmin> {
    let host = &started.cluster_handle.host;
    let updater = Updater::spawn(config, node, process);
    admin_server.open(Arc::clone(node), Arc::clone(&updater), host);
    Arc::new(ClusterAdmin::new(config, node, &updater))
}

/// Applies the runtime settings, and returns the service that follows them.
fn start_api(
    config: &Config,
    api: ApiBuilder,
    schedules: watch::Sender<MaintenanceConfig>,
    background: &mut BackgroundTasks,
) -> RequestLogger<Arc<Reloadable<ApiStack>>> {
    let node = Arc::clone(&api.node);
    let reloadable = Reloadable::new(config.clone(), &node.cluster_state, move |config| {
        schedules.send_replace(config.maintenance);
        apply_settings(&api.node, config);
        api.build(config)
    });
    // Only now does the store have the storage classes of the runtime settings.
    background.tasks.spawn(maintenance::run_parity(
        Arc::clone(background.maintenance.runner()),
        Arc::clone(&node.cluster_state),
        Arc::clone(&node.store),
    ));
    let record_parity = server_node::parity_guard::record_parity(Arc::clone(&node));
    background.tasks.spawn(record_parity);
    tokio::spawn(Arc::clone(&reloadable).watch_settings());
    let sinks = Arc::clone(&node.sources.sinks);
    RequestLogger::new(config.trust.proxies.clone(), reloadable, sinks)
}

/// Starts the tasks that react to offline, full and appended drives.
fn spawn_layout_tasks(
    node: &Arc<LocalNode>,
    schedules: MaintenanceConfigWatch,
    tasks: &mut JoinSet<()>,
) {
    tasks.spawn(server_node::reprotection::run(Arc::clone(node), schedules));
    tasks.spawn(server_node::drive_space::run(Arc::clone(node)));
    tasks.spawn(server_node::argument_sync::follow_arguments(Arc::clone(
        node,
    )));
}

fn new_importer(
    config: &Config,
    node: &Arc<LocalNode>,
    backend: &Arc<ClusterAdmin>,
    connect: &InMemoryConnector,
    nested_drives: Vec<PathBuf>,
) -> Arc<Importer> {
    let connect = Arc::clone(connect);
    let connector = Arc::new(move || connect(IMPORT_CALLER));
    let admin = Arc::<ClusterAdmin>::clone(backend);
    Importer::new(config, node, admin, connector, nested_drives)
}

/// Keeps applying the setup file, once an import has ended.
fn apply_setup_file(
    config: &Config,
    node: &Arc<LocalNode>,
    importer: &Arc<Importer>,
    connect: InMemoryConnector,
) -> impl Future<Output = ()> + use<> {
    let setup = setup_file::run(config, node, Arc::new(move || connect(Caller::LOCAL)));
    Arc::clone(importer).wait_until_open().then(|()| setup)
}

/// Returns this node's number in the arguments, and `config` with the directories of its drives.
pub(crate) async fn locate_drives(config: &Config) -> Result<(NodeId, Config), Error> {
    let node = configured_id(config, &interfaces()).await?;
    let mut config = config.clone();
    use_data_dirs(&mut config, node).await?;
    Ok((node, config))
}

async fn configured_id(config: &Config, interfaces: &[IpAddr]) -> Result<NodeId, Error> {
    Ok(match config.nodes.len() {
        ..2 => NodeId::new(SINGLE_NODE_ID),
        _ => find_local_node(&config.nodes, &config.address, interfaces).await?,
    })
}

/// Runs the steps of startup that change nothing. The server may be running meanwhile. Blocks.
pub(crate) fn check(config: &Config) -> Result<(), Error> {
    logging::filter(&config.output.filter)?;
    // An invalid file does not stop the node, and so must not prevent a restart or rollback.
    if let Some(path) = &config.setup_file
        && std::env::var_os(RESTART_CHECK_VARIABLE).is_none()
    {
        setup_file::load(path, &config.startup_env)?.check()?;
    }
    erasure::self_test().map_err(|_| Error::SelfTest)?;
    let interfaces = interfaces();
    // The other modes generate missing files.
    if let Tls::Files(_) = config.tls {
        tls_acceptor(
            config,
            Certificates::load(&config.tls, &interfaces)?.as_ref(),
        )?;
    }
    let (node, config) = Runtime::new()?.block_on(locate_drives(config))?;
    Ok(node_join::check_drives(&config, node)?)
}

fn start_logging(config: &Config) -> Result<Arc<LogBuffer>, Error> {
    let log_buffer = LogBuffer::new();
    logging::start(&config.output, &log_buffer)?;
    // Log these first, because they may explain why startup fails or hangs.
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    Ok(log_buffer)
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

/// Starts the tasks that log and audit root changes, joins, CA rotations and the cluster's status.
fn spawn_reporters(
    node: &Arc<LocalNode>,
    join_audit: Arc<JoinAudit>,
    old_root: Option<Credential>,
) {
    tokio::spawn(root_credential::watch(Arc::clone(node), old_root));
    let sinks = Arc::clone(&node.sources.sinks);
    tokio::spawn(join_audit.forward_to(sinks));
    tokio::spawn(ca_rotation::run(Arc::clone(node)));
    tokio::spawn(status_log::run(Arc::clone(node)));
}

fn tls_acceptor(
    config: &Config,
    certificates: Option<&Arc<Certificates>>,
) -> Result<Option<TlsAcceptor>, Error> {
    let clients = &config.identity.client_ca_paths;
    let tls = certificates.map(|found| found.server_config(clients));
    Ok(tls.transpose()?.map(|tls| TlsAcceptor::from(Arc::new(tls))))
}

fn build_node(
    context: &StartupContext<'_>,
    started: &StartedNode,
    background: &mut BackgroundTasks,
    draining: watch::Receiver<bool>,
) -> Arc<LocalNode> {
    let config = context.config;
    let iam = iam::Iam::new(
        Arc::clone(&started.cluster_state),
        config.trust.staleness_max,
    );
    iam.set_root_disabled(config.trust.root_disabled);
    iam.set_guardrails(config.trust.guardrails);
    let iam = Arc::new(iam);
    if !started.topology.is_single_node() {
        let iam = Arc::clone(&iam);
        tokio::spawn(async move { iam.run_pause_detector().await });
    }
    let runner = background.maintenance.runner();
    let replicator = new_replicator(context, started, &iam, &background.keyring, runner);
    let usage = background.usage.clone();
    let quotas = Quotas::new(Box::new(move |bucket| usage.borrow().bytes(bucket)));
    let node = Arc::new(LocalNode {
        quotas: Arc::new(quotas),
        ignored_acls: Arc::default(),
        iam,
        replicator,
        draining,
        listening: context.listening.to_vec(),
        certificates: context.certificates.cloned(),
        topology: Arc::clone(&started.topology),
        store: Arc::clone(&started.store),
        cluster_state: Arc::clone(&started.cluster_state),
        node_ca: Arc::clone(&started.node_ca),
        maintenance: Arc::clone(background.maintenance.stats()),
        keyring: Arc::clone(&background.keyring),
        encrypts_by_default: config.keys.default_encryption.is_some(),
        usage: background.usage.clone(),
        stored_parity: Default::default(),
        report_cache: Default::default(),
        control: Arc::clone(context.control),
        configured_root: configured_root(config),
        setup: parking_lot::Mutex::new(SetupStatus {
            delays_readiness: config.setup_file.is_some(),
            error: None,
        }),
        import: Default::default(),
        profiler: Profiler::default(),
        samples: Default::default(),
        advisor_results: Default::default(),
        layout_report: Default::default(),
        heal_jobs: HealJobs::new(&started.cluster_state, &started.store, runner),
        jobs: Arc::clone(runner),
        sources: Arc::clone(&started.sources),
        admin_client: started.admin_client.clone(),
    });
    let publisher = &started.cluster_handle.publisher;
    publisher
        .node
        .get_or_init(|| Arc::<LocalNode>::downgrade(&node));
    let parity_tracker = server_node::stored_parity::track_stored_parity(Arc::clone(&node));
    background.tasks.spawn(parity_tracker);
    background.tasks.spawn({
        let node = Arc::clone(&node);
        async move { node.heal_jobs.run().await }
    });
    server_node::rate_limits::spawn(&node);
    node
}

fn bulk_service(node: &LocalNode, connect: InMemoryConnector) -> Arc<BulkService> {
    Arc::new(BulkService {
        cluster_state: Arc::clone(&node.cluster_state),
        runner: Arc::clone(&node.jobs),
        connector: Arc::new(move |caller: &JobCaller| {
            connect(Caller {
                address: (caller.address, 0).into(),
                scheme: if caller.is_secure {
                    Scheme::Https
                } else {
                    Scheme::Http
                },
                is_tls13: caller.is_tls13,
            })
        }),
    })
}

async fn leave_cluster(cluster_handle: &ClusterHandle, node: &LocalNode, config: &Config) {
    if !node.topology.is_single_node() {
        cluster_handle.hand_over_leases().await;
        // Stop remote writes first. Otherwise a write between the end of healing and the withdrawal
        // could depend on these drives.
        cluster_handle.stop_remote_writes().await;
        node.wait_until_unneeded(config.limits.shutdown_timeout)
            .await;
        cluster_handle
            .withdraw_drives(config.limits.shutdown_timeout)
            .await;
    }
}

async fn start_node(
    context: &StartupContext<'_>,
    acceptor: &Arc<PeerAcceptor>,
) -> Result<(StartedNode, Arc<Keyring>), Error> {
    let started = match server_node::startup::start_node(context, acceptor).await {
        Err(error) if error.needs_data_dirs() => {
            let drives = context.config.drives();
            let local = drives.filter(|drive| drive.node == acceptor.configured_id);
            let paths = Vec::from_iter(local.map(|drive| drive.path.clone()));
            let is_created = server_import::adopt_data_dirs(&paths).await?;
            return Err(if is_created {
                Error::DataDirsCreated
            } else {
                error.into()
            });
        }
        started => started?,
    };
    store_format_level(&started).await;
    let keyring = open_keyring(context.config, &started).await;
    create_initial_buckets(&started).await;
    Ok((started, keyring))
}

/// Marks new drives with the cluster's format level. The drive probes retry any that fail or hang.
async fn store_format_level(started: &StartedNode) {
    let level = started.cluster_state.view().format_level;
    let drives = started
        .topology
        .local_handles()
        .filter_map(|handle| handle.local());
    let writes = drives.map(|drive| drive.raise_format_level(level));
    let _ = timeout(INSPECT_TIMEOUT, join_all(writes)).await;
}

type ApiStack = Cors<AdminRouter<Router<LocalNode, S3Service>>>;

/// Builds the HTTP service whenever the settings change: admin API, health probes, metrics and S3.
struct ApiBuilder {
    node: Arc<LocalNode>,
    backend: Arc<ClusterAdmin>,
    bulk: Arc<BulkService>,
    metrics: Arc<Metrics>,
    /// The number of concurrent S3 requests, unless a setting limits them.
    default_slots: usize,
}

impl ApiBuilder {
    fn build(&self, config: &Config) -> ApiStack {
        let node = &self.node;
        let mut tasks = JoinSet::new();
        let ldap = start_ldap(&config.identity, &node.cluster_state, &mut tasks);
        let admin = admin_api::AdminHandler {
            bulk: Arc::clone(&self.bulk),
            iam: Arc::clone(&node.iam),
            cluster_state: Arc::clone(&node.cluster_state),
            deployment: Arc::<ClusterAdmin>::clone(&self.backend),
            keyring: Arc::clone(&node.keyring),
            replicator: Arc::clone(&node.replicator),
            notifier: Arc::clone(&node.sources.notifier),
            ldap: ldap.clone(),
            response_keys: Arc::default(),
        };
        let sts = StsHandler::new(
            Arc::clone(&node.iam),
            Arc::clone(&node.cluster_state),
            config.limits.session_duration,
            identity_providers(&config.identity, ldap),
        );
        let events = Arc::clone(&self.backend);
        let s3 = S3Service::new(
            s3_api::S3HandlerConfig {
                subscribe: Box::new(move |filter| events.subscribe(&StreamRequest::Listen(filter))),
                ..s3_handler_config(node, config)
            },
            Arc::clone(&self.metrics),
            self.default_slots,
            &config.limits,
            node.control.frozen(),
        );
        let metrics = Arc::clone(&self.metrics);
        let router = Router::new(Arc::clone(node), metrics, config.metrics, s3);
        Cors {
            origins: config.cors_origins.clone(),
            bucket_rules: bucket_cors_rules(config, &node.cluster_state),
            preflights: self.metrics.preflights.clone(),
            inner: AdminRouter::new(admin, sts, router, tasks),
        }
    }
}

/// Passes changed settings to the components that are not rebuilt.
fn apply_settings(node: &LocalNode, config: &Config) {
    node.cluster_state.set_limits(config.state_limits);
    node.cluster_state
        .set_reserved_buckets(config.website.aliased_buckets());
    node.iam.set_root_disabled(config.trust.root_disabled);
    node.iam.set_guardrails(config.trust.guardrails);
    let parity = node.effective_parity(config.parity, None);
    node.store.set_parity(parity);
    node.sources.configure(&node.store, config);
}

/// Creates the LDAP client, if configured, and spawns its user refresh on `tasks`.
fn start_ldap(
    providers: &IdentityConfig,
    cluster_state: &Arc<ClusterState>,
    tasks: &mut JoinSet<()>,
) -> Option<Arc<LdapProvider>> {
    let ldap = providers.ldap.clone()?;
    let tls = client_config(&providers.ca_paths);
    let ldap = Arc::new(LdapProvider::new(ldap, tls));
    tasks.spawn(Arc::clone(&ldap).run_sync(Arc::clone(cluster_state)));
    Some(ldap)
}

/// Collects the configured external identity providers.
fn identity_providers(
    providers: &IdentityConfig,
    ldap: Option<Arc<LdapProvider>>,
) -> IdentityProviders {
    let certificates = !providers.client_ca_paths.is_empty();
    if providers.oidc.is_empty() && providers.plugin.is_none() {
        return IdentityProviders {
            ldap,
            certificates,
            ..IdentityProviders::default()
        };
    }
    let tls = client_config(&providers.ca_paths);
    let openid = providers.oidc.iter();
    let openid = openid.map(|provider| OidcProvider::new(provider.clone(), tls.clone()));
    let plugin = providers.plugin.clone();
    IdentityProviders {
        oidc: openid.map(Arc::new).collect(),
        ldap,
        plugin: plugin.map(|plugin| IdentityPlugin::new(plugin, tls)),
        certificates,
    }
}

/// Time limit for flushing and closing the drives.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The node's background work.
struct BackgroundTasks {
    maintenance: Maintenance,
    /// Drive probes, usage counting, key jobs, lease renewal and relocation.
    tasks: JoinSet<()>,
    usage: watch::Receiver<UsageSnapshot>,
    keyring: Arc<Keyring>,
}

impl BackgroundTasks {
    /// Starts healing, scrubbing, rebuild tracking, drive monitoring and the other background
    /// tasks.
    fn start(
        context: &StartupContext<'_>,
        schedules: MaintenanceConfigWatch,
        started: &StartedNode,
        keyring: Arc<Keyring>,
    ) -> Self {
        let StartedNode {
            topology,
            cluster_state,
            store,
            admin_client,
            ..
        } = started;
        let mut tasks = spawn_drive_monitors(started, context.control);
        let conditions = ClusterConditions::new(started, &context.metrics.demand);
        tasks.spawn(store.queue().run());
        tasks.spawn(watch_bucket_directories(started));
        let maintenance =
            Maintenance::start_with_environment(Arc::clone(store), schedules, conditions);
        let runner = maintenance.runner();
        for run in [maintenance::run_lifecycle, maintenance::run_relocation] {
            tasks.spawn(run(
                Arc::clone(runner),
                Arc::clone(cluster_state),
                Arc::clone(store),
            ));
        }
        tasks.spawn(maintenance::run_layout_agent(
            topology.node_id,
            Arc::clone(cluster_state),
            Arc::clone(store),
            Arc::clone(runner),
        ));
        tokio::spawn(rebuild::run(
            Arc::clone(topology),
            Arc::clone(cluster_state),
            Arc::clone(store),
            Arc::clone(maintenance.stats()),
            admin_client.clone(),
            maintenance.watch_rebuilds(),
        ));
        let usage = spawn_usage_tasks(started, &mut tasks);
        spawn_key_tasks(context.config, started, &keyring, runner, &mut tasks);
        let used = keyring.watch_used_keys();
        tasks.spawn(maintain_bootstrap_files(
            Arc::clone(topology),
            Arc::clone(cluster_state),
            used,
        ));
        tasks.spawn(maintain_secret_copies(
            Arc::clone(topology),
            Arc::clone(cluster_state),
        ));
        tasks.spawn(remove_obsolete_metadata(
            Arc::clone(topology),
            Arc::clone(cluster_state),
        ));
        tasks.spawn(maintenance::cancel_stale_deletions(Arc::clone(
            cluster_state,
        )));
        let stats = Arc::clone(maintenance.stats());
        tasks.spawn(maintenance::renew_leases(
            Arc::clone(cluster_state),
            Arc::clone(store),
            stats,
        ));
        Self {
            maintenance,
            tasks,
            usage,
            keyring,
        }
    }

    async fn stop(mut self, started: &StartedNode) {
        self.tasks.shutdown().await;
        started.store.queue().flush().await;
        let used = self.keyring.watch_used_keys().borrow().clone();
        flush_bootstrap_files(&started.topology, &started.cluster_state, used).await;
        self.maintenance.stop().await;
    }
}

/// Starts the tasks that reattach drives, and restart a read-only node once it has enough of them.
fn spawn_drive_monitors(started: &StartedNode, control: &Arc<ServiceControl>) -> JoinSet<()> {
    let mut tasks = reattach::spawn_probes(&Arc::new(DriveMonitor {
        topology: Arc::clone(&started.topology),
        cluster_state: Arc::clone(&started.cluster_state),
        store: Arc::clone(&started.store),
        close_lock: Mutex::default(),
        control: Arc::clone(control),
    }));
    tasks.spawn(degraded::restart_when_recovered(
        Arc::clone(&started.topology),
        Arc::clone(&started.cluster_state),
        Arc::clone(control),
    ));
    tasks
}

/// Starts the tasks that count bucket usage, and returns a receiver for their results.
fn spawn_usage_tasks(
    started: &StartedNode,
    tasks: &mut JoinSet<()>,
) -> watch::Receiver<UsageSnapshot> {
    let (usage_tx, usage) = watch::channel(UsageSnapshot::default());
    tasks.spawn(bucket_usage::follow_leader(
        Arc::clone(&started.cluster_state),
        started.admin_client.clone(),
        usage_tx.clone(),
    ));
    tasks.spawn(bucket_usage::run_full_counts(Arc::clone(&started.topology)));
    tasks.spawn(bucket_usage::run_collector(
        Arc::clone(&started.cluster_state),
        Arc::clone(&started.topology),
        Arc::clone(&started.store),
        started.admin_client.clone(),
        usage_tx,
    ));
    usage
}

/// Stops the cluster tasks and Raft, then flushes and closes the drives.
async fn close(started: StartedNode) {
    started.store.flush_watermarks();
    started.cluster_handle.shutdown().await;
    let topology = &started.topology;
    let drives = async {
        started.cluster_state.close().await;
        topology.close().await;
    };
    if timeout(CLOSE_TIMEOUT, drives).await.is_err() {
        tracing::warn!("timed out closing a drive; its log will be replayed at the next start");
        // Dropping a drive joins its threads, one of which is hung. Leak it so that the process can
        // exit.
        std::mem::forget(Arc::clone(topology));
    }
}

/// Returns the connection method that the banner shows.
fn client_transport(certificates: Option<&Certificates>) -> ClientTransport {
    match certificates.map(Certificates::generated_ca_path) {
        None => ClientTransport::Http,
        Some(None) => ClientTransport::Https,
        Some(Some(path)) => ClientTransport::GeneratedCa(path),
    }
}

/// Logs configuration warnings, notifies the service manager and prints the banner.
fn announce(
    config: &Config,
    node: &LocalNode,
    generated_root: Option<Credential>,
    interfaces: Vec<IpAddr>,
    console: Vec<SocketAddr>,
    websites: Vec<SocketAddr>,
) -> io::Result<()> {
    let transport = client_transport(node.certificates.as_deref());
    let node_risk = node.node_risk().map(|risk| risk.to_string());
    let warnings = [transport_warning(&transport), node_risk.as_deref()];
    for warning in warnings.into_iter().flatten() {
        tracing::warn!("{warning}");
    }
    if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        tracing::warn!(%error, "failed to notify the service manager of readiness");
    }
    let view = node.layout_view();
    let root = node.cluster_state.view().root.clone();
    let info = BannerInfo {
        release_build: env!("BUILD_PROFILE") == "release",
        listening: node.listening.clone(),
        console,
        websites,
        interfaces,
        transport,
        verifiable_hosts: (node.certificates.as_deref())
            .map(|certificates| certificates.verifiable_hosts(&config.address.host))
            .unwrap_or_default(),
        root_user: root.map_or_else(String::new, |root| root.access_key),
        new_password: generated_root.map(|generated_root| Secret::new(generated_root.secret_key)),
        drives: (
            node.topology
                .handles()
                .filter(|handle| is_online(handle))
                .count(),
            node.topology.handles().count(),
        ),
        geometry: view.classes.standard,
        tolerance: node.nominal_tolerance(),
        drives_per_disk: drives_per_disk(&view.rows, &node.drive_reports()),
        secret_location: node.topology.backup_advice(),
        root_disabled: config.trust.root_disabled,
    };
    write_with_timeout(io::stdout(), render(config.output.banner, &info))?;
    Ok(())
}

/// Logs that clients are served, now or at the end of the import.
fn announce_readiness(importer: Arc<Importer>, tasks: &mut JoinSet<()>) {
    // Test fixtures written for MinIO's container wait for this exact text.
    let log = || tracing::info!("S3 API: ready");
    if importer.is_closed() {
        tasks.spawn(importer.wait_until_open().map(move |()| log()));
    } else {
        log();
    }
}
