//! Tests that changes preserve the invariants, and that each violation is found.

use proptest::prelude::{ProptestConfig, any, prop, proptest};
use types::{DriveNumber, Epoch, NamespaceId, Slot};

use super::{Deployment, GRANT};
use crate::{
    ArrivalPhase, DriveRole, Layout, LayoutChange, Move, Previous, Progress, RelocationStats,
    RowRef, Schedule, Step, WidthChange,
};

/// The random changes concern the first rows, so that they often meet.
const SLOTS: u16 = 2;

impl Deployment {
    fn epoch(&self) -> Epoch {
        Epoch::new(self.generation, self.index)
    }

    fn pick_drive(&self, number: u8) -> DriveNumber {
        DriveNumber::new(u16::from(number) % self.layout.drives.len() as u16)
    }

    fn schedule(&self) -> Schedule {
        let rows = (0..SLOTS).map(Slot::new).zip(&self.layout.rows);
        Schedule {
            based_on: self.layout.plan_revision,
            moves: rows.map(|(slot, row)| (slot, row.moves.clone())).collect(),
            ..Schedule::default()
        }
    }

    /// Plans two moves in a row. The second may use the drive that the first one frees.
    fn random_plan(&self, [slot, at, first, second]: [u8; 4]) -> LayoutChange {
        let slot = Slot::new(u16::from(slot) % SLOTS);
        let mut drives = self.layout.rows[slot.index()].drives.clone();
        let moves = [(at, first), (at / 16, second)].map(|(at, target)| {
            let position = at % self.layout.width;
            let mut all = (0..=u8::MAX).map(|offset| self.pick_drive(target.wrapping_add(offset)));
            let target = all.find(|drive| !drives.contains(drive)).unwrap();
            Move {
                position,
                source: std::mem::replace(&mut drives[usize::from(position)], target),
                target,
            }
        });
        let mut schedule = self.schedule();
        schedule.moves.insert(slot, moves.into());
        LayoutChange::Schedule(schedule)
    }

    /// Returns a step that the phase of a moving position allows.
    fn random_step(&self, [slot, at, choice, _]: [u8; 4]) -> Option<LayoutChange> {
        let slot = Slot::new(u16::from(slot) % SLOTS);
        let row = &self.layout.rows[slot.index()];
        let next = row.moves.first();
        let positions = row.arrivals.keys().copied();
        let positions = Vec::from_iter(positions.chain(next.map(|next| next.position)));
        let position = positions[usize::from(at).checked_rem(positions.len())?];
        let is_lost = next.is_some_and(|next| self.layout.is_lost(next.source));
        let steps = match (row.arrivals.get(&position), row.transfer) {
            (Some(arrival), _) => match arrival.phase {
                ArrivalPhase::Joining | ArrivalPhase::Sealing => vec![Step::Revert, Step::Replace],
                ArrivalPhase::Merging(_) => {
                    vec![Step::FinishMerge, Step::AbortMerge, Step::Replace]
                }
                ArrivalPhase::Rebuilding => {
                    let merges = arrival.sources.keys().copied().map(Step::StartMerge);
                    merges.chain([Step::Activate, Step::Replace]).collect()
                }
            },
            (None, _) if is_lost => vec![Step::Replace, Step::Replace, Step::Copy],
            (None, None) => vec![Step::Copy],
            (None, Some(transfer)) if transfer.is_vacant => {
                vec![Step::FinishCopy, Step::FinishCopy, Step::Resume]
            }
            (None, Some(_)) => vec![Step::Vacate, Step::Vacate, Step::Copy],
        };
        let at = RowRef {
            slot,
            position,
            fence: row.effective_fence(&self.admissions),
        };
        let step = steps[usize::from(choice) % steps.len()];
        Some(LayoutChange::Step(step, vec![at]))
    }

    fn random_width(&self, width: u8) -> LayoutChange {
        let active = self.layout.present_drives();
        let active = active.filter(|(_, entry)| entry.accepts_positions());
        let row = active
            .map(|(drive, _)| drive)
            .take(usize::from(2 + width % 3));
        LayoutChange::ChangeWidth(WidthChange {
            based_on: self.layout.plan_revision,
            drives: [].into(),
            parity: 1,
            rows: vec![row.collect(); Slot::COUNT.into()],
            progress: Progress::default(),
        })
    }

