//! Server configuration: command-line flags and environment variables, parsed at startup.
//!
//! # Invariants
//!
//! - This crate writes nothing to disk.
//! - Runtime settings are stored in the cluster state. The configuration is recomputed with
//!   [`Config::with_settings`] whenever they change.

mod acme;
mod certs_command;
mod command;
mod config_file;
mod credential;
mod drives;
mod environment;
mod error;
mod flags;
mod identity;
mod key_servers;
mod keys;
mod ldap;
mod local_node;
mod nodes;
mod notify_targets;
mod oidc;
mod origins;
mod plugin;
mod runtime;
mod tls;
mod trust;
mod update;
mod values;
mod variables;
mod web_console;
mod webhooks;
mod website;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

pub use acme::AcmeConfig;
pub use certs_command::{CertsAction, CertsCommand, SigningArgs};
pub use command::{Command, LossConsent, RecoveryMode, RemoteNode, read};
use config_file::ConfigFile;
pub use credential::Credential;
pub use drives::{DriveGroup, parse_endpoints};
pub use environment::{Environment, ProcessEnvironment};
pub use error::Error;
use flags::Flags;
pub use flags::parser;
pub use identity::IdentityConfig;
pub use keys::KmsConfig;
use lifecycle::DayLength;
pub use local_node::find_local_node;
use maintenance::MaintenanceConfig;
pub use nodes::{Endpoint, NodeAddress, Scheme};
pub use origins::CorsOrigins;
pub use runtime::StartupEnv;
use runtime::{maintenance_config, region, request_limits, state_limits};
use server_host::fs_check::FsPolicy;
use settings::table::{certs, general, s3, storage_class, sts, telemetry};
pub use settings::{LogFormat, MetricsAccess};
pub use tls::{CertificateFiles, Tls};
pub use trust::{TrustConfig, TrustedProxies};
use types::{NodeId, parse_duration};
pub use update::UpdateConfig;
use values::is_host;
pub use values::{Address, SecretBytes};
use variables::{Variable, Variables};
pub use web_console::ConsoleConfig;
pub use webhooks::{Webhook, Webhooks};
pub use website::WebsiteConfig;

/// The configuration of a server process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The listen address.
    pub address: Address,
    /// The web console.
    pub console: ConsoleConfig,
    /// The listen address for websites; `None` if this node does not serve them.
    pub website_address: Option<Address>,
    /// The host names of websites.
    pub website: WebsiteConfig,
    /// TLS for client connections.
    pub tls: Tls,
    /// The drive arguments. They only seed the registry, which lists the actual drives.
    pub drive_groups: Vec<DriveGroup>,
    /// The configured parity of the storage classes. It is not validated against any width.
    pub parity: placement::ConfiguredParity,
    /// The nodes that hold the drives. IDs count from 1 in argument order, unless other IDs were
    /// assigned earlier. Empty if all drives are local directories.
    pub nodes: BTreeMap<NodeId, NodeAddress>,
    /// The root credential from the environment. If `None`, the stored one is used or a new one is
    /// generated.
    pub root: Option<Credential>,
    /// Which file systems that are unsafe for production are accepted as drives.
    pub fs_policy: FsPolicy,
    /// The region that requests must be signed for. `None` accepts any region.
    pub region: Option<String>,
    /// The domains for virtual-hosted-style requests, in lower case.
    pub domains: Vec<String>,
    /// The allowed CORS origins.
    pub cors_origins: CorsOrigins,
    /// Request limits and timeouts.
    pub limits: Limits,
    /// Logging and banner options.
    pub output: Output,
    /// The authentication required for metrics.
    pub metrics: MetricsAccess,
    /// Trusted proxies, IAM staleness and root access.
    pub trust: TrustConfig,
    /// The schedule and rate limits of background maintenance.
    pub maintenance: MaintenanceConfig,
    /// The length of a day in lifecycle rules.
    pub lifecycle_day: DayLength,
    /// How many changes this node queues for one remote target, if that is limited.
    pub replication_queue_limit: Option<u64>,
    /// Limits on the cluster state, for changes made through this node.
    pub state_limits: cluster_state::Limits,
    /// Whether this node records the daily usage.
    pub records_usage: bool,
    /// The external identity providers.
    pub identity: IdentityConfig,
    /// The targets of audit records and logs.
    pub webhooks: Webhooks,
    /// The targets of bucket notifications, including disabled and invalid ones.
    pub notify_targets: Vec<notify::TargetSettings>,
    /// The setup file to apply.
    pub setup_file: Option<PathBuf>,
    /// The directory for data that must be kept off the drives.
    pub state_dir: Option<PathBuf>,
    /// The directory for the index and the Raft log of this node's drives.
    pub metadata_dir: Option<PathBuf>,
    /// Whether the import of MinIO's drives deletes the objects that it has copied.
    pub import_move: bool,
    /// The user's home directory, which holds the node's records if there is no state directory.
    pub home_dir: Option<PathBuf>,
    /// The cluster secret, if it is configured rather than generated.
    pub cluster_secret: Option<SecretBytes>,
    /// Key sources for object encryption.
    pub keys: KmsConfig,
    /// Rolling updates.
    pub update: UpdateConfig,
    /// Warnings to log at startup, one line each.
    pub warnings: Vec<String>,
    /// The inputs needed to recompute this configuration when runtime settings change.
    pub startup_env: StartupEnv,
}

