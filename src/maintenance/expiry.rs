//! Giving up uploads that nobody ends.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use store::Store;
use types::Timestamp;

use crate::config::MaintenanceConfigWatch;
use crate::environment::ClusterEnvironment;

/// Looks now and then for uploads that are too old.
pub(crate) async fn run(
    store: Arc<Store>,
    mut config_rx: MaintenanceConfigWatch,
    environment: Arc<dyn ClusterEnvironment>,
) {
    loop {
        let now = now();
        // By a clock that is a day ahead, every upload of the cluster is too old.
        if !environment.is_clock_in_sync(now) {
            config_rx.sleep_for(|config| config.poll_interval).await;
            continue;
        }
        let cutoff = expiry_cutoff(now, config_rx.current().upload_max_age);
        match store.expire_uploads(cutoff, now).await {
            Ok(0) => {}
            Ok(aborted) => tracing::info!(aborted, "uploads that nobody ended were given up"),
            Err(error) => tracing::warn!(%error, "old uploads could not be given up"),
        }
        config_rx.sleep_for(|config| config.expiry_interval).await;
    }
}

/// Uploads that began before then are too old.
fn expiry_cutoff(now: Timestamp, age_max: Duration) -> Timestamp {
    let age = u64::try_from(age_max.as_millis()).unwrap_or(u64::MAX);
    Timestamp::from_millis(now.as_millis().saturating_sub(age))
}

fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let since = since.unwrap_or_default().as_millis();
    Timestamp::from_millis(u64::try_from(since).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cutoff_is_now_minus_max_age() {
        let day = Duration::from_secs(24 * 3600);
        let at = Timestamp::from_millis;
        assert_eq!(expiry_cutoff(at(86_400_007), day), at(7));
        assert_eq!(expiry_cutoff(at(5), day), at(0), "a clock that starts anew");
    }
}
