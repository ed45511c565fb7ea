//! Cluster state transitions: lease grants, drive replacement and rebuilds (rules 1 and 10).

use quorum::{RecoveryDecision, VersionSelector};

use crate::config::Mutant;
use crate::drive::DriveResult;
use crate::model::{INITIAL_RECORD, Model, Step, Successors};
use crate::record::{Record, Records, pack_records, present};
use crate::state::{Drive, Mode, Node, Past, Phase, Responses, State};

impl Model {
    pub(crate) fn cluster_steps(&self, state: &State, out: &mut Successors) {
        self.grant(state, out);
        self.apply_membership(state, out);
        for drive in state.members_of(state.cluster_state.row) {
            match state.drives[drive].mode {
                Mode::Voting => {
                    self.replace(state, drive, out);
                    self.copy(state, drive, out);
                }
                Mode::Blank => self.admit(state, drive, out),
                Mode::Rebuilding => self.rebuild(state, drive, out),
                Mode::Spare | Mode::Learner | Mode::Failed => {}
            }
        }
    }

    fn grant(&self, state: &State, out: &mut Successors) {
        for node_index in 0..state.nodes.len() {
            if state.cluster_state.grants < self.config.epochs {
                let mut next = state.clone();
                next.cluster_state.grants += 1;
                next.cluster_state.index += 1;
                next.cluster_state.leaseholder = u8::try_from(node_index).expect("two nodes");
                let index = next.cluster_state.index;
                let before = next.nodes[node_index];
                if before.in_flight.is_some() {
                    // The process keeps running, so it must not abandon its commit in flight (rule
                    // 4).
                    let mut next = next.clone();
                    next.nodes[node_index].pending_grant = index;
                    next.nodes[node_index].pending_row = state.cluster_state.row;
                    out.push((Step::Renew { node: node_index }, next));
                }
                next.nodes[node_index] = Node {
                    grant: index,
                    fence: index,
                    row: state.cluster_state.row,
                    ..Node::default()
                };
                if self.config.has(Mutant::KeepDecision) && before.phase == Phase::Ready {
                    next.nodes[node_index].phase = Phase::Ready;
                    next.nodes[node_index].versions = before.versions;
                } else {
                    self.take_over(&mut next, node_index);
                }
                out.push((Step::Grant { node: node_index }, next));
            }
            let node = &state.nodes[node_index];
            let restarts =
                self.config.has(Mutant::RestartInEpoch) && state.cluster_state.crashes == 0;
            if restarts && node.phase != Phase::Idle {
                let mut next = state.clone();
                next.cluster_state.crashes += 1;
                next.nodes[node_index] = Node {
                    grant: node.grant,
                    fence: node.fence,
                    ..Node::default()
                };
                self.start_recovery(&mut next, node_index);
                out.push((Step::Restart { node: node_index }, next));
            }
        }
    }

    /// Switches to a newer grant, if there is one, after the commit under the old grant has ended.
    pub(crate) fn apply_pending_grant(&self, state: &mut State, node_index: usize) {
        let index = state.nodes[node_index].pending_grant;
        if index > 0 {
            state.nodes[node_index] = Node {
                grant: index,
                fence: index,
                row: state.nodes[node_index].pending_row,
                ..Node::default()
            };
            self.take_over(state, node_index);
        }
    }

    fn take_over(&self, state: &mut State, node_index: usize) {
        self.start_recovery(state, node_index);
        if self.config.has(Mutant::FenceThenRead) {
            state.nodes[node_index].phase = Phase::Fencing;
        }
    }

    /// The leaseholder learns of a drive admission and raises its fence. It resends any commit in
    /// flight with a fresh tally, or otherwise repeats the recovery read.
    fn apply_membership(&self, state: &State, out: &mut Successors) {
        let node_index = usize::from(state.cluster_state.leaseholder);
        if state.nodes[node_index].fence < state.cluster_state.membership
            && state.nodes[node_index].pending_grant == 0
        {
            let mut next = state.clone();
            let node = &mut next.nodes[node_index];
            node.fence = state.cluster_state.membership;
            node.row = state.cluster_state.row;
            let record = node.in_flight;
            let acks = node.acks;
            if record.is_some() {
                self.send_commit(&mut next, node_index, record);
                if self.config.has(Mutant::KeepAcks) {
                    next.nodes[node_index].acks = acks;
                }
            } else {
                self.start_recovery(&mut next, node_index);
            }
            out.push((Step::LearnMembership { node: node_index }, next));
        }
    }

    fn replace(&self, state: &State, drive: usize, out: &mut Successors) {
        // A replacement that overlaps a move is modelled only if it comes first.
        let healthy = state.cluster_state.moves == 0
            && (state.members_of(0)).all(|drive| state.drives[drive].mode == Mode::Voting);
        if state.cluster_state.wiped < self.config.wipes && healthy {
            let mut next = state.clone();
            next.cluster_state.wiped += 1;
            let voting_mutants = [Mutant::EmptyVotes, Mutant::VoteWithStaleRecords];
            let records = if self.config.restored {
                pack_records(vec![INITIAL_RECORD])
            } else {
                Records::default()
            };
            let mode = if voting_mutants
                .into_iter()
                .any(|mutant| self.config.has(mutant))
            {
                Mode::Voting
            } else {
                Mode::Blank
            };
            next.drives[drive] = Drive {
                mode,
                rows: 1,
                records,
                ..Drive::default()
            };
            out.push((Step::Replace { drive }, next));
        }
    }

