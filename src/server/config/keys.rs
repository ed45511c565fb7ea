//! Keys of encrypted objects, as their operator gives them.

use std::time::Duration;

use kms::{BUILT_IN, NAME_LEN_MAX, ServerConfig, StaticKeys};
use s3wire::Encryption;
use seal::OuterKey;
use types::duration;

use crate::config::Error;
use crate::config::settings::{Setting, Settings};
use crate::config::values::{SecretBytes, switch};

const CACHE_EXPIRY: Duration = Duration::from_secs(300);

/// The keys of encrypted objects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectKeys {
    /// Static keys and their names, the default first.
    pub named: Vec<(String, SecretBytes)>,
    /// The key servers, at most one of each kind.
    pub servers: Vec<ServerConfig>,
    /// The kind of the source that new objects get their keys from.
    pub source: &'static str,
    /// How long a bucket key is used before its source is asked for it again.
    pub cache_expiry: Duration,
    /// How objects are encrypted that nobody asks it for.
    pub for_all: Option<Encryption>,
    /// Master keys that objects may need, and a node is to start without.
    pub given_up: Vec<String>,
}

impl ObjectKeys {
    /// The static ones as a source.
    pub(crate) fn fixed(&self) -> StaticKeys {
        let key =
            |(name, key): &(String, SecretBytes)| (name.clone(), OuterKey::new(*key.expose()));
        StaticKeys(self.named.iter().map(key).collect())
    }
}

pub(super) fn read(
    settings: &Settings<'_>,
    servers: Vec<ServerConfig>,
) -> Result<ObjectKeys, Error> {
    let for_all = match settings.value("KMS_AUTO_ENCRYPTION") {
        Some(setting) if !setting.read(switch, "on or off")? => None,
        // That is what it means there.
        Some(setting) if setting.name.starts_with("MINIO_") => Some(Encryption::Named {
            key: None,
            context: String::new(),
        }),
        _ => Some(Encryption::Server),
    };
    let lasting = |text: &str| duration(text).filter(|time| time.as_secs() > 0);
    let cache_expiry = match settings.value("KMS_CACHE_EXPIRY") {
        Some(setting) => setting.read(lasting, "a duration such as 5m, and at least 1s")?,
        None => CACHE_EXPIRY,
    };
    let named = match settings.value_or_part("KMS_SECRET_KEY", |all| all)? {
        Some(setting) => named(&setting)?,
        None => Vec::new(),
    };
    let kinds = servers.iter().map(ServerConfig::kind).collect();
    let given_up = settings.value("KMS_GIVEN_UP");
    let given_up = given_up.iter().flat_map(|all| all.value.split(','));
    Ok(ObjectKeys {
        given_up: given_up.map(|path| path.trim().to_owned()).collect(),
        source: source(settings, kinds, &named)?,
        named,
        servers,
        cache_expiry,
        for_all,
    })
}

/// The one that is named; else the key server, else the static keys, else the built-in keyring.
fn source(
    settings: &Settings<'_>,
    mut kinds: Vec<&'static str>,
    named: &[(String, SecretBytes)],
) -> Result<&'static str, Error> {
    let is_open = kinds.len() > 1;
    kinds.extend(named.first().map(|_| StaticKeys::KIND));
    kinds.push(BUILT_IN);
    let choice = format!(
        "one of the sources that are configured: {}",
        kinds.join(", ")
    );
    match settings.value("KMS_SOURCE") {
        Some(setting) => setting.read(
            |text| kinds.iter().copied().find(|kind| *kind == text),
            &choice,
        ),
        None if is_open => Err(Error::setting(
            "SARSEN_KMS_SOURCE",
            format!("with several key servers it must name {choice}"),
        )),
        None => Ok(kinds[0]),
    }
}

/// Reads `NAME:BASE64`, several with commas in between or on lines of their own.
fn named(setting: &Setting) -> Result<Vec<(String, SecretBytes)>, Error> {
    let read = |part: &str| {
        let (name, key) = part.split_once(':')?;
        let key = SecretBytes::parse(key).filter(|_| (1..=NAME_LEN_MAX).contains(&name.len()))?;
        Some((name.to_owned(), key))
    };
    let parts = setting.value.split([',', '\n']).map(str::trim);
    let named: Option<Vec<_>> = parts.filter(|part| !part.is_empty()).map(read).collect();
    // The value is not repeated: it may be a key with a slip of the pen.
    let named = named.filter(|named| !named.is_empty());
    named.ok_or_else(|| setting.wrong("not NAME:KEY, with 32 bytes as base64"))
}
