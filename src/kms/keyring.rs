//! Bucket keys: made and opened by key sources, and kept for a while so that no request waits for one.

mod cache;
mod fixed;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use seal::{OuterKey, WrappedKey};
use tokio::sync::watch;
use tokio::time::sleep;
use types::{BucketId, DeploymentId};

use self::cache::Cache;
pub use self::fixed::StaticKeys;
use crate::{Error, KeyServer};

/// How long a process encrypts new objects of a bucket under the same bucket key.
const BUCKET_KEY_LIFE: Duration = Duration::from_secs(24 * 3600);
/// How often the source of new keys is tried, if keys stay in memory for longer.
const PROBE_EVERY: Duration = Duration::from_secs(60);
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
    others: Vec<Box<dyn KeyServer>>,
    expiry: Duration,
    /// For new objects, by bucket, master key (none for the default one) and era: where `opened` has each.
    current: Cache<(BucketId, Option<String>, u64), (BucketId, WrappedKey)>,
    opened: Cache<(BucketId, WrappedKey), OuterKey>,
    /// By source, and by the name that was given.
    proper_names: Cache<(String, String), String>,
    health: Mutex<Health>,
    used: watch::Sender<Used>,
}

/// Master keys by `SOURCE/NAME`, static ones by [`StaticKeys::paths`], each with the last era in which it was used. The
/// built-in ones are not among them: no node is without these.
pub type Used = BTreeMap<String, u64>;

/// How key sources have answered since the start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    /// Requests that succeeded.
    pub succeeded: u64,
    /// Requests that were refused.
    pub refused: u64,
    /// Requests that got no usable answer.
    pub failed: u64,
    /// Why the default key did not work when it was last tried.
    pub trouble: Option<Error>,
}

impl Keyring {
    /// New objects get keys of `active`; `others` only open what they made before. A source is asked again for a key after
    /// `expiry`, so that is how long it takes until a revocation there counts here.
    pub fn new(
        deployment: DeploymentId,
        active: Box<dyn KeyServer>,
        others: Vec<Box<dyn KeyServer>>,
        expiry: Duration,
    ) -> Self {
        Self {
            deployment,
            active,
            others,
            expiry,
            current: Cache::new(BUCKET_KEY_LIFE),
            opened: Cache::new(expiry),
            proper_names: Cache::new(expiry),
            health: Mutex::default(),
            used: watch::Sender::default(),
        }
    }

    /// The source of the keys of new objects.
    pub fn source(&self) -> &dyn KeyServer {
        &*self.active
    }

    /// How sources have answered.
    pub fn health(&self) -> Health {
        self.health.lock().clone()
    }

    /// The master keys under which it has made bucket keys.
    pub fn used(&self) -> watch::Receiver<Used> {
        self.used.subscribe()
    }

    /// The bucket key for new objects, under a master key or the default one; another one in each era. Its source has shown
    /// that it opens it: nothing is written that cannot be read.
    pub async fn bucket_key(
        &self,
        bucket: BucketId,
        master: Option<&str>,
        era: u64,
    ) -> Result<(WrappedKey, OuterKey), Error> {
        let default = self.active.default_key();
        let master = master.unwrap_or(default);
        let slot = (bucket, (master != default).then(|| master.to_owned()), era);
        let attempt = || async {
            let made = async { Ok((bucket, Box::pin(self.generate(bucket, master, era)).await?)) };
            let current = self.current.get(&slot, made).await?;
            let key = self.open_at(&current).await?;
            Ok((current.1, key))
        };
        match attempt().await {
            // The version that wrapped it may be gone, and a newer one be there.
            Err(Error::WrongKey(_) | Error::NoSuchKey(_)) if self.current.forget(&slot) => {
                attempt().await
            }
            done => done,
        }
    }

    /// A bucket key, from the source that made it and from no other.
    pub async fn open(&self, bucket: BucketId, key: &WrappedKey) -> Result<OuterKey, Error> {
        self.open_at(&(bucket, key.clone())).await
    }

