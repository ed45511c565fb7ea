//! Small worlds from seeds: the real store, ledger and upkeep of several nodes on drives and a network in memory, in
//! one thread and without a clock. Everything that goes wrong is decided by the seed, and so the same seed repeats a
//! world to the last message. `README.md` beside this says what is asked of each world.

#![expect(clippy::unwrap_used, reason = "a test may fail")]

mod availability;
mod clients;
mod drives;
mod encryption;
mod entropy;
mod handles;
#[path = "../../../store/tests/objects/linear.rs"]
mod linear;
mod mutants;
mod nemesis;
mod net;
mod node;
mod node_loss;
mod operators;
mod oracles;
mod rng;
mod transport;
mod versions;
mod world;

use std::ops::Range;
use std::process::{self, Command};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::Builder;
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use crate::mutants::{CAUGHT, CAUGHT_BY_NODE_LOSS, CAUGHT_ELSEWHERE, Mutant, RARELY_CAUGHT};
use crate::node_loss::{SHAPES, Shape};
use crate::world::{Plan, run};

/// As many are played each time, unless `SARSEN_SIM_WORLDS` says otherwise.
const DEFAULT_RUNS: u64 = 500;
/// The default number of node loss simulations.
const NODE_LOSS_SEEDS: u64 = 10;
/// After so many that went wrong there is enough to do.
const FAILURES_MAX: usize = 20;
/// More worlds than any mutant needs.
const MUTANT_SEARCH_RUNS_MAX: u64 = 10_000;
/// Bytes of the heap that may outlast a world: what a process or a thread makes once, which is some 500.
const LEAKED_BYTES_MAX: i64 = 2 << 10;
/// Regression seeds. `README.md` in this directory describes the bug that each one found.
const REGRESSION_SEEDS: [u64; 19] = [
    134_154_788_678_073,
    3_746_309_295_346,
    23_418_312_994_780,
    7_000_022_185,
    45_953_495_280_189,
    161_186_479_539_512,
    233_819_489_765_514,
    88_614_572_431_265,
    900_000_004_269,
    920_000_001_186,
    920_000_063_982,
    246_397_366_800_041,
    246_397_366_807_350,
    930_000_001_092,
    940_000_005_138,
    950_000_009_391,
    73_643_256_412_249,
    199_608_578_835_105,
    271_188_690_765_203,
];

/// Plays the world of `SARSEN_SIM_SEED`, with the mutant of `SARSEN_SIM_MUTANT` if there is one. With
/// `SARSEN_SIM_SAY=1` the rooms say what they do, and with `SARSEN_SIM_LIES=1` a drive lies.
#[test]
#[expect(clippy::print_stderr, reason = "what happened is the result")]
fn replay_seed() {
    let Some(seed) = env_u64("SARSEN_SIM_SEED") else {
        return;
    };
    // That of a task would end the task alone.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        process::exit(1);
    }));
    if env_u64("SARSEN_SIM_SAY").is_some() {
        let subscriber = tracing_subscriber::fmt().without_time().with_ansi(false);
        let targets = Targets::new()
            .with_default(Level::DEBUG)
            .with_target("openraft", Level::ERROR);
        subscriber
            .with_max_level(Level::DEBUG)
            .finish()
            .with(targets)
            .init();
    }
    let plan = plan_from_env(seed, requested_mutant());
    // A thread that has drawn nothing yet.
    let handle = thread::spawn(move || {
        entropy::seed(seed);
        let mut trace = String::new();
        let heap = allocation_counter::measure(|| {
            let runtime = Builder::new_current_thread()
                .enable_time()
                .start_paused(true)
                .build();
            let runtime = runtime.unwrap();
            trace = runtime.block_on(run(plan)).unwrap_or_else(|error| {
                eprintln!("{error}");
                process::exit(1)
            });
            drop(runtime);
            // Forgets those that it has seen.
            crypto::detect_nonce_reuse();
        });
        let (bytes, blocks) = (heap.bytes_current, heap.count_current);
        // Who listens to the rooms keeps buffers.
        let leaks = bytes > LEAKED_BYTES_MAX && env_u64("SARSEN_SIM_SAY").is_none();
        let verdict = if leaks { "memory leaks: " } else { "" };
        eprintln!("{verdict}{bytes} bytes in {blocks} blocks are left after {trace}");
        process::exit(i32::from(leaks));
    });
    handle.join().unwrap()
}

/// Any world is a duel, or has a drive that lies, if that is asked for.
fn plan_from_env(seed: u64, mutant: Option<Mutant>) -> Plan {
    if env_u64("SARSEN_SIM_LOSS").is_some() {
        return node_loss_plan(seed, mutant);
    }
    let plan = match env_u64("SARSEN_SIM_DUELS").is_some()
        || mutant.is_some_and(Mutant::needs_lease_churn)
    {
        true => Plan::with_lease_churn(seed),
        false => Plan::new(seed),
    };
    Plan {
        mutant,
        loses_writes: plan.loses_writes || env_u64("SARSEN_SIM_LIES").is_some(),
        ..plan
    }
}

