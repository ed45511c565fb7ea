//! Creates the default master key in the key server of a new deployment.
//!
//! In any other deployment, a missing key may be lost, or the endpoint or prefix may be wrong. A
//! new key of the same name would make objects look corrupt, and block a restore of the real key.

use std::time::Duration;

use cluster_state::State;
use kms::{Error, KeyServer};
use tokio::time::{Instant, sleep};

use crate::startup::StartedNode;

/// How long a starting node waits for the Raft leader to create the key.
const LEADER_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Creates the default key if `source` reports it missing and no object can depend on it.
///
/// Only the Raft leader creates it, so that nodes with different settings do not create a key each.
/// The others wait, because their first bucket would stop the leader. If the key stays unusable,
/// the keyring's probe logs the remedy.
pub(super) async fn create_if_new(started: &StartedNode, source: &dyn KeyServer) {
    let cluster_state = &started.cluster_state;
    let has_used_keys = started.topology.has_used_master_keys();
    let is_new = || is_new_deployment(&cluster_state.view(), has_used_keys);
    let deadline = Instant::now() + LEADER_TIMEOUT;
    while is_new() && Instant::now() < deadline && is_missing(source).await {
        if cluster_state.is_leader() && cluster_state.barrier().await.is_ok() && is_new() {
            return create(source).await;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether no object can depend on a master key. A restored or recovered state may lack
/// buckets whose objects are still on the drives.
fn is_new_deployment(state: &State, has_used_keys: bool) -> bool {
    state.buckets.is_empty() && state.generation == 0 && !has_used_keys
}

async fn is_missing(source: &dyn KeyServer) -> bool {
    let generated = source.generate(source.default_key(), b"startup").await;
    matches!(generated, Err(Error::NoSuchKey(_)))
}

/// Creates the key. A disabled key also counts as missing, but [`KeyServer::create`] rejects it.
async fn create(server: &dyn KeyServer) {
    let source = server.kind();
    let key = server.default_key();
    let endpoints = server.endpoints().join(",");
    match server.create(key).await {
        Ok(()) => tracing::warn!(
            source,
            key,
            endpoints,
            "created the default master key; back up the key server"
        ),
        Err(error) => {
            tracing::warn!(source, key, %error, "failed to create the default master key")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deployment_without_buckets_is_not_new_after_key_use_or_restore() {
        let restored = State {
            generation: 1,
            ..State::default()
        };
        assert!(is_new_deployment(&State::default(), false));
        assert!(!is_new_deployment(&State::default(), true));
        assert!(!is_new_deployment(&restored, false));
    }
}
