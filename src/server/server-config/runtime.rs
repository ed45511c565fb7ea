//! Applies the runtime settings from the cluster state to the configuration. Environment variables
//! take precedence.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::time::Duration;

use maintenance::MaintenanceConfig;
use placement::StorageClasses;
use types::parse_duration;

use crate::error::Error;
use crate::settings::{Setting, Settings};
use crate::values::parse_bool;
use crate::{Config, CorsOrigins, Limits, drives, identity, notify_targets, trust, webhooks};

/// The environment at startup, kept to be merged with runtime settings. It contains secrets.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct StartupEnv {
    variables: BTreeMap<String, String>,
    certs_dir: Option<String>,
}

impl fmt::Debug for StartupEnv {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(variables)")
    }
}

impl StartupEnv {
    pub(crate) fn new(settings: &Settings<'_>, certs_dir: Option<&str>) -> Self {
        Self {
            variables: settings.variables(),
            certs_dir: certs_dir.map(str::to_owned),
        }
    }
}

/// A placeholder for the secrets directory. No variable that is read again refers to a secret file.
const NO_SECRETS: &str = "/nonexistent";

impl Config {
    /// Returns this configuration with the runtime settings applied.
    ///
    /// # Errors
    ///
    /// Fails if a setting is invalid.
    pub fn with_settings(&self, stored: &admin_api::Settings) -> Result<Self, Error> {
        let is_set = |name: &str| self.env_override(name).is_some();
        let stored = stored
            .clone()
            .without_env_audit_targets(is_set)
            .to_env()
            .into_iter();
        let stored = stored.map(|(name, value)| (format!("MINIO_{name}"), value));
        let mut variables: BTreeMap<String, String> = stored.collect();
        let notify_targets = notify_targets::read(&self.startup_env.variables, &variables);
        variables.extend(self.startup_env.variables.clone());
        let settings = Settings::new(&variables, Path::new(NO_SECRETS))?;
        let (requests_max, queue_timeout) = request_limits(&settings)?;
        let (mut warnings, mut pools) = (Vec::new(), self.pools.clone());
        let (standard, reduced) = drives::parities(&settings)?;
        for pool in &mut pools {
            let node_drives = drives::node_drives_max(&pool.sets);
            pool.classes = StorageClasses::for_node_layout(
                pool.classes.standard.drives(),
                node_drives,
                standard,
                reduced,
            )?;
        }
        Ok(Self {
            pools,
            // A region from the environment wins even if it was set under a legacy name.
            region: match &self.region {
                None => region(&settings)?,
                region => region.clone(),
            },
            limits: Limits {
                requests_max,
                queue_timeout,
                ..self.limits.clone()
            },
            cors_origins: CorsOrigins::read(&settings, &mut warnings),
            trust: trust::read(&settings)?,
            maintenance: maintenance_config(&settings)?,
            state_limits: state_limits(&settings)?,
            identity: identity::read(
                &settings,
                self.startup_env.certs_dir.as_deref(),
                &mut warnings,
            )?,
            webhooks: webhooks::read(&settings, self.startup_env.certs_dir.as_deref())?,
            notify_targets,
            warnings,
            ..self.clone()
        })
    }

    /// Like `with_settings`, but also checks the settings without this node's overrides, which
    /// other nodes may not have.
    ///
    /// # Errors
    ///
    /// Fails if a setting is invalid, with or without the overrides.
    pub fn validate_settings(&self, stored: &admin_api::Settings) -> Result<Self, Error> {
        // As a variable, `capacity` only causes a warning. A stored setting must take effect.
        if stored.to_env().contains_key("STORAGE_CLASS_OPTIMIZE") {
            let problem = "only availability is supported";
            return Err(Error::setting("MINIO_STORAGE_CLASS_OPTIMIZE", problem));
        }
        let without_env = Self {
            region: None,
            startup_env: StartupEnv::default(),
            ..self.clone()
        };
        without_env
            .with_settings(stored)
            .and_then(|_| self.with_settings(stored))
    }

    /// Returns the target suffixes with which variable `name` is set.
    pub fn env_targets(&self, name: &str) -> BTreeSet<String> {
        let settings = Settings::new(&self.startup_env.variables, Path::new(NO_SECRETS));
        settings.map_or_else(|_| BTreeSet::new(), |settings| settings.targets(name))
    }

    /// Returns the environment variable that overrides a setting.
    pub fn env_override(&self, name: &str) -> Option<Setting> {
        let settings = Settings::new(&self.startup_env.variables, Path::new(NO_SECRETS)).ok()?;
        match name {
            "SITE_REGION" => region_setting(&settings),
            _ => settings.value(name),
        }
    }
}

fn region_setting(settings: &Settings<'_>) -> Option<Setting> {
    let names = ["SITE_REGION", "REGION", "REGION_NAME"];
    names.into_iter().find_map(|name| settings.value(name))
}

