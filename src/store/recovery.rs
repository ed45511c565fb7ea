//! What the holder finds when it touches a register: commit rules 3 and 5.

use std::sync::Arc;
use std::time::Duration;

use drive::{RecordKey, RecordsRequest, VersionSelector};
use quorum::{History, RecoveryDecision, decide_recovery_excluding, decide_recovery_presuming};
use tokio::time::timeout;
use types::{RecordHeader, SequenceNumber, Slot, VersionId};

use crate::error::{Cause, Error};
use crate::heal::HealDepth;
use crate::key_locks::KeyGuard;
use crate::leaseholder::{FENCED, Lease};
use crate::preconditions::Preconditions;
use crate::rewrite::recommit;
use crate::set::{DriveResponses, ErasureSet};
use crate::shards::missing_shards_error;

/// The result of a request that depends on a record which rule 3 cannot decide.
pub(crate) const UNDECIDABLE: Error = Error::Unavailable(Cause::Undecidable);

/// Whether [`recommit`] failed for lack of readable shards, before it sent anything.
pub(crate) fn lacks_shards(error: &Error) -> bool {
    [missing_shards_error(false), missing_shards_error(true)].contains(error)
}

/// A register as the holder found it, under its fence.
pub(crate) struct RecoveredKey {
    /// By what right it was found so. What is ordered on it is ordered by the same.
    pub(crate) lease: Lease,
    pub(crate) history: History,
    pub(crate) responses: DriveResponses,
}

impl RecoveredKey {
    /// Fails with [`UNDECIDABLE`] if the current version is only presumed to be committed.
    fn require_proof(&self) -> Result<(), Error> {
        match self.history.current() {
            Some(current) if self.history.presumed.contains(&current.header) => Err(UNDECIDABLE),
            _ => Ok(()),
        }
    }

    /// Checks the preconditions of a write against the current version.
    pub(crate) fn check_preconditions(&self, preconditions: &Preconditions) -> Result<(), Error> {
        if *preconditions != Preconditions::Unconditional {
            self.require_proof()?;
        }
        preconditions.check(self.history.current().map(|current| &current.header))
    }
}

/// More rounds than a history can need: each finishes at least one row.
const MAX_ROUNDS: usize = 16;

/// Raises and reads until every row that matters is decided. `pass` proves that no commit of
/// this process is in flight on the register.
pub(crate) async fn recover_key(
    set: &Arc<ErasureSet>,
    guard: &KeyGuard,
    record_key: &Arc<RecordKey>,
    slot: Slot,
    requested: VersionSelector,
) -> Result<RecoveredKey, Error> {
    let recovered =
        recover_key_presuming(set, guard, record_key, slot, requested, WaitFor::Quorum).await?;
    recovered.require_proof()?;
    Ok(recovered)
}

/// Who must be heard before something is decided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WaitFor {
    /// A read quorum. A row that was never committed may be on another drive, and be finished
    /// by a later touch.
    Quorum,
    /// Every drive: what none of them has will never be anywhere.
    All,
    /// The same for those who know what to do without that: they wait for no drive that is slow.
    AllWithTimeout,
}

/// So long all drives are waited for where that is not needed.
const ALL_DRIVES_TIMEOUT: Duration = Duration::from_millis(500);
/// And so long if one of them was slow lately.
const KNOWN_SLOW_TIMEOUT: Duration = Duration::from_millis(10);

impl WaitFor {
    /// Waits for what drives are asked as long as these voices are worth it. Nothing hangs on a question that is given up.
    async fn wait<T>(
        self,
        set: &ErasureSet,
        query: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        if self != Self::AllWithTimeout {
            return query.await;
        }
        let is_slow = (0..set.len()).any(|drive_index| set.stragglers.is_slow(drive_index));
        let limit = if is_slow {
            KNOWN_SLOW_TIMEOUT
        } else {
            ALL_DRIVES_TIMEOUT
        };
        let result = timeout(limit, query).await;
        result.unwrap_or(Err(Error::Unavailable(Cause::DriveTimeout)))
    }
}

