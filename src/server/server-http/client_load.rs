//! Tracks whether this node is serving S3 requests. Health probes and scrapes do not count.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long the node counts as busy after a request, so that gossip can report it.
const IDLE_DELAY: Duration = Duration::from_millis(1500);

/// Counts the S3 requests in flight.
#[derive(Debug, Default)]
pub struct ClientLoad(Mutex<Requests>);

#[derive(Debug, Default)]
struct Requests {
    in_flight: usize,
    last_end: Option<Instant>,
}

/// Counts a request as in flight until it is dropped.
pub struct ClientLoadGuard(Arc<ClientLoad>);

impl ClientLoad {
    /// Counts a request as in flight until the guard is dropped.
    pub fn track_request(self: &Arc<Self>) -> ClientLoadGuard {
        self.0.lock().in_flight += 1;
        ClientLoadGuard(Arc::clone(self))
    }

    /// Returns whether no request has been in flight for `IDLE_DELAY`.
    pub fn is_idle(&self) -> bool {
        let requests = self.0.lock();
        requests.in_flight == 0
            && requests
                .last_end
                .is_none_or(|end| end.elapsed() > IDLE_DELAY)
    }
}

impl Drop for ClientLoadGuard {
    fn drop(&mut self) {
        let now = Instant::now();
        let mut requests = self.0.0.lock();
        requests.in_flight -= 1;
        requests.last_end = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stays_busy_until_idle_delay_after_last_request() {
        let load = Arc::new(ClientLoad::default());
        assert!(load.is_idle());
        let request = load.track_request();
        sleep(2 * IDLE_DELAY).await;
        assert!(!load.is_idle(), "request is still in flight");
        drop(request);
        assert!(!load.is_idle());
        sleep(2 * IDLE_DELAY).await;
        assert!(load.is_idle());
    }
}
