//! Runtime settings in MinIO's text format, such as `api requests_max=64`.

mod import;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};

use crate::declare::{Group, Key, REDACTED, Setting};
use crate::ignored::{self, MISSING_FEATURES, tuning_key};
use crate::names::subsystems;
use crate::table::{audit_webhook, notify_postgres, storage_class};

/// The target name of a subsystem's default section.
pub const DEFAULT_TARGET: &str = "_";

/// The settings that differ from their defaults.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Settings(BTreeMap<Section, Values>);

/// The configured values of one section.
type Values = BTreeMap<&'static Key, String>;

/// A subsystem and one of its targets, such as `identity_openid:dex`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Section {
    /// The subsystem.
    pub subsystem: &'static Group,
    /// The target name in lower case, or [`DEFAULT_TARGET`].
    pub target: String,
}

/// Why a line of settings is invalid.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(String);

fn config_error(message: impl Into<String>) -> ConfigError {
    ConfigError(message.into())
}

impl Section {
    /// Returns the unnamed section of `subsystem`.
    pub fn default_for(subsystem: &'static Group) -> Self {
        Self {
            subsystem,
            target: DEFAULT_TARGET.to_owned(),
        }
    }

    /// Parses `SUBSYSTEM` or `SUBSYSTEM:TARGET`.
    ///
    /// # Errors
    ///
    /// Fails if the subsystem is unknown, or cannot have this target.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let (name, target) = text.split_once(':').unwrap_or((text, DEFAULT_TARGET));
        let subsystem = subsystems()
            .chain(ignored::groups())
            .find(|def| def.name == name);
        let subsystem =
            subsystem.ok_or_else(|| config_error(format!("unknown sub-system {name}")))?;
        let legal = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        if target != DEFAULT_TARGET && !subsystem.has_targets() {
            return Err(config_error(format!(
                "sub-system {name} does not support named targets"
            )));
        }
        if target.is_empty() || !target.bytes().all(legal) {
            return Err(config_error(format!(
                "invalid target name {target:?}: use only letters, digits, '-' and '_'"
            )));
        }
        let section = Self {
            subsystem,
            // Case-insensitive, because environment variable names are all upper case.
            target: target.to_lowercase(),
        };
        match section.shadowed_key() {
            Some(key) => Err(config_error(format!(
                "invalid target name {target:?}: its variables would be mistaken for those of {key}"
            ))),
            None => Ok(section),
        }
    }

    /// Returns a key whose variables clash with this notification target's. For example, `sasl` of
    /// the target `password` has the same variable as the default target's secret `sasl_password`.
    fn shadowed_key(&self) -> Option<&'static str> {
        if !self.subsystem.name.starts_with("notify_") {
            return None;
        }
        let keys = self.subsystem.runtime_keys().map(|key| key.name);
        let mut names = self.subsystem.keys.iter().map(|key| key.name);
        let target = format!("{}_", self.target);
        names.find(|name| {
            let suffixes = keys.clone();
            let mut suffixes = suffixes.filter_map(|key| name.strip_prefix(key)?.strip_prefix('_'));
            suffixes.any(|suffix| target.starts_with(&format!("{suffix}_")))
        })
    }

    /// Looks up a key of the subsystem.
    ///
    /// # Errors
    ///
    /// Fails if `admin config` has no such key.
    pub fn key(&self, name: &str) -> Result<&'static Key, ConfigError> {
        let subsystem = self.subsystem.name;
        let keys = self.subsystem.runtime_keys();
        let key = keys.clone().find(|key| key.name == name);
        key.or_else(|| tuning_key(subsystem, name)).ok_or_else(|| {
            let known: Vec<&str> = keys.map(|key| key.name).collect();
            let known = known.join(", ");
            config_error(format!(
                "unknown key {name} of sub-system {subsystem}, which has {known}"
            ))
        })
    }

    /// Returns the name of the equivalent environment variable, without its prefix.
    pub fn env_name(&self, key: &Key) -> String {
        let name = self.subsystem.variable(key);
        match self.target.as_str() {
            DEFAULT_TARGET => name,
            target => format!("{name}_{}", target.to_uppercase()),
        }
    }
}

impl fmt::Display for Section {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.subsystem.name)?;
        match self.target.as_str() {
            DEFAULT_TARGET => Ok(()),
            target => write!(f, ":{target}"),
        }
    }
}

