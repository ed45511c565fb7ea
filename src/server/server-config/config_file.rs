//! The YAML file of `--config`, in versions v1 and v2 of MinIO's format.
//!
//! As on MinIO's released binaries, its fields take precedence over flags and variables, except
//! for the root credential.

use std::collections::BTreeMap;

use cluster_state::weak_password_warning;
use serde::Deserialize;
use serde::de::IgnoredAny;
use settings::table::{certs, console, general};

use crate::credential::{self, Credential};
use crate::error::Error;
use crate::flags::Flags;
use crate::values::Address;
use crate::variables::{Variable, Variables};

/// A configuration file. The default stands for none, and changes nothing.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct ConfigFile {
    #[serde(skip)]
    path: String,
    version: String,
    address: Option<String>,
    console_address: Option<String>,
    certs_dir: Option<String>,
    #[serde(rename = "rootUser")]
    root_user: Option<String>,
    #[serde(rename = "rootPassword")]
    root_password: Option<String>,
    /// Empty only if there is no file.
    pub(crate) pools: Vec<Pool>,
    options: Option<BTreeMap<String, IgnoredAny>>,
    #[serde(flatten)]
    unknown: BTreeMap<String, IgnoredAny>,
}

/// The drives of one group.
#[derive(Deserialize)]
#[serde(untagged)]
#[serde(
    expecting = "a pool must be a list of drives, or have one in `args` and optionally a number in `set-drive-count`"
)]
pub(crate) enum Pool {
    V1(Vec<String>),
    V2 {
        args: Vec<String>,
        #[serde(rename = "set-drive-count")]
        set_drive_count: Option<usize>,
        #[serde(flatten)]
        unknown: BTreeMap<String, IgnoredAny>,
    },
}

impl Pool {
    /// Returns the paths, URLs and patterns.
    pub(crate) fn arguments(&self) -> &[String] {
        let (Self::V1(args) | Self::V2 { args, .. }) = self;
        args
    }

    /// Returns the width that the file sets. MinIO reads 0 as none.
    pub(crate) fn set_drives(&self) -> Option<usize> {
        match self {
            Self::V1(_) => None,
            Self::V2 {
                set_drive_count, ..
            } => set_drive_count.filter(|count| *count > 0),
        }
    }
}

impl ConfigFile {
    /// Reads the file that `flag`, or else the variable, names.
    pub(crate) fn read(flag: Option<&str>, vars: &Variables) -> Result<Self, Error> {
        let path = flag.map(str::to_owned);
        let path = path.or_else(|| Some(vars.value(&general::CONFIG)?.value));
        let Some(path) = path.filter(|path| !path.is_empty()) else {
            return Ok(Self::default());
        };
        let file = std::fs::read(&path)
            .map_err(|error| format!("cannot read the configuration file: {error}"))
            .and_then(|bytes| Self::parse(&support::decode_commented(&bytes)))
            .map_err(|problem| Error::setting(&path, problem))?;
        Ok(Self { path, ..file })
    }

    fn parse(text: &str) -> Result<Self, String> {
        let mut file: Self = serde_norway::from_str(text).map_err(|error| {
            let message = error.to_string();
            // These messages quote the value, which may be a secret.
            if message.contains("invalid type") || message.contains("invalid value") {
                let line = error.location().map_or(1, |location| location.line());
                format!(
                    "line {line} has a value of the wrong type; see docs/reference/configuration.md"
                )
            } else {
                message
            }
        })?;
        if !["v1", "v2"].contains(&file.version.to_ascii_lowercase().as_str()) {
            return Err("`version` must be v1 or v2".to_owned());
        }
        if file.pools.is_empty() {
            return Err("`pools` is missing or empty; list the drives there".to_owned());
        }
        for field in [
            &mut file.address,
            &mut file.console_address,
            &mut file.certs_dir,
            &mut file.root_user,
            &mut file.root_password,
        ] {
            field.take_if(|value| value.is_empty());
            support::check_decoded(field.as_deref().unwrap_or_default())
                .map_err(|error| error.to_string())?;
        }
        for argument in file.pools.iter().flat_map(Pool::arguments) {
            support::check_decoded(argument).map_err(|error| error.to_string())?;
        }
        Ok(file)
    }

    /// Returns `flags` with the file's values, and reports what that replaces or ignores.
    pub(crate) fn override_flags(
        &self,
        flags: &Flags,
        vars: &Variables,
        warnings: &mut Vec<String>,
    ) -> Result<Flags, Error> {
        let path = &self.path;
        for (name, value) in [
            ("address", &self.address),
            ("console-address", &self.console_address),
        ] {
            if let Some(value) = value {
                Variable::new(&format!("{path}: {name}"), value)
                    .parse_with(Address::parse, "HOST:PORT or :PORT")?;
            }
        }
        let mut flags = flags.clone();
        let (server, common) = (&mut flags.server, &mut flags.common);
        for (name, value, flag, variable) in [
            (
                "address",
                &self.address,
                &mut server.address,
                vars.value(&general::ADDRESS),
            ),
            (
                "console-address",
                &self.console_address,
                &mut server.console_address,
                vars.value(&console::CONSOLE_ADDRESS),
            ),
            (
                "certs-dir",
                &self.certs_dir,
                &mut common.certs_dir,
                vars.value(&certs::CERTS_DIR),
            ),
        ] {
            let Some(value) = value else { continue };
            let replaced = flag
                .replace(value.clone())
                .or(variable.map(|variable| variable.value));
            if let Some(replaced) = replaced.filter(|replaced| replaced != value) {
                warnings.push(format!("{path}: {name} replaces the configured {replaced}"));
            }
        }
        for name in self.options.iter().flat_map(BTreeMap::keys) {
            warnings.push(format!(
                "{path}: options.{name} is ignored: Sarsen has no equivalent option"
            ));
        }
        let in_pools = self.pools.iter().filter_map(|pool| match pool {
            Pool::V1(_) => None,
            Pool::V2 { unknown, .. } => Some(unknown),
        });
        for name in in_pools.chain([&self.unknown]).flat_map(BTreeMap::keys) {
            // Without a space after the colon, a value becomes part of its key.
            let name = name.split([':', '=', ' ']).next().unwrap_or_default();
            warnings.push(format!("{path}: {name} is ignored: no such field"));
        }
        Ok(flags)
    }

    /// Returns the root credential of the variables, or else that of the file.
    pub(crate) fn root(
        &self,
        vars: &Variables,
        dev: bool,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Credential>, Error> {
        let path = &self.path;
        let (Some(user), Some(password)) = (&self.root_user, &self.root_password) else {
            if self.root_user.is_some() || self.root_password.is_some() {
                warnings.push(format!(
                    "{path}: the root credential is ignored: give both rootUser and rootPassword"
                ));
            }
            return credential::root(vars, dev, warnings);
        };
        let root =
            credential::validate(&Variable::new(path, user), &Variable::new(path, password))?;
        if let Some(given) = credential::root(vars, false, warnings)? {
            if given != root {
                warnings.push(format!(
                    "{path}: the root credential is ignored, because variables give another"
                ));
            }
            return Ok(Some(given));
        }
        warnings.extend(weak_password_warning(password));
        Ok(Some(root))
    }
}