/// Request limits and timeouts of the HTTP server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of concurrent requests. `None` selects it automatically.
    pub requests_max: Option<usize>,
    /// How long a request may wait for a request slot.
    pub queue_timeout: Duration,
    /// How long a client may take to send the request headers.
    pub header_timeout: Duration,
    /// How long a connection may stay idle.
    pub idle_timeout: Duration,
    /// How long a stopping server waits for requests in flight.
    pub shutdown_timeout: Duration,
    /// A fixed duration for STS sessions. `None` uses the duration that the client requests.
    pub session_duration: Option<Duration>,
}

/// Logging and banner options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    /// The log format.
    pub format: LogFormat,
    /// The log filter, as `tracing` directives.
    pub filter: String,
    /// The contents of the startup banner.
    pub banner: Banner,
}

/// The contents of the startup banner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Banner {
    /// The complete banner.
    Full,
    /// No addresses and no names.
    Anonymous,
    /// No banner.
    Quiet,
}

/// Builds and validates the configuration from flags and environment variables.
fn build_config(flags: &Flags, vars: &Variables) -> Result<Config, Error> {
    // Ignoring it would make the server listen on networks that it excludes.
    if flags.server.interface.is_some() {
        let problem = "not implemented; pass the interface's IP address in --address";
        return Err(Error::setting("--interface", problem));
    }
    let mut warnings = vars.check_names()?;
    let file = ConfigFile::read(flags.server.config.as_deref(), vars)?;
    let flags = &file.override_flags(flags, vars, &mut warnings)?;
    for flag in &flags.ignored {
        warnings.push(format!(
            "--{flag} is ignored: Sarsen has no equivalent option"
        ));
    }
    let dev = vars.get(&general::DEV)?;
    let fs_policy = match (dev, vars.get(&general::CI_CD)?) {
        (true, _) => FsPolicy::AllowAll,
        (false, true) => FsPolicy::AllowMemory,
        (false, false) => FsPolicy::Strict,
    };
    let certs_dir = certs_dir(flags, vars);
    let certs_dir = certs_dir.as_deref();
    let tls = tls::read(vars, certs_dir, flags.server.tls.as_deref())?;
    let configured = vars.optional(&certs::CERTS_DIR)?;
    if let (Tls::Plain, Some(directory)) = (&tls, certs_dir.or(configured.as_deref())) {
        // `--config-dir` alone does not enable TLS.
        if flags.common.certs_dir.is_some() || configured.is_some() {
            tls::check_directory(directory)?;
        }
        warnings.push(format!(
            "{directory} does not contain public.crt and private.key"
        ));
    }
    let address = address(flags, vars)?;
    let configured = &flags.server.drives;
    let drives = if file.pools.is_empty() {
        drives::read(vars, configured, address.port, &tls, &mut warnings)?
    } else {
        let groups = drives::parse_pools(vars, &file.pools, configured, &mut warnings)?;
        drives::resolve(groups, address.port, &tls, &mut warnings)?
    };
    let console_flag = flags.server.console_address.as_deref();
    let console_default = web_console::default_address(&address, &drives.nodes);
    Ok(Config {
        address,
        console: web_console::read(vars, console_flag, console_default, dev)?,
        website_address: website::read_address(vars, flags.server.website_address.as_deref())?,
        website: website::read(vars)?,
        tls,
        drive_groups: drives.groups,
        parity: drives::read_parity(vars)?,
        nodes: (1..).map(NodeId::new).zip(drives.nodes).collect(),
        root: file.root(vars, dev, &mut warnings)?,
        fs_policy,
        region: region(vars)?,
        domains: domains(vars, &mut warnings)?,
        cors_origins: CorsOrigins::read(vars, &mut warnings),
        limits: limits(flags, vars)?,
        output: output(flags, vars)?,
        metrics: vars.get(&telemetry::PROMETHEUS_AUTH_TYPE)?,
        trust: trust::read(vars)?,
        maintenance: maintenance_config(vars)?,
        lifecycle_day: lifecycle_day(vars, dev)?,
        replication_queue_limit: vars
            .optional(&general::REPLICATION_QUEUE_LIMIT)?
            .map(u64::from),
        state_limits: state_limits(vars)?,
        records_usage: vars.get(&settings::table::usage::HISTORY)?,
        identity: identity::read(vars, certs_dir, &mut warnings)?,
        webhooks: webhooks::read(vars, certs_dir)?,
        notify_targets: notify_targets::read(&vars.to_map(), &BTreeMap::new()),
        setup_file: vars.optional(&general::SETUP_FILE)?,
        state_dir: vars.optional(&general::STATE_DIR)?,
        metadata_dir: (flags.server.metadata_dir.clone())
            .or(vars.optional(&general::METADATA_DIR)?),
        import_move: flags.server.import_move || vars.get(&general::IMPORT_MOVE)?,
        home_dir: vars.value_by_full_name("HOME").map(PathBuf::from),
        cluster_secret: cluster_secret(vars)?,
        keys: keys::read(vars, key_servers::read(vars, certs_dir, &mut warnings)?)?,
        update: update::read(vars)?,
        warnings: check_storage_class_optimize(vars, warnings)?,
        startup_env: StartupEnv::new(vars, certs_dir),
    })
}