impl Settings {
    /// Parses the text stored in the cluster state. Unknown settings are ignored, because a newer
    /// version may have written them.
    pub fn from_stored(text: &str) -> Self {
        let mut settings = Self::default();
        for line in text.lines() {
            let (name, rest) = line.split_once(' ').unwrap_or((line, ""));
            for (key, value) in parse_pairs(rest).unwrap_or_default() {
                if let Ok(section) = Section::parse(name)
                    && let Ok(key) = section.key(&key)
                {
                    settings.0.entry(section).or_default().insert(key, value);
                }
            }
        }
        settings
    }

    /// Parses one section per line. Lines that start with `#` are comments.
    ///
    /// # Errors
    ///
    /// Fails if a line is malformed, or has an unknown subsystem or key.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let mut settings = Self::default();
        settings.set_all(text)?;
        Ok(settings)
    }

    /// Applies all lines of `text`, leaving other settings unchanged.
    ///
    /// # Errors
    ///
    /// As for [`Self::parse`].
    pub fn set_all(&mut self, text: &str) -> Result<(), ConfigError> {
        content_lines(text).try_for_each(|line| self.set(line))
    }

    /// Applies one line.
    ///
    /// # Errors
    ///
    /// As for [`Self::parse`].
    pub fn set(&mut self, line: &str) -> Result<(), ConfigError> {
        let (name, rest) = split_section(line);
        let section = Section::parse(name)?;
        let pairs = parse_pairs(rest)?;
        if pairs.is_empty() {
            return Err(config_error(format!(
                "sub-system {name} needs a key and a value"
            )));
        }
        if MISSING_FEATURES.contains(section.subsystem) {
            let enable = pairs.iter().rfind(|(key, _)| key == "enable");
            return match enable.and_then(|(_, value)| types::parse_bool(value)) {
                Some(false) => Ok(()),
                _ => Err(config_error(format!(
                    "sub-system {name} is not supported; it can only be set to enable=off"
                ))),
            };
        }
        let values = self.0.entry(section.clone()).or_default();
        for (name, value) in pairs {
            let key = section.key(&name)?;
            if value.is_empty() || value == key.default {
                values.remove(key);
            } else if key.is_invalid_tuning(&value) {
                return Err(config_error(format!(
                    "{section} {name}: {value:?} is not of the type {}",
                    key.kind
                )));
            } else {
                values.insert(key, value);
            }
        }
        self.0.retain(|_, values| !values.is_empty());
        Ok(())
    }

    /// Resets a section to its defaults, or only the keys listed after the section name.
    ///
    /// # Errors
    ///
    /// Fails if the subsystem or a key is unknown.
    pub fn reset(&mut self, line: &str) -> Result<(), ConfigError> {
        let mut words = line.split_whitespace();
        let section = Section::parse(words.next().unwrap_or_default())?;
        let keys = words.map(|name| section.key(name));
        let keys: Vec<&Key> = keys.collect::<Result<_, _>>()?;
        let values = self.0.entry(section).or_default();
        values.retain(|key, _| !keys.is_empty() && !keys.contains(key));
        self.0.retain(|_, values| !values.is_empty());
        Ok(())
    }

    /// Replaces redaction placeholders, which a client sent back, with the secrets from `old`.
    ///
    /// # Errors
    ///
    /// Fails if `old` has no value for a placeholder.
    pub fn restore_secrets(&mut self, old: &Self) -> Result<(), ConfigError> {
        for (section, values) in &mut self.0 {
            for (key, value) in values {
                if key.may_be_secret() && value == REDACTED {
                    let stored = old.section(section).and_then(|values| values.get(key));
                    let unknown = || {
                        config_error(format!(
                            "{section} {}: {REDACTED} is a placeholder; specify the actual secret",
                            key.name
                        ))
                    };
                    value.clone_from(stored.ok_or_else(unknown)?);
                }
            }
        }
        Ok(())
    }

    /// Replaces the environment variable names in an error message with setting names.
    pub fn replace_env_names(&self, message: &str) -> String {
        let defaults = subsystems().map(Section::default_for);
        let sections: BTreeSet<Section> = self.0.keys().cloned().chain(defaults).collect();
        let mut names: Vec<(String, String)> = Vec::new();
        for section in &sections {
            let keys = section.subsystem.runtime_keys();
            names.extend(keys.map(|key| {
                let variable = format!("MINIO_{}", section.env_name(key));
                (variable, format!("{section} {}", key.name))
            }));
        }
        // Longest first, because one name may be a prefix of another.
        names.sort_by_key(|(variable, _)| Reverse(variable.len()));
        let replace =
            |message: String, (variable, name): &(String, String)| message.replace(variable, name);
        names.iter().fold(message.to_owned(), replace)
    }

    /// Names the settings that have no effect, if there are any.
    pub fn warning(&self) -> Option<String> {
        let mut names = Vec::new();
        for (section, values) in &self.0 {
            let keys = values.keys().copied();
            let keys = keys.filter(|key| key.is_ignored() || **key == storage_class::OPTIMIZE.key);
            names.extend(keys.map(|key| format!("{section} {}", key.name)));
        }
        (!names.is_empty()).then(|| {
            format!(
                "These settings are stored, but have no effect: {}.",
                names.join(", ")
            )
        })
    }

    /// Returns all sections that have values.
    pub fn all_sections(&self) -> impl Iterator<Item = &Section> {
        self.0.keys()
    }

    /// Formats the settings with secrets redacted.
    pub fn to_redacted_string(&self) -> String {
        let lines = self.0.iter().map(|(section, values)| {
            let values = values.iter();
            let values = values.map(|(key, value)| (key.name, key.redact(value)));
            format_line(section, values) + "\n"
        });
        lines.collect()
    }

    /// Returns a line for each section that differs from `old`, with its changed keys. A key that
    /// was reset has no value. Secrets are redacted, and so are URLs, whose path may be a token.
    pub fn describe_changes(&self, old: &Self) -> Vec<String> {
        let sections: BTreeSet<&Section> = self.0.keys().chain(old.0.keys()).collect();
        let mut lines = Vec::new();
        for section in sections {
            let mut changed = Vec::new();
            for key in section.subsystem.runtime_keys() {
                let after = self.section(section).and_then(|values| values.get(key));
                if after != old.section(section).and_then(|values| values.get(key)) {
                    let value = match after {
                        Some(_) if key.may_be_secret() => REDACTED,
                        Some(value) => value.as_str(),
                        None => "",
                    };
                    changed.push((key.name, value));
                }
            }
            if !changed.is_empty() {
                lines.push(format_line(section, changed.into_iter()));
            }
        }
        lines
    }

    /// Returns the value of a setting without targets, if a valid one is stored.
    pub fn get<T>(&self, setting: &Setting<T>) -> Option<T> {
        setting.parse(self.to_env().get(&setting.variable())?)
    }

    /// Returns the addresses of external services, each with its section and key.
    pub fn endpoints(&self) -> impl Iterator<Item = (&Section, &'static Key, &str)> {
        self.0.iter().filter_map(|(section, values)| {
            let key = section.subsystem.endpoint()?;
            Some((section, key, values.get(key)?.as_str()))
        })
    }

    /// Returns the values of a section, or `None` if it has none.
    pub fn section(&self, section: &Section) -> Option<&Values> {
        self.0.get(section)
    }

    /// Returns the sections of `subsystem` that have values.
    pub fn sections(&self, subsystem: &'static Group) -> impl Iterator<Item = &Section> {
        let all = self.0.keys();
        all.filter(move |section| section.subsystem == subsystem)
    }

    /// Removes the audit webhooks whose endpoint is set in the environment.
    ///
    /// Administrators who can change settings are audited too, and must not be able to disable
    /// those webhooks.
    #[must_use]
    pub fn without_env_audit_targets(mut self, is_set: impl Fn(&str) -> bool) -> Self {
        self.0.retain(|section, _| {
            *section.subsystem != audit_webhook::GROUP
                || !is_set(&section.env_name(&audit_webhook::ENDPOINT))
        });
        self
    }

    /// Returns the equivalent environment variables, without their prefix.
    pub fn to_env(&self) -> BTreeMap<String, String> {
        let mut variables = BTreeMap::new();
        for (section, values) in &self.0 {
            for (key, value) in values {
                variables.insert(section.env_name(key), value.clone());
            }
        }
        variables
    }
}

impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (section, values) in &self.0 {
            let values = values.iter().map(|(key, value)| (key.name, value.as_str()));
            writeln!(f, "{}", format_line(section, values))?;
        }
        Ok(())
    }
}

/// Formats one section as a line.
pub fn format_line<'a>(
    section: &Section,
    values: impl Iterator<Item = (&'a str, &'a str)>,
) -> String {
    let mut line = section.to_string();
    for (name, value) in values {
        let quote = if value.contains(char::is_whitespace) {
            "\""
        } else {
            ""
        };
        // Writing to a `String` cannot fail.
        let _ = write!(line, " {name}={quote}{value}{quote}");
    }
    line
}

/// Parses `a=1 b="two words"`. Shells strip quotes, so a word that is not a pair is appended to the
/// previous value.
fn parse_pairs(text: &str) -> Result<Vec<(String, String)>, ConfigError> {
    if text.contains('\n') {
        // A newline would inject a second setting when the stored text is parsed.
        return Err(config_error("a value must not contain a line break"));
    }
    let mut pairs: Vec<(String, String)> = Vec::new();
    let mut is_quoted = false;
    let words = text.split(|letter: char| {
        is_quoted ^= letter == '"';
        letter.is_whitespace() && !is_quoted
    });
    let is_name = |name: &str| {
        let legal = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
        !name.is_empty() && name.bytes().all(legal)
    };
    for word in words.filter(|word| !word.is_empty()) {
        // PostgreSQL's connection string consists of pairs itself, and `mc` sends it unquoted.
        let is_nested = |name: &str| {
            let previous = pairs.last().map(|(key, _)| key.as_str());
            previous == Some(notify_postgres::CONNECTION_STRING.name)
                && !notify_postgres::GROUP
                    .keys
                    .iter()
                    .any(|key| key.name == name)
        };
        let pair = word.split_once('=');
        let pair = pair.filter(|(name, _)| is_name(name) && !is_nested(name));
        match (pair, pairs.last_mut()) {
            (Some((name, value)), _) => pairs.push((name.to_owned(), value.replace('"', ""))),
            (None, Some((_, value))) => {
                value.push(' ');
                value.push_str(&word.replace('"', ""));
            }
            (None, None) => return Err(config_error(format!("{word:?} is not KEY=VALUE"))),
        }
    }
    match text.matches('"').count() % 2 {
        0 => Ok(pairs),
        _ => Err(config_error("a quotation mark is missing")),
    }
}

