//! Lookup of environment variables: `SARSEN_` and `MINIO_` prefixes, secret files and name checks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::environment::{Environment, LayeredEnvironment, parse_file};
use crate::error::Error;
use crate::names::{Support, classify, suggest_name};

/// The accepted prefixes, in order of precedence.
pub(crate) const PREFIXES: [&str; 2] = ["SARSEN_", "MINIO_"];

/// A variable that is set, with the full name that the operator used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    /// The name under which the value was given, for error messages.
    pub name: String,
    /// The unparsed value.
    pub value: String,
}

impl Setting {
    pub(crate) fn error(&self, problem: impl Into<String>) -> Error {
        Error::setting(&self.name, problem)
    }

    /// Returns `name` with the same prefix as this variable.
    pub(crate) fn sibling_name(&self, name: &str) -> String {
        let prefix = PREFIXES
            .into_iter()
            .find(|prefix| self.name.starts_with(prefix));
        format!("{}{name}", prefix.unwrap_or_default())
    }

    /// Returns the error for this variable being set without `other`.
    pub(crate) fn requires(&self, other: &str) -> Error {
        self.error(format!(
            "set, but no {}: give both",
            self.sibling_name(other)
        ))
    }

    /// Parses the value. On failure, the error states that it is not `expected`.
    pub(crate) fn parse_with<T>(
        &self,
        parser: impl FnOnce(&str) -> Option<T>,
        expected: &str,
    ) -> Result<T, Error> {
        let problem = || self.error(format!("{:?} is not {expected}", self.value));
        parser(&self.value).ok_or_else(problem)
    }
}

/// The environment variables of the process.
pub(crate) struct Settings<'a> {
    variables: LayeredEnvironment<'a>,
    secrets_dir: PathBuf,
}

impl<'a> Settings<'a> {
    /// Wraps `environment`, overridden by the variables in `CONFIG_ENV_FILE`. File names without a
    /// path are also looked up in `secrets_dir`.
    pub(crate) fn new(environment: &'a dyn Environment, secrets_dir: &Path) -> Result<Self, Error> {
        let variables = LayeredEnvironment {
            overrides: Default::default(),
            base: environment,
        };
        let mut settings = Self {
            variables,
            secrets_dir: secrets_dir.to_owned(),
        };
        if let Some(setting) = settings.value("CONFIG_ENV_FILE")
            && let Some(text) = settings.read_file(&setting)?
        {
            let bad = |line| setting.error(format!("line {line} is not NAME=VALUE"));
            settings.variables.overrides = parse_file(&text).map_err(bad)?;
        }
        Ok(settings)
    }

    /// Looks up `name` under each prefix. An empty value counts as unset, because Compose files
    /// pass `${NAME:-}`.
    pub(crate) fn value(&self, name: &str) -> Option<Setting> {
        PREFIXES.iter().find_map(|prefix| {
            let name = format!("{prefix}{name}");
            let value = self
                .variables
                .variable(&name)
                .filter(|value| !value.is_empty())?;
            Some(Setting { name, value })
        })
    }

    /// Returns all non-empty variables, including those from `CONFIG_ENV_FILE`. That variable
    /// itself is omitted, so that the file is not read again.
    pub(crate) fn variables(&self) -> BTreeMap<String, String> {
        let names = self.variables.names().into_iter();
        let names = names.filter(|name| !name.ends_with("_CONFIG_ENV_FILE"));
        let pair = |name: String| {
            let value = self.variables.variable(&name)?;
            Some((name, value)).filter(|(_, value)| !value.is_empty())
        };
        names.filter_map(pair).collect()
    }

    /// Returns the target suffixes with which `name` is set, such as `_PRIMARY`, or the empty
    /// string for the default target.
    pub(crate) fn targets(&self, name: &str) -> BTreeSet<String> {
        let target = |variable: String| {
            let mut prefixes = PREFIXES.iter();
            let rest = prefixes.find_map(|prefix| variable.strip_prefix(prefix))?;
            let target = rest.strip_prefix(name)?;
            (target.is_empty() || target.starts_with('_')).then(|| target.to_owned())
        };
        let all = self.variables.names().into_iter();
        all.filter_map(target).collect()
    }

    /// Looks up a variable by its full name, such as `HOME`.
    pub(crate) fn value_by_full_name(&self, name: &str) -> Option<String> {
        self.variables
            .variable(name)
            .filter(|value| !value.is_empty())
    }

