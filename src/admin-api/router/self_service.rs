//! Limits the admin requests that need no permission, such as those for a user's own keys.

use std::sync::Arc;
use std::time::Duration;

use s3_types::{ErrorCode, S3Error};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::keyed_semaphore::KeyedSemaphore;

/// Concurrent requests of all users. It is below the limit for all admin requests.
const REQUESTS_MAX: usize = 3;
/// How long a request waits for its permits.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Limits concurrent self-service requests. Each user holds or awaits at most one shared permit.
pub(crate) struct SelfServiceLimiter {
    by_user: KeyedSemaphore<String>,
    shared: Arc<Semaphore>,
}

impl SelfServiceLimiter {
    pub(crate) fn new() -> Self {
        Self {
            by_user: KeyedSemaphore::new(1),
            shared: Semaphore::new(REQUESTS_MAX).into(),
        }
    }

    /// Waits for the user's permit and a shared one, or fails with `SlowDown`.
    pub(crate) async fn acquire(
        &self,
        user: &str,
    ) -> Result<[Option<OwnedSemaphorePermit>; 2], S3Error> {
        let acquire = async {
            let per_user = self.by_user.acquire(user.to_owned()).await;
            [
                per_user,
                Arc::clone(&self.shared).acquire_owned().await.ok(),
            ]
        };
        let permits = timeout(WAIT_MAX, acquire).await;
        permits.map_err(|_| ErrorCode::SlowDown.into())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn flooding_user_delays_only_own_requests() {
        let (limiter, started) = (SelfServiceLimiter::new(), Instant::now());
        let flood = join_all((0..20).map(|_| limiter.acquire("eve")));
        let other = async {
            limiter.acquire("ann").await.unwrap();
            started.elapsed()
        };
        let (flood, waited) = tokio::join!(biased; flood, other);
        assert_eq!(waited, Duration::ZERO);
        assert_eq!(flood.iter().flatten().count(), 1);
        assert_eq!(started.elapsed(), WAIT_MAX);
    }
}
