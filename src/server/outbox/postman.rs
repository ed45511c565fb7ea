//! Posts records, again and again until they are taken.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use http::header::{AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use http::{HeaderValue, Request, StatusCode, Uri};
use http_body_util::{BodyExt, Full};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::RwLock;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tower::util::{ServiceFn, service_fn};

use super::SENT_AT_ONCE;
use crate::config::Webhook;
use crate::tls::{client_config, client_config_with};

/// What is said to a record that would be refused again: others are not to wait for it.
const REFUSALS: [StatusCode; 3] = [
    StatusCode::BAD_REQUEST,
    StatusCode::PAYLOAD_TOO_LARGE,
    StatusCode::UNPROCESSABLE_ENTITY,
];

#[derive(PartialEq)]
enum Fate {
    Taken,
    Refused,
    GivenUp,
}

pub(super) struct Postman {
    route: RwLock<Arc<Route>>,
    /// Whether the last record was taken: only changes are logged.
    is_taken: AtomicBool,
}

/// The way to whoever takes records.
pub(super) struct Route {
    webhook: Webhook,
    client: Client<HttpsConnector<ServiceFn<Dial>>, Full<Bytes>>,
    token: Option<HeaderValue>,
}

type Dial = fn(Uri) -> BoxFuture<'static, io::Result<TokioIo<TcpStream>>>;

impl Route {
    pub(super) fn new(webhook: &Webhook, authorities: &[PathBuf]) -> io::Result<Self> {
        let tls = match &webhook.certificate {
            Some(certificate) => client_config_with(authorities, certificate).map_err(|error| {
                io::Error::other(format!("the certificate for {}: {error}", webhook.name))
            })?,
            None => client_config(authorities),
        };
        let connector = HttpsConnectorBuilder::new().with_tls_config(tls);
        let dial: Dial =
            |place| Box::pin(async move { admin::connect_to(&place).await.map(TokioIo::new) });
        let connector = connector
            .https_or_http()
            .enable_http1()
            .wrap_connector(service_fn(dial));
        let token = webhook.token.as_ref().map(|token| {
            let mut token = HeaderValue::from_str(token.expose()).map_err(io::Error::other)?;
            token.set_sensitive(true);
            Ok::<_, io::Error>(token)
        });
        Ok(Self {
            webhook: webhook.clone(),
            client: Client::builder(TokioExecutor::new()).build(connector),
            token: token.transpose()?,
        })
    }

    async fn post(&self, lines: Bytes) -> io::Result<StatusCode> {
        let mut request = Request::post(self.webhook.endpoint.clone())
            .header(CONTENT_TYPE, "application/json")
            .header(USER_AGENT, concat!("sarsen/", env!("CARGO_PKG_VERSION")));
        if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, token);
        }
        let request = request.body(Full::new(lines)).map_err(io::Error::other)?;
        let exchange = async {
            let answer = self.client.request(request).await;
            let answer = answer.map_err(io::Error::other)?;
            let status = answer.status();
            // The connection is good for the next one only after all of the answer.
            let mut body = answer.into_body();
            while let Some(frame) = body.frame().await {
                frame.map_err(io::Error::other)?;
            }
            Ok(status)
        };
        timeout(self.webhook.wait, exchange).await?
    }
}

impl Postman {
    pub(super) fn new(route: Route) -> Self {
        Self {
            route: RwLock::new(Arc::new(route)),
            is_taken: AtomicBool::new(true),
        }
    }

    pub(super) fn is_taken(&self) -> bool {
        self.is_taken.load(Ordering::Relaxed)
    }

    /// Goes another way from now on, with what waits, too.
    pub(super) fn redirect(&self, route: Route) {
        *self.route.write() = Arc::new(route);
    }

    /// Sends records, several at a time. Says how many were taken.
    pub(super) async fn deliver_all(&self, records: Vec<Bytes>) -> usize {
        let batch_size = self.route.read().webhook.batch_size;
        let batches: Vec<_> = records.chunks(batch_size).map(<[Bytes]>::to_vec).collect();
        let sent = stream::iter(batches).map(|batch| self.deliver_batch(batch));
        let sent: Vec<usize> = sent.buffer_unordered(SENT_AT_ONCE).collect().await;
        sent.into_iter().sum()
    }

    /// The same of one batch. It may be refused for its size, or for one record: that must not cost the others.
    async fn deliver_batch(&self, batch: Vec<Bytes>) -> usize {
        match self.deliver(batch.join(&b'\n').into()).await {
            Fate::Taken => batch.len(),
            Fate::Refused if batch.len() > 1 => {
                let mut taken = 0;
                for record in batch {
                    taken += usize::from(self.deliver(record).await == Fate::Taken);
                }
                taken
            }
            Fate::Refused | Fate::GivenUp => 0,
        }
    }

    /// Sends lines until they are taken, or as often as they may be sent.
    async fn deliver(&self, lines: Bytes) -> Fate {
        let mut retries = 0;
        loop {
            let route = Arc::clone(&self.route.read());
            let name = &route.webhook.name;
            let why = match route.post(lines.clone()).await {
                Ok(status) if status.is_success() => {
                    if !self.is_taken.swap(true, Ordering::Relaxed) {
                        tracing::info!(name, "records are taken again");
                    }
                    return Fate::Taken;
                }
                Ok(status) if REFUSALS.contains(&status) => {
                    // The log may be what is sent there: a line for each refusal would be refused, too, for ever.
                    if self.is_taken.swap(false, Ordering::Relaxed) {
                        tracing::warn!(name, %status, "records are refused; those that are so alone are lost");
                    }
                    return Fate::Refused;
                }
                Ok(status) => format!("it answers {status}"),
                Err(error) => error.to_string(),
            };
            if self.is_taken.swap(false, Ordering::Relaxed) {
                tracing::warn!(name, why, "records are not taken, and wait");
            }
            if route.webhook.retries_max == Some(retries) {
                return Fate::GivenUp;
            }
            retries += 1;
            sleep(route.webhook.pause).await;
        }
    }
}
