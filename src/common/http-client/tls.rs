//! TLS configuration for outgoing connections.

use std::sync::{Arc, Mutex};
use std::{fmt, io};

use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, SignatureScheme};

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

/// Pairs a certificate chain with its private key.
///
/// # Errors
///
/// Fails if `key_pem` has no private key that matches the certificate.
pub fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key_pem: &[u8],
) -> io::Result<CertifiedKey> {
    let key = PrivateKeyDer::from_pem_slice(key_pem)
        .map_err(|_| io::Error::other("the file contains no unencrypted PEM private key"))?;
    let provider = default_provider();
    if provider
        .key_provider
        .load_private_key(key.clone_key())
        .is_err()
    {
        let problem = format!("the key is too short or not supported; use {SUPPORTED_KEYS}");
        return Err(io::Error::other(problem));
    }
    CertifiedKey::from_der(chain, key, &provider).map_err(io::Error::other)
}

/// The private keys that TLS can use, for error messages.
pub const SUPPORTED_KEYS: &str = "RSA with 2048 to 8192 bits, P-256, P-384, P-521 or Ed25519";

/// Sets the client certificate for mutual TLS. `load` runs again for each handshake, so that a
/// renewed certificate needs no restart.
///
/// # Errors
///
/// Fails if the first call of `load` fails.
pub fn set_client_certificate<E: 'static>(
    config: &mut ClientConfig,
    load: impl Fn() -> Result<CertifiedKey, E> + Send + Sync + 'static,
) -> Result<(), E> {
    config.client_auth_cert_resolver = Arc::new(ReloadingIdentity {
        last_valid: Mutex::new(Arc::new(load()?)),
        load: Box::new(move || load().ok()),
    });
    // A resumed session would keep the identity of the previous certificate.
    config.resumption = Resumption::disabled();
    Ok(())
}

struct ReloadingIdentity {
    load: Box<dyn Fn() -> Option<CertifiedKey> + Send + Sync>,
    /// Used while the files are unreadable, or only one of them has been replaced.
    last_valid: Mutex<Arc<CertifiedKey>>,
}

impl fmt::Debug for ReloadingIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ReloadingIdentity(..)")
    }
}

impl ResolvesClientCert for ReloadingIdentity {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let loaded = (self.load)();
        let mut last_valid = self.last_valid.lock().ok()?;
        if let Some(loaded) = loaded {
            *last_valid = Arc::new(loaded);
        }
        Some(Arc::clone(&last_valid))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
