//! Bucket keys: made and opened by key sources, and kept for a while so that no request waits for one.

mod cache;
mod static_keys;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crypto::{KeyEncryptionKey, WrappedKey};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;
use types::{BucketId, DeploymentId};

use self::cache::Cache;
pub use self::static_keys::StaticKeys;
use crate::{Error, KeyServer};

/// How long a process encrypts new objects of a bucket under the same bucket key.
const BUCKET_KEY_TTL: Duration = Duration::from_secs(24 * 3600);
/// How often the source of new keys is tried, if keys stay in memory for longer.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
/// The longest name of a master key, in bytes.
pub const NAME_LEN_MAX: usize = 255;
/// What envelopes call the source that every deployment has.
pub const BUILT_IN: &str = "built-in";
/// Its default key.
pub const BUILT_IN_KEY: &str = "sarsen-default";

/// The key sources of a node. Nothing here needs to be stored: each envelope carries its bucket key, wrapped.
pub struct Keyring {
    deployment: DeploymentId,
    active: Box<dyn KeyServer>,
    decrypt_only: Vec<Box<dyn KeyServer>>,
    cache_ttl: Duration,
    /// For new objects, by bucket, master key (none for the default one) and era: where `opened` has each.
    current: Cache<(BucketId, Option<String>, u64), (BucketId, WrappedKey)>,
    unwrapped: Cache<(BucketId, WrappedKey), KeyEncryptionKey>,
    /// By source, and by the name that was given.
    canonical_names: Cache<(String, String), String>,
    health: Mutex<KeySourceHealth>,
    used: watch::Sender<UsedMasterKeys>,
}

/// Master keys by `SOURCE/NAME`, static ones by [`StaticKeys::paths`], each with the last era in which it was used. The
/// built-in ones are not among them: no node is without these.
pub type UsedMasterKeys = BTreeMap<String, u64>;

/// How key sources have answered since the start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeySourceHealth {
    /// Requests that succeeded.
    pub succeeded: u64,
    /// Requests that were refused.
    pub rejected: u64,
    /// Requests that got no usable answer.
    pub failed: u64,
    /// Why the default key did not work when it was last tried.
    pub last_error: Option<Error>,
}

impl Keyring {
    /// New objects get keys of `active`; `others` only open what they made before. A source is asked again for a key after
    /// `expiry`, so that is how long it takes until a revocation there counts here.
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
            canonical_names: Cache::new(cache_ttl),
            health: Mutex::default(),
            used: watch::Sender::default(),
        }
    }

    /// The source of the keys of new objects.
    pub fn source(&self) -> &dyn KeyServer {
        &*self.active
    }

    /// How sources have answered.
    pub fn health(&self) -> KeySourceHealth {
        self.health.lock().clone()
    }

    /// The master keys under which it has made bucket keys.
    pub fn watch_used_keys(&self) -> watch::Receiver<UsedMasterKeys> {
        self.used.subscribe()
    }

    /// The bucket key for new objects, under a master key or the default one; another one in each era. Its source has shown
    /// that it opens it: nothing is written that cannot be read.
    pub async fn bucket_key(
        &self,
        bucket: BucketId,
        master: Option<&str>,
        key_generation: u64,
    ) -> Result<(WrappedKey, KeyEncryptionKey), Error> {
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
            // The version that wrapped it may be gone, and a newer one be there.
            Err(Error::WrongKey(_) | Error::NoSuchKey(_)) if self.current.remove(&cache_key) => {
                attempt().await
            }
            result => result,
        }
    }

    /// A bucket key, from the source that made it and from no other.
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
            self.record_result(source.decrypt(&key.master, &key.wrapped, &context).await)
        };
        self.unwrapped.get_or_load(cache_key, decrypt).await
    }

    /// What policies call a master key of a source of this kind.
    pub async fn canonical_name(&self, kind: &str, master: &str) -> Result<String, Error> {
        let resolve = async { self.find_source(kind, master)?.canonical_name(master).await };
        self.canonical_names
            .get_or_load(&(kind.to_owned(), master.to_owned()), resolve)
            .await
    }

    fn find_source(&self, kind: &str, master: &str) -> Result<&dyn KeyServer, Error> {
        let mut sources = self.decrypt_only.iter().chain([&self.active]);
        let source = sources.find(|source| source.kind() == kind);
        Ok(&**source.ok_or_else(|| Error::NoSuchKey(format!("{kind}/{master}")))?)
    }

    /// Has the source make a key under this master key and open it again, past all caches.
    pub async fn probe(&self, master: &str) -> Result<(), Error> {
        let round_trip = async {
            let context = self.deployment.to_bytes();
            let generated = self.record_result(self.active.generate(master, &context).await)?;
            let decrypted = self.record_result(
                self.active
                    .decrypt(master, &generated.wrapped, &context)
                    .await,
            )?;
            match decrypted == generated.key {
                true => Ok(()),
                false => Err(Error::WrongKey(master.to_owned())),
            }
        };
        let result = round_trip.await;
        if master == self.active.default_key() {
            self.record_probe(result.clone().err());
        }
        result
    }

    /// Wipes keys whose time is over, and tries the default key, for ever.
    pub async fn run_maintenance(self: Arc<Self>) {
        loop {
            // What it finds is in the log and in `health`.
            let _ = self.probe(self.active.default_key()).await;
            sleep(self.cache_ttl.min(PROBE_INTERVAL)).await;
            self.current.evict_expired();
            self.unwrapped.evict_expired();
            self.canonical_names.evict_expired();
        }
    }

    async fn generate(
        &self,
        bucket: BucketId,
        master: &str,
        key_generation: u64,
    ) -> Result<WrappedKey, Error> {
        let generated =
            self.record_result(self.active.generate(master, &self.context(bucket)).await)?;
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
        let (source, key) = (self.active.kind(), self.active.default_key());
        match last_error {
            _ if before == last_error => {}
            None => tracing::info!(source, key, "the default key works again"),
            Some(Error::NoSuchKey(_)) => tracing::error!(
                source,
                key,
                "the default key is missing; if it is new, make it with `sarsen admin kms key create`"
            ),
            Some(error) => tracing::error!(source, key, %error, "the default key does not work"),
        }
    }
}

/// What [`Used`] calls the newest version of a master key of a source with this [`setup`](KeyServer::setup).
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
