//! Server aliases, loaded from `mc`'s `config.json` (version 10) and from the environment.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use support::write_atomic;

use crate::error::Error;

const VERSION: &str = "10";
/// Prefixes of the environment variables that define an alias. The alias name follows the prefix.
const HOST_ENV_PREFIXES: [&str; 2] = ["SARSEN_HOST_", "MC_HOST_"];
/// The alias that exists without configuration, as in MinIO's container images.
const BUILT_IN_ALIAS: (&str, &str) = ("local", "http://localhost:9000");

/// A server URL and its credentials. Both keys are empty for anonymous access.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Alias {
    pub(crate) url: String,
    pub(crate) access_key: String,
    pub(crate) secret_key: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) session_token: String,
    pub(crate) api: String,
    /// Addressing style: `on` for `URL/BUCKET`, `off` for `BUCKET.HOST`, otherwise chosen by host.
    pub(crate) path: String,
    /// The new root secret key of a rotation that the server has not confirmed. It may already be
    /// in effect.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) next_secret_key: String,
    /// Fields written by other programs, preserved when the file is saved.
    #[serde(flatten)]
    rest: Map<String, Value>,
}

impl Alias {
    /// Creates an alias with the defaults of `alias set`.
    pub(crate) fn new(url: &str, access_key: &str, secret_key: &str) -> Self {
        Self {
            url: url.trim_end_matches('/').to_owned(),
            access_key: access_key.to_owned(),
            secret_key: secret_key.to_owned(),
            api: "s3v4".to_owned(),
            path: "auto".to_owned(),
            ..Self::default()
        }
    }

    /// Returns a copy that uses the unconfirmed secret key, if a rotation is pending.
    pub(crate) fn with_next_secret(&self) -> Option<Self> {
        let secret_key = Some(self.next_secret_key.clone()).filter(|secret| !secret.is_empty())?;
        Some(Self {
            secret_key,
            next_secret_key: String::new(),
            ..self.clone()
        })
    }

    /// Parses `https://ACCESS:SECRET[:TOKEN]@HOST`. Keys may contain slashes, as AWS keys do.
    fn from_env_value(text: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://")?;
        let Some((keys, host)) = rest.rsplit_once('@') else {
            return Some(Self::new(text, "", ""));
        };
        let mut keys = keys.splitn(3, ':');
        let access_key = keys.next()?;
        let secret_key = keys.next()?;
        let mut alias = Self::new(&format!("{scheme}://{host}"), access_key, secret_key);
        keys.next()
            .unwrap_or_default()
            .clone_into(&mut alias.session_token);
        Some(alias)
    }
}

#[derive(Serialize, Deserialize)]
struct ConfigFile {
    version: String,
    #[serde(default)]
    aliases: BTreeMap<String, Alias>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

/// The client configuration.
pub(crate) struct Config {
    directory: PathBuf,
    file: ConfigFile,
    /// Aliases from the environment. They override those in the file and are never saved.
    env_aliases: BTreeMap<String, Alias>,
}

impl Config {
    /// Loads `config.json` from `directory`, if it exists, and the aliases in `env_vars`.
    pub(crate) fn read(
        directory: PathBuf,
        env_vars: &BTreeMap<String, String>,
    ) -> Result<Self, Error> {
        let path = directory.join("config.json");
        let file = match support::read_text_file(&path) {
            Ok(text) => parse(&path, text.as_bytes())?,
            Err(error) if error.kind() == ErrorKind::NotFound => ConfigFile {
                version: VERSION.to_owned(),
                aliases: BTreeMap::new(),
                rest: Map::new(),
            },
            Err(error) => return Err(Error::file(&path)(error)),
        };
        let mut env_aliases = BTreeMap::new();
        for (name, value) in env_vars {
            let alias = HOST_ENV_PREFIXES
                .iter()
                .find_map(|prefix| name.strip_prefix(prefix));
            let Some(alias) = alias.filter(|_| !value.is_empty()) else {
                continue;
            };
            let parsed = Alias::from_env_value(value).ok_or_else(|| {
                Error::Usage(format!(
                    "{name}: expected https://ACCESS-KEY:SECRET-KEY@HOST"
                ))
            })?;
            env_aliases.insert(alias.to_owned(), parsed);
        }
        Ok(Self {
            directory,
            file,
            env_aliases,
        })
    }

    /// Returns the configuration directory.
    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Looks up an alias by name.
    pub(crate) fn alias(&self, name: &str) -> Option<Alias> {
        let configured = self
            .env_aliases
            .get(name)
            .or_else(|| self.file.aliases.get(name));
        let built_in = || (name == BUILT_IN_ALIAS.0).then(|| Alias::new(BUILT_IN_ALIAS.1, "", ""));
        configured.cloned().or_else(built_in)
    }

    /// Returns all aliases by name.
    pub(crate) fn aliases(&self) -> BTreeMap<String, Alias> {
        let built_in = self
            .alias(BUILT_IN_ALIAS.0)
            .map(|alias| (BUILT_IN_ALIAS.0.to_owned(), alias));
        let mut aliases: BTreeMap<String, Alias> = built_in.into_iter().collect();
        aliases.extend(self.file.aliases.clone());
        aliases.extend(self.env_aliases.clone());
        aliases
    }

    /// Returns where an alias is defined, as `mc` reports it: `env` or the file path.
    pub(crate) fn source(&self, name: &str) -> String {
        if self.env_aliases.contains_key(name) {
            "env".to_owned()
        } else {
            self.directory.join("config.json").display().to_string()
        }
    }

