//! Paces the bytes that this node sends to one target.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// How much unused time a transfer may make up for. Timers are too coarse to pace without it.
const BURST: Duration = Duration::from_millis(50);

/// A rate limit that can change while transfers are running.
#[derive(Default)]
pub(crate) struct Throttle(Mutex<State>);

#[derive(Default)]
struct State {
    bytes_per_second: Option<u64>,
    /// When the bytes that were admitted so far have used up their time.
    busy_until: Option<Instant>,
}

impl Throttle {
    pub(crate) fn set_limit(&self, bytes_per_second: Option<u64>) {
        self.0.lock().bytes_per_second = bytes_per_second.map(|limit| limit.max(1));
    }

    /// Returns how many bytes to admit at once, so that no connection idles for long.
    pub(crate) fn chunk_len(&self) -> usize {
        let limit = self.0.lock().bytes_per_second;
        let len = limit.and_then(|limit| usize::try_from(limit / 20).ok());
        len.unwrap_or(usize::MAX).max(1 << 10)
    }

    /// Waits until `len` more bytes may be sent.
    pub(crate) async fn admit(&self, len: usize) {
        let deadline = {
            let (mut state, now) = (self.0.lock(), Instant::now());
            let Some(limit) = state.bytes_per_second else {
                return;
            };
            let earliest = now.checked_sub(BURST).unwrap_or(now);
            let start = state.busy_until.map_or(now, |until| until.max(earliest));
            let cost = Duration::from_secs_f64(len as f64 / limit as f64);
            *state.busy_until.insert(start + cost)
        };
        sleep_until(deadline).await;
    }
}
