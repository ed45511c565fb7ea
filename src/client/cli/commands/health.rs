//! `ready` and `ping`: server health checks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use admin_types::routes::GetServerInfo;
use clap::Args;
use futures_util::future::join_all;
use http::Method;
use s3_client::{ApiRequest, S3Client, str_field};
use serde_json::{Map, Value, json};
use tokio::time::sleep;

use crate::config::Alias;
use crate::error::Error;
use crate::session::Session;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Arguments of `ready`.
#[derive(Args)]
pub(crate) struct ReadyArgs {
    /// Server alias.
    alias: String,
    /// Wait only until the cluster accepts reads.
    #[arg(long)]
    cluster_read: bool,
    /// Wait until this node can be stopped without making the cluster unavailable.
    #[arg(long)]
    maintenance: bool,
}

impl ReadyArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let alias = session.parse_remote(&self.alias)?.alias;
        let client = anonymous_client(session, &alias, &session.client(&alias)?.url())?;
        let path = if self.cluster_read {
            "minio/health/cluster/read"
        } else {
            "minio/health/cluster"
        };
        let mut request = ApiRequest::service(Method::GET, path);
        if self.maintenance {
            request = request.query("maintenance", "true");
        }
        loop {
            let (record, line) = match client.send_once(&request).await {
                Ok(response) => {
                    let number = |name| response.header(name).parse().unwrap_or(0_u32);
                    let record = json!({
                        "alias": alias, "healthy": true, "maintenanceMode": self.maintenance, "error": null,
                        "writeQuorum": number("x-minio-write-quorum"), "healingDrives": number("x-minio-healing-drives"),
                    });
                    return session
                        .output
                        .print(record, format!("The cluster '{alias}' is ready"));
                }
                Err(error) if error.is_not_found() => {
                    return Err(error.into());
                }
                Err(error @ s3_client::Error::Api(_)) => {
                    let mut line = format!("The cluster '{alias}' is not ready");
                    let reason = error.header("x-sarsen-write-error");
                    if !reason.is_empty() && !self.maintenance {
                        line += &format!(": {reason}");
                    }
                    (json!({ "alias": alias, "healthy": false }), line)
                }
                Err(error) => (
                    json!({ "alias": alias, "healthy": false, "error": error.to_string() }),
                    format!("The cluster is unreachable: {error}"),
                ),
            };
            session.output.print(record, line)?;
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Arguments of `ping`.
#[derive(Args)]
pub(crate) struct PingArgs {
    /// Server alias.
    alias: String,
    /// Number of pings (default: until interrupted).
    #[arg(short, long, value_name = "TIMES")]
    count: Option<u32>,
    /// Stop after this many failures.
    #[arg(short, long, value_name = "TIMES")]
    error_count: Option<u32>,
    /// Exit successfully once the server responds or, with --distributed, once all nodes do.
    #[arg(short = 'x', long)]
    exit: bool,
    /// Ping every node at its own address. Requires permission to run `admin info`.
    #[arg(short = 'a', long)]
    distributed: bool,
    /// Ping only this node, as named by `admin info`.
    #[arg(long, value_name = "HOST:PORT")]
    node: Option<String>,
    /// Seconds between pings.
    #[arg(short, long, value_name = "SECONDS", default_value_t = 1)]
    interval: u64,
}

impl PingArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let clients = self.targets(session).await?;
        let mut nodes: Vec<PingTarget> = clients.into_iter().map(PingTarget::new).collect();
        for number in 1..=u32::MAX {
            join_all(nodes.iter_mut().map(PingTarget::ping)).await;
            let (records, lines): (Vec<Value>, Vec<String>) =
                nodes.iter().map(PingTarget::last_result).unzip();
            let record = json!({ "counter": format!("{number:3}"), "servers": records });
            session.output.print(record, lines.join("\n"))?;
            let limit_reached = |limit| nodes.iter().any(|node| node.failed >= limit);
            if self.exit_condition_met(&nodes)
                || self.error_count.is_some_and(limit_reached)
                || self.count == Some(number)
            {
                break;
            }
            sleep(Duration::from_secs(self.interval)).await;
        }
        if session.output.json {
            let totals: Map<String, Value> = nodes.iter().map(PingTarget::summary).collect();
            session.output.print(json!({ "serverMap": totals }), "")?;
        }
        let failed: usize = nodes.iter().map(|node| node.failed as usize).sum();
        if failed == 0 || self.exit_condition_met(&nodes) {
            Ok(())
        } else {
            Err(Error::PartialFailure(failed))
        }
    }

    /// Returns whether `--exit` is set and every node responded. Earlier failures are then ignored.
    fn exit_condition_met(&self, nodes: &[PingTarget]) -> bool {
        self.exit && nodes.iter().all(|node| node.last_error.is_none())
    }

    /// Returns a client for each endpoint to ping.
    async fn targets(&self, session: &Session) -> Result<Vec<Arc<S3Client>>, Error> {
        let name = session.parse_remote(&self.alias)?.alias;
        let client = session.client(&name)?;
        if !self.distributed && self.node.is_none() {
            return Ok(vec![anonymous_client(session, &name, &client.url())?]);
        }
        let (info, _) = client.call(GetServerInfo).document().await?;
        let is_selected = |node: &&String| self.node.as_ref().is_none_or(|name| name == *node);
        let nodes = info.servers.iter().map(|node| &node.endpoint);
        let selected: Vec<&String> = nodes.filter(is_selected).collect();
        if let (Some(node), true) = (&self.node, selected.is_empty()) {
            return Err(Error::Usage(format!(
                "unknown node `{node}`: use `admin info {name}` to list nodes"
            )));
        }
        // A single node reports its listen address, which the client may be unable to reach.
        if info.servers.len() <= 1 {
            return Ok(vec![anonymous_client(session, &name, &client.url())?]);
        }
        let scheme = if client.is_secure() { "https" } else { "http" };
        let node = |node| anonymous_client(session, &name, &format!("{scheme}://{node}"));
        selected.into_iter().map(node).collect()
    }
}

