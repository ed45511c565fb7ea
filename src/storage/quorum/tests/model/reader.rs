//! Transitions of unfenced readers (rule 7).

use quorum::{
    ReadDecision, VersionSelector, VersionsDecision, decide_read, decide_reread, decide_versions,
};

use crate::config::{Mutant, Operation};
use crate::linearizability::OpResult;
use crate::model::{Model, Step, Successors};
use crate::record::{Record, Records, pack_records, present};
use crate::state::{Drive, Mode, Progress, Responses, State};

impl Model {
    pub(crate) fn reader_steps(&self, state: &State, out: &mut Successors) {
        for op in 0..self.operations.len() {
            let kind = self.operations[op];
            let active = state.ops[op] == Progress::Invoked || self.can_start(state, op);
            if !kind.is_read() || !active {
                continue;
            }
            let reader = self.reader_index(op);
            let responses = &state.readers[reader];
            // A read can start on a node that has missed any number of row changes.
            let rows = match responses.received {
                0 => 0..=state.cluster_state.row,
                // It continues when a vacant position is filled.
                _ => {
                    responses.row
                        ..=responses
                            .row
                            .next_multiple_of(2)
                            .min(state.cluster_state.row)
                }
            };
            let members = |row| state.members_of(row).map(move |drive| (row, drive));
            for (row, drive) in rows.flat_map(members) {
                let drive_state = &state.drives[drive];
                if responses.received & 1 << drive != 0 || !self.accepts_read(drive_state, row) {
                    continue;
                }
                let mut next = state.clone();
                next.readers[reader].row = row;
                self.invoke(&mut next, op);
                self.add_response(
                    &mut next.readers[reader],
                    drive,
                    drive_state,
                    selector_for(kind),
                );
                // Return as soon as the read is decided. Returning later would only permit more
                // linearizations.
                match self.read(kind, &next.readers[reader]) {
                    Some(result) => {
                        self.finish_read(&mut next, op, result);
                        out.push((Step::ReadAndReturn { op, drive }, next));
                    }
                    None => out.push((Step::Read { op, drive }, next)),
                }
            }
            if kind == Operation::Get && state.ops[op] == Progress::Invoked {
                self.reread(state, op, out);
            }
        }
    }

    fn accepts_read(&self, drive: &Drive, row: u8) -> bool {
        drive.responds() && (drive.row <= row || self.config.has(Mutant::ReadAnyRow))
    }

    /// Returns the operation's index in `State::readers`.
    fn reader_index(&self, op: usize) -> usize {
        self.operations[..op]
            .iter()
            .filter(|kind| kind.is_read())
            .count()
    }

    fn finish_read(&self, state: &mut State, op: usize, result: OpResult) {
        state.readers[self.reader_index(op)] = Responses::default();
        self.respond(state, op, result);
    }

    fn read(&self, kind: Operation, responses: &Responses) -> Option<OpResult> {
        let mut responses = *responses;
        if self.config.has(Mutant::FailureIsAbsence) {
            responses.received = self.all_drives();
        }
        let responses = &responses;
        let votes = self.to_votes(responses);
        if kind == Operation::ListVersions {
            return match decide_versions(&votes) {
                VersionsDecision::Return(versions) => {
                    let found = versions
                        .iter()
                        .map(|version| Record::from_header(&version.header, false));
                    Some(self.read_result(kind, &pack_records(found.collect())))
                }
                _ => None,
            };
        }
        if self.config.has(Mutant::OlderOnQuorum)
            && let Some(result) = self.newest_on_quorum(responses)
        {
            return Some(result);
        }
        match decide_read(&votes, VersionSelector::Current) {
            ReadDecision::Return(found) => Some(self.get_result(found)),
            ReadDecision::Reread { drive_index } if self.config.has(Mutant::NoReread) => {
                match decide_reread(
                    &votes,
                    VersionSelector::Current,
                    votes.records_of(drive_index),
                ) {
                    ReadDecision::Return(found) => Some(self.get_result(found)),
                    _ => None,
                }
            }
            _ => None,
        }
    }

    fn get_result(&self, found: Option<quorum::DecidedRecord>) -> OpResult {
        let record = found.map_or(Record::NONE, |version| {
            Record::from_header(&version.header, false)
        });
        self.read_result(
            Operation::Get,
            &[record, Record::NONE, Record::NONE, Record::NONE],
        )
    }

    /// Queries the drive chosen by the decision again, and returns the record if it is unchanged.
    fn reread(&self, state: &State, op: usize, out: &mut Successors) {
        let responses = &state.readers[self.reader_index(op)];
        let votes = self.to_votes(responses);
        let ReadDecision::Reread { drive_index } = decide_read(&votes, VersionSelector::Current)
        else {
            return;
        };
        let drive_index = self.drives_by_position(responses)[drive_index];
        let drive_state = &state.drives[drive_index];
        if drive_state.mode != Mode::Voting || !self.accepts_read(drive_state, responses.row) {
            return;
        }
        let latest = self.replicas(&self.read_drive(drive_state, VersionSelector::Current));
        if let ReadDecision::Return(found) =
            decide_reread(&votes, VersionSelector::Current, &latest)
        {
            let mut next = state.clone();
            self.finish_read(&mut next, op, self.get_result(found));
            out.push((
                Step::RereadAndReturn {
                    op,
                    drive: drive_index,
                },
                next,
            ));
        }
    }

    /// Implements `Mutant::OlderOnQuorum` (counterexample 4).
    fn newest_on_quorum(&self, responses: &Responses) -> Option<OpResult> {
        let all = || responses.records.iter().flat_map(present);
        let copies = |record: Record| all().filter(|other| other.same_as(record)).count();
        let on_quorum = |record: &Record| copies(*record) >= self.header(*record).write_quorum();
        let newest = all().filter(on_quorum).max_by_key(|record| record.seq())?;
        let mut found = Records::default();
        found[0] = newest;
        Some(self.read_result(Operation::Get, &found))
    }
}

fn selector_for(kind: Operation) -> VersionSelector {
    if kind == Operation::ListVersions {
        VersionSelector::All
    } else {
        VersionSelector::Current
    }
}
