//! Reports how far this node has adopted a new cluster secret.

use proto::admin::SecretReport;

use crate::local_node::LocalNode;

/// Whether this node's secret is newer than the credentials that it should have come with.
pub(crate) fn is_unfinished(node: &LocalNode) -> bool {
    let secret = &node.cluster_state.view().secret;
    secret.has_older_credentials || node.topology.cipher.history().version() > secret.version
}

/// Identifies this node's secret and node CA.
pub fn secret_report(node: &LocalNode) -> SecretReport {
    SecretReport {
        version: node.topology.cipher.history().version().0,
        is_configured: node.topology.is_secret_configured(),
        node_ca: node.node_ca.applied_version().0,
    }
}
