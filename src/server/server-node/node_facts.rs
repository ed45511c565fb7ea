//! What only this node knows about itself, as input for the advisor (`docs/internals/requests.md`).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use admin_types::audit::AuditNode;
use admin_types::events::{LogTargetStatus, TargetStatus};
use admin_types::import::ImportStatus;
use admin_types::jobs::{JobKind, JobState};
use drive::used_percent;
use futures_util::future::BoxFuture;
use health::WriteBlocker;
use membership::NodeHealStatus;
use node_drives::parity_guard::unconfirmed_settings;
use node_join::ServingStatus;
use replication::TargetReport;
use serde::{Deserialize, Serialize};

use crate::local_node::{LayoutReport, LocalNode};
use crate::node_faults::SLOW;
use crate::root_credential::mismatch_reason;

/// The most buckets in each list, because tenants decide how many there are.
const BUCKETS_MAX: usize = 1000;
/// The number of metrics samples, of 10 seconds each, in which requests are counted.
const RECENT_SAMPLES: usize = 3;

/// A node's observations. The default of each field, which older releases imply, is no fault.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeFacts {
    /// The release that it runs.
    pub version: String,
    /// The number of its S3 requests in the last 30 seconds.
    pub recent_requests: u64,
    /// How many of them ended with a server error other than 501.
    pub recent_failures: u64,
    /// Whether it holds back S3 requests.
    pub is_frozen: bool,
    /// Whether it reaches too few drives to read every object.
    pub lacks_read_quorum: bool,
    /// Why an erasure set rejects its writes.
    pub write_error: Option<String>,
    /// Whether it cannot change the cluster state.
    pub lacks_raft_quorum: bool,
    /// The failed parts of its self-check, by name.
    pub faults: BTreeMap<String, String>,
    /// The faults of its links, by the peer's address.
    pub broken_links: BTreeMap<String, String>,
    /// The addresses of the peers that respond slowly.
    pub slow_peers: BTreeSet<String>,
    /// The health of the objects in its slots.
    pub heal: NodeHealStatus,
    /// The greater of the mean read and write latency of each online drive, by path.
    pub drive_latencies: BTreeMap<String, Duration>,
    /// The used share of the file system of its metadata directory, or 0 if it has none.
    pub metadata_used_percent: u64,
    /// The paths of the online drives that do not use its metadata directory.
    pub drives_with_own_metadata: Vec<String>,
    /// The error of the last periodic check of the default master key.
    pub key_error: Option<String>,
    /// When its Vault token expires, in Unix seconds, if the operator must act on that.
    pub key_token_expiry_s: Option<u64>,
    /// The notification targets.
    pub event_targets: Vec<TargetStatus>,
    /// The audit and log webhooks whose last delivery failed.
    pub offline_webhooks: BTreeSet<String>,
    /// The number of audit records that it has dropped.
    pub lost_audit_records: u64,
    /// The state of its part of the audit history.
    pub audit_history: AuditNode,
    /// The targets of its audit records and log lines.
    pub log_targets: Vec<LogTargetStatus>,
    /// Its outgoing replication.
    pub replication: ReplicationFacts,
    /// The kinds of jobs that have work and are not paused, by name.
    pub jobs: BTreeMap<String, JobFacts>,
    /// Whether clients connect without TLS.
    pub is_plain_http: bool,
    /// The earliest expiry of its certificates, in Unix seconds.
    pub certificate_expiry_s: Option<u64>,
    /// Whether its drives hold the cluster secret.
    pub has_secret_on_drives: bool,
    /// Whether its configured root credential is not in effect.
    pub has_root_mismatch: bool,
    /// The setting that would confirm the lower parity in its environment, if that is not in effect.
    pub unconfirmed_parity: Option<String>,
    /// Whether its cluster secret is newer than the credentials in the cluster state.
    pub has_unfinished_rotation: bool,
    /// Whether its setup file is not applied. The error is left out, because it can name users.
    pub has_setup_failed: bool,
    /// The import of MinIO's drives. Only this node's drives are listed as changed.
    pub import: ImportStatus,
    /// The buckets with ACLs disabled for which it has recently received `public-read`.
    pub ignored_acl_buckets: Vec<String>,
    /// Its report on the layout, if it is the Raft leader.
    pub layout: LayoutReport,
}

/// The buckets whose replication is not current.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicationFacts {
    /// Those with an unreachable target.
    pub offline: Vec<String>,
    /// Those with a target that has missed changes.
    pub incomplete: Vec<String>,
    /// Those with the oldest queued changes, and their age in seconds.
    pub lags: Vec<(String, u64)>,
}

/// The jobs of one kind. Errors are left out, because they can name objects.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct JobFacts {
    /// Whether the last step of any of them failed.
    pub is_failing: bool,
    /// For how long none of them has made progress.
    pub stalled_seconds: u64,
}

