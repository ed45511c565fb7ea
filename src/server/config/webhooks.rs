//! Who is told of requests and logs.

use std::path::PathBuf;
use std::time::Duration;

use http::Uri;
use types::duration;

use crate::config::error::Error;
use crate::config::guests::authorities;
use crate::config::settings::Settings;
use crate::config::values::{Secret, switch};

/// How many records may wait in memory and on disk, where nobody says otherwise.
const IN_MEMORY: usize = 10_000;
const ON_DISK: usize = 100_000;

/// Who is told of requests and logs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Webhooks {
    /// Of every request.
    pub audit: Vec<Webhook>,
    /// The file that has a line for every request.
    pub audit_file: Option<PathBuf>,
    /// Of every line of the log.
    pub log: Vec<Webhook>,
    /// Files, and directories of files, with the authorities by whom they may be certified.
    pub authorities: Vec<PathBuf>,
}

/// Somebody who takes records in JSON.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Webhook {
    /// What it is called in metrics and logs.
    pub name: String,
    /// Where records are posted.
    pub endpoint: Uri,
    /// The value of the header `Authorization`.
    pub token: Option<Secret>,
    /// The certificate that this server shows there, and its key.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// How many records one request may have; one at least.
    pub batch_size: usize,
    /// How many records may wait.
    pub queue_size: usize,
    /// The directory in which they wait, if not in the usual place.
    pub queue_dir: Option<PathBuf>,
    /// How often a record is sent again that is not taken. Without it: until it is.
    pub retries_max: Option<u32>,
    /// How long to wait before that.
    pub pause: Duration,
    /// How long an answer may take.
    pub wait: Duration,
}

pub(crate) fn read(settings: &Settings<'_>, certs_dir: Option<&str>) -> Result<Webhooks, Error> {
    Ok(Webhooks {
        audit: family(settings, "AUDIT_WEBHOOK")?,
        audit_file: settings.value("AUDIT_FILE").map(|file| file.value.into()),
        log: family(settings, "LOGGER_WEBHOOK")?,
        authorities: authorities(settings, certs_dir)?,
    })
}

fn family(settings: &Settings<'_>, family: &str) -> Result<Vec<Webhook>, Error> {
    let mut targets = settings.targets(&format!("{family}_ENABLE"));
    targets.extend(settings.targets(&format!("{family}_ENDPOINT")));
    let targets = targets.into_iter();
    let webhooks = targets.map(|target| webhook(settings, family, &target));
    webhooks.filter_map(Result::transpose).collect()
}

/// One member of a family, unless it is switched off.
fn webhook(settings: &Settings<'_>, family: &str, target: &str) -> Result<Option<Webhook>, Error> {
    let name = |what: &str| format!("{family}_{what}{target}");
    let value = |what: &str| settings.value(&name(what));
    let enable = value("ENABLE");
    if let Some(enable) = &enable
        && !enable.read(switch, "on or off")?
    {
        return Ok(None);
    }
    let Some(endpoint) = value("ENDPOINT") else {
        return enable.map_or(Ok(None), |enable| Err(enable.alone(&name("ENDPOINT"))));
    };
    let url = |text: &str| {
        let url: Uri = text.parse().ok()?;
        let is_web = matches!(url.scheme_str(), Some("http" | "https"));
        (is_web && url.host().is_some()).then_some(url)
    };
    let time = |what: &str, default: u64| match value(what) {
        Some(setting) => setting.read(duration, "a duration such as 5s"),
        None => Ok(Duration::from_secs(default)),
    };
    let count = |what: &str| {
        let count = value(what).map(|setting| setting.read(|text| text.parse().ok(), "a number"));
        count
            .transpose()
            .map(|count: Option<u32>| count.filter(|count| *count > 0))
    };
    let certificate = match (value("CLIENT_CERT"), value("CLIENT_KEY")) {
        (Some(certificate), Some(key)) => Some((certificate.value.into(), key.value.into())),
        (None, None) => None,
        (Some(one), None) => return Err(one.alone(&name("CLIENT_KEY"))),
        (None, Some(one)) => return Err(one.alone(&name("CLIENT_CERT"))),
    };
    let size = |what: &str| count(what).map(|size| usize::try_from(size?).ok());
    let queue_dir = value("QUEUE_DIR").map(|setting| PathBuf::from(setting.value));
    let usual = if queue_dir.is_some() || family == "AUDIT_WEBHOOK" {
        ON_DISK
    } else {
        IN_MEMORY
    };
    Ok(Some(Webhook {
        name: format!("{}{target}", family.to_ascii_lowercase()),
        endpoint: endpoint.read(url, "a URL of http or https")?,
        token: value("AUTH_TOKEN").map(|token| Secret::new(token.value)),
        certificate,
        batch_size: size("BATCH_SIZE")?.unwrap_or(1),
        queue_size: size("QUEUE_SIZE")?.unwrap_or(usual),
        queue_dir,
        retries_max: count("MAX_RETRY")?,
        pause: time("RETRY_INTERVAL", 3)?,
        wait: time("HTTP_TIMEOUT", 5)?,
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
            .map(|(of, value)| (name(of), (*value).to_owned()));
        let variables: BTreeMap<String, String> = pairs.collect();
        let settings = Settings::new(&variables, Path::new("/nowhere")).unwrap();
        settings.check_names().map_err(|error| error.to_string())?;
        let read = read(&settings, None).map_err(|error| error.to_string())?;
        Ok(read.audit)
    }

    #[test]
    fn each_target_has_its_own_variables() {
        let url = "http://a:1/x";
        let two = audits(&[
            ("ENABLE_A", "on"),
            ("ENDPOINT_A", url),
            ("AUTH_TOKEN_A", "Bearer canary"),
            ("QUEUE_SIZE_A", "7"),
            ("QUEUE_DIR_A", "/queue"),
            ("ENDPOINT", url),
            ("ENABLE_B", "off"),
            ("ENDPOINT_B", url),
        ]);
        let two = two.unwrap();
        let names: Vec<&str> = two.iter().map(|hook| hook.name.as_str()).collect();
        assert_eq!(names, ["audit_webhook", "audit_webhook_A"]);
        assert_eq!((two[0].queue_size, two[1].queue_size), (ON_DISK, 7));
        assert!(two[0].queue_dir.is_none() && two[1].queue_dir.is_some());
        assert!(two[0].token.is_none() && two[1].token.is_some());
        assert!(!format!("{two:?}").contains("canary"));
    }

    #[test]
    fn half_a_target_is_refused() {
        for (wrong, told) in [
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
            let error = audits(wrong).unwrap_err();
            assert!(error.contains(told), "{error}");
        }
    }
}
