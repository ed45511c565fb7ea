//! Sends a webhook notification when a batch job ends.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::Uri;
use http_client::WebhookClient;
use rustls::ClientConfig;
use serde_json::{Value, json};
use server_host::certs::trust::client_config;
use sts::REQUEST_TIMEOUT;
use tokio::time::sleep;

use super::{definition, metric};
use crate::cluster::ClusterAdmin;

/// Maximum number of delivery attempts.
const ATTEMPTS_MAX: usize = 3;
const RETRY_DELAY: Duration = Duration::from_secs(3);

impl ClusterAdmin {
    /// Posts the final metric of each batch job that ends while this node is the Raft leader.
    ///
    /// Runs until the cluster state shuts down.
    pub fn notify_finished_jobs(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let cluster_state = &self.node.cluster_state;
            let mut changes = cluster_state.watch_applied();
            let mut running = BTreeSet::new();
            loop {
                for (id, job) in &cluster_state.view().keys.jobs {
                    if job.is_running() {
                        running.insert(*id);
                    } else if running.remove(id)
                        && cluster_state.is_leader()
                        && let Some(batch) = &job.batch
                        && let Some((url, token)) = definition::notify_target(&batch.definition)
                    {
                        let tls = client_config(&self.config.webhooks.ca_paths);
                        tokio::spawn(post(url, token, json!(metric(*id, job)), tls));
                    }
                }
                if changes.changed().await.is_err() {
                    return;
                }
            }
        })
    }
}

async fn post(url: Uri, token: Option<String>, payload: Value, tls: ClientConfig) {
    for _ in 0..ATTEMPTS_MAX {
        let attempt = async {
            let client =
                WebhookClient::new(url.clone(), token.as_ref(), tls.clone(), REQUEST_TIMEOUT)?;
            client.post(payload.to_string().into()).await
        };
        let reason = match attempt.await {
            Ok(status) if status.is_success() => return,
            Ok(status) => format!("the server returned {status}"),
            Err(error) => error.to_string(),
        };
        tracing::warn!(
            host = url.host(),
            reason,
            "failed to send batch job notification"
        );
        sleep(RETRY_DELAY).await;
    }
}
