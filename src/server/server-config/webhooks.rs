//! Configuration of audit and log targets.

use std::path::PathBuf;
use std::time::Duration;

use http::Uri;
use server_host::secret::Secret;
use types::parse_duration;

use crate::error::Error;
use crate::identity::trusted_ca_paths;
use crate::settings::Settings;
use crate::values::parse_bool;

/// Default queue sizes in records, for in-memory and on-disk queues.
const MEMORY_QUEUE_SIZE: usize = 10_000;
const DISK_QUEUE_SIZE: usize = 100_000;

/// The targets of audit records and logs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Webhooks {
    /// Webhooks that receive a record of every request.
    pub audit: Vec<Webhook>,
    /// A file that receives one line per request.
    pub audit_file: Option<PathBuf>,
    /// Webhooks that receive every log line.
    pub log: Vec<Webhook>,
    /// CA files and directories for verifying the webhooks.
    pub ca_paths: Vec<PathBuf>,
}

/// An HTTP endpoint that receives JSON records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Webhook {
    /// The name used in metrics and logs.
    pub name: String,
    /// Where records are posted.
    pub endpoint: Uri,
    /// The value of the header `Authorization`.
    pub token: Option<Secret>,
    /// The paths of the client certificate and its key.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// Maximum number of records per request; at least 1.
    pub batch_size: usize,
    /// Maximum number of queued records.
    pub queue_size: usize,
    /// The queue directory, if it is not the default.
    pub queue_dir: Option<PathBuf>,
    /// Maximum number of retries per record. `None` is unlimited.
    pub retries_max: Option<u32>,
    /// The delay between retries.
    pub retry_interval: Duration,
    /// The timeout of each request.
    pub timeout: Duration,
}

pub(crate) fn read(settings: &Settings<'_>, certs_dir: Option<&str>) -> Result<Webhooks, Error> {
    Ok(Webhooks {
        audit: read_targets(settings, "AUDIT_WEBHOOK")?,
        audit_file: settings.value("AUDIT_FILE").map(|file| file.value.into()),
        log: read_targets(settings, "LOGGER_WEBHOOK")?,
        ca_paths: trusted_ca_paths(settings, certs_dir)?,
    })
}

fn read_targets(settings: &Settings<'_>, prefix: &str) -> Result<Vec<Webhook>, Error> {
    let mut targets = settings.targets(&format!("{prefix}_ENABLE"));
    targets.extend(settings.targets(&format!("{prefix}_ENDPOINT")));
    let targets = targets.into_iter();
    let webhooks = targets.map(|target| read_target(settings, prefix, &target));
    webhooks.filter_map(Result::transpose).collect()
}

