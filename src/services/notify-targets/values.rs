//! Typed access to the settings of one target.

use std::fmt;

use percent_encoding::percent_decode_str;
use settings::Setting;
use url::Url;

/// An invalid setting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {problem}")]
pub struct SettingError {
    /// The name of the key, such as `auth_token`.
    pub key: &'static str,
    /// The cause and the remedy. It never contains a secret.
    pub problem: String,
}

pub(crate) fn invalid(key: &'static str, problem: impl Into<String>) -> SettingError {
    let problem = problem.into();
    SettingError { key, problem }
}

/// The unparsed values of a target, by key name.
#[derive(Clone, Copy)]
pub struct Values<'a>(pub &'a dyn Fn(&str) -> Option<String>);

impl Values<'_> {
    /// Returns the value of `key`. An empty value counts as unset.
    pub(crate) fn get(self, key: &str) -> Option<String> {
        self.0(key).filter(|value| !value.is_empty())
    }

    pub(crate) fn require(self, key: &'static str) -> Result<String, SettingError> {
        self.get(key).ok_or_else(|| invalid(key, "must be set"))
    }

    /// Parses a value that is set. The error omits the value, which may be a secret.
    pub(crate) fn parse<T>(
        self,
        key: &'static str,
        expected: &str,
        parser: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, SettingError> {
        let parse = |value: String| {
            parser(&value).ok_or_else(|| invalid(key, format!("must be {expected}")))
        };
        self.get(key).map(parse).transpose()
    }

    /// Returns the value of `setting`, or its default if it has one.
    ///
    /// # Errors
    ///
    /// Fails if the value is invalid.
    pub fn optional<T>(self, setting: &Setting<T>) -> Result<Option<T>, SettingError> {
        let value = self.parse(setting.name, &setting.expected(), |text| {
            setting.parse(text)
        })?;
        Ok(value.or_else(|| setting.default_value()))
    }

    /// Like [`Self::optional`], but a setting without a default must be set.
    pub(crate) fn read<T>(self, setting: &Setting<T>) -> Result<T, SettingError> {
        self.optional(setting)?
            .ok_or_else(|| invalid(setting.name, "must be set"))
    }

    /// Parses a required URL with one of `schemes`.
    pub(crate) fn url(self, key: &'static str, schemes: &[&str]) -> Result<Url, SettingError> {
        let url = Url::parse(&self.require(key)?).ok();
        url.filter(|url| schemes.contains(&url.scheme()))
            .ok_or_else(|| {
                let schemes = schemes.join(":// or ");
                invalid(key, format!("must be a URL that starts with {schemes}://"))
            })
    }
}

/// Decodes a component of a URL.
pub(crate) fn percent_decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// A host and port. An IPv6 address is stored without brackets.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Address {
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl Address {
    /// Validates the host in the setting `key`.
    pub(crate) fn new(key: &'static str, host: &str, port: u16) -> Result<Self, SettingError> {
        let host = host.trim_matches(['[', ']']).to_owned();
        let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte);
        if host.is_empty() || !host.bytes().all(is_legal) {
            return Err(invalid(key, "must contain one host name or IP address"));
        }
        let address = Self { host, port };
        if http_client::is_link_local_endpoint(&address.to_string()) {
            Err(invalid(key, "link-local addresses are not allowed"))
        } else {
            Ok(address)
        }
    }

    pub(crate) fn from_url(
        key: &'static str,
        url: &Url,
        default_port: u16,
    ) -> Result<Self, SettingError> {
        let port = url.port_or_known_default().unwrap_or(default_port);
        Self::new(key, url.host_str().unwrap_or_default(), port)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}
