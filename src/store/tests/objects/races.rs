//! Two holders at once over four real drives, and every way to lose as a switch that is caught.
//!
//! Each round, two processes hold the same slot under different epochs and serve clients of one
//! key, over messages that are late, lost, or kept from a drive. Then one may die, and a third
//! reads: with all drives, and with each one away. What every client was told must be
//! linearizable, which says that an acknowledged write is there, that `If-None-Match` has one
//! winner, and that nothing flips. Ways 2, 9, 11 and 12 are decisions of `quorum` or of a router,
//! which its own model leaves out; for 5, 6 and 7 a drive is replaced meanwhile: see `replaced`.
//!
//! A round's number is its seed, as far as threads and disks let it repeat itself. More rounds, or
//! others, with `SARSEN_CONTEST_ROUNDS` and `SARSEN_CONTEST_FROM`.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use drive::{Drive, LocalDrive, Options, RebuildState};
use parking_lot::Mutex;
use store::{Error, ForwardTransport, NoPeers, SetConfig, Store};
use tokio::runtime::Builder;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use types::{ByteRange, Epoch, Geometry};

use crate::drive_link::{DriveBay, DriveLink, Mutant, next_random};
use crate::fixture::{
    self, delete, deployment, drive_identity, find, get, grant, put, put_if_absent, put_params,
    try_put,
};
use crate::linear::{ClientOp, Event, is_linearizable};
use crate::schedule::{Schedule, Sender};

/// Rounds without a switch.
const DEFAULT_ROUNDS: u64 = 40;
/// More rounds than any switch needs until it is caught.
const MAX_MUTANT_ROUNDS: u64 = 600;
/// So often a read is tried with all drives there.
const MAX_READ_ATTEMPTS: usize = 100;
/// How long clients wait.
const TIMEOUTS: ClientTimeouts = ClientTimeouts {
    writes: Duration::from_millis(150),
    reads: Duration::from_millis(600),
};

/// Real drives in a directory of their own.
pub(crate) struct Harness {
    dir: PathBuf,
    pub(crate) drives: Vec<Arc<DriveBay>>,
    geometry: Geometry,
}

impl Drop for Harness {
    fn drop(&mut self) {
        self.drives.clear();
        // The system's temporary directory is nobody's loss.
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

/// What the ledger says when a holder comes.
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
        // Side by side: a drive syncs its many directories.
        harness.drives = std::thread::scope(|scope| {
            let opening =
                (0..data + parity).map(|drive_index| scope.spawn(move || open(drive_index)));
            let opening: Vec<_> = opening.collect();
            let opened = opening.into_iter().map(|drive| drive.join().unwrap());
            opened.map(|drive| Arc::new(DriveBay::new(drive))).collect()
        });
        harness
    }

    /// A drive of that number and standing that was never written to.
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
        drive::format(&path, &identity, self.geometry, &secret, None).unwrap();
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

    /// A process that holds all slots.
    pub(crate) fn start_leaseholder(
        &self,
        Grant { epoch, membership }: Grant,
        mutant: Option<Mutant>,
        seed: u64,
        schedule: Option<(Arc<Schedule>, Sender)>,
    ) -> Process {
        let (seed, transport) = (seed * 64 + epoch * 8, Arc::new(NoPeers));
        let leaseholder = self.start_process(membership, mutant, seed, schedule, transport);
        grant(&leaseholder.store, epoch);
        leaseholder
    }

    /// A process that holds nothing yet.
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
        let config = SetConfig {
            deployment: deployment(),
            pool: 0,
            drives: drives.map(|link| link as Arc<dyn Drive>).collect(),
            nodes: Vec::new(),
            standard: self.geometry,
            reduced: self.geometry,
            membership: Epoch::new(0, membership),
        };
        Process {
            store: Arc::new(Store::new(deployment(), vec![config], transport)),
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
    /// What it sent and did not arrive yet never will.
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
    /// For a write. What its client then does not know may still happen.
    pub(crate) writes: Duration,
    pub(crate) reads: Duration,
}

/// Whether a write may be told of damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DamagePolicy {
    Never,
    /// A drive goes: what was found on it and is to be finished may then have too few shards. It was
    /// never committed; the next touch finds it void.
    Transient,
}

/// One key in one round: the line of time of what its clients do.
pub(crate) struct KeyHistory {
    pub(crate) key: String,
    timeouts: ClientTimeouts,
    damage: DamagePolicy,
    clock: AtomicU64,
    values: AtomicU64,
    events: Mutex<Vec<Event>>,
}

