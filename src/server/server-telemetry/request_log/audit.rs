//! Sends audit records and log lines to the configured file and webhooks, and to the audit history.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use admin_types::events::{LogTargetStatus, NodeBacklogReport, UndeliveredEvent};
use audit_history::{Kind, Record, Recorder, Settings};
use futures_util::future::join_all;
use lifecycle::ActionKind;
use metrics_page::{Page, Scope, labels};
use rpc::JoinKey;
use s3_types::iso8601;
use serde_json::{Value, json};
use server_config::Webhooks;
use server_host::clock_ms;
use server_host::tasks::TaskGroup;
use store::QueueAction;
use types::Timestamp;

use crate::broadcast::{BroadcastItem, Subscription};
use crate::delivery::{DiskQueue, Outbox, OutboxStats, Outboxes, RecordSelection};
use crate::log_buffer::{LogBuffer, LogLine};
use crate::node_context::NodeContext;
use crate::request_log::RequestRecord;

/// Log lines report drive failures, so this many bytes of them are queued without using a drive.
const LOG_UNSYNCED_MAX: u64 = 8 << 20;

/// A request of a joining node or an operator command. Neither uses HTTP.
pub struct AuditEvent {
    name: &'static str,
    time: Timestamp,
    remote_host: String,
    tags: Value,
    /// Why the request was denied or failed.
    error: Option<String>,
}

impl AuditEvent {
    /// Describes a request that ends now. `key` authenticated it, and `tags` is a JSON object.
    pub fn new(
        name: &'static str,
        remote_host: &str,
        key: &JoinKey,
        mut tags: Value,
        error: Option<String>,
    ) -> Self {
        tags["authentication"] = if key.is_cluster_secret() {
            "cluster-secret".into()
        } else {
            "root-credential".into()
        };
        Self {
            name,
            time: Timestamp::from_millis(clock_ms()),
            remote_host: remote_host.to_owned(),
            tags,
            error,
        }
    }
}

/// The delivery targets for audit records and log lines.
pub struct Audit {
    node_info: NodeContext,
    file: Option<Arc<Outbox>>,
    requests: Outboxes,
    log: Arc<Outboxes>,
    history: Arc<Recorder>,
}

impl Audit {
    /// Opens the configured targets. Audit records are queued in `storage`, and a task in `tasks`
    /// forwards the log lines.
    ///
    /// # Errors
    ///
    /// Fails if a target cannot be set up.
    pub fn new(
        node_info: NodeContext,
        webhooks: &Webhooks,
        storage: DiskQueue,
        log_buffer: &LogBuffer,
        tasks: &TaskGroup,
        history: Recorder,
    ) -> io::Result<Self> {
        let file = webhooks.audit_file.as_deref();
        let file = file
            .map(|path| Outbox::to_file("audit_file", path, &storage).map(Arc::new))
            .transpose()?;
        let audit = Self {
            node_info,
            file,
            history: Arc::new(history),
            log: Arc::new(Outboxes::new(storage.clone(), LOG_UNSYNCED_MAX)),
            requests: Outboxes::new(storage, 0),
        };
        audit.reconfigure(webhooks)?;
        let forwarder = forward_logs(
            log_buffer.subscribe(0).1,
            audit.node_info.clone(),
            Arc::clone(&audit.log),
        );
        tasks.spawn("log webhooks", forwarder);
        Ok(audit)
    }

    /// Replaces the webhooks, and the settings of the history.
    ///
    /// # Errors
    ///
    /// Fails if a webhook cannot be opened. The others are still updated.
    pub fn reconfigure(&self, webhooks: &Webhooks) -> io::Result<()> {
        self.history.configure(Settings {
            is_enabled: webhooks.keeps_history,
            retention: webhooks.history_retention,
            size: webhooks.history_size,
        });
        let log = self.log.configure(&webhooks.log, &webhooks.ca_paths);
        self.requests
            .configure(&webhooks.audit, &webhooks.ca_paths)
            .and(log)
    }

    /// Returns the current audit targets. Callers take them when a request starts, so that a
    /// request that removes a target is still audited there.
    pub(crate) fn targets(&self) -> Vec<Arc<Outbox>> {
        let mut targets = self.requests.active();
        targets.extend(self.file.clone());
        targets
    }

    /// Audits a request, unless it is a health probe or metrics scrape.
    pub(crate) fn record_request(&self, request: &RequestRecord, targets: &[Arc<Outbox>]) {
        if !targets.is_empty() && !request.is_internal() {
            let record = request.to_audit(&self.node_info);
            targets.iter().for_each(|target| target.push(&record));
        }
    }

