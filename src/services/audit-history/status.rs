//! Reports what the history holds, and what it lacks.

use std::collections::BTreeMap;

use admin_types::audit::{AuditCoverage, AuditNode, AuditRecord, AuditShare, AuditStatus};
use futures_util::future::BoxFuture;
use metrics_page::{Page, Scope};
use serde::{Deserialize, Serialize};

use crate::manifest::{Chain, Manifest};
use crate::seal::Head;
use crate::search::Query;
use crate::segment::SegmentInfo;
use crate::{Error, History, format_time};

/// The most entries in each list of a response.
pub(crate) const LIST_LEN_MAX: usize = 100;

/// What only a running node knows. Nodes send it to each other.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    pub(crate) status: AuditNode,
    /// When its process started.
    started_ms: u64,
    pub(crate) head: Option<Head>,
    clean_stops: Vec<Head>,
    /// The matches among its records in memory.
    pub(crate) records: Vec<AuditRecord>,
    /// The time of the oldest record in memory.
    oldest_ms: Option<u64>,
    /// The gaps that its manifest does not show yet.
    pub(crate) gaps: Vec<String>,
}

/// The report of each node, or why there is none, by address.
pub type NodeReports = BTreeMap<String, Result<NodeReport, String>>;

pub(crate) fn describe_segment(chain: &str, node: &str, segment: &SegmentInfo) -> String {
    let (from, to) = (segment.oldest_ms, segment.newest_ms);
    let (from, to) = (format_time(from), format_time(to));
    let (key, count) = (segment.key(chain), segment.records);
    format!("{count} records of {node} from {from} to {to} ({key})")
}

/// Describes a chain that is open, although no running process is known to write it.
pub(crate) fn describe_unclosed(
    chain: &str,
    manifest: &Manifest,
    reports: &NodeReports,
) -> Option<String> {
    let node = &manifest.node;
    let is_clean = |stop: &Head| stop.is_end_of(chain, manifest);
    let explains = |report: &NodeReport| match &report.head {
        _ if report.clean_stops.iter().any(is_clean) => true,
        Some(head) => head.chain == chain,
        // It may have stored its first batch after it made the report.
        None => report.status.node == *node && report.started_ms <= manifest.sealed_ms,
    };
    // An unreachable node has a warning of its own.
    let is_unreachable = reports.get(node).is_some_and(Result::is_err);
    let is_explained = is_unreachable || reports.values().flatten().any(explains);
    (manifest.is_open && !is_explained).then(|| {
        let sealed = format_time(manifest.sealed_ms);
        format!(
            "{node} crashed, or stopped without a write quorum, after {sealed}; the records of its \
             last seconds may be missing"
        )
    })
}

/// Sums each share over the nodes, and returns the largest first.
fn sum_shares(chains: &[Chain], cutoff_ms: u64) -> Vec<AuditShare> {
    let mut sums: BTreeMap<&str, AuditShare> = BTreeMap::new();
    for (name, share) in Chain::readable(chains).flat_map(|(_, it)| &it.shares) {
        let sum = sums.entry(name).or_default();
        sum.name.clone_from(name);
        sum.records += share.end.count.saturating_sub(share.start.count);
        sum.bytes += share.bytes;
        let is_shortened = share.removed_ms > cutoff_ms;
        let since = is_shortened.then(|| format_time(share.removed_ms.saturating_add(1)));
        sum.since = since.max(sum.since.take());
    }
    let mut shares = Vec::from_iter(sums.into_values());
    shares.sort_by_key(|share| u64::MAX - share.bytes);
    shares
}

impl History {
    /// Returns the state of recording on this node.
    pub fn node_status(&self) -> AuditNode {
        let error = self.progress.lock().error.clone();
        AuditNode {
            node: self.address.clone(),
            error,
            ..self.recorder.counters()
        }
    }

