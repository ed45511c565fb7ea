//! Configuration of the web console.

use std::path::PathBuf;
use std::time::Duration;

use http::Uri;
use settings::table::{browser, console, general};

use crate::error::Error;
use crate::nodes::NodeAddress;
use crate::values::Address;
use crate::variables::{Variable, Variables};

/// The only S3 port whose console has a fixed default port.
const STANDARD_S3_PORT: u16 = 9000;
const STANDARD_CONSOLE_PORT: u16 = 9001;

/// Configuration of the web console.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsoleConfig {
    /// The listen address; `None` if this node does not serve the console.
    pub address: Option<Address>,
    /// Whether the operator chose `address`. Otherwise a free port may replace it.
    pub is_address_explicit: bool,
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
    /// A directory that replaces the installed manual.
    pub manual_dir: Option<PathBuf>,
    /// The URL of a copy of the manual, which takes precedence. It ends with a slash.
    pub manual_url: Option<Uri>,
    /// The value of `Strict-Transport-Security`, if enabled. It can change at runtime.
    pub hsts: Option<String>,
}

impl ConsoleConfig {
    /// Returns the path of the public URL without its final slash, unless that is the root.
    pub fn sub_path(&self) -> Option<&str> {
        let path = self.public_url.as_ref()?.path().trim_end_matches('/');
        (!path.is_empty()).then_some(path)
    }
}

/// Returns the default address of the console, which is on the same interfaces as the S3 API.
///
/// With a non-standard S3 port the system chooses the port, because servers that share a host often
/// have consecutive S3 ports.
pub(crate) fn default_address(s3: &Address, nodes: &[NodeAddress]) -> Address {
    let is_reserved = nodes.iter().any(|node| node.port == STANDARD_CONSOLE_PORT);
    let is_standard = s3.port == STANDARD_S3_PORT && !is_reserved;
    Address {
        host: s3.host.clone(),
        port: if is_standard {
            STANDARD_CONSOLE_PORT
        } else {
            0
        },
    }
}

/// Reads the configuration. `flag` is the value of `--console-address`.
pub(crate) fn read(
    vars: &Variables,
    flag: Option<&str>,
    default_address: Address,
    dev: bool,
) -> Result<ConsoleConfig, Error> {
    let flag = flag.map(|value| Variable::new("--console-address", value));
    let address = flag.or_else(|| vars.value(&console::CONSOLE_ADDRESS));
    let address = address.map(|address| address.parse_with(Address::parse, "HOST:PORT or :PORT"));
    let assets_dir = match vars.value(&console::CONSOLE_DIR) {
        Some(setting) if !dev => return Err(setting.requires(&general::DEV.variable())),
        setting => setting.map(|setting| setting.value.into()),
    };
    let is_enabled = vars.get(&console::BROWSER)?;
    Ok(ConsoleConfig {
        is_address_explicit: address.is_some(),
        address: is_enabled.then_some(address.transpose()?.unwrap_or(default_address)),
        public_url: vars.optional(&console::BROWSER_REDIRECT_URL)?,
        server_url: vars.optional(&console::SERVER_URL)?,
        redirects_browsers: vars.get(&console::BROWSER_REDIRECT)?,
        session_duration: vars.get(&console::BROWSER_SESSION_DURATION)?,
        assets_dir,
        manual_dir: vars.optional(&console::MANUAL_DIR)?,
        manual_url: vars.optional(&console::MANUAL_URL)?,
        hsts: read_hsts(vars)?,
    })
}

/// Builds the value of `Strict-Transport-Security` (RFC 6797, 6.1).
pub(crate) fn read_hsts(vars: &Variables) -> Result<Option<String>, Error> {
    let seconds = vars.get(&browser::HSTS_SECONDS)?;
    let mut value = format!("max-age={seconds}");
    if vars.get(&browser::HSTS_INCLUDE_SUBDOMAINS)? {
        value.push_str("; includeSubDomains");
    }
    if vars.get(&browser::HSTS_PRELOAD)? {
        value.push_str("; preload");
    }
    Ok((seconds > 0).then_some(value))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use super::*;

    fn read_with(name: &str, value: &str) -> Result<ConsoleConfig, Error> {
        let variables = BTreeMap::from([(format!("MINIO_{name}"), value.to_owned())]);
        let vars = Variables::new(&variables, Path::new("/nowhere")).unwrap();
        read(&vars, Some(":9001"), Address::parse(":0").unwrap(), false)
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
