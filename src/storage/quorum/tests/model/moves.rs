//! Transitions that move a position of the row to another drive (rule 12).
//!
//! The row has one spare drive. Leaseholders and readers can use any earlier version of the row.

use quorum::{DriveMask, can_vacate, is_sealed};

use crate::config::Mutant;
use crate::model::{Model, Step, Successors};
use crate::record::{pack_records, present};
use crate::state::{ClusterState, Drive, Mode, MovePhase, Phase, Role, State};

impl Model {
    pub(crate) fn move_steps(&self, state: &State, out: &mut Successors) {
        if self.config.moves == 0 {
            return;
        }
        self.fail_drive(state, out);
        let with_role = |role| state.drives.iter().position(|drive| drive.role == role);
        let Some((source, target)) = with_role(Role::Source).zip(with_role(Role::Target)) else {
            return self.start_move(state, out);
        };
        let mut step = |step, next: Option<State>| {
            out.extend(next.filter(|next| next != state).map(|next| (step, next)));
        };
        let phase = state.cluster_state.move_phase;
        step(Step::CopyToTarget, self.copy_to(state, source, target));
        for drive in state.members_of(state.cluster_state.sealing_row) {
            // The source is sealed later if it was unreachable.
            if phase == MovePhase::Vacated || phase == MovePhase::Admitted && drive == source {
                step(Step::Seal { drive }, seal(state, drive));
            }
        }
        match phase {
            MovePhase::Copying => step(Step::Vacate, self.vacate(state, source)),
            MovePhase::Vacated => step(Step::AdmitTarget, self.admit_target(state, source, target)),
            MovePhase::Admitted => {
                step(Step::CopyDone, self.finish_copy(state, source, target));
                step(Step::Release, self.release(state, source, target));
                self.request_heal(state, target, out);
            }
        }
    }

    fn fail_drive(&self, state: &State, out: &mut Successors) {
        if state.cluster_state.failures == self.config.failures {
            return;
        }
        for drive in (0..self.all_drive_count()).filter(|drive| state.drives[*drive].holds_data()) {
            let mut next = state.clone();
            next.cluster_state.failures += 1;
            let Drive { rows, role, .. } = state.drives[drive];
            next.drives[drive] = Drive {
                mode: Mode::Failed,
                rows,
                role,
                ..Drive::default()
            };
            out.push((Step::Fail { drive }, next));
        }
    }

    /// Makes the spare drive the learner of a position. A failed source is moved in the same way.
    fn start_move(&self, state: &State, out: &mut Successors) {
        let is_spare = |drive: &Drive| drive.mode == Mode::Spare;
        let spare = state.drives[..self.all_drive_count()]
            .iter()
            .position(is_spare);
        let Some(target) = spare.filter(|_| state.cluster_state.moves < self.config.moves) else {
            return;
        };
        for source in state.members_of(state.cluster_state.row) {
            if !matches!(state.drives[source].mode, Mode::Voting | Mode::Failed) {
                continue;
            }
            let mut next = state.clone();
            next.cluster_state.moves += 1;
            next.cluster_state.move_phase = MovePhase::Copying;
            let shard = match state.drives[source].shard {
                0 => next.cluster_state.moves,
                shard => shard,
            };
            for (drive, role) in [(source, Role::Source), (target, Role::Target)] {
                next.drives[drive].role = role;
                next.drives[drive].shard = shard;
            }
            next.drives[target].mode = Mode::Learner;
            out.push((Step::StartMove { source, target }, next));
        }
    }

    /// Copies the source's records with their marks. The target must not vote yet.
    fn copy_to(&self, state: &State, source: usize, target: usize) -> Option<State> {
        let may_copy = matches!(state.drives[target].mode, Mode::Learner | Mode::Rebuilding);
        if !may_copy || state.drives[source].mode != Mode::Voting {
            return None;
        }
        let mut next = state.clone();
        let target = &mut next.drives[target];
        for record in present(&state.drives[source].records) {
            target.has_capacity(record).then_some(())?;
            target.commit(record.with_mark(false), &self.config);
            if record.is_marked() {
                target.mark_committed(|stored| stored.same_as(record), &self.config);
            }
        }
        Some(next)
    }

    fn vacate(&self, state: &State, source: usize) -> Option<State> {
        let row = state.cluster_state.row;
        // The cluster state may not know of a failure.
        let votes = |drive: &Drive| matches!(drive.mode, Mode::Voting | Mode::Failed);
        let voters = positions(state, row, |drive| votes(&state.drives[drive]));
        let position = state.members_of(row).position(|drive| drive == source)?;
        if !can_vacate(self.drives(), position, voters) && !self.config.has(Mutant::VacateAnyTime) {
            return None;
        }
        let mut next = change_row(state, |drive| drive != source);
        next.cluster_state.sealing_row = row;
        next.cluster_state.move_phase = MovePhase::Vacated;
        Some(next)
    }