fn node_loss_plan(seed: u64, mutant: Option<Mutant>) -> Plan {
    Plan {
        mutant,
        ..Plan::node_loss(seed)
    }
}

fn all_mutants() -> impl Iterator<Item = Mutant> {
    let caught = CAUGHT
        .iter()
        .chain(RARELY_CAUGHT)
        .chain(CAUGHT_BY_NODE_LOSS)
        .map(|(mutant, _)| *mutant);
    caught.chain(CAUGHT_ELSEWHERE.iter().map(|(mutant, _)| *mutant))
}

/// Returns the mutant that `SARSEN_SIM_MUTANT` names.
fn requested_mutant() -> Option<Mutant> {
    let name = std::env::var("SARSEN_SIM_MUTANT").unwrap_or_default();
    all_mutants().find(|mutant| format!("{mutant:?}") == name)
}

/// Plays a world, and says what happened or what went wrong. In a process of its own: tokio chooses among what is
/// ready by how many runtimes and threads there were before.
fn run_in_subprocess(plan: &Plan) -> Result<String, String> {
    let mutant = plan.mutant.map(|mutant| format!("{mutant:?}"));
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "one_world", "--nocapture"])
        .env("SARSEN_SIM_SEED", plan.seed.to_string())
        .env("SARSEN_SIM_MUTANT", mutant.unwrap_or_default())
        .envs(plan.lease_churn.then_some(("SARSEN_SIM_DUELS", "1")))
        .envs(plan.loss.map(|_| ("SARSEN_SIM_LOSS", "1")))
        .output()
        .unwrap();
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    match output.status.success() {
        true => Ok(message),
        false => Err(message),
    }
}

/// What is asked of this program by a variable.
fn env_u64(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// A world that went wrong.
struct Failure {
    plan: Plan,
    error: String,
}

/// The CPU time of the worlds that have ended: `cutime` and `cstime` of proc_pid_stat(5), in hundredths of a second.
fn children_cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    let fields = stat.rsplit_once(')').unwrap().1.split_whitespace();
    let ticks = fields.skip(13).take(2).map(|it| it.parse::<u64>().unwrap());
    Duration::from_millis(10 * ticks.sum::<u64>())
}

/// Plays the worlds of these seeds on all cores until so many went wrong, but not for more CPU time than that. Says
/// how many it were, too. With `SARSEN_SIM_POOLS=1` only those in which slots move: one in six.
fn search(
    seeds: Range<u64>,
    cpu_budget: Duration,
    make_plan: impl Fn(u64) -> Plan + Sync,
    max_failures: usize,
) -> (u64, Vec<Failure>) {
    let (started, next) = (children_cpu_time(), AtomicU64::new(seeds.start));
    let (completed, failures) = (AtomicU64::new(0), Mutex::new(Vec::new()));
    let only_pools = env_u64("SARSEN_SIM_POOLS").is_some();
    let worker = || {
        while failures.lock().len() < max_failures {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            // The first one is played in any case.
            if seed >= seeds.end
                || seed > seeds.start && children_cpu_time() - started >= cpu_budget
            {
                return;
            }
            let plan = make_plan(seed);
            if only_pools && !plan.pools {
                continue;
            }
            if let Err(error) = run_in_subprocess(&plan) {
                failures.lock().push(Failure { plan, error });
            }
            completed.fetch_add(1, Ordering::Relaxed);
        }
    };
    thread::scope(|scope| {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        (0..cores).for_each(|_| drop(scope.spawn(worker)));
    });
    (completed.into_inner(), failures.into_inner())
}

#[test]
fn same_seed_produces_same_trace() {
    for seed in 0..20 {
        let [first, second] = [0; 2].map(|_| run_in_subprocess(&Plan::new(seed)));
        assert_eq!(first, second, "seed {seed}");
        assert!(first.unwrap().contains("messages"), "seed {seed}");
    }
}

/// The same worlds each time, or those from `SARSEN_SIM_FROM` on: `scripts/test` plays other ones for each
/// commit, and `scripts/soak` for each run. `SARSEN_SIM_CPU_S` ends it earlier on a slow machine, if it runs alone.
#[test]
#[expect(
    clippy::print_stdout,
    reason = "how many there were is part of the result"
)]
fn random_worlds_hold_invariants() {
    let from = env_u64("SARSEN_SIM_FROM").unwrap_or(0);
    let runs = env_u64("SARSEN_SIM_WORLDS").unwrap_or(DEFAULT_RUNS);
    let started = Instant::now();
    let cpu_budget = env_u64("SARSEN_SIM_CPU_S").map_or(Duration::MAX, Duration::from_secs);
    let (count, failures) = search(
        from..from + runs,
        cpu_budget,
        |seed| plan_from_env(seed, None),
        FAILURES_MAX,
    );
    println!(
        "{count} worlds from seed {from} on in {:.0?}",
        started.elapsed()
    );
    for Failure { plan, error } in &failures {
        println!("{plan:?}\nSARSEN_SIM_SEED={}: {error}", plan.seed);
    }
    assert!(failures.is_empty(), "{} worlds went wrong", failures.len());
}

