//! TCP connections with optional TLS.

use std::fmt::Debug;
use std::io::Result;
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// A shared TLS client configuration.
pub type TlsConfig = Arc<ClientConfig>;

pub(super) trait Socket: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin> Socket for S {}

/// Builds a configuration that trusts the CA certificate in a PEM file.
pub(super) fn load_tls_config(path: &str) -> anyhow::Result<TlsConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(path)?)?;
    Ok(Arc::new(
        ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth(),
    ))
}

pub(super) async fn connect(
    address: SocketAddr,
    tls: Option<TlsConfig>,
) -> Result<Box<dyn Socket>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(match tls.map(TlsConnector::from) {
        None => Box::new(stream),
        Some(tls) => Box::new(tls.connect(address.ip().into(), stream).await?),
    })
}
