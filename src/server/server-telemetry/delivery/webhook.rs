//! Delivery of records to a webhook, with retries.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::StatusCode;
use http_client::WebhookClient;
use parking_lot::RwLock;
use server_config::Webhook;
use server_host::certs::trust::{client_config, client_config_with_cert};
use tokio::time::sleep;

use crate::delivery::CONCURRENT_SENDS;

/// Statuses that a retry would not change. Such records are dropped, so that they do not block the
/// queue.
const PERMANENT_ERRORS: [StatusCode; 3] = [
    StatusCode::BAD_REQUEST,
    StatusCode::PAYLOAD_TOO_LARGE,
    StatusCode::UNPROCESSABLE_ENTITY,
];

#[derive(PartialEq)]
enum Outcome {
    Delivered,
    Rejected,
    RetriesExhausted,
}

/// Posts records to one webhook.
pub(crate) struct WebhookSender {
    endpoint: RwLock<Arc<WebhookEndpoint>>,
    /// Whether the last delivery succeeded. Only transitions are logged.
    is_healthy: AtomicBool,
}

/// A webhook's configuration and HTTP client.
pub(crate) struct WebhookEndpoint {
    webhook: Webhook,
    client: WebhookClient,
}

impl WebhookEndpoint {
    pub(crate) fn new(webhook: &Webhook, ca_paths: &[PathBuf]) -> io::Result<Self> {
        let tls = match &webhook.certificate {
            Some(certificate) => {
                client_config_with_cert(ca_paths, certificate).map_err(|error| {
                    io::Error::other(format!(
                        "failed to load the client certificate for {}: {error}",
                        webhook.name
                    ))
                })?
            }
            None => client_config(ca_paths),
        };
        let token = webhook.token.as_ref().map(|token| token.expose());
        Ok(Self {
            webhook: webhook.clone(),
            client: WebhookClient::new(webhook.endpoint.clone(), token, tls, webhook.timeout)?,
        })
    }
}

impl WebhookSender {
    pub(crate) fn new(endpoint: WebhookEndpoint) -> Self {
        Self {
            endpoint: RwLock::new(Arc::new(endpoint)),
            is_healthy: AtomicBool::new(true),
        }
    }

    pub(crate) fn is_healthy(&self) -> bool {
        self.is_healthy.load(Ordering::Relaxed)
    }

    /// Switches to another endpoint, including for records that are already queued.
    pub(crate) fn set_endpoint(&self, endpoint: WebhookEndpoint) {
        *self.endpoint.write() = Arc::new(endpoint);
    }

    /// Sends records in concurrent batches, and returns how many were delivered.
    pub(crate) async fn deliver_all(&self, records: Vec<Bytes>) -> usize {
        let batch_size = self.endpoint.read().webhook.batch_size;
        let batches: Vec<_> = records.chunks(batch_size).map(<[Bytes]>::to_vec).collect();
        let sent = stream::iter(batches).map(|batch| self.deliver_batch(batch));
        let sent: Vec<usize> = sent.buffer_unordered(CONCURRENT_SENDS).collect().await;
        sent.into_iter().sum()
    }

    /// Sends one batch, and returns how many records were delivered.
    ///
    /// A rejected batch is resent record by record, because the cause may be its size or a single
    /// record.
    async fn deliver_batch(&self, batch: Vec<Bytes>) -> usize {
        match self.deliver(batch.join(&b'\n').into()).await {
            Outcome::Delivered => batch.len(),
            Outcome::Rejected if batch.len() > 1 => {
                let mut delivered = 0;
                for record in batch {
                    delivered += usize::from(self.deliver(record).await == Outcome::Delivered);
                }
                delivered
            }
            Outcome::Rejected | Outcome::RetriesExhausted => 0,
        }
    }

    /// Posts `lines` until they are accepted or rejected, or the retry limit is reached.
    async fn deliver(&self, lines: Bytes) -> Outcome {
        let mut retries = 0;
        loop {
            let endpoint = Arc::clone(&self.endpoint.read());
            let name = &endpoint.webhook.name;
            let reason = match endpoint.client.post(lines.clone()).await {
                Ok(status) if status.is_success() => {
                    if !self.is_healthy.swap(true, Ordering::Relaxed) {
                        tracing::info!(name, "webhook delivery recovered");
                    }
                    return Outcome::Delivered;
                }
                Ok(status) if PERMANENT_ERRORS.contains(&status) => {
                    // This may be the log webhook. Logging every rejection would then loop forever.
                    if self.is_healthy.swap(false, Ordering::Relaxed) {
                        tracing::warn!(name, %status, "webhook rejected records; those also rejected individually are \
                             dropped");
                    }
                    return Outcome::Rejected;
                }
                Ok(status) => format!("the server returned {status}"),
                Err(error) => error.to_string(),
            };
            if self.is_healthy.swap(false, Ordering::Relaxed) {
                tracing::warn!(name, reason, "failed to deliver records to webhook");
            }
            if endpoint.webhook.retries_max == Some(retries) {
                return Outcome::RetriesExhausted;
            }
            retries += 1;
            sleep(endpoint.webhook.retry_interval).await;
        }
    }
}