    /// Returns the records of the audit history that are still in memory.
    pub fn history(&self) -> &Arc<Recorder> {
        &self.history
    }

    /// Adds a request to the history, if it is a change or was denied.
    pub(crate) fn add_to_history(&self, request: &RequestRecord) {
        request.add_to_history(&self.history, &self.node_info.domains);
    }

    /// Sends the record of an event of the cluster to the targets and the history.
    fn push_event(&self, record: &Value) {
        self.targets().iter().for_each(|target| target.push(record));
        if self.history.is_enabled() {
            let text = |name: &str| record[name].as_str().unwrap_or_default();
            let is_denied = text("event").ends_with("Denied");
            self.history.record(Record {
                kind: if is_denied { Kind::Denied } else { Kind::Admin },
                operation: text("event"),
                address: text("remotehost"),
                via: "cluster",
                error: text("error"),
                detail: &record["tags"].to_string(),
                ..Record::default()
            });
        }
    }

    /// Records a request of a joining node or an operator command.
    pub fn record_event(&self, event: &AuditEvent) {
        let mut record = json!({
            "version": "1",
            "deploymentid": self.node_info.deployment,
            "time": iso8601(event.time),
            "event": event.name,
            "trigger": "incoming",
            "api": { "name": event.name },
            "remotehost": event.remote_host,
            "requestNode": self.node_info.node,
            "tags": event.tags,
        });
        if let Some(error) = &event.error {
            record["error"] = error.as_str().into();
        }
        self.push_event(&record);
    }

    /// Records that this node applied a new root credential for `user`, and which of root's access
    /// keys remain.
    pub fn record_root_change(&self, user: &str, source: &str, access_keys: &[&str]) {
        let record = json!({
            "version": "1",
            "deploymentid": self.node_info.deployment,
            "time": iso8601(Timestamp::from_millis(clock_ms())),
            "event": "RootCredentialChanged",
            "trigger": source,
            "api": { "name": "RootCredentialChanged" },
            "requestNode": self.node_info.node,
            "accessKey": user,
            "tags": { "remainingAccessKeys": access_keys },
        });
        self.push_event(&record);
    }

    /// Records that this node applied a phase of a rotation of the node CA.
    pub fn record_ca_change(&self, version: cluster_state::CaVersion) {
        let record = json!({
            "version": "1",
            "deploymentid": self.node_info.deployment,
            "time": iso8601(Timestamp::from_millis(clock_ms())),
            "event": "NodeCaChanged",
            "api": { "name": "NodeCaChanged" },
            "requestNode": self.node_info.node,
            "tags": { "generation": version.generation(), "phase": version.phase().as_str() },
        });
        self.push_event(&record);
    }

    /// Records a deletion, delete marker or aborted upload for a lifecycle rule.
    pub fn record_expiry(&self, bucket: &str, change: store::LifecycleChange<'_>) {
        if self.history.is_enabled() {
            // The version of a new delete marker is not known, only the one that it hides.
            let is_marker = change.kind == ActionKind::AddDeleteMarker;
            let version = change.version.filter(|_| !is_marker);
            self.history.record(Record {
                kind: Kind::Delete,
                operation: "ILMExpiry",
                via: Record::VIA_LIFECYCLE,
                bucket,
                key: change.key,
                version: &version.map_or_else(String::new, |version| version.to_string()),
                is_marker,
                detail: &format!("{} by rule {}", change.kind.as_str(), change.rule),
                ..Record::default()
            });
        }
        let targets = self.targets();
        if targets.is_empty() {
            return;
        }
        let mut record = json!({
            "version": "1",
            "deploymentid": self.node_info.deployment,
            "time": iso8601(Timestamp::from_millis(clock_ms())),
            "event": "ilm:expiry",
            "trigger": "ilm:expiry",
            "api": { "name": "ILMExpiry", "bucket": bucket, "object": change.key },
            "requestNode": self.node_info.node,
            "tags": { "ilm-action": change.kind.as_str(), "ilm-rule-id": change.rule },
        });
        if let Some(version) = change.version {
            record["tags"]["version-id"] = version.to_string().into();
        }
        targets.iter().for_each(|target| target.push(&record));
    }

    /// Returns the audit and log targets that are configured or still have records.
    fn outboxes(&self) -> Vec<Arc<Outbox>> {
        let mut all = self.requests.in_use();
        all.extend(self.file.clone());
        all.extend(self.log.in_use());
        all
    }

