//! The protocol of joining nodes and operator commands: one request and one response over TLS.
//!
//! Certificates are not verified. Instead, both sides prove that they have the same [`JoinKey`], by
//! a password-authenticated key exchange that is bound to the TLS connection.

#[cfg(feature = "fuzz")]
pub(crate) mod fuzz;
mod handshake;

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use argon2::{Algorithm, Argon2, Params, Version};
use rcgen::{CertificateParams, KeyPair, PKCS_ED25519};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, DigitallySignedStruct, ServerConfig, SignatureScheme};
use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::{TlsConnector, server};
use zeroize::Zeroizing;

use self::handshake::{NOT_READY, authenticate_caller, authenticate_to_host};
use crate::credentials::{Error, provider};
use crate::socket::Socket;

const REQUEST_LEN_MAX: usize = 64 * 1024;
/// A response may be a backup of the cluster state, whose limit is about half of this.
const RESPONSE_LEN_MAX: usize = 1 << 30;
/// Time allowed for a caller to authenticate and send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const EXPORTER: &[u8] = b"EXPORTER-sarsen-join";
const SALT_CONTEXT: &str = "sarsen join key salt v1";
const SECRET_CONTEXT: &str = "sarsen join key of cluster secret v1";
const SERVER_NAME: &str = "sarsen-join";

/// The reason why an exchange failed.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The connection could not be established, or broke.
    #[error("connection failed: {0}")]
    Io(#[from] io::Error),
    /// Authentication failed, usually because the root credentials differ.
    #[error("the peer has a different root credential")]
    WrongKey,
    /// The host has another key, but may still receive a newer one. This response is not
    /// authenticated.
    #[error("the peer has not determined the current root credential yet")]
    NotReady,
    /// A message exceeds the size limit.
    #[error("a message of {0} bytes is too long")]
    TooLong(usize),
    /// The connection was established, but the exchange timed out.
    #[error("timed out waiting for a response")]
    Timeout,
}

/// The shared key of the join protocol, derived from the root credential or the cluster secret.
#[derive(Clone)]
pub struct JoinKey {
    bytes: Zeroizing<[u8; 32]>,
    is_cluster_secret: bool,
}

impl JoinKey {
    /// Derives the key from a root credential with Argon2id over 64 MiB. Blocks the thread for a
    /// few hundred milliseconds.
    pub fn derive(access_key: &str, secret_key: &str) -> Self {
        let salt = blake3::derive_key(SALT_CONTEXT, access_key.as_bytes());
        let params = Params::new(64 * 1024, 3, 1, Some(32)).expect("Argon2 parameters are valid");
        let mut key = Zeroizing::new([0; 32]);
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into(secret_key.as_bytes(), &salt, &mut key[..])
            .expect("Argon2 input lengths are valid and 64 MiB are available");
        Self {
            bytes: key,
            is_cluster_secret: false,
        }
    }

    /// Derives the key of callers that have the cluster secret. They need no root credential,
    /// because the secret already lets them act as a node.
    pub fn from_cluster_secret(secret: &[u8; 32]) -> Self {
        Self {
            bytes: Zeroizing::new(blake3::derive_key(SECRET_CONTEXT, secret)),
            is_cluster_secret: true,
        }
    }

    /// Whether this key derives from the cluster secret alone, and not from a root credential.
    pub fn is_cluster_secret(&self) -> bool {
        self.is_cluster_secret
    }

    /// Returns a key that additionally requires `secret`.
    #[must_use]
    pub fn bound_to(&self, secret: &[u8; 32]) -> Self {
        Self {
            bytes: Zeroizing::new(*blake3::keyed_hash(secret, &self.bytes[..]).as_bytes()),
            is_cluster_secret: self.is_cluster_secret,
        }
    }

    /// Derives a key for local storage. Never send it, or anything that it encrypts or
    /// authenticates: the recipient could test password guesses offline.
    pub fn subkey(&self, purpose: &str) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(blake3::derive_key(purpose, &*self.bytes))
    }
}

