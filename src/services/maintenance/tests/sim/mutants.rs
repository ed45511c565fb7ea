//! Injected bugs that the simulation must detect.
//!
//! Some disable a rule in production code, and the others alter the simulated drives, nodes or
//! network. `README.md` maps them to known bugs of other stores.

use std::sync::Arc;

use drive::{
    Commit, CommitAck, Discard, Drive, DriveFuture, Error, Fence, InlineFrames, MemoryDrive,
    RecordKey, RecordsRequest, VersionSelector,
};
use futures_util::FutureExt;
use quorum::ProtocolRule;
use types::{BucketId, Epoch, ObjectKey, RecordKind, Slot};

/// An injected bug, numbered as in `docs/internals/commit-protocol.md` where applicable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// Production code skips a rule.
    Disabled(ProtocolRule),
    /// Reads do not raise the drive's fence (counterexample 1).
    ReadWithoutFencing,
    /// Drives accept requests with a stale fence (commit rule 2, fencing).
    AcceptAnyFence,
    /// Drives drop older records when they store a newer one (counterexample 3).
    DropOlder,
    /// An empty replacement drive votes immediately (counterexample 5).
    EmptyVotes,
    /// A replacement drive copies a peer's fences instead of using the membership index
    /// (counterexample 6).
    FencesFromPeers,
    /// Drives drop tombstones immediately (counterexample 8).
    DropTombstones,
    /// A restarted process keeps its predecessor's lease (counterexample 10).
    RestartInEpoch,
    /// A forwarded request with an unknown outcome is sent again (counterexample 12).
    SendTwice,
    /// A commit is acknowledged before the drive has stored it.
    AckEarly,
    /// Drives acknowledge writes without syncing them.
    NoSync,
    /// Raft votes are not persisted.
    VoteNotSynced,
    /// A leaseholder confirms a drain before it knows that the bucket is being deleted.
    DrainWithoutCatchUp,
    /// Enabling versioning is acknowledged before all leaseholders have applied it.
    VersioningWithoutSync,
    /// A leaseholder enforces retention against its own clock, which may be wrong.
    OwnClock,
    /// A rebuild starts before the old row is sealed (counterexample 19).
    NoSeal,
    /// Drives serve the reads of nodes with an outdated row (counterexample 20).
    ReadAnyRow,
    /// The target of a copy keeps the records that its source has dropped (counterexample 22).
    CopyOnlyAdds,
    /// A copy misses what other nodes commit after its first round (counterexample 23).
    NoChangeLog,
    /// A copy omits the queue entries.
    CopyOmitsQueue,
}

/// Mutants, and a seed that catches each.
pub(crate) const CAUGHT: &[(Mutant, u64)] = &[
    (
        Mutant::Disabled(ProtocolRule::RollbackNeedsProof),
        55_000_000_110,
    ),
    (Mutant::Disabled(ProtocolRule::NewestFirst), 1),
    (
        Mutant::Disabled(ProtocolRule::CountOnlySuccesses),
        15_000_000_092,
    ),
    (Mutant::Disabled(ProtocolRule::FailureIsNotAbsence), 1),
    (
        Mutant::Disabled(ProtocolRule::NoPartialListing),
        159_000_000_265,
    ),
    (Mutant::Disabled(ProtocolRule::ListByQuorum), 36_000_000_106),
    (
        Mutant::Disabled(ProtocolRule::RepairCorruption),
        4_000_000_061,
    ),
    (Mutant::AcceptAnyFence, 85_000_000_295),
    (Mutant::DropOlder, 3),
    (Mutant::DropTombstones, 3),
    (Mutant::RestartInEpoch, 23_000_000_010),
    (Mutant::AckEarly, 30_000_000_037),
    (Mutant::NoSync, 3),
    (Mutant::VoteNotSynced, 13_000_000_009),
    (Mutant::VersioningWithoutSync, 2_000_000_033),
];

/// Mutants that simulations with moves catch, and a seed for each.
pub(crate) const CAUGHT_BY_MOVES: &[(Mutant, u64)] = &[
    (Mutant::NoSeal, 4_000_000_364),
    (Mutant::ReadAnyRow, 58_000_000_000),
    (Mutant::CopyOnlyAdds, 115),
    (Mutant::NoChangeLog, 0),
    (Mutant::CopyOmitsQueue, 5),
];