/// Returns the lines that are neither blank nor comments.
fn content_lines(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().map(str::trim);
    lines.filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Splits a line into its section name and its pairs.
fn split_section(line: &str) -> (&str, &str) {
    line.split_once(char::is_whitespace).unwrap_or((line, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_message(result: Result<impl Sized, ConfigError>) -> String {
        result.err().unwrap().to_string()
    }

    #[test]
    fn changes_omit_secrets_urls_and_unchanged_keys() {
        let old =
            Settings::parse("api requests_max=1 requests_deadline=5s\nsite region=eu").unwrap();
        let mut new = Settings::parse("api requests_max=2 requests_deadline=5s").unwrap();
        new.set("audit_webhook:a endpoint=http://host/token auth_token=secret")
            .unwrap();
        let expected = [
            "api requests_max=2",
            "audit_webhook:a endpoint=*redacted* auth_token=*redacted*",
            "site region=",
        ];
        assert_eq!(new.describe_changes(&old), expected);
    }

    #[test]
    fn parses_quoted_and_unquoted_values() {
        let mut settings = Settings::parse("# api requests_max=1\n\napi requests_max=64").unwrap();
        settings
            .set("identity_openid comment=\"two  words\" display_name=the staff claim_name=\"a=b\"")
            .unwrap();
        settings
            .set("api requests_deadline=5s requests_max=65")
            .unwrap();
        let text = "api requests_deadline=5s requests_max=65\n\
            identity_openid claim_name=a=b comment=\"two  words\" display_name=\"the staff\"\n";
        assert_eq!(settings.to_string(), text);
        assert!(Settings::parse(text).unwrap() == settings);
        let newer = format!("{text}api sooner=1\nscanner:a speed=fast\ntides high=\"at noon\"\n");
        assert!(Settings::from_stored(&newer) == settings);
        let variables = settings.to_env();
        assert_eq!(variables["API_REQUESTS_MAX"], "65");
        assert_eq!(variables["IDENTITY_OPENID_CLAIM_NAME"], "a=b");
    }

    #[test]
    fn unquoted_connection_string_keeps_its_pairs() {
        let text = "notify_postgres connection_string=host=h port=5 password=hush table=t";
        let settings = Settings::parse(text).unwrap();
        let value = &settings.to_env()["NOTIFY_POSTGRES_CONNECTION_STRING"];
        assert_eq!(value, "host=h port=5 password=hush");
        assert!(Settings::from_stored(&settings.to_string()) == settings);
        assert!(!settings.to_redacted_string().contains("hush"));
    }

    #[test]
    fn secrets_are_redacted_and_restored() {
        let text = "identity_ldap lookup_bind_password=hush server_addr=a\n\
                    identity_plugin url=http://me:hush@b/\nidentity_openid config_url=http://c/d@e";
        let mut settings = Settings::parse(text).unwrap();
        let redacted = settings.to_redacted_string();
        assert!(
            !redacted.contains("hush") && redacted.contains("d@e"),
            "{redacted}"
        );
        let old = settings.clone();
        settings.set_all(&redacted).unwrap();
        settings.restore_secrets(&old).unwrap();
        assert!(
            settings == old,
            "setting the redacted output must change nothing"
        );
        let mut settings = Settings::parse(&redacted).unwrap();
        let message = "identity_ldap lookup_bind_password: *redacted* is a placeholder; specify the actual \
             secret";
        assert_eq!(
            error_message(settings.restore_secrets(&Settings::default())),
            message
        );
    }

    #[test]
    fn target_names_are_case_insensitive() {
        let text = "identity_openid:Staff client_id=a\nidentity_openid client_id=b\n\
            identity_openid:staff comment=ours";
        let settings = Settings::parse(text).unwrap();
        let names = ["CLIENT_ID", "CLIENT_ID_STAFF", "COMMENT_STAFF"];
        let names = names.map(|name| format!("IDENTITY_OPENID_{name}"));
        assert!(settings.to_env().keys().eq(&names));
        let message = "MINIO_IDENTITY_OPENID_CONFIG_URL_STAFF: set, but no MINIO_IDENTITY_OPENID_CLIENT_ID: give both";
        let expected =
            "identity_openid:staff config_url: set, but no identity_openid client_id: give both";
        assert_eq!(settings.replace_env_names(message), expected);
    }

    #[test]
    fn errors_name_the_invalid_part() {
        for (text, message) in [
            ("tides high=x", "unknown sub-system tides"),
            (
                "policy_plugin url=x",
                "sub-system policy_plugin is not supported; it can only be set to enable=off",
            ),
            (
                "heal max_io=x",
                "heal max_io: \"x\" is not of the type number",
            ),
            (
                "notify_redis:skip_verify tls=on",
                "invalid target name \"skip_verify\": its variables would be mistaken for those of tls_skip_verify",
            ),
            (
                "scanner pace=1m",
                "unknown key pace of sub-system scanner, which has speed",
            ),
            ("api", "sub-system api needs a key and a value"),
            ("api requests_max", "\"requests_max\" is not KEY=VALUE"),
            ("api requests_max=\"1", "a quotation mark is missing"),
            (
                "api:a requests_max=1",
                "sub-system api does not support named targets",
            ),
        ] {
            assert_eq!(error_message(Settings::parse(text)), message, "{text}");
        }
        let mut settings = Settings::default();
        assert_eq!(
            error_message(settings.reset("tides")),
            "unknown sub-system tides"
        );
        let two = settings.set("site region=\"a\nscanner speed=fast\"");
        assert_eq!(error_message(two), "a value must not contain a line break");
    }

    #[test]
    fn reset_restores_defaults() {
        let text = "api requests_max=64 requests_deadline=5s\nheal bitrotscan=on";
        let mut settings = Settings::parse(text).unwrap();
        settings.reset("heal").unwrap();
        settings.reset("api requests_max").unwrap();
        assert_eq!(settings.to_string(), "api requests_deadline=5s\n");
        settings.set("api requests_deadline=10s").unwrap();
        assert!(
            settings == Settings::default(),
            "a default value must not be stored"
        );
        settings.reset("api").unwrap();
    }
}
