//! Tells the operator and the service manager that the node is running.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use cluster_state::Credential;
use futures_util::FutureExt;
use node_drives::drive_handle::is_online;
use node_drives::sharing::drives_per_disk;
use server_config::Config;
use server_host::secret::Secret;
use server_host::tasks::TaskGroup;
use server_http::tls::Certificates;
use server_import::Importer;
use server_node::local_node::LocalNode;
use server_telemetry::log_writer::write_with_timeout;

use crate::banner::{BannerInfo, ClientTransport, render, transport_warning};

/// Returns the connection method that the banner shows.
fn client_transport(certificates: Option<&Certificates>) -> ClientTransport {
    match certificates.map(Certificates::generated_ca_path) {
        None => ClientTransport::Http,
        Some(None) => ClientTransport::Https,
        Some(Some(path)) => ClientTransport::GeneratedCa(path),
    }
}

/// Logs configuration warnings, notifies the service manager and prints the banner.
pub(super) fn announce(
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
pub(super) fn announce_readiness(importer: Arc<Importer>, tasks: &TaskGroup) {
    // Test fixtures written for MinIO's container wait for this exact text.
    let log = || tracing::info!("S3 API: ready");
    if importer.is_closed() {
        let logged = importer.wait_until_open().map(move |()| log());
        tasks.spawn_finite("readiness log", logged);
    } else {
        log();
    }
}