    /// Modifies the aliases in the file and saves it atomically.
    pub(crate) fn update_aliases<T>(
        &mut self,
        change: impl FnOnce(&mut BTreeMap<String, Alias>) -> T,
    ) -> Result<T, Error> {
        let result = change(&mut self.file.aliases);
        let directory = &self.directory;
        let created = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory);
        created.map_err(Error::file(directory))?;
        let path = directory.join("config.json");
        let text = serde_json::to_vec_pretty(&self.file)
            .map_err(|_| Error::InvalidResponse(path.display().to_string()))?;
        write_atomic(&path, &text, 0o600).map_err(Error::file(&path))?;
        Ok(result)
    }
}

/// Writes and syncs a file, creating it with mode 0600.
pub(crate) fn write_private(path: &Path, bytes: &[u8]) -> Result<(), Error> {
    let written = create_private_file(path).and_then(|mut file| {
        file.write_all(bytes)?;
        file.sync_all()
    });
    written.map_err(Error::file(path))
}

/// Creates a file with mode 0600, or truncates an existing one.
fn create_private_file(path: &Path) -> std::io::Result<File> {
    let mut options = OpenOptions::new();
    options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)
}

fn parse(path: &Path, text: &[u8]) -> Result<ConfigFile, Error> {
    let invalid = |reason: String| Error::Usage(format!("`{}`: {reason}", path.display()));
    let file: ConfigFile =
        serde_json::from_slice(text).map_err(|error| invalid(error.to_string()))?;
    match file.version.as_str() {
        VERSION => Ok(file),
        other => Err(invalid(format!(
            "unsupported configuration version {other} (expected {VERSION}). Move the file aside \
             and set the aliases again"
        ))),
    }
}

/// Returns whether `name` is a valid alias name, which must be distinguishable from a local path.
pub(crate) fn is_valid_alias(name: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    name.starts_with(|first: char| first.is_ascii_alphabetic()) && name.bytes().all(is_valid)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::{TempDir, tempdir};

    use super::*;

    fn with_file(text: &str) -> (TempDir, Result<Config, Error>) {
        let dir = tempdir().unwrap();
        fs::write(dir.path().join("config.json"), text).unwrap();
        let config = Config::read(dir.path().to_owned(), &BTreeMap::new());
        (dir, config)
    }

    #[test]
    fn invalid_config_is_rejected_and_left_unchanged() {
        for text in [
            "",
            "{}",
            r#"{"version": "9", "hosts": {}}"#,
            r#"{"version": "10", "aliases": []}"#,
        ] {
            let (dir, config) = with_file(text);
            assert!(matches!(config, Err(Error::Usage(_))), "{text}");
            assert_eq!(
                fs::read_to_string(dir.path().join("config.json")).unwrap(),
                text
            );
        }
    }

    #[test]
    fn reads_mc_config_and_preserves_unknown_fields() {
        let text = r#"{"version": "10", "theme": 1, "aliases": {"play": {"url": "https://play.min.io",
            "accessKey": "a", "secretKey": "s", "api": "S3v4", "path": "auto", "license": "x"}}}"#;
        let (dir, config) = with_file(text);
        let mut config = config.unwrap();
        assert_eq!(config.alias("play").unwrap().secret_key, "s");
        assert_eq!(config.alias("local").unwrap().url, "http://localhost:9000");
        assert!(config.alias("other").is_none());
        config
            .update_aliases(|aliases| {
                aliases.insert("b".to_owned(), Alias::new("http://h:1/", "k", "v"))
            })
            .unwrap();
        let text = fs::read_to_string(dir.path().join("config.json")).unwrap();
        let written: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(
            (&written["theme"], &written["aliases"]["play"]["license"]),
            (&1.into(), &"x".into())
        );
        assert_eq!(written["aliases"]["b"]["url"], "http://h:1");
        assert_eq!(
            fs::read_dir(dir.path()).unwrap().count(),
            1,
            "no temporary file may remain"
        );
    }

    #[test]
    fn environment_aliases_are_not_saved() {
        let dir = tempdir().unwrap();
        let env_vars = [
            ("MC_HOST_a", "https://KEY:se/cr+et@h:9000"),
            ("SARSEN_HOST_b", "http://KEY:secret:to:ken@h"),
            ("MC_HOST_anybody", "http://h"),
            ("MC_JSON", "1"),
        ];
        let env_vars = env_vars.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let mut config = Config::read(dir.path().join("new"), &env_vars.into()).unwrap();
        let a = config.alias("a").unwrap();
        assert_eq!(
            (a.url.as_str(), a.secret_key.as_str()),
            ("https://h:9000", "se/cr+et")
        );
        assert_eq!(config.alias("b").unwrap().session_token, "to:ken");
        assert_eq!(config.alias("anybody").unwrap().access_key, "");
        assert_eq!(config.aliases().len(), 4);
        config.update_aliases(|_| ()).unwrap();
        let text = fs::read_to_string(dir.path().join("new/config.json")).unwrap();
        assert!(!text.contains("secret") && !text.contains("se/cr+et"));
        let bad = [("MC_HOST_a".to_owned(), "h:9000".to_owned())];
        assert!(Config::read(dir.path().to_owned(), &bad.into()).is_err());
    }

    #[test]
    fn rejects_path_like_alias_names() {
        for bad in ["", "1a", ".a", "a/b", "a b", "ü", "-a"] {
            assert!(!is_valid_alias(bad), "{bad}");
        }
        for good in ["a", "my-minio_1", "S3"] {
            assert!(is_valid_alias(good), "{good}");
        }
    }
}