    fn admit_target(&self, state: &State, source: usize, target: usize) -> Option<State> {
        let old_row = state.cluster_state.sealing_row;
        let vacated = positions(state, old_row, |drive| drive == source);
        let sealed = positions(state, old_row, |drive| state.drives[drive].row > old_row);
        let may_admit = is_sealed(self.drives(), vacated, sealed)
            || self.config.has(Mutant::NoSeal)
            || self.config.has(Mutant::SealReadQuorum)
                && sealed.len() >= self.geometry.read_quorum();
        may_admit.then_some(())?;
        let mut next = change_row(state, |_| true);
        next.cluster_state.move_phase = MovePhase::Admitted;
        let cluster_state = next.cluster_state;
        let target = &mut next.drives[target];
        target.rows |= 1 << cluster_state.row;
        if target.mode == Mode::Learner {
            target.mode = Mode::Rebuilding;
            target.fence = cluster_state.membership;
            target.row = cluster_state.row;
        }
        Some(next)
    }

    /// Lets the target vote after a complete copy of the sealed source. This needs no quorum.
    fn finish_copy(&self, state: &State, source: usize, target: usize) -> Option<State> {
        let is_frozen = state.drives[source].row > state.cluster_state.sealing_row
            || self.config.has(Mutant::CopyUnsealedSource);
        if !is_frozen || self.config.has(Mutant::AlwaysRebuild) {
            return None;
        }
        let mut next = self.copy_to(state, source, target)?;
        next.drives[target].mode = Mode::Voting;
        next.rebuild = Default::default();
        Some(next)
    }

    /// Drops the source's records, and ends the move.
    fn release(&self, state: &State, source: usize, target: usize) -> Option<State> {
        if state.drives[target].mode != Mode::Voting && !self.config.has(Mutant::ReleaseEarly) {
            return None;
        }
        let mut next = state.clone();
        next.drives[target].role = Role::None;
        let ClusterState {
            membership, row, ..
        } = state.cluster_state;
        let source = &mut next.drives[source];
        source.role = Role::None;
        if source.mode == Mode::Failed {
            return Some(next);
        }
        let kept = present(&source.records).filter(|_| self.config.has(Mutant::KeepReleasedData));
        source.records = pack_records(kept.collect());
        if self.config.has(Mutant::ReleasedDriveVotes) {
            source.row = 0;
        } else {
            (source.mode, source.shard) = (Mode::Spare, 0);
            (source.fence, source.row) = (source.fence.max(membership), row);
        }
        Some(next)
    }

    /// A rebuild without its source asks the leaseholder to heal the key.
    fn request_heal(&self, state: &State, target: usize, out: &mut Successors) {
        let node = usize::from(state.cluster_state.leaseholder);
        let is_idle = matches!(state.nodes[node].phase, Phase::Ready | Phase::Recovering)
            && !state.nodes[node].in_flight.is_some();
        if state.cluster_state.failures > 0
            && state.drives[target].mode == Mode::Rebuilding
            && is_idle
        {
            let mut next = state.clone();
            self.start_recovery(&mut next, node);
            out.push((Step::Refresh { node }, next));
        }
    }

    /// Returns whether fewer than R drives of the row vote, although none has failed.
    pub(crate) fn move_breaks_quorum(&self, state: &State) -> bool {
        let members = state.members_of(state.cluster_state.row);
        let voters = members.filter(|drive| state.drives[*drive].mode == Mode::Voting);
        // A row of one drive is unavailable between its last copy and the end of the move.
        self.config.moves > 0
            && self.drives() > 1
            && state.cluster_state.failures == 0
            && voters.count() < self.geometry.read_quorum()
    }

    /// Returns whether a move is still under way, and its target has not failed.
    pub(crate) fn is_moving(&self, state: &State) -> bool {
        let mut drives = state.drives.iter();
        drives.any(|drive| drive.role == Role::Target && drive.mode != Mode::Failed)
    }
}

/// Returns the positions, in one version of the row, of the drives that satisfy `filter`.
fn positions(state: &State, row: u8, filter: impl Fn(usize) -> bool) -> DriveMask {
    let members = state.members_of(row).enumerate();
    let matching = members.filter(|(_, drive)| filter(*drive));
    matching.map(|(position, _)| position).collect()
}

/// Appends a Raft entry that creates the next version of the row from the drives to `keep`.
fn change_row(state: &State, keep: impl Fn(usize) -> bool) -> State {
    let mut next = state.clone();
    next.rebuild = Default::default();
    let cluster_state = &mut next.cluster_state;
    cluster_state.index += 1;
    cluster_state.membership = cluster_state.index;
    cluster_state.row += 1;
    for drive in state
        .members_of(state.cluster_state.row)
        .filter(|drive| keep(*drive))
    {
        next.drives[drive].rows |= 1 << next.cluster_state.row;
    }
    next
}

/// Makes a drive reject all requests from before the position was vacated.
fn seal(state: &State, drive: usize) -> Option<State> {
    state.drives[drive].responds().then_some(())?;
    let mut next = state.clone();
    let drive = &mut next.drives[drive];
    drive.fence = drive.fence.max(state.cluster_state.membership);
    drive.row = state.cluster_state.row;
    Some(next)
}