    /// Returns this node's part of a search, or without a query, of a status or verification.
    ///
    /// # Errors
    ///
    /// If the node is stopping.
    pub fn report(&self, query: Option<Query>) -> BoxFuture<'_, Result<NodeReport, Error>> {
        Box::pin(async move {
            let (rows, oldest_ms) = self.recorder.pending_rows();
            let records = match query.filter(|_| !rows.is_empty()) {
                Some(query) => self.search_pending(query, rows).await?,
                None => Vec::new(),
            };
            let head = self.progress.lock().head.clone();
            let clean_stops = self.progress.lock().clean_stops.clone();
            let gaps = self.recorder.pending_gaps();
            Ok(NodeReport {
                status: self.node_status(),
                started_ms: self.recorder.started_ms,
                head,
                clean_stops,
                records,
                oldest_ms,
                gaps: gaps.iter().map(|gap| gap.describe(&self.address)).collect(),
            })
        })
    }

    /// Returns the size, the shares and the covered period.
    pub fn status(&self, reports: NodeReports) -> BoxFuture<'_, AuditStatus> {
        Box::pin(async move {
            let chains = self.read_chains().await;
            let readable = chains.as_deref().unwrap_or_default();
            let segments = || Chain::readable(readable).flat_map(|(_, it)| &it.segments);
            let mut shares = sum_shares(readable, self.cutoff_ms());
            shares.truncate(LIST_LEN_MAX);
            AuditStatus {
                records: segments().map(|it| u64::from(it.records)).sum(),
                segments: segments().count() as u64,
                bytes: segments().map(|it| u64::from(it.len)).sum(),
                bytes_max: self.size_max(),
                retention_secs: self.recorder.settings().retention.as_secs(),
                shares,
                coverage: self.coverage(&chains, &reports, &Query::default()),
                nodes: reports
                    .into_values()
                    .flatten()
                    .map(|it| it.status)
                    .collect(),
            }
        })
    }

    /// Returns the covered period, and what is missing from the period of `query`.
    pub(crate) fn coverage(
        &self,
        chains: &Result<Vec<Chain>, Error>,
        reports: &NodeReports,
        query: &Query,
    ) -> AuditCoverage {
        let cutoff_ms = self.cutoff_ms();
        let since_ms = query.since_ms.max(cutoff_ms);
        let until_ms = query.until_ms.unwrap_or(u64::MAX);
        let mut coverage = AuditCoverage::default();
        let (mut starts, mut gaps) = (Vec::new(), Vec::new());
        for (node, report) in reports {
            let Ok(report) = report else {
                coverage.unreachable_nodes.push(node.clone());
                continue;
            };
            if !report.status.is_enabled {
                coverage.disabled_nodes.push(node.clone());
            }
            starts.extend(report.oldest_ms);
            gaps.extend(report.gaps.iter().map(|gap| (u64::MAX, gap.clone())));
        }
        let chains = chains.as_deref().unwrap_or_else(|error| {
            coverage.unreadable.push(format!("stored records: {error}"));
            &[]
        });
        for Chain { name, manifest, .. } in chains {
            match manifest {
                Ok(manifest) => {
                    let live = manifest.segments.iter();
                    let live = live.filter(|segment| segment.newest_ms >= cutoff_ms);
                    starts.extend(live.map(|segment| segment.oldest_ms).min());
                    let met = manifest.gaps.iter();
                    let met = met.filter(|gap| gap.to_ms >= since_ms && gap.from_ms <= until_ms);
                    gaps.extend(met.map(|gap| (gap.to_ms, gap.describe(&manifest.node))));
                    if (cutoff_ms..=until_ms).contains(&manifest.sealed_ms) {
                        let unclosed = describe_unclosed(name, manifest, reports);
                        gaps.extend(unclosed.map(|text| (manifest.sealed_ms, text)));
                    }
                }
                Err(error) => coverage.unreadable.push(format!("chain {name}: {error}")),
            }
        }
        gaps.sort_unstable();
        let gaps = gaps.into_iter().rev().take(LIST_LEN_MAX);
        coverage.gaps = gaps.map(|(_, text)| text).collect();
        let start = starts.into_iter().min();
        coverage.since = start.map(|time_ms| format_time(time_ms.max(cutoff_ms)));
        let shares = sum_shares(chains, since_ms).into_iter();
        let shortened = shares.filter(|share| share.since.is_some());
        coverage.shortened = shortened.take(LIST_LEN_MAX).collect();
        coverage
    }

    /// Writes this node's counters.
    pub fn write_metrics(&self, page: &mut Page) {
        if !page.covers(&[Scope::Cluster, Scope::Node]) {
            return;
        }
        let status = self.node_status();
        let help = "Records that this node has added to the audit history.";
        page.counter("sarsen_audit_history_records_total", help, status.recorded);
        let help = "Records of the audit history that were dropped before they were stored.";
        page.counter("sarsen_audit_history_dropped_total", help, status.dropped);
        let help = "Records of the audit history that are only in memory.";
        page.gauge("sarsen_audit_history_pending_records", help, status.pending);
        let help = "Whether the last attempt to store records of the audit history failed.";
        let is_failing = u64::from(status.error.is_some());
        page.gauge("sarsen_audit_history_failing", help, is_failing);
    }
}
