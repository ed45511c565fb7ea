//! Lookup of environment variables: `SARSEN_` and `MINIO_` prefixes, secret files and name checks.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use settings::table::general;
use settings::{Group, Key, Setting, Support, classify, is_of_security_subsystem, suggest_name};

use crate::environment::{Environment, parse_file};
use crate::error::Error;

/// The accepted prefixes, in order of precedence.
pub(crate) const PREFIXES: [&str; 2] = ["SARSEN_", "MINIO_"];

/// A variable that is set, with the full name that the operator used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Variable {
    /// The name under which the value was given, for error messages.
    pub name: String,
    /// The unparsed value.
    pub value: String,
}

impl Variable {
    pub(crate) fn new(name: &str, value: &str) -> Self {
        Self {
            name: name.to_owned(),
            value: value.to_owned(),
        }
    }

    /// Parses the value with the syntax of `setting`.
    pub(crate) fn parse<T>(&self, setting: &Setting<T>) -> Result<T, Error> {
        self.parse_with(|text| setting.parse(text), &setting.expected())
    }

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

/// A copy of the environment, read through the constants of [`settings::table`].
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Variables {
    values: Arc<BTreeMap<String, String>>,
    secrets_dir: PathBuf,
    /// The group in which keys are looked up, instead of the one that declares them.
    group: Option<&'static Group>,
    /// The target suffix, such as `_PRIMARY`.
    target: String,
}

impl fmt::Debug for Variables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The values include secrets.
        f.write_str("(variables)")
    }
}

impl Variables {
    /// Copies `environment`, overridden by the variables in `CONFIG_ENV_FILE`. File names without a
    /// path are also looked up in `secrets_dir`.
    pub(crate) fn new(environment: &dyn Environment, secrets_dir: &Path) -> Result<Self, Error> {
        let values = environment.names().into_iter().map(|name| {
            let value = environment.variable(&name).unwrap_or_default();
            (name, value)
        });
        let mut vars = Self {
            values: Arc::new(values.collect()),
            secrets_dir: secrets_dir.to_owned(),
            ..Self::default()
        };
        if let Some(file) = vars.value(&general::CONFIG_ENV_FILE)
            && let Some(bytes) = vars.read_file(&file, |path| std::fs::read(path))?
        {
            let bad = |line| file.error(format!("line {line} is not NAME=VALUE"));
            for (name, value) in parse_file(&support::decode_commented(&bytes)).map_err(bad)? {
                match support::check_decoded(&value) {
                    Ok(()) => drop(Arc::make_mut(&mut vars.values).insert(name, value)),
                    Err(error) if PREFIXES.iter().any(|prefix| name.starts_with(prefix)) => {
                        return Err(file.error(format!("{name}: {error}")));
                    }
                    // The variable of another program counts as unset, as in the environment.
                    Err(_) => {}
                }
            }
        }
        Ok(vars)
    }

    /// Returns a view of one target of `group`. Shared settings can only be read through a view.
    pub(crate) fn scoped(&self, group: &'static Group, target: &str) -> Self {
        Self {
            group: Some(group),
            target: target.to_owned(),
            ..self.clone()
        }
    }

    /// Returns these variables, and those of `fallback` that are unset here.
    pub(crate) fn or(&self, mut fallback: BTreeMap<String, String>) -> Self {
        fallback.extend(self.to_map());
        Self {
            values: Arc::new(fallback),
            ..self.clone()
        }
    }

    /// Returns all non-empty variables by their full names.
    pub(crate) fn to_map(&self) -> BTreeMap<String, String> {
        let mut values = BTreeMap::clone(&self.values);
        values.retain(|_, value| !value.is_empty());
        values
    }

    /// Returns the variable of `key`, without a prefix.
    pub(crate) fn name(&self, key: &Key) -> String {
        self.group.map_or_else(
            || key.variable(),
            |group| group.variable(key) + &self.target,
        )
    }

    /// Returns the value of a setting that has a default.
    pub(crate) fn get<T>(&self, setting: &Setting<T>) -> Result<T, Error> {
        let missing = || Error::setting(format!("SARSEN_{}", self.name(setting)), "must be set");
        self.optional(setting)?.ok_or_else(missing)
    }

