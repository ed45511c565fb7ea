//! The node CA, and the certificates for mutual TLS between nodes.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ED25519, SerialNumber, date_time_ymd,
};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::version::TLS13;
use rustls::{CipherSuite, ClientConfig, CommonState, RootCertStore, ServerConfig};
use rustls_pki_types::{
    CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer,
    UnixTime,
};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use types::NodeId;
use zeroize::Zeroizing;

use crate::mismatch::is_other_ca;

/// ALPN protocol of connections between the nodes of a deployment.
pub const NODE_ALPN: &[u8] = b"sarsen-node/1";
/// ALPN protocol of a node that has not joined yet.
pub const JOIN_ALPN: &[u8] = b"sarsen-join/1";
/// ALPN protocol of operator commands.
pub const OPERATOR_ALPN: &[u8] = b"sarsen-operator/1";

const KEY_CONTEXT: &str = "sarsen cluster authority ed25519 v1";
/// The bytes before the 32-byte Ed25519 key in PKCS #8 (RFC 8410, section 7).
const PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];
/// A node's certificate name is this prefix followed by its ID.
const NODE_NAME_PREFIX: &str = "node-";

/// A failure to create TLS credentials.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A key or certificate could not be generated.
    #[error("failed to generate a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    /// rustls rejected the configuration.
    #[error("cannot set up TLS between nodes: {0}")]
    Tls(String),
}

impl From<rustls::Error> for Error {
    fn from(error: rustls::Error) -> Self {
        Self::Tls(error.to_string())
    }
}

/// The CA that signs node certificates.
///
/// Every node derives the same CA from a seed, so its key is never stored. Certificates do not
/// expire, so that a wrong clock cannot partition the cluster.
pub struct CertificateAuthority {
    params: CertificateParams,
    key: KeyPair,
}

impl CertificateAuthority {
    /// Derives the CA from a seed.
    pub fn new(seed: &[u8; 32]) -> Result<Self, Error> {
        let secret = Zeroizing::new(blake3::derive_key(KEY_CONTEXT, seed));
        let pkcs8 = Zeroizing::new([&PKCS8_PREFIX[..], &secret[..]].concat());
        let pkcs8 = PrivatePkcs8KeyDer::from(&pkcs8[..]);
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&pkcs8, &PKCS_ED25519)?;
        let mut params = params("sarsen cluster authority");
        params.serial_number = Some(SerialNumber::from(1));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        Ok(Self { params, key })
    }

    /// Returns credentials for `local_node` that use and trust only this CA.
    pub fn credentials(&self, local_node: NodeId) -> Result<Credentials, Error> {
        Credentials::new(local_node, self, std::slice::from_ref(self))
    }

    fn issue(&self, node: NodeId, key: &KeyPair) -> Result<CertificateDer<'static>, Error> {
        let name = node_dns_name(node);
        let mut params = params(&name);
        params.subject_alt_names = CertificateParams::new([name])?.subject_alt_names;
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let issuer = Issuer::from_params(&self.params, &self.key);
        Ok(params.signed_by(key, &issuer)?.der().clone())
    }
}

fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = date_time_ymd(1970, 1, 1);
    params.not_after = date_time_ymd(9999, 12, 31);
    params
}

fn root_store(authorities: &[CertificateAuthority]) -> Result<Arc<RootCertStore>, Error> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority.params.self_signed(&authority.key)?.der().clone())?;
    }
    Ok(Arc::new(roots))
}

fn verifier(roots: Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider()).build();
    verifier.map_err(|error| Error::Tls(error.to_string()))
}

fn is_signed_by(cas: &dyn ClientCertVerifier, certificate: &CertificateDer<'_>) -> bool {
    cas.verify_client_cert(certificate, &[], UnixTime::now())
        .is_ok()
}

/// The TLS configuration of one phase of a CA rotation.
struct Tls {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    trusted: Arc<dyn ClientCertVerifier>,
    newest: Arc<dyn ClientCertVerifier>,
}

impl Tls {
    fn new(
        local_node: NodeId,
        key: &KeyPair,
        issuer: &CertificateAuthority,
        trusted: &[CertificateAuthority],
    ) -> Result<Self, Error> {
        let chain = vec![issuer.issue(local_node, key)?];
        let key = || PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.serialize_der()));
        let newest = verifier(root_store(trusted.get(..1).unwrap_or_default())?)?;
        let roots = root_store(trusted)?;
        let trusted = verifier(Arc::clone(&roots))?;
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::clone(&trusted))
            .with_single_cert(chain.clone(), key())?;
        server.alpn_protocols = vec![NODE_ALPN.to_vec()];
        let mut client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key())?;
        client.alpn_protocols = vec![NODE_ALPN.to_vec()];
        Ok(Self {
            server: Arc::new(server),
            client: Arc::new(client),
            trusted,
            newest,
        })
    }
}

/// The result of a test handshake with another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Probe {
    /// Both sides accepted, and the peer presented a certificate of the newest CA.
    Current,
    /// Both sides accepted, and the peer presented a certificate of the CA that is being retired.
    Previous,
    /// One side does not trust the CA of the other. Nothing proves that the peer is a node.
    OtherCa,
    /// The handshake failed for another reason, or timed out.
    Unreachable,
}

/// TLS between nodes: always mutual. A peer is known by its certificate, never by its address.
///
/// A process keeps one random key across CA rotations. An open connection therefore survives the
/// retirement of its CA if the peer has meanwhile shown the same key under the new CA.
#[derive(Clone)]
pub struct Credentials(Arc<CredentialState>);

