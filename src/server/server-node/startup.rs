//! Starts a node: joins the deployment, and connects the store to the audit log and the notifier.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use audit_history::Recorder;
use cluster_state::ClusterState;
use crypto::VersionMac;
use drive::AUDIT_QUEUES;
use futures_util::future::LocalBoxFuture;
use layout::DriveRole;
use maintenance::{ClusterBucketState, ClusterLifecycle, MajorityClock};
use node_drives::drive_handle::is_online;
use node_drives::store_setup;
use node_drives::topology::Topology;
use node_drives::tracer::{DriveCall, TraceSink};
use node_join::{
    CaManager, ClusterError, ClusterHandle, JoinedNode, PeerAcceptor, join_deployment,
};
use notify::Notifier;
use replication::{ReplicationRules, Version};
use s3_types::Domains;
use server_config::{Config, Tls};
use server_host::clock_ms;
use server_host::shutdown::ServiceControl;
use server_host::tasks::{Phase, TaskRegistry};
use server_http::counters::Metrics;
use server_http::tls::Certificates;
use server_telemetry::broadcast::Broadcaster;
use server_telemetry::delivery::{DiskQueue, QueueDir};
use server_telemetry::log_buffer::LogBuffer;
use server_telemetry::node_context::NodeContext;
use server_telemetry::request_log::audit::Audit;
use server_telemetry::request_log::{AuthFailures, RequestSinks};
use server_telemetry::storage_trace::{TraceChannel, TraceEvent, heal_observer};
use server_telemetry::stream_request::TraceKind;
use store::{Store, StoreServices};

use crate::node_admin_client::NodeAdminClient;
use crate::reloadable::effective_config;
use crate::streaming::EventSources;

/// What exists before a node opens its drives.
pub struct StartupContext<'a> {
    /// The startup configuration, without runtime settings.
    pub config: &'a Config,
    /// Freezes, restarts or stops the node.
    pub control: &'a Arc<ServiceControl>,
    /// Owns the background tasks.
    pub tasks: &'a TaskRegistry,
    /// The bound addresses of the S3 port.
    pub listening: &'a [SocketAddr],
    /// The server certificates, if HTTPS is enabled.
    pub certificates: Option<&'a Arc<Certificates>>,
    /// The request counters, admission control and client load.
    pub metrics: &'a Arc<Metrics>,
    /// The failed authentications, including those of peers.
    pub auth_failures: &'a Arc<AuthFailures>,
    /// The recent log lines.
    pub log_buffer: &'a Arc<LogBuffer>,
}

/// The open components of a node that is ready to serve.
pub struct StartedNode {
    /// The startup configuration, with the node numbers of the registry.
    pub config: Config,
    /// The nodes and their drives.
    pub topology: Arc<Topology>,
    /// This node's replica of the cluster state.
    pub cluster_state: Arc<ClusterState>,
    /// The object store.
    pub store: Arc<Store>,
    /// The sources of logs, traces, audit records and bucket events.
    pub sources: Arc<EventSources>,
    /// The CA of the node certificates.
    pub node_ca: Arc<CaManager>,
    /// The root credential, if this start generated it.
    pub generated_root: Option<cluster_state::Credential>,
    /// The root credential that this node had stored before this start.
    pub previous_root: Option<cluster_state::Credential>,
    /// The node's connections to its peers.
    pub cluster_handle: ClusterHandle,
    /// Sends admin requests to the peers.
    pub admin_client: NodeAdminClient,
}

/// Joins the deployment, and opens the store.
///
/// # Errors
///
/// See [`join_deployment`].
pub fn start_node<'a>(
    context: &'a StartupContext<'_>,
    acceptor: &'a Arc<PeerAcceptor>,
) -> LocalBoxFuture<'a, Result<StartedNode, ClusterError>> {
    Box::pin(async move {
        let load = &context.metrics.demand;
        let tasks = context.tasks.until(Phase::Cluster);
        let joined =
            join_deployment(context.config, acceptor, context.control, load, tasks).await?;
        let config = joined.handle.publisher.node_config.config.clone();
        let context = StartupContext {
            config: &config,
            ..*context
        };
        let (store, sources) = context.open_store(&joined).map_err(ClusterError::Audit)?;
        joined.serve(&store, tasks).await;
        Ok(StartedNode {
            config,
            topology: joined.topology,
            cluster_state: joined.cluster_state,
            store,
            sources,
            node_ca: joined.node_ca,
            generated_root: joined.generated_root,
            previous_root: joined.previous_root,
            admin_client: NodeAdminClient::new(&joined.handle),
            cluster_handle: joined.handle,
        })
    })
}

/// Publishes the requests to local drives as trace events.
struct StorageTraces(TraceChannel);

impl TraceSink for StorageTraces {
    fn is_enabled(&self) -> bool {
        self.0.has_subscribers()
    }

    fn publish(&self, call: DriveCall) {
        self.0.publish(Arc::new(TraceEvent {
            kind: TraceKind::Storage,
            name: call.name,
            path: call.drive,
            time: call.time,
            duration: call.duration,
            outcome: call.error.map_or(Ok(String::new()), Err),
        }));
    }
}

