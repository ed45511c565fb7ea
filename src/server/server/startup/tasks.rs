//! Lists the background tasks of a running node. `node-join` starts those of [`Phase::Cluster`].

use std::sync::Arc;

use admin::setup_file;
use futures_util::FutureExt;
use maintenance::{
    Maintenance, MaintenanceConfigWatch, cancel_stale_deletions, renew_leases, run_layout_agent,
    run_lifecycle, run_parity, run_relocation,
};
use node_drives::degraded::restart_when_recovered;
use node_drives::discovery::remove_obsolete_metadata;
use node_drives::reattach::{DriveMonitor, spawn_probes};
use node_drives::topology::{maintain_bootstrap_files, maintain_secret_copies};
use server_config::Config;
use server_host::tasks::{Phase, TaskGroup, TaskRegistry};
use server_http::listen::Caller;
use server_import::Importer;
use server_node::argument_sync::follow_arguments;
use server_node::bucket_usage::{UsageSnapshot, follow_leader, run_collector, run_full_counts};
use server_node::initial_buckets::watch_bucket_directories;
use server_node::join_audit::JoinAudit;
use server_node::keyring::spawn_key_tasks;
use server_node::local_node::LocalNode;
use server_node::maintenance_context::ClusterConditions;
use server_node::parity_guard::record_parity;
use server_node::startup::{StartedNode, StartupContext};
use server_node::stored_parity::track_stored_parity;
use server_node::usage_samples::record_history;
use server_node::{
    audit_history, ca_rotation, capacity, drive_space, metrics_sampler, rate_limits, rebuild,
    reprotection, root_credential, status_log,
};
use tokio::sync::watch;

use super::ports::InMemoryConnector;

/// Starts the tasks that heal, scrub and rebuild, and that expire uploads.
pub(super) fn start_maintenance(
    context: &StartupContext<'_>,
    started: &StartedNode,
    schedules: MaintenanceConfigWatch,
) -> Maintenance {
    let conditions = ClusterConditions::new(started, &context.metrics.demand);
    let (maintenance, tasks) = Maintenance::new(Arc::clone(&started.store), schedules, conditions);
    for (name, task) in tasks {
        context.tasks.until(Phase::Maintenance).spawn(name, task);
    }
    maintenance
}

/// Starts the tasks that look after the local drives and the files on them.
pub(super) fn spawn_drive_tasks(tasks: &TaskRegistry, node: &LocalNode, maintenance: &Maintenance) {
    let work = tasks.until(Phase::Work);
    let topology = || Arc::clone(&node.topology);
    let state = || Arc::clone(&node.cluster_state);
    let monitor = DriveMonitor {
        topology: topology(),
        cluster_state: state(),
        store: Arc::clone(&node.store),
        close_lock: Default::default(),
        control: Arc::clone(&node.control),
    };
    spawn_probes(monitor, work);
    let recovery = restart_when_recovered(topology(), state(), Arc::clone(&node.control));
    work.spawn_finite("read-only recovery", recovery);
    let files = maintain_bootstrap_files(topology(), state(), node.keyring.watch_used_keys());
    work.spawn("bootstrap files", files);
    work.spawn("secret copies", maintain_secret_copies(topology(), state()));
    let cleanup = remove_obsolete_metadata(topology(), state());
    work.spawn_finite("metadata cleanup", cleanup);
    let activation = rebuild::run(
        topology(),
        state(),
        Arc::clone(&node.store),
        Arc::clone(&node.maintenance),
        node.admin_client.clone(),
        maintenance.watch_rebuilds(),
    );
    let until_exit = tasks.until(Phase::Exit);
    until_exit.spawn_finite("drive activation", activation);
}

