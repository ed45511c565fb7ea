//! Real-time metrics: a stream of drive, host and network samples for admin clients.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_state::ClusterState;
use s3_types::{ErrorCode, Query, S3Error};
use serde_json::{Map, Value, json};
use tokio::sync::mpsc;
use tokio::time::sleep;
use tracing::Instrument;
use types::parse_duration;

use crate::context::AdminContext;
use crate::deployment::host_metrics::{HostMetrics, HostMetricsByNode, from_hundredths};
use crate::deployment::{Deployment, Drive, DriveState, Node};
use crate::kms::batch;
use crate::request::split_names;
use crate::response::streaming::stream_lines;
use crate::response::{AdminResponse, format_time};
use crate::unsupported;

// Bits of the `types` parameter. Other bits select features that Sarsen does not have.
const SCANS: u32 = 1;
const DRIVES: u32 = 1 << 1;
const JOBS: u32 = 1 << 3;
const REPLICATION: u32 = 1 << 4;
const NETWORK: u32 = 1 << 5;
const MEMORY: u32 = 1 << 6;
const CPU: u32 = 1 << 7;
const RPC: u32 = 1 << 8;
const SUPPORTED_KINDS: u32 = RPC | SCANS | DRIVES | JOBS | NETWORK | MEMORY | CPU;
/// The shortest interval between samples.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The parameters of a metrics stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MetricsRequest {
    kinds: u32,
    count: u64,
    interval: Duration,
    /// The nodes to include. An empty set selects all.
    nodes: BTreeSet<String>,
    drives: BTreeSet<String>,
    job: String,
    breakdown: Breakdown,
}

/// Whether to report per-node and per-drive metrics in addition to the totals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Breakdown {
    nodes: bool,
    drives: bool,
}

impl MetricsRequest {
    pub(crate) fn parse(query: &Query) -> Result<Self, S3Error> {
        let value = |name: &str| query.value(name).filter(|value| !value.is_empty());
        let number = |name: &str| value(name).map_or(Ok(0), str::parse::<u32>);
        let invalid = |_| ErrorCode::XMinioAdminInvalidArgument;
        let kinds = match number("types").map_err(invalid)? {
            0 => SUPPORTED_KINDS,
            REPLICATION => return Err(unsupported::feature_error(unsupported::TRACE_TYPE_MESSAGE)),
            kinds => kinds & SUPPORTED_KINDS,
        };
        if kinds == 0 {
            let reason = "Unsupported metric type. Metrics are available for drives, memory, CPU, \
                 network, RPC, scans and batch jobs.";
            return Err(S3Error::new(ErrorCode::XMinioAdminInvalidArgument, reason));
        }
        let interval = value("interval").map_or(Some(INTERVAL_MIN), parse_duration);
        let interval = interval.ok_or(ErrorCode::XMinioAdminInvalidArgument)?;
        let set = |name: &str| split_names(value(name).unwrap_or_default());
        Ok(Self {
            kinds,
            count: match number("n").map_err(invalid)? {
                0 => u64::MAX,
                count => u64::from(count),
            },
            interval: interval.max(INTERVAL_MIN),
            nodes: set("hosts"),
            drives: set("disks"),
            job: value("by-jobID").unwrap_or_default().to_owned(),
            breakdown: Breakdown {
                nodes: value("by-host") == Some("true"),
                drives: value("by-disk") == Some("true"),
            },
        })
    }

    /// Sends samples until the count is reached, the client disconnects or this node stops.
    async fn send_samples(
        self,
        deployment: Arc<dyn Deployment>,
        cluster_state: Arc<ClusterState>,
        sender: mpsc::Sender<Bytes>,
    ) {
        for number in 1..=self.count {
            let (hosts, nodes) = (deployment.host_metrics().await, deployment.nodes());
            let collected_at = format_time(cluster_state.now().as_millis());
            let mut sample = self.sample(&collected_at, &hosts, &nodes);
            if self.kinds & JOBS > 0 {
                let jobs = batch::metrics(&cluster_state.view(), &self.job);
                sample["aggregated"]["batchJobs"] =
                    json!({ "collected": collected_at, "Jobs": jobs });
            }
            sample["final"] = (number == self.count).into();
            if sender
                .send((sample.to_string() + "\n").into())
                .await
                .is_err()
                || number == self.count
            {
                return;
            }
            tokio::select! {
                () = sleep(self.interval) => {}
                () = sender.closed() => return,
                () = deployment.wait_for_shutdown() => return,
            }
        }
    }

