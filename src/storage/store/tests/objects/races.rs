//! Races two leaseholders on real drives, and checks that protocol mutants are caught.
//!
//! In each round, two processes hold the same slot under different epochs and serve clients of one
//! key, with delayed messages and partitions. Either may then crash, and a third process reads with
//! all drives online and with each one offline. The clients' history must be linearizable:
//! acknowledged writes persist, `If-None-Match` has one winner, and reads never go back.
//!
//! Counterexamples 2, 9, 11 and 12 concern `quorum` or routing, and are mutants of that crate's
//! model. `drive_replacement` covers 5, 6 and 7.
//!
//! The round number is the seed, although threads and disks add nondeterminism.
//! `SARSEN_CONTEST_ROUNDS` and `SARSEN_CONTEST_FROM` select other rounds.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use drive::{Drive, LocalDrive, Options, RebuildState};
use parking_lot::Mutex;
use store::{Error, ForwardTransport, NoPeers, Store};
use tokio::runtime::Builder;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use types::{ByteRange, Epoch, Geometry};

use crate::drive_link::{DriveBay, DriveLink, Mutant, next_random};
use crate::fixture;
use crate::fixture::{
    Config, delete, drive_identity, find, get, grant, put, put_if_absent, put_params, try_put,
    with_transport,
};
use crate::linear::{ClientOp, Event, is_linearizable};
use crate::schedule::{Schedule, Sender};

/// The number of rounds without a mutant.
const DEFAULT_ROUNDS: u64 = 40;
/// Every mutant must be caught within this many rounds.
const MAX_MUTANT_ROUNDS: u64 = 600;
/// How often the final read is attempted with all drives online.
const MAX_READ_ATTEMPTS: usize = 100;
const TIMEOUTS: ClientTimeouts = ClientTimeouts {
    writes: Duration::from_millis(150),
    reads: Duration::from_millis(600),
};

/// Real drives in a temporary directory.
pub(crate) struct Harness {
    dir: PathBuf,
    pub(crate) drives: Vec<Arc<DriveBay>>,
    geometry: Geometry,
}

impl Drop for Harness {
    fn drop(&mut self) {
        self.drives.clear();
        // A leftover temporary directory is harmless.
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

/// The cluster state with which a leaseholder starts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Grant {
    pub(crate) epoch: u64,
    /// The set's membership index.
    pub(crate) membership: u64,
}

impl Harness {
    pub(crate) fn new(name: &str, data: u8, parity: u8) -> Self {
        let geometry = Geometry::new(data, parity).unwrap();
        let dir_name = format!("sarsen-contest-{}-{name}", std::process::id());
        let mut harness = Self {
            dir: std::env::temp_dir().join(dir_name),
            drives: Vec::new(),
            geometry,
        };
        let open =
            |drive_index| harness.format_drive(drive_index, drive_index + 1, RebuildState::InSync);
        // Format in parallel, because each drive syncs many directories.
        harness.drives = std::thread::scope(|scope| {
            let opening =
                (0..data + parity).map(|drive_index| scope.spawn(move || open(drive_index)));
            let opening: Vec<_> = opening.collect();
            let opened = opening.into_iter().map(|drive| drive.join().unwrap());
            opened.map(|drive| Arc::new(DriveBay::new(drive))).collect()
        });
        harness
    }

    /// Formats and opens an empty drive with the initial state `fresh`.
    pub(crate) fn format_drive(
        &self,
        drive_index: u8,
        number: u8,
        fresh: RebuildState,
    ) -> LocalDrive {
        let identity = drive_identity(drive_index, number);
        let path = self.dir.join(format!("d{number}"));
        std::fs::create_dir_all(&path).unwrap();
        let secret = drive::Secret::new(&[7; 32]);
        drive::format(&path, &identity, false, &secret, None).unwrap();
        let options = Options {
            initial_state: fresh,
            ..Options::new(secret)
        };
        LocalDrive::open(&path, &identity, &options).unwrap()
    }

    fn leaseholder(&self, epoch: u64, mutant: Option<Mutant>, seed: u64) -> Process {
        let grant = Grant {
            epoch,
            membership: 0,
        };
        self.start_leaseholder(grant, mutant, seed, None)
    }

    /// Starts a process that holds all slots.
    pub(crate) fn start_leaseholder(
        &self,
        Grant { epoch, membership }: Grant,
        mutant: Option<Mutant>,
        seed: u64,
        schedule: Option<(Arc<Schedule>, Sender)>,
    ) -> Process {
        let seed = seed * 64 + epoch * 8;
        let transport = Arc::new(NoPeers);
        let leaseholder = self.start_process(membership, mutant, seed, schedule, transport);
        grant(&leaseholder.store, epoch);
        leaseholder
    }

