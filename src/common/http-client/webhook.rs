//! The sender for all webhooks: audit records, logs, bucket notifications and batch jobs.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use http::{HeaderValue, Method, Request, StatusCode, Uri};
use rustls::ClientConfig;

use crate::Client;

/// Sends JSON to one endpoint, with the restrictions of [`Client`]. The caller queues and retries.
pub struct WebhookClient {
    client: Client,
    endpoint: Uri,
    authorization: Option<HeaderValue>,
}

impl WebhookClient {
    /// Creates a client with its own connection pool. `authorization` is the whole header value.
    ///
    /// # Errors
    ///
    /// Fails if `authorization` contains control characters.
    pub fn new(
        endpoint: Uri,
        authorization: Option<impl AsRef<[u8]>>,
        tls: ClientConfig,
        timeout: Duration,
    ) -> io::Result<Self> {
        let authorization = authorization.map(|value| HeaderValue::from_bytes(value.as_ref()));
        let mut authorization = authorization.transpose().map_err(io::Error::other)?;
        if let Some(header) = &mut authorization {
            header.set_sensitive(true);
        }
        Ok(Self {
            client: Client::new(tls, timeout)?,
            endpoint,
            authorization,
        })
    }

    /// Posts `body` once, and returns the status. Fails as [`Client::send`] does.
    pub async fn post(&self, body: Bytes) -> io::Result<StatusCode> {
        self.send(Method::POST, body).await
    }

    /// Probes the endpoint with HEAD, and returns the status. Fails as [`Client::send`] does.
    pub async fn probe(&self) -> io::Result<StatusCode> {
        self.send(Method::HEAD, Bytes::new()).await
    }

    async fn send(&self, method: Method, body: Bytes) -> io::Result<StatusCode> {
        let mut request = Request::builder()
            .method(method)
            .uri(&self.endpoint)
            .header(CONTENT_TYPE, "application/json")
            .header(USER_AGENT, concat!("sarsen/", env!("CARGO_PKG_VERSION")));
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let request = request.body(body).map_err(io::Error::other)?;
        self.client.send(request).await
    }
}
