//! TLS configuration.

use std::fs;
use std::path::Path;

use http_client::CertVerifier;
use rustls::ClientConfig;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use crate::error::Error;

/// Whether server certificates are verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsVerification {
    /// The certificate must match the host name and be trusted by the system or the user.
    Enabled,
    /// Any certificate is accepted.
    Disabled,
}

/// Builds the TLS configuration. Certificates in `ca_dir` are trusted in addition to system roots.
pub fn tls_config(verification: TlsVerification, ca_dir: &Path) -> Result<ClientConfig, Error> {
    let verifier = match verification {
        TlsVerification::Enabled => {
            let system_certs = rustls_native_certs::load_native_certs().certs;
            CertVerifier::new([load_certs(ca_dir)?, system_certs].concat())
        }
        TlsVerification::Disabled => CertVerifier::accept_any(),
    };
    Ok(http_client::tls_config(verifier))
}

/// Replaces the TLS library's message for common configuration mistakes.
pub(crate) fn explain_error(reason: String) -> String {
    let explanations = [
        (
            "InvalidContentType",
            "the port does not use TLS; try http:// in the URL",
        ),
        (
            "CaUsedAsEndEntity",
            "its self-signed certificate is not trusted",
        ),
        (
            "UnknownIssuer",
            "its certificate is not signed by a trusted CA",
        ),
    ];
    let known = explanations
        .into_iter()
        .find(|(name, _)| reason.contains(*name));
    known.map_or(reason, |(_, explanation)| explanation.to_owned())
}

/// Loads all PEM certificates in a directory.
fn load_certs(ca_dir: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let unreadable = |path: &Path, error: &dyn std::error::Error| {
        let path = path.display();
        Error::Config(format!(
            "failed to read certificates from `{path}`: {error}"
        ))
    };
    let mut user_certs = Vec::new();
    for entry in fs::read_dir(ca_dir).into_iter().flatten() {
        let path = entry.map_err(|error| unreadable(ca_dir, &error))?.path();
        let pem = support::read_pem_file(&path).map_err(|error| unreadable(&path, &error))?;
        let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
        user_certs.extend(certificates.map_err(|error| unreadable(&path, &error))?);
    }
    Ok(user_certs)
}
