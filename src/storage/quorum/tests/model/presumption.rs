//! Undecidable records: the evidence of rebuilding positions (rule 3c), and presumption (rule 11).

use quorum::{AbsenceProof, RecoveryDecision, Sources, VersionSelector, decide_recovery_presuming};
use types::SequenceNumber;

use crate::config::Mutant;
use crate::model::{Model, Step, Successors};
use crate::record::{Record, epoch, present};
use crate::state::{Drive, Message, MessageKind, Mode, Past, Responses, Role, State};

/// Returns what the cluster state knows of a drive, if that is rebuilding.
pub(crate) fn known_past(state: &State, drive: usize) -> Option<Past> {
    let Drive {
        mode, role, past, ..
    } = state.drives[drive];
    let is_source = |other: &&Drive| other.role == Role::Source && other.responds();
    let awaited = state.drives.iter().find(is_source);
    let awaited = awaited.filter(|_| role == Role::Target);
    (mode == Mode::Rebuilding).then(|| Past {
        source: past.source.or(awaited.map(|source| source.past.admitted)),
        ..past
    })
}

impl Model {
    pub(crate) fn absence_proof(&self, past: Option<Past>) -> AbsenceProof {
        let Some(past) = past else {
            return AbsenceProof::changing();
        };
        if self.config.has(Mutant::DenyAnyRecord) {
            return AbsenceProof::admitted(epoch(0));
        }
        let is_merged = past.is_merged || self.config.has(Mutant::DenyBeforeMerge);
        let sources = match past.source.map(epoch) {
            None => Sources::Gone,
            Some(admitted) if is_merged => Sources::Merged(admitted),
            Some(admitted) => Sources::Awaited(admitted),
        };
        AbsenceProof::moved(epoch(past.admitted), epoch(past.moved), sources)
    }

    /// Returns the records that owe their k copies to some without a shard.
    pub(crate) fn unreadable(&self, responses: &Responses) -> Vec<SequenceNumber> {
        let all = || responses.records.iter().flat_map(present);
        let is_unreadable = |record: &Record| {
            let shards = all().filter(|copy| copy.same_as(*record) && copy.has_shard());
            shards.count() < self.header(*record).recommit_quorum()
        };
        let shardless = all().filter(|record| !record.has_shard());
        let unreadable = shardless.filter(is_unreadable);
        unreadable.map(|record| self.header(record).seq).collect()
    }

    /// Copies an undecidable record without shards, as heal does. The drives that the recovery read
    /// has not reached count as offline.
    pub(crate) fn presume(&self, state: &State, node_index: usize, out: &mut Successors) {
        if !self.config.presumes {
            return;
        }
        let node = &state.nodes[node_index];
        let votes = self.to_votes(&node.responses);
        let RecoveryDecision::Decided(history) =
            decide_recovery_presuming(&votes, &self.unreadable(&node.responses))
        else {
            return;
        };
        let drives = self.drives_by_position(&node.responses);
        let mut next = state.clone();
        for header in &history.presumed {
            let lacking = votes.responded().without(votes.drives_with(header));
            let targets = lacking.intersection(votes.may_have_lost(header));
            if targets.is_empty() {
                continue;
            }
            next.send(Message {
                kind: MessageKind::Commit,
                node: u8::try_from(node_index).expect("two nodes"),
                fence: node.fence,
                record: Record::from_header(header, false).without_shard(),
                extra_records: Default::default(),
                remaining: targets.iter().fold(0, |mask, at| mask | 1 << drives[at]),
            });
        }
        if next != *state {
            out.push((Step::Presume { node: node_index }, next));
        }
    }

    /// Returns whether a read of all drives finds the current version undecidable or unreadable,
    /// although no source is awaited and at most one drive has lost data since its lease began.
    pub(crate) fn hides_previous_version(&self, state: &State) -> bool {
        let members = || state.members_of(state.cluster_state.row);
        if !self.config.presumes || members().count() < self.drives() {
            return false;
        }
        let mut responses = Responses::default();
        for drive in members().filter(|drive| state.drives[*drive].responds()) {
            let contents = &state.drives[drive];
            self.add_response(&mut responses, drive, contents, VersionSelector::All);
            responses.pasts[drive] = known_past(state, drive);
        }
        let is_awaited = |past: &Past| past.source.is_some() && !past.is_merged;
        if responses.pasts.iter().flatten().any(is_awaited) {
            return false;
        }
        let unreadable = self.unreadable(&responses);
        let RecoveryDecision::Decided(history) =
            decide_recovery_presuming(&self.to_votes(&responses), &unreadable)
        else {
            return false;
        };
        history.current().is_some_and(|current| {
            let header = &current.header;
            let has_lost_data = |drive: &&Drive| {
                matches!(drive.mode, Mode::Failed | Mode::Blank)
                    || epoch(drive.past.admitted) > header.seq.epoch
            };
            (history.presumed.contains(header) || unreadable.contains(&header.seq))
                && state.drives.iter().filter(has_lost_data).count() <= 1
        })
    }
}
