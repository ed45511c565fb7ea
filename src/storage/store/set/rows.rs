//! The rows of a namespace as this process knows them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drive::{Drive, Status};
use layout::{Arrival, DriveRole, Layout, PositionState};
use parking_lot::RwLock;
use quorum::DriveMask;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use types::{DriveNumber, Epoch, NodeId, Slot, SlotMask};

use crate::set::member::Member;

/// How long requests wait for a position to switch to its new drive. It then counts as offline.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a rejected read waits for this process to apply the change that the drive knows of.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(2);
pub(super) const VACANT: &str = "the position is moving to another drive";

/// The erasure set of one or more slots. A change replaces the value.
pub(crate) struct Row {
    /// The drives, by position.
    pub(crate) members: Arc<[Arc<Member>]>,
    states: Vec<PositionState>,
    /// Whether a drive that was given up may return with shards that a rebuilding position lacks.
    pub(crate) awaits_source: bool,
    /// The positions that are rebuilding after a move.
    pub(super) handovers: BTreeMap<usize, Handover>,
    /// When a switching position starts to count as offline.
    switch_deadline: Instant,
    /// The positions, grouped by node.
    pub(crate) nodes: Vec<DriveMask>,
    /// The failure domains for the write quorum, if there are labels: those of all levels, then
    /// those of nodes and racks.
    pub(crate) wide_domains: Vec<Vec<DriveMask>>,
    /// The positions on this node. If `None`, lookups prefer no node.
    pub(crate) local: Option<DriveMask>,
    /// Grows whenever `members` changes.
    pub(crate) fence: Epoch,
    /// Grows whenever a position is vacated.
    pub(crate) membership: Epoch,
}

/// The move of a position away from lost drives.
#[derive(PartialEq, Eq)]
pub(super) struct Handover {
    pub(super) since: Epoch,
    /// The numbers of those drives.
    pub(super) sources: Vec<DriveNumber>,
    /// Whether all of them have returned and added their records.
    pub(super) is_merged: bool,
    /// Whether that can still happen.
    pub(super) can_merge: bool,
}

/// Returns the handovers of a row, by position.
fn handovers(layout: &Layout, row: &layout::Row) -> BTreeMap<usize, Handover> {
    let can_merge = |(source, is_merged): (&DriveNumber, &bool)| {
        let entry = layout.drive(*source);
        *is_merged || entry.is_some_and(|entry| entry.role != DriveRole::Removed)
    };
    let handover = |arrival: &Arrival| Handover {
        since: arrival.since,
        sources: arrival.sources.keys().copied().collect(),
        is_merged: arrival.sources.values().all(|is_merged| *is_merged),
        can_merge: arrival.sources.iter().all(can_merge),
    };
    let arrivals = row.arrivals.iter();
    arrivals
        .map(|(position, arrival)| (usize::from(*position), handover(arrival)))
        .collect()
}

impl Row {
    pub(crate) fn state(&self, position: usize) -> PositionState {
        match self.states.get(position) {
            Some(PositionState::Switching) if Instant::now() >= self.switch_deadline => {
                PositionState::Vacant
            }
            Some(state) => *state,
            None => PositionState::Vacant,
        }
    }

    pub(crate) fn status(&self, position: usize) -> Status {
        match (self.state(position), self.members[position].status()) {
            (_, offline @ Status::Offline(_)) => offline,
            (PositionState::Vacant, _) => Status::Offline(VACANT.into()),
            (PositionState::Rebuilding, _) => Status::Rebuilding,
            (PositionState::Serving | PositionState::Switching, status) => status,
        }
    }

    /// Returns the positions whose state and drive satisfy `predicate`.
    pub(crate) fn select(&self, predicate: impl Fn(PositionState, &Member) -> bool) -> DriveMask {
        let positions = 0..self.members.len();
        positions
            .filter(|at| predicate(self.state(*at), &self.members[*at]))
            .collect()
    }

    /// Returns the positions whose drives accept requests for the slot.
    pub(crate) fn occupied(&self) -> DriveMask {
        self.select(|state, _| matches!(state, PositionState::Serving | PositionState::Rebuilding))
    }

    /// Returns the positions that count toward the read quorum now.
    pub(crate) fn voters(&self) -> DriveMask {
        self.select(|state, member| state == PositionState::Serving && member.is_voting())
    }

    /// Returns whether a drive holds a position, or may have shards that its successor lacks.
    pub(crate) fn depends_on(&self, drive: DriveNumber) -> bool {
        let mut unmerged = (self.handovers.values()).filter(|handover| !handover.is_merged);
        self.position_of(drive).is_some()
            || unmerged.any(|handover| handover.sources.contains(&drive))
    }

