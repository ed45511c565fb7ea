//! Two holders at once, and a drive that is replaced by an empty one while they compete: ways 5, 6
//! and 7 as switches that are caught. Otherwise as in `contest`.
//!
//! A message reaches the drive that has the seat when it arrives. The successor is admitted by an
//! entry of a ledger, has the fences of that entry, joins, is rebuilt by the walk of whoever holds
//! the slots by then, and votes once the walk finds it sound. A holder that was replaced itself learns
//! nothing of it: who reads the ledger that far has read that it holds nothing.

use std::sync::Arc;
use std::time::Duration;

use drive::{Drive, Fence, LocalDrive, RebuildState, RecordsRequest, Status, VersionSelector};
use futures_util::future::{join_all, try_join_all};
use parking_lot::Mutex;
use store::{HealDepth, VerifiedDrive};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use types::Epoch;

use crate::drive_link::{Mutant, next_random};
use crate::fixture::{record_key, slot_of};
use crate::races::{
    ClientTimeouts, DamagePolicy, Grant, Harness, KeyHistory, Process, join_clients, report,
    rounds, run_round,
};
use crate::schedule::{Phase, Schedule, Sender, TakeOver};

/// Rounds without a switch.
const DEFAULT_ROUNDS: u64 = 8;
/// More rounds than any switch needs until it is caught.
const MAX_MUTANT_ROUNDS: u64 = 100;
/// Rounds that are played side by side.
const PARALLEL_ROUNDS: usize = 4;
/// Keys of a round.
const KEYS: u64 = 24;
/// The code: four drives.
const GEOMETRY: (u8, u8) = (2, 2);
/// How long clients wait: longer than any commit.
const TIMEOUTS: ClientTimeouts = ClientTimeouts {
    writes: Duration::from_millis(700),
    reads: Duration::from_millis(150),
};
/// When the newer holder takes over, if the drive is still there.
const TAKEOVER_DELAY: Duration = Duration::from_millis(10);
/// When the drive goes, at the earliest: whoever wrote and read by then did it with that drive.
const MIN_REMOVAL_DELAY: Duration = Duration::from_millis(25);
/// So long the holders of the contest try to rebuild the drive.
const REBUILD_TIMEOUT: Duration = Duration::from_millis(600);
/// So often the last holder does. Others are gone by then.
const MAX_REBUILD_ATTEMPTS: usize = 10;
/// So often a read is tried with all drives there.
const MAX_READ_ATTEMPTS: usize = 100;
/// And after this long again.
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

/// A time up to that many milliseconds.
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

    /// The ledger grants all slots.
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

    /// Sends clients to a holder.
    fn spawn_clients(
        &self,
        leaseholder: &Process,
        rng: &mut u64,
        clients: &mut JoinSet<Result<(), String>>,
    ) {
        for (history, plan) in self.histories.iter().zip(&self.schedule.plans) {
            let max_ops = if plan.single_op { 1 } else { 2 };
            for _ in 0..=next_random(rng) % max_ops {
                let (store, history) = (Arc::clone(&leaseholder.store), Arc::clone(history));
                let mut rng = next_random(rng) | 1;
                let mut contended = plan.contended;
                clients.spawn(async move {
                    for _ in 0..=next_random(&mut rng) % max_ops {
                        sleep(random_delay(&mut rng, 8)).await;
                        let choice = match std::mem::take(&mut contended) {
                            true => 2,
                            false => next_random(&mut rng) % 7,
                        };
                        history.run_op(&store, choice).await?;
                    }
                    Ok(())
                });
            }
        }
    }

    /// The drive goes, and its successor comes. `holder` has the newest grant.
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
            leaseholder.store.admit_drive(0, 0, Epoch::new(0, index));
        }
        sleep(random_delay(rng, 20)).await;
        if !next_random(rng).is_multiple_of(4) {
            let rebuilt = async { while !self.rebuild(leaseholder).await {} };
            // What cannot be decided yet is left to the last holder.
            let _ = timeout(REBUILD_TIMEOUT, rebuilt).await;
        }
        self.schedule.advance_to(Phase::Finished);
    }

    /// The entry that gives the seat to the successor.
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

    /// One walk. Says whether the successor votes by it.
    async fn rebuild(&self, leaseholder: &Process) -> bool {
        let drive = VerifiedDrive {
            set: 0,
            drive_index: usize::from(self.schedule.replaced_drive),
            membership: Epoch::new(0, self.cluster_state.lock().membership),
        };
        let mut scan = leaseholder.store.heal_scan(HealDepth::Records, None);
        while scan.step().await {}
        let verified = scan.verified_drives().contains(&drive);
        if verified {
            self.replacement
                .set_rebuild_state(RebuildState::InSync)
                .await
                .unwrap();
        }
        verified
    }

    /// Reads with each drive away.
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

    /// A third holder reads, and rebuilds the drive if nobody did: then it must come to vote.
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
            Err(format!("no read of {} is answered", history.key))
        };
        try_join_all(self.histories.iter().map(read_until_available)).await?;
        if self.replacement.status() == Status::Rebuilding {
            let mut tries = 0;
            while !self.rebuild(&last).await {
                tries += 1;
                if tries == MAX_REBUILD_ATTEMPTS {
                    return Err("the drive never comes to vote".to_owned());
                }
            }
            self.read_with_each_drive_offline(&last, next_random(rng))
                .await?;
        }
        Ok(())
    }
}

/// Raises a fence on a drive, past all posts.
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
    };
    drive.read_records(request).await.map(drop)
}

/// One contest over some keys. Says what went wrong.
async fn round(number: u64, mutant: Option<Mutant>) -> Result<(), String> {
    let mut rng = (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let scenario = Scenario::new(number, mutant, &mut rng);
    let mut clients = JoinSet::new();
    let older = scenario.start_leaseholder(Sender::Older);
    let stored = scenario.histories.iter().zip(&scenario.schedule.plans);
    let stored = stored.filter(|(_, plan)| plan.stored);
    join_all(stored.map(|(history, _)| history.write_initial(&older.store))).await;
    let maybe_partition = |leaseholder: &Process, rng: &mut u64| {
        if next_random(rng).is_multiple_of(4) {
            let drive_index =
                usize::try_from(next_random(rng)).unwrap() % scenario.harness.drives.len();
            leaseholder.set_partitioned(drive_index, true);
        }
    };
    maybe_partition(&older, &mut rng);
    scenario.schedule.advance_to(Phase::Racing);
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

/// Rounds on drives of their own until something is wrong.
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
