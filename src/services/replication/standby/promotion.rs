//! Makes a primary read-only once its standby reports that it was promoted.
//!
//! Only that report counts. A standby that is down, rebuilt or restored from a backup leaves the
//! primary writable.

use std::sync::Arc;
use std::time::Duration;

use admin_types::routes::GetStandbyStatus;
use admin_types::standby::{PROMOTION_HEADER, Promotion};
use cluster_state::{Command, PrimarySite, SiteChange, StandbySite};
use futures_util::future::BoxFuture;
use s3_client::Responder;
use tokio::time::{sleep, timeout};

use crate::remote::{CHECK_TIMEOUT, connect, url_of};
use crate::replicator::Replicator;

/// The longest that the start of a node waits for the standby, and then for Raft. Later checks wait
/// longer, because a promoted site delays an address after many requests with a revoked credential.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum time between the checks of one node.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);

impl Replicator {
    /// Repeats [`Self::check_promotion`] whenever a request to the standby fails. Never returns.
    ///
    /// The Raft leader, and any node that lacks one, also checks after each `interval`.
    pub(crate) async fn watch_promotion(self: Arc<Self>, interval: Duration) {
        let cluster_state = &self.services.cluster_state;
        loop {
            sleep(CHECK_INTERVAL_MIN).await;
            let failure = self.services.standby_failed.notified();
            let has_failed = timeout(interval, failure).await.is_ok();
            if has_failed || cluster_state.is_leader() || cluster_state.is_stalled() {
                self.check_promotion(CHECK_TIMEOUT).await;
            }
        }
    }

    /// Makes this site read-only if its standby was promoted while this node was down. Call it
    /// before the node accepts requests, and before [`Self::run`].
    pub fn check_promotion_at_start(&self) -> BoxFuture<'_, ()> {
        self.check_promotion(START_TIMEOUT)
    }

    /// Asks the standby whether it was promoted, and makes this site read-only if so.
    fn check_promotion(&self, limit: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let cluster_state = &self.services.cluster_state;
            let state = cluster_state.view();
            let Some(site) = state.sites.standby.as_ref().filter(|_| !state.is_standby()) else {
                return;
            };
            let response = timeout(limit, self.fetch_promotion(site)).await;
            let Ok(Some(promotion)) = response else {
                return;
            };
            if !cluster_state.view().yields_to(&promotion) {
                return;
            }
            cluster_state.note_promotion_of(site.id);
            let error = match timeout(limit, self.store_promotion(site, promotion)).await {
                Ok(Ok(())) => return,
                Ok(Err(error)) => error.to_string(),
                Err(elapsed) => elapsed.to_string(),
            };
            tracing::warn!(
                error,
                "failed to store that the standby was promoted; this node rejects writes"
            );
        })
    }

    async fn fetch_promotion(&self, site: &StandbySite) -> Option<Promotion> {
        let client = connect(&site.config, &self.tls, Responder::WithRequestId).ok()?;
        let error = client.call(GetStandbyStatus).send().await.err()?;
        serde_json::from_str(error.header(PROMOTION_HEADER)).ok()
    }

    async fn store_promotion(
        &self,
        site: &StandbySite,
        promotion: Promotion,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let cluster_state = &self.services.cluster_state;
        cluster_state.barrier().await?;
        let state = cluster_state.view();
        let standby = state.sites.standby.as_ref();
        // An operator has removed the standby meanwhile, or another node was faster.
        if standby.is_none_or(|current| current.id != site.id) || state.is_standby() {
            return Ok(());
        }
        let random = || getrandom::u64().map_err(|error| error.to_string());
        let credential = PrimarySite::new_credential([random()?, random()?, random()?, random()?]);
        let url = url_of(&site.config);
        let primary = PrimarySite::replacing(Promotion { url, ..promotion }, credential);
        let command = Command::Sites(SiteChange::SetPrimary(Box::new(primary)));
        if let Err(error) = cluster_state.propose(command).await {
            let is_stored = cluster_state.view().is_standby();
            return if is_stored { Ok(()) } else { Err(error.into()) };
        }
        tracing::warn!(
            endpoint = site.config.endpoint,
            "the standby was promoted; this site is now read-only"
        );
        Ok(())
    }
}
