//! Selection of the TLS mode and the certificate files.

use std::path::{Path, PathBuf};

use server_host::secret::Secret;
use settings::table::{acme, certs};

use crate::acme::AcmeConfig;
use crate::error::Error;
use crate::identity;
use crate::variables::Variables;

/// The locations of the server's certificates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The chain, as PEM.
    pub certificate: PathBuf,
    /// Its key, as PEM.
    pub private_key: PathBuf,
    /// A directory, each sub-directory of which may hold another `public.crt` and `private.key`.
    pub extra_certs_dir: Option<PathBuf>,
    /// The password of the keys that are encrypted.
    pub password: Option<Secret>,
}

/// The TLS mode for client connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Tls {
    /// Plain HTTP.
    Plain,
    /// HTTPS with the operator's certificates.
    Files(CertificateFiles),
    /// HTTPS with certificates that the server generates in this directory.
    Auto(PathBuf),
    /// HTTPS with a certificate from an ACME server.
    Acme(Box<AcmeConfig>),
}

/// Selects the TLS mode from flags, variables and existing files.
///
/// A certificate without a key, or the reverse, is an error and never falls back to plain HTTP.
pub(crate) fn read(
    vars: &Variables,
    certs_dir: Option<&str>,
    mode: Option<&str>,
) -> Result<Tls, Error> {
    if let Some(other) = mode.filter(|mode| *mode != "auto") {
        return Err(Error::setting(
            "--tls",
            format!("{other:?} is not \"auto\""),
        ));
    }
    let directories = search_dirs(vars, certs_dir)?;
    let home = |option: &str| {
        let problem = "HOME is not set: specify a directory for certificates with --certs-dir";
        let first = directories.first().cloned();
        first.ok_or_else(|| Error::setting(option, problem))
    };
    let files = find_files(vars, &directories)?;
    match (files, vars.value(&acme::DOMAINS)) {
        (Some(files), Some(domains)) => {
            let file = files.certificate.display();
            Err(domains.error(format!(
                "conflicts with the certificate {file}: use one of them"
            )))
        }
        (Some(files), None) => Ok(Tls::Files(files)),
        (None, Some(domains)) => {
            let trusted = identity::trusted_ca_paths(vars, certs_dir)?;
            let acme = crate::acme::read(vars, &domains, home(&domains.name)?, trusted)?;
            Ok(Tls::Acme(Box::new(acme)))
        }
        (None, None) if mode.is_some() => Ok(Tls::Auto(home("--tls")?)),
        (None, None) => {
            let orphan = acme::GROUP.keys.iter().find_map(|key| vars.value(key));
            orphan.map_or(Ok(Tls::Plain), |orphan| {
                Err(orphan.requires(&acme::DOMAINS.variable()))
            })
        }
    }
}

/// Fails if a configured certificate directory is missing or inaccessible, so that a typo or a
/// missing mount does not turn TLS off.
pub(crate) fn check_directory(directory: &str) -> Result<(), Error> {
    let metadata = Path::new(directory).join(".").metadata();
    metadata.map(drop).map_err(|error| {
        let remedy = "correct --certs-dir or SARSEN_CERTS_DIR, or remove it to serve plain HTTP";
        Error::setting(
            directory,
            format!("cannot open the certificate directory: {error}; {remedy}"),
        )
    })
}

/// The password of encrypted private keys.
pub(crate) fn password(vars: &Variables) -> Result<Option<Secret>, Error> {
    Ok(vars.optional(&certs::CERT_PASSWD)?.map(Secret::new))
}

/// Returns the explicitly configured files, or else the first pair found in `directories`.
fn find_files(
    vars: &Variables,
    directories: &[PathBuf],
) -> Result<Option<CertificateFiles>, Error> {
    let password = password(vars)?;
    match vars.pair(&certs::SERVER_CERT_FILE, &certs::SERVER_KEY_FILE)? {
        Some((certificate, key)) => Ok(Some(CertificateFiles {
            certificate: certificate.value.into(),
            private_key: key.value.into(),
            extra_certs_dir: None,
            password,
        })),
        None => {
            let found = |directory: &PathBuf| find_pair(directory, password.clone()).transpose();
            directories.iter().find_map(found).transpose()
        }
    }
}

/// Returns the configured certificate directory, or else the default directories of Sarsen and
/// MinIO.
fn search_dirs(vars: &Variables, certs_dir: Option<&str>) -> Result<Vec<PathBuf>, Error> {
    let configured = vars.value(&certs::CERTS_DIR);
    let configured = match (certs_dir, configured) {
        (Some(flag), _) => Some(("--certs-dir".to_owned(), flag.to_owned())),
        (None, Some(setting)) => Some((setting.name, setting.value)),
        (None, None) => None,
    };
    if let Some((name, directory)) = configured {
        let path = std::path::absolute(&directory);
        return Ok(vec![
            path.map_err(|error| Error::setting(name, error.to_string()))?,
        ]);
    }
    let home = vars.value_by_full_name("HOME").map(PathBuf::from);
    let defaults = |home: PathBuf| vec![home.join(".sarsen/certs"), home.join(".minio/certs")];
    Ok(home.map(defaults).unwrap_or_default())
}