    /// Starts a process that holds no slot.
    pub(crate) fn start_process(
        &self,
        membership: u64,
        mutant: Option<Mutant>,
        seed: u64,
        schedule: Option<(Arc<Schedule>, Sender)>,
        transport: Arc<dyn ForwardTransport>,
    ) -> Process {
        let dead = Arc::new(AtomicBool::new(false));
        let link = |(drive_index, bay): (u64, &Arc<DriveBay>)| {
            Arc::new(DriveLink::new(
                bay,
                mutant,
                seed + drive_index,
                schedule.clone(),
                &dead,
            ))
        };
        let links: Vec<_> = (0..).zip(&self.drives).map(link).collect();
        let drives = links.iter().cloned();
        let config = Config {
            membership: Epoch::new(0, membership),
            ..Config::new(
                self.geometry,
                drives.map(|link| link as Arc<dyn Drive>).collect(),
            )
        };
        Process {
            store: Arc::new(config.start(with_transport(transport))),
            links,
            dead,
        }
    }
}

#[derive(Clone)]
pub(crate) struct Process {
    pub(crate) store: Arc<Store>,
    links: Vec<Arc<DriveLink>>,
    dead: Arc<AtomicBool>,
}

impl Process {
    /// Drops all of the process's messages in flight.
    pub(crate) fn crash(&self) {
        self.dead.store(true, Ordering::SeqCst);
    }

    pub(crate) fn set_partitioned(&self, drive_index: usize, offline: bool) {
        self.links[drive_index]
            .offline
            .store(offline, Ordering::SeqCst);
    }
}

/// How long clients wait.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClientTimeouts {
    /// A write that times out may still take effect.
    pub(crate) writes: Duration,
    pub(crate) reads: Duration,
}

/// Whether a write may fail with [`Error::Damaged`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DamagePolicy {
    Never,
    /// When a drive is removed, an interrupted write that is being completed may have too few
    /// shards. It never committed, so the next recovery read finds it void.
    Transient,
}

/// The client operations on one key in one round.
pub(crate) struct KeyHistory {
    pub(crate) key: String,
    timeouts: ClientTimeouts,
    damage: DamagePolicy,
    clock: AtomicU64,
    values: AtomicU64,
    events: Mutex<Vec<Event>>,
}

/// Returns the object content for a value. One in four needs shard files, and the others are
/// inline.
fn encode_value(value: u64) -> Vec<u8> {
    let repeated = if value.is_multiple_of(4) { 20_000 } else { 8 };
    value.to_le_bytes().repeat(repeated)
}

fn decode_value(bytes: &[u8]) -> Result<u64, String> {
    let first = bytes.first_chunk().ok_or("object is too short")?;
    let value = u64::from_le_bytes(*first);
    if encode_value(value) == bytes {
        Ok(value)
    } else {
        Err(format!("content of value {value} is corrupt"))
    }
}

impl KeyHistory {
    pub(crate) fn new(key: String, timeouts: ClientTimeouts, damage: DamagePolicy) -> Self {
        Self {
            key,
            timeouts,
            damage,
            clock: AtomicU64::new(1),
            values: AtomicU64::new(1),
            events: Mutex::default(),
        }
    }

    /// Writes and records the initial value.
    pub(crate) async fn write_initial(&self, store: &Store) {
        let started = self.now();
        put(store, &self.key, &encode_value(0)).await;
        let op = ClientOp::Put(0);
        let ended = Some(self.now());
        self.events.lock().push(Event { op, started, ended });
    }

    /// Fails if the recorded history is not linearizable.
    pub(crate) fn check_linearizable(&self) -> Result<(), String> {
        let events = self.events.lock();
        if is_linearizable(&events) {
            Ok(())
        } else {
            Err(format!("history is not linearizable: {events:#?}"))
        }
    }