/// Selects seeds like the test above. With `SARSEN_SIM_MUTANT`, it counts those that catch a mutant.
#[test]
#[expect(clippy::print_stdout, reason = "reports the failures per shape")]
fn keys_stay_available_after_node_loss() {
    let from = env_u64("SARSEN_SIM_FROM").unwrap_or(0);
    let seeds = from..from + env_u64("SARSEN_SIM_WORLDS").unwrap_or(NODE_LOSS_SEEDS);
    let cpu_budget = env_u64("SARSEN_SIM_CPU_S").map_or(Duration::MAX, Duration::from_secs);
    let make_plan = |seed| node_loss_plan(seed, requested_mutant());
    let (count, failures) = search(seeds, cpu_budget, make_plan, usize::MAX);
    for Failure { plan, error } in &failures {
        println!("{:?}, versioning {:?}", plan.loss.unwrap(), plan.versioning);
        println!("SARSEN_SIM_LOSS=1 SARSEN_SIM_SEED={}: {error}", plan.seed);
    }
    for shape in SHAPES {
        let has_shape = |seed: &u64| Shape::for_seed(*seed) == shape;
        let failed = failures
            .iter()
            .filter(|it| has_shape(&it.plan.seed))
            .count();
        let total = (from..from + count).filter(has_shape).count();
        println!("{shape:?}: {failed} of {total} seeds failed");
    }
    assert!(failures.is_empty(), "{} seeds failed", failures.len());
}

#[test]
fn node_loss_is_reproducible_from_its_seed() {
    let plan = Plan::node_loss(2);
    assert_eq!(run_in_subprocess(&plan), run_in_subprocess(&plan));
}

#[test]
fn regression_worlds_hold_invariants() {
    for seed in REGRESSION_SEEDS {
        run_in_subprocess(&Plan::new(seed))
            .unwrap_or_else(|error| panic!("SARSEN_SIM_SEED={seed}: {error}"));
    }
}

/// Each way to lose goes wrong in the world that is noted for it. After a change of what worlds are made of
/// another one may be the first: then that is told, to be noted.
#[test]
fn known_seeds_catch_mutants() {
    assert_caught(CAUGHT, plan_from_env);
}

/// Searches for the mutant that `SARSEN_SIM_RARE` selects, counting from 1.
#[test]
fn rare_mutant_is_caught() {
    if let Some(number) = env_u64("SARSEN_SIM_RARE") {
        let index = usize::try_from(number - 1).unwrap();
        assert_caught(&RARELY_CAUGHT[index..=index], plan_from_env);
    }
}

#[test]
fn node_loss_catches_its_mutants() {
    assert_caught(CAUGHT_BY_NODE_LOSS, node_loss_plan);
}

#[expect(clippy::print_stdout, reason = "the world is to be noted")]
fn assert_caught(mutants: &[(Mutant, u64)], make_plan: fn(u64, Option<Mutant>) -> Plan) {
    for (mutant, known_seed) in mutants {
        let seeds = *known_seed..known_seed + MUTANT_SEARCH_RUNS_MAX;
        let (_, found) = search(
            seeds,
            Duration::MAX,
            |seed| make_plan(seed, Some(*mutant)),
            1,
        );
        let found = found
            .first()
            .unwrap_or_else(|| panic!("{mutant:?} is not caught any more"));
        // Else any world that goes wrong by itself would do.
        let without = run_in_subprocess(&Plan {
            mutant: None,
            ..found.plan.clone()
        });
        assert!(without.is_ok(), "{mutant:?}: {without:?}");
        if found.plan.seed != *known_seed {
            println!(
                "{mutant:?} is caught by {}, and no more by {known_seed}",
                found.plan.seed
            );
        }
    }
}

/// Looks for worlds that catch each mutant anew, for so many seconds of CPU each as `SARSEN_SIM_HUNT` says.
#[test]
#[expect(clippy::print_stdout, reason = "the worlds are the result")]
fn find_mutant_seeds() {
    let Some(seconds) = env_u64("SARSEN_SIM_HUNT") else {
        return;
    };
    let from = env_u64("SARSEN_SIM_FROM").unwrap_or(0);
    let only = std::env::var("SARSEN_SIM_ONLY").unwrap_or_default();
    for mutant in all_mutants().filter(|mutant| format!("{mutant:?}").contains(&only)) {
        let cpu_budget = Duration::from_secs(seconds);
        let (count, failures) = search(
            from..u64::MAX,
            cpu_budget,
            |seed| plan_from_env(seed, Some(mutant)),
            1,
        );
        match failures.first() {
            Some(Failure { plan, error }) => {
                let message = error.lines().next().unwrap_or_default();
                let message: String = message.chars().take(100).collect();
                println!("(Mutant::{mutant:?}, {}), // {count}: {message}", plan.seed);
            }
            None => {
                let other_test = CAUGHT_ELSEWHERE
                    .iter()
                    .find(|(candidate, _)| *candidate == mutant);
                let other_test = other_test.map_or("", |(_, test)| test);
                println!("{mutant:?} was not caught in {count} worlds; {other_test}");
            }
        }
    }
}
