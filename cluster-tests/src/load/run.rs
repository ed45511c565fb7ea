//! Benchmarks one S3 operation over many connections on a few threads.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::runtime::{Builder, Runtime};
use tokio::task::LocalSet;

use super::body::{Bodies, VerifyMode, splitmix};
use super::connection::{Body, Connection, Endpoint};
use super::operation::perform;
use super::payload::{Payload, PayloadSigning};
use super::report::{Report, Stats, process_cpu};
use super::sign::Signer;
use super::socket::{TlsConfig, load_tls_config};

/// Endpoint and credential flags.
#[derive(Debug, Clone, clap::Args)]
pub struct ServerArgs {
    /// Server addresses. Connections are assigned to them round-robin.
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:9000")]
    pub address: Vec<SocketAddr>,
    /// Use TLS and trust the CA certificate in this file.
    #[arg(long, value_name = "FILE", value_parser = load_tls_config)]
    pub tls: Option<TlsConfig>,
    /// Access key.
    #[arg(long, env = "SARSEN_ROOT_USER", default_value = "benchuser")]
    pub access: String,
    /// Secret key.
    #[arg(long, env = "SARSEN_ROOT_PASSWORD", default_value = "benchsecret")]
    pub secret: String,
    /// For `run`, rotate through this many users, replacing `#` in the access key with 0, 1, 2 and
    /// so on.
    #[arg(long, default_value_t = 0)]
    pub users: usize,
    /// Region to sign for.
    #[arg(long, default_value = "us-east-1")]
    pub region: String,
    /// How bodies are signed.
    #[arg(long, value_enum, default_value = "unsigned")]
    pub payload: PayloadSigning,
}

impl ServerArgs {
    /// Creates the connection for client number `client`. It opens on first use.
    pub fn connection(&self, client: usize, bodies: &Bodies) -> Connection {
        let endpoint = Endpoint {
            address: self.address[client % self.address.len()],
            signer: Signer::new(&self.access, &self.secret, &self.region),
            payload: self.payload,
            tls: self.tls.clone(),
        };
        Connection::new(endpoint, bodies.clone())
    }

    /// Returns signers for the users assigned to one client.
    fn signers(&self, client: usize, clients: usize) -> Vec<Signer> {
        let signer = |user: usize| {
            Signer::new(
                &self.access.replace('#', &user.to_string()),
                &self.secret,
                &self.region,
            )
        };
        (client..self.users).step_by(clients).map(signer).collect()
    }
}

/// The operation to benchmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Op {
    /// Puts keys 0, 1, 2 …
    Put,
    /// As `put`, with one multipart upload per key. Each client sends its parts in sequence.
    Multipart,
    /// Uploads parts 1, 2, 3 … of key 0. `--query` names the upload.
    Part,
    /// Gets keys in scrambled order.
    Get,
    /// As `get`, for one part of each object at an unaligned offset.
    Range,
    /// As `get`, without bodies.
    Head,
    /// Deletes keys 0, 1, 2 …
    Delete,
    /// One page of a listing that starts after a scrambled key.
    Page,
    /// Any other request, as `--method` and the flags after it describe it. Cycles through the keys.
    Request,
}

/// Workload parameters.
#[derive(Debug, Clone, clap::Args)]
pub struct Workload {
    /// Bucket; it must exist.
    #[arg(long, default_value = "bench")]
    pub bucket: String,
    /// Prefix of the numbered keys.
    #[arg(long, default_value = "k")]
    pub prefix: String,
    /// Keys per pseudo-directory; 0 for none.
    #[arg(long, default_value_t = 0)]
    pub fan: u64,
    /// Number of the first key, for `put`, `multipart` and `delete`.
    #[arg(long, default_value_t = 0)]
    pub first: u64,
    /// Number of existing keys, for `get`, `range`, `head`, `page` and `request`.
    #[arg(long, default_value_t = 1)]
    pub keys: u64,
    /// Visit each of the first `--keys` keys at most once, in the random order of this seed.
    #[arg(long, value_name = "SEED", conflicts_with = "first")]
    pub shuffle: Option<u64>,
    /// Bytes per object.
    #[arg(long, default_value_t = 4096)]
    pub size: u64,
    /// Bytes per part, for `multipart`, `part` and `range`.
    #[arg(long, default_value_t = 8 << 20, value_parser = clap::value_parser!(u64).range(1..))]
    pub part_size: u64,
    /// Requests in flight.
    #[arg(long, default_value_t = 1)]
    pub clients: usize,
    /// Number of threads, at most one per client.
    #[arg(long, default_value_t = 2)]
    pub threads: usize,
    /// Stop after this many requests.
    #[arg(long)]
    pub ops: Option<u64>,
    /// Stop after this many seconds.
    #[arg(long)]
    pub seconds: Option<f64>,
    /// How closely bodies are compared.
    #[arg(long, value_enum, default_value = "sample")]
    pub check: VerifyMode,
    /// Use the body of this `/bucket/key` for every key, for example to verify copies.
    #[arg(long, value_name = "PATH")]
    pub source: Option<String>,
    /// For `put`, hash all `--ops` bodies before the clock starts.
    #[arg(long, requires = "ops", conflicts_with = "shuffle")]
    pub prehash: bool,
    /// A further header for `put` and `request`. The name must be in lower case.
    #[arg(long, value_name = "NAME:VALUE", value_parser = parse_header)]
    pub header: Vec<(String, String)>,
    /// The flags of `request`.
    #[command(flatten)]
    pub request: RequestArgs,
}