/// Mutants that simulations with object lock catch, and a seed for each.
pub(crate) const CAUGHT_BY_OBJECT_LOCK: &[(Mutant, u64)] = &[(Mutant::OwnClock, 5)];

/// Mutants that simulations with foreign versions catch, and a seed for each.
pub(crate) const CAUGHT_BY_FOREIGN_VERSIONS: &[(Mutant, u64)] = &[
    (Mutant::Disabled(ProtocolRule::FlagLateVersions), 0),
    (Mutant::Disabled(ProtocolRule::ReadPastLateVersions), 0),
    (Mutant::Disabled(ProtocolRule::ImportOnce), 0),
];

/// Mutants that simulations with the durable queue catch, and a seed for each.
pub(crate) const CAUGHT_BY_QUEUE: &[(Mutant, u64)] = &[
    (Mutant::Disabled(ProtocolRule::QueueDropNeedsProof), 0),
    (
        Mutant::Disabled(ProtocolRule::QueueLoadsBeforeDelivery),
        29_000_000_005,
    ),
    (
        Mutant::Disabled(ProtocolRule::QueueFollowsRecord),
        62_000_000_011,
    ),
    (
        Mutant::Disabled(ProtocolRule::QueueMovesWithSlot),
        16_000_000_013,
    ),
];

/// Likewise, for node loss simulations with the durable queue.
pub(crate) const CAUGHT_BY_QUEUE_WITH_NODE_LOSS: &[(Mutant, u64)] =
    &[(Mutant::Disabled(ProtocolRule::QueueRebuildsBeforeVoting), 2)];

/// Mutants that only one in hundreds or thousands of seeds catches, and where the search starts.
/// Protocol changes invalidate such seeds, so `scripts/soak mutants` runs these searches.
pub(crate) const RARELY_CAUGHT: &[(Mutant, u64)] = &[
    (
        Mutant::Disabled(ProtocolRule::UncheckedIsNotHealthy),
        7_000_000_439,
    ),
    (
        Mutant::Disabled(ProtocolRule::HealTakesKeyLock),
        109_000_001_231,
    ),
    (
        Mutant::Disabled(ProtocolRule::CollectInLaterEpoch),
        137_000_003_431,
    ),
    (
        Mutant::Disabled(ProtocolRule::DecideAndCommitInOneLease),
        18_000_002_077,
    ),
    (Mutant::ReadWithoutFencing, 14_000_000_859),
    (Mutant::EmptyVotes, 43_000_001_205),
    (Mutant::SendTwice, 147_000_001_514),
    (Mutant::DrainWithoutCatchUp, 19_000_001_442),
    (
        Mutant::Disabled(ProtocolRule::StaleRecordsAreVoid),
        9_000_003_784,
    ),
    // `store: abandoned_commit_is_caught` also catches it, in every CI run.
    (
        Mutant::Disabled(ProtocolRule::NeverAbandonCommit),
        477_000_002_874,
    ),
];

/// Mutants, and a seed of the node loss simulation that catches each.
pub(crate) const CAUGHT_BY_NODE_LOSS: &[(Mutant, u64)] = &[
    (Mutant::AckEarly, 9),
    (Mutant::Disabled(ProtocolRule::QuorumCoversNode), 11),
];

/// Mutants without a known seed, and the test that catches each. `README.md` describes the
/// schedules that they would need.
pub(crate) const CAUGHT_ELSEWHERE: &[(Mutant, &str)] = &[
    (
        Mutant::FencesFromPeers,
        "store: copying_fences_from_peer_is_caught",
    ),
    (
        Mutant::Disabled(ProtocolRule::RereadOnMismatch),
        "quorum: detects_mutant_that_skips_reread",
    ),
    (
        Mutant::Disabled(ProtocolRule::DiscardNeedsAllVotes),
        "quorum: detects_mutant_that_discards_before_all_votes",
    ),
    (
        Mutant::Disabled(ProtocolRule::RecommitWithNewSeq),
        "store: recovery_under_old_sequence_number_is_caught",
    ),
    (
        Mutant::Disabled(ProtocolRule::NoGapInHistory),
        "quorum: counterexample_17",
    ),
    (
        Mutant::Disabled(ProtocolRule::AbsenceProofsCount),
        "store: ignoring_a_proof_of_absence_is_caught",
    ),
];

