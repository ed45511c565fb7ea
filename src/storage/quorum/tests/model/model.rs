//! The model's transition relation and invariants. Protocol decisions are delegated to `quorum`.

use quorum::{
    DriveMask, QuorumResponses, RecoveryDecision, ReplicaRecord, VersionSelector, WritePolicy,
    decide_recovery_excluding,
};
use types::{Geometry, RecordHeader, RecordKind as HeaderKind};

use crate::config::{Config, Mutant, Operation};
use crate::linearizability::{OpResult, Semantics};
use crate::record::{Record, Records, pack_records, present};
use crate::state::{DRIVES, Drive, Mode, Phase, Progress, Responses, State};

/// The label of a state transition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    Grant { node: usize },
    Admit { drive: usize },
    Replace { drive: usize },
    Copy { drive: usize },
    RebuildReads { drive: usize },
    RebuildDone { drive: usize },
    LearnMembership { node: usize },
    Restart { node: usize },
    Fence { node: usize, drive: usize },
    FencedQuorum { node: usize },
    FencedRead { node: usize, drive: usize },
    FencedReadAndDecide { node: usize, drive: usize },
    Presume { node: usize },
    Renew { node: usize },
    Reencode { node: usize },
    StartCommit { node: usize, op: usize },
    Reject { node: usize, op: usize },
    Refresh { node: usize },
    Abandon { node: usize },
    ServeRead { node: usize, op: usize },
    Deliver { message: usize, drive: usize },
    Read { op: usize, drive: usize },
    ReadAndReturn { op: usize, drive: usize },
    RereadAndReturn { op: usize, drive: usize },
    Fail { drive: usize },
    StartMove { source: usize, target: usize },
    CopyToTarget,
    Vacate,
    Resume,
    DeclareLost,
    Merge,
    Seal { drive: usize },
    AdmitTarget,
    CopyDone,
    Release,
}

impl Step {
    /// Returns whether the step returns an observation of the key to a client.
    pub(crate) fn returns(self) -> bool {
        matches!(
            self,
            Self::ServeRead { .. }
                | Self::Reject { .. }
                | Self::ReadAndReturn { .. }
                | Self::RereadAndReturn { .. }
        )
    }
}

/// The record of the first operation, if that is part of the initial state.
pub(crate) const INITIAL_RECORD: Record = Record::initial();

/// Steps and the states they lead to.
pub(crate) type Successors = Vec<(Step, State)>;

pub(crate) struct Model {
    pub(crate) config: Config,
    pub(crate) operations: Vec<Operation>,
    /// For each operation, the preceding operation of the same client.
    previous_op: Vec<Option<usize>>,
    pub(crate) geometry: Geometry,
}

impl Model {
    pub(crate) fn new(config: Config) -> Self {
        let mut operations = Vec::new();
        let mut previous_op = Vec::new();
        for program in config.programs {
            for (index, operation) in program.iter().enumerate() {
                previous_op.push((index > 0).then(|| operations.len() - 1));
                operations.push(*operation);
            }
        }
        let geometry = Geometry::new(config.data, config.parity).expect("a legal geometry");
        Self {
            config,
            operations,
            previous_op,
            geometry,
        }
    }

    /// Returns the number of drives, including the spare one that moves need.
    pub(crate) fn all_drive_count(&self) -> usize {
        self.drives() + usize::from(self.config.moves > 0)
    }

    /// Returns the number of positions in the row.
    pub(crate) fn drives(&self) -> usize {
        self.geometry.drives()
    }

    pub(crate) fn all_drives(&self) -> u8 {
        (0..self.drives()).fold(0, |mask, drive| mask | 1 << drive)
    }

