//! Turns the command line and the environment into the command to run.

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use settings::table::{general, telemetry};

use crate::certs_command::{self, CertsCommand};
use crate::config_file::ConfigFile;
use crate::credential::Credential;
use crate::environment::Environment;
use crate::error::Error;
use crate::flags::{self, ClusterStateFlags, CommonFlags, Flags, ParsedArgs, ServerFlags};
use crate::nodes::{NodeAddress, Scheme};
use crate::update::{self, UpdateConfig};
use crate::values::{Address, SecretBytes};
use crate::variables::{Variable, Variables};
use crate::{Config, build_config, cluster_secret, drives};

/// Where orchestrators mount secrets.
const SECRETS_DIR: &str = "/run/secrets";

/// The command to run.
#[derive(Debug)]
pub enum Command {
    /// Runs the server until shutdown.
    Serve(Box<Config>),
    /// Checks that the server could start, without changing anything.
    Check(Box<Config>),
    /// Prints the release manifest of this binary.
    ReleaseManifest,
    /// Replaces this program with the signed binary on standard input.
    InstallRelease(PathBuf, UpdateConfig),
    /// Writes a backup of the cluster state to a file.
    Backup(RemoteNode, PathBuf),
    /// Restores the cluster state from a backup. This node must be stopped.
    Restore(Box<Config>, PathBuf, LossConsent),
    /// Forces recovery of the cluster state from this node's copy. This node must be stopped.
    Recover(Box<Config>, RecoveryMode, LossConsent),
    /// Manages TLS certificates.
    Certs(CertsCommand),
}

/// Whether a recovery command may drop buckets or objects, after listing them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LossConsent {
    /// Only if the operator confirms it on a terminal.
    Prompt,
    /// Yes: `--accept-data-loss` was passed.
    Given,
}

/// How much of a node's cluster state a forced recovery relies on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecoveryMode {
    /// All of it is taken as current.
    Normal,
    /// All drives count toward quorum as they are, even if they are stale.
    AcceptStaleDrives,
}

/// A running node and the credentials for sending it a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteNode {
    /// Any node of the deployment.
    pub node: NodeAddress,
    /// Its root credential.
    pub root: Credential,
    /// The cluster secret, if the environment supplies it.
    pub cluster_secret: Option<SecretBytes>,
    /// The state directory, which holds the cluster secret if this machine is a node.
    pub state_dir: Option<PathBuf>,
    /// The home directory, which holds the state directory by default.
    pub home_dir: Option<PathBuf>,
    /// The drive paths in the environment, which identify the default state directory.
    pub drives: Vec<PathBuf>,
}

impl fmt::Display for RemoteNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.node.fmt(f)
    }
}

/// Parses the command line, including the program name, and the environment.
///
/// `extend_help` adds examples and the client commands before help or a usage error is rendered.
///
/// # Errors
///
/// [`Error::Help`] if help or the version was requested; otherwise the first invalid argument or
/// variable.
pub fn read(
    arguments: impl IntoIterator<Item = OsString>,
    environment: &dyn Environment,
    extend_help: fn(clap::Command) -> clap::Command,
) -> Result<Command, Error> {
    let line = flags::parse(arguments, extend_help)?;
    let vars = Variables::new(environment, Path::new(SECRETS_DIR))?;
    let consent = |accepted| {
        if accepted {
            LossConsent::Given
        } else {
            LossConsent::Prompt
        }
    };
    Ok(match line {
        ParsedArgs::Server(flags) => Command::Serve(Box::new(build_config(&flags, &vars)?)),
        ParsedArgs::Check(flags) => Command::Check(Box::new(build_config(&flags, &vars)?)),
        ParsedArgs::ReleaseManifest => Command::ReleaseManifest,
        ParsedArgs::InstallRelease(program) => {
            Command::InstallRelease(program, update::read(&vars)?)
        }
        ParsedArgs::ClusterState(_, ClusterStateFlags::Backup { node, file }) => {
            Command::Backup(remote_node(&vars, node)?, file)
        }
        ParsedArgs::Certs(action) => Command::Certs(certs_command::read(action, &vars)?),
        ParsedArgs::ClusterState(
            common,
            ClusterStateFlags::Restore {
                file,
                accept_data_loss,
                server,
            },
        ) => Command::Restore(
            offline_config(common, server, &vars)?,
            file,
            consent(accept_data_loss),
        ),
        ParsedArgs::ClusterState(
            common,
            ClusterStateFlags::Recover {
                accept_stale_drives,
                accept_data_loss,
                server,
            },
        ) => {
            let recovery = if accept_stale_drives {
                RecoveryMode::AcceptStaleDrives
            } else {
                RecoveryMode::Normal
            };
            Command::Recover(
                offline_config(common, server, &vars)?,
                recovery,
                consent(accept_data_loss),
            )
        }
    })
}

