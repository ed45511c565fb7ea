//! Repeatedly crashes the server under load and checks that no acknowledged write is lost. See
//! `crash --help`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use clap::{Parser, Subcommand};
use cluster_tests::crash::operation::cases;
use cluster_tests::crash::oracle::Oracle;
use cluster_tests::crash::process::{CrashMode, FAKE_SYNC_TRACER, ServerProcess};
use cluster_tests::crash::steps::{self, Worker};
use cluster_tests::crash::syncs;
use cluster_tests::crash::verify::{close_uploads, verify};
use cluster_tests::crash::workload::{BUCKET, Cycle, Violation, lock, run_client};
use cluster_tests::load::body::{Bodies, splitmix};
use cluster_tests::load::connection::{Body, BodyHandling, Request};
use tokio::runtime::Builder;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Error context that identifies a failure to restart the server.
const RESTART_CONTEXT: &str = "restart";
/// Number of random keys verified after each crash, in addition to those just written.
const SAMPLED_KEYS: usize = 64;

/// Crash a real server under mixed load and verify its data. The last line reports the totals.
#[derive(Debug, Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Repeatedly `kill -9` a server that runs on four directories.
    Kill {
        #[command(flatten)]
        args: WorkloadArgs,
        /// Number of crash cycles.
        #[arg(long, default_value_t = 100)]
        cycles: u64,
        /// Directory for the drives d1 to d4 and the server log. Removed if all cycles pass.
        #[arg(long)]
        data: Option<PathBuf>,
    },
    /// Crash at every durability failpoint of every operation, with 0 to 3 drives past it.
    Steps(StepsArgs),
    /// Simulate a power cut on four XFS mounts, then `kill -9`. Requires root and xfs_io.
    Power {
        #[command(flatten)]
        args: WorkloadArgs,
        /// Number of power cuts.
        #[arg(long, default_value_t = 30)]
        cuts: u64,
        /// Directory with the mounts d1 to d4 and their images d1.img to d4.img.
        #[arg(long)]
        mounts: PathBuf,
        /// Whether the server's sync calls are executed or faked.
        #[arg(long, default_value = "done")]
        syncs: SyncMode,
    },
    /// Compare the write and sync calls of a PUT with a golden file. Requires strace.
    Syncs {
        /// The server's binary.
        #[arg(long)]
        server: PathBuf,
        /// Directory for the drives d1 to d4, the trace and the server log. Removed on success.
        #[arg(long)]
        data: PathBuf,
    },
}

#[derive(Debug, clap::Args)]
struct StepsArgs {
    /// The server's binary.
    #[arg(long)]
    server: PathBuf,
    /// Directory with one numbered subdirectory per server, each holding d1 to d4 and a log.
    /// Removed on success, except with --power.
    #[arg(long)]
    data: PathBuf,
    /// Simulate a power cut with each crash. d1 to d4 must be XFS mounts of the adjacent images
    /// d1.img to d4.img. Requires root and xfs_io.
    #[arg(long)]
    power: bool,
    /// Whether the server's sync calls are executed or faked.
    #[arg(long, default_value = "done")]
    syncs: SyncMode,
    /// Number of servers to run in parallel.
    #[arg(long, default_value_t = 4)]
    lanes: u64,
    /// Run only every Nth case, starting at an offset derived from the seed.
    #[arg(long, default_value_t = 1)]
    every: usize,
    /// Seed for the choice of cases and object contents.
    #[arg(long)]
    seed: Option<u64>,
}

#[derive(Debug, clap::Args)]
struct WorkloadArgs {
    /// The server's binary.
    #[arg(long)]
    server: PathBuf,
    /// Seed for keys, sizes, contents and delays. Request interleaving is not reproducible.
    #[arg(long)]
    seed: Option<u64>,
    /// Number of concurrent clients.
    #[arg(long, default_value_t = 8)]
    clients: u64,
    /// Maximum duration of the load before each crash, in milliseconds.
    #[arg(long, default_value_t = 600)]
    millis: u64,
}