    /// Returns the first line of the file in `<name>_FILE`, or else the value of `name`.
    ///
    /// An existing file takes precedence, because container images set both.
    pub(crate) fn value_or_file(&self, name: &str) -> Result<Option<Setting>, Error> {
        self.value_or_file_with(name, |text| text.lines().next().unwrap_or_default())
    }

    /// Like `value_or_file`, but `part` selects the part of the file to use.
    pub(crate) fn value_or_file_with(
        &self,
        name: &str,
        part: impl Fn(&str) -> &str,
    ) -> Result<Option<Setting>, Error> {
        if let Some(mut setting) = self.value(&format!("{name}_FILE"))
            && let Some(text) = self.read_file(&setting)?
        {
            let part = part(&text).trim();
            if part.is_empty() {
                return Err(setting.error(format!("{} is empty", setting.value)));
            }
            setting.value = part.to_owned();
            return Ok(Some(setting));
        }
        Ok(self.value(name))
    }

    /// Reads the file that `setting` names, by path or by name in the secrets directory.
    ///
    /// A bare name without a file is not an error, because container images preset the names of
    /// optional secrets.
    fn read_file(&self, setting: &Setting) -> Result<Option<String>, Error> {
        let path = Path::new(&setting.value);
        let bare = !setting.value.contains('/');
        let path = if bare && !path.exists() {
            self.secrets_dir.join(path)
        } else {
            path.to_owned()
        };
        match std::fs::read_to_string(&path) {
            Ok(text) => Ok(Some(text)),
            Err(error) if bare && error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(setting.error(format!("cannot read {}: {error}", path.display()))),
        }
    }

    /// Checks all `SARSEN_` and `MINIO_` variables, and returns warnings.
    ///
    /// Fails if a `SARSEN_` name is probably misspelled, or if ignoring a variable would be unsafe.
    pub(crate) fn check_names(&self) -> Result<Vec<String>, Error> {
        let mut names = self.variables.names();
        names.sort_unstable();
        let mut warnings = Vec::new();
        for name in names {
            let Some((prefix, rest)) = PREFIXES
                .iter()
                .find_map(|prefix| Some((*prefix, name.strip_prefix(prefix)?)))
            else {
                continue;
            };
            let value = self.variables.variable(&name).unwrap_or_default();
            match classify(rest, &value) {
                Support::Supported | Support::Ignored => {}
                Support::Warned => {
                    warnings.push(format!("{name} is ignored: not implemented yet"));
                }
                Support::Rejected if self.is_unmounted(&name, &value) => {}
                Support::Rejected => {
                    let problem =
                        "not implemented yet, and ignoring it would be unsafe: unset it to start";
                    return Err(Error::setting(name, problem));
                }
                Support::Unknown => match suggest_name(rest).filter(|_| prefix == "SARSEN_") {
                    Some(known) => {
                        let problem = format!("no such setting; did you mean {prefix}{known}?");
                        return Err(Error::setting(name, problem));
                    }
                    None => warnings.push(format!("{name} is ignored: no such setting")),
                },
            }
        }
        Ok(warnings)
    }