/// Builds the configuration for a command on a stopped node, which logs only errors by default.
fn offline_config(
    common: CommonFlags,
    server: ServerFlags,
    vars: &Variables,
) -> Result<Box<Config>, Error> {
    let ignored = Vec::new();
    let flags = Flags {
        common,
        server,
        ignored,
    };
    let mut config = build_config(&flags, vars)?;
    if vars.value(&telemetry::LOG).is_none() {
        "error".clone_into(&mut config.output.filter);
    }
    Ok(Box::new(config))
}

/// Parses the address `node`, and reads the credentials from the environment.
fn remote_node(vars: &Variables, node: String) -> Result<RemoteNode, Error> {
    let node = Variable {
        name: "NODE".to_owned(),
        value: node,
    };
    let node = node.parse_with(parse_node_address, "HOST:PORT or a URL of a node")?;
    let file = ConfigFile::read(None, vars)?;
    let root = file.root(vars, false, &mut Vec::new())?;
    let missing = "not set: this command needs the root credential of the deployment";
    let root = root.ok_or_else(|| Error::setting("SARSEN_ROOT_USER", missing))?;
    Ok(RemoteNode {
        drives: drives::configured_paths(vars, &file.pools, node.port),
        node,
        root,
        cluster_secret: cluster_secret(vars).ok().flatten(),
        state_dir: vars.optional(&general::STATE_DIR)?,
        home_dir: vars.value_by_full_name("HOME").map(PathBuf::from),
    })
}

fn parse_node_address(text: &str) -> Option<NodeAddress> {
    let (scheme, authority) = match text.split_once("://") {
        None => (Scheme::Http, text),
        Some(("http", rest)) => (Scheme::Http, rest),
        Some(("https", rest)) => (Scheme::Https, rest),
        Some(_) => return None,
    };
    let address = Address::parse(authority.strip_suffix('/').unwrap_or(authority))?;
    (!address.host.is_empty() && address.port > 0).then_some(NodeAddress {
        scheme,
        host: address.host,
        port: address.port,
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const ROOT: [(&str, &str); 2] = [
        ("SARSEN_ROOT_USER", "ann"),
        ("MINIO_ROOT_PASSWORD", "12345678"),
    ];

    fn parse_backup(node: &str, variables: &[(&str, &str)]) -> Result<Command, String> {
        let variables = variables.iter();
        let variables = variables.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let variables: BTreeMap<String, String> = variables.collect();
        let line = ["sarsen", "cluster-state", "backup", node, "to"].map(OsString::from);
        read(line, &variables, |parser| parser).map_err(|error| error.to_string())
    }

    #[test]
    fn remote_command_needs_address_and_root_credential() {
        for bad in [
            "",
            ":9000",
            "a",
            "a:0",
            "ftp://a:1",
            "http://a:1/d",
            "a b:1",
        ] {
            let error = parse_backup(bad, &ROOT).unwrap_err();
            let expected = format!("NODE: {bad:?} is not HOST:PORT or a URL of a node");
            assert_eq!(error, expected);
        }
        assert_eq!(
            parse_backup("a:1", &[]).unwrap_err(),
            "SARSEN_ROOT_USER: not set: this command needs the root credential of the deployment"
        );
        for (node, formatted) in [
            ("a:1", "a:1"),
            ("https://a:1/", "a:1"),
            ("http://[::1]:2", "[::1]:2"),
        ] {
            let Ok(Command::Backup(contact, file)) = parse_backup(node, &ROOT) else {
                panic!("{node} should be a valid node address");
            };
            assert_eq!(contact.to_string(), formatted);
            assert_eq!(contact.root.access_key, "ann");
            assert_eq!(file, Path::new("to"));
        }
    }
}
