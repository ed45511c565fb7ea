//! Applies the configured root credential, and reports changes and mismatches (decision 0035).

use std::sync::Arc;

use cluster_state::{ClusterState, Command, CommandError, Credential, ProposeError, State};

use crate::config::Config;
use crate::discovery::DiscoveryError;
use crate::local_node::LocalNode;
use crate::state_init::StateInitError;

/// The most access keys that the log line and audit record of a root change name.
const REPORTED_KEYS_MAX: usize = 100;

/// Returns the root credential in this node's environment.
pub(crate) fn configured(config: &Config) -> Option<Credential> {
    config.root.as_ref().map(|root| Credential {
        access_key: root.access_key.clone(),
        secret_key: root.secret_key.expose().to_owned(),
    })
}

/// Presents the configured credential to the cluster. If there is neither a configured nor a
/// stored one, generates a credential and returns it.
pub(crate) async fn establish(
    config: &Config,
    cluster_state: &ClusterState,
) -> Result<Option<Credential>, StateInitError> {
    if let Some(credential) = configured(config) {
        return match cluster_state.present_root(credential).await {
            // `watch` logs why the credential is not in effect.
            Ok(_) | Err(ProposeError::Rejected(CommandError::NameTaken)) => Ok(None),
            Err(error) => Err(error.into()),
        };
    }
    if cluster_state.view().root.is_some() {
        return Ok(None);
    }
    let generated = Credential::random().map_err(|_| DiscoveryError::Randomness)?;
    let command = Command::SetRoot {
        credential: generated.clone(),
        from_environment: false,
        replaces: None,
    };
    cluster_state.propose(command).await?;
    Ok(Some(generated))
}

/// Logs and audits each change of the root credential, starting from `previous`, and warns
/// whenever the result differs from this node's configuration.
pub(crate) async fn watch(node: Arc<LocalNode>, mut previous: Option<Credential>) {
    let mut changes = node.cluster_state.watch_applied();
    loop {
        let state = node.cluster_state.view();
        if let (Some(old), Some(new)) = (&previous, &state.root)
            && old != new
        {
            let source = match state.revoked_roots.contains(old) {
                true => "admin-api",
                false => "environment",
            };
            report_change(&node, &state, &new.access_key, source);
        }
        if let Some(reason) = mismatch_reason(&node, &state) {
            tracing::warn!(
                "the root credential configured on this node is not in effect: {reason}"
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

/// Explains why the node's configured credential is not the current one, if that is so.
pub(crate) fn mismatch_reason(node: &LocalNode, state: &State) -> Option<&'static str> {
    let configured = node.configured_root.as_ref()?;
    if state.root.as_ref() == Some(configured) {
        return None;
    }
    Some(if state.is_root_revoked(configured) {
        "it was revoked by a rotation; configure the current credential or a new one"
    } else if state.is_name_taken(&configured.access_key) {
        "a user or service account has that name; choose another root user"
    } else if node.cluster_state.is_read_only() {
        "the cluster state is read-only; replace the offline drives"
    } else {
        "a majority of the nodes must start with it; restart the others with it, or correct this node"
    })
}
