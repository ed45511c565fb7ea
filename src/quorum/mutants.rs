//! Rules that a test leaves out, to see that the loss shows. A released binary holds no such switch: only
//! the manifests' `dev-dependencies` ask for the feature that makes them.

/// A rule as this room and those above keep it, by what its absence was in some store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProtocolRule {
    /// Fewer than k shards are no proof that a row was never committed (way 2).
    RollbackNeedsProof,
    /// The newest row is looked at first, on however few drives it is (way 4).
    NewestFirst,
    /// A tombstone outlives its epoch (way 8).
    CollectInLaterEpoch,
    /// What drives show differently is asked for once more (way 9).
    RereadOnMismatch,
    /// A commit in flight is never given up (way 11).
    NeverAbandonCommit,
    /// What is void is thrown away once all drives were heard (way 13).
    DiscardNeedsAllVotes,
    /// What a drive that joins has left, and nobody else, is void (way 16).
    StaleRecordsAreVoid,
    /// What is finished gets a new order (way 14).
    RecommitWithNewSeq,
    /// A change is ordered by the lease that decided it (way 15).
    DecideAndCommitInOneLease,
    /// A history is shown only if R drives that vote have each of its rows (way 17).
    NoGapInHistory,
    /// The write quorum is k plus the drives of one node, not k + 1 (way 18).
    QuorumCoversNode,
    /// A drive that failed does not count.
    CountOnlySuccesses,
    /// Who does not answer has not said "absent".
    FailureIsNotAbsence,
    /// A list is whole, or fails.
    NoPartialListing,
    /// A list asks a read quorum.
    ListByQuorum,
    /// What heal could not look at is not whole.
    UncheckedIsNotHealthy,
    /// Heal waits for its turn as every change does.
    HealTakesKeyLock,
    /// Damage is not silence: it is repaired.
    RepairCorruption,
}

#[cfg(feature = "mutants")]
thread_local! {
    static DISABLED_RULE: std::cell::Cell<Option<ProtocolRule>> = const { std::cell::Cell::new(None) };
}

/// Has this thread leave out a rule from now on.
#[cfg(feature = "mutants")]
pub fn disable_rule(rule: ProtocolRule) {
    DISABLED_RULE.set(Some(rule));
}

/// Whether a test leaves out the rule.
#[cfg(feature = "mutants")]
pub fn is_rule_disabled(rule: ProtocolRule) -> bool {
    DISABLED_RULE.get() == Some(rule)
}

/// Whether a test leaves out the rule: never here.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub const fn is_rule_disabled(_: ProtocolRule) -> bool {
    false
}
