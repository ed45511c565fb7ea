//! What a run of the model is about.

/// What a client does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Operation {
    Put,
    /// A put with `If-None-Match: *`.
    PutIfAbsent,
    Delete,
    Get,
    /// A list of all versions.
    ListVersions,
}

impl Operation {
    pub(crate) fn is_read(self) -> bool {
        matches!(self, Self::Get | Self::ListVersions)
    }

    /// Whether it may be told that something is, or is not, there.
    pub(crate) fn observes_state(self) -> bool {
        self.is_read() || self == Self::PutIfAbsent
    }
}

/// An omitted rule, numbered as in `docs/internals/commit-protocol.md`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mutant {
    /// 1: R drives are raised, then any R are read without a fence.
    FenceThenRead,
    /// 2: what shows fewer than k shards is undone.
    RollBackBelowK,
    /// 3: a commit drops what is older on the drive.
    DropOlder,
    /// 4: a reader takes the newest row that W of its answers hold.
    OlderOnQuorum,
    /// 5: an empty drive votes.
    EmptyVotes,
    /// 6: an empty drive learns its fences from its peers.
    FencesFromPeers,
    /// 7: an empty drive takes its fences from the ledger, without a new membership index.
    NoMembershipIndex,
    /// 8: a tombstone is collected in its own epoch.
    CollectInOwnEpoch,
    /// 9: a settled row is returned although answers differ.
    NoReread,
    /// 10: a holder starts again with the grant it had.
    RestartInEpoch,
    /// 11: a holder gives up on a commit and believes what it believed before.
    AbandonKeepCache,
    /// 11: a holder gives up on a commit and touches the key again in the same epoch.
    AbandonAndRecover,
    /// 12: a holder answers 412 from its cache.
    RejectFromCache,
    /// 12: a router sends an operation twice.
    CommitTwice,
    /// 13: void rows are discarded before all drives voted. Its way is shut twice since what is
    /// finished gets a new order, which the late discard does not name: so this leaves out that too.
    DiscardWithoutAllVotes,
    /// 15: a new grant of the same process orders by what the one before it had found.
    KeepDecision,
    /// 16: a drive that lost its newest writes votes with what it has left.
    VoteWithStaleRecords,
    /// 18: the write quorum is k + 1 although a node has several drives.
    QuorumIgnoresNodes,
    /// Rule 3: the shortcut is taken for a put on a condition.
    BlindCondition,
    /// Rule 5: a holder answers reads from its cache.
    ReadFromCache,
    /// Rule 7: a drive that does not answer a reader counts as one that holds nothing.
    FailureIsAbsence,
    /// Rule 10: a rebuild reads drives without raising them to the admission.
    RebuildUnfenced,
    /// Rule 10: a rebuild removes what a commit put on the drive meanwhile.
    RebuildReplaces,
    /// Rule 11: drives copy rows from each other, under no fence.
    CopyUnfenced,
    /// Rule 2: drives take commits under a lower fence.
    NoFence,
    /// Rule 2: a raise is not stored.
    FenceNotStored,
    /// Rule 6: a settle is sent with the commit.
    MarkEarly,
    /// Rule 4: a commit is acknowledged one drive early.
    AckEarly,
    /// Rule 3b: what could be finished is believed without being finished.
    AdoptWithoutRecommit,
    /// 14: what is finished keeps its order.
    RecommitWithOldSeq,
    /// Rule 8: a tombstone is collected when a read quorum has it.
    CollectOnQuorum,
    /// Rule 10: acknowledgements of a drive count on after it was replaced.
    KeepAcks,
    /// Rule 10: a joining drive votes.
    RebuildingVotes,
    /// Rule 10: a drive votes when its rebuild has read one drive.
    RebuildFromOne,
    /// Rule 8: drives are told that all of older epochs is settled, though not all were heard, or some
    /// have what was never committed.
    RaiseFloorEarly,
    /// Decision 0006: what is coded anew keeps its order.
    ReencodeWithOldSeq,
    /// Histories: rows name no predecessor.
    NoPredecessor,
}

/// One run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Config {
    pub(crate) data: u8,
    pub(crate) parity: u8,
    /// What each client does, one operation after another.
    pub(crate) programs: &'static [&'static [Operation]],
    /// How many operations were done before: the row of the last one is settled on all drives.
    pub(crate) initial_ops: usize,
    /// How many leases the ledger grants in all.
    pub(crate) epochs: u8,
    /// How many drives are replaced by empty ones.
    pub(crate) wipes: u8,
    /// Whether those are not empty after all: they hold what the first operation wrote, as a drive that
    /// was restored from a copy.
    pub(crate) restored: bool,
    /// Whether holders send settles.
    pub(crate) commit_marks: bool,
    /// Whether holders heal: write again what drives lack, and take away what is void, replaced or a
    /// tombstone that all have.
    pub(crate) heal: bool,
    /// Whether a commit that lacks drives goes on with another code and the next order.
    pub(crate) reencode: bool,
    /// Whether the shortcut of rule 3 is taken.
    pub(crate) blind_puts: bool,
    /// Whether the bucket keeps versions.
    pub(crate) versioned: bool,
    /// Drives per node. If not 0, every state must survive the loss of any so many drives.
    pub(crate) node_drives: usize,
    pub(crate) mutant: Option<Mutant>,
}

impl Config {
    /// Unversioned, two leases, nothing else: to be changed field by field.
    pub(crate) const BASE: Config = Config {
        data: 1,
        parity: 2,
        programs: &[],
        initial_ops: 0,
        epochs: 2,
        wipes: 0,
        restored: false,
        commit_marks: false,
        heal: false,
        reencode: false,
        blind_puts: false,
        versioned: false,
        node_drives: 0,
        mutant: None,
    };

    pub(crate) fn has(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }
}