/// How the server's `fsync` and `fdatasync` calls are handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum SyncMode {
    /// Execute syncs normally.
    Done,
    /// Use strace to report success without syncing. This control run must lose acknowledged
    /// writes, which shows that the test would detect a missing sync.
    Lied,
}

/// Selects the keys that a cycle verifies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum VerifyScope {
    /// The keys just written, plus a random sample.
    Sample,
    /// Every key of the run.
    All,
}

/// The state of a `kill` or `power` run.
struct CrashTest {
    args: WorkloadArgs,
    crash: CrashMode,
    syncs: SyncMode,
    server: ServerProcess,
    bodies: Bodies,
    oracle: Arc<Mutex<Oracle>>,
    rng: u64,
}

fn main() -> Result<()> {
    match Arguments::parse().command {
        Command::Kill { args, cycles, data } => {
            let default = format!("crash-{}", std::process::id());
            let dir = data.unwrap_or_else(|| std::env::temp_dir().join(default));
            let outcome = run_and_check(args, CrashMode::Kill, &dir, cycles);
            match &outcome {
                Ok(()) => fs::remove_dir_all(&dir)?,
                Err(_) => print_line(&format!("data kept in {}", dir.display())),
            }
            outcome
        }
        Command::Steps(args) => run_steps(&args),
        Command::Syncs { server, data } => {
            fs::create_dir_all(&data)?;
            let data = fs::canonicalize(data)?;
            let bodies = Bodies::new();
            let traced = ServerProcess::new(&server, &data)?;
            let runtime = Builder::new_multi_thread().enable_all().build()?;
            runtime.block_on(syncs::run(traced, &data, &bodies))?;
            print_line("the syncs of a PUT match the golden file");
            fs::remove_dir_all(data)?;
            Ok(())
        }
        Command::Power {
            args,
            cuts,
            mounts,
            syncs: SyncMode::Done,
        } => run_and_check(args, CrashMode::Power, &mounts, cuts),
        Command::Power {
            args, cuts, mounts, ..
        } => {
            let lost = run_test(args, CrashMode::Power, &mounts, SyncMode::Lied, cuts)?.lost;
            ensure!(
                lost > 0,
                "control run failed: {cuts} power cuts without syncs lost no data"
            );
            print_line(&format!(
                "control run: {lost} lost without syncs, as expected"
            ));
            Ok(())
        }
    }
}

fn run_steps(args: &StepsArgs) -> Result<()> {
    let seed = choose_seed(args.seed)?;
    let crash = if args.power {
        CrashMode::Power
    } else {
        CrashMode::Kill
    };
    let new_worker = |number: u64| {
        let dir = args.data.join(number.to_string());
        Worker::new(
            &args.server,
            &dir,
            crash,
            args.syncs == SyncMode::Lied,
            seed + number,
        )
    };
    let workers = (1..=args.lanes).map(new_worker).collect::<Result<_>>()?;
    let report = steps::run(workers, cases(args.every, seed), print_line);
    let report = report.with_context(|| format!("data kept in {}", args.data.display()))?;
    let mut crashes = 0;
    let mut missed = 0;
    for (operation, (crashed, unreached)) in &report.operations {
        print_line(&format!(
            "{operation}: {crashed} crashes, {unreached} failpoints not reached"
        ));
        crashes += crashed;
        missed += unreached;
    }
    let lost = report
        .violations
        .iter()
        .filter(|violation| matches!(violation, Violation::Inconsistent(_)));
    let lost = lost.count();
    let violations = report.violations.len();
    print_line(&format!(
        "{crashes} crashes, {missed} failpoints not reached, {lost} lost or wrong, {} refused",
        violations - lost
    ));
    match args.syncs {
        SyncMode::Done => ensure!(
            violations == 0,
            "violations found; data kept in {}",
            args.data.display()
        ),
        SyncMode::Lied => ensure!(
            lost > 0,
            "control run failed: no data was lost without syncs"
        ),
    }
    if crash == CrashMode::Kill {
        fs::remove_dir_all(&args.data)?;
    }
    Ok(())
}

