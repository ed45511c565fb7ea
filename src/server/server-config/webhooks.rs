//! Configuration of audit and log targets.

use std::path::PathBuf;
use std::time::Duration;

use http::Uri;
use server_host::secret::Secret;
use settings::Group;
use settings::table::{LOGGER_WEBHOOK, audit, audit_webhook as keys, telemetry};

use crate::error::Error;
use crate::identity::trusted_ca_paths;
use crate::variables::Variables;

/// The targets of audit records and logs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Webhooks {
    /// Webhooks that receive a record of every request.
    pub audit: Vec<Webhook>,
    /// A file that receives one line per request.
    pub audit_file: Option<PathBuf>,
    /// Whether the audit history is kept.
    pub keeps_history: bool,
    /// The age at which its records are removed.
    pub history_retention: Duration,
    /// Its size limit in bytes, unless that follows from the capacity.
    pub history_size: Option<u64>,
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
    /// Maximum number of queued records. `None` leaves the limit to the free space.
    pub queue_size: Option<u64>,
    /// The queue directory, if it is not the default.
    pub queue_dir: Option<PathBuf>,
    /// Maximum number of retries per record. `None` is unlimited.
    pub retries_max: Option<u32>,
    /// The delay between retries.
    pub retry_interval: Duration,
    /// The timeout of each request.
    pub timeout: Duration,
}

pub(crate) fn read(vars: &Variables, certs_dir: Option<&str>) -> Result<Webhooks, Error> {
    Ok(Webhooks {
        audit: read_targets(vars, &keys::GROUP)?,
        audit_file: vars.optional(&telemetry::AUDIT_FILE)?,
        keeps_history: vars.get(&audit::HISTORY)?,
        history_retention: vars.get(&audit::HISTORY_RETENTION)?,
        history_size: vars.optional(&audit::HISTORY_SIZE)?,
        log: read_targets(vars, &LOGGER_WEBHOOK)?,
        ca_paths: trusted_ca_paths(vars, certs_dir)?,
    })
}

fn read_targets(vars: &Variables, group: &'static Group) -> Result<Vec<Webhook>, Error> {
    let mut targets = vars.targets(&group.variable(&keys::ENABLE));
    targets.extend(vars.targets(&group.variable(&keys::ENDPOINT)));
    let targets = targets.into_iter();
    let webhooks = targets.map(|target| read_target(vars, group, &target));
    webhooks.filter_map(Result::transpose).collect()
}

/// Reads one webhook, or `None` if it is unset or disabled.
fn read_target(
    vars: &Variables,
    group: &'static Group,
    target: &str,
) -> Result<Option<Webhook>, Error> {
    let vars = vars.scoped(group, target);
    if let Some(enable) = vars.value(&keys::ENABLE) {
        if !enable.parse(&keys::ENABLE)? {
            return Ok(None);
        }
        vars.require(&keys::ENDPOINT, &enable)?;
    }
    let Some(endpoint) = vars.optional(&keys::ENDPOINT)? else {
        return Ok(None);
    };
    let certificate = vars.pair(&keys::CLIENT_CERT, &keys::CLIENT_KEY)?;
    let queue_dir = vars.optional(&keys::QUEUE_DIR)?;
    let queue_size = vars.optional(&keys::QUEUE_SIZE)?;
    Ok(Some(Webhook {
        name: format!("{}{target}", group.name),
        endpoint,
        token: vars.optional(&keys::AUTH_TOKEN)?.map(Secret::new),
        certificate: certificate.map(|(chain, key)| (chain.value.into(), key.value.into())),
        batch_size: vars.get(&keys::BATCH_SIZE)?.max(1) as usize,
        queue_size: queue_size.filter(|size| *size > 0).map(u64::from),
        queue_dir,
        retries_max: Some(vars.get(&keys::MAX_RETRY)?).filter(|count| *count > 0),
        retry_interval: vars.get(&keys::RETRY_INTERVAL)?,
        timeout: vars.get(&keys::HTTP_TIMEOUT)?,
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
        let vars = Variables::new(&variables, Path::new("/nowhere")).unwrap();
        vars.check_names().map_err(|error| error.to_string())?;
        let read = read(&vars, None).map_err(|error| error.to_string())?;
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
        assert_eq!((hooks[0].queue_size, hooks[1].queue_size), (None, Some(7)));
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
