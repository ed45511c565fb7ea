//! Arguments of `sarsen certs`.

use std::path::PathBuf;

use clap::{Args, Subcommand, value_parser};
use rustls::pki_types::ServerName;
use server_host::secret::Secret;

use crate::error::Error;
use crate::identity::trusted_ca_paths;
use crate::tls::password;
use crate::variables::Variables;

/// A parsed `sarsen certs` command.
#[derive(Debug)]
pub struct CertsCommand {
    /// The subcommand and its arguments.
    pub action: CertsAction,
    /// The password of encrypted private keys.
    pub password: Option<Secret>,
    /// The CA files and directories that `check` trusts.
    pub ca_paths: Vec<PathBuf>,
}

/// The subcommands of `sarsen certs`.
#[derive(Debug, Subcommand)]
pub enum CertsAction {
    /// Create a certificate authority (CA), valid for ten years. Clients must trust its
    /// sarsen-ca.crt.
    Ca {
        /// Directory for the CA's certificate and key.
        directory: PathBuf,
    },
    /// Create a key and a certificate for a node, in a directory to pass as --certs-dir.
    Node {
        /// The CA, validity and output directory.
        #[command(flatten)]
        signing: SigningArgs,
        /// DNS names and IP addresses of the node; *.example.com is allowed.
        #[arg(required = true, value_parser = parse_host)]
        names: Vec<String>,
    },
    /// Create a key and a client certificate for obtaining temporary credentials.
    Client {
        /// The CA, validity and output directory.
        #[command(flatten)]
        signing: SigningArgs,
        /// The policy of those credentials, which becomes the common name.
        policy: String,
    },
    /// Renew a certificate with the same names and key. A running node reloads it automatically.
    Renew {
        /// The CA, validity and directory of the certificate.
        #[command(flatten)]
        signing: SigningArgs,
    },
    /// Show the subject, issuer and validity period of certificates.
    Show {
        /// A file, or a directory with a public.crt.
        path: PathBuf,
    },
    /// Verify the keys, chains, names and expiry of the certificates in a directory.
    Check {
        /// The directory of public.crt, private.key and CAs/.
        directory: PathBuf,
        /// DNS names and IP addresses that a certificate must cover.
        names: Vec<String>,
        /// Minimum remaining validity, in days.
        #[arg(long, default_value_t = 14)]
        days: u16,
    },
}

/// The arguments of the subcommands that issue a certificate.
#[derive(Debug, Args)]
pub struct SigningArgs {
    /// Directory of the CA, created by `sarsen certs ca`.
    #[arg(long, value_name = "DIRECTORY")]
    pub ca: PathBuf,
    /// Validity of the certificate, in days.
    #[arg(long, default_value_t = 397, value_parser = value_parser!(u16).range(1..))]
    pub days: u16,
    /// The directory of public.crt and private.key.
    pub directory: PathBuf,
}

pub(crate) fn read(action: CertsAction, vars: &Variables) -> Result<CertsCommand, Error> {
    let ca_paths = match &action {
        CertsAction::Check { directory, .. } => trusted_ca_paths(vars, directory.to_str())?,
        _ => Vec::new(),
    };
    Ok(CertsCommand {
        action,
        password: password(vars)?,
        ca_paths,
    })
}

fn parse_host(text: &str) -> Result<String, &'static str> {
    match ServerName::try_from(text.strip_prefix("*.").unwrap_or(text)) {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err("neither a DNS name nor an IP address"),
    }
}
