//! Gathers the advisor's facts, for requests and for the metric.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admin_types::advisor::{Check, Report};
use admin_types::iam::PublicAccess;
use admin_types::info::ServiceStatus;
use admin_types::routes;
use cluster_state::{FormatLevel, Limit, weak_password_warning};
use drive::{Drive, used_percent};
use futures_util::future::{BoxFuture, join_all};
use membership::NodeDriveStatus;
use node_drives::sharing::{shared_disks, shared_metadata_disks, space_shares};
use node_drives::topology::LayoutView;
use s3_types::S3Error;
use server_host::certs::trust::client_config;
use server_node::local_node::LocalNode;
use server_node::node_facts::NodeFacts;
use server_node::reloadable::effective_config;
use sts::OidcProvider;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use types::DriveNumber;

use super::probe_ldap;
use crate::advisor::evaluate;
use crate::advisor::facts::{DriveFacts, Facts, RolloutFacts};
use crate::cluster::ClusterAdmin;
use crate::cluster::calls::NodeHandler;
use crate::context::AdminContext;
use crate::handler::Handler;

/// Time limit for each source of facts.
const FACTS_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the metric is refreshed.
const METRIC_INTERVAL: Duration = Duration::from_secs(30);
/// The checks that run only for a request, and so have no metric.
const CALLER_CHECKS: [Check; 3] = [
    Check::LdapOffline,
    Check::OidcOffline,
    Check::WeakRootPassword,
];

impl Handler for routes::GetAdvice {
    async fn handle(self, ctx: &AdminContext) -> Result<Report, S3Error> {
        let admin = &ctx.admin;
        let (ldap, ()) = tokio::join!(
            probe_ldap(ctx),
            admin.node.sources.notifier.refresh_states()
        );
        Ok(report_for_caller(
            admin.facts_for_caller().await,
            &ldap,
            ctx,
        ))
    }
}

impl NodeHandler for routes::GetAdvice {
    type Input = ();
    type Output = NodeFacts;

    async fn execute((): (), node: &LocalNode) -> Result<Self::Output, String> {
        Ok(node.facts().await)
    }
}

/// Adds the facts that only a request has, and evaluates them all.
pub(super) fn report_for_caller(facts: Facts, ldap: &ServiceStatus, ctx: &AdminContext) -> Report {
    // Only root learns of a weak password, because that would help other users to guess it.
    let root = ctx.state.root.as_ref();
    let root = root.filter(|root| root.access_key == ctx.access_key());
    evaluate(&Facts {
        weak_password: root.and_then(|root| weak_password_warning(&root.secret_key)),
        is_ldap_offline: ldap.status.as_deref() == Some("offline"),
        ..facts
    })
}

fn quota_percent(used: u64, limit: Option<u64>) -> Option<u64> {
    used.saturating_mul(100).checked_div(limit?)
}

