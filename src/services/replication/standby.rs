//! Keeps a standby site current (decision 0077).
//!
//! Versions travel as for any remote target. The Raft leader adds the rest in rounds: it copies the
//! settings that have changed, and tells the standby the time up to which it is complete.

pub(crate) mod progress;
mod promotion;
mod settings;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use admin_types::routes::{GetStandbyStatus, ReportProgress};
use admin_types::standby::{
    PeerSite, ProgressReceipt, Promotion, SiteProgress, SiteRole, SiteStatus,
};
use cluster_state::{ProposeError, StandbySite, State, TargetConfig};
use futures_util::future::BoxFuture;
use migrate::SettingsCopier;
use s3_client::{Responder, S3Client, TlsVerification, tls_config};
use s3_types::S3Error;
use store::TargetId;
use tokio::time::{Instant, sleep, timeout};

use self::progress::{StandbyQueue, assess, covers_all_slots};
use self::settings::{CopiedSettings, Primary, Restrictions};
use crate::counters::NodeReport;
use crate::remote::{CHECK_TIMEOUT, connect, unusable, url_of};
use crate::replicator::Replicator;

/// In place of a bucket name, requests a node's report on the standby.
pub(crate) const STANDBY_REPORT: &str = "";
/// How often the leader looks for changed settings.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a failed round.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// How many exceptions a report names, and the length of each in bytes.
const EXCEPTIONS_MAX: usize = 20;
const EXCEPTION_LEN_MAX: usize = 512;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Request(#[from] s3_client::Error),
    #[error(transparent)]
    Read(#[from] cluster_state::Error),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(
        "the standby rejects this site's credential. If it was rebuilt or restored, run `standby \
         rm` and add it again. If it replaced this site, keep clients away from this site"
    )]
    Detached,
    #[error(
        "the cluster state was restored, so the standby may have newer users and settings. To \
         replace them, run `standby add` again"
    )]
    Restored,
}