    fn sample(&self, collected_at: &str, hosts: &HostMetricsByNode, nodes: &[Node]) -> Value {
        let is_selected = |name: &String| self.nodes.is_empty() || self.nodes.contains(name);
        let hosts = hosts.iter().filter(|(name, _)| is_selected(name));
        let hosts: Vec<(&String, &Result<HostMetrics, String>)> = hosts.collect();
        let nodes = nodes.iter().filter(|node| is_selected(&node.address));
        let drives = |node: &'_ Node| -> Vec<Drive> {
            let drives = node.drives.iter();
            let drives = drives
                .filter(|drive| self.drives.is_empty() || self.drives.contains(&drive.endpoint));
            drives.cloned().collect()
        };
        let drives: Vec<(&String, Vec<Drive>)> =
            nodes.map(|node| (&node.address, drives(node))).collect();
        let reported = hosts.iter().filter_map(|(_, hosts)| hosts.as_ref().ok());
        let reported: Vec<&HostMetrics> = reported.collect();
        let all: Vec<&Drive> = drives.iter().flat_map(|(_, drives)| drives).collect();
        let failed = hosts
            .iter()
            .filter_map(|(name, hosts)| Some(format!("{name}: {}", hosts.as_ref().err()?)));
        let mut sample = json!({
            "errors": failed.collect::<Vec<_>>(),
            "hosts": hosts.iter().map(|(name, _)| name).collect::<Vec<_>>(),
            "aggregated": self.aggregate(collected_at, &reported, &all),
        });
        if self.breakdown.nodes {
            let node = |(name, reported): &(&String, &Result<HostMetrics, String>)| {
                let hosts: Vec<&HostMetrics> = reported.as_ref().ok().into_iter().collect();
                let node_drives = drives.iter().filter(|(node, _)| node == name);
                let node_drives: Vec<&Drive> = node_drives.flat_map(|(_, drives)| drives).collect();
                (
                    (*name).clone(),
                    self.aggregate(collected_at, &hosts, &node_drives),
                )
            };
            sample["by_host"] = Value::Object(hosts.iter().map(node).collect());
        }
        if self.breakdown.drives && self.kinds & DRIVES > 0 {
            for (node, drives) in &drives {
                let reported = hosts
                    .iter()
                    .find(|(name, _)| name == node)
                    .and_then(|(_, reported)| reported.as_ref().ok());
                for drive in drives {
                    sample["by_disk"][&drive.endpoint] = disk(collected_at, drive, reported);
                }
            }
        }
        sample
    }

    /// Sums the metrics of the given nodes and drives.
    fn aggregate(&self, collected_at: &str, host: &[&HostMetrics], drives: &[&Drive]) -> Value {
        let sum = |field: fn(&HostMetrics) -> u64| host.iter().map(|host| field(host)).sum::<u64>();
        let kinds = [
            (
                SCANS,
                "scanner",
                json!({
                    "collected": collected_at,
                    "current_cycle": host.iter().map(|host| host.scrubs).max(),
                    "life_time_ops": { "ScanObject": sum(|host| host.objects_scanned) },
                }),
            ),
            (DRIVES, "disk", disks(collected_at, drives)),
            (RPC, "rpc", rpc_metrics(collected_at, host)),
            (
                NETWORK,
                "net",
                json!({
                    "collected": collected_at,
                    "netstats": { "rx_bytes": sum(|host| host.traffic[0]), "tx_bytes": sum(|host| host.traffic[1]) },
                }),
            ),
            (
                MEMORY,
                "mem",
                json!({
                    "collected": collected_at,
                    "memInfo": {
                        "total": sum(|host| host.memory.total),
                        "used": sum(|host| host.memory.total - host.memory.available.min(host.memory.total)),
                        "free": sum(|host| host.memory.free),
                        "available": sum(|host| host.memory.available),
                        "cache": sum(|host| host.memory.cached),
                    },
                }),
            ),
            (
                CPU,
                "cpu",
                json!({
                    "collected": collected_at,
                    "cpuCount": sum(|host| host.processors as u64),
                    "loadStat": {
                        "load1": from_hundredths(sum(|host| host.load[0])),
                        "load5": from_hundredths(sum(|host| host.load[1])),
                        "load15": from_hundredths(sum(|host| host.load[2])),
                    },
                    "timesStat": {
                        "cpu": "cpu-total",
                        "user": from_hundredths(sum(|host| host.cpu_time_ms[0]) / 10),
                        "system": from_hundredths(sum(|host| host.cpu_time_ms[1]) / 10),
                        "idle": from_hundredths(sum(|host| host.cpu_time_ms[2]) / 10),
                    },
                }),
            ),
        ];
        let selected = kinds.into_iter().filter(|(kind, ..)| self.kinds & kind > 0);
        let selected = selected.map(|(_, name, value)| (name.to_owned(), value));
        Value::Object(selected.collect::<Map<_, _>>())
    }
}

/// Names of the block device counters, in kernel order. MinIO's clients expect the misspellings.
const IO_STAT_NAMES: &str = "read_ios read_merges read_sectors read_ticks write_ios write_merges wrte_sectors write_ticks current_ios \
    total_ticks req_ticks discard_ios discard_merges discard_secotrs discard_ticks flush_ios flush_ticks";