impl StartupContext<'_> {
    /// Opens the store with all its services, and the receivers of its events. It holds no leases
    /// yet.
    fn open_store(&self, joined: &JoinedNode) -> io::Result<(Arc<Store>, Arc<EventSources>)> {
        let JoinedNode {
            topology,
            cluster_state,
            ..
        } = joined;
        let sources = self.event_sources(topology, cluster_state)?;
        let sinks = Arc::clone(&sources.sinks);
        let lifecycle = ClusterLifecycle {
            cluster_state: Arc::clone(cluster_state),
            day: self.config.lifecycle_day,
            audit: Box::new(move |bucket, change| sinks.audit.record_expiry(bucket, change)),
            is_unreplicated: |bucket, key, header, metadata, is_queued| {
                Version::new(bucket, key, header, metadata).is_unreplicated(is_queued)
            },
        };
        let replication = ReplicationRules::new(cluster_state, self.config.replication_queue_limit);
        let [drive_traces, heal_traces] = sources.traces.clone();
        (topology.traces).get_or_init(|| Box::new(StorageTraces(drive_traces)));
        let services = StoreServices {
            transport: Arc::clone(&joined.transport),
            upload_pool: topology.options.limits.upload_pool.clone(),
            inline_memory: topology.options.limits.upload_pool.capacity() / 2,
            history_window_len: store::HISTORY_WINDOW_LEN,
            local_node: Some(topology.node_id),
            version_mac: Some(VersionMac::new(cluster_state.keyring_root())),
            bucket_state: Arc::new(ClusterBucketState::new(cluster_state)),
            clock: Arc::new(MajorityClock::new(cluster_state)),
            lifecycle: Arc::new(lifecycle),
            queue_rules: vec![
                Arc::<Notifier>::clone(&sources.notifier),
                Arc::new(replication),
            ],
            queue_window_len: store::QUEUE_WINDOW_LEN,
            heal_observer: heal_observer(heal_traces, Arc::clone(cluster_state)),
        };
        let store = Arc::new(store_setup::open_store(topology, cluster_state, services));
        // The stored targets and their limits must apply to the first change.
        let config = effective_config(self.config, &cluster_state.view().settings.current);
        sources.configure(&store, &config);
        Ok((store, sources))
    }

    fn event_sources(
        &self,
        topology: &Arc<Topology>,
        cluster_state: &Arc<ClusterState>,
    ) -> io::Result<Arc<EventSources>> {
        let config = self.config;
        let address = config.nodes.get(&topology.node_id).map(ToString::to_string);
        let listen_address = || self.listening.first().map(ToString::to_string);
        let address = address.or_else(listen_address).unwrap_or_default();
        let scheme = if config.tls == Tls::Plain {
            "http"
        } else {
            "https"
        };
        let queue = audit_queue(config, Arc::clone(topology), cluster_state);
        let spools = crate::event_spool::opener(queue.clone());
        let notifier = Notifier::new(cluster_state, format!("{scheme}://{address}"), spools);
        let node_info = NodeContext {
            deployment: cluster_state.view().deployment.clone(),
            node: notifier.address().to_owned(),
            domains: Domains::new(config.domains.iter().map(String::as_str)),
        };
        let (log, tasks) = (self.log_buffer, self.tasks.until(Phase::Exit));
        let clock = Arc::downgrade(cluster_state);
        let now_ms = move || {
            clock
                .upgrade()
                .map_or_else(clock_ms, |it| it.now().as_millis())
        };
        let history = Recorder::new(Box::new(now_ms));
        let sinks = Arc::new(RequestSinks {
            trace: Broadcaster::new(),
            auth_failures: Arc::clone(self.auth_failures),
            audit: Audit::new(
                node_info.clone(),
                &config.webhooks,
                queue,
                log,
                tasks,
                history,
            )?,
        });
        Ok(Arc::new(EventSources {
            node_info,
            sinks,
            notifier,
            admission: Arc::clone(&self.metrics.admission),
            log_buffer: Arc::clone(self.log_buffer),
            traces: [Broadcaster::new(), Broadcaster::new()],
            remote_feeds: Default::default(),
        }))
    }
}

/// Selects where audit records are queued: in the state directory, or else on an online local
/// drive.
fn audit_queue(
    config: &Config,
    topology: Arc<Topology>,
    cluster_state: &Arc<ClusterState>,
) -> DiskQueue {
    let state = config.state_dir.clone();
    let weak = Arc::downgrade(cluster_state);
    let dirs = move || -> Vec<QueueDir> {
        let view = weak.upgrade().map(|cluster_state| cluster_state.view());
        let is_draining = |number| {
            let drive = view.as_ref().and_then(|view| view.layout.drive(number));
            drive.is_some_and(|drive| drive.role == DriveRole::Draining)
        };
        let drives = topology.local_handles().filter(|handle| is_online(handle));
        let drives = drives.map(|handle| (handle.path(), is_draining(handle.number())));
        let roots = state.as_deref().map(|root| (root, false)).into_iter();
        let dir = |(root, is_draining): (&Path, bool)| QueueDir {
            path: root.join(AUDIT_QUEUES),
            is_draining,
        };
        roots.chain(drives).map(dir).collect()
    };
    DiskQueue::new(cluster_state.keyring_root(), Arc::new(dirs))
}
