//! `--tls auto`: a generated CA and a server certificate for this machine.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::KeyPair;
use rustls::pki_types::ServerName;
use server_host::certs::Error;
use server_host::certs::ca::{CertificateAuthority, DAY};
use server_host::certs::details::Purpose;
use server_host::certs::files::{CertPair, FileMode, lock, write_atomic};
use server_host::certs::trust::{covers_name, verify};

/// The longest validity that clients accept.
const LEAF_VALIDITY: Duration = DAY.saturating_mul(397);
/// The certificate is renewed when less than this remains.
const RENEW_BEFORE: Duration = DAY.saturating_mul(30);

/// Returns the path of the CA certificate, which clients must trust.
pub(crate) fn ca_cert_path(directory: &Path) -> PathBuf {
    CertificateAuthority::files(directory).certificate
}

/// Returns the location of the server certificate.
pub(crate) fn leaf(directory: &Path) -> CertPair {
    CertPair::in_file(directory.join("sarsen-server.pem"))
}

/// The names of this machine: `localhost`, its host name, the addresses of its interfaces.
pub(crate) fn machine_names(interfaces: &[IpAddr]) -> Vec<String> {
    let host = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned();
    let mut names = vec!["localhost".to_owned()];
    let usable = ServerName::try_from(host.as_str()).is_ok() && host != "localhost";
    names.extend(usable.then_some(host));
    names.extend(["127.0.0.1".to_owned(), "::1".to_owned()]);
    for address in interfaces.iter().map(IpAddr::to_string) {
        if !names.contains(&address) {
            names.push(address);
        }
    }
    names
}

/// Ensures that `directory` has a CA, and a certificate that covers `names` and is not due for
/// renewal. Valid files are kept.
pub(crate) fn ensure(directory: &Path, names: &[String], now: SystemTime) -> Result<(), Error> {
    // Nodes of one machine may share the directory.
    let _lock = lock(directory)?;
    let leaf = leaf(directory);
    // An unreadable CA is never replaced, because clients may trust it. A key without any
    // certificate is left over from an interrupted first start.
    let is_absent = |path: &Path| matches!(path.try_exists(), Ok(false));
    let ca = match CertificateAuthority::open(directory, None) {
        Err(error @ Error::Encrypted { .. }) => return Err(error),
        Err(_) if is_absent(&ca_cert_path(directory)) && is_absent(&leaf.certificate) => {
            CertificateAuthority::create(directory, now)?
        }
        existing => existing?,
    };
    if let Ok((_, existing)) = leaf.read(None)
        && verify(&existing, &[ca_cert_path(directory)], now + RENEW_BEFORE).is_ok()
        && names
            .iter()
            .all(|name| covers_name(&existing.certificate, name))
    {
        return Ok(());
    }
    let key = KeyPair::generate()?;
    let purpose = Purpose::Server(names.to_vec());
    let pem = ca.sign(&key, &purpose, now, LEAF_VALIDITY)? + &key.serialize_pem();
    write_atomic(&leaf.certificate, pem, FileMode::Private)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn names() -> Vec<String> {
        machine_names(&["10.1.2.3".parse().unwrap()])
    }

    fn files(directory: &Path) -> [Vec<u8>; 2] {
        [ca_cert_path(directory), leaf(directory).certificate].map(|path| fs::read(path).unwrap())
    }

    #[test]
    fn renews_certificate_but_never_replaces_ca() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("a/b");
        let now = SystemTime::now();
        ensure(&directory, &names(), now).unwrap();
        let [ca, first] = files(&directory);
        ensure(&directory, &names(), now + DAY * 360).unwrap();
        assert_eq!(files(&directory), [ca.clone(), first.clone()], "still good");

        ensure(&directory, &names(), now + DAY * 380).unwrap();
        let [same, second] = files(&directory);
        assert_eq!(same, ca, "the CA must not change");
        assert_ne!(second, first, "the certificate was close to expiry");

        let mut more = names();
        more.push("10.9.9.9".to_owned());
        ensure(&directory, &more, now + DAY * 380).unwrap();
        let [_, third] = files(&directory);
        assert_ne!(third, second, "the machine has a new address");

        fs::write(directory.join("sarsen-ca.key"), "junk").unwrap();
        ensure(&directory, &more, now + DAY * 380).unwrap_err();
        assert_eq!(files(&directory), [ca, third], "clients trust it");
    }

    #[test]
    fn concurrent_starts_create_one_ca() {
        let dir = tempfile::tempdir().unwrap();
        let start = || {
            ensure(dir.path(), &names(), SystemTime::now()).unwrap();
            files(dir.path())
        };
        std::thread::scope(|scope| {
            let results = [(); 8].map(|()| scope.spawn(start));
            let results = results.map(|thread| thread.join().unwrap());
            assert!(results.iter().all(|result| *result == results[0]));
        });
    }

    #[test]
    fn private_keys_are_readable_only_by_owner() {
        let dir = tempfile::tempdir().unwrap();
        ensure(dir.path(), &names(), SystemTime::now()).unwrap();
        let table = [
            ("sarsen-ca.key", 0o600),
            ("sarsen-server.pem", 0o600),
            ("sarsen-ca.crt", 0o644),
        ];
        for (name, expected) in table {
            let mode = fs::metadata(dir.path().join(name))
                .unwrap()
                .permissions()
                .mode();
            assert_eq!(mode & 0o777, expected, "{name}");
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3);
    }
}