impl ClusterAdmin {
    /// Refreshes the advisor's metric periodically, so that a scrape never waits. Never returns.
    pub fn run_advisor(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                let findings = evaluate(&self.facts().await).findings;
                *self.node.advisor_results.lock() = Check::ALL
                    .iter()
                    .filter(|check| !CALLER_CHECKS.contains(check))
                    .map(|&check| (check, findings.iter().any(|found| found.check == check)))
                    .collect();
                sleep(METRIC_INTERVAL).await;
            }
        })
    }

    /// Also contacts the OIDC providers, which the periodic refresh of every node must not.
    pub(super) async fn facts_for_caller(&self) -> Facts {
        let identity = effective_config(
            &self.config,
            &self.node.cluster_state.view().settings.current,
        )
        .identity;
        let probes = identity.oidc.iter().map(|config| {
            let host = config.discovery_url.host().unwrap_or_default().to_owned();
            let provider = OidcProvider::new(config.clone(), client_config(&identity.ca_paths));
            async move {
                let is_online =
                    matches!(timeout(FACTS_TIMEOUT, provider.probe()).await, Ok(Ok(())));
                (!is_online).then_some(host)
            }
        });
        let probes = join_all(probes);
        let (facts, offline) = tokio::join!(self.facts(), probes);
        Facts {
            offline_oidc_hosts: offline.into_iter().flatten().collect(),
            ..facts
        }
    }

    fn quota_percents(&self) -> Vec<(String, u64)> {
        let state = self.node.cluster_state.view();
        let usage = self.node.usage.borrow();
        let buckets = state.buckets.iter().filter_map(|(name, bucket)| {
            let used = usage.bytes(bucket.id()).charged;
            let highest = quota_percent(used.bytes, bucket.quota)
                .max(quota_percent(used.objects, bucket.object_quota))?;
            Some((name.to_owned(), highest))
        });
        buckets.collect()
    }

    fn tag_quota_percents(&self) -> Vec<(String, u64)> {
        let state = self.node.cluster_state.view();
        let tags = self.node.usage.borrow().tag_quotas(&state);
        let tags = tags.into_iter().filter_map(|status| {
            let (used, quota) = (status.used?, status.quota);
            let highest = quota_percent(used.size, quota.size.map(u64::from))
                .max(quota_percent(used.objects, quota.objects.map(u64::from)))?;
            Some((status.tag, highest))
        });
        tags.collect()
    }

    /// Gathers the facts of all nodes. Needs no Raft quorum, and accesses no drive.
    async fn facts(&self) -> Facts {
        let node = &self.node;
        let (mut responses, public_buckets, sites) = tokio::join!(
            self.ask_all::<routes::GetAdvice>((), FACTS_TIMEOUT),
            timeout(FACTS_TIMEOUT, self.find_public_buckets()),
            timeout(FACTS_TIMEOUT, node.replicator.site_status()),
        );
        let state = node.cluster_state.view();
        let reports = node.drive_reports();
        let (view, cluster) = (node.layout_view(), node.observe_cluster());
        let drained = state.rollouts.drained.iter();
        let spares = state
            .layout
            .present_drives()
            .filter(|(_, entry)| entry.role == layout::DriveRole::Spare)
            .filter_map(|(drive, _)| node.topology.drive(drive));
        let drives = state.layout.drives.iter();
        let active = drives.filter(|entry| entry.role == layout::DriveRole::Active);
        let mut facts = Facts {
            now_s: node.cluster_state.now().as_secs(),
            is_cluster: !node.topology.is_single_node(),
            drives: self.drive_facts(&view, &reports),
            capacity: node.capacity(),
            shared_disks: shared_disks(&view.rows, &reports),
            shared_metadata_disks: shared_metadata_disks(&view.rows, &reports),
            parity: view.rows.lowest_parity(),
            rrs_parity: view.classes.reduced.parity(),
            is_parity_off: view.classes.standard.parity() == 0 && active.count() > 1,
            width: state.layout.width,
            reduced_parity: cluster.reduced_parity(),
            missing_shards: cluster.missing_shards(),
            node_risk: node.node_risk(),
            uncertainty: health::assess(&cluster).uncertainty,
            public_buckets: public_buckets.ok().flatten(),
            quota_percents: self.quota_percents(),
            tag_quota_percents: self.tag_quota_percents(),
            sites: sites.ok(),
            paused_jobs: state.jobs.controls.paused.clone(),
            drained_nodes: drained.map(|id| self.address(*id)).collect(),
            departed_nodes: crate::secret::departed_nodes(self, &state),
            rollout: state.rollouts.unfinished().map(|rollout| RolloutFacts {
                kind: rollout.goal.name(),
                status: rollout.status_name(),
            }),
            is_unfinalized: state.format_level < FormatLevel::NEWEST,
            state_used_percent: 100 * state.highest_use(Limit::TenantStateSize)
                / node
                    .cluster_state
                    .limits()
                    .get(Limit::TenantStateSize)
                    .max(1),
            unreported_nodes: self.unreported_nodes(&state).into_iter().collect(),
            spare_drives: spares.map(|handle| self.drive_name(handle)).collect(),
            ..Facts::default()
        };
        let mut live = self.live_nodes();
        for (id, address) in self.addresses() {
            if let Some(Ok(reported)) = responses.remove(&address) {
                facts.nodes.insert(address, reported);
            } else if let Some(status) = live.remove(&id) {
                facts.unresponsive_nodes.insert(address, status.faults);
            } else if !node.cluster_state.is_absent(id) {
                facts.offline_nodes.push(address);
            }
        }
        facts
    }

    /// Scans the bucket policies. A scan outlives its timeout, and only one runs at a time.
    async fn find_public_buckets(&self) -> Option<Vec<(String, PublicAccess)>> {
        let mut cache = Arc::clone(&self.public_buckets).lock_owned().await;
        let state = self.node.cluster_state.view();
        let guardrails = self.node.iam.guardrails();
        spawn_blocking(move || cache.scan(&state, guardrails))
            .await
            .ok()
    }

    fn drive_facts(
        &self,
        view: &LayoutView,
        reports: &[NodeDriveStatus],
    ) -> BTreeMap<DriveNumber, DriveFacts> {
        let shares = space_shares(reports);
        let live = self.live_nodes();
        view.undrained_drives()
            .filter(|(_, handle)| live.contains_key(&handle.node()))
            .map(|(number, handle)| {
                let share = shares.get(&number).copied().unwrap_or_default();
                let facts = DriveFacts {
                    name: self.drive_name(handle),
                    status: handle.status(),
                    used_percent: used_percent(share.total, share.free),
                };
                (number, facts)
            })
            .collect()
    }
}