/// Returns a TLS configuration for an ALPN protocol, with a new self-signed certificate.
pub fn join_server_config(protocol: &[u8]) -> Result<Arc<ServerConfig>, Error> {
    let key = KeyPair::generate_for(&PKCS_ED25519)?;
    let certificate = CertificateParams::new([SERVER_NAME.to_owned()])?.self_signed(&key)?;
    let key = PrivatePkcs8KeyDer::from(key.serialize_der());
    let tls_error = |error: rustls::Error| Error::Tls(error.to_string());
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(tls_error)?
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key.into())
        .map_err(tls_error)?;
    config.alpn_protocols = vec![protocol.to_vec()];
    Ok(Arc::new(config))
}

/// Sends one request to `address` with an ALPN protocol, trying the keys in order. The time limit
/// applies separately to each connection attempt and exchange.
///
/// # Errors
///
/// [`JoinError::WrongKey`] or [`JoinError::NotReady`] if no key is accepted. Other errors end the
/// attempts at once.
pub async fn call(
    protocol: &[u8],
    address: &str,
    keys: &[JoinKey],
    request: &[u8],
    time_limit: Duration,
) -> Result<Vec<u8>, JoinError> {
    let mut rejection = JoinError::WrongKey;
    for key in keys {
        let stream = timeout(time_limit, TcpStream::connect(address)).await;
        let stream = stream.map_err(io::Error::from)??;
        match timeout(time_limit, call_with_key(protocol, stream, key, request)).await {
            Ok(Err(JoinError::WrongKey)) => {}
            Ok(Err(JoinError::NotReady)) => rejection = JoinError::NotReady,
            response => return response.unwrap_or(Err(JoinError::Timeout)),
        }
    }
    Err(rejection)
}

async fn call_with_key(
    protocol: &[u8],
    stream: TcpStream,
    key: &JoinKey,
    request: &[u8],
) -> Result<Vec<u8>, JoinError> {
    stream.set_nodelay(true)?;
    let name = ServerName::try_from(SERVER_NAME).expect("the server name is a valid DNS name");
    let connector = TlsConnector::from(client_config(protocol).map_err(io::Error::other)?);
    let mut stream = connector.connect(name, stream).await?;
    let binding = stream
        .get_ref()
        .1
        .export_keying_material([0; 32], EXPORTER, None);
    let binding = binding.map_err(io::Error::other)?;
    authenticate_to_host(&mut stream, key, &binding).await?;
    send(&mut stream, request, REQUEST_LEN_MAX).await?;
    receive(&mut stream, RESPONSE_LEN_MAX).await
}

/// Returns the caller's IP address, for logging.
pub fn caller_ip(stream: &server::TlsStream<Socket>) -> String {
    let address = stream.get_ref().0.get_ref().peer_addr();
    address.map_or_else(|_| "no address".to_owned(), |addr| addr.ip().to_string())
}

/// Authenticates a caller with one of `keys` and serves its single request. The stream must have
/// been accepted with [`join_server_config`].
///
/// `handler` receives the request and the caller's key. A caller with a wrong key sees the failure
/// only when the stream is dropped or passed to [`reject_not_ready`].
///
/// # Errors
///
/// [`JoinError::WrongKey`] for every failed authentication, even if the caller disconnects.
pub async fn serve_request<A: Future<Output = Vec<u8>>>(
    stream: &mut server::TlsStream<Socket>,
    keys: &[JoinKey],
    handler: impl FnOnce(Vec<u8>, JoinKey) -> A,
) -> Result<(), JoinError> {
    let request = timeout(REQUEST_TIMEOUT, accept_request(stream, keys)).await;
    let (request, key) = request.unwrap_or(Err(JoinError::Timeout))?;
    send(stream, &handler(request, key).await, RESPONSE_LEN_MAX).await?;
    stream.shutdown().await?;
    Ok(())
}

/// Makes a caller that failed to authenticate receive [`JoinError::NotReady`].
pub async fn reject_not_ready(mut stream: server::TlsStream<Socket>) {
    let notify = async {
        stream.write_all(&NOT_READY).await?;
        stream.shutdown().await
    };
    // Best effort: the caller may have disconnected.
    let _ = timeout(REQUEST_TIMEOUT, notify).await;
}

