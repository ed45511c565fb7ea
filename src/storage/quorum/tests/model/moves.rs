//! Transitions that move a position of the row to another drive (rule 12).
//!
//! The row has one spare drive. Leaseholders and readers can use any earlier version of the row.

use quorum::{DriveMask, can_vacate, is_sealed};

use crate::config::Mutant;
use crate::model::{Model, Step, Successors};
use crate::record::{Record, Records, present};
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
        let sealing_row = state.cluster_state.sealing_row;
        match state.cluster_state.move_phase {
            MovePhase::Copying => {
                step(Step::CopyToTarget, self.mirror(state, source, target));
                step(
                    Step::Vacate,
                    self.may_vacate(state, source)
                        .then(|| vacate(state, source)),
                );
                step(
                    Step::DeclareLost,
                    self.declare_lost(vacate(state, source), target),
                );
            }
            MovePhase::Vacated => {
                // Other drives seal too, but nothing depends on it.
                step(Step::Seal { drive: source }, seal(state, source));
                step(Step::CopyDone, self.finish_copy(state, source, target));
                step(Step::Resume, Some(resume(state, source, target)));
                step(Step::DeclareLost, self.declare_lost(state.clone(), target));
            }
            MovePhase::Sealing => {
                for drive in state.members_of(sealing_row) {
                    step(Step::Seal { drive }, seal(state, drive));
                }
                step(
                    Step::AdmitTarget,
                    self.is_sealed(state, source)
                        .then(|| admit(state, target, Mode::Rebuilding)),
                );
            }
            MovePhase::Admitted => {
                step(Step::Merge, self.merge(state, source, target));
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

    /// Gives the target exactly the source's records, with their marks.
    fn mirror(&self, state: &State, source: usize, target: usize) -> Option<State> {
        if (state.drives[source].mode, state.drives[target].mode) != (Mode::Voting, Mode::Learner) {
            return None;
        }
        let mut next = state.clone();
        let target = &mut next.drives[target];
        // A round visits only what has changed on the source, so it misses a learner's own commits.
        if !self.config.has(Mutant::CopyOnlyAdds) && !self.config.has(Mutant::LearnerTakesCommits) {
            target.records = Records::default();
        }
        for record in present(&state.drives[source].records) {
            target.has_capacity(record).then_some(())?;
            target.commit(record, &self.config);
            if record.is_marked() {
                target.mark_committed(|stored| stored.same_as(record), &self.config);
            }
        }
        Some(next)
    }

    fn may_vacate(&self, state: &State, source: usize) -> bool {
        let row = state.cluster_state.row;
        // The cluster state may not know of a failure.
        let votes = |drive: &Drive| matches!(drive.mode, Mode::Voting | Mode::Failed);
        let voters = positions(state, row, |drive| votes(&state.drives[drive]));
        let position = state.members_of(row).position(|drive| drive == source);
        position.is_some_and(|position| can_vacate(self.drives(), position, voters))
            || self.config.has(Mutant::VacateAnyTime)
    }

    /// Admits the target as a voter, after a last copy of the sealed source. This needs no quorum.
    fn finish_copy(&self, state: &State, source: usize, target: usize) -> Option<State> {
        let is_frozen = state.drives[source].row > state.cluster_state.sealing_row
            || self.config.has(Mutant::CopyUnsealedSource);
        if !is_frozen || self.config.has(Mutant::AlwaysRebuild) {
            return None;
        }
        let copied = self.mirror(state, source, target)?;
        let copied = if self.config.has(Mutant::NoLastRound) {
            state
        } else {
            &copied
        };
        Some(admit(copied, target, Mode::Voting))
    }

    /// Gives up a vacated source if the others can rebuild it, and deletes the partial copy.
    fn declare_lost(&self, mut state: State, target: usize) -> Option<State> {
        state.drives[target].records = Records::default();
        state.cluster_state.move_phase = MovePhase::Sealing;
        self.can_rebuild(&state).then_some(state)
    }

    fn can_rebuild(&self, state: &State) -> bool {
        voter_count(state) >= self.geometry.read_quorum().max(self.geometry.data())
    }

    fn is_sealed(&self, state: &State, source: usize) -> bool {
        let old_row = state.cluster_state.sealing_row;
        let vacated = positions(state, old_row, |drive| drive == source);
        let sealed = positions(state, old_row, |drive| state.drives[drive].row > old_row);
        is_sealed(self.drives(), vacated, sealed)
            || self.config.has(Mutant::NoSeal)
            || self.config.has(Mutant::SealReadQuorum)
                && sealed.len() >= self.geometry.read_quorum()
    }

    /// Lets a lost source that has returned add the records that the row has. It omits another only
    /// if a read quorum lacks it and is fenced. The rebuild restarts.
    fn merge(&self, state: &State, source: usize, target: usize) -> Option<State> {
        (state.drives[target].mode == Mode::Rebuilding).then_some(())?;
        let mut next = seal(state, source)?;
        let is_in_row = |record: &Record| {
            let members = state.members_of(state.cluster_state.row);
            members
                .flat_map(|drive| present(&state.drives[drive].records))
                .any(|stored| stored.same_as(*record))
        };
        for record in present(&state.drives[source].records).filter(is_in_row) {
            next.drives[target].has_capacity(record).then_some(())?;
            next.drives[target].commit(record, &self.config);
        }
        let omits = !present(&state.drives[source].records).all(|record| is_in_row(&record));
        if omits && !self.config.has(Mutant::MergeUnfenced) {
            (voter_count(state) >= self.geometry.read_quorum()).then_some(())?;
            for drive in state.members_of(state.cluster_state.row) {
                let drive = &mut next.drives[drive];
                if drive.mode == Mode::Voting {
                    drive.fence = drive.fence.max(state.cluster_state.membership);
                }
            }
        }
        next.drives[target].past.is_merged = true;
        next.drives[target].past.source = Some(state.drives[source].past.admitted);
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
        source.records = Records::default();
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
        // A row of one drive is unavailable between its last copy and the end of the move.
        self.config.moves > 0
            && self.drives() > 1
            && state.cluster_state.failures == 0
            && voter_count(state) < self.geometry.read_quorum()
    }

    /// Returns whether a move is under way and must be able to finish. It need not if its target has
    /// failed, or if a failure follows the loss of the source and leaves too few voters.
    pub(crate) fn is_moving(&self, state: &State) -> bool {
        let is_rebuild = matches!(
            state.cluster_state.move_phase,
            MovePhase::Sealing | MovePhase::Admitted
        );
        let mut drives = state.drives.iter();
        drives.any(|drive| drive.role == Role::Target && drive.mode != Mode::Failed)
            && (!is_rebuild || self.can_rebuild(state))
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

fn voter_count(state: &State) -> usize {
    let members = state.members_of(state.cluster_state.row);
    members
        .filter(|drive| state.drives[*drive].mode == Mode::Voting)
        .count()
}

fn vacate(state: &State, source: usize) -> State {
    let mut next = change_row(state, |drive| drive != source);
    next.cluster_state.sealing_row = state.cluster_state.row;
    next.cluster_state.move_phase = MovePhase::Vacated;
    next
}

/// Gives the vacant position to a drive. If that is the learner, it continues in `mode`.
fn admit(state: &State, drive: usize, mode: Mode) -> State {
    let mut next = change_row(state, |_| true);
    next.cluster_state.move_phase = MovePhase::Admitted;
    let drive = &mut next.drives[drive];
    drive.rows |= 1 << next.cluster_state.row;
    if drive.mode == Mode::Learner {
        (drive.mode, drive.row) = (mode, state.cluster_state.row);
        drive.fence = state.cluster_state.membership;
    }
    if drive.mode == Mode::Rebuilding {
        drive.past.moved = state.cluster_state.membership;
    }
    next
}

/// Returns the position to the source, and releases the target.
fn resume(state: &State, source: usize, target: usize) -> State {
    let mut next = admit(state, source, Mode::Voting);
    next.drives[source].role = Role::None;
    let target = &mut next.drives[target];
    (target.role, target.shard, target.records) = Default::default();
    if target.mode == Mode::Learner {
        target.mode = Mode::Spare;
    }
    next
}

/// Makes a drive reject all requests from before the position was vacated.
fn seal(state: &State, drive: usize) -> Option<State> {
    state.drives[drive].responds().then_some(())?;
    let mut next = state.clone();
    let drive = &mut next.drives[drive];
    drive.fence = drive.fence.max(state.cluster_state.membership);
    drive.row = state.cluster_state.sealing_row + 1;
    Some(next)
}