/// Reads one webhook, or `None` if it is unset or disabled.
fn read_target(
    settings: &Settings<'_>,
    prefix: &str,
    target: &str,
) -> Result<Option<Webhook>, Error> {
    let name = |option: &str| format!("{prefix}_{option}{target}");
    let value = |option: &str| settings.value(&name(option));
    let enable = value("ENABLE");
    if let Some(enable) = &enable
        && !enable.parse_with(parse_bool, "on or off")?
    {
        return Ok(None);
    }
    let Some(endpoint) = value("ENDPOINT") else {
        return enable.map_or(Ok(None), |enable| Err(enable.requires(&name("ENDPOINT"))));
    };
    let url = |text: &str| {
        let url: Uri = text.parse().ok()?;
        let is_http = matches!(url.scheme_str(), Some("http" | "https"));
        (is_http && url.host().is_some()).then_some(url)
    };
    let time = |option: &str, default: u64| match value(option) {
        Some(setting) => setting.parse_with(parse_duration, "a duration such as 5s"),
        None => Ok(Duration::from_secs(default)),
    };
    let count = |option: &str| {
        let count =
            value(option).map(|setting| setting.parse_with(|text| text.parse().ok(), "a number"));
        count
            .transpose()
            .map(|count: Option<u32>| count.filter(|count| *count > 0))
    };
    let certificate = match (value("CLIENT_CERT"), value("CLIENT_KEY")) {
        (Some(certificate), Some(key)) => Some((certificate.value.into(), key.value.into())),
        (None, None) => None,
        (Some(lone), None) => return Err(lone.requires(&name("CLIENT_KEY"))),
        (None, Some(lone)) => return Err(lone.requires(&name("CLIENT_CERT"))),
    };
    let size = |option: &str| count(option).map(|size| usize::try_from(size?).ok());
    let queue_dir = value("QUEUE_DIR").map(|setting| PathBuf::from(setting.value));
    let default_size = if queue_dir.is_some() || prefix == "AUDIT_WEBHOOK" {
        DISK_QUEUE_SIZE
    } else {
        MEMORY_QUEUE_SIZE
    };
    Ok(Some(Webhook {
        name: format!("{}{target}", prefix.to_ascii_lowercase()),
        endpoint: endpoint.parse_with(url, "a URL with http:// or https://")?,
        token: value("AUTH_TOKEN").map(|token| Secret::new(token.value)),
        certificate,
        batch_size: size("BATCH_SIZE")?.unwrap_or(1),
        queue_size: size("QUEUE_SIZE")?.unwrap_or(default_size),
        queue_dir,
        retries_max: count("MAX_RETRY")?,
        retry_interval: time("RETRY_INTERVAL", 3)?,
        timeout: time("HTTP_TIMEOUT", 5)?,
    }))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use super::*;

    fn audits(pairs: &[(&str, &str)]) -> Result<Vec<Webhook>, String> {
        let name = |name: &str| format!("MINIO_AUDIT_WEBHOOK_{name}");
        let pairs = pairs
            .iter()
            .map(|(key, value)| (name(key), (*value).to_owned()));
        let variables: BTreeMap<String, String> = pairs.collect();
        let settings = Settings::new(&variables, Path::new("/nowhere")).unwrap();
        settings.check_names().map_err(|error| error.to_string())?;
        let read = read(&settings, None).map_err(|error| error.to_string())?;
        Ok(read.audit)
    }

    #[test]
    fn each_target_has_its_own_variables() {
        let url = "http://a:1/x";
        let hooks = audits(&[
            ("ENABLE_A", "on"),
            ("ENDPOINT_A", url),
            ("AUTH_TOKEN_A", "Bearer canary"),
            ("QUEUE_SIZE_A", "7"),
            ("QUEUE_DIR_A", "/queue"),
            ("ENDPOINT", url),
            ("ENABLE_B", "off"),
            ("ENDPOINT_B", url),
        ]);
        let hooks = hooks.unwrap();
        let names: Vec<&str> = hooks.iter().map(|hook| hook.name.as_str()).collect();
        assert_eq!(names, ["audit_webhook", "audit_webhook_A"]);
        assert_eq!(
            (hooks[0].queue_size, hooks[1].queue_size),
            (DISK_QUEUE_SIZE, 7)
        );
        assert!(hooks[0].queue_dir.is_none() && hooks[1].queue_dir.is_some());
        assert!(hooks[0].token.is_none() && hooks[1].token.is_some());
        assert!(!format!("{hooks:?}").contains("canary"));
    }

    #[test]
    fn rejects_incomplete_or_invalid_target() {
        for (invalid, expected) in [
            (&[("ENABLE_A", "on")][..], "AUDIT_WEBHOOK_ENDPOINT_A"),
            (&[("ENDPOINT_A", "log:1")], "a URL"),
            (
                &[("ENDPOINT", "http://a"), ("CLIENT_CERT", "c")],
                "AUDIT_WEBHOOK_CLIENT_KEY",
            ),
            (
                &[("ENDPOINT", "http://a"), ("RETRY_INTERVAL", "5")],
                "a duration",
            ),
        ] {
            let error = audits(invalid).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