struct CredentialState {
    local_node: NodeId,
    key: KeyPair,
    tls: watch::Sender<Tls>,
    /// The last certificate of each peer that was signed by the then newest CA.
    reissued: Mutex<BTreeMap<NodeId, CertificateDer<'static>>>,
}

impl CredentialState {
    /// Whether a trusted CA has signed `certificate`, or another one for the same node and key.
    fn is_key_trusted(&self, tls: &Tls, certificate: &CertificateDer<'_>) -> bool {
        let is_reissue = |other: &CertificateDer<'_>| {
            public_key(other) == public_key(certificate) && is_signed_by(&*tls.trusted, other)
        };
        is_signed_by(&*tls.trusted, certificate)
            || certificate_node_id(certificate)
                .is_some_and(|node| self.reissued.lock().get(&node).is_some_and(is_reissue))
    }
}

impl Credentials {
    /// Generates a key for `local_node`, signed by `issuer`. `trusted` lists the newest CA first.
    pub fn new(
        local_node: NodeId,
        issuer: &CertificateAuthority,
        trusted: &[CertificateAuthority],
    ) -> Result<Self, Error> {
        let key = KeyPair::generate_for(&PKCS_ED25519)?;
        let tls = watch::Sender::new(Tls::new(local_node, &key, issuer, trusted)?);
        Ok(Self(Arc::new(CredentialState {
            local_node,
            key,
            tls,
            reissued: Mutex::default(),
        })))
    }

    /// Replaces the CAs of all clones, with the same arguments as [`Credentials::new`].
    pub fn set_authorities(
        &self,
        issuer: &CertificateAuthority,
        trusted: &[CertificateAuthority],
    ) -> Result<(), Error> {
        let tls = Tls::new(self.0.local_node, &self.0.key, issuer, trusted)?;
        self.0.tls.send_replace(tls);
        Ok(())
    }

    /// Returns the TLS configuration for incoming connections with [`NODE_ALPN`].
    pub fn server(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.0.tls.borrow().server)
    }

    /// Returns the TLS configuration for outgoing connections.
    pub fn client(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.0.tls.borrow().client)
    }

    /// Registers an established connection. The future completes when no trusted CA certifies the
    /// peer's key any more; the caller must then close the connection.
    pub fn watch_peer(&self, connection: &CommonState) -> impl Future<Output = ()> + Send + use<> {
        self.record_reissue(connection);
        let certificate = peer_certificate(connection).cloned();
        let shared = Arc::clone(&self.0);
        async move {
            let Some(certificate) = certificate else {
                return;
            };
            let mut changes = shared.tls.subscribe();
            // This cannot fail, because `shared` holds the sender.
            let _ = changes
                .wait_for(|tls| !shared.is_key_trusted(tls, &certificate))
                .await;
        }
    }

    /// Performs a handshake with `node`, which shows each side the other's current certificate.
    pub async fn probe(&self, node: NodeId, address: &str, time_limit: Duration) -> Probe {
        let handshake = async {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            let connector = TlsConnector::from(self.client());
            let mut stream = connector.connect(server_name(node), stream).await?;
            // In TLS 1.3, only the server's first data shows that it accepted the client.
            stream.read_u8().await?;
            io::Result::Ok(self.record_reissue(stream.get_ref().1))
        };
        match timeout(time_limit, handshake).await {
            Ok(Ok(true)) => Probe::Current,
            Ok(Ok(false)) => Probe::Previous,
            Ok(Err(error)) if is_other_ca(&error) => Probe::OtherCa,
            Ok(Err(_)) | Err(_) => Probe::Unreachable,
        }
    }

    /// Records the peer's certificate if the newest CA signed it, and returns whether it did.
    fn record_reissue(&self, connection: &CommonState) -> bool {
        let newest = Arc::clone(&self.0.tls.borrow().newest);
        let certificate =
            peer_certificate(connection).filter(|certificate| is_signed_by(&*newest, certificate));
        let Some((certificate, node)) = certificate
            .and_then(|certificate| Some((certificate, certificate_node_id(certificate)?)))
        else {
            return false;
        };
        self.0.reissued.lock().insert(node, certificate.clone());
        true
    }
}

fn peer_certificate(connection: &CommonState) -> Option<&CertificateDer<'static>> {
    connection.peer_certificates()?.first()
}

fn public_key(certificate: &CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'static>> {
    let certificate = webpki::EndEntityCert::try_from(certificate).ok()?;
    Some(certificate.subject_public_key_info())
}

/// Returns the rustls crypto provider for connections between nodes.
///
/// It prefers AES-128-GCM, which is cheaper than AES-256-GCM and matches the 128-bit security level
/// of the Ed25519 certificates.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    let mut provider = aws_lc_rs::default_provider();
    let suites = &mut provider.cipher_suites;
    suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

fn node_dns_name(node: NodeId) -> String {
    format!("{NODE_NAME_PREFIX}{node}")
}

/// Returns the name that a node's certificate must have.
pub(crate) fn server_name(node: NodeId) -> ServerName<'static> {
    ServerName::try_from(node_dns_name(node)).expect("a node name is a valid DNS name")
}

/// Extracts the node ID from a certificate that the handshake has verified.
pub(crate) fn certificate_node_id(certificate: &CertificateDer<'_>) -> Option<NodeId> {
    let certificate = webpki::EndEntityCert::try_from(certificate).ok()?;
    let mut names = certificate.valid_dns_names();
    let number = names.find_map(|name| name.strip_prefix(NODE_NAME_PREFIX)?.parse().ok())?;
    Some(NodeId::new(number))
}
