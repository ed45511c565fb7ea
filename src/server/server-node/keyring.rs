//! Assembles this node's master key sources, and implements the built-in one.

mod default_key;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cluster_state::{ClusterState, Command, CommandError, KeyMaterial, KeysChange, ProposeError};
use crypto::KeyEncryptionKey;
use futures_util::future::BoxFuture;
use kms::{BUILT_IN, Error, GeneratedKey, KeyServer, Keyring, ServerConfig};
use maintenance::{JobRunner, Rewrapper};
use node_drives::topology::reinstate_key_versions;
use proto::admin::KeyConfigRequest;
use rustix::process::{Resource, Rlimit, setrlimit};
use server_config::Config;
use server_host::certs::trust::client_config;
use server_host::tasks::TaskGroup;
use types::DeploymentId;

use crate::startup::StartedNode;

pub use kms::BUILT_IN_KEY;

/// How long a re-wrap waits for a node to report its key configuration.
const KEY_SETUP_TIMEOUT: Duration = Duration::from_secs(2);
/// First byte of an envelope's reference to a random key version. The version's ID follows.
const RANDOM_VERSION_TAG: u8 = 1;

/// Opens the keyring. Fails any running re-wrap that assumes a different key configuration, before
/// this node can write with its own. Creates the default master key of a new deployment.
pub fn open_keyring<'a>(
    config: &'a Config,
    started: &'a StartedNode,
) -> BoxFuture<'a, Arc<Keyring>> {
    Box::pin(async move {
        let keyring = build_keyring(config, started.store.deployment(), &started.cluster_state);
        if !started.cluster_state.is_read_only() {
            reinstate_key_versions(&started.topology, &started.cluster_state).await;
            maintenance::fail_mismatched_rewraps(&started.cluster_state, &keyring).await;
            default_key::create_if_new(started, keyring.source()).await;
        }
        Arc::new(keyring)
    })
}

/// Spawns the key source health check and the re-wrap worker.
pub fn spawn_key_tasks(
    started: &StartedNode,
    keyring: &Arc<Keyring>,
    runner: &Arc<JobRunner>,
    tasks: &TaskGroup,
) {
    let cluster_state = &started.cluster_state;
    let admin_client = started.admin_client.clone();
    tasks.spawn("key sources", Arc::clone(keyring).run_maintenance());
    let rewrapper = Rewrapper {
        cluster_state: Arc::clone(cluster_state),
        store: Arc::clone(&started.store),
        keyring: Arc::clone(keyring),
        fetch_key_setup: Box::new(move |node| {
            let admin_client = admin_client.clone();

            Box::pin(async move {
                let response = admin_client
                    .call_with_timeout(node, KeyConfigRequest {}, KEY_SETUP_TIMEOUT)
                    .await;
                Some(response.ok()?.config_id)
            })
        }),
        runner: Arc::clone(runner),
    };
    tasks.spawn("re-wrap", rewrapper.run());
}

/// Builds a keyring in which all configured sources decrypt and one generates new keys.
fn build_keyring(
    config: &Config,
    deployment: DeploymentId,
    cluster_state: &Arc<ClusterState>,
) -> Keyring {
    let keys = &config.keys;
    let mut others = key_servers(config);
    others.push(Box::new(keys.static_source()));
    let mut active: Box<dyn KeyServer> = Box::new(BuiltIn(Arc::clone(cluster_state)));
    if let Some(chosen) = others
        .iter_mut()
        .find(|source| source.kind() == keys.source)
    {
        std::mem::swap(chosen, &mut active);
    }
    Keyring::new(deployment, active, others, keys.cache_expiry)
}

/// Keeps keys and the bytes of objects out of core dumps.
pub fn disable_core_dumps() {
    let none = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    // The limit does not apply to dumps piped to a program (core(5)), so also filter out all
    // memory.
    let limited = setrlimit(Resource::Core, none).map_err(Into::into);
    if let Err(error) = limited.and(std::fs::write("/proc/self/coredump_filter", "0")) {
        tracing::warn!(%error, "failed to disable core dumps; they may contain keys");
    }
}

/// Master keys that need no configuration. An envelope names the version that it uses:
///
/// - A tag and an ID: a random version in the cluster state.
/// - Eight bytes: a version that derives from the cluster secret. The default key starts with one.
struct BuiltIn(Arc<ClusterState>);

