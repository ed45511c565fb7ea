//! The sequence of a server process: it binds the ports, builds a node, serves, and shuts down.

mod announce;
mod api;
mod check;
mod error;
mod ports;
mod shutdown;
mod tasks;
mod wiring;

use std::sync::Arc;

use admin::update::{AdoptionTrigger, Process, adopt_cluster_release};
use node_join::ClusterError;
use server_config::Config;
use server_host::shutdown::{ServiceControl, StopSignals, hangups};
use server_host::tasks::{Phase, TaskRegistry};
use server_host::{interfaces, keep_blocking_thread_alive, raise_file_limit};
use server_import::{ImportGate, create_data_dirs, use_data_dirs};
use server_node::keyring::disable_core_dumps;
use server_node::reloadable::effective_config;
use server_node::startup::StartupContext;
use server_telemetry::log_buffer::LogBuffer;
use server_telemetry::logging;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;

use self::announce::{announce, announce_readiness};
use self::api::ApiBuilder;
use self::ports::Ports;
use self::wiring::{build_node, bulk_service, new_importer, start_admin, start_node};
use crate::panic_hook;

pub(crate) use self::check::{check, locate_drives};
pub use self::error::Error;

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

fn start_logging(config: &Config) -> Result<Arc<LogBuffer>, Error> {
    let log_buffer = LogBuffer::new();
    logging::start(&config.output, &log_buffer)?;
    // Log these first, because they may explain why startup fails or hangs.
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    Ok(log_buffer)
}

async fn run(
    mut config: Config,
    control: &Arc<ServiceControl>,
    process: &Arc<Process>,
    log_buffer: Arc<LogBuffer>,
) -> Result<(), Error> {
    let registry = TaskRegistry::new(control);
    let (work, until_exit) = (registry.until(Phase::Work), registry.until(Phase::Exit));
    until_exit.spawn("blocking thread", keep_blocking_thread_alive());
    let mut stop = StopSignals::listen(control, process.is_supervised())?;
    let hangups = hangups()?;
    raise_file_limit();
    let interfaces = interfaces();
    erasure::self_test().map_err(|_| Error::SelfTest)?;

    let mut ports = Ports::open(&config, process, &log_buffer, &interfaces, until_exit).await?;
    let nested_drives = use_data_dirs(&mut config, ports.acceptor.configured_id).await?;
    create_data_dirs(&nested_drives).await?;
    let context = StartupContext {
        config: &config,
        control,
        tasks: &registry,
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
    let (schedules_tx, schedules) = watch::channel(current.maintenance);
    let maintenance = tasks::start_maintenance(&context, &started, schedules.clone().into());
    let (usage_tx, usage) = watch::channel(Default::default());
    let (drain, draining) = watch::channel(false);
    let node = build_node(&context, &started, &maintenance, keyring, usage, draining);
    tasks::spawn_drive_tasks(&registry, &node, &maintenance);
    tasks::spawn_data_tasks(&context, &started, &node, usage_tx);
    tasks::spawn_request_tasks(until_exit, &node);
    node.replicator.check_promotion_at_start().await;
    work.spawn("replication", Arc::clone(&node.replicator).run());

    let backend = start_admin(&node, &started, process, &ports.admin_server, until_exit);
    let importer = new_importer(&config, &node, &ports.in_memory, nested_drives);
    work.spawn_finite("import", Arc::clone(&importer).run());
    work.spawn("advisor", Arc::clone(&backend).run_advisor());
    work.spawn("speed tests", Arc::clone(&backend).clean_up_speed_tests());
    let notifications = Arc::clone(&backend).notify_finished_jobs();
    work.spawn("key job notifications", notifications);
    let bulk = bulk_service(&node, Arc::clone(&ports.in_memory));
    let api = ApiBuilder::new(&node, &backend, &bulk, &ports.metrics);
    let service = api.start(&config, schedules_tx, until_exit);
    tasks::spawn_layout_tasks(work, &node, schedules.into());
    tasks::spawn_reporters(&context, &mut started, &node, &ports.join_audit);

    let service = Arc::new(ImportGate::new(&importer, service));
    let (console, website, metrics) = (ports.console, ports.website, ports.metrics);
    website.open(&config, &node.cluster_state, &metrics, &service);
    let service = console.open(&config, &node, &importer, metrics, service, until_exit);
    ports.startup_gate.open(service);
    work.spawn("bulk jobs", bulk.run());
    let setup = tasks::apply_setup_file(&config, &node, &importer, ports.in_memory);
    work.spawn_finite("setup file", setup);
    let (root, console) = (started.generated_root.take(), console.addresses);
    announce(&config, &node, root, interfaces, console, website.addresses)?;
    announce_readiness(importer, work);
    if let Some(certificates) = ports.certificates {
        certificates.spawn_tasks(hangups, until_exit);
    }

    let leave = async {
        if !control.should_restart() {
            process.announce_stop();
        }
        shutdown::leave_cluster(&started, &node, &registry).await;
    };
    tokio::select! {
        abandoned = &mut ports.serving => {
            if let Ok(abandoned @ 1..) = abandoned {
                tracing::warn!(connections = abandoned, "closed busy connections at shutdown");
            }
        }
        () = stop.watch(drain, leave, ports.stop_tx) => {}
    }
    shutdown::close(&started, &node, &registry).await;
    Ok(())
}
