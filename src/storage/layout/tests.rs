//! Tests of the state machine, the duties of a node and the plans.

use std::time::Duration;

use placement::PlanError;
use types::{Epoch, Geometry};

use crate::{
    Admission, Context, DriveEntry, DriveFacts, DriveHealth, DriveRole, Edits, Facts, Labels,
    Layout, LayoutChange, LayoutError, Move, NodeView, PositionState, PreviewError, RepairBlocker,
    RepairPolicy, RowRef, Schedule, Step,
};

const HOUR: Duration = Duration::from_secs(3600);
const POLICY: RepairPolicy = RepairPolicy {
    drive_delay: Some(HOUR),
    node_delay: Some(HOUR.saturating_mul(6)),
};
const ONLINE: DriveFacts = DriveFacts {
    capacity: 1 << 40,
    offline_for: None,
    is_node_offline: false,
};
const VOTING: Admission = Admission {
    epoch: 0,
    in_quorum: true,
};

#[derive(Clone)]
struct Pool {
    layout: Layout,
    admissions: Vec<Admission>,
    facts: Facts,
    generation: u16,
    index: u64,
}

impl Pool {
    /// Drive `d` is on node `d % nodes`.
    fn new(nodes: u64, drives: usize, (data, parity): (u8, u8)) -> Self {
        let count = nodes as usize * drives;
        Self {
            layout: Layout::new(data + parity, (0..nodes).cycle().take(count)),
            admissions: vec![VOTING; count],
            facts: Facts {
                geometry: Geometry::new(data, parity).unwrap(),
                drives: vec![ONLINE; count],
                shard_bytes: vec![1 << 20; 1024],
                now_ms: 0,
            },
            generation: 0,
            index: 0,
        }
    }

    /// Five nodes at 2+1, where slot 0 is to move from drive 0 to drive 3.
    fn with_move() -> Self {
        let mut pool = Self::new(5, 1, (2, 1));
        pool.plan_move(0, 0, 3);
        pool
    }

    fn plan_move(&mut self, position: u8, source: u16, target: u16) {
        let moves = [(
            0,
            vec![Move {
                position,
                source,
                target,
            }],
        )]
        .into();
        let based_on = self.layout.plan_revision;
        self.apply(LayoutChange::Schedule(Schedule {
            based_on,
            moves,
            ..Schedule::default()
        }))
        .unwrap();
    }

    fn apply(&mut self, change: LayoutChange) -> Result<(), LayoutError> {
        self.index += 1;
        let context = Context {
            epoch: Epoch::new(self.generation, self.index),
            admissions: &self.admissions,
        };
        self.layout.apply(&change, &context)
    }

    fn at(&self) -> RowRef {
        RowRef {
            slot: 0,
            position: 0,
            fence: self.layout.rows[0].effective_fence(&self.admissions),
        }
    }

    fn steps(&mut self, steps: &[Step]) -> bool {
        steps.iter().all(|step| {
            self.apply(LayoutChange::Step(*step, vec![self.at()]))
                .is_ok()
        })
    }

    fn report(&mut self, node: u64) {
        let revision = self.layout.revision;
        self.apply(LayoutChange::Stored { node, revision }).unwrap();
    }

    fn readmit(&mut self, drive: usize) {
        self.index += 1;
        self.admissions[drive].epoch = self.index;
    }

    /// Returns the drive and state of position 0 in slot 0, and the released drives.
    fn position(&self) -> (u16, PositionState, Vec<u16>) {
        let row = &self.layout.rows[0];
        (
            row.drives[0],
            row.state(0),
            row.released.keys().copied().collect(),
        )
    }

