//! Generates and unwraps bucket keys, and caches them so that requests rarely wait for a key
//! server.

mod cache;
mod static_keys;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crypto::{KeyEncryptionKey, WrappedKey};
use metrics_page::{Page, Scope};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use types::{BucketId, DeploymentId};

use self::cache::Cache;
pub use self::static_keys::StaticKeys;
use crate::{Error, KeyServer, MasterKeyVersion, TokenExpiry};

/// How long a process encrypts new objects of a bucket under the same bucket key.
const BUCKET_KEY_TTL: Duration = Duration::from_secs(24 * 3600);
/// Maximum interval between health probes of the active key source.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
/// The longest name of a master key, in bytes.
pub const NAME_LEN_MAX: usize = 255;
/// The name in envelopes of the built-in key source, which every deployment has.
pub const BUILT_IN: &str = "built-in";
/// The default master key of the built-in source.
pub const BUILT_IN_KEY: &str = "sarsen-default";

/// The key sources and key caches of a node. It has no persistent state, because every envelope
/// carries its wrapped bucket key.
pub struct Keyring {
    deployment: DeploymentId,
    active: Box<dyn KeyServer>,
    decrypt_only: Vec<Box<dyn KeyServer>>,
    cache_ttl: Duration,
    /// The bucket keys for new objects, by bucket, master key (`None` for the default) and key
    /// generation. The values are keys of `unwrapped`.
    current: Cache<(BucketId, Option<String>, u64), (BucketId, WrappedKey)>,
    unwrapped: Cache<(BucketId, WrappedKey), KeyEncryptionKey>,
    /// The master keys of secret stores, so that bucket keys do not cost a request each.
    versions: Cache<VersionName, MasterKeyVersion>,
    /// Canonical key names, by source and requested name.
    canonical_names: Cache<(String, String), String>,
    health: Mutex<KeySourceHealth>,
    used: watch::Sender<UsedMasterKeys>,
}

/// A version of a secret store's master key.
#[derive(Clone, PartialEq, Eq, Hash)]
enum VersionName {
    /// The active source's newest version of a master key, during one key generation.
    Newest(String, u64),
    /// The source, the master key and the version's ID.
    Exact(&'static str, String, String),
}

/// The last key generation in which each master key was used.
///
/// Keys are named `SOURCE/NAME`, and static ones as in [`StaticKeys::paths`]. Built-in keys are
/// omitted, because every node has them.
pub type UsedMasterKeys = BTreeMap<String, u64>;

/// Request statistics of the key sources since the process started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeySourceHealth {
    /// Requests that succeeded.
    pub succeeded: u64,
    /// Requests that the source rejected.
    pub rejected: u64,
    /// Requests that got no valid response.
    pub failed: u64,
    /// The error of the last probe of the default key, if it failed.
    pub last_error: Option<Error>,
    /// The earliest end of a token that the node cannot replace.
    pub token_expiry: Option<TokenExpiry>,
}

impl Keyring {
    /// Creates a keyring. `active` generates the keys for new objects, and `decrypt_only` sources
    /// unwrap the keys that they generated earlier.
    ///
    /// A key that is revoked at its source stays usable here for up to `cache_ttl`.
    pub fn new(
        deployment: DeploymentId,
        active: Box<dyn KeyServer>,
        decrypt_only: Vec<Box<dyn KeyServer>>,
        cache_ttl: Duration,
    ) -> Self {
        Self {
            deployment,
            active,
            decrypt_only,
            cache_ttl,
            current: Cache::new(BUCKET_KEY_TTL),
            unwrapped: Cache::new(cache_ttl),
            versions: Cache::new(cache_ttl),
            canonical_names: Cache::new(cache_ttl),
            health: Mutex::default(),
            used: watch::Sender::default(),
        }
    }

    /// Returns the source of the keys for new objects.
    pub fn source(&self) -> &dyn KeyServer {
        &*self.active
    }

    /// Returns the request statistics.
    pub fn health(&self) -> KeySourceHealth {
        let expiries = self.sources().filter_map(|source| source.token_expiry());
        KeySourceHealth {
            token_expiry: expiries.min(),
            ..self.health.lock().clone()
        }
    }

    /// Writes the request statistics.
    pub fn write_metrics(&self, page: &mut Page) {
        if !page.covers(&[Scope::Cluster]) {
            return;
        }
        let health = self.health();
        let help = "Whether the default key works.";
        page.gauge(
            "minio_cluster_kms_online",
            help,
            health.last_error.is_none(),
        );
        let expiry_s = health.token_expiry.map_or(0, |expiry| expiry.at_s);
        let help = "When the Vault token expires despite renewals, or 0.";
        page.gauge("sarsen_kms_token_expiry_timestamp_seconds", help, expiry_s);
        let help = "Requests to key sources that succeeded.";
        page.counter("minio_cluster_kms_request_success", help, health.succeeded);
        let help = "Requests to key sources that were rejected.";
        page.counter("minio_cluster_kms_request_error", help, health.rejected);
        let help = "Requests to key sources that got no response.";
        page.counter("minio_cluster_kms_request_failure", help, health.failed);
    }