    /// Waits briefly until the queued records are delivered, or else on disk.
    pub async fn flush(&self) {
        join_all(self.outboxes().iter().map(|target| target.flush())).await;
    }

    /// Returns the status of the audit and log targets.
    pub fn status(&self) -> Vec<LogTargetStatus> {
        let describe = |stats: OutboxStats| LogTargetStatus {
            name: stats.name,
            backlog: stats.queued,
            dead_letters: stats.dead_letters,
            dropped: stats.lost,
            is_dropping: stats.is_dropping,
        };
        let all = self.outboxes().into_iter();
        all.map(|outbox| describe(outbox.stats())).collect()
    }

    /// Applies an action to the records of a target. Returns `None` if this node has no such target.
    pub async fn manage(
        &self,
        name: &str,
        action: QueueAction,
        bucket: Option<String>,
        only_dead_letters: bool,
    ) -> Option<NodeBacklogReport> {
        let selection = RecordSelection {
            bucket,
            only_dead_letters,
            describe: describe_record,
        };
        // `admin config` writes a colon before the ID.
        let name = name.replacen(':', "_", 1);
        let mut report: Option<NodeBacklogReport> = None;
        for outbox in self.outboxes() {
            if outbox.name().eq_ignore_ascii_case(&name) {
                let more = outbox.manage(action, selection.clone()).await;
                report.get_or_insert_default().merge(more);
            }
        }
        report
    }

    /// Returns, for each webhook by name, whether its last delivery succeeded.
    pub fn webhooks(&self) -> BTreeMap<String, bool> {
        let mut all = self.requests.health();
        all.append(&mut self.log.health());
        all
    }

    /// Returns the delivery counters of each audit target.
    pub fn stats(&self) -> Vec<OutboxStats> {
        self.targets().iter().map(|target| target.stats()).collect()
    }

    /// Writes the delivery counters of each audit target and log webhook.
    pub fn write_metrics(&self, page: &mut Page) {
        if !page.covers(&[Scope::Cluster, Scope::Node]) {
            return;
        }
        let mut audit = page.rows(self.stats(), |stats| labels(&[("target_id", &stats.name)]));
        let help = "Audit records produced.";
        audit.counter("minio_audit_total_messages", help, |stats| stats.total);
        let help = "Audit records that were dropped or could not be delivered.";
        audit.counter("minio_audit_failed_messages", help, |stats| stats.lost);
        let name = "minio_audit_target_queue_length";
        let help = "Audit records waiting for delivery.";
        audit.gauge(name, help, |stats| stats.queued);
        let name = "sarsen_audit_target_dead_letters";
        let help = "Audit records that the target has refused, and that are kept for a retry.";
        audit.gauge(name, help, |stats| stats.dead_letters);

        let webhooks = Vec::from_iter(self.log.active().iter().map(|target| target.stats()));
        let mut log = page.rows(webhooks, |stats| labels(&[("name", &stats.name)]));
        let name = "minio_cluster_webhook_total_messages";
        log.counter(name, "Log lines produced.", |stats| stats.total);
        let name = "minio_cluster_webhook_failed_messages";
        let help = "Log lines that were dropped or could not be delivered.";
        log.counter(name, help, |stats| stats.lost);
        let name = "minio_cluster_webhook_queue_length";
        let help = "Log lines waiting for delivery.";
        log.gauge(name, help, |stats| stats.queued);
        let name = "minio_cluster_webhook_dead_letters";
        let help = "Log lines that the webhook has refused, and that are kept for a retry.";
        log.gauge(name, help, |stats| stats.dead_letters);
    }
}

/// Summarizes an audit record. A log line has only a time.
fn describe_record(record: &[u8]) -> UndeliveredEvent {
    let record: Value = serde_json::from_slice(record).unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    UndeliveredEvent {
        time: text(&record["time"]),
        name: text(&record["api"]["name"]),
        bucket: text(&record["api"]["bucket"]),
        key: text(&record["api"]["object"]),
        is_dead_letter: false,
    }
}

/// Forwards every log line to the log webhooks.
async fn forward_logs(
    mut subscription: Subscription<Arc<LogLine>>,
    node_info: NodeContext,
    targets: Arc<Outboxes>,
) {
    loop {
        let received = subscription.next().await;
        for target in targets.active() {
            match &received {
                BroadcastItem::Event(line) => target.push(&json!(line.to_log_entry(&node_info))),
                BroadcastItem::Missed(count) => target.record_lost(*count),
            }
        }
    }
}
