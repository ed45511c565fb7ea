//! Replaces a drive with an empty one while two leaseholders race, and checks that the mutants for
//! counterexamples 5, 6 and 7 are caught. The setup is otherwise that of `races`.
//!
//! A message reaches the drive that is attached when it arrives. The replacement is admitted by a
//! cluster state entry and fenced at its index. It counts toward quorum once the current
//! leaseholder's heal scan has verified it. A superseded leaseholder never learns of the admission,
//! because it would first have read that it lost its leases.

use std::sync::Arc;
use std::time::Duration;

use drive::{
    Drive, Fence, InlineFrames, LocalDrive, RebuildState, RecordsRequest, Status, VersionSelector,
};
use futures_util::future::{join_all, try_join_all};
use parking_lot::Mutex;
use store::VerifiedDrive;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use types::{DriveNumber, Epoch};

use crate::drive_link::{Mutant, next_random};
use crate::fixture::{record_key, slot_of};
use crate::races::{
    ClientTimeouts, DamagePolicy, Grant, Harness, KeyHistory, Process, join_clients, report,
    rounds, run_round,
};
use crate::schedule::{Phase, Schedule, Sender, TakeOver};

/// The number of rounds without a mutant.
const DEFAULT_ROUNDS: u64 = 8;
/// Every mutant must be caught within this many rounds.
const MAX_MUTANT_ROUNDS: u64 = 100;
/// How many rounds run in parallel.
const PARALLEL_ROUNDS: usize = 4;
/// The number of keys per round.
const KEYS: u64 = 24;
/// Data and parity shards.
const GEOMETRY: (u8, u8) = (2, 2);
/// How long clients wait: longer than any commit.
const TIMEOUTS: ClientTimeouts = ClientTimeouts {
    writes: Duration::from_millis(700),
    reads: Duration::from_millis(150),
};
/// The delay before a takeover that precedes the replacement.
const TAKEOVER_DELAY: Duration = Duration::from_millis(10);
/// The minimum delay before the drive is removed, so that early operations use it.
const MIN_REMOVAL_DELAY: Duration = Duration::from_millis(25);
/// How long the racing leaseholders try to rebuild the drive.
const REBUILD_TIMEOUT: Duration = Duration::from_millis(600);
/// How many heal scans the last leaseholder may need for the rebuild.
const MAX_REBUILD_ATTEMPTS: usize = 10;
/// How often the final read is attempted with all drives online.
const MAX_READ_ATTEMPTS: usize = 100;
const READ_RETRY_DELAY: Duration = Duration::from_millis(100);

struct FakeClusterState {
    index: u64,
    membership: u64,
}

struct Scenario {
    harness: Harness,
    schedule: Arc<Schedule>,
    histories: Vec<Arc<KeyHistory>>,
    cluster_state: Mutex<FakeClusterState>,
    replacement: Arc<LocalDrive>,
    mutant: Option<Mutant>,
    number: u64,
}

/// Returns a random duration below `millis` milliseconds.
fn random_delay(rng: &mut u64, millis: u64) -> Duration {
    Duration::from_micros(next_random(rng) % (millis * 1_000))
}

impl Scenario {
    fn new(number: u64, mutant: Option<Mutant>, rng: &mut u64) -> Self {
        let (data, parity) = GEOMETRY;
        let harness = Harness::new(&format!("replaced-{mutant:?}-{number}"), data, parity);
        let schedule = Schedule::new(rng, data + parity, KEYS);
        let state = match mutant {
            Some(Mutant::EmptyVotes) => RebuildState::InSync,
            _ => RebuildState::Rebuilding,
        };
        let history = |key: u64| {
            Arc::new(KeyHistory::new(
                key.to_string(),
                TIMEOUTS,
                DamagePolicy::Transient,
            ))
        };
        Self {
            replacement: Arc::new(harness.format_drive(schedule.replaced_drive, 77, state)),
            harness,
            schedule: Arc::new(schedule),
            histories: (0..KEYS).map(history).collect(),
            cluster_state: Mutex::new(FakeClusterState {
                index: 0,
                membership: 0,
            }),
            mutant,
            number,
        }
    }

    /// Starts a process and grants it all slots.
    fn start_leaseholder(&self, sender: Sender) -> Process {
        let grant = {
            let mut cluster_state = self.cluster_state.lock();
            cluster_state.index += 1;
            Grant {
                epoch: cluster_state.index,
                membership: cluster_state.membership,
            }
        };
        let schedule = Some((Arc::clone(&self.schedule), sender));
        self.harness
            .start_leaseholder(grant, self.mutant, self.number, schedule)
    }

