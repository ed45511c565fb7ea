//! Decides which drives report the usage of which slots.
//!
//! Reading every slot separately would cost buckets times slots. The slots are therefore divided
//! into groups that have some drives in common, and each of those drives sums the group.

use std::collections::BTreeMap;
use std::time::Duration;

use layout::{Layout, PositionState};
use proto::admin as pb;
use tokio::time::Instant;
use types::{NodeId, SlotMask};

/// The drives that a group should have. The median of three ignores one stale drive.
const DRIVES_PER_GROUP: usize = 3;
/// How long a drive must have served a slot to be preferred. A busy drive reports its last flush,
/// which may lack the records that a move has just copied.
const SETTLE_TIME: Duration = Duration::from_secs(15);

/// The pool, set and index that identify a drive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DriveName(pub(super) u32, pub(super) u32, pub(super) u32);

impl DriveName {
    pub(super) fn into_proto(self) -> pb::UsageDrive {
        let Self(pool, set, index) = self;
        pb::UsageDrive {
            pool,
            set,
            index,
            stored_bytes: Vec::new(),
        }
    }
}

impl From<&pb::UsageDrive> for DriveName {
    fn from(drive: &pb::UsageDrive) -> Self {
        Self(drive.pool, drive.set, drive.index)
    }
}

impl From<&drive::Identity> for DriveName {
    fn from(identity: &drive::Identity) -> Self {
        Self(
            identity.pool.into(),
            identity.set.into(),
            identity.drive_index.into(),
        )
    }
}

/// The slots in whose rows each drive has a serving position.
#[derive(Debug, Clone, Default)]
pub(super) struct ServedSlots(BTreeMap<DriveName, SlotMask>);

impl ServedSlots {
    /// Reads the layouts of some pools.
    pub(super) fn new<'l>(layouts: impl IntoIterator<Item = (u16, &'l Layout)>) -> Self {
        let mut served = Self::default();
        for (pool, layout) in layouts {
            for (slot, row) in layout.slots() {
                let positions = row.drives.iter().enumerate();
                for (_, drive) in
                    positions.filter(|(at, _)| row.state(*at) == PositionState::Serving)
                {
                    let (set, index) = layout.address_of(*drive);
                    let name = DriveName(pool.into(), set.into(), index.into());
                    served.0.entry(name).or_default().insert(slot);
                }
            }
        }
        served
    }

    pub(super) fn get(&self, drive: DriveName) -> SlotMask {
        self.0.get(&drive).copied().unwrap_or_default()
    }

    fn intersect(&mut self, other: &Self) {
        for (drive, slots) in &mut self.0 {
            *slots = slots.and(other.get(*drive));
        }
    }
}

/// Tracks which positions have been serving for at least [`SETTLE_TIME`], or since startup.
pub(super) struct PositionHistory {
    current: ServedSlots,
    settled: ServedSlots,
    /// The positions that have been serving since `settling_since`.
    settling: ServedSlots,
    settling_since: Instant,
}

impl PositionHistory {
    pub(super) fn new(current: ServedSlots, now: Instant) -> Self {
        Self {
            settled: current.clone(),
            settling: current.clone(),
            settling_since: now,
            current,
        }
    }

    pub(super) fn update(&mut self, current: ServedSlots, now: Instant) {
        self.settled.intersect(&current);
        self.settling.intersect(&current);
        if now >= self.settling_since + SETTLE_TIME {
            self.settled = std::mem::replace(&mut self.settling, current.clone());
            self.settling_since = now;
        }
        self.current = current;
    }

    /// Puts each slot of a pool in exactly one group of the `reporting` drives. Returns `None` if
    /// none of them serves some slot.
    pub(super) fn plan_groups(
        &self,
        pool: u32,
        reporting: &[(NodeId, DriveName)],
    ) -> Option<Vec<SlotGroup>> {
        let mut groups = Vec::new();
        let mut remaining = SlotMask::all();
        for (served, is_settled) in [(&self.settled, true), (&self.current, false)] {
            let drives = reporting.iter().filter(|(_, drive)| drive.0 == pool);
            let candidates = Vec::from_iter(drives.map(|drive| (*drive, served.get(drive.1))));
            while let Some((slots, drives)) = choose_group(&candidates, remaining) {
                remaining = remaining.without(slots);
                groups.push(SlotGroup {
                    pool,
                    slots,
                    drives,
                    is_settled,
                });
            }
        }
        remaining.is_empty().then_some(groups)
    }
}

/// Some slots of a pool, and drives that serve all of them.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SlotGroup {
    pub(super) pool: u32,
    pub(super) slots: SlotMask,
    pub(super) drives: Vec<(NodeId, DriveName)>,
    /// If `false`, the drives have just received the slots, and lagging counters are unusable.
    pub(super) is_settled: bool,
}

impl SlotGroup {
    /// Returns whether the group's drives on `node` still serve its slots. If not, they may have
    /// begun to delete them.
    pub(super) fn is_served_by(&self, node: NodeId, served: &ServedSlots) -> bool {
        let mut drives = self.drives.iter().filter(|drive| drive.0 == node);
        drives.all(|(_, drive)| self.slots.without(served.get(*drive)).is_empty())
    }

    pub(super) fn to_proto(&self) -> pb::SlotGroup {
        pb::SlotGroup {
            slots: self.slots.to_bytes().to_vec().into(),
            drives: self
                .drives
                .iter()
                .map(|(_, drive)| drive.into_proto())
                .collect(),
        }
    }
}