/// Starts the tasks that work on objects, buckets and keys. Those that count them send to `usage`.
pub(super) fn spawn_data_tasks(
    context: &StartupContext<'_>,
    started: &StartedNode,
    node: &Arc<LocalNode>,
    usage: watch::Sender<UsageSnapshot>,
) {
    let work = context.tasks.until(Phase::Work);
    let topology = || Arc::clone(&node.topology);
    let state = || Arc::clone(&node.cluster_state);
    let store = || Arc::clone(&node.store);
    let jobs = || Arc::clone(&node.jobs);
    let peers = || node.admin_client.clone();
    work.spawn("event queue", node.store.queue().run());
    work.spawn("lifecycle", run_lifecycle(jobs(), state(), store()));
    work.spawn("relocation", run_relocation(jobs(), state(), store()));
    let agent = run_layout_agent(node.topology.node_id, state(), store(), jobs());
    work.spawn("layout agent", agent);
    let renewal = renew_leases(state(), store(), Arc::clone(&node.maintenance));
    work.spawn("lease renewal", renewal);
    let owner = Arc::clone(node);
    work.spawn("heal jobs", async move { owner.heal_jobs.run().await });
    work.spawn("bucket deletions", cancel_stale_deletions(state()));
    work.spawn_finite("bucket directories", watch_bucket_directories(started));
    spawn_key_tasks(started, &node.keyring, &node.jobs, work);

    work.spawn("usage of drives", run_full_counts(topology()));
    if !node.topology.is_single_node() {
        let follower = follow_leader(state(), peers(), usage.clone());
        work.spawn("usage follower", follower);
    }
    let collector = run_collector(state(), topology(), store(), peers(), usage);
    work.spawn("usage collector", collector);
    work.spawn("stored parity", track_stored_parity(Arc::clone(node)));
}

/// Starts the tasks on which the authorization and admission of requests depend.
pub(super) fn spawn_request_tasks(tasks: &TaskGroup, node: &LocalNode) {
    if !node.topology.is_single_node() {
        let iam = Arc::clone(&node.iam);
        let detector = async move { iam.run_pause_detector().await };
        tasks.spawn("pause detector", detector);
    }
    tasks.spawn("rate limits", rate_limits::run(node));
}

/// Starts the tasks that change the layout or the parity of objects. The store must already have
/// the storage classes of the runtime settings.
pub(super) fn spawn_layout_tasks(
    work: &TaskGroup,
    node: &Arc<LocalNode>,
    schedules: MaintenanceConfigWatch,
) {
    let parity = run_parity(
        Arc::clone(&node.jobs),
        Arc::clone(&node.cluster_state),
        Arc::clone(&node.store),
    );
    work.spawn("parity changes", parity);
    let node = || Arc::clone(node);
    work.spawn("parity record", record_parity(node()));
    work.spawn("re-protection", reprotection::run(node(), schedules));
    work.spawn("drive space", drive_space::run(node()));
    work.spawn("drive arguments", follow_arguments(node()));
}

/// Starts the tasks that record metrics, and that log and audit changes of the cluster.
pub(super) fn spawn_reporters(
    context: &StartupContext<'_>,
    started: &mut StartedNode,
    node: &Arc<LocalNode>,
    joins: &Arc<JoinAudit>,
) {
    let sinks = Arc::clone(&node.sources.sinks);
    let node = || Arc::clone(node);
    let until_drain = context.tasks.until(Phase::Drain);
    let sampler = metrics_sampler::run(node(), Arc::clone(context.metrics));
    until_drain.spawn("metrics history", sampler);
    let history = capacity::run(node(), context.config.clone());
    until_drain.spawn("capacity history", history);
    until_drain.spawn("usage history", record_history(node()));
    until_drain.spawn("status log", status_log::run(node()));
    let work = context.tasks.until(Phase::Work);
    work.spawn("audit history", audit_history::run(node()));
    let until_exit = context.tasks.until(Phase::Exit);
    let root_changes = root_credential::watch(node(), started.previous_root.take());
    until_exit.spawn("root credential", root_changes);
    until_exit.spawn("join audit", Arc::clone(joins).forward_to(sinks));
    until_exit.spawn("CA rotation", ca_rotation::run(node()));
}

/// Keeps applying the setup file, once an import has ended.
pub(super) fn apply_setup_file(
    config: &Config,
    node: &Arc<LocalNode>,
    importer: &Arc<Importer>,
    connect: InMemoryConnector,
) -> impl Future<Output = ()> + use<> {
    let caller = Caller {
        via: "setup-file",
        ..Caller::LOCAL
    };
    let setup = setup_file::run(config, node, Arc::new(move || connect(caller)));
    Arc::clone(importer).wait_until_open().then(|()| setup)
}
