//! `sarsen certs`: creates, shows, checks and renews certificate files.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rcgen::KeyPair;
use server_config::{CertsAction, CertsCommand, SigningArgs};
use server_host::certs::Error;
use server_host::certs::ca::{CertificateAuthority, DAY};
use server_host::certs::details::{CertInfo, Purpose, format_date};
use server_host::certs::files::{self, CA_DIR, CertPair, FileMode, pairs_in_subdirs, write_atomic};
use server_host::certs::trust::{covers_name, verify};
use server_host::secret::Secret;

/// Runs the command and returns its output.
///
/// # Errors
///
/// Fails if a file cannot be read or written, or a certificate does not pass a check.
pub fn run(certs: &CertsCommand) -> Result<String, Error> {
    let password = certs.password.as_ref();
    match &certs.action {
        CertsAction::Ca { directory } => {
            let files = ensure_absent(CertificateAuthority::files(directory))?;
            CertificateAuthority::create(directory, SystemTime::now())?;
            show(&files.certificate)
        }
        CertsAction::Node { signing, names } => {
            issue(signing, &Purpose::Server(names.clone()), password)
        }
        CertsAction::Client { signing, policy } => {
            issue(signing, &Purpose::Client(policy.clone()), password)
        }
        CertsAction::Renew { signing } => renew(signing, password),
        CertsAction::Show { path } if path.is_dir() => {
            let pairs = pairs(path)?;
            pairs.iter().map(|pair| show(&pair.certificate)).collect()
        }
        CertsAction::Show { path } => show(path),
        CertsAction::Check {
            directory,
            names,
            days,
        } => check(certs, directory, names, *days),
    }
}

fn issue(
    signing: &SigningArgs,
    purpose: &Purpose,
    password: Option<&Secret>,
) -> Result<String, Error> {
    let pair = ensure_absent(CertPair::in_directory(&signing.directory))?;
    let key = KeyPair::generate()?;
    let certificate = sign(signing, &key, purpose, password)?;
    let ca = files::read(&CertificateAuthority::files(&signing.ca).certificate)?;
    let trusted = CertificateAuthority::files(&signing.directory.join(CA_DIR)).certificate;
    write_atomic(&trusted, ca, FileMode::Public)?;
    write_atomic(&pair.private_key, key.serialize_pem(), FileMode::Private)?;
    write_atomic(&pair.certificate, certificate, FileMode::Public)?;
    show(&pair.certificate)
}

/// Renews a certificate with its existing key, so that a single file changes atomically.
fn renew(signing: &SigningArgs, password: Option<&Secret>) -> Result<String, Error> {
    let pair = CertPair::in_directory(&signing.directory);
    let old = CertInfo::read(&pair.certificate)?;
    let new = sign(signing, &pair.key_pair(password)?, &old.purpose, password)?;
    // Without this check, write access to the old file would be enough to get any name signed.
    let ca = [CertificateAuthority::files(&signing.ca).certificate];
    if verify(&old, &ca, old.not_before).is_err() {
        return Err(invalid(&pair.certificate, "not issued by this CA"));
    }
    write_atomic(&pair.certificate, new, FileMode::Public)?;
    show(&pair.certificate)
}

fn sign(
    signing: &SigningArgs,
    key: &KeyPair,
    purpose: &Purpose,
    password: Option<&Secret>,
) -> Result<String, Error> {
    let now = SystemTime::now();
    let validity = DAY * signing.days.into();
    let path = CertificateAuthority::files(&signing.ca).certificate;
    let expiry = CertInfo::read(&path)?.not_after;
    if expiry < now + validity {
        let problem = format!("expires on {}: use a lower --days", format_date(expiry));
        return Err(invalid(&path, &problem));
    }
    CertificateAuthority::open(&signing.ca, password)?.sign(key, purpose, now, validity)
}

fn show(path: &Path) -> Result<String, Error> {
    Ok(format!("{}\n{}", path.display(), CertInfo::read(path)?))
}

fn check(
    certs: &CertsCommand,
    directory: &Path,
    names: &[String],
    days: u16,
) -> Result<String, Error> {
    let mut report = String::new();
    let mut missing = names.to_vec();
    for pair in pairs(directory)? {
        let (_, details) = pair.read(certs.password.as_ref())?;
        let status = check_validity(&details, &certs.ca_paths, days);
        let status = status.map_err(|problem| invalid(&pair.certificate, &problem))?;
        report += &format!("{}: {status}\n", pair.certificate.display());
        missing.retain(|name| !covers_name(&details.certificate, name));
    }
    match missing.first() {
        Some(name) => Err(invalid(directory, &format!("no certificate covers {name}"))),
        None => Ok(report),
    }
}

/// Checks that a peer would accept the certificate for the next `days` days.
fn check_validity(details: &CertInfo, ca_paths: &[PathBuf], days: u16) -> Result<String, String> {
    let now = SystemTime::now();
    let expiry = format_date(details.not_after);
    if now < details.not_before {
        Err(format!(
            "not valid before {}",
            format_date(details.not_before)
        ))
    } else if details.not_after < now {
        Err(format!("expired on {expiry}"))
    } else if details.not_after < now + DAY * days.into() {
        Err(format!("expires on {expiry}, within {days} days"))
    } else if details.purpose == Purpose::Server(Vec::new()) {
        Err("has no subjectAltName, which most clients need".to_owned())
    } else if details.subject == details.issuer {
        Ok(format!("self-signed, valid until {expiry}"))
    } else if let Err(reason) = verify(details, ca_paths, now) {
        Err(format!(
            "no chain to a CA in CAs/ or in the system bundle: {reason}"
        ))
    } else {
        Ok(format!("valid until {expiry}"))
    }
}

/// Lists the pairs that a server would load from `directory`.
fn pairs(directory: &Path) -> Result<Vec<CertPair>, Error> {
    Ok([
        vec![CertPair::in_directory(directory)],
        pairs_in_subdirs(directory)?,
    ]
    .concat())
}

/// Fails if either file exists, so that a key is never overwritten.
fn ensure_absent(pair: CertPair) -> Result<CertPair, Error> {
    for path in [&pair.private_key, &pair.certificate] {
        if path.exists() {
            return Err(invalid(path, "already exists"));
        }
    }
    Ok(pair)
}

fn invalid(path: &Path, problem: &str) -> Error {
    Error::Invalid {
        path: path.to_owned(),
        problem: problem.to_owned(),
    }
}
