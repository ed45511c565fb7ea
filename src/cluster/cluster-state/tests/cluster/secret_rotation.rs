//! A node that lacks a new cluster secret stores none of the credentials that came with it.

use bytes::Bytes;
use cluster_state::{
    ClusterSecret, Command, Credential, KeyMaterial, SNAPSHOT_INTERVAL_ENTRIES, SecretHistory,
    SecretRotation, SecretVersion, StateCipher,
};
use tokio::time::{sleep, timeout};

use crate::TIMEOUT;
use crate::net::Cluster;

const NEW_PASSWORD: &str = "the new root password";

fn root(secret_key: &str) -> Credential {
    Credential {
        access_key: "root".to_owned(),
        secret_key: secret_key.to_owned(),
    }
}

/// Rotates the secret on nodes 1 and 2, while node 3 is cut off.
async fn rotate_without_third_node(cluster: &Cluster) -> SecretHistory {
    let node = cluster.node(1);
    let raise = node.set_initial_format_level(&Default::default());
    raise.await.unwrap();
    let set_root = Command::SetRoot {
        credential: root("old"),
        replaces: None,
    };
    node.propose(set_root).await.unwrap();
    cluster.isolate(3);
    let secret = ClusterSecret::generate().unwrap();
    let history = cluster.ciphers[&1].history();
    let history = history.rotated_to(&secret, node.now(), SecretVersion::default());
    for holder in [1, 2] {
        cluster.ciphers[&holder].switch_to(history.clone());
    }
    let rotation = SecretRotation {
        version: history.version(),
        root: root(NEW_PASSWORD),
        replaces: root("old"),
        ca_seed: KeyMaterial::generate().unwrap(),
        key_seed: KeyMaterial::generate().unwrap(),
        default_key: "default".to_owned(),
    };
    let command = Command::RotateSecret(Box::new(rotation));
    node.propose(command).await.unwrap();
    history
}

/// Whether `secret` yields the new password from a node's drives.
async fn reveals_password(cluster: &Cluster, node: u64, secret: &ClusterSecret) -> bool {
    let cipher = StateCipher::new(secret);
    let mut records = Vec::new();
    for drive in cluster.drives(node) {
        records.extend(drive.meta_scan(Bytes::new()).await.unwrap());
    }
    records
        .iter()
        .filter_map(|(name, record)| cipher.decrypt(name, record))
        .any(|(_, text)| String::from_utf8_lossy(&text).contains(NEW_PASSWORD))
}

async fn wait_until(condition: impl AsyncFn() -> bool) {
    let reached = async {
        while !condition().await {
            sleep(TIMEOUT / 400).await;
        }
    };
    timeout(TIMEOUT, reached).await.unwrap();
}

async fn assert_third_node_waits_for_the_secret(later_entries: u64) {
    let cluster = Cluster::bootstrap(3).await;
    let history = rotate_without_third_node(&cluster).await;
    let buckets = usize::try_from(later_entries).unwrap();
    cluster.create_buckets(1, buckets).await;
    cluster.reconnect(3);
    let third = cluster.node(3);
    wait_until(async || third.lacks_secret()).await;
    assert!(third.barrier().await.is_err());
    assert_ne!(third.logged_state().root, Some(root(NEW_PASSWORD)));
    assert_ne!(third.view().root, Some(root(NEW_PASSWORD)));

    cluster.ciphers[&3].switch_to(history.clone());
    assert!(!third.lacks_secret());
    for node in 1..=3 {
        wait_until(async || reveals_password(&cluster, node, &history.current()).await).await;
        assert!(!reveals_password(&cluster, node, &history.first()).await);
    }
}

#[tokio::test(start_paused = true)]
async fn entry_is_refused_until_the_node_has_the_secret() {
    assert_third_node_waits_for_the_secret(0).await;
}

#[tokio::test(start_paused = true)]
async fn snapshot_is_refused_until_the_node_has_the_secret() {
    assert_third_node_waits_for_the_secret(3 * SNAPSHOT_INTERVAL_ENTRIES).await;
}
