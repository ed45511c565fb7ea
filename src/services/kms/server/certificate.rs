//! Client certificates for mutual TLS with a key server.

use std::fmt;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, KeyPair};
use rustls::client::ResolvesClientCert;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use zeroize::Zeroizing;

/// The bytes before the seed of an Ed25519 key in PKCS #8 (RFC 8410, 10.3).
const ED25519_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// A client certificate and its private key.
#[derive(Clone)]
pub struct ClientCertificate(Arc<CertifiedKey>);

impl ClientCertificate {
    /// Wraps a certificate chain and its key.
    pub fn new(key: CertifiedKey) -> Self {
        Self(Arc::new(key))
    }

    /// Creates a certificate from a KES API key: `kes:v1:`, then a zero byte and an Ed25519 seed in
    /// Base64. It is self-signed, because KES checks only the public key.
    pub fn from_api_key(text: &str) -> Option<Self> {
        let bytes = Zeroizing::new(BASE64_STANDARD.decode(text.strip_prefix("kes:v1:")?).ok()?);
        let seed = bytes.strip_prefix(&[0]).filter(|seed| seed.len() == 32)?;
        let key = PrivateKeyDer::Pkcs8([ED25519_PREFIX, seed].concat().into());
        let mut params = CertificateParams::default();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = params.self_signed(&KeyPair::try_from(&key).ok()?).ok()?;
        let key = CertifiedKey::from_der(vec![certificate.into()], key, &default_provider());
        key.ok().map(Self::new)
    }

    pub(super) fn resolver(&self) -> Arc<dyn ResolvesClientCert> {
        Arc::new(SingleCertAndKey::from(Arc::clone(&self.0)))
    }
}

impl PartialEq for ClientCertificate {
    fn eq(&self, other: &Self) -> bool {
        self.0.cert == other.0.cert
    }
}

impl Eq for ClientCertificate {}

impl fmt::Debug for ClientCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientCertificate(..)")
    }
}