/// Creates a client without credentials, because older MinIO releases reject signed health checks.
fn anonymous_client(session: &Session, name: &str, url: &str) -> Result<Arc<S3Client>, Error> {
    session
        .new_client(name, &Alias::new(url, "", ""))
        .map(Arc::new)
}

/// A node and its ping statistics.
struct PingTarget {
    client: Arc<S3Client>,
    sent: u32,
    failed: u32,
    min: Duration,
    max: Duration,
    sum: Duration,
    last_latency: Duration,
    last_error: Option<String>,
}

impl PingTarget {
    fn new(client: Arc<S3Client>) -> Self {
        Self {
            client,
            sent: 0,
            failed: 0,
            min: Duration::MAX,
            max: Duration::ZERO,
            sum: Duration::ZERO,
            last_latency: Duration::ZERO,
            last_error: None,
        }
    }

    async fn ping(&mut self) {
        let request = ApiRequest::service(Method::GET, "minio/health/live");
        let started = Instant::now();
        let response = self.client.send_once(&request).await;
        self.last_latency = started.elapsed();
        self.sent += 1;
        self.failed += u32::from(response.is_err());
        self.min = self.min.min(self.last_latency);
        self.max = self.max.max(self.last_latency);
        self.sum += self.last_latency;
        self.last_error = response.err().map(|error| error.to_string());
    }

    /// Returns the latest result as JSON and as text.
    fn last_result(&self) -> (Value, String) {
        let status = if self.last_error.is_none() {
            "ok "
        } else {
            "failed "
        };
        let error = self.last_error.as_deref().unwrap_or_default();
        let record = json!({ "endpoint": self.endpoint(), "status": status, "error": error, "time": format_millis(self.last_latency) });
        let line = format!(
            "{:3}: {}   min={}   max={}   average={}   errors={}   roundtrip={}",
            self.sent,
            self.client.url(),
            format_millis(self.min),
            format_millis(self.max),
            format_millis(self.average()),
            self.failed,
            format_millis(self.last_latency),
        );
        (record, line)
    }

    /// Returns the host and its overall statistics as JSON.
    fn summary(&self) -> (String, Value) {
        let endpoint = self.endpoint();
        let record = json!({
            "endpoint": endpoint, "min": self.min.as_nanos(), "max": self.max.as_nanos(), "sum": self.sum.as_nanos(),
            "avg": self.average().as_nanos(), "errorCount": self.failed, "err": self.last_error.as_deref().unwrap_or_default(),
            "counter": self.sent,
        });
        (str_field(&endpoint, "Host").to_owned(), record)
    }

    fn average(&self) -> Duration {
        self.sum.checked_div(self.sent).unwrap_or_default()
    }

    fn endpoint(&self) -> Value {
        let url = self.client.url();
        let (scheme, host) = url.split_once("://").unwrap_or_default();
        json!({ "Scheme": scheme, "Host": host })
    }
}

fn format_millis(duration: Duration) -> String {
    format!("{:.2}ms", duration.as_secs_f64() * 1000.0)
}