fn choose_seed(given: Option<u64>) -> Result<u64> {
    let seed = match given {
        Some(seed) => seed,
        None => u64::from(SystemTime::now().duration_since(UNIX_EPOCH)?.subsec_nanos()),
    };
    print_line(&format!("seed {seed}"));
    Ok(seed)
}

fn run_and_check(args: WorkloadArgs, crash: CrashMode, dir: &Path, cycles: u64) -> Result<()> {
    let failed = run_test(args, crash, dir, SyncMode::Done, cycles)?.failed;
    ensure!(failed == 0, "{failed} of {cycles} cycles had violations");
    Ok(())
}

/// Cycle and violation counts of a run.
#[derive(Debug, Clone, Copy, Default)]
struct Counts {
    passed: u64,
    failed: u64,
    lost: usize,
    unavailable: usize,
}

fn run_test(
    args: WorkloadArgs,
    crash: CrashMode,
    dir: &Path,
    syncs: SyncMode,
    cycles: u64,
) -> Result<Counts> {
    let seed = choose_seed(args.seed)?;
    let bodies = Bodies::new();
    let mut test = CrashTest {
        server: ServerProcess::new(&args.server, dir)?,
        oracle: Arc::new(Mutex::new(Oracle::new(seed, bodies.clone()))),
        rng: seed,
        args,
        crash,
        syncs,
        bodies,
    };
    let mut builder = Builder::new_multi_thread();
    let runtime = builder.worker_threads(2).enable_all().build()?;
    let counts = runtime.block_on(test.run_cycles(cycles));
    test.server.check_log()?;
    counts
}

impl CrashTest {
    async fn run_cycles(&mut self, cycles: u64) -> Result<Counts> {
        self.server.spawn()?;
        self.server.wait_until_ready(&self.bodies).await?;
        self.create_bucket().await?;
        if self.syncs == SyncMode::Lied {
            // The bucket was created with real syncs. Fake all syncs from here on.
            self.server.kill()?;
            self.server
                .set_tracer(FAKE_SYNC_TRACER.map(str::to_owned).into());
            self.server.spawn()?;
            self.server.wait_until_ready(&self.bodies).await?;
        }
        let mut counts = Counts::default();
        for number in 1..=cycles {
            let scope = match number {
                last if last == cycles => VerifyScope::All,
                _ => VerifyScope::Sample,
            };
            let violations = match self.run_cycle(number, scope).await {
                Ok(violations) => violations,
                Err(error)
                    if self.syncs == SyncMode::Lied && error.to_string() == RESTART_CONTEXT =>
                {
                    print_line(&format!("cycle {number}: {error:#}: counted as data loss"));
                    counts.lost += 1;
                    counts.failed += 1;
                    break;
                }
                Err(error) => {
                    let log = self.server.log_path();
                    print_line(&format!("cycle {number}: {error:#}; see {}", log.display()));
                    let Counts { passed, failed, .. } = counts;
                    print_line(&format!("{passed} passed, {} failed", failed + 1));
                    bail!("the run ended early");
                }
            };
            for violation in violations.iter().take(20) {
                print_line(&format!("cycle {number}: {violation:?}"));
            }
            let newly_lost = violations
                .iter()
                .filter(|violation| matches!(violation, Violation::Inconsistent(_)));
            let newly_lost = newly_lost.count();
            counts.lost += newly_lost;
            counts.unavailable += violations.len() - newly_lost;
            if violations.is_empty() {
                counts.passed += 1;
            } else {
                counts.failed += 1;
            }
        }
        let lost = counts.lost;
        let unavailable = counts.unavailable;
        print_line(&format!("{lost} lost or wrong, {unavailable} refused"));
        print_line(&format!(
            "{} passed, {} failed",
            counts.passed, counts.failed
        ));
        Ok(counts)
    }