pub(crate) fn region(settings: &Settings<'_>) -> Result<Option<String>, Error> {
    let Some(setting) = region_setting(settings) else {
        return Ok(None);
    };
    let legal = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    let parser = |text: &str| text.bytes().all(legal).then(|| text.to_owned());
    setting
        .parse_with(parser, "a region of letters, digits, '-' and '_'")
        .map(Some)
}

/// Reads the limit on concurrent requests and the queue timeout.
pub(crate) fn request_limits(settings: &Settings<'_>) -> Result<(Option<usize>, Duration), Error> {
    let number = |text: &str| text.parse::<u32>().ok()?.try_into().ok();
    let requests_max = match settings.value("API_REQUESTS_MAX") {
        Some(setting) => setting.parse_with(number, "a number of requests")?,
        None => 0,
    };
    let queue_timeout = match settings.value("API_REQUESTS_DEADLINE") {
        Some(setting) => setting.parse_with(parse_duration, "a duration such as 10s")?,
        None => Duration::from_secs(10),
    };
    Ok((Some(requests_max).filter(|max| *max > 0), queue_timeout))
}

/// Reads the scrub speed and interval, and the expiry of stale multipart uploads.
pub(crate) fn maintenance_config(settings: &Settings<'_>) -> Result<MaintenanceConfig, Error> {
    let mut config = MaintenanceConfig::default();
    if let Some(setting) = settings.value("HEAL_BITROTSCAN") {
        config.scrub_interval =
            setting.parse_with(parse_scrub_interval, "on, off, or months such as 1m")?;
    }
    if let Some(setting) = settings.value("SCANNER_SPEED") {
        let speeds = "fastest, fast, default, slow or slowest";
        config.scrub_duty_percent = setting.parse_with(parse_scrub_duty, speeds)?;
    }
    let uploads = [
        ("API_STALE_UPLOADS_EXPIRY", &mut config.upload_max_age),
        (
            "API_STALE_UPLOADS_CLEANUP_INTERVAL",
            &mut config.expiry_interval,
        ),
    ];
    // A shorter expiry would abort uploads before they could complete.
    let parse_interval =
        |text: &str| parse_duration(text).filter(|time| *time >= Duration::from_secs(1));
    for (name, time) in uploads {
        if let Some(setting) = settings.value(name) {
            *time =
                setting.parse_with(parse_interval, "a duration such as 24h, and at least 1s")?;
        }
    }
    Ok(config)
}

/// Reads the limits on the cluster state.
pub(crate) fn state_limits(settings: &Settings<'_>) -> Result<cluster_state::Limits, Error> {
    let mut limits = cluster_state::Limits::default();
    if let Some(setting) = settings.value("LIMITS_STATE_SIZE") {
        let max = cluster_state::Limits::STATE_BYTES_MAX;
        let size = |text: &str| parse_size(text).filter(|size| *size <= max);
        limits.state_bytes =
            setting.parse_with(size, &format!("a size of at most {}MiB", max >> 20))?;
    }
    for (name, limit) in [
        ("LIMITS_USER_ACCESS_KEYS", &mut limits.user_access_keys),
        ("LIMITS_USER_BUCKETS", &mut limits.user_buckets),
    ] {
        if let Some(setting) = settings.value(name) {
            *limit = setting.parse_with(|text| text.parse().ok(), "a number")?;
        }
    }
    for (name, limit) in [
        (
            "LIMITS_USER_ACCESS_KEY_SIZE",
            &mut limits.user_access_key_bytes,
        ),
        ("LIMITS_USER_BUCKET_SIZE", &mut limits.user_bucket_bytes),
    ] {
        if let Some(setting) = settings.value(name) {
            *limit = setting.parse_with(parse_size, "a size such as 512KiB or 8MiB")?;
        }
    }
    Ok(limits)
}

/// Parses a whole number of KiB or MiB into bytes.
fn parse_size(text: &str) -> Option<u64> {
    let mut units = [("KiB", 1 << 10), ("MiB", 1 << 20)].into_iter();
    units.find_map(|(unit, bytes)| {
        text.strip_suffix(unit)?
            .parse::<u64>()
            .ok()?
            .checked_mul(bytes)
    })
}

/// Parses a scrub speed into the percentage of time that the scrub is active.
fn parse_scrub_duty(text: &str) -> Option<u32> {
    match text {
        "fastest" => Some(100),
        "fast" => Some(20),
        "default" => Some(MaintenanceConfig::default().scrub_duty_percent),
        "slow" => Some(2),
        "slowest" => Some(1),
        _ => None,
    }
}

