//! Keeps the copies of relocating keys within the free space of their drives.
//!
//! A key is copied only after space for all its versions is reserved. Keys whose drives have no
//! room for them together therefore move one after another, and one that does not fit alone stays.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use layout::{RECORD_BYTES, working_space};
use parking_lot::Mutex;
use quorum::{DriveMask, WritePolicy};
use tokio::time::{Instant, sleep};
use types::{DriveNumber, RecordHeader, RecordKind, StorageClass};

use crate::error::Error;
use crate::relocation::KeyRelocation;

/// How long a write may take to show in the reported free space of its drive.
const REPORT_LAG: Duration = Duration::from_secs(5);
/// How often a key that waits for space, or is being copied, checks the reports.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The measured space of a drive, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DriveSpace {
    /// Its size.
    pub total: u64,
    /// The part that is free.
    pub free: u64,
}

/// The bytes that one key adds to each of some drives.
#[derive(Default)]
struct Charge {
    drives: Vec<DriveNumber>,
    bytes: u64,
}

/// The reported space of the drives, and what this process has taken of it since.
#[derive(Default)]
pub(crate) struct SpaceReservations(Mutex<Balances>);

#[derive(Default)]
struct Balances {
    /// The [`working_space`] of each drive whose size is known.
    room: BTreeMap<DriveNumber, u64>,
    /// The number of nodes that share that space.
    nodes: u64,
    /// For each drive, the sum of the running and the `settling` charges.
    charged: BTreeMap<DriveNumber, u64>,
    /// The charges of finished copies, with the time by which the reports include them.
    settling: VecDeque<(Instant, Charge)>,
}

impl SpaceReservations {
    /// Replaces the reports.
    pub(crate) fn report(
        &self,
        drives: impl IntoIterator<Item = (DriveNumber, DriveSpace)>,
        nodes: usize,
    ) {
        let room = |(drive, space): (DriveNumber, DriveSpace)| {
            (drive, working_space(space.total, space.free))
        };
        let mut balances = self.0.lock();
        balances.room = drives.into_iter().map(room).collect();
        balances.nodes = nodes.max(1) as u64;
        balances.expire();
    }
}

impl Balances {
    fn expire(&mut self) {
        let now = Instant::now();
        while let Some((_, charge)) = self.settling.pop_front_if(|(due, _)| *due <= now) {
            for drive in charge.drives {
                *self.charged.entry(drive).or_default() -= charge.bytes;
            }
        }
    }

    fn lacks(&self, drive: DriveNumber, bytes: u64) -> bool {
        self.room.get(&drive).is_some_and(|room| *room < bytes)
    }

    /// Adds a charge unless it exceeds this node's share. The other nodes are assumed to be copying
    /// as much.
    fn try_add(&mut self, charge: &Charge) -> bool {
        self.expire();
        let is_exceeded = |drive: &DriveNumber| {
            let charged = self.charged.get(drive).copied().unwrap_or(0);
            let all = charged.saturating_mul(self.nodes);
            self.lacks(*drive, all.saturating_add(charge.bytes))
        };
        if charge.drives.iter().any(is_exceeded) {
            return false;
        }
        for drive in &charge.drives {
            *self.charged.entry(*drive).or_default() += charge.bytes;
        }
        true
    }
}

/// The space that one attempt to move a key has reserved.
pub(crate) struct KeyBudget<'a> {
    reservations: &'a SpaceReservations,
    reserved: Option<Charge>,
    /// The drives that had too little space, each with the bytes that the key needs there.
    pub(crate) shortages: BTreeMap<DriveNumber, u64>,
}

impl<'a> KeyBudget<'a> {
    pub(crate) fn new(reservations: &'a SpaceReservations) -> Self {
        Self {
            reservations,
            reserved: None,
            shortages: BTreeMap::new(),
        }
    }

    /// Reserves space for the copies of `versions`, and waits while other keys use it. Later calls
    /// only check that the space is free, because waiting with a reservation could deadlock.
    ///
    /// # Errors
    ///
    /// [`Error::Full`] if the versions do not fit even alone.
    pub(crate) async fn reserve(
        &mut self,
        relocation: &KeyRelocation,
        versions: &[RecordHeader],
    ) -> Result<(), Error> {
        if versions.is_empty() {
            return Ok(());
        }
        loop {
            let charge = self.plan_charge(relocation, versions)?;
            if self.reserved.is_some() || charge.drives.is_empty() {
                return Ok(());
            }
            if self.reservations.0.lock().try_add(&charge) {
                self.reserved = Some(charge);
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns what the copies need of the drives that have room for them.
    ///
    /// Other drives are ignored if the move frees space on them and the row is writable without
    /// them. A full drive could otherwise never grow into a set. Heal adds its shards later.
    fn plan_charge(
        &mut self,
        relocation: &KeyRelocation,
        versions: &[RecordHeader],
    ) -> Result<Charge, Error> {
        let KeyRelocation { source, target, .. } = relocation;
        if !target.can_write_objects(StorageClass::Standard) {
            return Err(target.write_error(RecordKind::Object));
        }
        let data = target.geometry(StorageClass::Standard).data() as u64;
        let shard = |header: &RecordHeader| header.size.div_ceil(data) + RECORD_BYTES;
        let bytes = versions.iter().map(shard).fold(0, u64::saturating_add);
        let (old_row, row) = (source.row(), target.row());
        let class = target.classes.read().standard;
        let shards_shrink = source.classes.read().standard.data() <= class.data();
        let is_freed = |drive: DriveNumber| {
            shards_shrink && old_row.members.iter().any(|member| member.number == drive)
        };
        let writable = target.writable_drives(RecordKind::Object);
        let balances = self.reservations.0.lock();
        let tight = row.select(|_, member| balances.lacks(member.number, bytes));
        let known = row.select(|_, member| balances.room.contains_key(&member.number));
        let numbers =
            |drives: DriveMask| Vec::from_iter(drives.iter().map(|at| row.members[at].number));
        let mut blocking = numbers(tight);
        if (WritePolicy { class, nodes: &[] }).can_write(writable.without(tight)) {
            blocking.retain(|drive| !is_freed(*drive));
        }
        if !blocking.is_empty() {
            self.shortages = blocking.into_iter().map(|drive| (drive, bytes)).collect();
            return Err(Error::Full);
        }
        let drives = numbers(known.without(tight));
        Ok(Charge { drives, bytes })
    }

    /// Awaits a copy, and abandons it if clients or other nodes use up the reserved space.
    pub(crate) async fn watch<T>(
        &self,
        copy: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let Some(charge) = &self.reserved else {
            return copy.await;
        };
        let is_exhausted = || {
            let balances = self.reservations.0.lock();
            charge.drives.iter().any(|drive| balances.lacks(*drive, 1))
        };
        let exhaustion = async {
            while !is_exhausted() {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = exhaustion => Err(Error::Full),
            copied = copy => copied,
        }
    }
}

impl Drop for KeyBudget<'_> {
    fn drop(&mut self) {
        if let Some(charge) = self.reserved.take() {
            let due = Instant::now() + REPORT_LAG;
            self.reservations.0.lock().settling.push_back((due, charge));
        }
    }
}
