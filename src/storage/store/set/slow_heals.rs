//! Lets a heal or parity change outlast the timeout of the forwarded request that started it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drive::RecordKey;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use support::IoOwner;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use types::VersionId;

use crate::error::Error;
use crate::protocol::heal::HealDepth;
use crate::protocol::messages::ForwardedResponse;
use crate::protocol::parity::ParityLimits;
use crate::set::ErasureSet;

/// How long one request waits for a heal. Below the transport's timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the result is kept for a caller that does not ask again.
const ABANDONED_TTL: Duration = Duration::from_secs(60);

type HealResult = Result<ForwardedResponse, Error>;
type HealId = (Arc<RecordKey>, HealKind);

/// Distinguishes the operations on one key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HealKind {
    Repair(HealDepth),
    ParityChange(VersionId, ParityLimits),
}

/// The heals that run in the background, each with the time of its caller's last request.
#[derive(Default)]
pub(crate) struct SlowHeals(Mutex<BTreeMap<HealId, (Instant, oneshot::Receiver<HealResult>)>>);

impl ErasureSet {
    /// Waits for a heal for a limited time. Returns `None` if it continues in the background.
    ///
    /// If `is_resumed`, it waits for the heal that an earlier call left running, if there is one.
    pub(crate) async fn await_heal(
        &self,
        id: HealId,
        is_resumed: bool,
        mut heal: BoxFuture<'static, HealResult>,
    ) -> Option<HealResult> {
        let running = is_resumed.then(|| self.slow_heals.0.lock().remove(&id));
        let result_rx = match running.flatten() {
            Some((_, mut result_rx)) => match timeout(RESPONSE_TIMEOUT, &mut result_rx).await {
                Ok(result) => return result.ok(),
                Err(_) => result_rx,
            },
            None => {
                if let Ok(result) = timeout(RESPONSE_TIMEOUT, &mut heal).await {
                    return Some(result);
                }
                let (result_tx, result_rx) = oneshot::channel();
                let heal = IoOwner::current().scope(heal);
                // The channel closes only during shutdown, and the caller may have given up.
                let _ = self.background_commits.send(Box::pin(async move {
                    let _ = result_tx.send(heal.await);
                }));
                result_rx
            }
        };
        let mut heals = self.slow_heals.0.lock();
        heals.retain(|_, (requested, _)| requested.elapsed() < ABANDONED_TTL);
        heals.insert(id, (Instant::now(), result_rx));
        None
    }
}
