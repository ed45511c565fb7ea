//! Creates the components of the node, and connects them.

use std::path::PathBuf;
use std::sync::Arc;

use admin::ClusterAdmin;
use admin::operator::NodeAdminServer;
use admin::update::{Process, Updater};
use bulk::BulkService;
use cluster_state::JobCaller;
use futures_util::future::join_all;
use kms::Keyring;
use maintenance::Maintenance;
use node_drives::directories::INSPECT_TIMEOUT;
use node_drives::state_init::configured_root;
use node_join::PeerAcceptor;
use s3_api::Quotas;
use server_config::Config;
use server_host::profile::Profiler;
use server_host::tasks::TaskGroup;
use server_http::listen::{Caller, Scheme};
use server_import::{IMPORT_CALLER, Importer};
use server_node::audit_history::open_audit_history;
use server_node::bucket_usage::{UsageSnapshot, enforced_tag_quotas};
use server_node::heal_jobs::HealJobs;
use server_node::initial_buckets::create_initial_buckets;
use server_node::internal::open_internal_bucket;
use server_node::keyring::open_keyring;
use server_node::local_node::{LocalNode, SetupStatus};
use server_node::replicator::new_replicator;
use server_node::startup::{StartedNode, StartupContext};
use tokio::sync::watch;
use tokio::time::timeout;

use super::Error;
use super::ports::InMemoryConnector;

/// Joins the deployment, and opens the store and the keyring.
pub(super) async fn start_node(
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

pub(super) fn build_node(
    context: &StartupContext<'_>,
    started: &StartedNode,
    maintenance: &Maintenance,
    keyring: Arc<Keyring>,
    usage: watch::Receiver<UsageSnapshot>,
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
    let runner = maintenance.runner();
    let replicator = new_replicator(context, started, &iam, &keyring, runner);
    let counted = usage.clone();
    let quotas = Quotas::new(Box::new(move |bucket| counted.borrow().bytes(bucket)));
    let quotas = quotas.with_tags(enforced_tag_quotas(&started.cluster_state, usage.clone()));
    let internal = open_internal_bucket(started, &keyring);
    let counters = &context.metrics.buckets.usage;
    let usage_history = usage_history::Recorder::new(&internal, &started.cluster_state, counters);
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
        audit_history: open_audit_history(started, &internal),
        internal,
        cluster_state: Arc::clone(&started.cluster_state),
        node_ca: Arc::clone(&started.node_ca),
        maintenance: Arc::clone(maintenance.stats()),
        prefix_scans: Default::default(),
        keyring,
        encrypts_by_default: config.keys.default_encryption.is_some(),
        usage,
        usage_history,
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
        capacity_history: Default::default(),
        speed_tests: Default::default(),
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
    node
}

/// Starts the updater, and serves the admin requests of peers and operator commands.
pub(super) fn start_admin(
    node: &Arc<LocalNode>,
    started: &StartedNode,
    process: &Arc<Process>,
    admin_server: &NodeAdminServer,
    tasks: &TaskGroup,
) -> Arc<ClusterAdmin> {
    let (config, host) = (&started.config, &started.cluster_handle.host);
    let updater = Updater::spawn(config, node, process, tasks);
    admin_server.open(Arc::clone(node), Arc::clone(&updater), host);
    Arc::new(ClusterAdmin::new(config, node, &updater))
}

pub(super) fn new_importer(
    config: &Config,
    node: &Arc<LocalNode>,
    connect: &InMemoryConnector,
    nested_drives: Vec<PathBuf>,
) -> Arc<Importer> {
    let connect = Arc::clone(connect);
    let connector = Arc::new(move || connect(IMPORT_CALLER));
    Importer::new(config, node, connector, nested_drives)
}

pub(super) fn bulk_service(node: &LocalNode, connect: InMemoryConnector) -> Arc<BulkService> {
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
                via: "job",
            })
        }),
    })
}
