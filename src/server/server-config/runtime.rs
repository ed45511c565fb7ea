//! Applies the runtime settings from the cluster state to the configuration. Environment variables
//! take precedence.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use maintenance::MaintenanceConfig;
use settings::Settings;
use settings::table::{
    api, heal, limits, parity, region, reprotect, s3, scanner, site, storage_class,
};

use crate::error::Error;
use crate::variables::{Variable, Variables};
use crate::web_console::{ConsoleConfig, read_hsts};
use crate::{
    Config, CorsOrigins, Limits, drives, identity, notify_targets, trust, webhooks, website,
};

/// The environment at startup, kept to be merged with runtime settings. It contains secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StartupEnv {
    vars: Variables,
    certs_dir: Option<String>,
}

impl StartupEnv {
    pub(crate) fn new(vars: &Variables, certs_dir: Option<&str>) -> Self {
        Self {
            vars: vars.clone(),
            certs_dir: certs_dir.map(str::to_owned),
        }
    }

    /// Looks up a variable by its full name, also in `CONFIG_ENV_FILE`.
    pub fn variable(&self, name: &str) -> Option<String> {
        self.vars.value_by_full_name(name)
    }
}

impl Config {
    /// Returns this configuration with the runtime settings applied.
    ///
    /// # Errors
    ///
    /// Fails if a setting is invalid.
    pub fn with_settings(&self, stored: &Settings) -> Result<Self, Error> {
        let is_set = |name: &str| self.env_override(name).is_some();
        let stored = stored
            .clone()
            .without_env_audit_targets(is_set)
            .to_env()
            .into_iter();
        let stored = stored.map(|(name, value)| (format!("MINIO_{name}"), value));
        let stored: BTreeMap<String, String> = stored.collect();
        let notify_targets = notify_targets::read(&self.startup_env.vars.to_map(), &stored);
        let vars = self.startup_env.vars.or(stored);
        let (requests_max, queue_timeout) = request_limits(&vars)?;
        let mut warnings = Vec::new();
        Ok(Self {
            parity: drives::read_parity(&vars)?,
            // A region from the environment wins even if it was set under a legacy name.
            region: match &self.region {
                None => region(&vars)?,
                region => region.clone(),
            },
            limits: Limits {
                requests_max,
                queue_timeout,
                ..self.limits.clone()
            },
            cors_origins: CorsOrigins::read(&vars, &mut warnings),
            console: ConsoleConfig {
                hsts: read_hsts(&vars)?,
                ..self.console.clone()
            },
            trust: trust::read(&vars)?,
            website: website::read(&vars)?,
            maintenance: maintenance_config(&vars)?,
            state_limits: state_limits(&vars)?,
            records_usage: vars.get(&settings::table::usage::HISTORY)?,
            identity: identity::read(&vars, self.startup_env.certs_dir.as_deref(), &mut warnings)?,
            webhooks: webhooks::read(&vars, self.startup_env.certs_dir.as_deref())?,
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
    pub fn validate_settings(&self, stored: &Settings) -> Result<Self, Error> {
        if stored
            .get(&storage_class::OPTIMIZE)
            .is_some_and(|value| value != "capacity")
        {
            let name = format!("MINIO_{}", storage_class::OPTIMIZE.variable());
            return Err(Error::setting(name, "neither availability nor capacity"));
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
        self.startup_env.vars.targets(name)
    }

    /// Returns the environment variable that overrides a setting.
    pub fn env_override(&self, name: &str) -> Option<Variable> {
        let vars = &self.startup_env.vars;
        if name == site::REGION.variable() {
            region_variable(vars)
        } else {
            vars.lookup(name)
        }
    }
}

fn region_variable(vars: &Variables) -> Option<Variable> {
    let synonyms = [site::REGION, s3::REGION, region::NAME];
    synonyms.iter().find_map(|setting| vars.value(setting))
}

pub(crate) fn region(vars: &Variables) -> Result<Option<String>, Error> {
    region_variable(vars)
        .map(|variable| variable.parse(&site::REGION))
        .transpose()
}

/// Reads the limit on concurrent requests and the queue timeout.
pub(crate) fn request_limits(vars: &Variables) -> Result<(Option<usize>, Duration), Error> {
    let requests_max = usize::try_from(vars.get(&api::REQUESTS_MAX)?).ok();
    let queue_timeout = vars.get(&api::REQUESTS_DEADLINE)?;
    Ok((requests_max.filter(|max| *max > 0), queue_timeout))
}

/// Reads the scrub speed and interval, and the expiry of stale multipart uploads.
pub(crate) fn maintenance_config(vars: &Variables) -> Result<MaintenanceConfig, Error> {
    let defaults = MaintenanceConfig::default();
    Ok(MaintenanceConfig {
        scrub_interval: vars
            .optional(&heal::BITROTSCAN)?
            .unwrap_or(defaults.scrub_interval),
        scrub_duty_percent: vars.get(&scanner::SPEED)?,
        upload_max_age: vars.get(&api::STALE_UPLOADS_EXPIRY)?,
        expiry_interval: vars.get(&api::STALE_UPLOADS_CLEANUP_INTERVAL)?,
        reclaim_delay: vars.get(&parity::RECLAIM_DELAY)?,
        repair: layout::RepairPolicy {
            drive_delay: vars.get(&reprotect::DRIVE_DELAY)?,
            node_delay: vars.get(&reprotect::NODE_DELAY)?,
        },
        ..defaults
    })
}

/// Reads the limits on the cluster state.
pub(crate) fn state_limits(vars: &Variables) -> Result<cluster_state::Limits, Error> {
    Ok(cluster_state::Limits {
        state_bytes: vars.get(&limits::STATE_SIZE)?,
        user_access_keys: vars.get(&limits::USER_ACCESS_KEYS)?,
        user_access_key_bytes: vars.get(&limits::USER_ACCESS_KEY_SIZE)?,
        user_buckets: vars.get(&limits::USER_BUCKETS)?,
        user_bucket_bytes: vars.get(&limits::USER_BUCKET_SIZE)?,
    })
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use settings::{Support, classify, subsystems};

    use super::*;
    use crate::load;

    fn config(pairs: &[(&str, &str)]) -> Config {
        let pairs = pairs.iter();
        let pairs = pairs.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let variables: BTreeMap<String, String> = pairs.collect();
        load(["sarsen", "server", "/d"].map(OsString::from), &variables).unwrap()
    }

    fn parse_settings(text: &str) -> Settings {
        Settings::parse(text).unwrap()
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
            "storage_class optimize=speed",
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
        for subsystem in subsystems() {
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
        assert_eq!(without_env.state_limits, cluster_state::Limits::default());
    }

    #[test]
    fn size_settings_accept_the_units_of_the_client() {
        let settings = parse_settings("limits state_size=64MB user_bucket_size=1.5MiB");
        let limits = config(&[]).with_settings(&settings).unwrap().state_limits;
        assert_eq!(limits.state_bytes, 64_000_000);
        assert_eq!(limits.user_bucket_bytes, 3 << 19);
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
