//! Keys of encrypted objects, as their operator gives them.

use std::time::Duration;

use crypto::KeyEncryptionKey;
use kms::{BUILT_IN, NAME_LEN_MAX, ServerConfig, StaticKeys};
use s3_types::Encryption;
use types::parse_duration;

use crate::config::Error;
use crate::config::settings::{Setting, Settings};
use crate::config::values::{SecretBytes, parse_bool};

const CACHE_EXPIRY: Duration = Duration::from_secs(300);

/// The keys of encrypted objects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KmsConfig {
    /// Static keys and their names, the default first.
    pub static_keys: Vec<(String, SecretBytes)>,
    /// The key servers, at most one of each kind.
    pub servers: Vec<ServerConfig>,
    /// The kind of the source that new objects get their keys from.
    pub source: &'static str,
    /// How long a bucket key is used before its source is asked for it again.
    pub cache_expiry: Duration,
    /// How objects are encrypted that nobody asks it for.
    pub default_encryption: Option<Encryption>,
    /// Master keys that objects may need, and a node is to start without.
    pub lost_keys: Vec<String>,
}

impl KmsConfig {
    /// The static ones as a source.
    pub(crate) fn static_source(&self) -> StaticKeys {
        let key = |(name, key): &(String, SecretBytes)| {
            (name.clone(), KeyEncryptionKey::new(*key.expose()))
        };
        StaticKeys(self.static_keys.iter().map(key).collect())
    }
}

pub(super) fn read(
    settings: &Settings<'_>,
    servers: Vec<ServerConfig>,
) -> Result<KmsConfig, Error> {
    let default_encryption = match settings.value("KMS_AUTO_ENCRYPTION") {
        Some(setting) if !setting.parse_with(parse_bool, "on or off")? => None,
        // That is what it means there.
        Some(setting) if setting.name.starts_with("MINIO_") => Some(Encryption::SseKms {
            key: None,
            context: String::new(),
        }),
        _ => Some(Encryption::SseS3),
    };
    let parse_interval = |text: &str| parse_duration(text).filter(|time| time.as_secs() > 0);
    let cache_expiry = match settings.value("KMS_CACHE_EXPIRY") {
        Some(setting) => {
            setting.parse_with(parse_interval, "a duration such as 5m, and at least 1s")?
        }
        None => CACHE_EXPIRY,
    };
    let static_keys = match settings.value_or_file_with("KMS_SECRET_KEY", |all| all)? {
        Some(setting) => parse_static_keys(&setting)?,
        None => Vec::new(),
    };
    let kinds = servers.iter().map(ServerConfig::kind).collect();
    let lost_keys = settings.value("KMS_GIVEN_UP");
    let lost_keys = lost_keys.iter().flat_map(|all| all.value.split(','));
    Ok(KmsConfig {
        lost_keys: lost_keys.map(|path| path.trim().to_owned()).collect(),
        source: select_source(settings, kinds, &static_keys)?,
        static_keys,
        servers,
        cache_expiry,
        default_encryption,
    })
}

/// The one that is named; else the key server, else the static keys, else the built-in keyring.
fn select_source(
    settings: &Settings<'_>,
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
    match settings.value("KMS_SOURCE") {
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

/// Reads `NAME:BASE64`, several with commas in between or on lines of their own.
fn parse_static_keys(setting: &Setting) -> Result<Vec<(String, SecretBytes)>, Error> {
    let read = |part: &str| {
        let (name, key) = part.split_once(':')?;
        let key = SecretBytes::parse(key).filter(|_| (1..=NAME_LEN_MAX).contains(&name.len()))?;
        Some((name.to_owned(), key))
    };
    let parts = setting.value.split([',', '\n']).map(str::trim);
    let static_keys: Option<Vec<_>> = parts.filter(|part| !part.is_empty()).map(read).collect();
    // The value is not repeated: it may be a key with a slip of the pen.
    let static_keys = static_keys.filter(|static_keys| !static_keys.is_empty());
    static_keys.ok_or_else(|| setting.error("not NAME:KEY, with 32 bytes as base64"))
}
