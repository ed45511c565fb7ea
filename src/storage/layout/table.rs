//! The stored form of a layout, and queries on it.

use std::collections::{BTreeMap, BTreeSet};

use placement::{ConfiguredParity, StorageClasses};
use quorum::DriveMask;
use serde::{Deserialize, Serialize};
use types::{DriveNumber, Epoch, NamespaceId, NodeId, Slot, SlotMask};

use crate::change::Admission;
use crate::width::Previous;

/// The drives of a deployment, and the row of each slot. It is empty before bootstrap.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// The epoch of the last change. A restore keeps it, so that newer copies can be recognized.
    pub revision: Epoch,
    /// The epoch of the last change to [`Self::drives`] or to the planned moves. Zero while the
    /// rows are those of [`Self::new`].
    pub plan_revision: Epoch,
    /// The number of positions in each row.
    pub width: u8,
    /// The parity of the standard storage class, unless one is configured.
    pub parity: u8,
    /// The namespace in which drives store the records of these rows.
    pub namespace: NamespaceId,
    /// The highest namespace that was ever used.
    pub last_namespace: NamespaceId,
    /// The rows from which keys relocate during a change of width.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<Previous>,
    /// The number of groups of slots that the scrub and lifecycle scans visit independently.
    pub partitions: u16,
    /// All drives that were ever part of the deployment. An entry keeps its index.
    pub drives: Vec<DriveEntry>,
    /// The rows, by slot.
    #[serde(with = "distinct_rows")]
    pub rows: Vec<Row>,
    /// For each node, the last revision that it reported as stored on its drives, preceded by the
    /// generation of the cluster state at that time.
    pub stored: BTreeMap<NodeId, (u16, Epoch)>,
    /// The running or most recent plan.
    pub progress: Progress,
}

/// The size of a plan, for status reports.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// When it was applied, in Unix milliseconds.
    pub started_ms: u64,
    /// The positions to move, including those that were already under way.
    pub moves: u64,
    /// The estimated bytes to move.
    pub bytes: u64,
    /// Whether it also evens out the fill of the drives.
    pub balances: bool,
}

/// A directory on a node. A replacement drive takes over the entry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriveEntry {
    /// The number of its node.
    pub node: NodeId,
    /// The failure domains of its node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub labels: Labels,
    /// What the operator intends for it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub role: DriveRole,
    /// Whether it was given up while offline, so that other drives rebuild its positions.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_lost: bool,
}

impl DriveEntry {
    pub(crate) fn accepts_positions(&self) -> bool {
        self.role == DriveRole::Active && !self.is_lost
    }
}

/// The failure domains of a node. An empty name means that the level is not used.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Labels {
    /// The zone.
    pub zone: String,
    /// The rack within the zone.
    pub rack: String,
}

/// The intended use of a drive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DriveRole {
    /// It holds its share of the positions.
    #[default]
    Active,
    /// It is empty until an operator applies a plan, or a lost drive has no other successor.
    Spare,
    /// It holds only the cluster state, so that its node can be a Raft voter.
    Witness,
    /// Its positions move to other drives, or have moved.
    Draining,
    /// It is no longer part of the deployment.
    Removed,
}

/// The erasure set of one slot.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Row {
    /// The distinct drives, by position. [`Self::state`] gives the use of each.
    pub drives: Vec<DriveNumber>,
    /// The lowest fence that drives accept. Every change of [`Self::drives`] raises it.
    #[serde(skip_serializing_if = "is_default")]
    pub fence: Epoch,
    /// The epoch at which a position was last vacated. Drives reject reads that predate it.
    #[serde(skip_serializing_if = "is_default")]
    pub membership: Epoch,
    /// The planned moves, which start in this order.
    #[serde(skip_serializing_if = "is_default")]
    pub moves: Vec<Move>,
    /// Set while the source of the first move copies its data.
    #[serde(skip_serializing_if = "is_default")]
    pub transfer: Option<Transfer>,
    /// The positions whose new drive does not vote yet.
    #[serde(skip_serializing_if = "is_default")]
    pub arrivals: BTreeMap<u8, Arrival>,
    /// Other drives that must delete their data of the slot, each with the epoch of its release.
    #[serde(skip_serializing_if = "is_default")]
    pub released: BTreeMap<DriveNumber, Epoch>,
}