impl Replicator {
    /// Runs the leader's rounds for the standby with this configuration. Never returns.
    pub(crate) async fn run_standby(self: Arc<Self>, config: TargetConfig) {
        let mut copied = CopiedSettings::default();
        let mut next_report = Instant::now();
        loop {
            sleep(POLL_INTERVAL).await;
            let state = self.services.cluster_state.view();
            let Some(site) = &state.sites.standby else {
                continue;
            };
            let primary = self.primary(&state, site);
            let is_current = !site.access.is_behind() && copied.outdated(primary).is_empty();
            if Instant::now() < next_report && is_current {
                continue;
            }
            match self.run_round(&config, &mut copied).await {
                Ok(()) => {
                    next_report = Instant::now() + Duration::from_secs(config.health_check_secs)
                }
                Err(error) => {
                    self.services.standby_failed.notify_one();
                    self.record_round_error(&config, &error.to_string());
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    fn primary<'a>(&self, state: &'a State, site: &'a StandbySite) -> Primary<'a> {
        let restrictions = Restrictions::of_node(&self.iam);
        Primary {
            state,
            site,
            restrictions,
        }
    }

    fn record_round_error(&self, config: &TargetConfig, error: &str) {
        let mut progress = self.standby_progress.lock();
        let last = &mut progress.get_or_insert_default().error;
        if std::mem::replace(last, error.to_owned()) != error {
            tracing::warn!(
                endpoint = config.endpoint,
                error,
                "failed to update the standby site"
            );
        }
    }

    async fn run_round(
        &self,
        config: &TargetConfig,
        copied: &mut CopiedSettings,
    ) -> Result<(), Error> {
        let cluster_state = &self.services.cluster_state;
        let started_ms = cluster_state.now().as_millis();
        cluster_state.barrier().await?;
        let state = cluster_state.view();
        let Some(site) = &state.sites.standby else {
            return Ok(());
        };
        if site.generation != state.generation {
            return Err(Error::Restored);
        }
        let standby = Arc::new(connect(config, &self.tls, Responder::WithRequestId)?);
        let primary = self.primary(&state, site);
        let outdated = copied.outdated(primary);
        if !outdated.is_empty() {
            let root_user = exchange_progress(&standby, None).await?.root_user;
            let local = Arc::new(self.connect_locally(&state, site)?);
            let copier = SettingsCopier::connect(local, Arc::clone(&standby), root_user).await?;
            copied
                .copy(outdated, primary, &copier, cluster_state)
                .await?;
        }
        copied.confirm(primary, started_ms, cluster_state).await?;
        let reports = self.cluster_reports(STANDBY_REPORT).await.into_iter();
        let queues = Vec::from_iter(reports.filter_map(|report| report.standby_queue));
        cluster_state.barrier().await?;
        let state = cluster_state.view();
        let mut progress = assess(started_ms, &queues, &state, |name| {
            copied.is_excluded(name, &state)
        });
        progress
            .exceptions
            .extend(copied.exceptions(&state, &self.iam));
        shorten(&mut progress.exceptions);
        // Without all queues, the exceptions may lack dead letters from before the time that was
        // last reported. Both sites then keep that report.
        let report = covers_all_slots(&queues, &state).then_some(&progress);
        let is_reported = report.is_some();
        let receipt = exchange_progress(&standby, report).await;
        let mut last = self.standby_progress.lock();
        progress.complete_ms = match &receipt {
            Ok(receipt) if is_reported => receipt.complete_ms,
            _ => last.as_ref().and_then(|last| last.complete_ms),
        };
        if let (false, Some(last)) = (is_reported, &*last) {
            progress.exceptions.clone_from(&last.exceptions);
        }
        if let (Err(_), Some(last)) = (&receipt, &*last) {
            progress.error.clone_from(&last.error);
        }
        *last = Some(progress);
        receipt.map(drop)
    }

    /// Returns a client for this node, which signs as root.
    fn connect_locally(
        &self,
        state: &State,
        site: &StandbySite,
    ) -> Result<S3Client, s3_client::Error> {
        let missing = || s3_client::Error::Config("this node does not serve the S3 API".to_owned());
        let (address, credential) = self
            .local_address
            .zip(state.root.clone())
            .ok_or_else(missing)?;
        let config = TargetConfig {
            endpoint: address.to_string(),
            secure: self.serves_tls,
            credential,
            ..site.config.clone()
        };
        // This process holds the socket, and its certificate need not name the loopback address.
        let tls = tls_config(TlsVerification::Disabled, Path::new(""))?;
        connect(&config, &tls, Responder::WithRequestId)
    }

    /// Returns this node's part of the standby's status.
    pub(crate) fn standby_report(&self) -> NodeReport {
        let state = self.services.cluster_state.view();
        let targets = state
            .buckets
            .values()
            .filter_map(|bucket| bucket.standby_target());
        let targets = Vec::from_iter(targets.map(|target| TargetId(target.id)));
        let queue = self.services.store.queue();
        let progress = queue.progress(&targets);
        let mut failing = queue
            .stats()
            .into_iter()
            .filter(|stats| stats.pending > 0 && targets.contains(&stats.target));

        let standby_progress = self.standby_progress.lock().clone();
        NodeReport {
            standby_queue: Some(StandbyQueue {
                leases: progress.leases.clone(),
                pending: progress.pending,
                oldest_ms: progress.oldest.map(|time| time.as_millis()),
                dead_letters: (progress.dead_letters.iter())
                    .map(|(target, count)| (target.0, *count))
                    .collect(),
                error: failing
                    .find_map(|stats| self.current_error(stats.target))
                    .unwrap_or_default(),
            }),
            standby_progress,
            ..NodeReport::default()
        }
    }

    /// Returns the sites as this node knows them. Only the Raft leader reports on a standby.
    pub(crate) fn local_site_status(&self) -> SiteStatus {
        self.describe_sites(self.standby_progress.lock().clone())
    }

    /// Returns the role of this deployment, and how current the standby is.
    pub fn site_status(&self) -> BoxFuture<'_, SiteStatus> {
        Box::pin(async move {
            if self.services.cluster_state.view().sites.standby.is_none() {
                return self.describe_sites(None);
            }
            let reports = self.cluster_reports(STANDBY_REPORT).await.into_iter();
            let progress = reports
                .filter_map(|report| report.standby_progress)
                .max_by_key(|progress| progress.complete_ms);
            self.describe_sites(Some(progress.unwrap_or_default()))
        })
    }

    fn describe_sites(&self, progress: Option<SiteProgress>) -> SiteStatus {
        let state = self.services.cluster_state.view();
        let is_replaced = self.services.cluster_state.site_role(&state) == SiteRole::Replaced;
        // Until Raft has stored the replacement, its times are unknown.
        let unstored = state.sites.standby.as_ref().filter(|_| is_replaced);
        let unstored = unstored.map(|site| Promotion {
            deployment: site.deployment.clone(),
            url: url_of(&site.config),
            ..Promotion::default()
        });
        let promoted = state.sites.promotions.last();
        SiteStatus {
            promoted: promoted.map(|record| record.promotion.clone()),
            replaced: state.replacement().or(unstored),
            deployment: state.deployment.clone(),
            now_ms: self.services.cluster_state.now().as_millis(),
            standby: state
                .sites
                .standby
                .as_ref()
                .zip(progress)
                .map(|(site, progress)| PeerSite {
                    deployment: site.deployment.clone(),
                    url: url_of(&site.config),
                    since_ms: site.since_ms,
                    progress,
                }),
            primary: state.sites.primary.as_ref().map(|site| PeerSite {
                deployment: site.deployment.clone(),
                url: site.url.clone(),
                since_ms: site.since_ms,
                progress: SiteProgress {
                    complete_ms: site.complete_ms,
                    exceptions: site.exceptions.clone(),
                    ..SiteProgress::default()
                },
            }),
        }
    }

    /// Checks that a server is a standby of this deployment, and returns its deployment ID.
    ///
    /// # Errors
    ///
    /// Fails if it is not, if it is unreachable, or if it denies the credential.
    pub fn check_standby<'a>(
        &'a self,
        config: &'a TargetConfig,
    ) -> BoxFuture<'a, Result<String, S3Error>> {
        Box::pin(async move {
            let client = connect(config, &self.tls, Responder::WithRequestId).map_err(unusable)?;
            let response = timeout(CHECK_TIMEOUT, client.call(GetStandbyStatus)).await;
            let status = response.map_err(unusable)?.map_err(unusable)?;
            let own = &self.services.cluster_state.view().deployment;
            if status
                .primary
                .is_none_or(|primary| primary.deployment != *own)
            {
                return Err(unusable("it is not a standby of this deployment"));
            }
            Ok(status.deployment)
        })
    }
}

/// Sends a report to the standby, if there is one, and returns what the standby has stored.
async fn exchange_progress(
    standby: &S3Client,
    report: Option<&SiteProgress>,
) -> Result<ProgressReceipt, Error> {
    match standby.call_with(ReportProgress, &report.cloned()).await {
        Err(error) if error.code() == "InvalidAccessKeyId" => Err(Error::Detached),
        result => Ok(result?),
    }
}

/// Bounds the size of a report, which the standby stores in its cluster state.
fn shorten(exceptions: &mut Vec<String>) {
    if let more @ 1.. = exceptions.len().saturating_sub(EXCEPTIONS_MAX) {
        exceptions.truncate(EXCEPTIONS_MAX);
        exceptions.push(format!("{more} more"));
    }
    for text in exceptions {
        text.truncate(text.floor_char_boundary(EXCEPTION_LEN_MAX));
    }
}