    /// Returns the state in which the first node holds the lease and the initial operations are
    /// complete.
    pub(crate) fn initial_state(&self) -> State {
        let mut state = State {
            drives: [Drive {
                mode: Mode::Spare,
                ..Drive::default()
            }; DRIVES],
            rebuild: Responses::default(),
            nodes: Default::default(),
            readers: Default::default(),
            messages: Vec::new(),
            ops: Default::default(),
            starts: Default::default(),
            cluster_state: Default::default(),
            linearizations: vec![Default::default()],
            acked: Record::NONE,
        };
        state.drives[..self.drives()].fill(Drive {
            fence: 1,
            rows: 1,
            ..Drive::default()
        });
        state.cluster_state.index = 1;
        state.cluster_state.grants = 1;
        let node = &mut state.nodes[0];
        node.grant = 1;
        node.fence = 1;
        node.phase = Phase::Ready;
        for op in 0..self.config.initial_ops {
            let seq =
                INITIAL_RECORD.seq() + u8::try_from(op).expect("programs have few operations");
            let record = Record::new(seq, 0, op).with_mark(true);
            node.sequence = record.counter();
            node.versions = pack_records(vec![record]);
            for drive in &mut state.drives[..self.drives()] {
                drive.records = pack_records(vec![record]);
            }
            state.ops[op] = Progress::Completed;
            state.starts[op] = 1;
            state.linearizations = vec![self.semantics().initial(self.config.initial_ops)];
            state.acked = record.with_mark(false);
        }
        state
    }

    /// Appends all successors of `state` to `out`.
    pub(crate) fn successors(&self, state: &State, out: &mut Successors) {
        self.reader_steps(state, out);
        self.leaseholder_steps(state, out);
        self.cluster_steps(state, out);
        self.move_steps(state, out);
        self.delivery_steps(state, out);
    }

    /// Returns whether the configured prefix allows `step` after `depth` others.
    pub(crate) fn allows(&self, step: Step, depth: usize) -> bool {
        let expected = self.config.prefix.split_whitespace().nth(depth);
        expected.is_none_or(|name| format!("{step:?}").split(' ').next() == Some(name))
    }

    /// Returns the canonical representative of the states equivalent to `state`.
    pub(crate) fn canonical(&self, state: State) -> State {
        let config = &self.config;
        let breaks_fencing = [Mutant::EmptyVotes, Mutant::FencesFromPeers, Mutant::NoFence]
            .into_iter()
            .any(|mutant| config.has(mutant));
        state.canonical(self.all_drive_count(), config.wipes == 0 && !breaks_fencing)
    }

    pub(crate) fn header(&self, record: Record) -> RecordHeader {
        let config = &self.config;
        let kind = match (self.operations[record.op()], config.versioned) {
            (Operation::Delete, true) => HeaderKind::DeleteMarker,
            (Operation::Delete, false) => HeaderKind::Tombstone,
            _ => HeaderKind::Object,
        };
        let data = config.data;
        let parity = config.parity;
        let degraded = || Geometry::new(data - 1, parity + 1).expect("a legal geometry");
        let geometry = if record.is_reencoded() {
            degraded()
        } else {
            self.geometry
        };
        let mut header = record.to_header(kind, config.versioned, geometry);
        if config.node_drives > 0 && !config.has(Mutant::QuorumIgnoresNodes) {
            let policy = WritePolicy {
                class: self.geometry,
                nodes: &[DriveMask::all(config.node_drives)],
            };
            let all = DriveMask::all(self.drives());
            header.write_set = policy.write_set(geometry, all, all);
        }
        header
    }

    /// Returns whether the loss of a node in this state leaves the key undecidable or unreadable.
    ///
    /// The search treats drives as interchangeable, so any drives may form the node.
    pub(crate) fn depends_on_a_node(&self, state: &State) -> bool {
        if self.config.node_drives == 0 {
            return false;
        }
        let nodes = (1..=self.all_drives()).map(|bits| DriveMask::from_bits(bits.into()));
        let mut nodes = nodes.filter(|node| node.len() == self.config.node_drives);
        nodes.any(|node| {
            let mut responses = Responses::default();
            for drive in DriveMask::all(self.drives()).without(node).iter() {
                self.add_response(
                    &mut responses,
                    drive,
                    &state.drives[drive],
                    VersionSelector::All,
                );
            }
            match self.recover(&responses, VersionSelector::All) {
                RecoveryDecision::Decided(history) => {
                    let mut versions = history.versions.iter();
                    let newest = history
                        .current()
                        .map(|current| Record::from_header(&current.header, false).seq());
                    newest.unwrap_or(0) < state.acked.seq()
                        || versions
                            .any(|version| version.drives.len() < version.header.recommit_quorum())
                }
                RecoveryDecision::Recommit { .. } => false,
                RecoveryDecision::Wait
                | RecoveryDecision::ReadAllVersions
                | RecoveryDecision::Conflict(_) => true,
            }
        })
    }

