//! Master keys from the configuration of each node.

use std::collections::BTreeSet;

use async_trait::async_trait;
use crypto::KeyEncryptionKey;

use crate::{Error, GeneratedKey, KeyServer};

const MANUAL_ONLY: &str =
    "create and rotate static keys by editing SARSEN_KMS_SECRET_KEY on every node";

/// Named master keys, the default first. Among entries with the same name, the first is the newest
/// version.
///
/// Bucket keys are derived from the master key, so an envelope stores the version's fingerprint in
/// place of a wrapped key.
pub struct StaticKeys(pub Vec<(String, KeyEncryptionKey)>);

impl StaticKeys {
    /// The name of this source in envelopes.
    pub const KIND: &str = "static";

    /// Returns all versions, as `static/NAME#FINGERPRINT`.
    pub fn paths(&self) -> impl Iterator<Item = String> {
        self.versions()
            .map(|version| format!("{}/{version}", Self::KIND))
    }

    fn versions(&self) -> impl Iterator<Item = String> {
        let version = |(name, key): &(String, KeyEncryptionKey)| {
            format!("{name}#{:016x}", u64::from_be_bytes(key.fingerprint()))
        };
        self.0.iter().map(version)
    }

    /// Returns the newest version of `name` that satisfies `predicate`.
    fn find(
        &self,
        name: &str,
        predicate: impl Fn(&KeyEncryptionKey) -> bool,
    ) -> Result<&KeyEncryptionKey, Error> {
        let mut versions = self.0.iter().filter(|(known, _)| known == name).peekable();
        versions
            .peek()
            .ok_or_else(|| Error::NoSuchKey(name.to_owned()))?;
        let found = versions.map(|(_, key)| key).find(|key| predicate(key));
        found.ok_or_else(|| Error::WrongKey(name.to_owned()))
    }
}

#[async_trait]
impl KeyServer for StaticKeys {
    fn kind(&self) -> &'static str {
        Self::KIND
    }

    fn endpoints(&self) -> Vec<String> {
        Vec::new()
    }

    fn default_key(&self) -> &str {
        self.0.first().map_or("", |(name, _)| name)
    }

    fn config_id(&self) -> String {
        let versions: Vec<_> = self.versions().collect();
        format!("{}/{}", Self::KIND, versions.join(","))
    }

    async fn generate(&self, name: &str, context: &[u8]) -> Result<GeneratedKey, Error> {
        let master = self.find(name, |_| true)?;
        Ok(GeneratedKey {
            key: master.derive_child(context),
            wrapped: master.fingerprint().to_vec(),
        })
    }

    async fn decrypt(
        &self,
        name: &str,
        wrapped: &[u8],
        context: &[u8],
    ) -> Result<KeyEncryptionKey, Error> {
        let master = self.find(name, |key| key.fingerprint() == wrapped)?;
        Ok(master.derive_child(context))
    }

    async fn create(&self, _: &str) -> Result<(), Error> {
        Err(Error::Unsupported(MANUAL_ONLY))
    }

    async fn rotate(&self, _: &str) -> Result<(), Error> {
        Err(Error::Unsupported(MANUAL_ONLY))
    }

    async fn list(&self) -> Result<Vec<String>, Error> {
        let names: BTreeSet<_> = self.0.iter().map(|(name, _)| name.clone()).collect();
        Ok(names.into_iter().collect())
    }
}
