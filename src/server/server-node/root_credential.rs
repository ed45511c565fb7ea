//! Reports changes and mismatches of the root credential (`docs/internals/security.md`).

use std::sync::Arc;

use cluster_state::{Credential, State};
use futures_util::future::BoxFuture;
use metrics_page::{Page, Scope};

use crate::local_node::LocalNode;

/// The most access keys that the log line and audit record of a root change name.
const REPORTED_KEYS_MAX: usize = 100;

/// Logs and audits each change of the root credential, starting from `previous`, and warns
/// whenever the result differs from this node's configuration.
pub fn watch(node: Arc<LocalNode>, mut previous: Option<Credential>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut changes = node.cluster_state.watch_applied();
        loop {
            let state = node.cluster_state.view();
            if let (Some(old), Some(new)) = (&previous, &state.root)
                && old != new
            {
                let source = if state.revoked_roots.contains(old) {
                    "admin-api"
                } else {
                    "environment"
                };
                report_change(&node, &state, &new.access_key, source);
            }
            if let Some(reason) = mismatch_reason(&node, &state) {
                tracing::warn!(
                    %reason, "the root credential configured on this node is not in effect"
                );
            }
            previous.clone_from(&state.root);
            drop(state);
            while node.cluster_state.view().root == previous {
                if changes.changed().await.is_err() {
                    return;
                }
            }
        }
    })
}

fn report_change(node: &LocalNode, state: &State, user: &str, source: &str) {
    tracing::warn!(user, source, "root credential changed");
    let mut access_keys: Vec<&str> = state.root_access_keys().collect();
    let count = access_keys.len();
    access_keys.truncate(REPORTED_KEYS_MAX);
    if count > 0 {
        tracing::warn!(
            count,
            ?access_keys,
            "root's access keys remain valid; remove any that you do not recognize"
        );
    }
    let audit = &node.sources.sinks.audit;
    audit.record_root_change(user, source, &access_keys);
}

pub(crate) fn write_metrics(page: &mut Page, node: &LocalNode) {
    if page.covers(&[Scope::Cluster, Scope::Bucket]) {
        let reason = mismatch_reason(node, &node.cluster_state.view());
        let help = "1 if the root credential configured on this node is not in effect.";
        page.gauge("sarsen_root_credential_mismatch", help, reason.is_some());
    }
}

/// Explains why the node's configured credential is not the current one, if that is so.
pub(crate) fn mismatch_reason(node: &LocalNode, state: &State) -> Option<&'static str> {
    let configured = node.configured_root.as_ref()?;
    if state.root.as_ref() == Some(configured) {
        return None;
    }
    Some(if state.is_root_revoked(configured) {
        "it was revoked by a rotation; configure the current credential or a new one, because a revoked \
         password does not recover a lost state directory"
    } else if state.is_name_taken(&configured.access_key) {
        "a user or service account has that name; choose another root user"
    } else if node.cluster_state.is_read_only() {
        "the cluster state is read-only; replace the offline drives"
    } else {
        "a majority of the nodes must start with it; restart the others with it, or correct this node"
    })
}