    /// Returns whether the record is an object rather than a deletion.
    pub(crate) fn is_live(&self, record: Record) -> bool {
        record.is_some() && self.operations[record.op()] != Operation::Delete
    }

    /// Returns the drive's response to a read.
    pub(crate) fn read_drive(&self, drive: &Drive, selector: VersionSelector) -> Records {
        match selector {
            VersionSelector::Current => {
                drive.current(|record| self.header(record).kind != HeaderKind::Tombstone)
            }
            _ => drive.records,
        }
    }

    pub(crate) fn replicas(&self, records: &Records) -> Vec<ReplicaRecord> {
        present(records)
            .map(|record| ReplicaRecord {
                header: self.header(record),
                committed: record.is_marked(),
            })
            .collect()
    }

    /// Returns the drive at each position of a read. Positions are interchangeable, so a row that
    /// can change lists the responding drives first.
    pub(crate) fn drives_by_position(&self, responses: &Responses) -> [usize; DRIVES] {
        let mut drives = std::array::from_fn(|drive| drive);
        if self.config.moves > 0 {
            drives.sort_by_key(|drive| responses.received & 1 << drive == 0);
        }
        drives
    }

    /// Converts the model's responses into the input of the `quorum` functions.
    pub(crate) fn to_votes(&self, responses: &Responses) -> QuorumResponses {
        let mut votes = QuorumResponses::new(self.drives());
        for (position, drive) in self.drives_by_position(responses).into_iter().enumerate() {
            if responses.received & 1 << drive == 0 {
                continue;
            }
            let records = self.replicas(&responses.records[drive]);
            if responses.rebuilding & 1 << drive != 0 && !self.config.has(Mutant::RebuildingVotes) {
                votes.add_with_proof(
                    position,
                    records,
                    self.absence_proof(responses.pasts[drive]),
                );
            } else {
                votes.add_vote(position, records);
            }
        }
        votes
    }

    /// Applies rule 3, or the mutant that rolls back records with fewer than k visible shards.
    pub(crate) fn recover(
        &self,
        responses: &Responses,
        selector: VersionSelector,
    ) -> RecoveryDecision {
        let mut responses = *responses;
        loop {
            let votes = self.to_votes(&responses);
            let unreadable = self.unreadable(&responses);
            let decision = decide_recovery_excluding(&votes, selector, &unreadable);
            let enough = votes.voters().len() >= votes.read_quorum();
            if decision != RecoveryDecision::Wait
                || !enough
                || !self.config.has(Mutant::RollBackBelowK)
            {
                return decision;
            }
            let newest = responses
                .records
                .iter()
                .flat_map(present)
                .max_by_key(|record| record.seq());
            let Some(newest) = newest else {
                return decision;
            };
            for stored in &mut responses.records {
                *stored = pack_records(
                    present(stored)
                        .filter(|record| !record.same_as(newest))
                        .collect(),
                );
            }
        }
    }

    /// Reads a drive and adds its response.
    pub(crate) fn add_response(
        &self,
        responses: &mut Responses,
        index: usize,
        drive: &Drive,
        selector: VersionSelector,
    ) {
        responses.received |= 1 << index;
        if drive.mode == Mode::Rebuilding {
            responses.rebuilding |= 1 << index;
        }
        responses.records[index] = self.read_drive(drive, selector);
    }