    /// Subscribes to the master keys under which this keyring has generated bucket keys.
    pub fn watch_used_keys(&self) -> watch::Receiver<UsedMasterKeys> {
        self.used.subscribe()
    }

    /// Returns the bucket key for new objects, under `master` or the default master key. Each key
    /// generation gets its own bucket key.
    ///
    /// The source must unwrap the key before it is used, so that no unreadable object is written.
    ///
    /// The internal bucket always gets the built-in default key. It thus works while a key server
    /// is down, and never makes a node depend on a key that an operator can withdraw.
    ///
    /// # Errors
    ///
    /// Fails if the source cannot generate or unwrap the key.
    pub async fn bucket_key(
        &self,
        bucket: BucketId,
        master: Option<&str>,
        key_generation: u64,
    ) -> Result<(WrappedKey, KeyEncryptionKey), Error> {
        if bucket == BucketId::INTERNAL {
            return Box::pin(self.internal_key(key_generation)).await;
        }
        let default = self.active.default_key();
        let master = master.unwrap_or(default);
        let cache_key = (
            bucket,
            (master != default).then(|| master.to_owned()),
            key_generation,
        );
        let attempt = || async {
            let generated = async {
                Ok((
                    bucket,
                    Box::pin(self.generate(bucket, master, key_generation)).await?,
                ))
            };
            let current = self.current.get_or_load(&cache_key, generated).await?;
            let key = self.unwrap_cached(&current).await?;
            Ok((current.1, key))
        };
        match attempt().await {
            // The master key version that wrapped the cached key may have been replaced.
            Err(Error::WrongKey(_) | Error::NoSuchKey(_)) if self.current.remove(&cache_key) => {
                let newest = VersionName::Newest(master.to_owned(), key_generation);
                self.versions.remove(&newest);
                attempt().await
            }
            result => result,
        }
    }

    async fn internal_key(&self, generation: u64) -> Result<(WrappedKey, KeyEncryptionKey), Error> {
        let source = self.find_source(BUILT_IN, BUILT_IN_KEY)?;
        let context = self.context(BucketId::INTERNAL);
        let generated = source.generate(BUILT_IN_KEY, &context).await?;
        let wrapped = WrappedKey {
            source: BUILT_IN.to_owned(),
            master: BUILT_IN_KEY.to_owned(),
            generation,
            wrapped: generated.wrapped,
        };
        Ok((wrapped, generated.key))
    }

