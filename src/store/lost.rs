//! Heals keys that have lost or undecidable versions (decisions 0027 and 0033).
//!
//! A rebuilding drive receives the record of such a version without a shard, so that it can vote
//! without denying the version. The record keeps its sequence number and is therefore never marked
//! committed by this. Drives thus retain the record that it replaced, which is repaired as well.

use std::sync::Arc;

use bytes::Bytes;
use drive::{NO_SHARD, Row, RowAnswer, RowsRequest, Want};
use quorum::{Ballot, Decided, History, Places};
use types::{Head, Placed};

use crate::commit::{Parcel, commit_again};
use crate::damage::{DamageKind, DamagedVersion};
use crate::error::{Cause, Error};
use crate::heal::{Aim, Healed, Patient};
use crate::holder::Lease;
use crate::mend::Mended;
use crate::rewrite::find_row;
use crate::set::Asked;

/// The input of one round of repairs.
pub(crate) struct RepairRound<'a> {
    pub(crate) lease: Lease,
    /// The responses. Their ballot omits records whose metadata is damaged.
    pub(crate) asked: &'a Asked,
    /// The ballot from which the history was decided.
    pub(crate) votes: &'a Ballot,
}

/// Returns the substitute for a record whose metadata no drive can read.
pub(crate) fn header_only(head: Head) -> Arc<Row> {
    Arc::new(Row {
        head,
        files: [].into(),
        tail: Bytes::new(),
    })
}

/// Makes a [`header_only`] record look like any other record with damaged metadata.
pub(crate) fn strip_substitute(mut answer: RowAnswer) -> RowAnswer {
    answer.row.take_if(|row| row.tail.is_empty());
    answer
}

