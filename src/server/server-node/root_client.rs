//! A client that calls this node's own APIs as root, without a socket.

use std::sync::Arc;
use std::time::Duration;

use http::uri::Scheme;
use http_client::CertVerifier;
use s3_client::{Endpoint, Error, InMemoryConnector, S3Client, TransportOptions};

use crate::local_node::LocalNode;

impl LocalNode {
    /// Returns a client with the current root credential, which errors call `name`.
    ///
    /// There is no TLS in memory, but with [`Scheme::HTTPS`] the client does not sign the bodies.
    ///
    /// # Errors
    ///
    /// [`Error::Config`] if the root credential is missing or malformed.
    pub fn root_client(
        &self,
        name: &str,
        scheme: &Scheme,
        connector: &InMemoryConnector,
        idle_timeout: Duration,
    ) -> Result<S3Client, Error> {
        let root = self.cluster_state.view().root.clone();
        let root =
            root.ok_or_else(|| Error::Config("the root credential is not set".to_owned()))?;
        let endpoint = Endpoint {
            name: name.to_owned(),
            url: format!("{scheme}://localhost"),
            access_key: root.access_key,
            secret_key: root.secret_key,
            ..Endpoint::default()
        };
        let transport = TransportOptions {
            in_memory: Some(Arc::clone(connector)),
            idle_timeout: Some(idle_timeout),
            ..TransportOptions::default()
        };
        let unused_tls = http_client::tls_config(CertVerifier::accept_any());
        S3Client::new(&endpoint, unused_tls, transport)
    }
}
