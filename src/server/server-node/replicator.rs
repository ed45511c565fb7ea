//! Connects outgoing bucket replication to the node's keys, trust store and peers.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use cluster_state::ClusterState;
use kms::Keyring;
use proto::admin::ReplicationReportRequest;
use replication::{Replicator, ReplicatorConfig};
use s3_api::ReplicationDecryptor;
use store::Store;

use crate::node_admin_client::NodeAdminClient;
use crate::streaming::EventSources;

/// Creates the replicator of this node. It trusts the system's CAs and those in `ca_paths`.
pub fn new_replicator(
    (cluster_state, store, keyring): (&Arc<ClusterState>, &Arc<Store>, &Arc<Keyring>),
    admin_client: Option<NodeAdminClient>,
    sources: &EventSources,
    (listening, serves_tls): (&[SocketAddr], bool),
    ca_paths: &[PathBuf],
) -> Arc<Replicator> {
    Replicator::new(ReplicatorConfig {
        store: Arc::clone(store),
        cluster_state: Arc::clone(cluster_state),
        decryptor: Box::new(ReplicationDecryptor::new(store, cluster_state, keyring)),
        tls: server_host::certs::trust::client_config(ca_paths),
        node: sources.node_info.node.clone(),
        admission: Arc::clone(&sources.admission),
        local_address: listening.first().copied().map(to_connectable),
        serves_tls,
        fetch_peer_reports: Box::new(move |bucket| {
            let client = admin_client.clone();
            Box::pin(async move {
                let Some(client) = client else {
                    return Vec::new();
                };
                let responses = client.broadcast(ReplicationReportRequest { bucket }).await;
                let documents = responses.into_iter().filter_map(|(_, result)| result.ok());
                let reports = documents.filter_map(|it| serde_json::from_slice(&it.json).ok());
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
