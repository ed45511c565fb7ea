//! An authority of our own, and the certificate that it signs for this machine: `--tls auto`.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::KeyPair;
use rustls::pki_types::ServerName;

use crate::tls::Error;
use crate::tls::authority::{Authority, DAY};
use crate::tls::details::Purpose;
use crate::tls::files::{Pair, Readers, lock, replace};
use crate::tls::trust::{is_for, verify};

/// What clients take at most.
const LEAF_LIFE: Duration = DAY.saturating_mul(397);
/// A certificate is made anew when it has less than this left.
const LEAF_LEFT_MIN: Duration = DAY.saturating_mul(30);

/// The file of the authority's certificate: what clients are to trust.
pub(crate) fn authority_path(directory: &Path) -> PathBuf {
    Authority::files(directory).certificate
}

/// The certificate for this machine.
pub(crate) fn leaf(directory: &Path) -> Pair {
    Pair::in_file(directory.join("sarsen-server.pem"))
}

/// The names of this machine: `localhost`, its host name, the addresses of its interfaces.
pub(crate) fn machine_names(interfaces: &[IpAddr]) -> Vec<String> {
    let host = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned();
    let mut names = vec!["localhost".to_owned()];
    let usable = ServerName::try_from(host.as_str()).is_ok() && host != "localhost";
    names.extend(Some(host).filter(|_| usable));
    names.extend(["127.0.0.1".to_owned(), "::1".to_owned()]);
    for address in interfaces.iter().map(IpAddr::to_string) {
        if !names.contains(&address) {
            names.push(address);
        }
    }
    names
}

/// Sees to it that `directory` holds an authority and a certificate by it that is good for all
/// `names` for a while from `now` on. What is good is kept.
pub(crate) fn ensure(directory: &Path, names: &[String], now: SystemTime) -> Result<(), Error> {
    // Nodes of one machine may share the directory.
    let _alone = lock(directory)?;
    let leaf = leaf(directory);
    // Clients may trust an authority that cannot be read now. A key alone is what a first start left.
    let is_absent = |path: &Path| matches!(path.try_exists(), Ok(false));
    let authority = match Authority::open(directory, None) {
        Err(error @ Error::Encrypted { .. }) => return Err(error),
        Err(_) if is_absent(&authority_path(directory)) && is_absent(&leaf.certificate) => {
            Authority::create(directory, now)?
        }
        kept => kept?,
    };
    if let Ok((_, kept)) = leaf.read(None)
        && verify(&kept, &[authority_path(directory)], now + LEAF_LEFT_MIN).is_ok()
        && names.iter().all(|name| is_for(&kept.certificate, name))
    {
        return Ok(());
    }
    let (key, purpose) = (KeyPair::generate()?, Purpose::Server(names.to_vec()));
    let pem = authority.sign(&key, &purpose, now, LEAF_LIFE)? + &key.serialize_pem();
    replace(&leaf.certificate, pem, Readers::Owner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    fn names() -> Vec<String> {
        machine_names(&["10.1.2.3".parse().unwrap()])
    }

    fn files(directory: &Path) -> [Vec<u8>; 2] {
        [authority_path(directory), leaf(directory).certificate].map(|path| fs::read(path).unwrap())
    }

    #[test]
    fn a_certificate_is_made_anew_in_time_and_its_authority_never() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("a/b");
        let now = SystemTime::now();
        ensure(&directory, &names(), now).unwrap();
        let [authority, first] = files(&directory);
        ensure(&directory, &names(), now + DAY * 360).unwrap();
        assert_eq!(
            files(&directory),
            [authority.clone(), first.clone()],
            "still good"
        );

        ensure(&directory, &names(), now + DAY * 380).unwrap();
        let [same, second] = files(&directory);
        assert_eq!(same, authority, "clients need not trust anew");
        assert_ne!(second, first, "it would have ended soon");

        let mut more = names();
        more.push("10.9.9.9".to_owned());
        ensure(&directory, &more, now + DAY * 380).unwrap();
        let [_, third] = files(&directory);
        assert_ne!(third, second, "the machine has a new address");

        fs::write(directory.join("sarsen-ca.key"), "junk").unwrap();
        ensure(&directory, &more, now + DAY * 380).unwrap_err();
        assert_eq!(files(&directory), [authority, third], "clients trust it");
    }

    #[test]
    fn those_who_start_at_once_make_one_authority() {
        let dir = tempfile::tempdir().unwrap();
        let start = || {
            ensure(dir.path(), &names(), SystemTime::now()).unwrap();
            files(dir.path())
        };
        std::thread::scope(|scope| {
            let made = [(); 8].map(|()| scope.spawn(start));
            let made = made.map(|thread| thread.join().unwrap());
            assert!(made.iter().all(|one| *one == made[0]));
        });
    }

    #[test]
    fn keys_are_for_their_owner_only() {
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
