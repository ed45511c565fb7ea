//! Command-line definitions.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, Args, CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::certs_command::CertsAction;
use crate::error::Error;

const SERVER_HELP: &str = "\
Environment (MINIO_ is accepted in place of SARSEN_):
  SARSEN_ROOT_USER               Root access key
  SARSEN_ROOT_PASSWORD           Root secret key; a single node generates one if both are unset
  SARSEN_STATE_DIR               Directory for the cluster secret [default: in ~/.sarsen/nodes]
  SARSEN_VOLUMES                 Drives, in place of the DIR arguments
  SARSEN_STORAGE_CLASS_STANDARD  Parity of new objects, such as EC:4
  SARSEN_API_ROOT_ACCESS         off rejects API requests by root [default: on]
  SARSEN_PROMETHEUS_AUTH_TYPE    jwt or public [default: jwt]
  SARSEN_LOG                     Log filter, such as info,store=debug [default: info]
  SARSEN_CONFIG_ENV_FILE         File with more variables, as NAME=VALUE lines
  See docs/reference/configuration.md for all variables.";

/// An erasure-coded, S3-compatible object store.
#[derive(Debug, Parser)]
// The last occurrence of a flag wins, because unit files append their flags to those of a variable.
#[command(name = "sarsen", version = release::VERSION, args_override_self = true)]
struct CommandLine {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    common: CommonFlags,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Serve objects from directories, one per drive.
    #[command(after_help = SERVER_HELP)]
    Server {
        #[command(flatten)]
        server: ServerFlags,
        /// Check the configuration and the drives without changing them, then exit.
        #[arg(long)]
        check: bool,
    },
    /// Print the release manifest of this binary, for signing.
    #[command(hide = true)]
    ReleaseManifest,
    /// Replace a program with the signed binary on standard input. For sarsen-install@.service.
    #[command(hide = true)]
    InstallRelease {
        /// The installed binary.
        program: PathBuf,
    },
    /// Back up, restore or recover the cluster state (buckets, settings and credentials).
    #[command(subcommand)]
    ClusterState(ClusterStateFlags),
    /// Create, show, check and renew TLS certificates.
    ///
    /// The password of encrypted private keys comes from SARSEN_CERT_PASSWD.
    #[command(subcommand)]
    Certs(CertsAction),
}

/// Commands for the cluster state.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterStateFlags {
    /// Back up the cluster state of a running cluster to a file.
    ///
    /// The root credential comes from SARSEN_ROOT_USER and SARSEN_ROOT_PASSWORD. The file can be
    /// decrypted only with the deployment's cluster secret; the command prints where the node
    /// stores it.
    Backup {
        /// Any node: HOST:PORT.
        node: String,
        /// The file, which must not exist yet.
        file: PathBuf,
    },
    /// Restore the cluster state from a backup. Run this on one node while all nodes are stopped.
    ///
    /// Use the same arguments and variables as for the server on this node. Afterwards start this
    /// node first, then the others: they join the restored cluster.
    Restore {
        /// The backup.
        file: PathBuf,
        /// Drop the listed buckets and objects without asking, if some cannot be recovered.
        #[arg(long, visible_alias = "yes")]
        accept_data_loss: bool,
        #[command(flatten)]
        server: ServerFlags,
    },
    /// Recover the cluster state from this node's copy, after a majority of the nodes is
    /// permanently lost.
    ///
    /// Stop this node, and use the same arguments and variables as for its server. The command
    /// fails if a majority, or a node with newer state, still responds. Afterwards start this node
    /// first, then the others: they join the recovered cluster.
    Recover {
        /// Count all drives toward quorum even if they lost acknowledged writes. Use this when too
        /// many are stale to rebuild any, such as copies taken while the nodes ran. All nodes must
        /// be stopped. Data that only some drives have may be lost.
        #[arg(long)]
        accept_stale_drives: bool,
        /// Drop the listed buckets and objects without asking, if some cannot be recovered.
        #[arg(long, visible_alias = "yes")]
        accept_data_loss: bool,
        #[command(flatten)]
        server: ServerFlags,
    },
}