    pub(crate) fn position_of(&self, drive: DriveNumber) -> Option<usize> {
        self.members
            .iter()
            .position(|member| member.number == drive)
    }

    /// Returns until when requests may wait for a position that is switching.
    pub(crate) fn switch_deadline(&self) -> Option<Instant> {
        let is_switching = self.states.contains(&PositionState::Switching);
        Some(self.switch_deadline).filter(|deadline| is_switching && Instant::now() < *deadline)
    }
}

/// The positions of one drive.
pub(crate) struct Holder {
    pub(crate) member: Arc<Member>,
    /// `false` if the drive is known to be on another node.
    pub(crate) is_local: bool,
    pub(crate) slots: SlotMask,
    /// Those of them in which it has yet to be admitted or rebuilt.
    pub(crate) arriving: SlotMask,
}

impl Holder {
    /// Returns whether all of its positions count toward the read quorum.
    pub(crate) fn is_voting(&self) -> bool {
        self.member.is_voting() && self.arriving.is_empty()
    }
}

/// The rows of all slots at one revision.
pub(crate) struct Table {
    /// All drives, by number.
    pub(crate) drives: Vec<Holder>,
    /// The distinct rows, each with its slots.
    pub(crate) rows: Vec<(Arc<Row>, SlotMask)>,
    /// The index in `rows` for each slot.
    row_of: Vec<usize>,
    /// The highest membership index of any row.
    pub(crate) membership: Epoch,
    pub(crate) partitions: usize,
    /// The failure domains of each drive.
    domains: Vec<[u32; 3]>,
}

impl Table {
    /// Builds the table of a layout. `members` has an entry for each of its drives.
    pub(crate) fn new(
        layout: &Layout,
        members: &[Arc<Member>],
        local_node: Option<NodeId>,
        previous: Option<&Self>,
    ) -> Self {
        let holder = |(member, entry): (&Arc<Member>, &layout::DriveEntry)| Holder {
            member: Arc::clone(member),
            is_local: local_node.is_none_or(|node| node == entry.node),
            slots: SlotMask::default(),
            arriving: SlotMask::default(),
        };
        let mut drives = Vec::from_iter(members.iter().zip(&layout.drives).map(holder));
        let mut known = BTreeMap::new();
        let mut distinct = Vec::new();
        let mut row_of = Vec::new();
        for (slot, row) in layout.slots() {
            let vacated = row.vacated();
            let index = *known
                .entry((
                    row.fence,
                    row.membership,
                    &row.drives,
                    &row.arrivals,
                    vacated,
                ))
                .or_insert_with(|| {
                    distinct.push((slot, row, SlotMask::default()));
                    distinct.len() - 1
                });
            distinct[index].2.insert(slot);
            row_of.push(index);
        }
        let domains = layout.domains();
        let has_same_domains = previous.is_some_and(|table| table.domains == domains);
        let mut rows = Vec::new();
        for (slot, stored, slots) in distinct {
            let before = previous.map(|table| table.row(slot));
            let states = Vec::from_iter((0..stored.drives.len()).map(|at| stored.state(at)));
            for (drive, state) in stored.drives.iter().zip(&states) {
                let holder = &mut drives[drive.index()];
                holder.slots = holder.slots.or(slots);
                if matches!(state, PositionState::Vacant | PositionState::Rebuilding) {
                    holder.arriving = holder.arriving.or(slots);
                }
            }
            let awaits_source = stored.arrivals.iter().any(|(position, arrival)| {
                stored.state(usize::from(*position)) != PositionState::Switching
                    && layout.awaits_source(arrival)
            });
            let handovers = handovers(layout, stored);
            let numbers = || stored.drives.iter().copied().map(DriveNumber::index);
            let is_unchanged = |row: &&Arc<Row>| {
                has_same_domains
                    && row.fence == stored.fence
                    && row.states == states
                    && (row.awaits_source, &row.handovers) == (awaits_source, &handovers)
                    && row
                        .members
                        .iter()
                        .map(|member| member.number.index())
                        .eq(numbers())
            };
            let row = before.filter(is_unchanged).cloned().unwrap_or_else(|| {
                let membership = stored.membership;
                let same_switch = before.filter(|row| row.membership == membership);
                let [nodes, racks, zones] = [0, 1, 2]
                    .map(|level| group_positions(numbers().map(|drive| domains[drive][level])));
                let levels = [nodes.as_slice(), &racks, &zones];
                let labeled = [2, 1].into_iter().filter(|level| levels[*level].len() > 1);
                let local = numbers()
                    .enumerate()
                    .filter(|(_, drive)| drives[*drive].is_local);
                Arc::new(Row {
                    members: numbers().map(|drive| Arc::clone(&members[drive])).collect(),
                    states,
                    awaits_source,
                    handovers,
                    switch_deadline: same_switch.map_or_else(
                        || Instant::now() + SWITCH_TIMEOUT,
                        |row| row.switch_deadline,
                    ),
                    wide_domains: labeled.map(|level| levels[..=level].concat()).collect(),
                    nodes,
                    local: local_node.map(|_| local.map(|(position, _)| position).collect()),
                    fence: stored.fence,
                    membership,
                })
            });
            rows.push((row, slots));
        }
        Self {
            membership: rows
                .iter()
                .map(|(row, _)| row.membership)
                .max()
                .unwrap_or_default(),
            partitions: layout.partitions.max(1).into(),
            drives,
            rows,
            row_of,
            domains,
        }
    }