/// A request and its expected response.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct RequestArgs {
    /// HTTP method.
    #[arg(long, default_value = "GET")]
    pub method: String,
    /// Path to request instead of that of a key.
    #[arg(long)]
    pub path: Option<String>,
    /// Query: percent-encoded and sorted, every name with `=`.
    #[arg(long, default_value = "")]
    pub query: String,
    /// Body to send.
    #[arg(long)]
    pub body: Option<String>,
    /// Expected status.
    #[arg(long, default_value_t = 200)]
    pub status: u16,
    /// Text that the response must contain.
    #[arg(long, value_name = "TEXT")]
    pub expect: Option<String>,
    /// How often exactly the response must contain the text.
    #[arg(long, requires = "expect")]
    pub count: Option<usize>,
}

fn parse_header(text: &str) -> Result<(String, String)> {
    let (name, value) = text.split_once(':').context("expected NAME:VALUE")?;
    Ok((name.into(), value.into()))
}

impl Workload {
    /// Returns the request path of key number `index`.
    pub fn path(&self, index: u64) -> String {
        let Self { bucket, prefix, .. } = self;
        match self.fan {
            0 => format!("/{bucket}/{prefix}{index:08}"),
            fan => format!("/{bucket}/{prefix}{:05}/{:05}", index / fan, index % fan),
        }
    }

    /// Returns the seed of the body that belongs at `path`.
    pub fn seed(&self, bodies: &Bodies, path: &str) -> u64 {
        bodies.seed(self.source.as_deref().unwrap_or(path))
    }
}

/// State shared by all clients of a run.
struct RunState {
    server: ServerArgs,
    op: Op,
    workload: Workload,
    bodies: Bodies,
    /// The key numbers to visit, with `--shuffle`.
    order: Option<Vec<u64>>,
    /// The digests for each operation, with `--prehash`.
    payloads: Vec<Payload>,
    next: AtomicU64,
    clients: AtomicUsize,
}

/// An open connection, and the signers that it rotates through.
struct Client {
    connection: Connection,
    signers: VecDeque<Signer>,
}

/// Runs the benchmark. The measured time excludes connection setup.
///
/// # Errors
///
/// Fails if neither a request count nor a duration is set, or if a thread cannot start or
/// connect.
pub fn run(server: &ServerArgs, op: Op, workload: &Workload) -> Result<Report> {
    ensure!(
        workload.ops.is_some() || workload.seconds.is_some(),
        "specify --ops or --seconds"
    );
    let threads = workload.threads.clamp(1, workload.clients.max(1));
    let bodies = Bodies::new();
    let prehashed = workload.ops.filter(|_| workload.prehash).unwrap_or(0);
    let payloads = (0..prehashed).map(|number| {
        let seed = workload.seed(&bodies, &workload.path(workload.first + number));
        Payload::new(
            server.payload,
            &bodies,
            Body::generated(seed, workload.size),
        )
    });
    let shared = Arc::new(RunState {
        payloads: payloads.collect(),
        server: server.clone(),
        op,
        workload: workload.clone(),
        bodies,
        order: workload
            .shuffle
            .map(|seed| shuffle_keys(workload.keys, seed)),
        next: AtomicU64::new(0),
        clients: AtomicUsize::new(0),
    });
    let ready = Arc::new(Barrier::new(threads + 1));
    let mut workers = Vec::new();
    for index in 0..threads {
        let clients = workload.clients / threads + usize::from(index < workload.clients % threads);
        let shared = Arc::clone(&shared);
        let ready = Arc::clone(&ready);
        let body = move || worker(&shared, clients, &ready);
        workers.push(
            thread::Builder::new()
                .name(format!("load-{index}"))
                .spawn(body)?,
        );
    }
    ready.wait();
    let started = Instant::now();
    let cpu = process_cpu();
    let mut stats = Stats::default();
    for worker in workers {
        let part = worker.join().ok().context("a load thread panicked")??;
        stats.merge(part);
    }
    let wall = started.elapsed();
    let cpu = process_cpu().saturating_sub(cpu);
    let name = format!("{op:?}").to_lowercase();
    Ok(Report::new(
        &name,
        workload.size,
        workload.clients,
        wall,
        cpu,
        stats,
    ))
}

