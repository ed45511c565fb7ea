//! Sends batches to any kind of target, in order per key.

use std::collections::{HashMap, HashSet};
use std::io;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rustls::ClientConfig;
use tokio::time::timeout;

#[cfg(feature = "brokers")]
use crate::brokers::Broker;
use crate::config::{Settings, TargetConfig};
use crate::message::{Message, Outcome, SendError};
use crate::values::SettingError;
use crate::webhook::Webhook;

/// How long connecting and authenticating may take.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a target may take to acknowledge messages.
pub(crate) const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of messages in a window.
pub(crate) const WINDOW_LEN_MAX: usize = 256;

/// The protocol of a target.
pub(crate) trait Transport: Send + Sync {
    /// Verifies on a new connection that the target is usable, without sending an event.
    fn check(&self) -> BoxFuture<'_, io::Result<()>>;

    /// Sends a window, and returns one outcome per message. The messages of a window have distinct
    /// keys, so they may be in flight together and arrive in any order.
    ///
    /// Fails if the target as a whole is unavailable.
    fn send<'a>(&'a self, window: &'a [&Message]) -> BoxFuture<'a, io::Result<Vec<Outcome>>>;
}

/// A notification target. It connects on demand, and dropping it closes its connections.
pub struct Target {
    config: TargetConfig,
    transport: Box<dyn Transport>,
}

impl Target {
    /// Creates a target without connecting. `tls` holds the CAs that the server trusts.
    ///
    /// # Errors
    ///
    /// Fails if a certificate or key file cannot be read or is invalid.
    pub fn new(config: TargetConfig, tls: ClientConfig) -> Result<Self, SettingError> {
        let transport: Box<dyn Transport> = match config.settings.clone() {
            Settings::Webhook(settings) => Box::new(Webhook::new(*settings, tls)?),
            #[cfg(feature = "brokers")]
            Settings::Broker(settings) => Box::new(Broker::new(*settings, tls)?),
        };
        Ok(Self { config, transport })
    }

    /// Returns the configuration from which the target was created.
    pub fn config(&self) -> &TargetConfig {
        &self.config
    }

    /// Opens a new connection, authenticates, and verifies or creates the topic, exchange or table.
    /// Sends no event, and takes at most 15 seconds.
    ///
    /// # Errors
    ///
    /// Returns the reason why events could not be delivered.
    pub fn check(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(with_timeout(CONNECT_TIMEOUT, self.transport.check()))
    }

    /// Sends messages, and returns one result for each: `Ok` if the target acknowledged it.
    ///
    /// Messages with the same key are sent in order, and none is sent after an earlier one that
    /// must be retried. Other keys are sent concurrently. There is no order between concurrent
    /// calls. The future may be dropped at any time.
    pub fn send<'a>(&'a self, batch: &'a [Message]) -> BoxFuture<'a, Vec<Result<(), SendError>>> {
        Box::pin(send_in_order(self.transport.as_ref(), batch))
    }
}

pub(crate) async fn send_in_order(transport: &dyn Transport, batch: &[Message]) -> Vec<Outcome> {
    let mut outcomes = Vec::with_capacity(batch.len());
    let mut blocked: HashMap<&str, Outcome> = HashMap::new();
    while outcomes.len() < batch.len() {
        let rest = batch[outcomes.len()..].iter();
        let mut keys = HashSet::new();
        let next = rest.take_while(|message| keys.insert(message.key.as_str()));
        let next: Vec<&Message> = next.take(WINDOW_LEN_MAX).collect();
        let mut window = next.clone();
        window.retain(|message| !blocked.contains_key(message.key.as_str()));
        let sent = if window.is_empty() {
            Ok(Vec::new())
        } else {
            transport.send(&window).await
        };
        let mut sent = match sent {
            Ok(sent) => sent.into_iter(),
            Err(error) => {
                outcomes.resize(batch.len(), unavailable(error));
                break;
            }
        };
        for message in next {
            let outcome = blocked.get(message.key.as_str()).cloned();
            let outcome = outcome.or_else(|| sent.next());
            let outcome = outcome.unwrap_or_else(|| unavailable("no acknowledgement"));
            if let Err(SendError::Unavailable(_) | SendError::Refused(_)) = outcome {
                blocked.insert(&message.key, outcome.clone());
            }
            outcomes.push(outcome);
        }
    }
    outcomes
}

pub(crate) fn unavailable(reason: impl ToString) -> Outcome {
    Err(SendError::Unavailable(reason.to_string()))
}

pub(crate) async fn with_timeout<T>(
    limit: Duration,
    operation: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    timeout(limit, operation).await.unwrap_or_else(|_| {
        let reason = format!("no response within {} seconds", limit.as_secs());
        Err(io::Error::new(io::ErrorKind::TimedOut, reason))
    })
}