    /// Whether the client may send the operation now.
    pub(crate) fn can_start(&self, state: &State, op: usize) -> bool {
        let has_moved_on = |previous_op: usize| match state.ops[previous_op] {
            Progress::Idle => false,
            Progress::Invoked => !self.operations[previous_op].is_read(),
            Progress::Completed | Progress::TimedOut => true,
        };
        state.ops[op] == Progress::Idle && self.previous_op[op].is_none_or(has_moved_on)
    }

    /// Invokes an operation. If the client's previous operation is still pending, it times out.
    pub(crate) fn invoke(&self, state: &mut State, op: usize) {
        if state.ops[op] != Progress::Idle {
            return;
        }
        state.ops[op] = Progress::Invoked;
        if let Some(previous_op) = self.previous_op[op]
            && state.ops[previous_op] == Progress::Invoked
        {
            state.ops[previous_op] = Progress::TimedOut;
            state
                .linearizations
                .iter_mut()
                .for_each(|candidate| candidate.discard_result(previous_op));
            state.linearizations.sort_unstable();
            state.linearizations.dedup();
        }
    }

    fn semantics(&self) -> Semantics<'_> {
        Semantics {
            operations: &self.operations,
            versioned: self.config.versioned,
        }
    }

    /// Returns a result to the client, unless it has timed out.
    pub(crate) fn respond(&self, state: &mut State, op: usize, result: OpResult) {
        if state.ops[op] != Progress::Invoked {
            return;
        }
        state.linearizations =
            self.semantics()
                .observe(&state.linearizations, &state.ops, op, result);
        state.ops[op] = Progress::Completed;
    }

    /// Returns whether an acknowledged write is lost: neither its record nor a newer one has enough
    /// shards. Checked only for unversioned keys that have not been deleted.
    ///
    /// Until a drive is lost, moves must also preserve the shard that lets a write survive that.
    /// After a second loss, only the record must remain, so that the write is reported as lost.
    pub(crate) fn has_lost_write(&self, state: &State) -> bool {
        if !state.acked.is_some() || self.config.versioned {
            return false;
        }
        let starts = self.operations.iter().zip(&state.starts);
        if starts
            .into_iter()
            .any(|(kind, starts)| *kind == Operation::Delete && *starts > 0)
        {
            return false;
        }
        let drives = &state.drives[..self.all_drive_count()];
        let all = || drives.iter().flat_map(|drive| present(&drive.records));
        let faults = state.cluster_state.failures + state.cluster_state.wiped;
        let margin = usize::from(self.config.moves > 0 && self.config.parity > 0 && faults == 0);
        let is_recoverable = |record: Record| {
            let is_shard = |stored: Record| stored.same_as(record) && stored.has_shard();
            let holders = drives.iter().enumerate();
            let holders = holders.filter(|(_, drive)| present(&drive.records).any(is_shard));
            let shards = holders.fold(0u16, |shards, (index, drive)| match drive.shard {
                0 => shards | 1 << index,
                shard => shards | 1 << (DRIVES + usize::from(shard)),
            });
            shards.count_ones() as usize >= self.header(record).recommit_quorum() + margin
        };
        !all().any(|record| {
            record.seq() >= state.acked.seq() && (faults > 1 || is_recoverable(record))
        })
    }

    /// Returns whether two different records on any drives share a sequence number.
    pub(crate) fn has_duplicate_seq(&self, state: &State) -> bool {
        let all = || {
            state.drives[..self.all_drive_count()]
                .iter()
                .flat_map(|drive| present(&drive.records))
        };
        all().any(|record| all().any(|other| other.seq() == record.seq() && !other.same_as(record)))
    }

    /// Returns whether all observing operations have completed, so that no later step can violate
    /// linearizability.
    pub(crate) fn is_terminal(&self, state: &State) -> bool {
        let mut observers = self
            .operations
            .iter()
            .zip(&state.ops)
            .filter(|(kind, _)| kind.observes_state());
        observers.clone().next().is_some()
            && observers.all(|(_, progress)| *progress == Progress::Completed)
    }
}
