//! What the holder finds when it touches a register: commit rules 3 and 5.

use std::sync::Arc;
use std::time::Duration;

use drive::{Register, RowsRequest, Want};
use quorum::{History, Touch, first_touch_presuming, first_touch_without};
use tokio::time::timeout;
use types::{Head, Order, Slot, VersionId};

use crate::error::{Cause, Error};
use crate::expect::Expect;
use crate::gates::Pass;
use crate::heal::Depth;
use crate::holder::{FENCED, Lease};
use crate::rewrite::recommit;
use crate::set::{Asked, ErasureSet};
use crate::shards::too_few;

/// The result of a request that depends on a record which rule 3 cannot decide.
pub(crate) const UNDECIDABLE: Error = Error::Unavailable(Cause::Undecidable);

/// Whether [`recommit`] failed for lack of readable shards, before it sent anything.
pub(crate) fn lacks_shards(error: &Error) -> bool {
    [too_few(false), too_few(true)].contains(error)
}

/// A register as the holder found it, under its fence.
pub(crate) struct Decided {
    /// By what right it was found so. What is ordered on it is ordered by the same.
    pub(crate) lease: Lease,
    pub(crate) history: History,
    pub(crate) asked: Asked,
}

impl Decided {
    /// Fails with [`UNDECIDABLE`] if the current version is only presumed to be committed.
    fn require_proof(&self) -> Result<(), Error> {
        match self.history.current() {
            Some(current) if self.history.presumed.contains(&current.head) => Err(UNDECIDABLE),
            _ => Ok(()),
        }
    }

    /// Checks the preconditions of a write against the current version.
    pub(crate) fn check(&self, expect: &Expect) -> Result<(), Error> {
        if *expect != Expect::Anything {
            self.require_proof()?;
        }
        expect.check(self.history.current().map(|current| &current.head))
    }
}

/// More rounds than a history can need: each finishes at least one row.
const ROUNDS_MAX: usize = 16;

/// Raises and reads until every row that matters is decided. `pass` proves that no commit of
/// this process is in flight on the register.
pub(crate) async fn decide(
    set: &Arc<ErasureSet>,
    pass: &Pass,
    register: &Arc<Register>,
    slot: Slot,
    asked_for: Want,
) -> Result<Decided, Error> {
    let decided = decide_presuming(set, pass, register, slot, asked_for, Voices::Quorum).await?;
    decided.require_proof()?;
    Ok(decided)
}

/// Who must be heard before something is decided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Voices {
    /// A read quorum. A row that was never committed may be on another drive, and be finished
    /// by a later touch.
    Quorum,
    /// Every drive: what none of them has will never be anywhere.
    All,
    /// The same for those who know what to do without that: they wait for no drive that is slow.
    AllSoon,
}

/// So long all drives are waited for where that is not needed.
const SOON: Duration = Duration::from_millis(500);
/// And so long if one of them was slow lately.
const SOON_SLOW: Duration = Duration::from_millis(10);

impl Voices {
    /// Waits for what drives are asked as long as these voices are worth it. Nothing hangs on a question that is given up.
    async fn wait<T>(
        self,
        set: &ErasureSet,
        asking: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        if self != Self::AllSoon {
            return asking.await;
        }
        let is_slow = (0..set.len()).any(|place| set.laggards.is_slow(place));
        let soon = if is_slow { SOON_SLOW } else { SOON };
        let heard = timeout(soon, asking).await;
        heard.unwrap_or(Err(Error::Unavailable(Cause::DriveTimeout)))
    }
}

/// Like [`decide`], but an undecidable record is presumed committed instead of failing the call.
/// The caller may supersede the records in [`History::presumed`], but must not rely on them.
pub(crate) async fn decide_presuming(
    set: &Arc<ErasureSet>,
    pass: &Pass,
    register: &Arc<Register>,
    slot: Slot,
    asked_for: Want,
    voices: Voices,
) -> Result<Decided, Error> {
    let heard_min = match voices {
        Voices::Quorum => set.standard.read_quorum(),
        Voices::All | Voices::AllSoon => set.len(),
    };
    let mut want = asked_for;
    // Rows that are seen on enough drives to be finished, and cannot be: what is there is damaged.
    let mut spoilt = Vec::new();
    let mut rounds = 0;
    while rounds < ROUNDS_MAX + spoilt.len() {
        rounds += 1;
        let lease = set.holder.lease(slot)?;
        let request = RowsRequest {
            raise: Some(lease.fence),
            slot,
            register: Arc::clone(register),
            want,
        };
        let places: Vec<usize> = (0..set.len()).collect();
        let decide = |asked: &Asked| match first_touch_without(&asked.ballot, scope(want), &spoilt)
        {
            Touch::Wait if asked.ballot.pending().is_empty() => {
                presume(asked, want, heard_min, &spoilt)
            }
            _ if asked.ballot.answered().len() < heard_min => None,
            Touch::Wait => None,
            // Other drives may have it too, and then there is nothing to finish.
            Touch::Finish { .. } if !asked.ballot.pending().is_empty() => None,
            decided => Some(decided),
        };
        let asking = set.ask(&request, &places, heard_min, decide);
        let touched = voices.wait(set, asking).await;
        if touched.as_ref().err() == Some(&FENCED) && set.refused(lease).await.is_some() {
            continue;
        }
        let (touch, asked) = touched?;
        match touch {
            Touch::Decided(mut history) => {
                if !history.presumed.is_empty() && !set.unhealed.is_unrepaired(register) {
                    set.hints.note(register, slot, Depth::Shards);
                }
                // Of a wider history that was asked for in doubt, only what was wanted counts.
                let wanted = |version: &quorum::Decided| is_of(asked_for, &version.head);
                history.versions.retain(wanted);
                return Ok(Decided {
                    lease,
                    history,
                    asked,
                });
            }
            Touch::Finish { head, holders } => {
                match recommit(set, pass, lease, register, &head, holders).await {
                    Err(error) if lacks_shards(&error) && !spoilt.contains(&head.order) => {
                        spoilt.push(head.order)
                    }
                    done => done?,
                }
            }
            Touch::Widen => want = Want::All,
            Touch::Conflict(order) => {
                tracing::error!(
                    ?order,
                    object = set.object_name(register),
                    "two holders share an epoch"
                );
                return Err(Error::Unavailable(Cause::ConflictingRecords));
            }
            Touch::Wait => {}
        }
    }
    Err(Error::Unavailable(Cause::RecoveryIncomplete))
}

/// Chooses the next step when rule 3 waits, but no further response will arrive.
fn presume(asked: &Asked, want: Want, heard_min: usize, unreadable: &[Order]) -> Option<Touch> {
    let has_responses = asked.ballot.answered().len() >= heard_min;
    if want != Want::All {
        // Only in a whole history does a drive report a record whose metadata is damaged.
        return (has_responses || asked.saw_corruption).then_some(Touch::Widen);
    }
    let touch = first_touch_presuming(&asked.ballot, unreadable);
    (has_responses && touch != Touch::Wait).then_some(touch)
}

fn is_of(want: Want, head: &Head) -> bool {
    match want {
        Want::Latest | Want::All => true,
        Want::Born(born) | Want::Exact(born, _) => head.born == born,
        Want::Null => head.version == VersionId::Null,
    }
}

/// What part of a history a request is about.
pub(crate) fn scope(want: Want) -> quorum::Want {
    match want {
        Want::Latest => quorum::Want::Current,
        Want::Born(born) | Want::Exact(born, _) => quorum::Want::Born(born),
        Want::Null => quorum::Want::Null,
        Want::All => quorum::Want::All,
    }
}