/// Greedily chooses drives that share many of `slots`, on different nodes if possible. Returns the
/// shared slots and the drives, or `None` if no candidate serves any.
fn choose_group(
    candidates: &[((NodeId, DriveName), SlotMask)],
    mut slots: SlotMask,
) -> Option<(SlotMask, Vec<(NodeId, DriveName)>)> {
    let mut chosen: Vec<(NodeId, DriveName)> = Vec::new();
    let mut candidates = Vec::from_iter(candidates);
    for _ in 0..DRIVES_PER_GROUP {
        candidates.retain(|(_, served)| !served.and(slots).is_empty());
        let others = candidates
            .iter()
            .filter(|(drive, _)| !chosen.contains(drive));
        let best = others.max_by_key(|((node, _), served)| {
            let is_new_node = chosen.iter().all(|(other, _)| other != node);
            (is_new_node, served.and(slots).len())
        });
        if let Some((drive, served)) = best {
            chosen.push(*drive);
            slots = slots.and(*served);
        }
    }
    // In a layout that has never changed, all drives of a row can report at little cost.
    if candidates.iter().all(|(_, served)| *served == slots) {
        chosen = candidates.iter().map(|(drive, _)| *drive).collect();
    }
    (!chosen.is_empty()).then_some((slots, chosen))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

    use layout::{Arrival, ArrivalPhase};
    use types::Slot;

    use super::*;

    fn history_of(layout: &Layout) -> PositionHistory {
        PositionHistory::new(ServedSlots::new([(0, layout)]), Instant::now())
    }

    fn all_drives(layout: &Layout) -> Vec<(NodeId, DriveName)> {
        let drives = layout.present_drives().map(|(drive, entry)| {
            let (set, index) = layout.address_of(drive);
            (
                NodeId::new(entry.node),
                DriveName(0, set.into(), index.into()),
            )
        });
        drives.collect()
    }

    #[test]
    fn new_layout_has_one_group_of_all_reporting_drives_per_distinct_row() {
        let layout = Layout::new(8, (0..4).cycle().take(16));
        let (history, drives) = (history_of(&layout), all_drives(&layout));
        let groups = history.plan_groups(0, &drives[1..]).unwrap();
        let sizes = groups
            .iter()
            .map(|group| (group.slots.len(), group.drives.len()));
        assert_eq!(Vec::from_iter(sizes), [(512, 8), (512, 7)]);
        assert!(history.plan_groups(0, &drives[7..]).is_some());
        assert_eq!(history.plan_groups(0, &drives[8..]), None);
    }

    #[test]
    fn random_rows_are_covered_exactly_once_by_three_nodes() {
        for (width, nodes, drives, max_groups) in [(4, 5, 5, 4), (16, 5, 20, 12), (16, 8, 128, 270)]
        {
            let mut layout = Layout::new(width, (0..nodes).cycle().take(drives));
            let hasher = BuildHasherDefault::<DefaultHasher>::default();
            for (slot, row) in layout.rows.iter_mut().enumerate() {
                row.drives = (0..).take(drives).collect();
                row.drives
                    .sort_by_cached_key(|drive| hasher.hash_one((slot, *drive)));
                row.drives.truncate(width.into());
            }
            let history = history_of(&layout);
            let groups = history.plan_groups(0, &all_drives(&layout)).unwrap();
            assert!(groups.len() <= max_groups, "{}", groups.len());
            let mut slots = Vec::from_iter(groups.iter().flat_map(|group| group.slots.iter()));
            slots.sort_unstable();
            assert!(slots.into_iter().eq(SlotMask::all().iter()));
            for group in groups {
                let nodes = BTreeSet::from_iter(group.drives.iter().map(|drive| drive.0));
                assert_eq!((nodes.len(), group.drives.len()), (3, 3));
                assert!(
                    nodes
                        .into_iter()
                        .all(|node| group.is_served_by(node, &history.current))
                );
            }
        }
    }

    #[test]
    fn target_of_move_reports_only_once_it_has_settled_or_is_needed() {
        let mut layout = Layout::new(2, 0..4);
        let (mut history, drives) = (history_of(&layout), all_drives(&layout));
        let start = Instant::now();
        let mut plan = |layout: &Layout, periods: u32, reporting: &[_]| {
            history.update(
                ServedSlots::new([(0, layout)]),
                start + SETTLE_TIME * periods,
            );
            let mut groups = history.plan_groups(0, reporting)?.into_iter();
            let group = groups.find(|group| group.slots.contains(Slot::new(0)))?;
            Some((BTreeSet::from_iter(group.drives), group.is_settled))
        };
        let without_peer = [drives[0], drives[2], drives[3]];
        layout.rows[0].drives[0] = 2;
        let arrival = Arrival {
            since: 1,
            phase: ArrivalPhase::Rebuilding,
            sources: [(0, false)].into(),
        };
        layout.rows[0].arrivals.insert(0, arrival);
        assert_eq!(plan(&layout, 0, &without_peer), None);
        layout.rows[0].arrivals.clear();
        assert_eq!(plan(&layout, 1, &drives), Some(([drives[1]].into(), true)));
        assert_eq!(
            plan(&layout, 1, &without_peer),
            Some(([drives[2]].into(), false))
        );
        assert_eq!(
            plan(&layout, 2, &drives),
            Some(([drives[1], drives[2]].into(), true))
        );
    }
}