/// Returns the certificate directory selected by flags. MinIO's `--config-dir` is used only for its
/// `certs` subdirectory.
fn certs_dir(flags: &Flags, vars: &Variables) -> Option<String> {
    let config_dir = flags.server.config_dir.as_ref();
    let config_dir = config_dir.filter(|_| vars.value(&certs::CERTS_DIR).is_none());
    let configured = flags.common.certs_dir.clone();
    configured.or(config_dir.map(|directory| format!("{directory}/certs")))
}

fn address(flags: &Flags, vars: &Variables) -> Result<Address, Error> {
    let address = match (&flags.server.address, vars.value(&general::ADDRESS)) {
        (None, Some(variable)) => variable,
        (flag, _) => Variable::new(
            "--address",
            flag.as_deref().unwrap_or(general::ADDRESS.default),
        ),
    };
    address.parse_with(Address::parse, "HOST:PORT or :PORT")
}

/// Reads the domains. An entry such as a URL matches no request on MinIO. Using its host would turn
/// the subdomains into buckets, so it is ignored.
fn domains(vars: &Variables, warnings: &mut Vec<String>) -> Result<Vec<String>, Error> {
    let Some(setting) = vars.value(&s3::DOMAIN) else {
        return Ok(Vec::new());
    };
    let has_labels = |text: &str| (!text.contains("..")).then_some(());
    setting.parse_with(has_labels, "a list of domain names")?;
    let mut domains = Vec::new();
    for entry in setting.value.split(',').map(str::trim) {
        let text = entry.to_ascii_lowercase();
        let host = Address::parse(&text).map_or(text, |address| address.host);
        if is_host(&host) {
            domains.push(host);
        } else {
            warnings.push(format!(
                "{}: {entry:?} is ignored: not a domain name such as s3.example.org",
                setting.name
            ));
        }
    }
    Ok(domains)
}

