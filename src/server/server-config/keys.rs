//! Configuration of the key sources for object encryption.

use std::time::Duration;

use crypto::KeyEncryptionKey;
use kms::{BUILT_IN, NAME_LEN_MAX, ServerConfig, StaticKeys};
use s3_types::Encryption;
use settings::table::encryption;

use crate::Error;
use crate::values::SecretBytes;
use crate::variables::{Variable, Variables};

/// The key sources and defaults for object encryption.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KmsConfig {
    /// Static keys and their names, the default first.
    pub static_keys: Vec<(String, SecretBytes)>,
    /// The key servers, at most one of each kind.
    pub servers: Vec<ServerConfig>,
    /// The kind of the source that new objects get their keys from.
    pub source: &'static str,
    /// How long a bucket key is cached before it is fetched from its source again.
    pub cache_expiry: Duration,
    /// The encryption of objects for which none is requested.
    pub default_encryption: Option<Encryption>,
    /// Master keys that the node may start without, although objects may still need them.
    pub lost_keys: Vec<String>,
}

impl KmsConfig {
    /// Returns the static keys as a key source.
    pub fn static_source(&self) -> StaticKeys {
        let key = |(name, key): &(String, SecretBytes)| {
            (name.clone(), KeyEncryptionKey::new(*key.expose()))
        };
        StaticKeys(self.static_keys.iter().map(key).collect())
    }
}

pub(crate) fn read(vars: &Variables, servers: Vec<ServerConfig>) -> Result<KmsConfig, Error> {
    let default_encryption = match vars.value(&encryption::AUTO_ENCRYPTION) {
        _ if !vars.get(&encryption::AUTO_ENCRYPTION)? => None,
        // In MinIO this variable selects SSE-KMS with the default key.
        Some(setting) if setting.name.starts_with("MINIO_") => Some(Encryption::SseKms {
            key: None,
            context: String::new(),
        }),
        _ => Some(Encryption::SseS3),
    };
    let static_keys = match vars.value_or_file_with(&encryption::SECRET_KEY, |all| all)? {
        Some(setting) => parse_static_keys(&setting)?,
        None => Vec::new(),
    };
    let kinds = servers.iter().map(ServerConfig::kind).collect();
    Ok(KmsConfig {
        lost_keys: Vec::from_iter(vars.optional(&encryption::LOST_KEYS)?.unwrap_or_default()),
        source: select_source(vars, kinds, &static_keys)?,
        static_keys,
        servers,
        cache_expiry: vars.get(&encryption::CACHE_EXPIRY)?,
        default_encryption,
    })
}

/// Selects the key source for new objects: `KMS_SOURCE` if set, else the key server, the static
/// keys or the built-in keyring, in that order.
fn select_source(
    vars: &Variables,
    mut kinds: Vec<&'static str>,
    static_keys: &[(String, SecretBytes)],
) -> Result<&'static str, Error> {
    let is_ambiguous = kinds.len() > 1;
    kinds.extend(static_keys.first().map(|_| StaticKeys::KIND));
    kinds.push(BUILT_IN);
    let choice = format!(
        "one of the sources that are configured: {}",
        kinds.join(", ")
    );
    match vars.value(&encryption::SOURCE) {
        Some(setting) => setting.parse_with(
            |text| kinds.iter().copied().find(|kind| *kind == text),
            &choice,
        ),
        None if is_ambiguous => Err(Error::setting(
            "SARSEN_KMS_SOURCE",
            format!("with several key servers it must name {choice}"),
        )),
        None => Ok(kinds[0]),
    }
}

/// Parses `NAME:BASE64` entries separated by commas or newlines.
fn parse_static_keys(setting: &Variable) -> Result<Vec<(String, SecretBytes)>, Error> {
    let read = |part: &str| {
        let (name, key) = part.split_once(':')?;
        let key = SecretBytes::parse(key).filter(|_| (1..=NAME_LEN_MAX).contains(&name.len()))?;
        Some((name.to_owned(), key))
    };
    let parts = setting.value.split([',', '\n']).map(str::trim);
    let static_keys: Option<Vec<_>> = parts.filter(|part| !part.is_empty()).map(read).collect();
    // The value is not echoed, because it may be a key with a typo.
    let static_keys = static_keys.filter(|static_keys| !static_keys.is_empty());
    static_keys.ok_or_else(|| setting.error("not NAME:KEY, with 32 bytes as base64"))
}