    async fn open_at(&self, at: &(BucketId, WrappedKey)) -> Result<OuterKey, Error> {
        let (bucket, key) = at;
        let decrypt = async {
            let source = self.source_of(&key.source, &key.master)?;
            let context = self.context(*bucket);
            self.count(source.decrypt(&key.master, &key.wrapped, &context).await)
        };
        self.opened.get(at, decrypt).await
    }

    /// What policies call a master key of a source of this kind.
    pub async fn proper_name(&self, kind: &str, master: &str) -> Result<String, Error> {
        let ask = async { self.source_of(kind, master)?.proper_name(master).await };
        self.proper_names
            .get(&(kind.to_owned(), master.to_owned()), ask)
            .await
    }

    fn source_of(&self, kind: &str, master: &str) -> Result<&dyn KeyServer, Error> {
        let mut sources = self.others.iter().chain([&self.active]);
        let source = sources.find(|source| source.kind() == kind);
        Ok(&**source.ok_or_else(|| Error::NoSuchKey(format!("{kind}/{master}")))?)
    }

    /// Has the source make a key under this master key and open it again, past all caches.
    pub async fn probe(&self, master: &str) -> Result<(), Error> {
        let round_trip = async {
            let context = self.deployment.to_bytes();
            let made = self.count(self.active.generate(master, &context).await)?;
            let opened = self.count(self.active.decrypt(master, &made.wrapped, &context).await)?;
            match opened == made.key {
                true => Ok(()),
                false => Err(Error::WrongKey(master.to_owned())),
            }
        };
        let done = round_trip.await;
        if master == self.active.default_key() {
            self.note(done.clone().err());
        }
        done
    }

    /// Wipes keys whose time is over, and tries the default key, for ever.
    pub async fn watch(self: Arc<Self>) {
        loop {
            // What it finds is in the log and in `health`.
            let _ = self.probe(self.active.default_key()).await;
            sleep(self.expiry.min(PROBE_EVERY)).await;
            self.current.sweep();
            self.opened.sweep();
            self.proper_names.sweep();
        }
    }

    async fn generate(
        &self,
        bucket: BucketId,
        master: &str,
        era: u64,
    ) -> Result<WrappedKey, Error> {
        let made = self.count(self.active.generate(master, &self.context(bucket)).await)?;
        if let Some(path) = newest_path(&self.active.setup(), master) {
            self.used.send_modify(|used| {
                let last = used.entry(path).or_default();
                *last = era.max(*last);
            });
        }
        Ok(WrappedKey {
            source: self.active.kind().to_owned(),
            master: master.to_owned(),
            era,
            wrapped: made.wrapped,
        })
    }

    fn context(&self, bucket: BucketId) -> Vec<u8> {
        [
            &self.deployment.to_bytes()[..],
            &bucket.as_u64().to_le_bytes(),
        ]
        .concat()
    }

    fn count<T>(&self, answer: Result<T, Error>) -> Result<T, Error> {
        let mut health = self.health.lock();
        match &answer {
            Ok(_) => health.succeeded += 1,
            Err(Error::Unavailable(_)) => health.failed += 1,
            Err(_) => health.refused += 1,
        }
        answer
    }

    fn note(&self, trouble: Option<Error>) {
        let before = std::mem::replace(&mut self.health.lock().trouble, trouble.clone());
        let (source, key) = (self.active.kind(), self.active.default_key());
        match trouble {
            _ if before == trouble => {}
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
pub fn newest_path(setup: &str, master: &str) -> Option<String> {
    let (source, versions) = setup.split_once('/')?;
    let is_of_it = |version: &&str| {
        version
            .rsplit_once('#')
            .is_some_and(|(name, _)| name == master)
    };
    let version = match source {
        BUILT_IN => None,
        StaticKeys::KIND => versions.split(',').find(is_of_it),
        _ => Some(master),
    };
    Some(format!("{source}/{}", version?))
}