    /// Returns a change that is likely to be accepted, or changes the rest of the cluster state.
    fn random_change(&mut self, kind: u8, numbers: [u8; 4]) -> Option<LayoutChange> {
        let drive = self.pick_drive(numbers[0]);
        let mut entry = self.layout.drives[drive.index()].clone();
        Some(match kind {
            0..20 => self.random_step(numbers)?,
            20..25 => self.random_plan(numbers),
            25..33 => LayoutChange::Stored {
                node: entry.node,
                revision: self.layout.revision,
            },
            33..37 => LayoutChange::Cleaned {
                drive,
                slots: self.view(entry.node.as_u64()).releases(drive).collect(),
            },
            37..39 => {
                let mut schedule = self.schedule();
                entry.is_lost = !entry.is_lost;
                schedule.drives.insert(drive, entry);
                LayoutChange::Schedule(schedule)
            }
            39 => LayoutChange::Cancel,
            40 => self.random_width(numbers[1]),
            41 => LayoutChange::Relocated {
                finished: Slot::all().map(|slot| (slot, GRANT)).collect(),
                moved: RelocationStats::default(),
            },
            42 => LayoutChange::Retire(self.layout.retirable_namespace()?),
            43 => LayoutChange::Remove {
                drives: [drive].into(),
                are_destroyed: numbers[1] < 64,
            },
            _ => {
                self.index += 1;
                self.admissions[drive.index()].epoch = self.epoch();
                return None;
            }
        })
    }

    fn apply_and_check(&mut self, change: LayoutChange) {
        let before = self.layout.clone();
        let is_accepted = self.apply(change).is_ok();
        assert_eq!(self.layout.check_invariants(self.epoch()), Ok(()));
        assert!(is_accepted || self.layout == before);
    }

    /// Restores a backup, adopts the present layout if that is newer, and confirms the result.
    fn restore(&mut self, backup: Layout) {
        let newest = std::mem::replace(&mut self.layout, backup);
        self.generation += 1;
        self.layout.after_restore();
        self.apply_and_check(LayoutChange::Adopt(Box::new(newest)));
        let revision = self.layout.revision;
        for node in self.layout.unreported_nodes(self.generation) {
            self.apply_and_check(LayoutChange::Stored { node, revision });
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn random_changes_preserve_the_invariants(
        parity in 1..=2u8,
        changes in prop::collection::vec((0..45u8, any::<[u8; 4]>()), 200),
        restored_at in 0..400usize,
    ) {
        let mut deployment = Deployment::new(3, 2, (2, parity));
        let mut backup = deployment.layout.clone();
        for (index, (kind, numbers)) in changes.into_iter().enumerate() {
            if index == restored_at {
                deployment.restore(backup.clone());
            } else if index == restored_at / 2 {
                backup = deployment.layout.clone();
            }
            if let Some(change) = deployment.random_change(kind, numbers) {
                deployment.apply_and_check(change);
            }
        }
    }
}

#[test]
fn each_violation_is_reported_by_its_number() {
    fn previous(layout: &mut Layout) -> &mut Previous {
        layout.previous.as_mut().unwrap()
    }
    let mut copying = Deployment::with_move();
    assert!(copying.steps(&[Step::Copy]));
    let mut joining = copying.clone();
    assert!(joining.steps(&[Step::Vacate, Step::FinishCopy]));
    let mut widening = Deployment::new(5, 1, (2, 1));
    widening.apply(widening.random_width(2)).unwrap();

    let assert_breaks = |invariant, deployment: &Deployment, damage: fn(&mut Layout)| {
        let mut layout = deployment.layout.clone();
        assert_eq!(layout.check_invariants(deployment.epoch()), Ok(()));
        damage(&mut layout);
        let violation = layout.check_invariants(deployment.epoch()).unwrap_err();
        assert_eq!(violation.invariant, invariant);
    };
    assert_breaks(1, &copying, |it| it.drives[4].role = DriveRole::Removed);
    assert_breaks(2, &widening, |it| {
        previous(it).namespace = NamespaceId::new(1)
    });
    assert_breaks(3, &copying, |it| it.rows[9].drives.truncate(2));
    assert_breaks(4, &copying, |it| it.rows[0].drives[1] = DriveNumber::new(2));
    assert_breaks(4, &joining, |it| {
        it.rows[0].released = [(DriveNumber::new(0), Epoch::new(0, 1))].into()
    });
    assert_breaks(5, &joining, |it| it.rows[0].fence = Epoch::ZERO);
    assert_breaks(6, &copying, |it| {
        it.rows[0].moves[0].source = DriveNumber::new(1)
    });
    assert_breaks(7, &copying, |it| {
        it.rows[0].released = [(DriveNumber::new(3), Epoch::new(0, 1))].into()
    });
    assert_breaks(8, &joining, |it| {
        it.rows[0].arrivals.get_mut(&0).unwrap().sources.clear();
    });
    assert_breaks(9, &widening, |it| {
        previous(it).rows[0].moves = vec![(0, DriveNumber::new(0), DriveNumber::new(3)).into()]
    });
    assert_breaks(10, &widening, |it| previous(it).remaining.clear());
}