async fn accept_request(
    stream: &mut server::TlsStream<Socket>,
    keys: &[JoinKey],
) -> Result<(Vec<u8>, JoinKey), JoinError> {
    let binding = stream
        .get_ref()
        .1
        .export_keying_material([0; 32], EXPORTER, None);
    let binding = binding.map_err(io::Error::other)?;
    let key = authenticate_caller(stream, keys, &binding).await?;
    Ok((receive(stream, REQUEST_LEN_MAX).await?, key.clone()))
}

async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &[u8],
    len_max: usize,
) -> Result<(), JoinError> {
    let len = u32::try_from(message.len()).ok();
    let len = len.filter(|_| message.len() <= len_max);
    stream
        .write_u32(len.ok_or(JoinError::TooLong(message.len()))?)
        .await?;
    stream.write_all(message).await?;
    stream.flush().await?;
    Ok(())
}

async fn receive(
    stream: &mut (impl AsyncRead + Unpin),
    len_max: usize,
) -> Result<Vec<u8>, JoinError> {
    let len = stream.read_u32().await?;
    let expected = usize::try_from(len).unwrap_or(usize::MAX);
    if expected > len_max {
        return Err(JoinError::TooLong(expected));
    }
    let mut message = Vec::new();
    stream.take(len.into()).read_to_end(&mut message).await?;
    if message.len() < expected {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
    }
    Ok(message)
}

fn client_config(protocol: &[u8]) -> Result<Arc<ClientConfig>, rustls::Error> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate))
        .with_no_client_auth();
    config.alpn_protocols = vec![protocol.to_vec()];
    Ok(Arc::new(config))
}

/// Skips certificate verification. The key exchange that follows authenticates the peer, and is
/// bound to the TLS connection.
#[derive(Debug)]
struct AcceptAnyCertificate;

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::credentials::JOIN_ALPN;

    const TIMEOUT: Duration = Duration::from_secs(20);

    /// Avoids the slow Argon2 derivation, which the handshake does not depend on.
    fn key(byte: u8) -> JoinKey {
        JoinKey::from_cluster_secret(&[byte; 32])
    }

    async fn call_test_server(key_byte: u8, request: &[u8]) -> (Result<Vec<u8>, JoinError>, bool) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let acceptor = TlsAcceptor::from(join_server_config(JOIN_ALPN).unwrap());
        let serving = async {
            let (stream, _) = listener.accept().await.unwrap();
            let mut stream = acceptor
                .accept(crate::buffered_socket(stream))
                .await
                .unwrap();
            let handler = |mut request: Vec<u8>, _| async {
                request.reverse();
                request
            };
            serve_request(&mut stream, &[key(3), key(1)], handler)
                .await
                .is_ok()
        };
        let key = [key(key_byte)];
        tokio::join!(call(JOIN_ALPN, &address, &key, request, TIMEOUT), serving)
    }

    #[tokio::test]
    async fn caller_with_valid_key_gets_response() {
        let (response, served) = call_test_server(1, b"abc").await;
        assert_eq!(response.unwrap(), b"cba");
        assert!(served);
    }

    #[tokio::test]
    async fn caller_with_wrong_key_is_rejected() {
        let (response, served) = call_test_server(2, b"abc").await;
        assert!(matches!(response, Err(JoinError::WrongKey)), "{response:?}");
        assert!(!served);
    }

    #[tokio::test]
    async fn oversized_request_is_not_sent() {
        let (response, served) = call_test_server(1, &vec![0; REQUEST_LEN_MAX + 1]).await;
        assert!(
            matches!(response, Err(JoinError::TooLong(_))),
            "{response:?}"
        );
        assert!(!served);
    }

    #[test]
    fn key_depends_on_access_key_and_secret_key() {
        let derived = JoinKey::derive("admin", "secret");
        assert_eq!(derived.bytes, JoinKey::derive("admin", "secret").bytes);
        assert_ne!(derived.bytes, JoinKey::derive("admin2", "secret").bytes);
        assert_ne!(derived.bytes, JoinKey::derive("admin", "secret2").bytes);
        assert_ne!(derived.bytes, derived.bound_to(&[1; 32]).bytes);
        assert_ne!(
            derived.bound_to(&[1; 32]).bytes,
            derived.bound_to(&[2; 32]).bytes
        );
    }
}