/// A planned change of one position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(
    from = "(u8, DriveNumber, DriveNumber)",
    into = "(u8, DriveNumber, DriveNumber)"
)]
pub struct Move {
    /// The index in the row.
    pub position: u8,
    /// The drive that holds the position.
    pub source: DriveNumber,
    /// The drive that receives it.
    pub target: DriveNumber,
}

impl From<(u8, DriveNumber, DriveNumber)> for Move {
    fn from((position, source, target): (u8, DriveNumber, DriveNumber)) -> Self {
        Self {
            position,
            source,
            target,
        }
    }
}

impl From<Move> for (u8, DriveNumber, DriveNumber) {
    fn from(planned: Move) -> Self {
        (planned.position, planned.source, planned.target)
    }
}

/// A copy from the source of a move to its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Transfer {
    /// The epoch at which it began.
    pub since: Epoch,
    /// Whether the source has stopped serving the slot, to copy the last changes.
    pub is_vacant: bool,
}

/// The handover of a position to the drive that the row already names.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Arrival {
    /// The epoch at which it began.
    pub since: Epoch,
    /// What it waits for.
    pub phase: ArrivalPhase,
    /// The earlier drives of the position, which keep their data until the new one votes. The
    /// value is whether a rebuild has received that data.
    pub sources: BTreeMap<DriveNumber, bool>,
}

/// The stage of an [`Arrival`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ArrivalPhase {
    /// The drive is an exact copy of its source. It votes once its node has stored the layout.
    Joining,
    /// The source is lost. The drive waits until no node can read from the old row.
    Sealing,
    /// The drive accepts writes, and is rebuilt from the others.
    Rebuilding,
    /// Like `Rebuilding`, while this source, which has returned, adds its records.
    Merging(DriveNumber),
}

/// How requests may use a position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PositionState {
    /// Like its drive.
    Serving,
    /// Not at all, but a complete copy is about to take over.
    Switching,
    /// Not at all.
    Vacant,
    /// For writes, but not as a vote.
    Rebuilding,
}

impl Row {
    /// Returns how requests may use a position.
    pub fn state(&self, position: usize) -> PositionState {
        let arrival = u8::try_from(position)
            .ok()
            .and_then(|at| self.arrivals.get(&at));

        match arrival.map(|arrival| arrival.phase) {
            Some(ArrivalPhase::Joining) => PositionState::Switching,
            Some(ArrivalPhase::Sealing) => PositionState::Vacant,
            Some(ArrivalPhase::Rebuilding | ArrivalPhase::Merging(_)) => PositionState::Rebuilding,
            None if self
                .vacated()
                .is_some_and(|next| usize::from(next.position) == position) =>
            {
                PositionState::Switching
            }
            None => PositionState::Serving,
        }
    }

    /// Returns the move whose source has stopped serving, to copy its last changes.
    pub fn vacated(&self) -> Option<&Move> {
        self.transfer
            .filter(|transfer| transfer.is_vacant)
            .and(self.moves.first())
    }

    /// Returns the serving positions whose drives satisfy `votes`.
    pub fn voters(&self, votes: impl Fn(DriveNumber) -> bool) -> DriveMask {
        let positions = self.drives.iter().enumerate();
        let voters = positions
            .filter(|(at, drive)| self.state(*at) == PositionState::Serving && votes(**drive));
        voters.map(|(position, _)| position).collect()
    }

    /// Returns the drive of a position.
    pub fn drive_at(&self, position: u8) -> Option<DriveNumber> {
        self.drives.get(usize::from(position)).copied()
    }

    /// Returns whether the slot needs the data on a drive.
    pub fn depends_on(&self, drive: DriveNumber) -> bool {
        self.drives.contains(&drive)
            || self
                .arrivals
                .values()
                .any(|arrival| arrival.sources.contains_key(&drive))
    }

    /// Returns the first move, unless its target still has shards of another position.
    pub fn next_move(&self) -> Option<Move> {
        let next = *self.moves.first()?;
        let arrival = self.arrivals.get(&next.position);
        let is_return = arrival.is_some_and(|arrival| arrival.sources.contains_key(&next.target));
        let is_empty = !self.depends_on(next.target) && !self.released.contains_key(&next.target);
        (is_empty || is_return).then_some(next)
    }