    /// Returns whether two drives are known to be on the same node.
    pub(crate) fn share_node(&self, drives: [DriveNumber; 2]) -> bool {
        let [one, other] = drives.map(|drive| Some(self.domains.get(drive.index())?[0]));
        one.is_some() && one == other
    }

    pub(crate) fn row(&self, slot: Slot) -> &Arc<Row> {
        &self.rows[self.row_index(slot)].0
    }

    /// Returns the index of a slot's row in [`Self::rows`].
    pub(crate) fn row_index(&self, slot: Slot) -> usize {
        self.row_of[slot.index()]
    }

    /// Returns the distinct rows of some slots.
    pub(crate) fn rows_of(&self, slots: SlotMask) -> impl Iterator<Item = &Arc<Row>> {
        let rows = self
            .rows
            .iter()
            .filter(move |(_, own)| !own.and(slots).is_empty());
        rows.map(|(row, _)| row)
    }

    /// Returns the drives that hold a position.
    pub(crate) fn holders(&self) -> impl Iterator<Item = &Holder> {
        self.drives.iter().filter(|holder| !holder.slots.is_empty())
    }
}

/// Groups the positions of a row, given the domain of each.
fn group_positions(domains: impl Iterator<Item = u32>) -> Vec<DriveMask> {
    let mut groups = BTreeMap::<u32, DriveMask>::new();
    for (position, domain) in domains.enumerate() {
        groups.entry(domain).or_default().insert(position);
    }
    groups.into_values().collect()
}

/// The current [`Table`] of a namespace.
pub(crate) struct Rows {
    table: watch::Sender<Arc<Table>>,
    /// The same rows, with one lock per slot so that requests do not contend.
    by_slot: Vec<RwLock<Arc<Row>>>,
}

impl Rows {
    pub(crate) fn new(table: Table) -> Self {
        let rows = SlotMask::all()
            .iter()
            .map(|slot| RwLock::new(Arc::clone(table.row(slot))));
        Self {
            by_slot: rows.collect(),
            table: watch::Sender::new(Arc::new(table)),
        }
    }

    pub(crate) fn replace(&self, table: Table) {
        self.table.send_modify(|current| {
            for (slot, row) in SlotMask::all().iter().zip(&self.by_slot) {
                *row.write() = Arc::clone(table.row(slot));
            }
            *current = Arc::new(table);
        });
    }

    pub(crate) fn table(&self) -> Arc<Table> {
        Arc::clone(&self.table.borrow())
    }

    pub(crate) fn row(&self, slot: Slot) -> Arc<Row> {
        self.with_row(slot, Arc::clone)
    }

    /// Like [`Self::row`], without a shared reference count. `read` must not use `self`.
    pub(crate) fn with_row<T>(&self, slot: Slot, read: impl FnOnce(&Arc<Row>) -> T) -> T {
        read(&self.by_slot[slot.index()].read())
    }

    /// Waits for a table that satisfies `condition`. Returns `false` at the deadline.
    pub(crate) async fn wait_until(
        &self,
        deadline: Instant,
        condition: impl FnMut(&Arc<Table>) -> bool,
    ) -> bool {
        let mut tables = self.table.subscribe();
        timeout_at(deadline, tables.wait_for(condition))
            .await
            .is_ok()
    }

    /// Waits briefly until this process knows the membership index with which a drive has rejected
    /// a read. Returns whether it does.
    pub(crate) async fn wait_for_membership(&self, membership: Epoch) -> bool {
        self.wait_until(Instant::now() + MEMBERSHIP_TIMEOUT, |table| {
            table.membership >= membership
        })
        .await
    }
}