impl Mutant {
    fn is(active: Option<Self>, mutant: Self) -> bool {
        active == Some(mutant)
    }

    /// Returns whether catching the mutant needs several lease transfers within one request.
    pub(crate) fn needs_lease_churn(self) -> bool {
        matches!(
            self,
            Self::ReadWithoutFencing
                | Self::Disabled(
                    ProtocolRule::DecideAndCommitInOneLease
                        | ProtocolRule::NoGapInHistory
                        | ProtocolRule::QueueFollowsRecord
                )
        )
    }
}

/// Sends a fenced request. If it is rejected, resends it with the drive's own fence.
fn bypass_fence<T: Send + 'static>(
    drive: &MemoryDrive,
    fence: Epoch,
    send: impl Fn(&MemoryDrive, Epoch) -> DriveFuture<T>,
) -> DriveFuture<T> {
    let mut response = send(drive, fence);
    match (&mut response).now_or_never() {
        Some(Err(Error::Fenced { stored })) => send(drive, stored),
        Some(result) => Box::pin(std::future::ready(result)),
        None => response,
    }
}

/// Commits to a drive, applying the mutant if it affects commits.
pub(crate) fn commit(
    mutant: Option<Mutant>,
    drive: &MemoryDrive,
    commit: Commit,
) -> DriveFuture<CommitAck> {
    let fence = commit.fence;
    let record_key = commit.record_key.clone();
    let is_tombstone = commit.record.header.kind == RecordKind::Tombstone;
    let drops_tombstone = Mutant::is(mutant, Mutant::DropTombstones) && is_tombstone;
    let drops = Mutant::is(mutant, Mutant::DropOlder) || drops_tombstone;
    let seq = commit.record.header.seq;
    let response = if Mutant::is(mutant, Mutant::AcceptAnyFence) {
        bypass_fence(drive, fence.epoch, |drive, epoch| {
            let mut commit = commit.clone();
            commit.fence.epoch = epoch;
            drive.commit(commit)
        })
    } else {
        drive.commit(commit)
    };
    if drops {
        let request = RecordsRequest {
            raise_fence: None,
            slot: fence.slot,
            record_key: record_key.clone(),
            selector: VersionSelector::All,
            frames: InlineFrames::All,
            membership: Epoch::default(),
        };
        let records = drive.read_records(request).now_or_never();
        let records = records.and_then(Result::ok).unwrap_or_default();
        let headers = records.iter().map(|record| record.header);
        let older = headers.filter(|header| header.seq < seq || drops_tombstone);
        let discard = Discard {
            fence,
            record_key,
            records: older
                .map(|header| (header.created_seq, header.seq))
                .collect(),
            keep: [].into(),
        };
        drop(drive.discard(discard));
    }
    response
}

/// Reads from a drive, applying the mutant if it affects reads.
pub(crate) fn read_records(
    mutant: Option<Mutant>,
    drive: &MemoryDrive,
    mut request: RecordsRequest,
) -> DriveFuture<drive::DriveRecords> {
    if Mutant::is(mutant, Mutant::ReadWithoutFencing) {
        request.raise_fence = None;
    }
    let Some(fence) = request
        .raise_fence
        .filter(|_| Mutant::is(mutant, Mutant::AcceptAnyFence))
    else {
        return drive.read_records(request);
    };
    bypass_fence(drive, fence.epoch, |drive, epoch| {
        let mut request = request.clone();
        request.raise_fence = Some(Fence { epoch, ..fence });
        drive.read_records(request)
    })
}

/// Raises the fences of an empty drive to those that a peer has.
pub(crate) fn copy_fences(peer: &MemoryDrive, replacement: &MemoryDrive) {
    let key = ObjectKey::parse("-").unwrap();
    let record_key = Arc::new(RecordKey::object(BucketId::from_u64(0), &key));
    for slot in Slot::all() {
        let raise = |drive: &MemoryDrive, epoch| {
            let request = RecordsRequest {
                raise_fence: Some(Fence { slot, epoch }),
                slot,
                record_key: Arc::clone(&record_key),
                selector: VersionSelector::Latest,
                frames: InlineFrames::All,
                membership: Epoch::default(),
            };
            drive.read_records(request).now_or_never()
        };
        if let Some(Err(Error::Fenced { stored })) = raise(peer, Epoch::default()) {
            raise(replacement, stored);
        }
    }
}
