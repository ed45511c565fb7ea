//! `ready` and `ping`: whether a server is there.

use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use futures_util::future::join_all;
use http::Method;
use serde_json::{Map, Value, json};
use tokio::time::sleep;

use crate::admin::{Admin, field, items};
use crate::ask::Ask;
use crate::config::Alias;
use crate::error::Error;
use crate::server::Server;
use crate::session::Session;

const PAUSE: Duration = Duration::from_secs(1);

/// Waits until a server is ready.
#[derive(Args)]
pub(crate) struct Ready {
    /// The server.
    alias: String,
    /// Until it takes reads is enough.
    #[arg(long)]
    cluster_read: bool,
    /// Until its node could be stopped and the others would go on.
    #[arg(long)]
    maintenance: bool,
}

impl Ready {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let alias = session.remote(&self.alias)?.alias;
        let server = unsigned(session, &alias, &session.server(&alias)?.url())?;
        let path = match self.cluster_read {
            true => "minio/health/cluster/read",
            false => "minio/health/cluster",
        };
        let mut ask = Ask::service(Method::GET, path);
        if self.maintenance {
            ask = ask.query("maintenance", "true");
        }
        loop {
            let (record, line) = match server.ask_once(&ask).await {
                Ok(reply) => {
                    let number = |name| reply.header(name).parse().unwrap_or(0_u32);
                    let record = json!({
                        "alias": alias, "healthy": true, "maintenanceMode": self.maintenance, "error": null,
                        "writeQuorum": number("x-minio-write-quorum"), "healingDrives": number("x-minio-healing-drives"),
                    });
                    return session
                        .say
                        .tell(record, format!("The cluster '{alias}' is ready"));
                }
                Err(Error::Refused(refusal)) if refusal.status == 404 => {
                    return Err(Error::Refused(refusal));
                }
                Err(Error::Refused(_)) => (
                    json!({ "alias": alias, "healthy": false }),
                    format!("The cluster '{alias}' is not ready"),
                ),
                Err(error) => (
                    json!({ "alias": alias, "healthy": false, "error": error.to_string() }),
                    format!("The cluster is unreachable: {error}"),
                ),
            };
            session.say.tell(record, line)?;
            sleep(PAUSE).await;
        }
    }
}

/// Says how long a server takes to answer.
#[derive(Args)]
pub(crate) struct Ping {
    /// The server.
    alias: String,
    /// How often; without it, until it is stopped.
    #[arg(short, long, value_name = "TIMES")]
    count: Option<u32>,
    /// Stop after so many failures.
    #[arg(short, long, value_name = "TIMES")]
    error_count: Option<u32>,
    /// Stop, and succeed, as soon as it answers; with --distributed, as soon as all do.
    #[arg(short = 'x', long)]
    exit: bool,
    /// Ask each node by its own address. It takes the right to `admin info`.
    #[arg(short = 'a', long)]
    distributed: bool,
    /// Ask only the node that `admin info` calls so.
    #[arg(long, value_name = "HOST:PORT")]
    node: Option<String>,
    /// How many seconds to wait in between.
    #[arg(short, long, value_name = "SECONDS", default_value_t = 1)]
    interval: u64,
}