    /// Starts clients on a leaseholder.
    fn spawn_clients(
        &self,
        leaseholder: &Process,
        rng: &mut u64,
        clients: &mut JoinSet<Result<(), String>>,
    ) {
        for (history, plan) in self.histories.iter().zip(&self.schedule.plans) {
            let max_ops = if plan.single_op { 1 } else { 2 };
            for _ in 0..=next_random(rng) % max_ops {
                let store = Arc::clone(&leaseholder.store);
                let history = Arc::clone(history);
                let mut rng = next_random(rng) | 1;
                let mut contended = plan.contended;
                clients.spawn(async move {
                    for _ in 0..=next_random(&mut rng) % max_ops {
                        sleep(random_delay(&mut rng, 8)).await;
                        let choice = if std::mem::take(&mut contended) {
                            2
                        } else {
                            next_random(&mut rng) % 7
                        };
                        history.run_op(&store, choice).await?;
                    }
                    Ok(())
                });
            }
        }
    }

    /// Replaces the drive. `leaseholder` must have the newest grant.
    async fn replace(&self, leaseholder: &Process, rng: &mut u64) {
        sleep(MIN_REMOVAL_DELAY + random_delay(rng, 10)).await;
        let bay = &self.harness.drives[usize::from(self.schedule.replaced_drive)];
        let _removed = bay.replace(None);
        let index = self.admit();
        for history in &self.histories {
            let fence = match self.mutant {
                Some(Mutant::FencesFromPeers) => self.random_peer_fence(history, rng).await,
                _ => Epoch::new(0, index),
            };
            let raised = raise_fence(&self.replacement, history, fence).await;
            raised.unwrap();
        }
        bay.replace(Some(Arc::clone(&self.replacement)));
        self.schedule.advance_to(Phase::Attached);
        sleep(random_delay(rng, 5)).await;
        if self.mutant != Some(Mutant::NoMembershipIndex) {
            leaseholder
                .store
                .admit_drive(DriveNumber::new(0), Epoch::new(0, index));
        }
        sleep(random_delay(rng, 20)).await;
        if !next_random(rng).is_multiple_of(4) {
            let rebuilt = async {
                while !self.rebuild(leaseholder).await {
                    // A round ends without any request if the leaseholder cannot reach the drive.
                    sleep(Duration::from_millis(1)).await;
                }
            };
            // An unfinished rebuild is left to the last leaseholder.
            let _ = timeout(REBUILD_TIMEOUT, rebuilt).await;
        }
        self.schedule.advance_to(Phase::Finished);
    }

    /// Admits the replacement and returns the index of that entry.
    fn admit(&self) -> u64 {
        let mut cluster_state = self.cluster_state.lock();
        if self.mutant != Some(Mutant::NoMembershipIndex) {
            cluster_state.index += 1;
            cluster_state.membership = cluster_state.index;
        }
        cluster_state.index
    }

    async fn random_peer_fence(&self, history: &KeyHistory, rng: &mut u64) -> Epoch {
        let drives = self.harness.drives.iter();
        let peers: Vec<_> = drives.filter_map(|bay| bay.local()).collect();
        let peer = usize::try_from(next_random(rng)).unwrap() % peers.len();
        match raise_fence(&peers[peer], history, Epoch::default()).await {
            Err(drive::Error::Fenced { stored }) => stored,
            other => other.map(|()| Epoch::default()).unwrap(),
        }
    }

    /// Runs one round of the rebuild. Returns whether that finished it.
    async fn rebuild(&self, leaseholder: &Process) -> bool {
        let drive = VerifiedDrive {
            drive: DriveNumber::new(self.schedule.replaced_drive.into()),
            membership_epoch: Epoch::new(0, self.cluster_state.lock().membership),
        };
        let verified = leaseholder
            .store
            .healer()
            .rebuild_all()
            .await
            .contains(&drive);
        if verified {
            self.replacement
                .set_rebuild_state(RebuildState::InSync)
                .await
                .unwrap();
        }
        verified
    }

    /// Reads all keys with each drive offline in turn.
    async fn read_with_each_drive_offline(
        &self,
        leaseholder: &Process,
        first: u64,
    ) -> Result<(), String> {
        let drives = self.harness.drives.len();
        let first = usize::try_from(first).unwrap() % drives;
        for drive_index in (first..drives).chain(0..first) {
            leaseholder.set_partitioned(drive_index, true);
            let reads = self
                .histories
                .iter()
                .map(|history| history.read(&leaseholder.store));
            try_join_all(reads).await?;
            leaseholder.set_partitioned(drive_index, false);
        }
        Ok(())
    }