/// Flags that are accepted before or after the subcommand.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global server options")]
pub(crate) struct CommonFlags {
    /// Directory of TLS certificates: public.crt, private.key, CAs/, and one more pair in each
    /// sub-directory.
    #[arg(short = 'S', long, global = true, value_name = "DIR")]
    pub(crate) certs_dir: Option<String>,
    /// Do not print the startup banner. Warnings and errors are still logged.
    #[arg(long, global = true)]
    pub(crate) quiet: bool,
    /// Omit names and addresses from the output.
    #[arg(long, global = true)]
    pub(crate) anonymous: bool,
    /// Print logs as lines of JSON.
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

/// Flags of `sarsen server`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ServerFlags {
    /// Listen address: HOST:PORT, or :PORT for all interfaces. The default is :9000.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) address: Option<String>,
    /// Listen address of the web console. The default is the host of --address, with port 9001 if
    /// the S3 port is 9000, or else a free port. SARSEN_BROWSER=off disables the console.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) console_address: Option<String>,
    /// Listen address for static websites. Without it, they are not served.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) website_address: Option<String>,
    /// "auto" generates a CA and a server certificate if there are none.
    #[arg(long, value_name = "MODE")]
    pub(crate) tls: Option<String>,
    /// Existing directory on an SSD for the index and the Raft log of this node's drives. The
    /// drives cannot be used without it afterwards.
    #[arg(long, value_name = "DIR")]
    pub(crate) metadata_dir: Option<PathBuf>,
    /// When importing MinIO's drives, delete each object from them once its copy is verified. MinIO
    /// cannot be used again.
    #[arg(long)]
    pub(crate) import_move: bool,
    /// YAML file with the drives, addresses, certificate directory and root credential, in MinIO's
    /// format. It takes precedence over flags and variables, except root's.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<String>,
    #[arg(short = 'C', long, hide = true)]
    pub(crate) config_dir: Option<String>,
    #[arg(long, hide = true)]
    pub(crate) interface: Option<String>,
    /// How long a stopping server waits for requests, such as 30s.
    #[arg(long, value_name = "DURATION")]
    pub(crate) shutdown_timeout: Option<String>,
    /// How long an idle connection stays open.
    #[arg(long, value_name = "DURATION")]
    pub(crate) idle_timeout: Option<String>,
    /// How long a client may take to send the request headers.
    #[arg(long, value_name = "DURATION")]
    pub(crate) read_header_timeout: Option<String>,
    /// Directories, or patterns such as /mnt/drive{1...4}. In a cluster,
    /// give every node the same URLs, such as http://node{1...4}:9000/mnt/drive{1...4}.
    #[arg(value_name = "DIR")]
    pub(crate) drives: Vec<String>,
}

/// Flags of `minio server` without an equivalent. They are accepted with a warning.
const IGNORED_FLAGS: [&str; 13] = [
    "conn-user-timeout",
    "crossdomain-xml",
    "dns-cache-ttl",
    "ftp",
    "listeners",
    "log-dir",
    "log-prefix",
    "log-size",
    "max-idle-conns-per-host",
    "memlimit",
    "recv-buf-size",
    "send-buf-size",
    "sftp",
];
/// Ignored flags that take no value.
const IGNORED_SWITCHES: [&str; 3] = ["compat", "log-compress", "no-compat"];

/// The parsed command line.
#[derive(Debug)]
pub(crate) enum ParsedArgs {
    Server(Flags),
    Check(Flags),
    ReleaseManifest,
    InstallRelease(PathBuf),
    ClusterState(CommonFlags, ClusterStateFlags),
    Certs(CertsAction),
}

/// The arguments of `sarsen server`.
#[derive(Debug, Clone)]
pub(crate) struct Flags {
    pub(crate) common: CommonFlags,
    pub(crate) server: ServerFlags,
    /// The ignored MinIO flags that were passed.
    pub(crate) ignored: Vec<&'static str>,
}

/// Parses the arguments, including the program name.
pub(crate) fn parse(
    arguments: impl IntoIterator<Item = OsString>,
    extend_help: fn(clap::Command) -> clap::Command,
) -> Result<ParsedArgs, Error> {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    if arguments.len() < 2 {
        return Err(Error::Usage(
            "no command: try `sarsen server DIR...` or `sarsen --help`".into(),
        ));
    }
    let map_error = |error: clap::Error| match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            Error::Help(format!("{}\n", error.to_string().trim_end()))
        }
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            Error::Usage("missing subcommand or argument: add --help for usage".to_owned())
        }
        _ => Error::Usage(one_line(&error.to_string())),
    };
    let matches = parser().try_get_matches_from(&arguments).map_err(|error| {
        let extended = extend_help(parser()).try_get_matches_from(&arguments);
        map_error(extended.err().unwrap_or(error))
    })?;
    let is_present = |name: &&str| {
        let server = matches.subcommand_matches("server");
        server.and_then(|server| server.value_source(name)) == Some(ValueSource::CommandLine)
    };
    let ignorable = IGNORED_FLAGS.into_iter().chain(IGNORED_SWITCHES);
    let ignored = ignorable.filter(is_present).collect();
    let line = CommandLine::from_arg_matches(&matches).map_err(map_error)?;
    Ok(match line.command {
        Command::Server { server, check } => {
            let flags = Flags {
                common: line.common,
                server,
                ignored,
            };
            if check {
                ParsedArgs::Check(flags)
            } else {
                ParsedArgs::Server(flags)
            }
        }
        Command::ReleaseManifest => ParsedArgs::ReleaseManifest,
        Command::InstallRelease { program } => ParsedArgs::InstallRelease(program),
        Command::ClusterState(flags) => ParsedArgs::ClusterState(line.common, flags),
        Command::Certs(action) => ParsedArgs::Certs(action),
    })
}