/// The bytes of a value: one in four has files of its own, the others ride in the log.
fn encode_value(value: u64) -> Vec<u8> {
    let repeated = if value.is_multiple_of(4) { 20_000 } else { 8 };
    value.to_le_bytes().repeat(repeated)
}

fn decode_value(bytes: &[u8]) -> Result<u64, String> {
    let first = bytes.first_chunk().ok_or("an object of no bytes")?;
    let value = u64::from_le_bytes(*first);
    match encode_value(value) == bytes {
        true => Ok(value),
        false => Err(format!("{value} is not whole")),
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

    /// What was there before.
    pub(crate) async fn write_initial(&self, store: &Store) {
        let started = self.now();
        put(store, &self.key, &encode_value(0)).await;
        let (op, ended) = (ClientOp::Put(0), Some(self.now()));
        self.events.lock().push(Event { op, started, ended });
    }

    /// Whether some order explains what was told.
    pub(crate) fn check_linearizable(&self) -> Result<(), String> {
        let events = self.events.lock();
        match is_linearizable(&events) {
            true => Ok(()),
            false => Err(format!("no order explains what was told: {events:#?}")),
        }
    }

    fn now(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::SeqCst)
    }

    /// Does one operation and writes down what was told.
    pub(crate) async fn run_op(&self, store: &Store, choice: u64) -> Result<(), String> {
        let value = self.values.fetch_add(1, Ordering::SeqCst);
        let (bytes, started) = (encode_value(value), self.now());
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

    /// Reads; `false` if nobody would say.
    pub(crate) async fn read(&self, store: &Store) -> Result<bool, String> {
        let started = self.now();
        let seen = match timeout(self.timeouts.reads, get_with_retry(store, &self.key)).await {
            Ok(Ok(bytes)) => Some(decode_value(&bytes)?),
            Ok(Err(Error::NoSuchKey)) => None,
            Ok(Err(Error::Damaged)) => return Err("a read finds too few shards".to_owned()),
            _ => return Ok(false),
        };
        let (op, ended) = (ClientOp::Get(seen), Some(self.now()));
        self.events.lock().push(Event { op, started, ended });
        Ok(true)
    }
}

/// How often a version is looked for whose bytes go between its being found and read.
const MAX_LOOKUPS: usize = 4;

/// Reads as the door does: a version that was replaced after it was found has lost its bytes and not
/// damaged them.
async fn get_with_retry(store: &Store, key: &str) -> Result<Vec<u8>, Error> {
    let mut before = None;
    for _ in 1..MAX_LOOKUPS {
        let read = async {
            let found = find(store, key).await?;
            let (seq, range) = (found.header.seq, ByteRange::full(found.header.size));
            Ok((seq, fixture::read_range(found, range).await))
        };
        match read.await {
            Ok((seq, Err(Error::Damaged))) if before != Some(seq) => before = Some(seq),
            Ok((_, bytes)) => return bytes,
            // Its row went, before it could be read.
            Err(Error::Damaged) => {}
            Err(error) => return Err(error),
        }
    }
    get(store, key).await
}

/// One contest over one key. Says what went wrong.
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
        let (store, history) = (Arc::clone(&leaseholder.store), Arc::clone(&history));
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

/// Waits until the clients of two holders are done. Then these may die.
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

/// A third holder reads: first with one drive away or with all, then with each one away, then
/// with all, when it must be told.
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
    // What could not be finished with a drive away is sent to it again in a while.
    for _ in 0..MAX_READ_ATTEMPTS {
        if history.read(&last.store).await? {
            return Ok(());
        }
        sleep(TIMEOUTS.writes).await;
    }
    Err("no read with all drives is answered".to_owned())
}

/// Rounds on the same drives until something is wrong.
fn find_violation(
    data: u8,
    parity: u8,
    mutant: Option<Mutant>,
    mut rounds: Range<u64>,
) -> Option<(u64, String)> {
    let harness = Harness::new(&format!("{data}{parity}{mutant:?}"), data, parity);
    rounds.find_map(|number| run_round(number, round(&harness, number, mutant)))
}

/// Plays a round, and says what went wrong in it. What is left under way at its end is dropped with its
/// runtime.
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

#[expect(
    clippy::print_stdout,
    reason = "how fast it is caught is part of the result"
)]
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

/// The rounds to be played without a switch: these, or those that the environment asks for.
pub(crate) fn rounds(default: u64) -> Range<u64> {
    let from_env = |name| std::env::var(name).ok().and_then(|text| text.parse().ok());
    let from = from_env("SARSEN_CONTEST_FROM").unwrap_or(0);
    from..from + from_env("SARSEN_CONTEST_ROUNDS").unwrap_or(default)
}

/// Two holders on real drives are one to their clients.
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