/// Like [`decide`], but an undecidable record is presumed committed instead of failing the call.
/// The caller may supersede the records in [`History::presumed`], but must not rely on them.
pub(crate) async fn recover_key_presuming(
    set: &Arc<ErasureSet>,
    guard: &KeyGuard,
    record_key: &Arc<RecordKey>,
    slot: Slot,
    requested: VersionSelector,
    wait_for: WaitFor,
) -> Result<RecoveredKey, Error> {
    let min_responses = match wait_for {
        WaitFor::Quorum => set.standard.read_quorum(),
        WaitFor::All | WaitFor::AllWithTimeout => set.len(),
    };
    let mut selector = requested;
    // Rows that are seen on enough drives to be finished, and cannot be: what is there is damaged.
    let mut unreadable = Vec::new();
    let mut rounds = 0;
    while rounds < MAX_ROUNDS + unreadable.len() {
        rounds += 1;
        let lease = set.leaseholder.lease(slot)?;
        let request = RecordsRequest {
            raise_fence: Some(lease.fence),
            slot,
            record_key: Arc::clone(record_key),
            selector,
        };
        let drive_indices: Vec<usize> = (0..set.len()).collect();
        let decide = |responses: &DriveResponses| match decide_recovery_excluding(
            &responses.votes,
            quorum_scope(selector),
            &unreadable,
        ) {
            RecoveryDecision::Wait if responses.votes.pending().is_empty() => {
                presume(responses, selector, min_responses, &unreadable)
            }
            _ if responses.votes.responded().len() < min_responses => None,
            RecoveryDecision::Wait => None,
            // Other drives may have it too, and then there is nothing to finish.
            RecoveryDecision::Recommit { .. } if !responses.votes.pending().is_empty() => None,
            decided => Some(decided),
        };
        let query = set.query_drives(&request, &drive_indices, min_responses, decide);
        let query_result = wait_for.wait(set, query).await;
        if query_result.as_ref().err() == Some(&FENCED) && set.handle_fenced(lease).await.is_some()
        {
            continue;
        }
        let (step, responses) = query_result?;
        match step {
            RecoveryDecision::Decided(mut history) => {
                if !history.presumed.is_empty() && !set.unhealed.is_unrepaired(record_key) {
                    set.heal_queue.push(record_key, slot, HealDepth::Shards);
                }
                // Of a wider history that was asked for in doubt, only what was wanted counts.
                let is_requested =
                    |version: &quorum::DecidedRecord| matches_selector(requested, &version.header);
                history.versions.retain(is_requested);
                return Ok(RecoveredKey {
                    lease,
                    history,
                    responses,
                });
            }
            RecoveryDecision::Recommit { header, sources } => {
                match recommit(set, guard, lease, record_key, &header, sources).await {
                    Err(error) if lacks_shards(&error) && !unreadable.contains(&header.seq) => {
                        unreadable.push(header.seq)
                    }
                    result => result?,
                }
            }
            RecoveryDecision::ReadAllVersions => selector = VersionSelector::All,
            RecoveryDecision::Conflict(seq) => {
                tracing::error!(
                    ?seq,
                    object = set.object_name(record_key),
                    "two holders share an epoch"
                );
                return Err(Error::Unavailable(Cause::ConflictingRecords));
            }
            RecoveryDecision::Wait => {}
        }
    }
    Err(Error::Unavailable(Cause::RecoveryIncomplete))
}

/// Chooses the next step when rule 3 waits, but no further response will arrive.
fn presume(
    responses: &DriveResponses,
    selector: VersionSelector,
    min_responses: usize,
    unreadable: &[SequenceNumber],
) -> Option<RecoveryDecision> {
    let has_responses = responses.votes.responded().len() >= min_responses;
    if selector != VersionSelector::All {
        // Only in a whole history does a drive report a record whose metadata is damaged.
        return (has_responses || responses.saw_corruption)
            .then_some(RecoveryDecision::ReadAllVersions);
    }
    let step = decide_recovery_presuming(&responses.votes, unreadable);
    (has_responses && step != RecoveryDecision::Wait).then_some(step)
}

fn matches_selector(selector: VersionSelector, header: &RecordHeader) -> bool {
    match selector {
        VersionSelector::Latest | VersionSelector::All => true,
        VersionSelector::CreatedAt(created_seq) | VersionSelector::Exact(created_seq, _) => {
            header.created_seq == created_seq
        }
        VersionSelector::Null => header.version == VersionId::Null,
    }
}

/// What part of a history a request is about.
pub(crate) fn quorum_scope(selector: VersionSelector) -> quorum::VersionSelector {
    match selector {
        VersionSelector::Latest => quorum::VersionSelector::Current,
        VersionSelector::CreatedAt(created_seq) | VersionSelector::Exact(created_seq, _) => {
            quorum::VersionSelector::CreatedAt(created_seq)
        }
        VersionSelector::Null => quorum::VersionSelector::Null,
        VersionSelector::All => quorum::VersionSelector::All,
    }
}