impl BuiltIn {
    /// Returns how envelopes name the newest version of a key.
    fn newest(&self, name: &str) -> Result<Vec<u8>, Error> {
        let keys = &self.0.view().keys;
        if name != BUILT_IN_KEY && !keys.built_in.contains(name) {
            return Err(Error::NoSuchKey(name.to_owned()));
        }
        Ok(match keys.versions.newest(name) {
            Some(id) => [&[RANDOM_VERSION_TAG][..], &id.to_le_bytes()].concat(),
            None => keys.version(name).to_le_bytes().to_vec(),
        })
    }

    async fn find_version(&self, name: &str, id: u64) -> Result<KeyEncryptionKey, Error> {
        let find = || self.0.view().keys.versions.get(id);
        if let Some(key) = find() {
            return Ok(key);
        }
        // Another node may have written under a version that this one has not applied yet.
        let current = self.0.barrier().await;
        current.map_err(|error| Error::Unavailable(error.to_string()))?;
        find().ok_or_else(|| {
            tracing::error!(
                key = name,
                version = id,
                "the cluster state lacks a built-in master key version; start all nodes, or restore a backup taken after the key was created or rotated"
            );
            Error::NoSuchKey(name.to_owned())
        })
    }

    /// Proposes `change` with new random material.
    async fn add_version(
        &self,
        name: &str,
        change: fn(String, KeyMaterial) -> KeysChange,
    ) -> Result<(), Error> {
        let material = KeyMaterial::generate();
        let material = material.map_err(|error| Error::Unavailable(error.to_string()))?;
        let command = Command::Keys(change(name.to_owned(), material));
        self.0.propose(command).await.map_err(|error| match error {
            ProposeError::Rejected(CommandError::NameTaken) => Error::KeyExists(name.to_owned()),
            ProposeError::Rejected(_) => {
                Error::Unsupported("the built-in keyring has reached its limit of keys or versions")
            }
            ProposeError::Unavailable(_) => Error::Unavailable(error.to_string()),
        })?;
        tracing::warn!(
            key = name,
            "created a built-in master key version; run `sarsen cluster-state backup`, because \
             earlier backups lack it"
        );
        Ok(())
    }
}

#[async_trait]
impl KeyServer for BuiltIn {
    fn kind(&self) -> &'static str {
        BUILT_IN
    }

    fn endpoints(&self) -> Vec<String> {
        Vec::new()
    }

    fn default_key(&self) -> &str {
        BUILT_IN_KEY
    }

    async fn generate(&self, name: &str, context: &[u8]) -> Result<GeneratedKey, Error> {
        let wrapped = self.newest(name)?;
        let key = self.decrypt(name, &wrapped, context).await?;
        Ok(GeneratedKey { key, wrapped })
    }

    async fn decrypt(
        &self,
        name: &str,
        wrapped: &[u8],
        context: &[u8],
    ) -> Result<KeyEncryptionKey, Error> {
        let key = match wrapped.split_last_chunk() {
            Some(([RANDOM_VERSION_TAG], id)) => {
                self.find_version(name, u64::from_le_bytes(*id)).await?
            }
            _ => KeyEncryptionKey::new(*self.0.keyring_root()),
        };
        Ok(key
            .derive_child(name.as_bytes())
            .derive_child(wrapped)
            .derive_child(context))
    }

    async fn create(&self, name: &str) -> Result<(), Error> {
        if name == BUILT_IN_KEY {
            return Err(Error::KeyExists(name.to_owned()));
        }
        self.add_version(name, KeysChange::CreateBuiltIn).await
    }

    async fn rotate(&self, name: &str) -> Result<(), Error> {
        self.newest(name)?;
        self.add_version(name, KeysChange::RotateBuiltIn).await
    }

    async fn list(&self) -> Result<Vec<String>, Error> {
        let mut names = self.0.view().keys.built_in.clone();
        names.insert(BUILT_IN_KEY.to_owned());
        Ok(names.into_iter().collect())
    }
}

/// Creates the key server clients without connecting, so that a node can start while one is down.
fn key_servers(config: &Config) -> Vec<Box<dyn KeyServer>> {
    let client = |server: &ServerConfig| server.client(client_config(&server.ca_paths));
    config.keys.servers.iter().map(client).collect()
}
