//! Whether clients want anything of this node's store. Probes and scrapers do not.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a request counts after its end: long enough for the other nodes to be told.
const LINGERS: Duration = Duration::from_millis(1500);

/// The S3 requests of this node.
#[derive(Debug, Default)]
pub(crate) struct Demand(Mutex<Requests>);

#[derive(Debug, Default)]
struct Requests {
    under_way: usize,
    last_end: Option<Instant>,
}

/// A request is under way as long as this lives.
pub(crate) struct UnderWay(Arc<Demand>);

impl Demand {
    pub(crate) fn begin(self: &Arc<Self>) -> UnderWay {
        self.0.lock().under_way += 1;
        UnderWay(Arc::clone(self))
    }

    /// Whether no request is under way, or was a moment ago.
    pub(crate) fn is_idle(&self) -> bool {
        let requests = self.0.lock();
        requests.under_way == 0 && requests.last_end.is_none_or(|end| end.elapsed() > LINGERS)
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        let now = Instant::now();
        let mut requests = self.0.0.lock();
        requests.under_way -= 1;
        requests.last_end = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_counts_until_a_moment_after_its_end() {
        let demand = Arc::new(Demand::default());
        assert!(demand.is_idle());
        let request = demand.begin();
        sleep(2 * LINGERS).await;
        assert!(!demand.is_idle(), "however long it takes");
        drop(request);
        assert!(!demand.is_idle());
        sleep(2 * LINGERS).await;
        assert!(demand.is_idle());
    }
}