    async fn create_bucket(&self) -> Result<()> {
        let path = format!("/{BUCKET}");
        let request = Request {
            body: Body::Text(""),
            ..Request::new("PUT", &path)
        };
        let mut connection = self.server.connection(&self.bodies);
        let response = connection
            .round_trip(&request, BodyHandling::Collect)
            .await?;
        match response.status {
            200 => Ok(()),
            status => bail!(
                "failed to create the bucket: {status} {}",
                String::from_utf8_lossy(&response.body)
            ),
        }
    }

    /// Runs the workload, crashes and restarts the server, and returns the violations found.
    async fn run_cycle(&mut self, number: u64, scope: VerifyScope) -> Result<Vec<Violation>> {
        let cycle = Arc::new(Cycle {
            number,
            oracle: Arc::clone(&self.oracle),
            crashing: AtomicBool::new(false),
            acknowledged: AtomicU64::new(0),
            throttled: AtomicU64::new(0),
            violations: Mutex::new(Vec::new()),
        });
        let mut clients = JoinSet::new();
        for client in 0..self.args.clients {
            let rng = splitmix(&mut self.rng);
            let connection = self.server.connection(&self.bodies);
            clients.spawn(run_client(Arc::clone(&cycle), client, rng, connection));
        }
        let millis = 10 + splitmix(&mut self.rng) % self.args.millis.max(1);
        sleep(Duration::from_millis(millis)).await;
        cycle.crashing.store(true, Ordering::SeqCst);
        self.server.crash(self.crash)?;
        clients.join_all().await;
        self.server.spawn()?;
        // One restart in eight is itself interrupted.
        if splitmix(&mut self.rng).is_multiple_of(8) {
            sleep(Duration::from_micros(splitmix(&mut self.rng) % 60_000)).await;
            self.server.crash(self.crash)?;
            self.server.spawn()?;
        }
        let ready = self
            .server
            .wait_until_ready(&self.bodies)
            .await
            .context(RESTART_CONTEXT)?;
        let keys = self.keys_to_verify(scope);
        let mut connection = self.server.connection(&self.bodies);
        let mut oracle = lock(&self.oracle);
        let rng = &mut self.rng;
        let found = tokio::task::block_in_place(|| {
            tokio::runtime::Handle::current().block_on(async {
                let mut found = verify(&mut oracle, &mut connection, &keys).await;
                found.extend(close_uploads(&mut oracle, &mut connection, rng).await);
                found
            })
        });
        drop(oracle);
        let mut violations = std::mem::take(&mut *lock(&cycle.violations));
        violations.extend(found);
        print_line(&format!(
            "cycle {number}: {millis} ms, {} acknowledged, {} throttled, ready in {ready:?}, {} \
             keys read",
            cycle.acknowledged.load(Ordering::Relaxed),
            cycle.throttled.load(Ordering::Relaxed),
            keys.len(),
        ));
        Ok(violations)
    }

    fn keys_to_verify(&mut self, scope: VerifyScope) -> Vec<String> {
        let oracle = lock(&self.oracle);
        let keys = oracle.keys();
        if scope == VerifyScope::All {
            return keys;
        }
        let mut chosen: BTreeSet<_> = oracle.dirty_keys().into_iter().collect();
        for _ in 0..SAMPLED_KEYS {
            let index = splitmix(&mut self.rng) % (keys.len() as u64).max(1);
            chosen.extend(
                usize::try_from(index)
                    .ok()
                    .and_then(|index| keys.get(index))
                    .cloned(),
            );
        }
        chosen.into_iter().collect()
    }
}

#[expect(
    clippy::print_stdout,
    reason = "this tool reports its results on stdout"
)]
fn print_line(line: &str) {
    println!("{line}");
}
