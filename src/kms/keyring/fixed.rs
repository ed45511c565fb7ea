//! Master keys that an operator gives to each node.

use std::collections::BTreeSet;

use async_trait::async_trait;
use seal::OuterKey;

use crate::{Error, Generated, KeyServer};

const BY_HAND: &str = "static keys are made and rotated in SARSEN_KMS_SECRET_KEY of each node";

/// Names and keys, the default first. Of several versions with one name the first is the newest. Bucket keys are derived, and
/// what stands for them in envelopes is the fingerprint of the version.
pub struct StaticKeys(pub Vec<(String, OuterKey)>);

impl StaticKeys {
    /// What envelopes call this source.
    pub const KIND: &str = "static";

    /// All versions, as `static/NAME#FINGERPRINT`.
    pub fn paths(&self) -> impl Iterator<Item = String> {
        self.versions()
            .map(|version| format!("{}/{version}", Self::KIND))
    }

    fn versions(&self) -> impl Iterator<Item = String> {
        let version = |(name, key): &(String, OuterKey)| {
            format!("{name}#{:016x}", u64::from_be_bytes(key.fingerprint()))
        };
        self.0.iter().map(version)
    }

    /// The newest version that fits.
    fn find(&self, name: &str, fits: impl Fn(&OuterKey) -> bool) -> Result<&OuterKey, Error> {
        let mut versions = self.0.iter().filter(|(known, _)| known == name).peekable();
        versions
            .peek()
            .ok_or_else(|| Error::NoSuchKey(name.to_owned()))?;
        let found = versions.map(|(_, key)| key).find(|key| fits(key));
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

    fn setup(&self) -> String {
        let versions: Vec<_> = self.versions().collect();
        format!("{}/{}", Self::KIND, versions.join(","))
    }

    async fn generate(&self, name: &str, context: &[u8]) -> Result<Generated, Error> {
        let master = self.find(name, |_| true)?;
        Ok(Generated {
            key: master.child(context),
            wrapped: master.fingerprint().to_vec(),
        })
    }

    async fn decrypt(&self, name: &str, wrapped: &[u8], context: &[u8]) -> Result<OuterKey, Error> {
        let master = self.find(name, |key| key.fingerprint() == wrapped)?;
        Ok(master.child(context))
    }

    async fn create(&self, _: &str) -> Result<(), Error> {
        Err(Error::Unsupported(BY_HAND))
    }

    async fn rotate(&self, _: &str) -> Result<(), Error> {
        Err(Error::Unsupported(BY_HAND))
    }

    async fn list(&self) -> Result<Vec<String>, Error> {
        let names: BTreeSet<_> = self.0.iter().map(|(name, _)| name.clone()).collect();
        Ok(names.into_iter().collect())
    }
}
