//! Adds a namespace to the slots and keys of requests, and removes it from responses
//! (decision 0106).
//!
//! Two namespaces of a drive have separate records, fences, watermarks, floors and queue entries.
//! They share the status, the metadata KV, log positions and shard files. **Records in different
//! namespaces must not use the same data ID**, because removing one of them removes the file.

use std::sync::Arc;

use types::{NamespaceId, Slot};

use crate::api::{
    Commit, Discard, DriveRecords, Error, RecordsRequest, Scan, ScanPage, StageRequest,
    WatermarkUpdate,
};
use crate::heal_watermarks::HealWatermarks;
use crate::queue_entry::{QueueEntry, QueuePage, QueueRead, QueueScan, QueueWrite};
use crate::record_key::RecordKey;

/// A request that names slots or keys.
pub trait Qualify: Sized {
    /// Moves the request from namespace 0 to `namespace`, which must be less than
    /// [`NamespaceId::COUNT`].
    ///
    /// # Errors
    ///
    /// [`Error::Io`] for a key whose bucket ID exceeds 56 bits. A scan finds no such key.
    fn qualify(self, namespace: NamespaceId) -> Result<Self, Error>;
}

/// The response to a [qualified](Qualify) request.
pub trait Unqualify {
    /// Moves the response from `namespace` to namespace 0.
    #[must_use]
    fn unqualify(self, namespace: NamespaceId) -> Self;
}

fn set_namespace<'a>(slots: impl IntoIterator<Item = &'a mut Slot>, namespace: NamespaceId) {
    for slot in slots {
        *slot = slot.in_namespace(namespace);
    }
}

fn slots_of(entries: &mut [QueueEntry]) -> impl Iterator<Item = &mut Slot> {
    entries.iter_mut().map(|entry| &mut entry.id.change.slot)
}

/// Returns the watermarks of the namespace `from` as those of the namespace `to`.
fn move_marks(marks: &HealWatermarks, from: NamespaceId, to: NamespaceId) -> HealWatermarks {
    marks
        .iter()
        .filter(|(slot, _)| slot.namespace() == from)
        .map(|(slot, mark)| (slot.in_namespace(to), mark))
        .collect()
}

impl Qualify for Arc<RecordKey> {
    fn qualify(self, namespace: NamespaceId) -> Result<Self, Error> {
        if self.namespace() != NamespaceId::ZERO {
            Err(Error::Io(std::io::ErrorKind::InvalidInput))
        } else if namespace == NamespaceId::ZERO {
            Ok(self)
        } else {
            Ok(Self::new(self.in_namespace(namespace)))
        }
    }
}

impl Qualify for Commit {
    fn qualify(mut self, namespace: NamespaceId) -> Result<Self, Error> {
        set_namespace(slots_of(&mut self.queued), namespace);
        set_namespace([&mut self.fence.slot], namespace);
        self.record_key = self.record_key.qualify(namespace)?;
        Ok(self)
    }
}

impl Qualify for RecordsRequest {
    fn qualify(mut self, namespace: NamespaceId) -> Result<Self, Error> {
        let fenced = self.raise_fence.as_mut().map(|fence| &mut fence.slot);
        set_namespace(fenced.into_iter().chain([&mut self.slot]), namespace);
        self.record_key = self.record_key.qualify(namespace)?;
        Ok(self)
    }
}

impl Qualify for Discard {
    fn qualify(mut self, namespace: NamespaceId) -> Result<Self, Error> {
        set_namespace([&mut self.fence.slot], namespace);
        self.record_key = self.record_key.qualify(namespace)?;
        Ok(self)
    }
}

impl Qualify for StageRequest {
    fn qualify(mut self, namespace: NamespaceId) -> Result<Self, Error> {
        self.record_key = self.record_key.qualify(namespace)?;
        Ok(self)
    }
}