    /// The transitions of `Mutant::CopyUnfenced`, which violates rule 11.
    fn copy(&self, state: &State, drive: usize, out: &mut Successors) {
        if !self.config.has(Mutant::CopyUnfenced) {
            return;
        }
        for record in state.drives.iter().flat_map(|from| present(&from.records)) {
            let mut next = state.clone();
            let fits = next.drives[drive].has_capacity(record);
            if fits
                && next.drives[drive].commit(record, &self.config) == DriveResult::Accepted
                && next != *state
            {
                out.push((Step::Copy { drive }, next));
            }
        }
    }

    fn admit(&self, state: &State, drive: usize, out: &mut Successors) {
        let mut next = state.clone();
        next.drives[drive].mode = Mode::Rebuilding;
        next.drives[drive].fence = if self.config.has(Mutant::FencesFromPeers) {
            0
        } else if self.config.has(Mutant::NoMembershipIndex) {
            next.cluster_state.index
        } else {
            next.cluster_state.index += 1;
            next.cluster_state.membership = next.cluster_state.index;
            next.cluster_state.index
        };
        next.drives[drive].past.admitted = next.cluster_state.index;
        out.push((Step::Admit { drive }, next));
    }

    /// Reads one more voting drive, fenced at the membership index. The rebuild can finish once
    /// these responses and the drive's own records decide the key.
    fn rebuild(&self, state: &State, drive: usize, out: &mut Successors) {
        let membership = state.cluster_state.membership;
        for from in state.members_of(state.cluster_state.row) {
            if state.drives[from].mode != Mode::Voting {
                continue;
            }
            let mut next = state.clone();
            let raises = membership > 0 && !self.config.has(Mutant::RebuildUnfenced);
            if raises
                && next.drives[from].raise_fence(membership, &self.config) == DriveResult::Rejected
            {
                // A newer leaseholder has already fenced the drive, so its contents are equally
                // valid.
                next.drives[from].fence = state.drives[from].fence;
            }
            if self.config.has(Mutant::FencesFromPeers) {
                let fence = state.drives[from].fence;
                next.drives[drive].fence = next.drives[drive].fence.max(fence);
            }
            let contents = next.drives[from];
            self.add_response(&mut next.rebuild, from, &contents, VersionSelector::All);
            if next != *state {
                out.push((Step::RebuildReads { drive: from }, next));
            }
        }
        if let Some(next) = self.finish_rebuild(state, drive) {
            out.push((Step::RebuildDone { drive }, next));
        }
    }

    fn finish_rebuild(&self, state: &State, drive: usize) -> Option<State> {
        let mut responses = state.rebuild;
        let contents = &state.drives[drive];
        let mut next = state.clone();
        if self.config.has(Mutant::RebuildReplaces) {
            next.drives[drive].records = Records::default();
        } else {
            self.add_response(&mut responses, drive, contents, VersionSelector::All);
        }
        if self.config.has(Mutant::RebuildFromOne) && state.rebuild.received != 0 {
            let from = state.rebuild.records.iter().flat_map(present);
            let found: Vec<Record> = from.collect();
            found.into_iter().for_each(|record| {
                next.drives[drive].commit(record, &self.config);
            });
        } else {
            let RecoveryDecision::Decided(history) = self.recover(&responses, VersionSelector::All)
            else {
                return None;
            };
            // Wait for the leaseholder to remove stale records. The rebuild cannot do so itself,
            // because its reads may have preceded a concurrent commit.
            let contents = &responses.records[drive];
            let voted = |record: Record| {
                state
                    .rebuild
                    .records
                    .iter()
                    .flat_map(present)
                    .any(|other| other.same_as(record))
            };
            let void = |record: Record| {
                history
                    .void
                    .iter()
                    .any(|header| Record::from_header(header, false).same_as(record))
            };
            if present(contents).any(|record| void(record) && !voted(record)) {
                return None;
            }
            let unreadable = self.unreadable(&responses);
            for version in &history.versions {
                let mut record = Record::from_header(&version.header, false);
                if unreadable.contains(&version.header.seq) {
                    record = record.without_shard();
                }
                next.drives[drive].commit(record, &self.config);
            }
        }
        let past = &mut next.drives[drive].past;
        *past = Past {
            // Forgetting the admission merges states, and only makes the drive prove more.
            admitted: if self.config.presumes {
                past.admitted
            } else {
                0
            },
            ..Past::default()
        };
        next.drives[drive].mode = Mode::Voting;
        next.rebuild = Responses::default();
        Some(next)
    }
}