impl LocalNode {
    /// Returns this node's facts. Waits for no drive, peer or key server.
    pub fn facts(&self) -> BoxFuture<'_, NodeFacts> {
        Box::pin(async move {
            let mut event_targets = self.sources.notifier.status_with_rules(&self.store);
            // Without events, only a connection check shows that a target is back.
            if event_targets.iter().any(|target| target.state == "offline") {
                event_targets = self.event_targets().await;
            }
            let health = self.assess();
            // The other causes have findings of their own.
            let write_error = health.write_blocker.filter(|cause| {
                matches!(
                    cause,
                    WriteBlocker::NoWriteQuorum | WriteBlocker::DrivesFull
                )
            });
            let faults = self.self_check().results().into_iter();
            let (slow, broken): (Vec<_>, Vec<_>) = self
                .link_faults()
                .into_iter()
                .partition(|(_, fault)| *fault == SLOW);
            let mut drives = self.read_local_drives();
            drives.retain(|drive| drive.is_online);
            let has_metadata_dir = self.topology.options.metadata_dir.is_some();
            let audit = &self.sources.sinks.audit;
            let webhooks = audit.webhooks().into_iter();
            let has_setup_failed = self.setup.lock().error.is_some();
            let layout = self.layout_report.lock().clone();
            let recent = |name| self.samples.recent_count(name, RECENT_SAMPLES);
            let keys = self.keyring.health();
            let is_frozen = *self.control.frozen().borrow();
            NodeFacts {
                version: release::VERSION.to_owned(),
                recent_requests: recent("requests"),
                recent_failures: recent("serverErrors")
                    .saturating_sub(recent("notImplemented") + recent("rateLimited")),
                is_frozen,
                lacks_read_quorum: health.weakest_set().read.is_none(),
                write_error: write_error.map(|cause| cause.to_string()),
                lacks_raft_quorum: health.tolerance.cluster_state.is_none(),
                faults: faults
                    .filter_map(|(name, fault)| Some((name.to_owned(), fault?)))
                    .collect(),
                broken_links: broken
                    .into_iter()
                    .map(|(peer, fault)| (peer, fault.to_owned()))
                    .collect(),
                slow_peers: slow.into_iter().map(|(peer, _)| peer).collect(),
                heal: self.heal_status(),
                metadata_used_percent: drives
                    .iter()
                    .map(|drive| {
                        used_percent(drive.stats.metadata_total, drive.stats.metadata_free)
                    })
                    .max()
                    .unwrap_or(0),
                drives_with_own_metadata: drives
                    .iter()
                    .filter(|drive| has_metadata_dir && drive.stats.metadata_total == 0)
                    .map(|drive| drive.path.clone())
                    .collect(),
                drive_latencies: drives
                    .into_iter()
                    .map(|drive| {
                        (
                            drive.path,
                            drive.stats.read_latency.max(drive.stats.write_latency),
                        )
                    })
                    .collect(),
                key_error: keys.last_error.map(describe_key_error),
                key_token_expiry_s: keys
                    .token_expiry
                    .filter(|expiry| expiry.is_near())
                    .map(|expiry| expiry.at_s),
                event_targets,
                offline_webhooks: webhooks
                    .filter_map(|(name, is_up)| (!is_up).then_some(name))
                    .collect(),
                lost_audit_records: audit.stats().iter().map(|target| target.lost).sum(),
                audit_history: self.audit_history.node_status(),
                log_targets: audit.status(),
                replication: replication_facts(self.replicator.report(None).targets),
                jobs: self.job_facts(),
                is_plain_http: self.certificates.is_none(),
                certificate_expiry_s: self.certificate_expiry_s(),
                has_secret_on_drives: self.topology.has_secret_on_drives(),
                has_setup_failed,
                import: ImportStatus {
                    // It can name buckets and objects.
                    blocker: None,
                    ..self.import_summary()
                },
                layout,
                ignored_acl_buckets: self
                    .ignored_acls
                    .buckets(&self.cluster_state.view(), self.cluster_state.now()),
                unconfirmed_parity: unconfirmed_settings(self.topology.parity, self.store.parity()),
                has_unfinished_rotation: has_unfinished_rotation(self),
                has_root_mismatch: mismatch_reason(self, &self.cluster_state.view()).is_some(),
            }
        })
    }

    fn job_facts(&self) -> BTreeMap<String, JobFacts> {
        let kinds = self.jobs.report(&|_| None).into_iter();
        kinds
            // A user's rate limit or large objects must not make the cluster unhealthy.
            // The import has findings of its own.
            .filter(|status| !matches!(status.kind, JobKind::Bulk | JobKind::Import))
            .filter_map(|mut status| {
                let jobs = &mut status.jobs;
                jobs.retain(|job| job.has_work && job.state != JobState::Paused);
                let facts = JobFacts {
                    is_failing: jobs.iter().any(|job| job.state == JobState::Retrying),
                    // Jobs of one kind take turns, so one that waits is not stalled.
                    stalled_seconds: jobs.iter().map(|job| job.stalled_seconds).min()?,
                };
                Some((status.kind.to_string(), facts))
            })
            .collect()
    }
}

/// Omits the key server's URL and response.
fn describe_key_error(error: kms::Error) -> String {
    match error {
        kms::Error::Unavailable(_) => "the key server is unreachable or failing".to_owned(),
        kms::Error::Denied(_) => "the key server denies access".to_owned(),
        other => other.to_string(),
    }
}

fn replication_facts(mut targets: Vec<TargetReport>) -> ReplicationFacts {
    targets.sort_by_key(|target| Reverse(target.stats.lag_seconds));
    let select = |test: fn(&&TargetReport) -> bool| targets.iter().filter(test).take(BUCKETS_MAX);
    let bucket = |target: &TargetReport| target.bucket.clone();
    ReplicationFacts {
        offline: select(|target| !target.is_online).map(bucket).collect(),
        incomplete: select(|target| {
            target.stats.dead_letter_count > 0
                || target.missed.versions > 0
                || target.missed.deletions
        })
        .map(bucket)
        .collect(),
        lags: select(|target| target.stats.lag_seconds > 0)
            .map(|target| (bucket(target), target.stats.lag_seconds))
            .collect(),
    }
}

/// Whether this node's secret is newer than the credentials that it should have come with.
fn has_unfinished_rotation(node: &LocalNode) -> bool {
    let secret = &node.cluster_state.view().secret;
    secret.has_older_credentials || node.topology.cipher.history().version() > secret.version
}