impl Ping {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let servers = self.servers(session).await?;
        let mut nodes: Vec<Pinged> = servers.into_iter().map(Pinged::new).collect();
        for number in 1..=u32::MAX {
            join_all(nodes.iter_mut().map(Pinged::ask)).await;
            let (records, lines): (Vec<Value>, Vec<String>) =
                nodes.iter().map(Pinged::last).unzip();
            let record = json!({ "counter": format!("{number:3}"), "servers": records });
            session.say.tell(record, lines.join("\n"))?;
            let is_given_up = |most| nodes.iter().any(|node| node.failed >= most);
            if self.is_content(&nodes)
                || self.error_count.is_some_and(is_given_up)
                || self.count == Some(number)
            {
                break;
            }
            sleep(Duration::from_secs(self.interval)).await;
        }
        if session.say.json {
            let totals: Map<String, Value> = nodes.iter().map(Pinged::total).collect();
            session.say.tell(json!({ "serverMap": totals }), "")?;
        }
        let failed: usize = nodes.iter().map(|node| node.failed as usize).sum();
        match failed == 0 || self.is_content(&nodes) {
            true => Ok(()),
            false => Err(Error::Incomplete(failed)),
        }
    }

    /// Whether the answers have come that somebody waits for, to whom earlier failures are no news.
    fn is_content(&self, nodes: &[Pinged]) -> bool {
        self.exit && nodes.iter().all(|node| node.error.is_none())
    }

    /// Who is asked.
    async fn servers(&self, session: &Session) -> Result<Vec<Arc<Server>>, Error> {
        let name = session.remote(&self.alias)?.alias;
        let server = session.server(&name)?;
        if !self.distributed && self.node.is_none() {
            return Ok(vec![unsigned(session, &name, &server.url())?]);
        }
        let info: Value = Admin::new(&server, Method::GET, "info").read().await?;
        let is_wanted = |node: &&Value| {
            self.node
                .as_ref()
                .is_none_or(|name| node["endpoint"] == name.as_str())
        };
        let wanted: Vec<&Value> = items(&info["servers"]).filter(is_wanted).collect();
        if let (Some(node), true) = (&self.node, wanted.is_empty()) {
            return Err(Error::Usage(format!(
                "`{node}` is no node: `admin info {name}` shows those that there are"
            )));
        }
        // A node that is alone knows where it listens, which need not be where it is reached.
        if items(&info["servers"]).count() <= 1 {
            return Ok(vec![unsigned(session, &name, &server.url())?]);
        }
        let scheme = if server.is_secure() { "https" } else { "http" };
        let node = |node| {
            let url = format!("{scheme}://{}", field(node, "endpoint"));
            unsigned(session, &name, &url)
        };
        wanted.into_iter().map(node).collect()
    }
}

/// A server as anybody sees it: older releases of MinIO refuse a probe that is signed.
fn unsigned(session: &Session, name: &str, url: &str) -> Result<Arc<Server>, Error> {
    session.probe(name, &Alias::new(url, "", "")).map(Arc::new)
}

/// A node, and how it has answered so far.
struct Pinged {
    server: Arc<Server>,
    asked: u32,
    failed: u32,
    least: Duration,
    most: Duration,
    sum: Duration,
    /// Of the last time.
    took: Duration,
    /// Likewise.
    error: Option<String>,
}

impl Pinged {
    fn new(server: Arc<Server>) -> Self {
        Self {
            server,
            asked: 0,
            failed: 0,
            least: Duration::MAX,
            most: Duration::ZERO,
            sum: Duration::ZERO,
            took: Duration::ZERO,
            error: None,
        }
    }

    async fn ask(&mut self) {
        let ask = Ask::service(Method::GET, "minio/health/live");
        let began = Instant::now();
        let answer = self.server.ask_once(&ask).await;
        self.took = began.elapsed();
        self.asked += 1;
        self.failed += u32::from(answer.is_err());
        self.least = self.least.min(self.took);
        self.most = self.most.max(self.took);
        self.sum += self.took;
        self.error = answer.err().map(|error| error.to_string());
    }

    /// The last answer, for programs and for people.
    fn last(&self) -> (Value, String) {
        let status = if self.error.is_none() {
            "ok "
        } else {
            "failed "
        };
        let error = self.error.as_deref().unwrap_or_default();
        let record = json!({ "endpoint": self.endpoint(), "status": status, "error": error, "time": millis(self.took) });
        let line = format!(
            "{:3}: {}   min={}   max={}   average={}   errors={}   roundtrip={}",
            self.asked,
            self.server.url(),
            millis(self.least),
            millis(self.most),
            millis(self.average()),
            self.failed,
            millis(self.took),
        );
        (record, line)
    }

    /// All answers, for programs, behind its host.
    fn total(&self) -> (String, Value) {
        let endpoint = self.endpoint();
        let record = json!({
            "endpoint": endpoint, "min": self.least.as_nanos(), "max": self.most.as_nanos(), "sum": self.sum.as_nanos(),
            "avg": self.average().as_nanos(), "errorCount": self.failed, "err": self.error.as_deref().unwrap_or_default(),
            "counter": self.asked,
        });
        (field(&endpoint, "Host").to_owned(), record)
    }

    fn average(&self) -> Duration {
        self.sum.checked_div(self.asked).unwrap_or_default()
    }

    fn endpoint(&self) -> Value {
        let url = self.server.url();
        let (scheme, host) = url.split_once("://").unwrap_or_default();
        json!({ "Scheme": scheme, "Host": host })
    }
}

fn millis(of: Duration) -> String {
    format!("{:.2}ms", of.as_secs_f64() * 1000.0)
}