    /// Returns the value of `setting`, or its default if it has one.
    pub(crate) fn optional<T>(&self, setting: &Setting<T>) -> Result<Option<T>, Error> {
        match self.value_or_file(setting)? {
            Some(variable) => variable.parse(setting).map(Some),
            None => Ok(setting.default_value()),
        }
    }

    /// Returns the variable of `key`, which `dependent` needs.
    pub(crate) fn require(&self, key: &Key, dependent: &Variable) -> Result<Variable, Error> {
        self.value(key)
            .ok_or_else(|| dependent.requires(&self.name(key)))
    }

    /// Returns two variables of which both or neither must be set.
    pub(crate) fn pair(
        &self,
        first: &Key,
        second: &Key,
    ) -> Result<Option<(Variable, Variable)>, Error> {
        match (self.value_or_file(first)?, self.value_or_file(second)?) {
            (Some(lone), None) => Err(lone.requires(&self.name(second))),
            (None, Some(lone)) => Err(lone.requires(&self.name(first))),
            (first, second) => Ok(first.zip(second)),
        }
    }

    /// Returns the variable of `key`, if it is set.
    pub(crate) fn value(&self, key: &Key) -> Option<Variable> {
        self.lookup(&self.name(key))
    }

    /// Returns the `_FILE` variable of `key`, if it has one that is set.
    pub(crate) fn file(&self, key: &Key) -> Option<Variable> {
        self.lookup(&format!("{}_FILE", self.name(key)))
            .filter(|_| key.has_file)
    }

    /// Looks up `name` under each prefix.
    pub(crate) fn lookup(&self, name: &str) -> Option<Variable> {
        PREFIXES.iter().find_map(|prefix| {
            let name = format!("{prefix}{name}");
            let value = self.value_by_full_name(&name)?;
            Some(Variable { name, value })
        })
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
        self.to_map().into_keys().filter_map(target).collect()
    }

    /// Looks up a variable by its full name, such as `HOME`. An empty value counts as unset,
    /// because Compose files pass `${NAME:-}`.
    pub(crate) fn value_by_full_name(&self, name: &str) -> Option<String> {
        self.values
            .get(name)
            .filter(|value| !value.is_empty())
            .cloned()
    }

    /// Returns the first line of the file in the `_FILE` variable of `key`, or else its value.
    ///
    /// An existing file takes precedence, because container images set both.
    pub(crate) fn value_or_file(&self, key: &Key) -> Result<Option<Variable>, Error> {
        self.value_or_file_with(key, |text| text.lines().next().unwrap_or_default())
    }

    /// Like `value_or_file`, but `part` selects the part of the file to use.
    pub(crate) fn value_or_file_with(
        &self,
        key: &Key,
        part: impl Fn(&str) -> &str,
    ) -> Result<Option<Variable>, Error> {
        if let Some(mut setting) = self.file(key)
            && let Some(text) = self.read_file(&setting, |path| support::read_text_file(path))?
        {
            let part = part(&text).trim();
            if part.is_empty() {
                return Err(setting.error(format!("{} is empty", setting.value)));
            }
            setting.value = part.to_owned();
            return Ok(Some(setting));
        }
        Ok(self.value(key))
    }

    /// Reads the file that `setting` names, by path or by name in the secrets directory.
    ///
    /// A bare name without a file is not an error, because container images preset the names of
    /// optional secrets.
    fn read_file<T>(
        &self,
        setting: &Variable,
        read: impl Fn(&Path) -> std::io::Result<T>,
    ) -> Result<Option<T>, Error> {
        let path = Path::new(&setting.value);
        let bare = !setting.value.contains('/');
        let path = if bare && !path.exists() {
            self.secrets_dir.join(path)
        } else {
            path.to_owned()
        };
        match read(&path) {
            Ok(contents) => Ok(Some(contents)),
            Err(error) if bare && error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(setting.error(format!("cannot read {}: {error}", path.display()))),
        }
    }

