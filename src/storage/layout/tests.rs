//! Tests of the state machine, the duties of a node and the plans.

mod invariants;

use std::time::Duration;

use placement::PlanError;
use types::{DriveNumber, Epoch, Geometry, NamespaceId, NodeId, Slot};

use crate::{
    Admission, Context, DriveEntry, DriveFacts, DriveHealth, DriveRole, Edits, Facts, Labels,
    Layout, LayoutChange, LayoutError, Move, NodeView, PositionState, PreviewError,
    RelocationStats, RepairBlocker, RepairPolicy, RowRef, Schedule, Step,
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
/// The epoch of every lease.
const GRANT: Epoch = Epoch::from_u64(7);
const VOTING: Admission = Admission {
    epoch: Epoch::ZERO,
    in_quorum: true,
};

#[derive(Clone)]
struct Deployment {
    layout: Layout,
    admissions: Vec<Admission>,
    facts: Facts,
    generation: u16,
    index: u64,
}

impl Deployment {
    /// Drive `d` is on node `d % nodes`.
    fn new(nodes: u64, drives: usize, (data, parity): (u8, u8)) -> Self {
        let count = nodes as usize * drives;
        Self {
            layout: Layout::new(
                data + parity,
                parity,
                (0..nodes).map(NodeId::new).cycle().take(count),
            ),
            admissions: vec![VOTING; count],
            facts: Facts {
                geometry: Geometry::new(data, parity).unwrap(),
                drives: vec![ONLINE; count],
                shard_bytes: vec![1 << 20; 1024],
                record_bytes: 0,
                now_ms: 0,
            },
            generation: 0,
            index: 0,
        }
    }

    /// Five nodes at 2+1, where slot 0 is to move from drive 0 to drive 3.
    fn with_move() -> Self {
        let mut deployment = Self::new(5, 1, (2, 1));
        deployment.plan_move(0, 0, 3);
        deployment
    }

    fn plan_move(&mut self, position: u8, source: u16, target: u16) {
        let [source, target] = [source, target].map(DriveNumber::new);
        let moves = [(
            Slot::new(0),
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
            grants: &[GRANT; 1024],
        };
        self.layout.apply(&change, &context)
    }

    fn at(&self) -> RowRef {
        RowRef {
            slot: Slot::new(0),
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
        let (node, revision) = (NodeId::new(node), self.layout.revision);
        self.apply(LayoutChange::Stored { node, revision }).unwrap();
    }

    fn readmit(&mut self, drive: usize) {
        self.index += 1;
        self.admissions[drive].epoch = Epoch::from_u64(self.index);
    }

    /// Returns the drive and state of position 0 in slot 0, and the released drives.
    fn position(&self) -> (u16, PositionState, Vec<u16>) {
        let row = &self.layout.rows[0];
        (
            row.drives[0].as_u16(),
            row.state(0),
            row.released.keys().map(|drive| drive.as_u16()).collect(),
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
            node: NodeId::new(node),
            admissions: self.admissions.clone(),
            health: self.facts.drives.iter().map(health).collect(),
        }
    }

    fn add(&mut self, node: u64, count: usize) {
        let drives = vec![
            DriveEntry {
                node: NodeId::new(node),
                role: DriveRole::Spare,
                ..DriveEntry::default()
            };
            count
        ];
        self.apply(LayoutChange::AddDrives {
            first: DriveNumber::from_index(self.admissions.len()).unwrap(),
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

    fn carry_out_repair(&mut self) {
        self.carry_out(LayoutChange::Schedule(self.repair().unwrap().unwrap()));
    }

    /// Plans and applies a change to 2+2.
    fn widen(&mut self) -> Result<(), PreviewError> {
        let edits = Edits {
            geometry: Geometry::new(2, 2).ok(),
            ..Edits::default()
        };
        let preview = self.layout.preview(&edits, &self.facts)?;
        Ok(self.apply(preview.change)?)
    }

    /// Reports that the first slots have no keys left under a lease.
    fn relocate(&mut self, slots: u16, grant: Epoch) -> Result<(), LayoutError> {
        let finished = (0..slots).map(|slot| (Slot::new(slot), grant)).collect();
        self.apply(LayoutChange::Relocated {
            finished,
            moved: RelocationStats::default(),
        })
    }

    /// Applies a plan, and takes the steps that the nodes would.
    fn carry_out(&mut self, change: LayoutChange) {
        self.apply(change).unwrap();
        while self.layout.pending_moves() > 0 {
            let before = self.layout.revision;
            for (drive, entry) in DriveNumber::all().zip(self.layout.drives.clone()) {
                let mut rows = Vec::from_iter(
                    self.view(entry.node.as_u64())
                        .copies(drive)
                        .map(|(at, _)| at),
                );
                for step in [Step::Copy, Step::Vacate, Step::FinishCopy] {
                    let _ = self.apply(LayoutChange::Step(step, rows.clone()));
                    rows.iter_mut()
                        .for_each(|at| at.fence = Epoch::from_u64(self.index));
                }
                let rebuilt = Vec::from_iter(self.layout.slots().flat_map(|(slot, row)| {
                    row.arrivals.keys().map(move |&position| {
                        (
                            RowRef {
                                slot,
                                position,
                                fence: row.fence,
                            },
                            false,
                        )
                    })
                }));
                for (step, rows) in self.view(entry.node.as_u64()).control_steps(
                    self.facts.geometry.data(),
                    &rebuilt,
                    Epoch::ZERO,
                ) {
                    let _ = self.apply(LayoutChange::Step(step, rows));
                }
                if self.layout.awaits_report(entry.node, 0) {
                    self.report(entry.node.as_u64());
                }
                let slots = Vec::from_iter(self.view(entry.node.as_u64()).releases(drive));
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
    let mut deployment = Deployment::with_move();
    assert!(
        !deployment.steps(&[Step::Vacate]) && !deployment.steps(&[Step::Copy, Step::FinishCopy])
    );
    assert!(deployment.steps(&[Step::Vacate]));
    assert_eq!(deployment.position(), (0, PositionState::Switching, vec![]));
    deployment.report(3);
    assert!(deployment.steps(&[Step::FinishCopy]));
    deployment.report(0);
    assert_eq!(deployment.position(), (3, PositionState::Switching, vec![]));
    let stored = serde_json::to_string(&deployment.layout).unwrap();
    assert!(
        stored.len() < 4096
            && serde_json::from_str::<Layout>(&stored).unwrap() == deployment.layout
    );
    deployment.report(3);
    assert_eq!(deployment.position(), (3, PositionState::Serving, vec![0]));
}

#[test]
fn slot_is_unassigned_only_on_drives_whose_data_is_not_needed() {
    let mut deployment = Deployment::with_move();
    // Of the source and the target.
    let are_unassigned = |deployment: &Deployment, generation| {
        [0, 3].map(|drive| {
            let found = deployment
                .layout
                .unassigned_slots(DriveNumber::new(drive), generation);
            found.iter().any(|(_, slots)| slots.contains(Slot::new(0)))
        })
    };
    assert_eq!(are_unassigned(&deployment, 0), [false, true]);
    for step in [Step::Copy, Step::Vacate, Step::FinishCopy] {
        assert!(deployment.steps(&[step]));
        assert_eq!(are_unassigned(&deployment, 0), [false, false], "{step:?}");
    }
    deployment.report(3);
    assert_eq!(are_unassigned(&deployment, 0), [true, false]);
    assert_eq!(are_unassigned(&deployment, 1), [false, false], "restored");
}

#[test]
fn delayed_step_of_an_earlier_attempt_is_skipped() {
    let mut deployment = Deployment::with_move();
    assert!(deployment.steps(&[Step::Copy, Step::Vacate]));
    let delayed = LayoutChange::Step(Step::FinishCopy, vec![deployment.at()]);
    assert!(deployment.steps(&[Step::Resume, Step::Vacate]));
    assert_eq!(deployment.apply(delayed), Err(LayoutError::Conflict));
}

#[test]
fn copy_does_not_count_after_its_source_or_target_was_readmitted() {
    for drive in [0, 3] {
        let mut deployment = Deployment::with_move();
        assert!(deployment.steps(&[Step::Copy, Step::Vacate]));
        deployment.readmit(drive);
        assert!(!deployment.steps(&[Step::FinishCopy]) && deployment.steps(&[Step::Copy]));
        assert_eq!(deployment.position(), (0, PositionState::Serving, vec![3]));
    }
    let mut deployment = Deployment::with_move();
    assert!(deployment.steps(&[Step::Copy, Step::Vacate, Step::FinishCopy]));
    deployment.readmit(3);
    deployment.report(3);
    assert_eq!(deployment.position(), (0, PositionState::Serving, vec![3]));
}

#[test]
fn position_is_not_vacated_while_another_is_out_of_the_quorum() {
    let mut deployment = Deployment::with_move();
    assert_eq!(deployment.view(0).copies(DriveNumber::new(0)).count(), 1);
    deployment.fail(1, 0);
    assert_eq!(deployment.view(0).copies(DriveNumber::new(0)).count(), 0);
    deployment.admissions[1].in_quorum = false;
    assert!(deployment.steps(&[Step::Copy]) && !deployment.steps(&[Step::Vacate]));
}

#[test]
fn cancelled_target_must_delete_its_copy_before_it_receives_another() {
    let mut deployment = Deployment::with_move();
    assert!(deployment.steps(&[Step::Copy, Step::Vacate]));
    deployment.apply(LayoutChange::Cancel).unwrap();
    let released = deployment.index;
    assert_eq!(deployment.position(), (0, PositionState::Serving, vec![3]));
    deployment.plan_move(0, 0, 3);
    for since in [released - 1, released] {
        assert!(!deployment.steps(&[Step::Copy]));
        deployment
            .apply(LayoutChange::Cleaned {
                drive: DriveNumber::new(3),
                slots: vec![(Slot::new(0), Epoch::from_u64(since))],
            })
            .unwrap();
    }
    assert!(deployment.steps(&[Step::Copy]));
}

#[test]
fn move_to_a_drive_of_the_same_row_is_dropped() {
    let mut deployment = Deployment::with_move();
    deployment.plan_move(0, 0, 1);
    assert_eq!(deployment.layout.pending_moves(), 0);
}

#[test]
fn successor_of_a_lost_drive_waits_for_the_source_or_a_majority_to_be_sealed() {
    for reports in [[3, 1, 2], [3, 4, 0], [1, 2, 3]] {
        let mut deployment = Deployment::with_move();
        assert!(!deployment.steps(&[Step::Replace]));
        deployment.layout.drives[0].is_lost = true;
        assert!(deployment.steps(&[Step::Replace]));
        for node in reports {
            assert_eq!(deployment.position(), (3, PositionState::Vacant, vec![]));
            deployment.report(node);
        }
        assert_eq!(
            deployment.position(),
            (3, PositionState::Rebuilding, vec![])
        );
    }
}

#[test]
fn lost_drive_keeps_its_shards_while_a_version_is_unreadable() {
    let mut deployment = Deployment::with_move();
    deployment.layout.drives[0].is_lost = true;
    assert!(deployment.steps(&[Step::Replace]));
    (1..4).for_each(|node| deployment.report(node));
    let activates = |deployment: &Deployment, has_unreadable| {
        deployment
            .view(3)
            .control_steps(2, &[(deployment.at(), has_unreadable)], Epoch::ZERO)
            .contains(&(Step::Activate, vec![deployment.at()]))
    };
    assert!(activates(&deployment, false) && !activates(&deployment, true));
    assert!(
        deployment.steps(&[Step::StartMerge(DriveNumber::new(0))])
            && !deployment.steps(&[Step::Activate])
    );
    assert!(deployment.steps(&[Step::AbortMerge]) && !activates(&deployment, true));
    assert!(
        deployment.steps(&[Step::StartMerge(DriveNumber::new(0)), Step::FinishMerge])
            && activates(&deployment, true)
    );
}

#[test]
fn merge_delays_other_merges_only_while_both_of_its_drives_are_online() {
    let mut deployment = Deployment::with_move();
    deployment.layout.drives[0].is_lost = true;
    assert!(deployment.steps(&[Step::Replace]));
    (1..4).for_each(|node| deployment.report(node));
    let is_merging = |deployment: &Deployment, slot| deployment.view(1).is_merging(Slot::new(slot));
    assert!(!is_merging(&deployment, 0));
    assert!(deployment.steps(&[Step::StartMerge(DriveNumber::new(0))]));
    assert!(is_merging(&deployment, 0) && !is_merging(&deployment, 1));
    for drive in [0, 3] {
        let mut deployment = deployment.clone();
        deployment.fail(drive, 0);
        assert!(!is_merging(&deployment, 0));
    }
    assert!(deployment.steps(&[Step::FinishMerge]) && !is_merging(&deployment, 0));
}

#[test]
fn drive_in_use_is_removed_only_by_force_and_with_a_remaining_quorum() {
    let mut deployment = Deployment::with_move();
    let mut remove = |drive, are_destroyed| {
        deployment.apply(LayoutChange::Remove {
            drives: [DriveNumber::new(drive)].into(),
            are_destroyed,
        })
    };
    assert_eq!(remove(0, false), Err(LayoutError::InUse));
    assert_eq!(remove(0, true), Ok(()));
    assert_eq!(remove(1, true), Err(LayoutError::NoQuorum));
    deployment.carry_out_repair();
    assert!(deployment.layout.is_drained(DriveNumber::new(0)));
}

#[test]
fn removal_beyond_the_parity_leaves_too_few_shards() {
    let Deployment {
        layout,
        mut admissions,
        ..
    } = Deployment::new(4, 4, (12, 4));
    let survives = |count, admissions: &[Admission]| {
        layout.survives_removal(
            &DriveNumber::all().take(count).collect(),
            admissions,
            |_, _| 12,
        )
    };
    assert!(survives(4, &admissions) && !survives(5, &admissions));
    admissions[9].in_quorum = false;
    assert!(
        !survives(4, &admissions),
        "a rebuilding drive has no shards"
    );
}

#[test]
fn restored_layout_is_frozen_until_all_nodes_agree_on_the_newest() {
    let mut deployment = Deployment::with_move();
    let mut restored = Deployment {
        generation: 1,
        ..deployment.clone()
    };
    let older = LayoutChange::Adopt(Box::new(deployment.layout.clone()));
    assert!(deployment.steps(&[Step::Copy, Step::Vacate, Step::FinishCopy]));
    (0..3).for_each(|node| restored.report(node));
    let removal = LayoutChange::Remove {
        drives: [DriveNumber::new(4)].into(),
        are_destroyed: true,
    };
    restored.apply(removal).unwrap();
    restored
        .apply(LayoutChange::Adopt(Box::new(deployment.layout)))
        .unwrap();
    assert_eq!(restored.apply(older), Err(LayoutError::Conflict));
    assert_eq!(restored.at().fence.generation(), 1);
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
    let mut deployment = Deployment::new(4, 4, (12, 4));
    deployment.add(4, 4);
    for drain in [[].into(), [16, 17, 18, 19].map(DriveNumber::new).into()] {
        let preview = deployment
            .layout
            .preview(
                &Edits {
                    drain,
                    ..Edits::default()
                },
                &deployment.facts,
            )
            .unwrap();
        assert!((19..=21).contains(&(preview.progress.moves * 100 / (16 * 1024))));
        assert!(!preview.lowers_tolerance());
        deployment.carry_out(preview.change);
        assert_eq!(
            deployment.layout.summarize(&deployment.facts),
            preview.after
        );
    }
    assert!(
        (16..20)
            .map(DriveNumber::new)
            .all(|drive| deployment.layout.is_drained(drive))
    );
}

#[test]
fn preview_reports_lower_tolerance_and_refuses_what_does_not_fit() {
    let mut deployment = Deployment::new(3, 2, (2, 1));
    let drain = |deployment: &Deployment, drives: &[u16]| {
        deployment
            .layout
            .preview(
                &Edits {
                    drain: drives.iter().copied().map(DriveNumber::new).collect(),
                    ..Edits::default()
                },
                &deployment.facts,
            )
            .map(|preview| preview.lowers_tolerance())
    };
    assert_eq!(
        (drain(&deployment, &[0]), drain(&deployment, &[0, 3])),
        (Ok(false), Ok(true))
    );
    assert_eq!(
        drain(&deployment, &[0, 1, 2, 3]),
        Err(PlanError::TooFewDrives.into())
    );
    deployment.facts.shard_bytes.fill(3 << 29);
    assert_eq!(drain(&deployment, &[0]), Err(PlanError::NoSpace(3).into()));
    deployment.fail(0, 0);
    deployment.fail(1, 0);
    assert_eq!(
        drain(&deployment, &[0]),
        Err(PreviewError::Offline(DriveNumber::new(1)))
    );
    assert_eq!(
        drain(&deployment, &[0, 1]),
        Err(PreviewError::Unrecoverable)
    );
}

#[test]
fn plan_must_leave_headroom_unless_it_relieves_fuller_drives() {
    // Four drives at 2+1, of which three remain. Each of those stores a shard of every slot.
    let drain = |capacity: u64, stored: u64, geometry| {
        let mut deployment = Deployment::new(4, 1, (2, 1));
        deployment
            .facts
            .drives
            .fill(DriveFacts { capacity, ..ONLINE });
        deployment.facts.shard_bytes.fill(stored / 1024);
        let edits = Edits {
            drain: [DriveNumber::new(0)].into(),
            geometry,
            ..Edits::default()
        };
        deployment.layout.preview(&edits, &deployment.facts).err()
    };
    let is_refused = |error| matches!(error, Some(PreviewError::Plan(PlanError::NoSpace(_))));
    assert_eq!(drain(100 << 30, 94 << 30, None), None);
    assert!(is_refused(drain(100 << 30, 96 << 30, None)));
    assert_eq!(drain(500 << 20, 360 << 20, None), None);
    assert!(is_refused(drain(500 << 20, 400 << 20, None)));
    let mirrored = Geometry::new(1, 1).ok();
    assert_eq!(drain(100 << 30, 70 << 30, mirrored), None);
    assert!(is_refused(drain(100 << 30, 73 << 30, mirrored)));

    let mut full = Deployment::new(3, 1, (2, 1));
    full.facts.shard_bytes.fill(ONLINE.capacity / 1024);
    full.add(3, 1);
    full.facts.drives[3].capacity /= 20;
    let preview = full.layout.preview(&Edits::default(), &full.facts);
    assert!(preview.unwrap().progress.moves > 0);
}

#[test]
fn labels_spread_rows_over_racks_and_a_rack_outage_is_not_repaired() {
    let mut deployment = Deployment::new(6, 1, (2, 1));
    let label = |node| {
        (
            NodeId::new(node),
            Labels {
                rack: format!("rack {}", node / 2),
                ..Labels::default()
            },
        )
    };
    let preview = |nodes| {
        deployment.layout.preview(
            &Edits {
                labels: (0..nodes).map(label).collect(),
                ..Edits::default()
            },
            &deployment.facts,
        )
    };
    assert_eq!(preview(5), Err(PreviewError::Unlabeled(NodeId::new(5))));
    deployment.carry_out(preview(6).unwrap().change);
    assert_eq!(
        deployment.layout.summarize(&deployment.facts).tolerance[1].writes,
        1
    );
    let mut fail_node = |node, hours| {
        deployment.fail(node, hours);
        deployment.facts.drives[node].is_node_offline = true;
        deployment.repair()
    };
    assert_eq!(fail_node(0, 5), Ok(None));
    let moves = fail_node(0, 6).unwrap().unwrap().moves;
    assert!(
        moves
            .values()
            .flatten()
            .all(|next| (next.source.index(), next.target.index()) == (0, 1))
    );
    assert_eq!(fail_node(1, 6), Err(RepairBlocker::DomainOffline));
}

#[test]
fn lost_drive_is_repaired_onto_a_spare_and_refilled_when_it_returns() {
    let mut deployment = Deployment::new(3, 1, (2, 1));
    deployment.fail(0, 0);
    assert_eq!(deployment.repair(), Ok(None));
    deployment.fail(0, 1);
    deployment.add(1, 1);
    assert_eq!(
        deployment.repair(),
        Err(RepairBlocker::NoTarget),
        "node 1 would hold two shards"
    );
    deployment.add(0, 1);
    deployment.facts.drives[4].capacity = 1 << 30;
    assert_eq!(deployment.repair(), Err(RepairBlocker::NoSpace));
    deployment.facts.drives[4] = ONLINE;
    deployment.carry_out_repair();
    assert_eq!(
        deployment.layout.position_counts(),
        [0, 1024, 1024, 0, 1024]
    );
    assert_eq!(deployment.repair(), Ok(None));
    deployment.facts.drives[0] = ONLINE;
    deployment.carry_out_repair();
    assert!(deployment.layout.position_counts()[0] > 500);
}

#[test]
fn return_of_a_drive_keeps_the_plan_while_another_loss_cannot_be_repaired() {
    let mut deployment = Deployment::with_move();
    deployment.layout.drives[4].is_lost = true;
    deployment.fail(1, 1);
    deployment.fail(2, 1);
    deployment
        .apply(LayoutChange::Schedule(
            deployment.repair().unwrap().unwrap(),
        ))
        .unwrap();
    assert_eq!(
        (
            deployment.layout.drives[4].is_lost,
            deployment.layout.pending_moves()
        ),
        (false, 1)
    );
    assert_eq!(deployment.repair(), Err(RepairBlocker::Unrecoverable));
}

#[test]
fn keys_relocate_only_after_every_node_has_stored_the_new_rows() {
    let mut deployment = Deployment::new(4, 1, (2, 1));
    deployment.widen().unwrap();

    for node in 0..4 {
        assert_eq!(deployment.layout.owning_namespace().as_u16(), 0);
        assert_eq!(deployment.relocate(1024, GRANT), Err(LayoutError::Conflict));
        deployment.report(node);
    }
    assert_eq!(deployment.layout.owning_namespace().as_u16(), 1);
}

#[test]
fn previous_rows_retire_only_after_every_slot_is_empty_under_its_current_lease() {
    let mut deployment = Deployment::new(4, 1, (2, 1));
    deployment.widen().unwrap();
    (0..4).for_each(|node| deployment.report(node));
    for (slots, grant) in [(1024, Epoch::from_u64(GRANT.as_u64() - 1)), (1023, GRANT)] {
        deployment.relocate(slots, grant).unwrap();
        assert_eq!(
            deployment.apply(LayoutChange::Retire(NamespaceId::new(0))),
            Err(LayoutError::Conflict)
        );
        assert_eq!(deployment.layout.retired_namespaces().count(), 0);
    }
    deployment.relocate(1024, GRANT).unwrap();
    assert_eq!(
        deployment.apply(LayoutChange::Retire(NamespaceId::new(1))),
        Err(LayoutError::Conflict)
    );
    deployment
        .apply(LayoutChange::Retire(NamespaceId::new(0)))
        .unwrap();
    assert!(
        deployment
            .layout
            .retired_namespaces()
            .eq([NamespaceId::ZERO])
            && deployment.layout.is_settled()
    );
}

#[test]
fn cancelled_change_of_width_returns_all_slots_and_never_reuses_its_namespace() {
    let mut deployment = Deployment::new(4, 1, (2, 1));
    deployment.widen().unwrap();
    (0..4).for_each(|node| deployment.report(node));
    deployment.relocate(1024, GRANT).unwrap();
    for _ in 0..2 {
        deployment.apply(LayoutChange::Cancel).unwrap();
        let layout = &deployment.layout;
        assert_eq!(
            (
                layout.width,
                layout.owning_namespace().as_u16(),
                layout.slots_in(NamespaceId::new(1)).len()
            ),
            (3, 0, 1024)
        );
    }
    assert_eq!(
        deployment.apply(LayoutChange::Retire(NamespaceId::new(0))),
        Err(LayoutError::Conflict)
    );
    assert_eq!(deployment.widen(), Err(LayoutError::WidthChanging.into()));
    deployment.relocate(1024, GRANT).unwrap();
    for node in 0..4 {
        // After a restore, that node would otherwise let keys relocate to the retired rows.
        assert_eq!(
            deployment.apply(LayoutChange::Retire(NamespaceId::new(1))),
            Err(LayoutError::Conflict)
        );
        deployment.report(node);
    }
    deployment
        .apply(LayoutChange::Retire(NamespaceId::new(1)))
        .unwrap();
    deployment.widen().unwrap();
    assert_eq!(deployment.layout.namespace.as_u16(), 2);
}

#[test]
fn change_of_width_that_gave_up_a_drive_cannot_be_cancelled() {
    let mut deployment = Deployment::new(5, 1, (2, 1));
    deployment.fail(0, 1);
    deployment.layout.drives[0].is_lost = true;
    deployment.widen().unwrap();
    (1..5).for_each(|node| deployment.report(node));
    assert_eq!(deployment.layout.owning_namespace().as_u16(), 1);
    assert_eq!(
        deployment.apply(LayoutChange::Cancel),
        Err(LayoutError::Irreversible)
    );
}

/// Two drives grow to 2+2 on five. One of the two fails, alone or with its node.
#[test]
fn drive_that_the_previous_rows_need_is_neither_drained_nor_given_up() {
    for is_node_offline in [false, true] {
        let mut deployment = Deployment::new(2, 1, (1, 1));
        (2..5).for_each(|node| deployment.add(node, 1));
        deployment.widen().unwrap();
        deployment.facts = deployment.facts.recoded(Geometry::new(2, 2).unwrap());
        (0..5).for_each(|node| deployment.report(node));
        let drain = |deployment: &Deployment, drive| {
            let edits = Edits {
                drain: [DriveNumber::new(drive)].into(),
                ..Edits::default()
            };
            deployment.layout.preview(&edits, &deployment.facts).err()
        };
        let mut other = deployment.clone();
        other.fail(4, 9);
        assert_eq!(drain(&other, 4), None);
        assert!(matches!(other.repair(), Ok(Some(_))));

        deployment.fail(0, 9);
        deployment.facts.drives[0].is_node_offline = is_node_offline;
        assert_eq!(
            drain(&deployment, 0),
            Some(PreviewError::NeededByPreviousRows(DriveNumber::new(0)))
        );
        assert_eq!(
            deployment.repair(),
            Err(RepairBlocker::NeededByPreviousRows)
        );
        deployment.relocate(1024, GRANT).unwrap();
        assert_eq!(drain(&deployment, 0), None, "the rows have no keys left");
    }
}

#[test]
fn cancellation_needs_a_majority_of_the_new_rows() {
    let mut deployment = Deployment::new(1, 2, (1, 1));
    deployment.add(0, 2);
    deployment.widen().unwrap();
    deployment.report(0);
    deployment.layout.drives[2].is_lost = true;
    assert_eq!(deployment.layout.drives_needed_to_cancel(), [].into());
    deployment.layout.drives[3].is_lost = true;
    assert_eq!(
        deployment.layout.drives_needed_to_cancel(),
        [2, 3].map(DriveNumber::new).into()
    );
}

/// Plans a change of the code, on drives of 360 MiB. The old drives store 240 MiB each in this many
/// `slots`, or all that fits if that is 0.
fn plan_recoding(
    old: (u8, u8),
    (data, parity): (u8, u8),
    slots: usize,
) -> (Deployment, Result<LayoutChange, PreviewError>) {
    let used = usize::from(old.0 + old.1);
    let mut deployment = Deployment::new(1, used, old);
    deployment.add(0, usize::from(data + parity) - used);
    let facts = &mut deployment.facts;
    for drive in &mut facts.drives {
        drive.capacity = 360 << 20;
    }
    facts.shard_bytes = vec![if slots == 0 { 359 << 10 } else { 0 }; 1024];
    facts.shard_bytes[..slots].fill((240 << 20) / slots.max(1) as u64);
    let edits = Edits {
        geometry: Geometry::new(data, parity).ok(),
        ..Edits::default()
    };
    let preview = deployment.layout.preview(&edits, &deployment.facts);
    (deployment, preview.map(|preview| preview.change))
}

#[test]
fn change_of_width_is_refused_without_working_space_for_the_largest_key() {
    assert!(plan_recoding((2, 2), (3, 2), 8).1.is_ok());
    assert_eq!(
        plan_recoding((2, 2), (3, 2), 1).1,
        Err(PreviewError::NoWorkingSpace {
            drive: DriveNumber::new(0),
            bytes: 160 << 20
        })
    );
}

#[test]
fn full_drives_change_their_width_only_if_the_new_rows_are_writable_without_them() {
    assert!(plan_recoding((1, 0), (2, 2), 0).1.is_ok());
    assert!(plan_recoding((2, 2), (8, 4), 0).1.is_ok());
    assert!(matches!(
        plan_recoding((2, 2), (4, 2), 0).1,
        Err(PreviewError::NoWorkingSpace { .. })
    ));
}

#[test]
fn records_do_not_shrink_with_a_wider_code() {
    let mut facts = Deployment::new(1, 4, (2, 2)).facts;
    (facts.shard_bytes, facts.record_bytes) = (vec![1000, 100], 400);
    let recoded = facts.recoded(Geometry::new(6, 2).unwrap());
    assert_eq!(recoded.shard_bytes, [600, 100]);
}

#[test]
fn cancellation_needs_space_only_for_what_has_relocated() {
    let (mut deployment, change) = plan_recoding((2, 2), (3, 2), 8);
    deployment.apply(change.unwrap()).unwrap();
    let check = |remaining_kib: u64, relocated_kib: u64| {
        let facts = Facts {
            geometry: Geometry::new(3, 2).unwrap(),
            shard_bytes: vec![relocated_kib << 10; 1024],
            ..deployment.facts.clone()
        };
        let (layout, old) = (&deployment.layout, deployment.facts.geometry);
        layout.check_space_to_cancel(&facts, old, &[remaining_kib << 10; 1024])
    };
    assert_eq!(check(400, 0), Ok(()));
    assert_eq!(check(100, 150), Ok(()));
    assert!(check(100, 200).is_err());
}

#[test]
fn restored_change_of_width_searches_both_namespaces_for_every_slot() {
    let mut deployment = Deployment::new(4, 1, (2, 1));
    let mut restored = Deployment {
        generation: 1,
        ..deployment.clone()
    };
    deployment.widen().unwrap();
    (0..4).for_each(|node| deployment.report(node));
    deployment.relocate(1000, GRANT).unwrap();
    restored
        .apply(LayoutChange::Adopt(Box::new(deployment.layout)))
        .unwrap();
    assert_eq!(
        [0, 1].map(|namespace| restored.layout.slots_in(NamespaceId::new(namespace)).len()),
        [1024; 2]
    );
}

#[test]
fn removing_a_destroyed_single_drive_keeps_the_relocated_keys_available() {
    let mut deployment = Deployment::new(1, 1, (1, 0));
    deployment.add(0, 3);
    deployment.widen().unwrap();
    let removal = LayoutChange::Remove {
        drives: [DriveNumber::new(0)].into(),
        are_destroyed: true,
    };
    assert_eq!(
        deployment.apply(removal.clone()),
        Err(LayoutError::NoQuorum)
    );
    deployment.report(0);
    deployment.apply(removal).unwrap();
    assert_eq!(
        deployment.layout.retirable_namespace(),
        Some(NamespaceId::ZERO)
    );
    assert_eq!(
        deployment.apply(LayoutChange::Cancel),
        Err(LayoutError::Irreversible)
    );
}

#[test]
fn width_does_not_change_onto_drives_that_do_not_vote_yet() {
    let mut deployment = Deployment::new(1, 1, (1, 0));
    deployment.add(0, 3);
    deployment.admissions[3].in_quorum = false;
    assert_eq!(deployment.widen(), Err(LayoutError::Arriving.into()));
}

#[test]
fn unequal_drives_are_filled_without_lowering_a_tolerance_of_two_nodes() {
    let mut deployment = Deployment::new(6, 4, (8, 4));
    for (number, drive) in deployment.facts.drives.iter_mut().enumerate() {
        drive.capacity = [4, 8, 12, 20][number / 6] << 40;
    }
    let preview = deployment
        .layout
        .preview(&Edits::default(), &deployment.facts)
        .unwrap();
    assert_eq!(preview.after.tolerance[0].reads, 2);
    let positions = &preview.after.positions;
    assert!(positions[0] < 200 && positions[23] > 900, "{positions:?}");
}
