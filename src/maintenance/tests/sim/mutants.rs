//! Ways to lose, as switches. Some are rules that the rooms leave out; the others are drives, ledgers and
//! messengers that do.
//! `README.md` says which known bugs of other stores they stand for.

use std::sync::Arc;

use drive::{
    Commit, Committed, Discard, Drive, DriveFuture, Error, Fence, MemoryDrive, RecordKey,
    RecordsRequest, VersionSelector,
};
use futures_util::FutureExt;
use quorum::ProtocolRule;
use types::{BucketId, Epoch, ObjectKey, RecordKind, Slot};

/// An injected bug, numbered as in `docs/internals/commit-protocol.md` where applicable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// The rooms leave out a rule.
    Disabled(ProtocolRule),
    /// Drives do not raise a fence when they are read (1).
    ReadWithoutFencing,
    /// Drives take what a newer holder has shut out (rule 2).
    AcceptAnyFence,
    /// Drives drop the older version when they take a newer one (3).
    DropOlder,
    /// A drive that takes an empty seat votes at once (5).
    EmptyVotes,
    /// It has the fences of a peer, and not that of the entry that admits it (6).
    FencesFromPeers,
    /// Drives forget what is deleted (8).
    DropTombstones,
    /// A process that starts again goes on with the lease of the one before (10).
    RestartInEpoch,
    /// An errand without an answer is sent again (12).
    SendTwice,
    /// A commit is acknowledged before it is there.
    AckEarly,
    /// Drives acknowledge what they did not sync.
    NoSync,
    /// Raft's votes do not outlive a process.
    VoteNotSynced,
    /// A holder drains a bucket before it has heard that this is closed.
    DrainWithoutCatchUp,
    /// Versioning is said to be enabled before all holders have heard of it.
    VersioningWithoutSync,
}

/// Mutants, and a seed that catches each.
pub(crate) const CAUGHT: &[(Mutant, u64)] = &[
    (Mutant::Disabled(ProtocolRule::RollbackNeedsProof), 102),
    (Mutant::Disabled(ProtocolRule::NewestFirst), 1),
    (Mutant::Disabled(ProtocolRule::NeverAbandonCommit), 2518),
    (Mutant::Disabled(ProtocolRule::CountOnlySuccesses), 77),
    (Mutant::Disabled(ProtocolRule::FailureIsNotAbsence), 1),
    (Mutant::Disabled(ProtocolRule::NoPartialListing), 265),
    (Mutant::Disabled(ProtocolRule::ListByQuorum), 106),
    (Mutant::Disabled(ProtocolRule::RepairCorruption), 61),
    (Mutant::AcceptAnyFence, 295),
    (Mutant::DropOlder, 3),
    (Mutant::DropTombstones, 3),
    (Mutant::RestartInEpoch, 10),
    (Mutant::AckEarly, 21),
    (Mutant::NoSync, 3),
    (Mutant::VoteNotSynced, 9),
    (Mutant::VersioningWithoutSync, 33),
];

/// Mutants that only one in hundreds or thousands of seeds catches, and where the search starts.
/// Protocol changes invalidate such seeds, so `scripts/soak mutants` runs these searches.
pub(crate) const RARELY_CAUGHT: &[(Mutant, u64)] = &[
    (Mutant::Disabled(ProtocolRule::UncheckedIsNotHealthy), 439),
    (Mutant::Disabled(ProtocolRule::HealTakesKeyLock), 1231),
    (Mutant::Disabled(ProtocolRule::CollectInLaterEpoch), 3431),
    (
        Mutant::Disabled(ProtocolRule::DecideAndCommitInOneLease),
        2077,
    ),
    (Mutant::ReadWithoutFencing, 859),
    (Mutant::EmptyVotes, 1205),
    (Mutant::SendTwice, 1514),
    (Mutant::DrainWithoutCatchUp, 1442),
    (Mutant::Disabled(ProtocolRule::StaleRecordsAreVoid), 3790),
];

/// Mutants, and a seed of the node loss simulation that catches each.
pub(crate) const CAUGHT_BY_NODE_LOSS: &[(Mutant, u64)] = &[
    (Mutant::AckEarly, 7),
    (Mutant::Disabled(ProtocolRule::QuorumCoversNode), 5),
];

/// Those for which no seed is noted, and the test that catches them. `README.md` says what each would take.
pub(crate) const CAUGHT_ELSEWHERE: &[(Mutant, &str)] = &[
    (
        Mutant::FencesFromPeers,
        "store: replaced::an_empty_drive_with",
    ),
    (
        Mutant::Disabled(ProtocolRule::RereadOnMismatch),
        "quorum: a_read_that_does_not_ask_again",
    ),
    (
        Mutant::Disabled(ProtocolRule::DiscardNeedsAllVotes),
        "quorum: a_discard_before_all_were_heard",
    ),
    (
        Mutant::Disabled(ProtocolRule::RecommitWithNewSeq),
        "store: holders::a_row_that_is_finished",
    ),
    (
        Mutant::Disabled(ProtocolRule::NoGapInHistory),
        "quorum: way_17",
    ),
];

impl Mutant {
    fn is(active: Option<Self>, mutant: Self) -> bool {
        active == Some(mutant)
    }

    /// Whether it is looked for in duels: it takes several leases of one key within one request.
    pub(crate) fn needs_lease_churn(self) -> bool {
        matches!(
            self,
            Self::ReadWithoutFencing
                | Self::Disabled(
                    ProtocolRule::DecideAndCommitInOneLease | ProtocolRule::NoGapInHistory
                )
        )
    }
}

/// A request with a fence, made again under the fence that refused it.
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

/// Commits, as a drive does that may have something wrong with it.
pub(crate) fn commit(
    mutant: Option<Mutant>,
    drive: &MemoryDrive,
    commit: Commit,
) -> DriveFuture<Committed> {
    let (fence, record_key) = (commit.fence, commit.record_key.clone());
    let is_tombstone = commit.record.header.kind == RecordKind::Tombstone;
    let drops_tombstone = Mutant::is(mutant, Mutant::DropTombstones) && is_tombstone;
    let drops = Mutant::is(mutant, Mutant::DropOlder) || drops_tombstone;
    let seq = commit.record.header.seq;
    let response = match Mutant::is(mutant, Mutant::AcceptAnyFence) {
        true => bypass_fence(drive, fence.epoch, |drive, epoch| {
            let mut commit = commit.clone();
            commit.fence.epoch = epoch;
            drive.commit(commit)
        }),
        false => drive.commit(commit),
    };
    if drops {
        let request = RecordsRequest {
            raise_fence: None,
            slot: fence.slot,
            record_key: record_key.clone(),
            selector: VersionSelector::All,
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

/// Reads, likewise.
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
    for slot in (0..Slot::COUNT).map(Slot::new) {
        let raise = |drive: &MemoryDrive, epoch| {
            let request = RecordsRequest {
                raise_fence: Some(Fence { slot, epoch }),
                slot,
                record_key: Arc::clone(&record_key),
                selector: VersionSelector::Latest,
            };
            drive.read_records(request).now_or_never()
        };
        if let Some(Err(Error::Fenced { stored })) = raise(peer, Epoch::default()) {
            raise(replacement, stored);
        }
    }
}