/// Returns the parser of the server's commands.
pub fn parser() -> clap::Command {
    CommandLine::command().mut_subcommand("server", with_ignored_flags)
}

fn with_ignored_flags(server: clap::Command) -> clap::Command {
    let hidden = |name: &'static str| Arg::new(name).long(name).hide(true);
    let switch = |name| hidden(name).action(ArgAction::SetTrue);
    server
        .args(IGNORED_FLAGS.map(hidden))
        .args(IGNORED_SWITCHES.map(switch))
}

/// Reduces a clap error to its first paragraph and its suggestion, if any.
fn one_line(text: &str) -> String {
    let lines = || text.lines().map(str::trim);
    let first: Vec<&str> = lines().take_while(|line| !line.is_empty()).collect();
    let first = first.join(" ");
    let first = first.strip_prefix("error: ").unwrap_or(&first);
    let mut tips = lines().filter_map(|line| line.strip_prefix("tip: "));
    let next = tips.find(|tip| tip.contains("similar"));
    format!("{first}: {}", next.unwrap_or("see `sarsen --help`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<Flags, Error> {
        match parse(line.split_whitespace().map(OsString::from), |parser| parser)? {
            ParsedArgs::Server(flags) => Ok(flags),
            _ => panic!("{line} is not a server command"),
        }
    }

    #[test]
    fn clap_definition_is_valid() {
        parser().debug_assert();
    }

    #[test]
    fn usage_errors_are_one_line() {
        let table = [
            (
                "sarsen",
                "no command: try `sarsen server DIR...` or `sarsen --help`",
            ),
            (
                "sarsen serve /d",
                "unrecognized subcommand 'serve': a similar subcommand exists: 'server'",
            ),
            (
                "sarsen server --adress :1 /d",
                "unexpected argument '--adress' found: a similar argument exists: '--address'",
            ),
            (
                "sarsen server /d --address",
                "a value is required for '--address <ADDRESS>' but none was supplied: see `sarsen --help`",
            ),
            (
                "sarsen server --quiet=yes /d",
                "unexpected value 'yes' for '--quiet' found; no more were expected: see `sarsen --help`",
            ),
            (
                "sarsen cluster-state",
                "missing subcommand or argument: add --help for usage",
            ),
            (
                "sarsen cluster-state backup",
                "the following required arguments were not provided: <NODE> <FILE>: see `sarsen --help`",
            ),
        ];
        for (line, message) in table {
            let error = read(line).unwrap_err();
            assert_eq!(
                (error.to_string().as_str(), error.exit_code()),
                (message, 2),
                "{line}"
            );
        }
    }

    #[test]
    fn help_exits_with_zero() {
        for line in [
            "sarsen --help",
            "sarsen help",
            "sarsen help cluster-state backup",
            "sarsen server --help",
            "sarsen cluster-state --help",
            "sarsen cluster-state backup --help",
            "sarsen cluster-state restore --help",
            "sarsen cluster-state recover --help",
            "sarsen --version",
        ] {
            assert_eq!(read(line).unwrap_err().exit_code(), 0, "{line}");
        }
    }

    #[test]
    fn ignored_minio_flags_are_accepted_and_reported() {
        let flags = read("sarsen server --memlimit 8GB /d --no-compat --log-dir=/x").unwrap();
        assert_eq!(flags.ignored, ["log-dir", "memlimit", "no-compat"]);
        assert_eq!(flags.server.drives, ["/d"]);
        let repeated = read("sarsen server --ftp=address=:1 --ftp tls=a --sftp address=:2 /d");
        assert_eq!(repeated.unwrap().ignored, ["ftp", "sftp"]);
        assert_eq!(read("sarsen server /d").unwrap().ignored, [""; 0]);
    }

    #[test]
    fn common_flags_are_accepted_in_any_position() {
        let table = [
            "sarsen --json -S /c server --address :1 /a /b",
            "sarsen server /a --json --certs-dir /c /b --address :1",
            "sarsen server --address=:1 --certs-dir=/c --json -- /a /b",
        ];
        for line in table {
            let flags = read(line).unwrap();
            assert!(flags.common.json && !flags.common.quiet, "{line}");
            assert_eq!(flags.common.certs_dir.as_deref(), Some("/c"), "{line}");
            assert_eq!(flags.server.address.as_deref(), Some(":1"), "{line}");
            assert_eq!(flags.server.drives, ["/a", "/b"], "{line}");
        }
    }
}
