//! A cache of a provider's signing keys that a background task keeps fresh.
//!
//! Requests only wait for the task, so a caller that disconnects cannot cancel a refresh.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until, timeout};

/// How long a value is used while refreshes fail. This bounds how long a revoked key is accepted.
const TTL: Duration = Duration::from_secs(3600);
/// Time between refreshes that no request asked for.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// Minimum time between refreshes, so that forged tokens cannot flood the provider.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(5);

/// A value and the task that refreshes it. Dropping the cache ends the task.
pub(super) struct RefreshingCache<T> {
    state: watch::Receiver<CacheState<T>>,
    refresh_requested: Arc<Notify>,
    task: AbortHandle,
}

struct CacheState<T> {
    /// The last fetched value, and its expiry.
    value: Option<(Arc<T>, Instant)>,
    /// The earliest time of the next refresh. It advances whenever a refresh ends.
    next_refresh: Instant,
}

impl<T: Send + Sync + 'static> RefreshingCache<T> {
    /// Starts the task. `fetch` must have a timeout, and returns `None` if it fails.
    pub(super) fn spawn<F>(mut fetch: impl FnMut() -> F + Send + 'static) -> Self
    where
        F: Future<Output = Option<T>> + Send,
    {
        let (sender, state) = watch::channel(CacheState {
            value: None,
            next_refresh: Instant::now(),
        });
        let refresh_requested = Arc::new(Notify::new());
        let requested = Arc::clone(&refresh_requested);
        let task = tokio::spawn(async move {
            loop {
                let fetched = fetch().await;
                // Created only now, because this refresh serves all earlier requests.
                let next_request = requested.notified();
                let now = Instant::now();
                sender.send_modify(|state| {
                    state.next_refresh = now + REFRESH_INTERVAL_MIN;
                    if let Some(value) = fetched {
                        state.value = Some((Arc::new(value), now + TTL));
                    }
                });
                let _ = timeout(REFRESH_INTERVAL, next_request).await;
                sleep_until(now + REFRESH_INTERVAL_MIN).await;
            }
        });
        Self {
            state,
            refresh_requested,
            task: task.abort_handle(),
        }
    }

    /// Returns the value unless it has expired. Never waits for a refresh.
    pub(super) fn get(&self) -> Option<Arc<T>> {
        let (value, expiry) = self.state.borrow().value.clone()?;
        (Instant::now() < expiry).then_some(value)
    }

    /// Requests a refresh and waits for it, unless one has just ended. Then returns the value.
    pub(super) async fn refresh(&self) -> Option<Arc<T>> {
        let mut state = self.state.clone();
        if state.borrow_and_update().next_refresh <= Instant::now() {
            self.refresh_requested.notify_waiters();
            state.changed().await.ok()?;
        }
        self.get()
    }
}

impl<T> Drop for RefreshingCache<T> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const LATENCY: Duration = Duration::from_millis(200);

    /// Returns a cache of the number of fetches, which fail after `successes` of them.
    fn counting_cache(successes: u32) -> RefreshingCache<u32> {
        let mut count = 0;
        RefreshingCache::spawn(move || {
            count += 1;
            async move {
                sleep(LATENCY).await;
                (count <= successes).then_some(count)
            }
        })
    }

    #[tokio::test(start_paused = true)]
    async fn refresh_survives_cancellation_and_is_rate_limited() {
        let cache = counting_cache(u32::MAX);
        for count in 1..4 {
            assert!(timeout(LATENCY / 2, cache.refresh()).await.is_err());
            assert_eq!(cache.get().map_or(0, |value| *value), count - 1);
            for _ in 0..10 {
                assert_eq!(cache.refresh().await.as_deref(), Some(&count));
            }
            sleep(REFRESH_INTERVAL_MIN).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn value_is_refreshed_without_requests_and_expires_in_an_outage() {
        let cache = counting_cache(2);
        sleep(TTL + REFRESH_INTERVAL).await;
        assert_eq!(cache.get().as_deref(), Some(&2));
        sleep(REFRESH_INTERVAL).await;
        assert_eq!(cache.refresh().await, None);
    }
}