/// Parses the pause between scrubs: `on` (continuous), `off` (never) or a number of months.
fn parse_scrub_interval(text: &str) -> Option<Duration> {
    const MONTH: Duration = Duration::from_secs(30 * 24 * 3600);
    match parse_bool(text) {
        Some(true) => Some(Duration::from_secs(1)),
        Some(false) => Some(Duration::MAX),
        None => {
            let months: u32 = text.strip_suffix('m')?.parse().ok()?;
            Some(MONTH * months).filter(|_| (1..=120).contains(&months))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use admin_api::SUBSYSTEMS;

    use super::*;
    use crate::load;
    use crate::names::{Support, classify};

    fn config(pairs: &[(&str, &str)]) -> Config {
        let pairs = pairs.iter();
        let pairs = pairs.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let variables: BTreeMap<String, String> = pairs.collect();
        load(["sarsen", "server", "/d"].map(OsString::from), &variables).unwrap()
    }

    fn parse_settings(text: &str) -> admin_api::Settings {
        admin_api::Settings::parse(text).unwrap()
    }

    #[test]
    fn variables_override_stored_settings() {
        let settings = parse_settings(
            "api requests_max=7 requests_deadline=3s stale_uploads_expiry=2h\nsite region=eu-1\n\
             scanner speed=slow\nheal bitrotscan=off",
        );
        let merged = config(&[]).with_settings(&settings).unwrap();
        assert_eq!(merged.limits.requests_max, Some(7));
        assert_eq!(merged.limits.queue_timeout, Duration::from_secs(3));
        assert_eq!(merged.maintenance.upload_max_age, Duration::from_secs(7200));
        assert_eq!(
            (
                merged.maintenance.scrub_duty_percent,
                merged.maintenance.scrub_interval
            ),
            (2, Duration::MAX)
        );
        assert_eq!(merged.region.as_deref(), Some("eu-1"));
        let with_env = config(&[
            ("SARSEN_API_REQUESTS_MAX", "9"),
            ("MINIO_REGION_NAME", "us-1"),
        ]);
        let merged = with_env.with_settings(&settings).unwrap();
        assert_eq!(merged.limits.requests_max, Some(9));
        assert_eq!(merged.region.as_deref(), Some("us-1"));
        let override_name = |name: &str| with_env.env_override(name).map(|setting| setting.name);
        assert_eq!(
            override_name("API_REQUESTS_MAX").as_deref(),
            Some("SARSEN_API_REQUESTS_MAX")
        );
        assert_eq!(
            override_name("SITE_REGION").as_deref(),
            Some("MINIO_REGION_NAME")
        );
        assert_eq!(override_name("API_REQUESTS_DEADLINE"), None);
    }

    #[test]
    fn rejects_invalid_setting_even_if_overridden() {
        let with_env = config(&[("MINIO_API_REQUESTS_MAX", "9")]);
        let invalid = with_env
            .validate_settings(&parse_settings("api requests_max=many"))
            .unwrap_err();
        let expected = "MINIO_API_REQUESTS_MAX: \"many\" is not a number of requests";
        assert_eq!(invalid.to_string(), expected);
        for invalid in [
            "scanner speed=5",
            "api root_access=maybe",
            "storage_class optimize=capacity",
            "limits state_size=449MiB",
            "limits user_bucket_size=8",
            "identity_openid config_url=https://idp",
            "identity_openid:staff config_url=https://idp",
            "identity_ldap server_addr=a",
        ] {
            assert!(
                with_env
                    .validate_settings(&parse_settings(invalid))
                    .is_err(),
                "{invalid}"
            );
        }
        with_env
            .validate_settings(&parse_settings("api requests_max=5"))
            .unwrap();
    }

    #[test]
    fn schema_settings_are_supported_and_defaults_match() {
        let mut defaults = String::new();
        for subsystem in &SUBSYSTEMS {
            for key in subsystem.keys {
                let name = format!("{}_{}", subsystem.name, key.name).to_uppercase();
                let support = classify(&name, "x");
                assert!(
                    matches!(support, Support::Supported | Support::Ignored),
                    "{name}"
                );
                if !key.default.is_empty() {
                    defaults.push_str(&format!("MINIO_{name}={}\n", key.default));
                }
            }
        }
        let variables = crate::environment::parse_file(&defaults).unwrap();
        let with_env = load(["sarsen", "server", "/d"].map(OsString::from), &variables).unwrap();
        let without_env = config(&[]);
        assert_eq!(
            (&with_env.limits, with_env.maintenance, &with_env.identity),
            (
                &without_env.limits,
                without_env.maintenance,
                &without_env.identity
            )
        );
        assert_eq!(with_env.region, without_env.region);
        assert_eq!(with_env.state_limits, without_env.state_limits);
    }

    #[test]
    fn debug_output_hides_variables() {
        let output = format!(
            "{:?}",
            config(&[("MINIO_IDENTITY_OPENID_CLIENT_SECRET", "hush")])
        );
        assert!(!output.contains("hush"));
    }
}