fn disk(collected_at: &str, drive: &Drive, node: Option<&HostMetrics>) -> Value {
    let mut disk = disks(collected_at, &[drive]);
    if let Some(stats) = node.and_then(|node| node.drives.get(&drive.path)) {
        disk["iostats"] = IO_STAT_NAMES
            .split(' ')
            .zip(stats.io.iter().copied())
            .collect();
    }
    disk
}

/// Summarizes the connectivity from the given nodes to their peers.
fn rpc_metrics(collected_at: &str, hosts: &[&HostMetrics]) -> Value {
    let all = || hosts.iter().flat_map(|host| &host.pings);
    let to = |only: Option<&String>| {
        let pings = || {
            all()
                .filter(|(to, _)| only.is_none_or(|only| only == *to))
                .map(|(_, ping)| *ping)
        };
        let slowest_ms = pings()
            .flatten()
            .max()
            .map(|ping| ping.as_secs_f64() * 1000.0);
        let (up, down) = (
            pings().flatten().count(),
            pings().filter(Option::is_none).count(),
        );
        json!({ "collectedAt": collected_at, "connected": up, "disconnected": down, "lastPingMS": slowest_ms, "lastPongTime": (up > 0).then_some(collected_at) })
    };
    let mut links = to(None);
    let peers: BTreeSet<&String> = all().map(|(address, _)| address).collect();
    links["byDestination"] = peers
        .into_iter()
        .map(|address| (address, to(Some(address))))
        .collect();
    links
}

fn disks(collected_at: &str, drives: &[&Drive]) -> Value {
    let count_in = |state| drives.iter().filter(|drive| drive.state == state).count();
    json!({
        "collected": collected_at,
        "n_disks": drives.len(),
        "offline": count_in(DriveState::Offline),
        "healing": count_in(DriveState::Healing),
    })
}

/// Starts a metrics stream.
pub(crate) fn stream(
    request: MetricsRequest,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let deployment = Arc::clone(&ctx.deployment);
    stream_lines(&ctx.connection, || {
        let (sender, lines) = mpsc::channel(1);
        tokio::spawn(
            request
                .send_samples(deployment, Arc::clone(&ctx.cluster_state), sender)
                .in_current_span(),
        );
        lines
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deployment::NodeState;
    use crate::deployment::host_metrics::HostMemory;

    fn parse(query: &str) -> Result<MetricsRequest, ErrorCode> {
        MetricsRequest::parse(&Query::parse(query).unwrap()).map_err(|error| error.code)
    }

    fn node(name: &str, state: DriveState) -> Node {
        let drive = Drive {
            position: (0, 0, 0),
            endpoint: format!("http://{name}/d"),
            path: "/d".to_owned(),
            id: String::new(),
            state,
            space: None,
        };
        Node {
            address: name.to_owned(),
            state: NodeState::Online,
            report: None,
            drives: vec![drive],
        }
    }

    #[test]
    fn rejects_unsupported_or_invalid_parameters() {
        assert_eq!(parse("types=16"), Err(ErrorCode::NotImplemented));
        for invalid in ["types=x", "n=-1", "interval=5"] {
            assert_eq!(
                parse(invalid),
                Err(ErrorCode::XMinioAdminInvalidArgument),
                "{invalid}"
            );
        }
        let all = parse("types=511&n=0&interval=1ms&hosts=a:1,b:1").unwrap();
        assert_eq!(
            (all.kinds, all.count, all.interval),
            (SUPPORTED_KINDS, u64::MAX, INTERVAL_MIN)
        );
    }

    #[test]
    fn aggregates_and_breaks_down_by_host_and_drive() {
        let host = |total| HostMetrics {
            memory: HostMemory {
                total,
                ..HostMemory::default()
            },
            ..HostMetrics::default()
        };
        let all: HostMetricsByNode = [
            ("a:1", Ok(host(3))),
            ("b:1", Ok(host(4))),
            ("c:1", Err("gone".to_owned())),
        ]
        .map(|(name, host)| (name.to_owned(), host))
        .into();
        let nodes = [
            node("a:1", DriveState::Healthy),
            node("b:1", DriveState::Offline),
            node("c:1", DriveState::Offline),
        ];
        let sample = |query: &str| parse(query).unwrap().sample("T", &all, &nodes);
        let sum = sample("types=66");
        assert_eq!(sum["aggregated"]["mem"]["memInfo"]["total"], 7);
        assert_eq!(sum["aggregated"]["disk"]["offline"], 2);
        assert_eq!(sum["errors"], json!(["c:1: gone"]));
        assert!(sum["aggregated"].get("cpu").is_none() && sum.get("by_host").is_none());
        let detailed = sample("hosts=b:1,c:1&by-host=true&by-disk=true");
        assert_eq!(detailed["hosts"], json!(["b:1", "c:1"]));
        assert_eq!(detailed["by_host"]["b:1"]["mem"]["memInfo"]["total"], 4);
        assert_eq!(detailed["by_disk"]["http://b:1/d"]["offline"], 1);
    }
}