fn limits(flags: &Flags, vars: &Variables) -> Result<Limits, Error> {
    let flag = |name: &str, value: &Option<String>, default: u64| match value {
        Some(value) => {
            Variable::new(name, value).parse_with(parse_duration, "a duration such as 30s")
        }
        None => Ok(Duration::from_secs(default)),
    };
    let (requests_max, queue_timeout) = request_limits(vars)?;
    Ok(Limits {
        requests_max,
        queue_timeout,
        header_timeout: flag(
            "--read-header-timeout",
            &flags.server.read_header_timeout,
            10,
        )?,
        idle_timeout: flag("--idle-timeout", &flags.server.idle_timeout, 75)?,
        shutdown_timeout: flag("--shutdown-timeout", &flags.server.shutdown_timeout, 30)?,
        session_duration: vars.optional(&sts::STS_DURATION)?,
    })
}

fn output(flags: &Flags, vars: &Variables) -> Result<Output, Error> {
    let format = if flags.common.json {
        LogFormat::Json
    } else {
        vars.get(&telemetry::LOG_FORMAT)?
    };
    let banner = if flags.common.quiet {
        Banner::Quiet
    } else if flags.common.anonymous {
        Banner::Anonymous
    } else {
        Banner::Full
    };
    Ok(Output {
        format,
        filter: vars.get(&telemetry::LOG)?,
        banner,
    })
}

/// Reads the length of a day. A short one would delete production data early.
fn lifecycle_day(vars: &Variables, dev: bool) -> Result<DayLength, Error> {
    match vars.value(&general::LIFECYCLE_DAY) {
        Some(variable) if !dev => Err(variable.error("allowed only with SARSEN_DEV=on")),
        _ => Ok(DayLength::new(vars.get(&general::LIFECYCLE_DAY)?).unwrap_or_default()),
    }
}

fn cluster_secret(vars: &Variables) -> Result<Option<SecretBytes>, Error> {
    let Some(setting) = vars.value_or_file(&general::CLUSTER_SECRET)? else {
        return Ok(None);
    };
    // The value is not echoed, because it may be the secret with a typo.
    let problem = "not 32 bytes as base64 or hexadecimal digits";
    SecretBytes::parse(&setting.value)
        .map(Some)
        .ok_or_else(|| setting.error(problem))
}

/// Validates `STORAGE_CLASS_OPTIMIZE`. Parity always increases while drives are offline, so
/// `capacity` only adds a warning.
fn check_storage_class_optimize(
    vars: &Variables,
    mut warnings: Vec<String>,
) -> Result<Vec<String>, Error> {
    if let Some(setting) = vars.value(&storage_class::OPTIMIZE) {
        match setting.value.to_ascii_lowercase().as_str() {
            "availability" => {}
            "capacity" => {
                warnings.push(format!("{} is ignored: not implemented yet", setting.name))
            }
            _ => return Err(setting.error("neither availability nor capacity")),
        }
    }
    Ok(warnings)
}

/// Parses a `sarsen server` command line.
///
/// # Errors
///
/// Fails if an argument or variable is invalid.
#[cfg(any(test, feature = "fixture"))]
pub fn load(
    arguments: impl IntoIterator<Item = std::ffi::OsString>,
    environment: &dyn Environment,
) -> Result<Config, Error> {
    match read(arguments, environment, |parser| parser)? {
        Command::Serve(config) => Ok(*config),
        other => panic!("{other:?} is not a server command"),
    }
}

#[cfg(test)]
mod tests;
