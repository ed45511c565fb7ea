//! TLS configuration for outgoing connections.

use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use crate::CertVerifier;

/// Builds a configuration for TLS 1.2 and 1.3, without a client certificate.
pub fn tls_config(verifier: CertVerifier) -> ClientConfig {
    ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default TLS versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth()
}

/// Sets the client certificate for mutual TLS.
///
/// # Errors
///
/// Fails if `key_pem` has no private key that matches the certificate.
pub fn set_client_certificate(
    config: &mut ClientConfig,
    chain: Vec<CertificateDer<'static>>,
    key_pem: &[u8],
) -> io::Result<()> {
    let key = PrivateKeyDer::from_pem_slice(key_pem)
        .map_err(|_| io::Error::other("the file contains no unencrypted PEM private key"))?;
    let identity =
        CertifiedKey::from_der(chain, key, config.crypto_provider()).map_err(io::Error::other)?;
    config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
    Ok(())
}