    fn view(&self, node: u64) -> NodeView<'_> {
        let health = |drive: &DriveFacts| {
            drive
                .offline_for
                .map_or(DriveHealth::Writable, |_| DriveHealth::Offline)
        };
        NodeView {
            layout: &self.layout,
            node,
            admissions: self.admissions.clone(),
            health: self.facts.drives.iter().map(health).collect(),
        }
    }

    fn add(&mut self, node: u64, count: usize) {
        let drives = vec![
            DriveEntry {
                node,
                role: DriveRole::Spare,
                ..DriveEntry::default()
            };
            count
        ];
        self.apply(LayoutChange::AddDrives {
            first: self.admissions.len() as u16,
            drives,
        })
        .unwrap();
        self.admissions.extend(vec![VOTING; count]);
        self.facts.drives.extend(vec![ONLINE; count]);
    }

    fn fail(&mut self, drive: usize, hours: u32) {
        self.facts.drives[drive] = DriveFacts {
            offline_for: Some(hours * HOUR),
            ..DriveFacts::default()
        };
    }

    fn repair(&self) -> Result<Option<Schedule>, RepairBlocker> {
        self.layout.plan_repair(&self.facts, POLICY)
    }

    /// Applies a schedule, and takes the steps that the nodes would.
    fn carry_out(&mut self, schedule: Schedule) {
        self.apply(LayoutChange::Schedule(schedule)).unwrap();
        while self.layout.pending_moves() > 0 {
            let before = self.layout.revision;
            for (drive, entry) in (0..).zip(self.layout.drives.clone()) {
                let mut rows =
                    Vec::from_iter(self.view(entry.node).copies(drive).map(|(at, _)| at));
                for step in [Step::Copy, Step::Vacate, Step::FinishCopy] {
                    let _ = self.apply(LayoutChange::Step(step, rows.clone()));
                    rows.iter_mut().for_each(|at| at.fence = self.index);
                }
                let rebuilt = Vec::from_iter(self.layout.slots().flat_map(|(slot, row)| {
                    row.arrivals.keys().map(move |&position| {
                        (
                            RowRef {
                                slot: slot.number(),
                                position,
                                fence: row.fence,
                            },
                            false,
                        )
                    })
                }));
                for (step, rows) in
                    self.view(entry.node)
                        .control_steps(self.facts.geometry.data(), &rebuilt, 0)
                {
                    let _ = self.apply(LayoutChange::Step(step, rows));
                }
                if self.layout.awaits_report(entry.node, 0) {
                    self.report(entry.node);
                }
                let slots = Vec::from_iter(self.view(entry.node).releases(drive));
                if !slots.is_empty() {
                    self.apply(LayoutChange::Cleaned { drive, slots }).unwrap();
                }
            }
            assert!(self.layout.revision > before, "the moves are stuck");
        }
    }
}

#[test]
fn source_is_released_only_after_the_target_has_stored_the_layout() {
    let mut pool = Pool::with_move();
    assert!(!pool.steps(&[Step::Vacate]) && !pool.steps(&[Step::Copy, Step::FinishCopy]));
    assert!(pool.steps(&[Step::Vacate]));
    assert_eq!(pool.position(), (0, PositionState::Switching, vec![]));
    pool.report(3);
    assert!(pool.steps(&[Step::FinishCopy]));
    pool.report(0);
    assert_eq!(pool.position(), (3, PositionState::Switching, vec![]));
    let stored = serde_json::to_string(&pool.layout).unwrap();
    assert!(stored.len() < 4096 && serde_json::from_str::<Layout>(&stored).unwrap() == pool.layout);
    pool.report(3);
    assert_eq!(pool.position(), (3, PositionState::Serving, vec![0]));
}

#[test]
fn delayed_step_of_an_earlier_attempt_is_skipped() {
    let mut pool = Pool::with_move();
    assert!(pool.steps(&[Step::Copy, Step::Vacate]));
    let delayed = LayoutChange::Step(Step::FinishCopy, vec![pool.at()]);
    assert!(pool.steps(&[Step::Resume, Step::Vacate]));
    assert_eq!(pool.apply(delayed), Err(LayoutError::Conflict));
}

#[test]
fn copy_does_not_count_after_its_source_or_target_was_readmitted() {
    for drive in [0, 3] {
        let mut pool = Pool::with_move();
        assert!(pool.steps(&[Step::Copy, Step::Vacate]));
        pool.readmit(drive);
        assert!(!pool.steps(&[Step::FinishCopy]) && pool.steps(&[Step::Copy]));
        assert_eq!(pool.position(), (0, PositionState::Serving, vec![3]));
    }
    let mut pool = Pool::with_move();
    assert!(pool.steps(&[Step::Copy, Step::Vacate, Step::FinishCopy]));
    pool.readmit(3);
    pool.report(3);
    assert_eq!(pool.position(), (0, PositionState::Serving, vec![3]));
}

#[test]
fn position_is_not_vacated_while_another_is_out_of_the_quorum() {
    let mut pool = Pool::with_move();
    assert_eq!(pool.view(0).copies(0).count(), 1);
    pool.fail(1, 0);
    assert_eq!(pool.view(0).copies(0).count(), 0);
    pool.admissions[1].in_quorum = false;
    assert!(pool.steps(&[Step::Copy]) && !pool.steps(&[Step::Vacate]));
}

