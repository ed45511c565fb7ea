//! The health checks of a link, which also notice a target that was rebuilt.

use std::sync::Arc;
use std::time::Duration;

use cluster_state::ReplicationChange;
use futures_util::future::OptionFuture;
use s3_client::Error;
use tokio::time::{Instant, sleep, timeout};

use crate::failure::Failure;
use crate::link::Link;

/// The time between the health checks of a target that is offline.
const OFFLINE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum time between the checks that failed deliveries request.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The time between the checks of each bucket on a standby, whose progress reports are frequent.
const STANDBY_CHECK_INTERVAL: Duration = Duration::from_secs(300);

impl Link {
    /// Measures the target's availability and response time. Never returns.
    pub(crate) async fn run_health_checks(self: Arc<Self>) {
        let interval = if self.is_standby {
            STANDBY_CHECK_INTERVAL
        } else {
            Duration::from_secs(self.config.health_check_secs)
        };
        loop {
            let pause = if self.check_health().await {
                interval
            } else {
                interval.min(OFFLINE_CHECK_INTERVAL)
            };
            let requested = async {
                sleep(CHECK_INTERVAL_MIN).await;
                self.check_requested.notified().await;
            };
            let _ = timeout(pause, requested).await;
        }
    }

    /// Returns whether the target passes a check that starts after this call.
    pub(crate) async fn check_health(&self) -> bool {
        let called = Instant::now();
        let mut last_start = self.last_check.lock().await;
        if *last_start <= Some(called) {
            let permit = self
                .is_standby
                .then(|| self.services.standby_checks.acquire());
            let _permit = OptionFuture::from(permit).await;
            let started = *last_start.insert(Instant::now());
            let result = match self.find_problem().await {
                Ok(None) => Ok(started.elapsed()),
                Ok(Some(problem)) => Err(problem.to_owned()),
                Err(error) => Err(Failure::from(error).to_string()),
            };
            self.meter.counters.lock().record_health(result);
        }
        self.meter.counters.lock().is_online()
    }

    async fn find_problem(&self) -> Result<Option<&'static str>, Error> {
        let cluster_state = &self.services.cluster_state;
        let found = self.remote.fetch_bucket().await?;
        // Another server than Sarsen is identified by a listing, which one node's requests cover.
        if !self.config.is_plain_s3 && (found.is_sarsen() || cluster_state.is_leader()) {
            let identity = self.remote.identify(&found).await;
            let state = cluster_state.view();
            let is_replaced = self
                .resolve(&state)
                .is_some_and(|(_, target)| target.is_replaced_by(&identity));
            if is_replaced || identity.len() > self.identity.len() {
                self.record_identity(identity, is_replaced).await;
            }
            if is_replaced {
                return Ok(Some("the target was rebuilt; a resync is starting"));
            }
        }
        let is_usable = found.is_versioned || self.is_standby;
        Ok((!is_usable).then_some("the versioning of the target bucket is not enabled"))
    }

    /// The next check repeats this if it fails.
    async fn record_identity(&self, identity: String, is_replaced: bool) {
        if is_replaced {
            let bucket = &self.bucket_name;
            let endpoint = &self.config.endpoint;
            tracing::warn!(
                bucket,
                endpoint,
                "replication target was rebuilt; sending all versions again"
            );
        }
        let now_ms = self.services.cluster_state.now().as_millis();
        let _ = self
            .propose(ReplicationChange::Identify {
                target: self.target,
                identity,
                now_ms,
            })
            .await;
    }
}
