//! Connects outgoing bucket replication to the node's keys, trust store and peers.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use kms::Keyring;
use maintenance::JobRunner;
use proto::admin::ReplicationReportRequest;
use replication::{Replicator, ReplicatorConfig};
use s3_api::ReplicationDecryptor;

use crate::startup::{StartedNode, StartupContext};

/// Creates the replicator of this node. It trusts the system's CAs and the configured ones.
pub fn new_replicator(
    context: &StartupContext<'_>,
    started: &StartedNode,
    iam: &Arc<iam::Iam>,
    keyring: &Arc<Keyring>,
    runner: &Arc<JobRunner>,
) -> Arc<Replicator> {
    let StartedNode {
        store,
        cluster_state,
        sources,
        ..
    } = started;
    let admin_client = started.admin_client.clone();
    Replicator::new(ReplicatorConfig {
        runner: Arc::clone(runner),
        store: Arc::clone(store),
        iam: Arc::clone(iam),
        cluster_state: Arc::clone(cluster_state),
        decryptor: Box::new(ReplicationDecryptor::new(store, cluster_state, keyring)),
        tls: server_host::certs::trust::client_config(&context.config.webhooks.ca_paths),
        node: sources.node_info.node.clone(),
        queue_limit: context.config.replication_queue_limit,
        notifier: Arc::clone(&sources.notifier),
        admission: Arc::clone(&sources.admission),
        local_address: context.listening.first().copied().map(to_connectable),
        serves_tls: context.certificates.is_some(),
        fetch_peer_reports: Box::new(move |bucket| {
            let client = admin_client.clone();
            Box::pin(async move {
                let responses = client.broadcast(ReplicationReportRequest { bucket }).await;
                let documents = responses.into_iter().filter_map(|(_, result)| result.ok());
                let reports =
                    documents.filter_map(|document| serde_json::from_slice(&document.json).ok());
                reports.collect()
            })
        }),
    })
}

/// Replaces a wildcard address with the loopback address.
fn to_connectable(mut address: SocketAddr) -> SocketAddr {
    match address {
        _ if !address.ip().is_unspecified() => {}
        SocketAddr::V4(_) => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        SocketAddr::V6(_) => address.set_ip(Ipv6Addr::LOCALHOST.into()),
    }
    address
}