/// The prefix of the result starts with the namespace. Bounds beyond the last bucket ID give an
/// empty range.
impl Qualify for Scan {
    fn qualify(mut self, namespace: NamespaceId) -> Result<Self, Error> {
        let [namespace, _] = namespace.as_u16().to_le_bytes();
        let mut is_beyond_range = false;
        if self.prefix.is_empty() {
            self.prefix.push(0);
        }
        for bound in [&mut self.start, &mut self.prefix] {
            if let Some(first) = bound.first_mut() {
                is_beyond_range |= std::mem::replace(first, namespace) != 0;
            }
        }
        if is_beyond_range {
            // This sorts after every key, so the drive reads nothing.
            self.start = vec![u8::MAX];
        }
        Ok(self)
    }
}

/// The arguments of [`Drive::scan_above`](crate::Drive::scan_above).
impl Qualify for (Scan, Arc<HealWatermarks>) {
    fn qualify(self, namespace: NamespaceId) -> Result<Self, Error> {
        let (scan, mut marks) = self;
        if namespace != NamespaceId::ZERO {
            marks = Arc::new(move_marks(&marks, NamespaceId::ZERO, namespace));
        }
        Ok((scan.qualify(namespace)?, marks))
    }
}

impl Qualify for WatermarkUpdate {
    fn qualify(mut self, namespace: NamespaceId) -> Result<Self, Error> {
        let marked = self.watermarks.iter_mut().map(|mark| &mut mark.slot);
        let floors = self.floors.iter_mut().map(|(slot, _)| slot);
        set_namespace(marked.chain(floors), namespace);
        Ok(self)
    }
}

impl Qualify for QueueWrite {
    fn qualify(mut self, namespace: NamespaceId) -> Result<Self, Error> {
        set_namespace(self.fence.as_mut().map(|fence| &mut fence.slot), namespace);
        let removed = self.remove.iter_mut().map(|id| &mut id.change.slot);
        set_namespace(slots_of(&mut self.insert).chain(removed), namespace);
        Ok(self)
    }
}

impl Qualify for QueueScan {
    fn qualify(mut self, namespace: NamespaceId) -> Result<Self, Error> {
        if namespace != NamespaceId::ZERO {
            let fences = Arc::make_mut(&mut self.fences).iter_mut();
            set_namespace(fences.map(|fence| &mut fence.slot), namespace);
            set_namespace([&mut self.start.change.slot], namespace);
        }
        Ok(self)
    }
}

impl Qualify for QueueRead {
    fn qualify(mut self, namespace: NamespaceId) -> Result<Self, Error> {
        let slots = self.changes.iter_mut().map(|change| &mut change.slot);
        set_namespace(slots, namespace);
        Ok(self)
    }
}

/// Records name neither their key nor their slot.
impl Unqualify for DriveRecords {
    fn unqualify(self, _: NamespaceId) -> Self {
        self
    }
}

impl Unqualify for ScanPage {
    fn unqualify(mut self, namespace: NamespaceId) -> Self {
        if namespace == NamespaceId::ZERO {
            return self;
        }
        for record in &self.records {
            if let Some(first) = self.key_bytes.get_mut(record.record_key.start as usize) {
                *first = 0;
            }
        }
        if let Some([first, ..]) = self.next.as_deref_mut() {
            *first = 0;
        }
        self
    }
}

/// Drops the watermarks of other namespaces.
impl Unqualify for HealWatermarks {
    fn unqualify(self, namespace: NamespaceId) -> Self {
        move_marks(&self, namespace, NamespaceId::ZERO)
    }
}

impl Unqualify for QueuePage {
    fn unqualify(mut self, namespace: NamespaceId) -> Self {
        if namespace != NamespaceId::ZERO {
            let ids = self.entries.iter_mut().map(|(id, _)| id);
            set_namespace(
                ids.chain(&mut self.next).map(|id| &mut id.change.slot),
                NamespaceId::ZERO,
            );
            set_namespace(&mut self.fenced, NamespaceId::ZERO);
        }
        self
    }
}

impl Unqualify for Vec<QueueEntry> {
    fn unqualify(mut self, _: NamespaceId) -> Self {
        set_namespace(slots_of(&mut self), NamespaceId::ZERO);
        self
    }
}