/// Returns the directories of CAs that are trusted in addition to the system's.
pub(crate) fn ca_dirs(vars: &Variables, certs_dir: Option<&str>) -> Result<Vec<PathBuf>, Error> {
    let directories = search_dirs(vars, certs_dir)?.into_iter();
    Ok(directories.map(|directory| directory.join("CAs")).collect())
}

fn find_pair(
    directory: &Path,
    password: Option<Secret>,
) -> Result<Option<CertificateFiles>, Error> {
    let certificate = directory.join("public.crt");
    let private_key = directory.join("private.key");
    match (certificate.exists(), private_key.exists()) {
        (true, true) => Ok(Some(CertificateFiles {
            certificate,
            private_key,
            extra_certs_dir: Some(directory.to_owned()),
            password,
        })),
        (false, false) => Ok(None),
        _ => {
            let problem = "holds only one of public.crt and private.key";
            Err(Error::setting(directory.display().to_string(), problem))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn read_with(
        pairs: &[(&str, &str)],
        certs_dir: Option<&Path>,
        mode: Option<&str>,
    ) -> Result<Tls, String> {
        let variables: BTreeMap<String, String> = pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        let vars = Variables::new(&variables, Path::new("/nowhere")).unwrap();
        let certs_dir = certs_dir.map(|path| path.display().to_string());
        read(&vars, certs_dir.as_deref(), mode).map_err(|error| error.to_string())
    }

    #[test]
    fn incomplete_pair_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("public.crt"), "").unwrap();
        let expected = format!(
            "{}: holds only one of public.crt and private.key",
            dir.path().display()
        );
        assert_eq!(read_with(&[], Some(dir.path()), None), Err(expected));
        let error = read_with(&[("MINIO_SERVER_CERT_FILE", "/c")], None, None).unwrap_err();
        assert_eq!(
            error,
            "MINIO_SERVER_CERT_FILE: set, but no MINIO_SERVER_KEY_FILE: give both"
        );
        let error = read_with(&[("SARSEN_SERVER_KEY_FILE", "/c")], None, None).unwrap_err();
        assert_eq!(
            error,
            "SARSEN_SERVER_KEY_FILE: set, but no SARSEN_SERVER_CERT_FILE: give both"
        );
    }

    #[test]
    fn rejects_invalid_acme_settings() {
        let table = [
            ("SARSEN_ACME_DOMAINS", "*.a.example", "without wildcards"),
            ("SARSEN_ACME_DOMAINS", "10.0.0.1", "DNS names"),
            ("SARSEN_ACME_DOMAINS", "", "but no SARSEN_ACME_DOMAINS"),
            ("SARSEN_ACME_DIRECTORY", "http://ca.example", "https://"),
            ("SARSEN_ACME_CHALLENGE", "dns-01", "tls-alpn-01 or http-01"),
            ("SARSEN_ACME_EAB", "key", "EAB: is not KEY_ID:HMAC_KEY"),
        ];
        for (name, value, expected) in table {
            let pairs = [
                ("SARSEN_ACME_DOMAINS", "a.example"),
                ("SARSEN_ACME_EMAIL", "ann@a.example"),
                (name, value),
            ];
            let error = read_with(&pairs, Some(Path::new("/nowhere")), None).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn rejects_modes_other_than_auto() {
        assert_eq!(
            read_with(&[], None, Some("on")),
            Err("--tls: \"on\" is not \"auto\"".into())
        );
        let no_home = Err(
            "--tls: HOME is not set: specify a directory for certificates with --certs-dir".into(),
        );
        assert_eq!(read_with(&[], None, Some("auto")), no_home);
    }

    #[test]
    fn files_turn_tls_on_and_win_over_auto() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().display().to_string();
        let variables = [("HOME", path.as_str())];
        let sarsen_dir = home.path().join(".sarsen/certs");
        assert_eq!(read_with(&variables, None, None), Ok(Tls::Plain));
        assert_eq!(
            read_with(&variables, None, Some("auto")),
            Ok(Tls::Auto(sarsen_dir))
        );
        let minio_dir = home.path().join(".minio/certs");
        std::fs::create_dir_all(&minio_dir).unwrap();
        for name in ["public.crt", "private.key"] {
            std::fs::write(minio_dir.join(name), "").unwrap();
        }
        let files = CertificateFiles {
            certificate: minio_dir.join("public.crt"),
            private_key: minio_dir.join("private.key"),
            extra_certs_dir: Some(minio_dir),
            password: None,
        };
        for mode in [None, Some("auto")] {
            assert_eq!(
                read_with(&variables, None, mode),
                Ok(Tls::Files(files.clone()))
            );
        }
        let configured = [
            ("MINIO_SERVER_CERT_FILE", "/c"),
            ("MINIO_SERVER_KEY_FILE", "/k"),
        ];
        let pair = CertificateFiles {
            certificate: "/c".into(),
            private_key: "/k".into(),
            extra_certs_dir: None,
            password: None,
        };
        assert_eq!(read_with(&configured, None, None), Ok(Tls::Files(pair)));
    }
}
