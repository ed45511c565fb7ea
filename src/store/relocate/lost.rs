//! Moves lost versions between pools (decision 0033).
//!
//! The record arrives without its unreadable shards, so the version stays listed and reported.
//! Readable parts and the content that the version overwrote move with it.

use std::sync::Arc;
use std::time::Duration;

use drive::NO_SHARD;
use quorum::Places;
use tokio::time::Instant;
use types::{Head, Order, Placed, WriteSet};

use super::{Arrival, Copies, predecessor};
use crate::commit::{Parcel, commit_again};
use crate::damage::DamageKind;
use crate::error::{Cause, Error};
use crate::heal::Depth;
use crate::holder::{Lease, NOT_MINE};
use crate::lost::header_only;
use crate::moving::{Crossing, Side};
use crate::properties::{Extent, Properties};
use crate::rewrite::find_row;
use crate::set::ErasureSet;

/// How long a key must stay unreadable before its remaining shards are left behind. A read error
/// may be temporary.
const GRACE_PERIOD: Duration = Duration::from_secs(30);

const DESTINATION_DEGRADED: Error = Error::Unavailable(Cause::MigrationNeedsAllDrives);

/// What accompanies the copy of a lost version.
pub(super) struct LostCopy {
    /// The copy of the content that the version overwrote.
    replaced: Option<Box<Arrival>>,
}

/// Releases a lease when dropped, because one of its sequence numbers will never be marked
/// committed. The slot is then granted again (decision 0024).
pub(super) struct LeaseRelease<'a>(&'a ErasureSet, Option<Lease>);

impl Drop for LeaseRelease<'_> {
    fn drop(&mut self) {
        if let Some(lease) = self.1 {
            self.0.holder.give_up(lease);
        }
    }
}

impl Crossing {
    /// Starts or ends the key's grace period after an attempt to move it.
    pub(super) fn track_damage(&self, error: Option<&Error>) {
        let (mut since, register) = (self.old.unmovable_since.lock(), self.spot().register);
        match error {
            Some(Error::Damaged) => _ = since.entry(register).or_insert_with(Instant::now),
            Some(_) => {}
            None => _ = since.remove(&register),
        }
    }

    /// Copies what remains of the key's lost versions, once the grace period has passed.
    pub(super) async fn copy_lost(&self) -> Result<Copies, Error> {
        let (spot, mut copies) = (self.spot(), Copies::new());
        let since = self.old.unmovable_since.lock().get(&spot.register).copied();
        if since.is_none_or(|since| since.elapsed() < GRACE_PERIOD) {
            return Ok(copies);
        }
        let mut damaged = self.old.damaged_versions(&spot, Depth::Shards).await?;
        damaged.retain(|version| version.kind == DamageKind::Lost);
        if !damaged.is_empty() && self.new.writable() < self.new.len() {
            return Err(DESTINATION_DEGRADED);
        }
        for version in damaged {
            let head = &version.head;
            let mut copy = match self.copy(head, true).await {
                Err(Error::Damaged) => self.copy_without_shards(head).await?,
                copy => copy?,
            };
            let replaced = match version.previous.filter(|it| it.version == head.version) {
                Some(previous) => Some(Box::new(self.copy(&previous, false).await?)),
                None => None,
            };
            copy.lost = Some(LostCopy { replaced });
            copies.insert(head.order, copy);
        }
        Ok(copies)
    }

    /// Adapts an extent without shards to the size of the new set.
    pub(super) fn adapt_lost_extent(&self, extent: &mut Extent) {
        extent.geometry = self.new.standard;
        extent.rotation = self.spot().rotation(extent.geometry);
    }

    async fn copy_without_shards(&self, head: &Head) -> Result<Arrival, Error> {
        let (spot, geometry) = (self.spot(), self.new.standard);
        let rotation = spot.rotation(geometry);
        let mut row = header_only(Head {
            order: Order::ZERO,
            geometry,
            rotation,
            write_set: WriteSet::Any,
            ..*head
        });
        let properties = match find_row(&self.old, &spot.register, spot.slot, head).await {
            Err(Error::Damaged) => None,
            original => Properties::decode(&original?.tail).ok(),
        };
        if let Some(mut properties) = properties {
            if head.placed == Placed::Parts {
                // Lost parts were skipped, so the copy failed for another reason.
                return Err(Error::Damaged);
            }
            properties
                .extents
                .iter_mut()
                .for_each(|it| self.adapt_lost_extent(it));
            let row = Arc::make_mut(&mut row);
            (row.files, row.tail) = (properties.files().collect(), properties.encode());
        }
        let parcel = Parcel {
            register: spot.register,
            row,
            inline: vec![Some(NO_SHARD); self.new.len()],
            ready: Places::all(self.new.len()),
        };
        Ok(Arrival {
            parcel,
            parts: None,
            lost: None,
        })
    }

    /// Writes a lost version to the new set. Drop the result before the key is unlocked.
    pub(super) async fn commit_lost(
        &self,
        new: &Side<'_>,
        copy: Arrival,
        lost: LostCopy,
    ) -> Result<LeaseRelease<'_>, Error> {
        let (holder, lease, spot) = (&self.new.holder, new.decided.lease, self.spot());
        let mut release = LeaseRelease(&self.new, Some(lease));
        let first = holder.issue(lease)?;
        if let Some(replaced) = lost.replaced {
            // The lost record goes first, so that the older content is never current. It stays
            // unmarked, so that the drives retain both.
            self.write_to_all(new, copy, holder.issue(lease)?).await?;
            self.write_to_all(new, *replaced, first).await?;
        } else {
            self.write_to_all(new, copy, first).await?;
            release.1 = None;
        }
        holder.settled(spot.slot, first);
        self.new
            .hints
            .note(&spot.register, spot.slot, Depth::Shards);
        let object = self.new.object_name(&spot.register);
        tracing::warn!(
            object,
            "moved a lost version to another pool without its unreadable data"
        );
        Ok(release)
    }

    async fn write_to_all(
        &self,
        new: &Side<'_>,
        mut copy: Arrival,
        order: Order,
    ) -> Result<(), Error> {
        let lease = new.decided.lease;
        if copy
            .parts
            .as_ref()
            .is_some_and(|parts| parts.lease != lease)
        {
            return Err(NOT_MINE);
        }
        let head = &mut Arc::make_mut(&mut copy.parcel.row).head;
        (head.order, head.prev) = (order, predecessor(head, &new.decided.history.versions));
        let written = commit_again(&self.new, lease, copy.parcel).await;
        (usize::try_from(written) == Ok(self.new.len()))
            .then_some(())
            .ok_or(DESTINATION_DEGRADED)
    }
}
