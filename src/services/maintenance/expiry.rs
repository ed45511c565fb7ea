//! Expiry of abandoned multipart uploads.

use std::sync::Arc;
use std::time::Duration;

use store::Store;
use types::Timestamp;

use crate::config::MaintenanceConfigWatch;
use crate::environment::ClusterEnvironment;

/// Periodically aborts uploads that exceed the maximum age.
pub(crate) async fn run(
    store: Arc<Store>,
    mut config_rx: MaintenanceConfigWatch,
    environment: Arc<dyn ClusterEnvironment>,
) {
    loop {
        let Some(now) = environment.majority_time() else {
            config_rx.sleep_for(|config| config.poll_interval).await;
            continue;
        };
        let cutoff = expiry_cutoff(now, config_rx.current().upload_max_age);
        match store.multipart().expire(cutoff, now).await {
            Ok(0) => {}
            Ok(aborted) => tracing::info!(uploads = aborted, "aborted expired multipart uploads"),
            Err(error) => tracing::warn!(%error, "failed to abort expired multipart uploads"),
        }
        config_rx.sleep_for(|config| config.expiry_interval).await;
    }
}

/// Returns the time before which an upload must have started to be expired.
fn expiry_cutoff(now: Timestamp, age_max: Duration) -> Timestamp {
    let age = u64::try_from(age_max.as_millis()).unwrap_or(u64::MAX);
    Timestamp::from_millis(now.as_millis().saturating_sub(age))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cutoff_is_now_minus_max_age() {
        let day = Duration::from_secs(24 * 3600);
        let at = Timestamp::from_millis;
        assert_eq!(expiry_cutoff(at(86_400_007), day), at(7));
        assert_eq!(
            expiry_cutoff(at(5), day),
            at(0),
            "saturates if the clock was reset"
        );
    }
}