    /// Checks all `SARSEN_` and `MINIO_` variables, and returns warnings.
    ///
    /// Fails if a `SARSEN_` name is probably misspelled, or if ignoring a variable would be unsafe.
    pub(crate) fn check_names(&self) -> Result<Vec<String>, Error> {
        let mut warnings = Vec::new();
        for (name, value) in self.values.iter() {
            let Some((prefix, rest)) = PREFIXES
                .iter()
                .find_map(|prefix| Some((*prefix, name.strip_prefix(prefix)?)))
            else {
                continue;
            };
            match classify(rest, value) {
                Support::Ignored
                    if rest == "API_SECURE_CIPHERS" && types::parse_bool(value) == Some(false) =>
                {
                    warnings.push(format!(
                        "{name} is ignored: TLS 1.2 is offered only with ECDHE and AES-GCM or \
                         ChaCha20. For clients without these, use an ECDSA certificate or a proxy"
                    ));
                }
                Support::Supported | Support::Ignored => {}
                Support::Warned => {
                    warnings.push(format!("{name} is ignored: not implemented yet"));
                }
                Support::Rejected if self.is_unmounted(name, value) => {}
                Support::Rejected => warnings.push(self.check_rejected(prefix, rest)?),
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

    /// Fails on a variable that is unsafe to ignore. Returns a warning instead if MinIO ignores it
    /// too, or if it is another spelling of one that is also set: MinIO deployments often have both
    /// `CA_PATH` and `CAPATH`.
    fn check_rejected(&self, prefix: &str, rest: &str) -> Result<String, Error> {
        let name = format!("{prefix}{rest}");
        let similar = suggest_name(rest);
        // Applications that share an environment file use this prefix for their own settings.
        if prefix == "MINIO_" && similar.is_none() && !is_of_security_subsystem(rest) {
            return Ok(format!("{name} is ignored: no such setting"));
        }
        let known = similar.filter(|known| known.replace('_', "") == rest.replace('_', ""));
        let Some(known) = known else {
            let problem = "not implemented yet, and ignoring it would be unsafe: unset it to start";
            return Err(Error::setting(&name, problem));
        };
        let Some(used) = self.lookup(&known) else {
            let problem = format!("no such setting; did you mean {prefix}{known}?");
            return Err(Error::setting(&name, problem));
        };
        Ok(format!("{name} is ignored: {} applies", used.name))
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

    impl Variables {
        /// Returns a view of one target. The first pair with a name applies.
        pub(crate) fn for_group(
            group: &'static Group,
            target: &str,
            pairs: &[(&str, &str)],
        ) -> Self {
            let prefix = group.name.to_uppercase();
            let values = pairs.iter().rev().map(|(name, value)| {
                (
                    format!("MINIO_{prefix}_{name}{target}"),
                    (*value).to_owned(),
                )
            });
            Self::default().or(values.collect()).scoped(group, target)
        }
    }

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
            Variables::new(&variables, dir.path())
                .unwrap()
                .check_names()
                .map_err(|error| error.to_string())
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
        let vars = Variables::new(&variables, Path::new("/nowhere")).unwrap();
        assert_eq!(
            vars.lookup("REGION").map(|setting| setting.name),
            Some("SARSEN_REGION".to_owned())
        );
        assert_eq!(
            vars.lookup("DOMAIN").map(|setting| setting.value),
            Some("c".to_owned())
        );
        assert_eq!(vars.lookup("LOG"), None);
    }

    #[test]
    fn secrets_come_from_files_by_path_or_by_name() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("user"), "alice\nrest").unwrap();
        std::fs::write(dir.path().join("empty"), "\n").unwrap();
        let path = dir.path().join("user").display().to_string();
        let read = |value: &str| {
            let variables = map(&[("MINIO_ROOT_USER_FILE", value), ("MINIO_ROOT_USER", "bob")]);
            let vars = Variables::new(&variables, dir.path()).unwrap();
            vars.value_or_file(&general::ROOT_USER)
                .map(|found| found.map(|setting| setting.value))
                .map_err(|error| error.to_string())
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
        let vars = Variables::new(&variables, dir.path()).unwrap();
        assert_eq!(
            vars.value(&general::ROOT_USER)
                .map(|variable| variable.value),
            Some("file".to_owned())
        );
        std::fs::write(&path, "MINIO_ROOT_USER=file\nnonsense\n").unwrap();
        let error = Variables::new(&variables, dir.path())
            .err()
            .map(|error| error.to_string());
        assert_eq!(
            error.as_deref(),
            Some("MINIO_CONFIG_ENV_FILE: line 2 is not NAME=VALUE")
        );
    }
}