    /// Returns the lowest fence for requests, given the admission of each drive (commit
    /// rule 10, drive admission).
    pub fn effective_fence(&self, admissions: &[Admission]) -> Epoch {
        let own = self
            .drives
            .iter()
            .filter_map(|drive| admissions.get(drive.index()));
        own.map(|admission| admission.epoch)
            .fold(self.fence, Epoch::max)
    }
}

impl Layout {
    /// Returns the layout of a new deployment, given the node of each drive. Each row has the `width`
    /// drives after those of the previous row, so equal drives fill evenly.
    pub fn new(width: u8, parity: u8, nodes: impl IntoIterator<Item = NodeId>) -> Self {
        let entry = |node| DriveEntry {
            node,
            ..DriveEntry::default()
        };
        let drives = Vec::from_iter(nodes.into_iter().map(entry));
        let count = u16::try_from(drives.len()).unwrap_or(u16::MAX);
        let mut numbers = (0..count).map(DriveNumber::new).cycle();
        let row = |_| Row {
            drives: numbers.by_ref().take(width.into()).collect(),
            ..Row::default()
        };
        Self {
            width,
            parity,
            partitions: partition_count(drives.len(), width),
            drives,
            rows: (0..Slot::COUNT).map(row).collect(),
            ..Self::default()
        }
    }

    /// Returns the erasure codes of new objects.
    pub fn classes(&self, configured: ConfiguredParity) -> StorageClasses {
        configured.classes(self.width, self.parity)
    }

    /// Returns the entry of a drive.
    pub fn drive(&self, drive: DriveNumber) -> Option<&DriveEntry> {
        self.drives.get(drive.index())
    }

    /// Returns all drives with their numbers.
    pub fn numbered_drives(&self) -> impl Iterator<Item = (DriveNumber, &DriveEntry)> + Clone {
        DriveNumber::all().zip(&self.drives)
    }

    /// Returns the drives that have not been removed, with their numbers.
    pub fn present_drives(&self) -> impl Iterator<Item = (DriveNumber, &DriveEntry)> + Clone {
        self.numbered_drives()
            .filter(|(_, entry)| entry.role != DriveRole::Removed)
    }

    /// Returns the rows with their slots.
    pub fn slots(&self) -> impl Iterator<Item = (Slot, &Row)> + Clone {
        Slot::all().zip(&self.rows)
    }

    /// Returns the `(set, index)` by which MinIO's clients name a drive.
    pub fn address_of(&self, drive: DriveNumber) -> (u16, u8) {
        let (drive, width) = (drive.as_u16(), u16::from(self.width.max(1)));
        (drive / width, u8::try_from(drive % width).unwrap_or(0))
    }

    /// Returns the number of positions that each drive holds.
    pub fn position_counts(&self) -> Vec<usize> {
        let mut counts = vec![0; self.drives.len()];
        for drive in self.rows.iter().flat_map(|row| &row.drives) {
            if let Some(count) = counts.get_mut(drive.index()) {
                *count += 1;
            }
        }
        counts
    }

    /// Returns the rows, followed by the previous ones.
    pub(crate) fn all_rows(&self) -> impl Iterator<Item = &Row> {
        let previous = self.previous.iter().flat_map(|previous| &previous.rows);
        self.rows.iter().chain(previous)
    }

    pub(crate) fn all_rows_mut(&mut self) -> impl Iterator<Item = &mut Row> {
        let previous = self
            .previous
            .iter_mut()
            .flat_map(|previous| &mut previous.rows);
        self.rows.iter_mut().chain(previous)
    }

    /// Returns the drives that hold a position in a row, or in a previous one.
    pub fn holders(&self) -> BTreeSet<DriveNumber> {
        self.all_rows()
            .flat_map(|row| &row.drives)
            .copied()
            .collect()
    }

    /// Returns the highest [effective fence](Row::effective_fence) of a drive's rows, including the
    /// previous ones. A rebuild of the drive is valid only if it ran under this fence.
    pub fn rebuild_fence(&self, drive: DriveNumber, admissions: &[Admission]) -> Epoch {
        let own = self.all_rows().filter(|row| row.drives.contains(&drive));
        own.map(|row| row.effective_fence(admissions))
            .max()
            .unwrap_or_default()
    }

