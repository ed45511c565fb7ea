//! Decides which drives report the usage of which slots.
//!
//! Reading every slot separately would cost buckets times slots. The slots are therefore divided
//! into groups that have some drives in common, and each of those drives sums the group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ChangeToken, Shared};
use layout::{Layout, PositionState};
use parking_lot::Mutex;
use proto::admin as pb;
use tokio::time::Instant;
use types::{DriveNumber, NamespaceId, NodeId, SlotMask};

/// The drives that a group should have. The median of three ignores one stale drive.
const DRIVES_PER_GROUP: usize = 3;
/// How long a drive must have served a slot to be preferred. A busy drive reports its last flush,
/// which may lack the records that a move has just copied.
const SETTLE_TIME: Duration = Duration::from_secs(15);

/// A node, and the number of one of its drives.
type NodeDrive = (NodeId, DriveNumber);

/// The slots in whose rows each drive has a serving position.
#[derive(Debug, Clone, Default)]
pub(super) struct ServedSlots {
    /// By namespace and drive number.
    by_drive: BTreeMap<(NamespaceId, DriveNumber), SlotMask>,
    /// The namespaces, each with its slots that can contain data.
    in_use: Vec<(NamespaceId, SlotMask)>,
}

impl ServedSlots {
    /// Reads the current rows and, during a change of width, the previous ones.
    pub(super) fn new(layout: &Layout) -> Self {
        let mut served = Self::default();
        for rows in layout.previous_layout().iter().chain([layout]) {
            let namespace = rows.namespace;
            served.in_use.push((namespace, layout.slots_in(namespace)));
            for (slot, row) in rows.slots() {
                for (position, drive) in row.drives.iter().enumerate() {
                    if row.state(position) == PositionState::Serving {
                        let slots = served.by_drive.entry((namespace, *drive));
                        slots.or_default().insert(slot);
                    }
                }
            }
        }
        served
    }

    pub(super) fn get(&self, namespace: NamespaceId, drive: DriveNumber) -> SlotMask {
        let slots = self.by_drive.get(&(namespace, drive));
        slots.copied().unwrap_or_default()
    }

    fn intersect(&mut self, other: &Self) {
        for (&(namespace, drive), slots) in &mut self.by_drive {
            *slots = slots.and(other.get(namespace, drive));
        }
    }
}

/// Keeps the [`ServedSlots`] of a layout until it changes.
#[derive(Default)]
pub(super) struct ServedSlotsCache(Mutex<Option<(ChangeToken<Layout>, Arc<ServedSlots>)>>);

impl ServedSlotsCache {
    pub(super) fn get(&self, layout: &Shared<Layout>) -> Arc<ServedSlots> {
        let token = layout.change_token();
        let mut cached = self.0.lock();
        cached.take_if(|(known, _)| *known != token);
        let (_, served) = cached.get_or_insert_with(|| (token, ServedSlots::new(layout).into()));
        Arc::clone(served)
    }
}

/// Tracks which positions have been serving for at least [`SETTLE_TIME`], or since startup.
pub(super) struct PositionHistory {
    current: Arc<ServedSlots>,
    settled: Arc<ServedSlots>,
    /// The positions that have been serving since `settling_since`.
    settling: Arc<ServedSlots>,
    settling_since: Instant,
}

impl PositionHistory {
    pub(super) fn new(current: Arc<ServedSlots>, now: Instant) -> Self {
        Self {
            settled: Arc::clone(&current),
            settling: Arc::clone(&current),
            settling_since: now,
            current,
        }
    }

    pub(super) fn update(&mut self, current: Arc<ServedSlots>, now: Instant) {
        if !Arc::ptr_eq(&current, &self.current) {
            Arc::make_mut(&mut self.settled).intersect(&current);
            Arc::make_mut(&mut self.settling).intersect(&current);
        }
        if now >= self.settling_since + SETTLE_TIME {
            self.settled = std::mem::replace(&mut self.settling, Arc::clone(&current));
            self.settling_since = now;
        }
        self.current = current;
    }

    /// Puts each slot in exactly one group of the `reporting` drives for every namespace in which
    /// it can contain data. Returns `None` if none of the drives serves one of those.
    pub(super) fn plan_groups(&self, reporting: &[NodeDrive]) -> Option<Vec<SlotGroup>> {
        let mut groups = Vec::new();
        for (namespace, mut remaining) in self.current.in_use.iter().copied() {
            for (served, is_settled) in [(&self.settled, true), (&self.current, false)] {
                let with_slots = |drive: &NodeDrive| (*drive, served.get(namespace, drive.1));
                let candidates = Vec::from_iter(reporting.iter().map(with_slots));
                while let Some((slots, drives)) = choose_group(&candidates, remaining) {
                    remaining = remaining.without(slots);
                    groups.push(SlotGroup {
                        namespace,
                        slots,
                        drives,
                        is_settled,
                    });
                }
            }
            if !remaining.is_empty() {
                return None;
            }
        }
        Some(groups)
    }
}

/// Some slots of a namespace, and drives that serve all of them.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SlotGroup {
    pub(super) namespace: NamespaceId,
    pub(super) slots: SlotMask,
    pub(super) drives: Vec<NodeDrive>,
    /// If `false`, the drives have just received the slots, and lagging counters are unusable.
    pub(super) is_settled: bool,
}