impl Patient<'_> {
    /// Repairs and counts all versions, and records the damaged ones.
    ///
    /// Returns the history of those versions whose older records may be discarded.
    pub(crate) async fn repair_versions(
        &self,
        round: &RepairRound<'_>,
        history: &History,
        healed: &mut Healed,
    ) -> Result<History, Error> {
        let (mut intact, mut damaged) = (history.clone(), Vec::<DamagedVersion>::new());
        intact.versions.clear();
        // Whether the last damaged version would revert to the next version in the history.
        let mut needs_previous = false;
        for version in &history.versions {
            let head = version.head;
            let is_presumed = history.presumed.contains(&head);
            let mended = self.repair_record(round, version, is_presumed).await?;
            healed.add(&mended);
            healed.rows += 1;
            healed.whole += u64::from(mended.whole && !is_presumed);
            let is_readable = mended.is_readable() && !is_presumed;
            if !version.is_tombstone()
                && std::mem::take(&mut needs_previous)
                && let Some(newer) = damaged.last_mut()
            {
                newer.previous = is_readable.then_some(head);
            }
            if is_readable || version.settled {
                intact.versions.push(*version);
            }
            let all_responded = round.votes.answered().len() == self.set.len();
            let kind = if mended.lost && (all_responded || !is_presumed) {
                DamageKind::Lost
            } else if is_presumed || mended.unavailable && is_unconfirmed(round.asked, version) {
                DamageKind::Undecidable
            } else {
                continue;
            };
            let mut damage = DamagedVersion {
                head,
                kind,
                previous: None,
            };
            needs_previous =
                version.settled || !self.repair_replaced(round, &mut damage, healed).await?;
            healed.lost += u64::from(damage.kind == DamageKind::Lost);
            healed.undecidable += u64::from(damage.kind == DamageKind::Undecidable);
            damaged.push(damage);
        }
        *self.damaged.lock() = damaged;
        Ok(intact)
    }

    /// Repairs the records that a damaged one replaced. Returns whether it replaced any content.
    async fn repair_replaced(
        &self,
        round: &RepairRound<'_>,
        damage: &mut DamagedVersion,
        healed: &mut Healed,
    ) -> Result<bool, Error> {
        let (mut newer, mut replaces_content) = (damage.head, false);
        while let Some(history) = quorum::history_before(round.votes, &newer) {
            let mut versions = history.versions.iter();
            let Some(older) = versions.find(|it| it.head.version == newer.version) else {
                break;
            };
            let is_presumed = history.presumed.contains(&older.head);
            let mended = self.repair_record(round, older, is_presumed).await?;
            healed.add(&mended);
            if older.is_tombstone() {
                break;
            }
            replaces_content |= older.head.born != damage.head.born || mended.is_readable();
            if mended.is_readable() {
                damage.previous.get_or_insert(older.head);
            } else if !mended.lost {
                // The previous content may return with a drive.
                damage.kind = DamageKind::Undecidable;
            }
            if older.settled || mended.is_readable() && !is_presumed {
                break;
            }
            newer = older.head;
        }
        Ok(replaces_content)
    }

    /// Repairs one record, or copies it without shards if that is impossible.
    async fn repair_record(
        &self,
        round: &RepairRound<'_>,
        version: &Decided,
        is_presumed: bool,
    ) -> Result<Mended, Error> {
        let (head, lease, asked) = (&version.head, round.lease, round.asked);
        // A voting drive that lacks a presumed record is evidence that it never committed.
        let is_target = |place: &usize| !is_presumed || !round.votes.voters().contains(*place);
        let targets: Places = (0..self.set.len()).filter(is_target).collect();
        let lacks = |place: &usize| asked.copy(*place, head).is_none();
        let missing: Places = asked.readable().and(targets).iter().filter(lacks).collect();
        let mut mended = self.repair_shards(lease, asked, version, targets).await?;
        if mended.unavailable && (is_presumed || is_unconfirmed(asked, version)) {
            mended.lacking = Places::NONE;
        } else if !mended.lost {
            mended.lacking = mended.lacking.or(missing);
            return Ok(mended);
        }
        mended.lacking = mended.lacking.or(missing);
        if self.aim == Aim::Mend && !missing.is_empty() && mended.repaired == 0 {
            let parcel = self.without_shards(asked, head, missing).await?;
            mended.repaired = commit_again(self.set, lease, parcel).await;
        }
        Ok(mended)
    }

    async fn without_shards(
        &self,
        asked: &Asked,
        head: &Head,
        ready: Places,
    ) -> Result<Parcel, Error> {
        let (register, slot) = (&self.whose.register, self.whose.slot);
        let mut inline = vec![Some(NO_SHARD); self.set.len()];
        for (place, frame) in inline.iter_mut().enumerate() {
            if ready.contains(place) && head.placed == Placed::Inline {
                *frame = self.frame_of_any_row(asked, head, place).await?;
            }
        }
        Ok(Parcel {
            register: Arc::clone(register),
            row: match find_row(self.set, register, slot, head).await {
                Err(Error::Damaged) => header_only(*head),
                row => row?,
            },
            inline,
            ready,
        })
    }

    /// A drive that missed a change of tags has its frame in the row before, which goes once the new one is there.
    async fn frame_of_any_row(
        &self,
        asked: &Asked,
        head: &Head,
        place: usize,
    ) -> Result<Option<Bytes>, Error> {
        let mut rows = asked.ballot.rows_of(place).iter().map(|row| &row.head);
        let same = rows.find(|row| row.placed == Placed::Inline && row.data == head.data);
        let (Some(same), Some(drive)) = (same, self.set.drives.get(place)) else {
            return Ok(Some(NO_SHARD));
        };
        let rows = drive.rows(RowsRequest {
            raise: None,
            slot: self.whose.slot,
            register: Arc::clone(&self.whose.register),
            want: Want::Exact(same.born, same.order),
        });
        let unread = |_| Error::Unavailable(Cause::ShardUnreadable);
        let found = rows.await.map_err(unread)?.pop();
        Ok(found.and_then(|row| row.inline).or(Some(NO_SHARD)))
    }
}

/// Whether a record may owe its write quorum to copies without shards.
fn is_unconfirmed(asked: &Asked, version: &Decided) -> bool {
    let mut copies = version
        .on
        .iter()
        .filter_map(|place| asked.copy(place, &version.head));
    !version.settled && copies.any(|copy| copy.inline == Some(NO_SHARD))
}