    fn now(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::SeqCst)
    }

    /// Runs one operation and records its result.
    pub(crate) async fn run_op(&self, store: &Store, choice: u64) -> Result<(), String> {
        let value = self.values.fetch_add(1, Ordering::SeqCst);
        let bytes = encode_value(value);
        let started = self.now();
        let (attempted, result) = match choice {
            0 | 1 => {
                let put = put_params(bytes.len());
                let result = timeout(
                    self.timeouts.writes,
                    try_put(store, &self.key, &put, &bytes),
                )
                .await;
                (ClientOp::Put(value), result.map(|result| result.map(drop)))
            }
            2 | 3 => {
                let result = timeout(
                    self.timeouts.writes,
                    put_if_absent(store, &self.key, &bytes),
                )
                .await;
                (
                    ClientOp::PutIfAbsent(value),
                    result.map(|result| result.map(drop)),
                )
            }
            4 => {
                let result = timeout(self.timeouts.writes, delete(store, &self.key)).await;
                (ClientOp::Delete, result.map(|result| result.map(drop)))
            }
            _ => return self.read(store).await.map(drop),
        };
        let (op, ended) = match &result {
            Ok(Ok(())) => (attempted, Some(self.now())),
            Ok(Err(Error::PreconditionFailed)) => (ClientOp::PutIfAbsentFailed, Some(self.now())),
            _ => (attempted, None),
        };
        self.events.lock().push(Event { op, started, ended });
        match (result, self.damage) {
            (Ok(Err(Error::Damaged)), DamagePolicy::Never) => {
                Err(format!("{attempted:?}: damaged"))
            }
            _ => Ok(()),
        }
    }

    /// Reads the key and records the result. Returns `false` if the key was unavailable.
    pub(crate) async fn read(&self, store: &Store) -> Result<bool, String> {
        let started = self.now();
        let seen = match timeout(self.timeouts.reads, get_with_retry(store, &self.key)).await {
            Ok(Ok(bytes)) => Some(decode_value(&bytes)?),
            Ok(Err(Error::NoSuchKey)) => None,
            Ok(Err(Error::Damaged)) => return Err("a read finds too few shards".to_owned()),
            _ => return Ok(false),
        };
        let op = ClientOp::Get(seen);
        let ended = Some(self.now());
        self.events.lock().push(Event { op, started, ended });
        Ok(true)
    }
}

/// How often a version is looked up if its data disappears before it is read.
const MAX_LOOKUPS: usize = 4;

/// Reads like the S3 handler, which retries because a concurrently replaced version looks damaged.
async fn get_with_retry(store: &Store, key: &str) -> Result<Vec<u8>, Error> {
    let mut before = None;
    for _ in 1..MAX_LOOKUPS {
        let read = async {
            let found = find(store, key).await?;
            let seq = found.header.seq;
            let range = ByteRange::full(found.header.size);
            Ok((seq, fixture::read_range(found, range).await))
        };
        match read.await {
            Ok((seq, Err(Error::Damaged))) if before != Some(seq) => before = Some(seq),
            Ok((_, bytes)) => return bytes,
            // The record was removed before it could be read.
            Err(Error::Damaged) => {}
            Err(error) => return Err(error),
        }
    }
    get(store, key).await
}

/// Runs one race on one key. The error describes the violation.
async fn round(harness: &Harness, number: u64, mutant: Option<Mutant>) -> Result<(), String> {
    let mut rng = (number + 1).wrapping_mul(0x2545_f491_4f6c_dd1d) | 1;
    let history = Arc::new(KeyHistory::new(
        format!("k{number}"),
        TIMEOUTS,
        DamagePolicy::Never,
    ));
    let epoch = number * 4 + 1;
    let second = match mutant {
        Some(Mutant::SameEpoch) => epoch,
        _ => epoch + 1,
    };
    let older = harness.leaseholder(epoch, mutant, number);
    let newer = harness.leaseholder(second, mutant, number + 1_000_000);
    if next_random(&mut rng).is_multiple_of(2) {
        history.write_initial(&older.store).await;
    }
    for leaseholder in [&older, &newer] {
        if next_random(&mut rng).is_multiple_of(2) {
            let drive_index =
                usize::try_from(next_random(&mut rng)).unwrap() % harness.drives.len();
            leaseholder.set_partitioned(drive_index, true);
        }
    }
    let mut clients = JoinSet::new();
    for leaseholder in [&older, &newer, &older, &newer] {
        let store = Arc::clone(&leaseholder.store);
        let history = Arc::clone(&history);
        let mut rng = next_random(&mut rng) | 1;
        clients.spawn(async move {
            for _ in 0..3 {
                sleep(Duration::from_micros(next_random(&mut rng) % 8_000)).await;
                history.run_op(&store, next_random(&mut rng) % 7).await?;
            }
            Ok(())
        });
    }
    join_clients(clients, &older, &newer, &mut rng).await?;
    run_final_reads(harness, &history, epoch + 2, mutant).await?;
    history.check_linearizable()
}

/// Waits for all clients, then randomly crashes the leaseholders.
pub(crate) async fn join_clients(
    mut clients: JoinSet<Result<(), String>>,
    older: &Process,
    newer: &Process,
    rng: &mut u64,
) -> Result<(), String> {
    while let Some(result) = clients.join_next().await {
        result.map_err(|error| error.to_string())??;
    }
    if next_random(rng).is_multiple_of(2) {
        older.crash();
    }
    if next_random(rng).is_multiple_of(4) {
        newer.crash();
    }
    Ok(())
}