impl SlotGroup {
    /// Returns whether the group's drives on `node` still serve its slots. If not, they may have
    /// begun to delete them.
    pub(super) fn is_served_by(&self, node: NodeId, served: &ServedSlots) -> bool {
        let mut drives = self.drives.iter().filter(|drive| drive.0 == node);
        drives.all(|(_, drive)| {
            self.slots
                .without(served.get(self.namespace, *drive))
                .is_empty()
        })
    }

    pub(super) fn to_proto(&self) -> pb::SlotGroup {
        pb::SlotGroup {
            namespace: self.namespace.as_u16().into(),
            slots: self.slots.to_bytes().to_vec().into(),
            drives: self
                .drives
                .iter()
                .map(|(_, drive)| drive.as_u16().into())
                .collect(),
        }
    }
}

/// Greedily chooses drives that share many of `slots`, on different nodes if possible. Returns the
/// shared slots and the drives, or `None` if no candidate serves any.
fn choose_group(
    candidates: &[(NodeDrive, SlotMask)],
    mut slots: SlotMask,
) -> Option<(SlotMask, Vec<NodeDrive>)> {
    let mut chosen: Vec<NodeDrive> = Vec::new();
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

    use layout::{Arrival, ArrivalPhase, Previous};
    use types::{Epoch, Slot};

    use super::*;

    fn history_of(layout: &Layout) -> PositionHistory {
        PositionHistory::new(ServedSlots::new(layout).into(), Instant::now())
    }

    fn all_drives(layout: &Layout) -> Vec<NodeDrive> {
        let drives = layout.present_drives();
        drives.map(|(drive, entry)| (entry.node, drive)).collect()
    }

    #[test]
    fn new_layout_has_one_group_of_all_reporting_drives_per_distinct_row() {
        let layout = Layout::new(8, 4, (0..4).map(NodeId::new).cycle().take(16));
        let (history, drives) = (history_of(&layout), all_drives(&layout));
        let groups = history.plan_groups(&drives[1..]).unwrap();
        let sizes = groups
            .iter()
            .map(|group| (group.slots.len(), group.drives.len()));
        assert_eq!(Vec::from_iter(sizes), [(512, 8), (512, 7)]);
        assert!(history.plan_groups(&drives[7..]).is_some());
        assert_eq!(history.plan_groups(&drives[8..]), None);
    }

    #[test]
    fn change_of_width_counts_remaining_slots_in_both_namespaces() {
        let mut layout = Layout::new(4, 2, (0..4).map(NodeId::new));
        layout.namespace = NamespaceId::new(1);
        layout.previous = Some(Previous {
            rows: Layout::new(2, 1, (0..2).map(NodeId::new)).rows,
            is_started: true,
            remaining: [3, 7].map(Slot::new).into(),
            ..Previous::default()
        });
        let (history, drives) = (history_of(&layout), all_drives(&layout));
        let groups = history.plan_groups(&drives).unwrap();
        let sizes = groups.iter().map(|group| {
            (
                group.namespace.as_u16(),
                group.slots.len(),
                group.drives.len(),
            )
        });
        assert_eq!(Vec::from_iter(sizes), [(0, 2, 2), (1, 1024, 4)]);
        assert_eq!(history.plan_groups(&drives[2..]), None);
    }

    #[test]
    fn served_slots_are_computed_once_per_layout() {
        let cache = ServedSlotsCache::default();
        let layout = Layout::new(2, 1, (0..2).map(NodeId::new)).into();
        assert!(Arc::ptr_eq(&cache.get(&layout), &cache.get(&layout)));
        let changed = cache.get(&Layout::new(2, 1, (0..4).map(NodeId::new)).into());
        assert_eq!(
            changed.get(NamespaceId::ZERO, DriveNumber::new(3)).len(),
            512
        );
    }

    #[test]
    fn random_rows_are_covered_exactly_once_by_three_nodes() {
        for (width, nodes, drives, max_groups) in [(4, 5, 5, 4), (16, 5, 20, 12), (16, 8, 128, 270)]
        {
            let mut layout =
                Layout::new(width, 2, (0..nodes).map(NodeId::new).cycle().take(drives));
            let hasher = BuildHasherDefault::<DefaultHasher>::default();
            for (slot, row) in layout.rows.iter_mut().enumerate() {
                row.drives = DriveNumber::all().take(drives).collect();
                row.drives
                    .sort_by_cached_key(|drive| hasher.hash_one((slot, *drive)));
                row.drives.truncate(width.into());
            }
            let history = history_of(&layout);
            let groups = history.plan_groups(&all_drives(&layout)).unwrap();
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
        let mut layout = Layout::new(2, 1, (0..4).map(NodeId::new));
        let (mut history, drives) = (history_of(&layout), all_drives(&layout));
        let start = Instant::now();
        let mut plan = |layout: &Layout, periods: u32, reporting: &[_]| {
            history.update(
                ServedSlots::new(layout).into(),
                start + SETTLE_TIME * periods,
            );
            let mut groups = history.plan_groups(reporting)?.into_iter();
            let group = groups.find(|group| group.slots.contains(Slot::new(0)))?;
            Some((BTreeSet::from_iter(group.drives), group.is_settled))
        };
        let without_peer = [drives[0], drives[2], drives[3]];
        layout.rows[0].drives[0] = DriveNumber::new(2);
        let arrival = Arrival {
            since: Epoch::from_u64(1),
            phase: ArrivalPhase::Rebuilding,
            sources: [(DriveNumber::new(0), false)].into(),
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