#[test]
fn cancelled_target_must_delete_its_copy_before_it_receives_another() {
    let mut pool = Pool::with_move();
    assert!(pool.steps(&[Step::Copy, Step::Vacate]));
    pool.apply(LayoutChange::Cancel).unwrap();
    let released = pool.index;
    assert_eq!(pool.position(), (0, PositionState::Serving, vec![3]));
    pool.plan_move(0, 0, 3);
    for since in [released - 1, released] {
        assert!(!pool.steps(&[Step::Copy]));
        pool.apply(LayoutChange::Cleaned {
            drive: 3,
            slots: vec![(0, since)],
        })
        .unwrap();
    }
    assert!(pool.steps(&[Step::Copy]));
}

#[test]
fn move_to_a_drive_of_the_same_row_is_dropped() {
    let mut pool = Pool::with_move();
    pool.plan_move(0, 0, 1);
    assert_eq!(pool.layout.pending_moves(), 0);
}

#[test]
fn successor_of_a_lost_drive_waits_for_the_source_or_a_majority_to_be_sealed() {
    for reports in [[3, 1, 2], [3, 4, 0], [1, 2, 3]] {
        let mut pool = Pool::with_move();
        assert!(!pool.steps(&[Step::Replace]));
        pool.layout.drives[0].is_lost = true;
        assert!(pool.steps(&[Step::Replace]));
        for node in reports {
            assert_eq!(pool.position(), (3, PositionState::Vacant, vec![]));
            pool.report(node);
        }
        assert_eq!(pool.position(), (3, PositionState::Rebuilding, vec![]));
    }
}

#[test]
fn lost_drive_keeps_its_shards_while_a_version_is_unreadable() {
    let mut pool = Pool::with_move();
    pool.layout.drives[0].is_lost = true;
    assert!(pool.steps(&[Step::Replace]));
    (1..4).for_each(|node| pool.report(node));
    let activates = |pool: &Pool, has_unreadable| {
        pool.view(3)
            .control_steps(2, &[(pool.at(), has_unreadable)], 0)
            .contains(&(Step::Activate, vec![pool.at()]))
    };
    assert!(activates(&pool, false) && !activates(&pool, true));
    assert!(pool.steps(&[Step::StartMerge(0)]) && !pool.steps(&[Step::Activate]));
    assert!(pool.steps(&[Step::AbortMerge]) && !activates(&pool, true));
    assert!(pool.steps(&[Step::StartMerge(0), Step::FinishMerge]) && activates(&pool, true));
}

#[test]
fn drive_in_use_is_removed_only_by_force_and_with_a_remaining_quorum() {
    let mut pool = Pool::with_move();
    let mut remove = |drive, are_destroyed| {
        pool.apply(LayoutChange::Remove {
            drives: [drive].into(),
            are_destroyed,
        })
    };
    assert_eq!(remove(0, false), Err(LayoutError::InUse));
    assert_eq!(remove(0, true), Ok(()));
    assert_eq!(remove(1, true), Err(LayoutError::NoQuorum));
    pool.carry_out(pool.repair().unwrap().unwrap());
    assert!(pool.layout.is_drained(0));
}

#[test]
fn removal_beyond_the_parity_leaves_too_few_shards() {
    let layout = Pool::new(4, 4, (12, 4)).layout;
    assert!(layout.survives_removal(&(0..4).collect(), 12));
    assert!(!layout.survives_removal(&(0..5).collect(), 12));
}

#[test]
fn restored_layout_is_frozen_until_all_nodes_agree_on_the_newest() {
    let mut pool = Pool::with_move();
    let mut restored = Pool {
        generation: 1,
        ..pool.clone()
    };
    let older = LayoutChange::Adopt(Box::new(pool.layout.clone()));
    assert!(pool.steps(&[Step::Copy, Step::Vacate, Step::FinishCopy]));
    (0..3).for_each(|node| restored.report(node));
    let removal = LayoutChange::Remove {
        drives: [4].into(),
        are_destroyed: true,
    };
    restored.apply(removal).unwrap();
    restored
        .apply(LayoutChange::Adopt(Box::new(pool.layout)))
        .unwrap();
    assert_eq!(restored.apply(older), Err(LayoutError::Conflict));
    assert_eq!(Epoch::from_u64(restored.at().fence).generation(), 1);
    for node in (0..4).rev() {
        assert_eq!(
            restored.apply(LayoutChange::Cancel),
            Err(LayoutError::Unconfirmed)
        );
        restored.report(node);
    }
    assert_eq!(restored.position(), (3, PositionState::Serving, vec![0]));
}