    /// Returns whether a row, or a previous one, needs the data on a drive.
    pub fn needs_drive(&self, drive: DriveNumber) -> bool {
        self.all_rows().any(|row| row.depends_on(drive))
    }

    /// Returns whether a drive is draining or removed, and no slot needs it any more.
    pub fn is_drained(&self, drive: DriveNumber) -> bool {
        let role = self.drive(drive).map(|entry| entry.role);
        matches!(role, Some(DriveRole::Draining | DriveRole::Removed)) && !self.needs_drive(drive)
    }

    /// Returns whether every row that needs one of `drives` keeps enough voters without them.
    ///
    /// `needed` returns that number for a width and its default parity. A previous row is never
    /// repaired, so it also needs a majority, unless it has no keys or is abandoned as a whole.
    pub fn survives_removal(
        &self,
        drives: &BTreeSet<DriveNumber>,
        admissions: &[Admission],
        needed: impl Fn(u8, u8) -> usize,
    ) -> bool {
        let is_gone = |drive: &DriveNumber| drives.contains(drive) || self.is_removed(*drive);
        let votes = |drive: DriveNumber| {
            !is_gone(&drive)
                && admissions
                    .get(drive.index())
                    .is_some_and(|admission| admission.in_quorum)
        };
        let survives = |row: &Row, needed: usize| {
            !drives.iter().any(|drive| row.depends_on(*drive)) || row.voters(votes).len() >= needed
        };
        let previous_rows_survive = |previous: &Previous| {
            let needed =
                needed(previous.width, previous.parity).max(usize::from(previous.width) / 2 + 1);
            let mut rows = previous
                .remaining
                .iter()
                .filter_map(|slot| previous.rows.get(slot.stored_index()));
            rows.all(|row| {
                survives(row, needed) || previous.is_started && row.drives.iter().all(is_gone)
            })
        };
        let needed = needed(self.width, self.parity);
        self.rows.iter().all(|row| survives(row, needed))
            && self.previous.iter().all(previous_rows_survive)
    }

    /// Returns the number of moves that have not finished.
    pub fn pending_moves(&self) -> usize {
        self.rows
            .iter()
            .map(|row| row.moves.len() + row.arrivals.len())
            .sum()
    }

    /// Returns whether all moves and relocations have finished, and all released data is deleted.
    pub fn is_settled(&self) -> bool {
        self.plan_revision == Epoch::ZERO
            || self.previous.is_none()
                && self.pending_moves() == 0
                && self.rows.iter().all(|row| row.released.is_empty())
    }

    /// Returns the slots that a drive can safely delete, grouped by namespace.
    ///
    /// A slot qualifies if its row does not depend on the drive and no copy to the drive is in
    /// progress. The result is empty if the layout has never changed, or is not confirmed in
    /// `generation`.
    pub fn unassigned_slots(
        &self,
        drive: DriveNumber,
        generation: u16,
    ) -> Vec<(NamespaceId, SlotMask)> {
        if self.plan_revision == Epoch::ZERO || !self.is_confirmed(generation) {
            return Vec::new();
        }
        let is_unassigned = |row: &Row| {
            let copy = row.transfer.and(row.moves.first());
            !row.depends_on(drive) && copy.is_none_or(|next| next.target != drive)
        };
        let select = |rows: &[Row]| {
            let slots = Slot::all().zip(rows);
            slots
                .filter_map(|(slot, row)| is_unassigned(row).then_some(slot))
                .collect::<SlotMask>()
        };
        let previous = self.previous.iter();
        let previous = previous.map(|previous| (previous.namespace, select(&previous.rows)));
        previous
            .chain([(self.namespace, select(&self.rows))])
            .filter(|(_, slots)| !slots.is_empty())
            .collect()
    }

    /// Returns whether a source of an arrival may have shards that the new drive lacks, and may
    /// still return.
    pub fn awaits_source(&self, arrival: &Arrival) -> bool {
        arrival
            .sources
            .iter()
            .any(|(drive, is_merged)| !is_merged && !self.is_removed(*drive))
    }

