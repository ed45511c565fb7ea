//! Versions of which too few shards are left. Every drive gets their rows all the same: one that would deny a version does not
//! vote, and one object must not keep all others in danger (decision 0027).

use std::sync::Arc;

use bytes::Bytes;
use drive::{NO_SHARD, RowsRequest, Space, Want};
use quorum::Places;
use types::{Head, Order, Placed};

use crate::commit::{Parcel, commit_again};
use crate::error::Error;
use crate::gates::Pass;
use crate::heal::{Aim, Patient, is_all_read};
use crate::holder::Lease;
use crate::rewrite::find_row;
use crate::set::Asked;

/// Only a new write helps, which no answer to a client would tell.
const UNDECIDED: Error = Error::Unavailable(
    "a write that was cut off has too few shards to be finished, and may have been acknowledged: write the key again",
);

impl Patient<'_> {
    /// Gives the row of a lost version to the drives that `deny` it. Says how many took it.
    pub(crate) async fn spread_lost(
        &self,
        lease: Lease,
        asked: &Asked,
        head: &Head,
        deny: Places,
    ) -> Result<u64, Error> {
        let is_readable = !asked.ballot.holders(head).is_empty();
        if self.aim == Aim::Count || deny.is_empty() || !is_readable {
            return Ok(0);
        }
        let parcel = self.without_shards(asked, head, deny).await?;
        Ok(commit_again(self.set, lease, parcel).await)
    }

    /// Finishes as lost what a first touch waits for, if no answer is to come that would decide it. Not a part: an upload would
    /// be completed with it.
    pub(crate) async fn finish_stranded(
        &self,
        pass: &Pass,
        lease: Lease,
        asked: &Asked,
        spoilt: &[Order],
    ) -> Result<(), Error> {
        let (ballot, all) = (&asked.ballot, Places::all(self.set.len()));
        // What cannot be read now may be readable later.
        if !is_all_read(asked) || !spoilt.is_empty() || ballot.voters().len() < ballot.read_quorum()
        {
            return Err(Error::Unavailable("too few drives answer"));
        }
        let may = self.aim == Aim::Mend && self.whose.register.space() == Space::Objects;
        let head = quorum::stranded(ballot).filter(|_| may).ok_or(UNDECIDED)?;
        // A commit would count on coding it anew for fewer drives.
        self.set.may_begin(&head, all)?;
        let parcel = self.without_shards(asked, &head, all).await?;
        self.set.commit(pass.clone(), lease, parcel).await.map(drop)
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
            row: find_row(self.set, register, slot, head).await?,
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
        let unread = |_| Error::Unavailable("a drive does not give its shard");
        let found = rows.await.map_err(unread)?.pop();
        Ok(found.and_then(|row| row.inline).or(Some(NO_SHARD)))
    }
}