    /// Unwraps a bucket key, using only the source that generated it.
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchKey`] if that source is not configured, or the source's own error.
    pub async fn unwrap_key(
        &self,
        bucket: BucketId,
        key: &WrappedKey,
    ) -> Result<KeyEncryptionKey, Error> {
        self.unwrap_cached(&(bucket, key.clone())).await
    }

    async fn unwrap_cached(
        &self,
        cache_key: &(BucketId, WrappedKey),
    ) -> Result<KeyEncryptionKey, Error> {
        let (bucket, key) = cache_key;
        let decrypt = async {
            let source = self.find_source(&key.source, &key.master)?;
            let context = self.context(*bucket);
            if source.is_secret_store() {
                return Box::pin(self.unwrap_locally(source, key, &context)).await;
            }
            let asked = Instant::now();
            let decrypted = source.decrypt(&key.master, &key.wrapped, &context).await;
            Ok((self.record_result(decrypted)?, asked))
        };
        let (key, _) = self.unwrapped.get_or_load_dated(cache_key, decrypt).await?;
        Ok(key)
    }

    /// Unwraps a key with a secret store's master key. Also returns when that was fetched.
    async fn unwrap_locally(
        &self,
        source: &dyn KeyServer,
        key: &WrappedKey,
        context: &[u8],
    ) -> Result<(KeyEncryptionKey, Instant), Error> {
        let wrong_key = || Error::WrongKey(key.master.clone());
        let id = MasterKeyVersion::id_in(&key.wrapped).ok_or_else(wrong_key)?;
        let name = VersionName::Exact(source.kind(), key.master.clone(), id.to_owned());
        let started = Instant::now();
        loop {
            let fetch = async {
                let asked = Instant::now();
                let version = source.fetch(&key.master, Some(id)).await;
                Ok((self.record_result(version)?, asked))
            };
            let (version, fetched) = self.versions.get_or_load_dated(&name, fetch).await?;
            match version.decrypt(&key.wrapped, context) {
                Some(unwrapped) => return Ok((unwrapped, fetched)),
                // A key that was destroyed and created again has the same version IDs.
                None if fetched < started => self.versions.remove(&name),
                None => return Err(wrong_key()),
            };
        }
    }

    /// Returns the name by which policies refer to a master key of the source `kind`.
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchKey`] if no such source is configured; otherwise the source's error.
    pub async fn canonical_name(&self, kind: &str, master: &str) -> Result<String, Error> {
        let resolve = async { self.find_source(kind, master)?.canonical_name(master).await };
        self.canonical_names
            .get_or_load(&(kind.to_owned(), master.to_owned()), resolve)
            .await
    }

    fn sources(&self) -> impl Iterator<Item = &(dyn KeyServer + 'static)> {
        let sources = self.decrypt_only.iter().chain([&self.active]);
        sources.map(Box::as_ref)
    }

    fn find_source(&self, kind: &str, master: &str) -> Result<&dyn KeyServer, Error> {
        let source = self.sources().find(|source| source.kind() == kind);
        source.ok_or_else(|| Error::NoSuchKey(format!("{kind}/{master}")))
    }

    /// Generates and unwraps a test key under `master`, bypassing the caches.
    ///
    /// # Errors
    ///
    /// The source's error, or [`Error::WrongKey`] if it returns a different key.
    pub async fn probe(&self, master: &str) -> Result<(), Error> {
        let round_trip = async {
            let context = self.deployment.to_bytes();
            let generated = self.record_result(self.active.generate(master, &context).await)?;
            let decrypted = self.record_result(
                self.active
                    .decrypt(master, &generated.wrapped, &context)
                    .await,
            )?;
            if decrypted == generated.key {
                Ok(())
            } else {
                Err(Error::WrongKey(master.to_owned()))
            }
        };
        let result = round_trip.await;
        if master == self.active.default_key() {
            self.record_probe(result.clone().err());
        }
        result
    }

    /// Periodically probes the default key, renews the tokens of all sources, and wipes expired
    /// keys. Never returns.
    pub async fn run_maintenance(self: Arc<Self>) {
        let mut last_errors = vec![None; self.decrypt_only.len()];
        loop {
            // The probe logs the errors of the active source, and records them in `health`.
            let _ = self.probe(self.active.default_key()).await;
            let _ = self.active.maintain_token().await;
            for (server, last_error) in self.decrypt_only.iter().zip(&mut last_errors) {
                let error = server.maintain_token().await.err();
                if let Some(error) = error.as_ref().filter(|_| error != *last_error) {
                    let source = server.kind();
                    tracing::error!(source, %error, "failed to log in to a key server");
                }
                *last_error = error;
            }
            sleep(self.cache_ttl.min(PROBE_INTERVAL)).await;
            self.current.evict_expired();
            self.unwrapped.evict_expired();
            self.versions.evict_expired();
            self.canonical_names.evict_expired();
        }
    }

    async fn generate(
        &self,
        bucket: BucketId,
        master: &str,
        key_generation: u64,
    ) -> Result<WrappedKey, Error> {
        let context = self.context(bucket);
        let generated = if self.active.is_secret_store() {
            let name = VersionName::Newest(master.to_owned(), key_generation);
            let fetch = async { self.record_result(self.active.fetch(master, None).await) };
            let newest = self.versions.get_or_load(&name, fetch).await?;
            newest.generate(&context)
        } else {
            self.record_result(self.active.generate(master, &context).await)?
        };
        if let Some(path) = newest_key_path(&self.active.config_id(), master) {
            self.used.send_modify(|used| {
                let last = used.entry(path).or_default();
                *last = key_generation.max(*last);
            });
        }
        Ok(WrappedKey {
            source: self.active.kind().to_owned(),
            master: master.to_owned(),
            generation: key_generation,
            wrapped: generated.wrapped,
        })
    }

    fn context(&self, bucket: BucketId) -> Vec<u8> {
        [
            &self.deployment.to_bytes()[..],
            &bucket.as_u64().to_le_bytes(),
        ]
        .concat()
    }

    fn record_result<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        let mut health = self.health.lock();
        match &result {
            Ok(_) => health.succeeded += 1,
            Err(Error::Unavailable(_)) => health.failed += 1,
            Err(_) => health.rejected += 1,
        }
        result
    }

    fn record_probe(&self, last_error: Option<Error>) {
        let before = std::mem::replace(&mut self.health.lock().last_error, last_error.clone());
        let source = self.active.kind();
        let key = self.active.default_key();
        match last_error {
            _ if before == last_error => {}
            None => tracing::info!(source, key, "default master key is available again"),
            Some(Error::NoSuchKey(_)) => tracing::error!(
                source,
                key,
                "default master key does not exist or is disabled; check the endpoint and prefix, \
                 and restore or enable the key. Only if no object uses it, run `sarsen admin kms \
                 key create`"
            ),
            Some(error) => {
                tracing::error!(source, key, %error, "failed to use the default master key")
            }
        }
    }
}

/// Returns the name in [`UsedMasterKeys`] of a master key's newest version, given the source's
/// [`config_id`](KeyServer::config_id). Returns `None` for built-in and unknown static keys.
pub fn newest_key_path(config_id: &str, master: &str) -> Option<String> {
    let (source, versions) = config_id.split_once('/')?;
    let has_name = |version: &&str| {
        version
            .rsplit_once('#')
            .is_some_and(|(name, _)| name == master)
    };
    let version = match source {
        BUILT_IN => None,
        StaticKeys::KIND => versions.split(',').find(has_name),
        _ => Some(master),
    };
    Some(format!("{source}/{}", version?))
}