/// Reads through a third leaseholder: with one or no drive offline, then with each drive offline in
/// turn, and finally with all drives, which must succeed.
async fn run_final_reads(
    harness: &Harness,
    history: &KeyHistory,
    epoch: u64,
    mutant: Option<Mutant>,
) -> Result<(), String> {
    let last = harness.leaseholder(epoch, mutant, epoch);
    let drives = harness.drives.len();
    let first = usize::try_from(epoch).unwrap() % (drives + 1);
    for drive_index in [first].into_iter().chain(0..drives) {
        if drive_index < drives {
            last.set_partitioned(drive_index, true);
        }
        for _ in 0..3 {
            history.read(&last.store).await?;
        }
        if drive_index < drives {
            last.set_partitioned(drive_index, false);
        }
    }
    // A commit that stalled while a drive was offline is retried after a delay.
    for _ in 0..MAX_READ_ATTEMPTS {
        if history.read(&last.store).await? {
            return Ok(());
        }
        sleep(TIMEOUTS.writes).await;
    }
    Err("key stays unavailable with all drives online".to_owned())
}

/// Runs rounds on the same drives and returns the first violation.
fn find_violation(
    data: u8,
    parity: u8,
    mutant: Option<Mutant>,
    mut rounds: Range<u64>,
) -> Option<(u64, String)> {
    let harness = Harness::new(&format!("{data}{parity}{mutant:?}"), data, parity);
    rounds.find_map(|number| run_round(number, round(&harness, number, mutant)))
}

/// Runs a round on its own runtime and returns its violation, if any. Unfinished tasks are dropped
/// with the runtime.
pub(crate) fn run_round(
    number: u64,
    round: impl Future<Output = Result<(), String>>,
) -> Option<(u64, String)> {
    let runtime = Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    let violation = runtime.block_on(round).err();
    runtime.shutdown_background();
    violation.map(|message| (number, message))
}

#[expect(clippy::print_stdout, reason = "reports how many rounds were needed")]
pub(crate) fn report(mutant: Mutant, found: Option<(u64, String)>) {
    let (number, message) = found.unwrap_or_else(|| panic!("{mutant:?} was not caught"));
    let message = message.lines().next().unwrap_or_default();
    println!("{mutant:?}: caught in round {number}: {message}");
}

fn assert_caught(data: u8, parity: u8, mutant: Mutant) {
    report(
        mutant,
        find_violation(data, parity, Some(mutant), 0..MAX_MUTANT_ROUNDS),
    );
}

/// Returns the rounds to run without a mutant, which the environment can override.
pub(crate) fn rounds(default: u64) -> Range<u64> {
    let from_env = |name| std::env::var(name).ok().and_then(|text| text.parse().ok());
    let from = from_env("SARSEN_CONTEST_FROM").unwrap_or(0);
    from..from + from_env("SARSEN_CONTEST_ROUNDS").unwrap_or(default)
}

/// Asserts that no round without a mutant has a violation.
fn assert_linearizable(data: u8, parity: u8) {
    if let Some((number, message)) = find_violation(data, parity, None, rounds(DEFAULT_ROUNDS)) {
        panic!("round {number}: {message}");
    }
}

#[test]
fn two_leaseholders_are_linearizable_on_four_drives() {
    assert_linearizable(2, 2);
}

#[test]
fn two_leaseholders_are_linearizable_on_three_drives() {
    assert_linearizable(1, 2);
}

/// Every drive is needed to finish a write: see `faults`.
#[test]
fn two_leaseholders_are_linearizable_with_one_parity_shard() {
    assert_linearizable(3, 1);
}

#[test]
#[ignore = "scripts/soak races"]
fn unfenced_read_is_caught() {
    assert_caught(2, 2, Mutant::NoRaise);
}

#[test]
#[ignore = "scripts/soak races"]
fn unfenced_commit_is_caught() {
    assert_caught(2, 2, Mutant::NoFence);
}

#[test]
#[ignore = "scripts/soak races"]
fn dropping_older_record_on_commit_is_caught() {
    assert_caught(3, 1, Mutant::DropOlder);
}

#[test]
#[ignore = "scripts/soak races"]
fn hiding_unmarked_records_is_caught() {
    assert_caught(2, 2, Mutant::OnlyCommitted);
}

#[test]
#[ignore = "scripts/soak races"]
fn early_tombstone_collection_is_caught() {
    assert_caught(1, 2, Mutant::ForgetTombstone);
}

#[test]
#[ignore = "scripts/soak races"]
fn early_acknowledgement_is_caught() {
    assert_caught(2, 2, Mutant::AckEarly);
}

#[test]
#[ignore = "scripts/soak races"]
fn shared_epoch_is_caught() {
    assert_caught(2, 2, Mutant::SameEpoch);
}