/// Returns the numbers below `count` in a random order.
fn shuffle_keys(count: u64, mut seed: u64) -> Vec<u64> {
    let mut keys: Vec<u64> = (0..count).collect();
    keys.sort_by_cached_key(|_| splitmix(&mut seed));
    keys
}

/// Runs `clients` connections on this thread until the work is done.
fn worker(shared: &Arc<RunState>, clients: usize, ready: &Barrier) -> Result<Stats> {
    let connected = connect_clients(shared, clients);
    // Also after a failure, because the other threads wait here.
    ready.wait();
    let (runtime, connections) = connected?;
    let deadline = shared
        .workload
        .seconds
        .map(|seconds| Instant::now() + Duration::from_secs_f64(seconds));
    let local = LocalSet::new();
    let tasks: Vec<_> = connections
        .into_iter()
        .map(|client| local.spawn_local(run_client(Arc::clone(shared), client, deadline)))
        .collect();
    runtime.block_on(local.run_until(async {
        let mut stats = Stats::default();
        for task in tasks {
            stats.merge(task.await?);
        }
        Ok(stats)
    }))
}

fn connect_clients(shared: &RunState, count: usize) -> Result<(Runtime, Vec<Client>)> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let mut clients = Vec::new();
    for _ in 0..count {
        let number = shared.clients.fetch_add(1, Ordering::Relaxed);
        let mut connection = shared.server.connection(number, &shared.bodies);
        let mut signers = VecDeque::from(shared.server.signers(number, shared.workload.clients));
        if let Some(first) = signers.pop_front() {
            connection.replace_signer(first);
        }
        runtime
            .block_on(connection.open())
            .context("failed to connect")?;
        clients.push(Client {
            connection,
            signers,
        });
    }
    Ok((runtime, clients))
}

async fn run_client(shared: Arc<RunState>, client: Client, deadline: Option<Instant>) -> Stats {
    let Client {
        mut connection,
        mut signers,
    } = client;
    let RunState {
        op,
        workload,
        bodies,
        ..
    } = &*shared;
    let mut stats = Stats::default();
    loop {
        let started = Instant::now();
        // Checked before a number is taken, so that the written keys have no gaps. Even the
        // shortest run performs one operation.
        let is_late = deadline.is_some_and(|deadline| started >= deadline);
        if is_late && shared.next.load(Ordering::Relaxed) > 0 {
            return stats;
        }
        let mut number = shared.next.fetch_add(1, Ordering::Relaxed);
        if workload.ops.is_some_and(|ops| number >= ops) {
            return stats;
        }
        if let Some(order) = &shared.order {
            let Some(&key) = usize::try_from(number).ok().and_then(|at| order.get(at)) else {
                return stats;
            };
            number = key;
        }
        if let Some(next) = signers.pop_front() {
            signers.push_back(connection.replace_signer(next));
        }
        let payload = shared.payloads.get(number as usize);
        match perform(&mut connection, *op, workload, bodies, number, payload).await {
            Ok(transferred) => {
                let micros = started.elapsed().as_micros();
                stats
                    .latencies_us
                    .push(u32::try_from(micros).unwrap_or(u32::MAX));
                stats.bytes += transferred.bytes;
                stats.keys += transferred.keys;
            }
            Err(failure) => stats.record_failure(failure),
        }
    }
}
