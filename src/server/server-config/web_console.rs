//! Configuration of the web console.

use std::path::PathBuf;
use std::time::Duration;

use admin_api::SESSION_DURATION_RANGE;
use http::Uri;
use types::parse_duration;

use crate::error::Error;
use crate::settings::{Setting, Settings};
use crate::values::{Address, parse_bool, parse_http_url};

const DEFAULT_SESSION_DURATION: Duration = Duration::from_secs(12 * 3600);

/// Configuration of the web console.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsoleConfig {
    /// The listen address; `None` if this node does not serve the console.
    pub address: Option<Address>,
    /// The URL at which browsers reach the console. It ends with a slash.
    pub public_url: Option<Uri>,
    /// The URL at which clients reach the S3 API. It ends with a slash.
    pub server_url: Option<Uri>,
    /// Whether the S3 port redirects browsers to the console.
    pub redirects_browsers: bool,
    /// How long a sign-in lasts.
    pub session_duration: Duration,
    /// A directory that replaces the embedded assets during development.
    pub assets_dir: Option<PathBuf>,
}

impl ConsoleConfig {
    /// Returns the path of the public URL without its final slash, unless that is the root.
    pub fn sub_path(&self) -> Option<&str> {
        let path = self.public_url.as_ref()?.path().trim_end_matches('/');
        (!path.is_empty()).then_some(path)
    }
}

/// Reads the configuration. `flag` is the value of `--console-address`.
pub(crate) fn read(
    settings: &Settings<'_>,
    flag: Option<&str>,
    dev: bool,
) -> Result<ConsoleConfig, Error> {
    let is_on = |name| match settings.value(name) {
        Some(setting) => setting.parse_with(parse_bool, "on or off"),
        None => Ok(true),
    };
    let url = |name| {
        let parse = |it: Setting| it.parse_with(parse_base_url, "an HTTP(S) URL without a query");
        settings.value(name).map(parse).transpose()
    };
    let flag = flag.map(|value| Setting {
        name: "--console-address".to_owned(),
        value: value.to_owned(),
    });
    let address = flag.or_else(|| settings.value("CONSOLE_ADDRESS"));
    let address = address.map(|it| it.parse_with(Address::parse, "HOST:PORT or :PORT"));
    let parse_lifetime =
        |text: &str| parse_duration(text).filter(|it| SESSION_DURATION_RANGE.contains(it));
    let duration = settings.value("BROWSER_SESSION_DURATION");
    let duration = duration.map(|it| it.parse_with(parse_lifetime, "a duration from 15m to 8760h"));
    let assets_dir = match settings.value("CONSOLE_DIR") {
        Some(setting) if !dev => return Err(setting.requires("DEV")),
        setting => setting.map(|setting| setting.value.into()),
    };
    let is_enabled = is_on("BROWSER")?;
    Ok(ConsoleConfig {
        address: address.transpose()?.filter(|_| is_enabled),
        public_url: url("BROWSER_REDIRECT_URL")?,
        server_url: url("SERVER_URL")?,
        redirects_browsers: is_on("BROWSER_REDIRECT")?,
        session_duration: duration.transpose()?.unwrap_or(DEFAULT_SESSION_DURATION),
        assets_dir,
    })
}

fn parse_base_url(text: &str) -> Option<Uri> {
    let url = parse_http_url(&format!("{}/", text.trim_end_matches('/')));
    url.filter(|_| !text.contains(['?', '#', '@']))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use super::*;

    fn read_with(name: &str, value: &str) -> Result<ConsoleConfig, Error> {
        let variables = BTreeMap::from([(format!("MINIO_{name}"), value.to_owned())]);
        let settings = Settings::new(&variables, Path::new("/nowhere")).unwrap();
        read(&settings, Some(":9001"), false)
    }

    #[test]
    fn sub_path_ignores_final_slash() {
        for (url, expected) in [
            ("https://a", None),
            ("https://a/", None),
            ("https://a/b/ui", Some("/b/ui")),
            ("https://a/ui/", Some("/ui")),
        ] {
            let config = read_with("BROWSER_REDIRECT_URL", url).unwrap();
            assert_eq!(config.sub_path(), expected, "{url}");
        }
    }

    #[test]
    fn browser_off_overrides_the_address() {
        assert!(read_with("BROWSER", "on").unwrap().address.is_some());
        assert!(read_with("BROWSER", "off").unwrap().address.is_none());
    }

    #[test]
    fn rejects_invalid_values() {
        for (name, value) in [
            ("BROWSER_REDIRECT_URL", "example.com"),
            ("SERVER_URL", "https://a/?b"),
            ("BROWSER_SESSION_DURATION", "1m"),
            ("CONSOLE_DIR", "/assets"),
        ] {
            assert!(read_with(name, value).is_err(), "{name}");
        }
    }
}
