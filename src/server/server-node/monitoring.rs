//! Presents the node to health probes, scrapers and gossip.

use std::time::SystemTime;

use health::{NodeReport, StopBlocker};
use http::HeaderMap;
use membership::NodeHealStatus;
use metrics_page::{Page, Scope, labels};
use node_join::ServingStatus;
use server_http::listen::{Caller, to_client_connection};
use server_telemetry::health::HealthView;
use server_telemetry::router::MonitoredNode;

use crate::local_node::LocalNode;
use crate::root_credential;

impl MonitoredNode for LocalNode {
    fn address(&self) -> &str {
        &self.sources.node_info.node
    }

    fn health(&self) -> HealthView {
        self.health_view()
    }

    async fn check_stop(&self) -> Option<StopBlocker> {
        self.confirm_stop().await
    }

    fn write_metrics(&self, page: &mut Page) {
        let (state, sources) = (self.cluster_state.view(), &self.sources);
        self.health_view().cluster.write_metrics(page);
        self.self_check().write_metrics(page);
        self.cluster_state.write_metrics(page);
        self.admin_client.members().write_metrics(page);
        self.store.write_metrics(page, SystemTime::now().into());
        self.iam.guardrails().write_metrics(page);
        self.keyring.write_metrics(page);
        self.node_ca.version().write_metrics(page);
        self.replicator.write_metrics(page);
        self.jobs.write_metrics(page);
        self.prefix_scans.write_metrics(page);
        sources.notifier.write_metrics(page, &self.store);
        sources.sinks.audit.write_metrics(page);
        self.audit_history.write_metrics(page);
        sources.sinks.auth_failures.write_metrics(page);
        sources.log_buffer.writer.write_metrics(page);
        // Release the channel first: a large page would delay the next count.
        let usage = self.usage.borrow().clone();
        usage.write_metrics(page, &state, self.cluster_state.now());
        self.usage_history.write_metrics(page);
        root_credential::write_metrics(page, self);
        self.write_drive_metrics(page);
        self.write_capacity_metrics(page);
        self.write_heal_metrics(page);
        crate::import::write_metrics(&self.import_summary(), page);
        self.write_peer_metrics(page);
        self.write_field_metrics(page);
    }

    fn may_scrape(
        &self,
        token: &str,
        headers: &HeaderMap,
        caller: Caller,
    ) -> Result<(), iam::ScrapeError> {
        let now = self.cluster_state.now();
        self.iam.authorize_scrape(
            token,
            iam::base_conditions(headers, to_client_connection(caller), now),
            now,
        )
    }
}

impl ServingStatus for LocalNode {
    fn heal_status(&self) -> NodeHealStatus {
        self.local_damage()
    }

    fn faults(&self) -> Vec<String> {
        let results = self.self_check().results().into_iter();
        results.filter_map(|(_, fault)| fault).collect()
    }

    fn report(&self) -> NodeReport {
        self.build_report()
    }

    fn certificate_expiry_s(&self) -> Option<u64> {
        Some(self.certificates.as_ref()?.expiry().as_secs())
    }
}

impl LocalNode {
    /// Writes the number of nodes and, unless this is the only one, the connections to the others.
    fn write_peer_metrics(&self, page: &mut Page) {
        let client = &self.admin_client;
        if page.covers(&[Scope::Cluster]) {
            let online = 1 + self.live_peers().len();
            page.gauge("minio_cluster_nodes_online_total", "Online nodes.", online);
            let offline = self.expected_node_count().saturating_sub(online);
            page.gauge(
                "minio_cluster_nodes_offline_total",
                "Offline nodes.",
                offline,
            );
        }
        if !self.topology.is_single_node() && page.covers(&[Scope::Cluster, Scope::Node]) {
            client.traffic().write_metrics(page);
            let mut peers = page.rows(client.pings(), |(peer, _)| labels(&[("peer", peer)]));
            let help = "1 if another node responded to this node's last status poll.";
            peers.gauge("sarsen_peer_reachable", help, |(_, time)| time.is_some());
            let help = "Duration of the last status poll of another node.";
            peers.gauge("sarsen_peer_round_trip_seconds", help, |(_, time)| {
                time.map(|time| time.as_secs_f64())
            });
        }
    }

    /// Writes the values that the node holds itself, rather than one of its components.
    fn write_field_metrics(&self, page: &mut Page) {
        if page.covers(&[Scope::Cluster]) {
            let results = self.advisor_results.lock().clone();
            let mut checks = page.rows(results, |(check, _)| {
                labels(&[("check", check.id()), ("severity", check.severity().name())])
            });
            let help = "1 if this check of the advisor has a finding.";
            checks.gauge("sarsen_advisor_finding", help, |(_, is_found)| *is_found);
        }
        if page.covers(&[Scope::Cluster, Scope::Bucket]) {
            let has_failed = self.setup.lock().error.is_some();
            let help = "1 if this node's setup file is invalid or could not be applied.";
            page.gauge("sarsen_setup_failed", help, has_failed);
        }
        if page.covers(&[Scope::Node]) {
            let name = "sarsen_certificate_expiry_timestamp_seconds";
            let help = "Earliest expiry of this node's TLS certificates.";
            page.gauge(name, help, self.certificate_expiry_s());
            let classes = self
                .cluster_state
                .view()
                .layout
                .classes(self.store.parity());
            let name = "minio_node_storage_class_standard_parity";
            let help = "Parity of the STANDARD storage class.";
            page.gauge(name, help, classes.standard.parity());
            let name = "minio_node_storage_class_rrs_parity";
            let help = "Parity of the REDUCED_REDUNDANCY storage class.";
            page.gauge(name, help, classes.reduced.parity());
            let pool = &self.topology.options.limits.upload_pool;
            let help = "Upload buffers in use.";
            page.gauge("sarsen_upload_memory_used_bytes", help, pool.used());
            let help = "Limit of the upload buffers. Uploads wait when it is reached.";
            page.gauge("sarsen_upload_memory_limit_bytes", help, pool.capacity());
        }
    }
}