    /// Returns whether a `_FILE` variable names a secret that is not mounted. Container images
    /// preset such variables.
    pub(crate) fn is_unmounted(&self, name: &str, value: &str) -> bool {
        name.ends_with("_FILE") && !value.contains('/') && !self.secrets_dir.join(value).exists()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    #[test]
    fn misspelled_names_stop_the_start_and_other_unknown_names_warn() {
        let dir = tempfile::tempdir().unwrap();
        let check = |name: &str, value: &str| {
            let variables = map(&[(name, value), ("HOME", "/root"), ("MY_SARSEN_X", "1")]);
            Settings::new(&variables, dir.path())
                .unwrap()
                .check_names()
                .map_err(|e| e.to_string())
        };
        assert_eq!(
            check("SARSEN_VOLUME", "/d"),
            Err("SARSEN_VOLUME: no such setting; did you mean SARSEN_VOLUMES?".into())
        );
        assert_eq!(
            check("SARSEN_VOLUME", ""),
            Err("SARSEN_VOLUME: no such setting; did you mean SARSEN_VOLUMES?".into())
        );
        let warned = |text: &str| Ok(vec![text.to_owned()]);
        assert_eq!(
            check("MINIO_FOO", "x"),
            warned("MINIO_FOO is ignored: no such setting")
        );
        for name in [
            "SARSEN_VERSION",
            "SARSEN_REV",
            "SARSEN_IMAGE",
            "SARSEN_ENDPOINT",
        ] {
            assert_eq!(
                check(name, "x"),
                warned(&format!("{name} is ignored: no such setting"))
            );
        }
        for name in ["SARSEN_STATEDIR", "SARSEN_ROOT_PASSWROD", "SARSEN_CERT_DIR"] {
            assert!(check(name, "x").is_err(), "{name}");
        }
        let unsupported = "MINIO_COMPRESSION_ENABLE is ignored: not implemented yet";
        assert_eq!(check("MINIO_COMPRESSION_ENABLE", "on"), warned(unsupported));
        assert_eq!(check("MINIO_VOLUMES", "/d"), Ok(vec![]));
        assert_eq!(check("SARSEN_SERVICE_HOST", "10.0.0.7"), Ok(vec![]));
        for name in [
            "MINIO_KMS_SERVER",
            "SARSEN_AUDIT_KAFKA_BROKERS",
            "MINIO_POLICY_PLUGIN_URL",
        ] {
            let error = check(name, "x").unwrap_err();
            assert!(
                error.starts_with(&format!("{name}: not implemented yet")),
                "{error}"
            );
        }
        assert_eq!(
            check("MINIO_KMS_API_KEY_FILE", "kms_master_key"),
            Ok(vec![])
        );
        std::fs::write(dir.path().join("kms_master_key"), "k").unwrap();
        assert!(check("MINIO_KMS_API_KEY_FILE", "kms_master_key").is_err());
    }

    #[test]
    fn sarsen_prefix_takes_precedence_and_empty_is_unset() {
        let variables = map(&[
            ("SARSEN_REGION", "a"),
            ("MINIO_REGION", "b"),
            ("SARSEN_DOMAIN", ""),
            ("MINIO_DOMAIN", "c"),
        ]);
        let settings = Settings::new(&variables, Path::new("/nowhere")).unwrap();
        assert_eq!(
            settings.value("REGION").map(|s| s.name),
            Some("SARSEN_REGION".to_owned())
        );
        assert_eq!(
            settings.value("DOMAIN").map(|s| s.value),
            Some("c".to_owned())
        );
        assert_eq!(settings.value("LOG"), None);
    }

    #[test]
    fn secrets_come_from_files_by_path_or_by_name() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("user"), "alice\nrest").unwrap();
        std::fs::write(dir.path().join("empty"), "\n").unwrap();
        let path = dir.path().join("user").display().to_string();
        let read = |value: &str| {
            let variables = map(&[("MINIO_ROOT_USER_FILE", value), ("MINIO_ROOT_USER", "bob")]);
            let settings = Settings::new(&variables, dir.path()).unwrap();
            settings
                .value_or_file("ROOT_USER")
                .map(|s| s.map(|s| s.value))
                .map_err(|e| e.to_string())
        };
        assert_eq!(read("user"), Ok(Some("alice".into())));
        assert_eq!(read(&path), Ok(Some("alice".into())));
        assert_eq!(
            read("access_key"),
            Ok(Some("bob".into())),
            "an unmounted secret falls back to the variable"
        );
        assert_eq!(
            read("empty"),
            Err("MINIO_ROOT_USER_FILE: empty is empty".into())
        );
        assert!(
            read("/nowhere/user")
                .unwrap_err()
                .contains("cannot read /nowhere/user")
        );
    }

    #[test]
    fn a_file_of_variables_overrides_the_environment() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config.env");
        std::fs::write(&path, "MINIO_ROOT_USER=file\n").unwrap();
        let name = path.display().to_string();
        let variables = map(&[
            ("MINIO_ROOT_USER", "process"),
            ("MINIO_CONFIG_ENV_FILE", &name),
        ]);
        let settings = Settings::new(&variables, dir.path()).unwrap();
        assert_eq!(
            settings.value("ROOT_USER").map(|s| s.value),
            Some("file".to_owned())
        );
        std::fs::write(&path, "MINIO_ROOT_USER=file\nnonsense\n").unwrap();
        let error = Settings::new(&variables, dir.path())
            .err()
            .map(|e| e.to_string());
        assert_eq!(
            error.as_deref(),
            Some("MINIO_CONFIG_ENV_FILE: line 2 is not NAME=VALUE")
        );
    }
}