#[test]
fn fifth_node_takes_a_fifth_of_the_data_and_can_be_drained_again() {
    let mut pool = Pool::new(4, 4, (12, 4));
    pool.add(4, 4);
    for drain in [[].into(), [16, 17, 18, 19].into()] {
        let preview = pool
            .layout
            .preview(
                &Edits {
                    drain,
                    ..Edits::default()
                },
                &pool.facts,
            )
            .unwrap();
        assert!((19..=21).contains(&(preview.schedule.progress.moves * 100 / (16 * 1024))));
        assert!(!preview.lowers_tolerance());
        pool.carry_out(preview.schedule);
        assert_eq!(pool.layout.summarize(&pool.facts), preview.after);
    }
    assert!((16..20).all(|drive| pool.layout.is_drained(drive)));
}

#[test]
fn preview_reports_lower_tolerance_and_refuses_what_does_not_fit() {
    let mut pool = Pool::new(3, 2, (2, 1));
    let drain = |pool: &Pool, drives: &[u16]| {
        pool.layout
            .preview(
                &Edits {
                    drain: drives.iter().copied().collect(),
                    ..Edits::default()
                },
                &pool.facts,
            )
            .map(|preview| preview.lowers_tolerance())
    };
    assert_eq!(
        (drain(&pool, &[0]), drain(&pool, &[0, 3])),
        (Ok(false), Ok(true))
    );
    assert_eq!(
        drain(&pool, &[0, 1, 2, 3]),
        Err(PlanError::TooFewDrives.into())
    );
    pool.facts.shard_bytes.fill(3 << 29);
    assert_eq!(drain(&pool, &[0]), Err(PlanError::NoSpace(3).into()));
    pool.fail(0, 0);
    pool.fail(1, 0);
    assert_eq!(drain(&pool, &[0]), Err(PreviewError::Offline(1)));
    assert_eq!(drain(&pool, &[0, 1]), Err(PreviewError::Unrecoverable));
}

#[test]
fn labels_spread_rows_over_racks_and_a_rack_outage_is_not_repaired() {
    let mut pool = Pool::new(6, 1, (2, 1));
    let label = |node| {
        (
            node,
            Labels {
                rack: format!("rack {}", node / 2),
                ..Labels::default()
            },
        )
    };
    let preview = |nodes| {
        pool.layout.preview(
            &Edits {
                labels: (0..nodes).map(label).collect(),
                ..Edits::default()
            },
            &pool.facts,
        )
    };
    assert_eq!(preview(5), Err(PreviewError::Unlabeled(5)));
    pool.carry_out(preview(6).unwrap().schedule);
    assert_eq!(pool.layout.summarize(&pool.facts).tolerance[1].writes, 1);
    let mut fail_node = |node, hours| {
        pool.fail(node, hours);
        pool.facts.drives[node].is_node_offline = true;
        pool.repair()
    };
    assert_eq!(fail_node(0, 5), Ok(None));
    let moves = fail_node(0, 6).unwrap().unwrap().moves;
    assert!(
        moves
            .values()
            .flatten()
            .all(|next| (next.source, next.target) == (0, 1))
    );
    assert_eq!(fail_node(1, 6), Err(RepairBlocker::DomainOffline));
}

#[test]
fn lost_drive_is_repaired_onto_a_spare_and_refilled_when_it_returns() {
    let mut pool = Pool::new(3, 1, (2, 1));
    pool.fail(0, 0);
    assert_eq!(pool.repair(), Ok(None));
    pool.fail(0, 1);
    pool.add(1, 1);
    assert_eq!(
        pool.repair(),
        Err(RepairBlocker::NoTarget),
        "node 1 would hold two shards"
    );
    pool.add(0, 1);
    pool.facts.drives[4].capacity = 1 << 30;
    assert_eq!(pool.repair(), Err(RepairBlocker::NoSpace));
    pool.facts.drives[4] = ONLINE;
    pool.carry_out(pool.repair().unwrap().unwrap());
    assert_eq!(pool.layout.position_counts(), [0, 1024, 1024, 0, 1024]);
    assert_eq!(pool.repair(), Ok(None));
    pool.facts.drives[0] = ONLINE;
    pool.carry_out(pool.repair().unwrap().unwrap());
    assert!(pool.layout.position_counts()[0] > 500);
}

#[test]
fn return_of_a_drive_keeps_the_plan_while_another_loss_cannot_be_repaired() {
    let mut pool = Pool::with_move();
    pool.layout.drives[4].is_lost = true;
    pool.fail(1, 1);
    pool.fail(2, 1);
    pool.apply(LayoutChange::Schedule(pool.repair().unwrap().unwrap()))
        .unwrap();
    assert_eq!(
        (pool.layout.drives[4].is_lost, pool.layout.pending_moves()),
        (false, 1)
    );
    assert_eq!(pool.repair(), Err(RepairBlocker::Unrecoverable));
}
