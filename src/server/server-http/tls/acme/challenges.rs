//! Serves the ACME challenges of a pending order on the client port: `http-01` (RFC 8555, section
//! 8.3) and `tls-alpn-01` (RFC 8737).

use std::sync::Arc;

use admission::Connection;
use instant_acme::ChallengeHandle;
use parking_lot::Mutex;
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use server_host::certs::Error;
use tokio_rustls::server::TlsStream;

use crate::listen::{AlpnHandler, ConnectionFuture};

const PROTOCOL: &[u8] = b"acme-tls/1";
const PATH: &str = "/.well-known/acme-challenge/";

/// The responses to the challenges of the open order. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Challenges(Arc<Mutex<Vec<Response>>>);

/// The response for one domain, for both challenge types.
#[derive(Debug)]
struct Response {
    token: String,
    key_authorization: String,
    domain: String,
    certificate: Arc<CertifiedKey>,
}

impl Challenges {
    pub(super) fn add(&self, challenge: &ChallengeHandle<'_>) -> Result<(), Error> {
        let domain = challenge.identifier().to_string();
        let proof = challenge.key_authorization();
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::new([domain.clone()])?;
        let extension = CustomExtension::new_acme_identifier(proof.digest().as_ref());
        params.custom_extensions.push(extension);
        let chain = vec![params.self_signed(&key)?.into()];
        let key = any_supported_type(&key.into()).map_err(Error::Setup)?;
        self.0.lock().push(Response {
            token: challenge.token.clone(),
            key_authorization: proof.as_str().to_owned(),
            domain,
            certificate: Arc::new(CertifiedKey::new(chain, key)),
        });
        Ok(())
    }

    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}

impl AlpnHandler for Challenges {
    fn tls_config(&self, protocol: &[u8]) -> Option<Arc<ServerConfig>> {
        if protocol != PROTOCOL {
            return None;
        }
        let builder = ServerConfig::builder_with_provider(Arc::new(default_provider()));
        let builder = builder.with_safe_default_protocol_versions().ok()?;
        let resolver = Arc::new(self.clone());
        let mut config = builder.with_no_client_auth().with_cert_resolver(resolver);
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        Some(Arc::new(config))
    }

    /// The handshake itself completes the challenge, so there is nothing to serve.
    fn serve(&self, _: TlsStream<rpc::Socket>, _connection: Arc<Connection>) -> ConnectionFuture {
        Box::pin(async {})
    }

    fn plain_http_response(&self, path: &str) -> Option<String> {
        let token = path.strip_prefix(PATH)?;
        let pending = self.0.lock();
        let response = pending.iter().find(|response| response.token == token)?;
        Some(response.key_authorization.clone())
    }
}

impl ResolvesServerCert for Challenges {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let domain = hello.server_name()?;
        let pending = self.0.lock();
        let response = pending.iter().find(|response| response.domain == domain)?;
        Some(Arc::clone(&response.certificate))
    }
}
