//! Real-time metrics: a stream of drive, host and network samples for admin clients.

mod request;

use std::collections::BTreeSet;
use std::sync::Arc;

use admin_types::routes;
use bytes::Bytes;
use s3_types::S3Error;
use serde_json::{Map, Value, json};
use server_host::metrics::HostMetrics;
use server_node::local_node::LocalNode;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tracing::Instrument;

use self::request::MetricsRequest;
use self::request::metric_kinds::{CPU, DRIVES, JOBS, MEMORY, NETWORK, RPC, SCANS};
use crate::cluster::ClusterAdmin;
use crate::cluster::calls::{ByNode, NodeHandler, PEER_TIMEOUT};
use crate::cluster::status::{Drive, DriveState, Node};
use crate::context::AdminContext;
use crate::handler::Handler;
use crate::kms::batch::batch_job_metrics;
use crate::response::streaming::stream_lines;
use crate::response::{AdminResponse, format_time};

impl Handler for routes::StreamMetrics {
    fn validate(&self) -> Result<(), S3Error> {
        MetricsRequest::of(self).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let request = MetricsRequest::of(&self)?;
        stream_lines(&ctx.connection, || {
            let (sender, lines) = mpsc::channel(1);
            tokio::spawn(send_samples(request, Arc::clone(&ctx.admin), sender).in_current_span());
            lines
        })
    }
}

impl NodeHandler for routes::StreamMetrics {
    type Input = ();
    type Output = HostMetrics;

    async fn execute((): (), node: &LocalNode) -> Result<Self::Output, String> {
        Ok(node.host_metrics().await)
    }
}

impl ClusterAdmin {
    pub(crate) async fn host_metrics(&self) -> ByNode<HostMetrics> {
        self.ask_all::<routes::StreamMetrics>((), PEER_TIMEOUT)
            .await
    }
}

/// Sends samples until the count is reached, the client disconnects or this node stops.
async fn send_samples(
    request: MetricsRequest,
    admin: Arc<ClusterAdmin>,
    sender: mpsc::Sender<Bytes>,
) {
    let cluster_state = &admin.node.cluster_state;
    let mut draining = admin.node.draining.clone();
    for number in 1..=request.count {
        let hosts = admin.host_metrics().await;
        let collected_at = format_time(cluster_state.now().as_millis());
        let mut sample = sample(&request, &collected_at, &hosts, &admin.nodes());
        if request.kinds & JOBS > 0 {
            let jobs = batch_job_metrics(&cluster_state.view(), &request.job);
            sample["aggregated"]["batchJobs"] = json!({ "collected": collected_at, "Jobs": jobs });
        }
        sample["final"] = (number == request.count).into();
        if sender
            .send((sample.to_string() + "\n").into())
            .await
            .is_err()
            || number == request.count
        {
            return;
        }
        tokio::select! {
            () = sleep(request.interval) => {}
            () = sender.closed() => return,
            _ = draining.wait_for(|draining| *draining) => return,
        }
    }
}

fn sample(
    request: &MetricsRequest,
    collected_at: &str,
    hosts: &ByNode<HostMetrics>,
    nodes: &[Node],
) -> Value {
    let is_selected = |name: &String| request.nodes.is_empty() || request.nodes.contains(name);
    let hosts = hosts.iter().filter(|(name, _)| is_selected(name));
    let hosts: Vec<(&String, &Result<HostMetrics, String>)> = hosts.collect();
    let nodes = nodes.iter().filter(|node| is_selected(&node.address));
    let drives = |node: &'_ Node| -> Vec<Drive> {
        let drives = node.drives.iter();
        let drives = drives
            .filter(|drive| request.drives.is_empty() || request.drives.contains(&drive.endpoint));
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
        "aggregated": aggregate(request, collected_at, &reported, &all),
    });
    if request.by_node {
        let node = |(name, reported): &(&String, &Result<HostMetrics, String>)| {
            let hosts: Vec<&HostMetrics> = reported.as_ref().ok().into_iter().collect();
            let node_drives = drives.iter().filter(|(node, _)| node == name);
            let node_drives: Vec<&Drive> = node_drives.flat_map(|(_, drives)| drives).collect();
            (
                (*name).clone(),
                aggregate(request, collected_at, &hosts, &node_drives),
            )
        };
        sample["by_host"] = Value::Object(hosts.iter().map(node).collect());
    }
    if request.by_drive && request.kinds & DRIVES > 0 {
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
fn aggregate(
    request: &MetricsRequest,
    collected_at: &str,
    host: &[&HostMetrics],
    drives: &[&Drive],
) -> Value {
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
    let selected = kinds
        .into_iter()
        .filter(|(kind, ..)| request.kinds & kind > 0);
    let selected = selected.map(|(_, name, value)| (name.to_owned(), value));
    Value::Object(selected.collect::<Map<_, _>>())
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
        let up = pings().flatten().count();
        let down = pings().filter(Option::is_none).count();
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

/// Converts a value in hundredths to a floating-point number.
pub(crate) fn from_hundredths(value: u64) -> f64 {
    f64::from(u32::try_from(value).unwrap_or(u32::MAX)) / 100.0
}

#[cfg(test)]
mod tests {
    use s3_types::ErrorCode;
    use server_host::metrics::HostMemory;

    use super::*;

    fn parse(query: &str) -> Result<MetricsRequest, ErrorCode> {
        let request = crate::handler::parse_for_test(&format!("?{query}"))?;
        Ok(MetricsRequest::of(&request).unwrap())
    }

    fn node(name: &str, state: DriveState) -> Node {
        let drive = Drive {
            set: 0,
            index: 0,
            endpoint: format!("http://{name}/d"),
            path: "/d".to_owned(),
            id: String::new(),
            state,
            is_drained: false,
            shared_by: None,
            space: None,
        };
        Node {
            address: name.to_owned(),
            status: None,
            is_unused: false,
            drives: vec![drive],
        }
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
        let all: ByNode<HostMetrics> = [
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
        let sample = |query: &str| sample(&parse(query).unwrap(), "T", &all, &nodes);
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
