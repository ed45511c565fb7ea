//! Whom a job names is told of its end.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use http::{Method, Uri};
use ledger::Ledger;
use rustls::ClientConfig;
use serde_json::Value;
use tokio::time::sleep;
use tokio_rustls::TlsConnector;

use super::{definition, metric};
use crate::fetch;

/// How often it is tried, and the pause in between.
const TRIES_MAX: usize = 3;
const PAUSE: Duration = Duration::from_secs(3);

/// Posts the last metric of each job that ends while this node leads the ledger. Ends with the ledger.
pub async fn tell_of_jobs(ledger: Arc<Ledger>, tls: impl Fn() -> ClientConfig) {
    let (mut changes, mut running) = (ledger.changes(), BTreeSet::new());
    loop {
        for (id, job) in &ledger.view().keys.jobs {
            if job.is_running() {
                running.insert(*id);
            } else if running.remove(id)
                && ledger.leads()
                && let Some(batch) = &job.batch
                && let Some((place, token)) = definition::whom_to_tell(&batch.definition)
            {
                let tls = TlsConnector::from(Arc::new(tls()));
                tokio::spawn(post(place, token, metric(*id, job), tls));
            }
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

async fn post(place: Uri, token: Option<String>, news: Value, tls: TlsConnector) {
    for _ in 0..TRIES_MAX {
        let (token, document) = (token.clone(), news.to_string().into());
        let why = match fetch::ask(Method::POST, &place, token, document, &tls).await {
            Ok((status, _)) if status.is_success() => return,
            Ok((status, _)) => format!("it answers {status}"),
            Err(error) => error.to_string(),
        };
        tracing::warn!(host = place.host(), why, "the end of a job is not told");
        sleep(PAUSE).await;
    }
}
