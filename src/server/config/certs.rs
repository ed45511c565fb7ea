//! What `sarsen certs` is told.

use std::path::PathBuf;

use clap::{Args, Subcommand, value_parser};
use rustls::pki_types::ServerName;

use crate::config::certificates::password;
use crate::config::error::Error;
use crate::config::identity::trusted_ca_paths;
use crate::config::settings::Settings;
use crate::config::values::Secret;

/// One run of `sarsen certs`.
#[derive(Debug)]
pub struct CertsCommand {
    pub(crate) action: CertsAction,
    /// Of the private keys that are encrypted.
    pub(crate) password: Option<Secret>,
    /// Whom a check trusts.
    pub(crate) ca_paths: Vec<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CertsAction {
    /// Make a certificate authority for ten years. Clients are to trust its sarsen-ca.crt.
    Ca {
        /// Where it is kept.
        directory: PathBuf,
    },
    /// Make a key and a certificate for a node, in a directory for its --certs-dir.
    Node {
        #[command(flatten)]
        signing: SigningArgs,
        /// The DNS names and IP addresses by which clients reach it; *.example.com is allowed.
        #[arg(required = true, value_parser = parse_host)]
        names: Vec<String>,
    },
    /// Make a key and a certificate with which a client gets temporary credentials.
    Client {
        #[command(flatten)]
        signing: SigningArgs,
        /// The policy of those credentials, which becomes the common name.
        policy: String,
    },
    /// Replace a certificate with a new one for the same names and key. A running node takes it up.
    Renew {
        #[command(flatten)]
        signing: SigningArgs,
    },
    /// Print whom certificates are for, who issued them, and until when.
    Show {
        /// A file, or a directory with a public.crt.
        path: PathBuf,
    },
    /// Fail unless keys, chains, names and dates of the certificates in a directory are in order.
    Check {
        /// The directory of public.crt, private.key and CAs/.
        directory: PathBuf,
        /// DNS names and IP addresses for which there must be a certificate.
        names: Vec<String>,
        /// For how many more days the certificates must be valid.
        #[arg(long, default_value_t = 14)]
        days: u16,
    },
}

#[derive(Debug, Args)]
pub(crate) struct SigningArgs {
    /// The directory of the authority, made by `sarsen certs ca`.
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) ca: PathBuf,
    /// For how many days the certificate is valid.
    #[arg(long, default_value_t = 397, value_parser = value_parser!(u16).range(1..))]
    pub(crate) days: u16,
    /// The directory of public.crt and private.key.
    pub(crate) directory: PathBuf,
}

pub(crate) fn read(action: CertsAction, settings: &Settings<'_>) -> Result<CertsCommand, Error> {
    let ca_paths = match &action {
        CertsAction::Check { directory, .. } => trusted_ca_paths(settings, directory.to_str())?,
        _ => Vec::new(),
    };
    Ok(CertsCommand {
        action,
        password: password(settings)?,
        ca_paths,
    })
}

fn parse_host(text: &str) -> Result<String, &'static str> {
    match ServerName::try_from(text.strip_prefix("*.").unwrap_or(text)) {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err("neither a DNS name nor an IP address"),
    }
}