    /// Reads through a third leaseholder, which must also finish any outstanding rebuild.
    async fn run_final_reads(&self, rng: &mut u64) -> Result<(), String> {
        let last = self.start_leaseholder(Sender::Last);
        self.read_with_each_drive_offline(&last, next_random(rng))
            .await?;
        let read_until_available = async |history: &Arc<KeyHistory>| {
            for _ in 0..MAX_READ_ATTEMPTS {
                if history.read(&last.store).await? {
                    return Ok(());
                }
                sleep(READ_RETRY_DELAY).await;
            }
            Err(format!("key {} stays unavailable", history.key))
        };
        try_join_all(self.histories.iter().map(read_until_available)).await?;
        if self.replacement.status() == Status::Rebuilding {
            let mut tries = 0;
            while !self.rebuild(&last).await {
                tries += 1;
                if tries == MAX_REBUILD_ATTEMPTS {
                    return Err("the rebuild never finishes".to_owned());
                }
            }
            self.read_with_each_drive_offline(&last, next_random(rng))
                .await?;
        }
        Ok(())
    }
}

/// Raises a fence directly on a drive, bypassing the links.
async fn raise_fence(
    drive: &LocalDrive,
    history: &KeyHistory,
    epoch: Epoch,
) -> Result<(), drive::Error> {
    let slot = slot_of(&history.key);
    let request = RecordsRequest {
        raise_fence: Some(Fence { slot, epoch }),
        slot,
        record_key: record_key(&history.key),
        selector: VersionSelector::Latest,
        frames: InlineFrames::All,
        membership: Epoch::default(),
    };
    drive.read_records(request).await.map(drop)
}

/// Runs one race on several keys. The error describes the violation.
async fn round(number: u64, mutant: Option<Mutant>) -> Result<(), String> {
    let mut rng = (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let scenario = Scenario::new(number, mutant, &mut rng);
    let mut clients = JoinSet::new();
    let older = scenario.start_leaseholder(Sender::Older);
    let stored = scenario.histories.iter().zip(&scenario.schedule.plans);
    let stored = stored.filter(|(_, plan)| plan.exists_initially);
    join_all(stored.map(|(history, _)| history.write_initial(&older.store))).await;
    let maybe_partition = |leaseholder: &Process, rng: &mut u64| {
        if next_random(rng).is_multiple_of(4) {
            let drive_index =
                usize::try_from(next_random(rng)).unwrap() % scenario.harness.drives.len();
            leaseholder.set_partitioned(drive_index, true);
        }
    };
    maybe_partition(&older, &mut rng);
    scenario.schedule.advance_to(Phase::Replacing);
    scenario.spawn_clients(&older, &mut rng, &mut clients);
    if scenario.schedule.take_over == TakeOver::After {
        scenario.replace(&older, &mut rng).await;
    } else {
        sleep(TAKEOVER_DELAY).await;
    }
    let newer = scenario.start_leaseholder(Sender::Newer);
    maybe_partition(&newer, &mut rng);
    scenario.spawn_clients(&newer, &mut rng, &mut clients);
    if scenario.schedule.take_over == TakeOver::Before {
        scenario.replace(&newer, &mut rng).await;
    }
    join_clients(clients, &older, &newer, &mut rng).await?;
    scenario.run_final_reads(&mut rng).await?;
    scenario
        .histories
        .iter()
        .try_for_each(|history| history.check_linearizable())
}

/// Runs each round on fresh drives and returns the first violation.
fn find_violation(mutant: Option<Mutant>, rounds: std::ops::Range<u64>) -> Option<(u64, String)> {
    let rounds: Vec<u64> = rounds.collect();
    let run = |number: u64| run_round(number, round(number, mutant));
    rounds.chunks(PARALLEL_ROUNDS).find_map(|batch| {
        std::thread::scope(|scope| {
            let threads = batch.iter().map(|number| scope.spawn(move || run(*number)));
            let threads: Vec<_> = threads.collect();
            let mut results = threads.into_iter().map(|handle| handle.join().unwrap());
            let found = results.find_map(|violation| violation);
            results.for_each(drop);
            found
        })
    })
}

fn assert_caught(mutant: Mutant) {
    report(mutant, find_violation(Some(mutant), 0..MAX_MUTANT_ROUNDS));
}

#[test]
fn history_is_linearizable_during_drive_replacement() {
    if let Some((number, message)) = find_violation(None, rounds(DEFAULT_ROUNDS)) {
        panic!("round {number}: {message}");
    }
}

#[test]
#[ignore = "scripts/soak races"]
fn empty_drive_in_quorum_is_caught() {
    assert_caught(Mutant::EmptyVotes);
}

#[test]
#[ignore = "scripts/soak races"]
fn copying_fences_from_peer_is_caught() {
    assert_caught(Mutant::FencesFromPeers);
}

#[test]
#[ignore = "scripts/soak races"]
fn rebuild_without_new_membership_index_is_caught() {
    assert_caught(Mutant::NoMembershipIndex);
}