    /// Returns whether a drive is no longer part of the deployment.
    pub fn is_removed(&self, drive: DriveNumber) -> bool {
        self.drive(drive)
            .is_none_or(|entry| entry.role == DriveRole::Removed)
    }

    /// Returns whether the layout is known to be the newest. After a restore or forced recovery it
    /// is not, until [`Self::unreported_nodes`] is empty. Nothing moves or is deleted meanwhile.
    pub fn is_confirmed(&self, generation: u16) -> bool {
        self.revision.generation() >= generation
    }

    /// Returns the nodes that have not reported this revision as their newest in `generation`.
    pub fn unreported_nodes(&self, generation: u16) -> BTreeSet<NodeId> {
        // Drained hardware may have been unplugged.
        let drives = self
            .present_drives()
            .filter(|(drive, _)| !self.is_drained(*drive));
        let nodes = drives.map(|(_, entry)| entry.node);
        nodes
            .filter(|node| self.stored.get(node) != Some(&(generation, self.revision)))
            .collect()
    }

    /// Returns whether anything waits for `node` to report the revision that it has stored.
    pub fn awaits_report(&self, node: NodeId, generation: u16) -> bool {
        if !self.is_confirmed(generation) {
            return self.unreported_nodes(generation).contains(&node);
        }
        if self.unprepared_nodes().contains(&node) {
            return true;
        }
        let reported = self
            .stored
            .get(&node)
            .map_or(Epoch::ZERO, |(_, revision)| *revision);
        let is_local =
            |drive: DriveNumber| self.drive(drive).is_some_and(|entry| entry.node == node);
        self.rows.iter().any(|row| {
            let mut arrivals = row
                .arrivals
                .iter()
                .filter(|(_, arrival)| arrival.since > reported);
            arrivals.any(|(position, arrival)| match arrival.phase {
                ArrivalPhase::Joining => row.drive_at(*position).is_some_and(is_local),
                ArrivalPhase::Sealing => row
                    .drives
                    .iter()
                    .chain(arrival.sources.keys())
                    .copied()
                    .any(is_local),
                ArrivalPhase::Rebuilding | ArrivalPhase::Merging(_) => false,
            })
        })
    }

    /// Returns the numbers of each drive's node, rack and zone. Equal numbers mean the same domain.
    pub fn domains(&self) -> Vec<[u32; 3]> {
        fn number<K: Ord>(known: &mut BTreeMap<K, u32>, key: K) -> u32 {
            let next = u32::try_from(known.len()).unwrap_or(u32::MAX);
            *known.entry(key).or_insert(next)
        }
        let (mut nodes, mut racks, mut zones) = Default::default();
        let drives = self.drives.iter();
        drives
            .map(|entry| {
                [
                    number(&mut nodes, entry.node),
                    number(&mut racks, &entry.labels),
                    number(&mut zones, &entry.labels.zone),
                ]
            })
            .collect()
    }
}

/// Returns the number of partitions for new rows on this many drives.
pub(crate) fn partition_count(drives: usize, width: u8) -> u16 {
    let count = drives / usize::from(width.max(1));
    u16::try_from(count)
        .unwrap_or(u16::MAX)
        .clamp(1, Slot::COUNT)
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Serializes the rows as the distinct ones, followed by an index into them for each slot.
pub(crate) mod distinct_rows {
    use std::collections::BTreeMap;

    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use types::Slot;

    use super::Row;

    pub(crate) fn serialize<S: Serializer>(rows: &[Row], serializer: S) -> Result<S::Ok, S::Error> {
        let mut distinct = Vec::new();
        let mut known = BTreeMap::new();
        let indices = Vec::from_iter(rows.iter().map(|row| {
            *known.entry(row).or_insert_with(|| {
                distinct.push(row);
                distinct.len() - 1
            })
        }));
        (distinct, indices).serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<Row>, D::Error> {
        let (distinct, indices) = <(Vec<Row>, Vec<usize>)>::deserialize(deserializer)?;
        if !indices.is_empty() && indices.len() != usize::from(Slot::COUNT) {
            return Err(D::Error::custom("the layout has a wrong number of slots"));
        }
        let rows = indices
            .into_iter()
            .map(|index| distinct.get(index).cloned());
        rows.collect::<Option<_>>()
            .ok_or_else(|| D::Error::custom("the layout refers to an unknown row"))
    }
}
