//! A ledger that one node begins anew, without the consent of a majority: after that is lost for good, or from
//! a backup.
//!
//! The new ledger has a generation above all that were known. Its terms and its entries are above all of before,
//! too, so that to a node that comes from there its leader is one that sends a snapshot. What such a node itself
//! says is of an older generation, and refused: see `answer.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use drive::Drive;
use futures_util::future::{BoxFuture, join_all};
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use openraft::{BasicNode, CommittedLeaderId, LogId, Membership, RaftLogReader, Vote};
use types::Epoch;

use crate::error::Error;
use crate::mirror::{Mirror, MirrorScan, PeerFallback};
use crate::raft::{LogStore, StateMachine, needs_join, open};
use crate::record_cipher::StateCipher;
use crate::secret::ClusterSecret;
use crate::state::State;
use crate::transport::{GenerationTransport, RaftClient, RaftRequest, RaftResponse, RaftTransport};

/// So many nodes can begin anew at once, each without the others, and no two take the same generation.
const GENERATION_STRIDE: u16 = 64;
/// Entries and terms of one generation, as a power of two.
const GENERATION_SHIFT: u32 = 32;

/// Why a ledger is not to be begun anew.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryCheckError {
    /// It goes on as it is.
    #[error(
        "a majority of the ledger's nodes is there, with this one: start it as always, and nothing is lost"
    )]
    QuorumAvailable,
    /// It was done elsewhere.
    #[error("node {0} knows a newer ledger: start this one as always, and it learns that")]
    NewerGeneration(u64),
    /// Less would be lost.
    #[error("node {0} knows more than this one: stop it, and recover the ledger there")]
    PeerAhead(u64),
    /// There is nothing to begin with.
    #[error("this node holds no ledger: recover it on one that does, or restore a backup")]
    NoLocalState,
}

/// What a node says of its ledger.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerRaftStatus {
    /// Whether it has a vote, and so may help to a majority.
    pub(crate) can_vote: bool,
    /// Whether it can read every log entry that it has acknowledged.
    pub(crate) has_log: bool,
    /// Whether it was elected last, as far as it knows.
    pub(crate) is_leader: bool,
    generation: u16,
    pub(crate) last: Option<LogId<u64>>,
    /// Who votes, as far as it knows: two sets while that changes.
    pub(crate) voters: Vec<BTreeSet<u64>>,
}

impl PeerRaftStatus {
    /// Converts the response of `node` to [`Request::Meet`].
    pub(crate) fn from_response(node: u64, reply: RaftResponse) -> Option<Self> {
        let RaftResponse::Status {
            can_vote,
            has_log,
            generation,
            last,
            vote,
            voters,
            ..
        } = reply
        else {
            return None;
        };
        let is_for_node = |vote: Vote<u64>| vote.leader_id().voted_for() == Some(node);
        Some(Self {
            can_vote,
            has_log,
            is_leader: vote.is_some_and(|vote| vote.is_committed() && is_for_node(vote)),
            generation,
            last,
            voters,
        })
    }
}

/// Whether these nodes are enough for one without records to learn the ledger: they can elect a leader, or are half of all
/// that vote there and have one.
pub(crate) fn can_supply_state(peers: &BTreeMap<u64, PeerRaftStatus>) -> bool {
    let can_vote = |node: &&u64| peers.get(node).is_some_and(|status| status.can_vote);
    peers.values().any(|status| {
        let is_enough = |all: &BTreeSet<u64>| {
            2 * all.iter().filter(can_vote).count() + usize::from(status.is_leader) > all.len()
        };
        status.can_vote && !status.voters.is_empty() && status.voters.iter().all(is_enough)
    })
}

/// Asks nodes for their ledgers, side by side. Those that do not answer in time are left out.
pub fn query_raft_status(
    transport: Arc<dyn RaftTransport>,
    nodes: &[u64],
    time_limit: Duration,
) -> BoxFuture<'_, BTreeMap<u64, PeerRaftStatus>> {
    Box::pin(async move {
        let transport: Arc<dyn RaftTransport> = Arc::new(GenerationTransport::new(transport, || 0));
        let requests = nodes.iter().map(|node| {
            let (transport, to) = (Arc::clone(&transport), *node);
            async move {
                let reply = RaftClient { transport, to }
                    .call(&RaftRequest::Status, time_limit)
                    .await
                    .ok()?;
                Some((to, PeerRaftStatus::from_response(to, reply)?))
            }
        });
        join_all(requests).await.into_iter().flatten().collect()
    })
}

/// What a stopped node holds of the ledger.
pub struct LocalRaftState {
    log: LogStore,
    machine: StateMachine,
    can_vote: bool,
}

fn raft_error(error: impl Display) -> Error {
    Error::Raft(error.to_string())
}

impl LocalRaftState {
    /// Reads it. Every entry of the log counts, whether or not this node heard that it is committed: a leader
    /// would commit it, too, and the last change that was acknowledged is mostly one of these.
    pub fn read(
        drives: Vec<Arc<dyn Drive>>,
        secret: &ClusterSecret,
    ) -> BoxFuture<'_, Result<Self, Error>> {
        Box::pin(async move { Self::read_with_fallback(drives, secret, PeerFallback::None).await })
    }

    /// The same, even if too many of the drives forgot something.
    pub fn read_accepting_stale(
        drives: Vec<Arc<dyn Drive>>,
        secret: &ClusterSecret,
    ) -> BoxFuture<'_, Result<Self, Error>> {
        Box::pin(async move {
            Self::read_with_fallback(drives, secret, PeerFallback::AcceptStale).await
        })
    }

    async fn read_with_fallback(
        drives: Vec<Arc<dyn Drive>>,
        secret: &ClusterSecret,
        fallback: PeerFallback,
    ) -> Result<Self, Error> {
        let scan =
            MirrorScan::read(drives, &BTreeSet::new(), StateCipher::new(secret), fallback).await?;
        let (mirror, records) = scan.open().await?;
        let (mut log, mut machine) = open(mirror, &records)?;
        let (last, _) = machine.applied_state().await.map_err(raft_error)?;
        let next = last.map_or(0, |last| last.index + 1);
        let entries = log.try_get_log_entries(next..).await.map_err(raft_error)?;
        machine.apply(entries).await.map_err(raft_error)?;
        let can_vote = !needs_join(&records);
        Ok(Self {
            log,
            machine,
            can_vote,
        })
    }

    /// Removes what is there, readable or not: a backup takes its place.
    pub fn clear(
        drives: Vec<Arc<dyn Drive>>,
        secret: &ClusterSecret,
    ) -> BoxFuture<'_, Result<Self, Error>> {
        Box::pin(async move {
            let mirror = Mirror::clear(drives, StateCipher::new(secret)).await?;
            let (log, machine) = open(mirror, &BTreeMap::new())?;
            Ok(Self {
                log,
                machine,
                can_vote: false,
            })
        })
    }

    /// All intent that this node knows of.
    pub fn state(&self) -> Arc<State> {
        self.machine.view.state()
    }

    /// The index of the last entry that it knows of. Those of a newer generation are higher.
    pub fn last_index(&self) -> u64 {
        self.machine.last_applied().0.map_or(0, |last| last.index)
    }

    /// Whether node `me`, whose remains these are, may begin anew without the nodes that do not answer.
    pub fn check_recovery(
        &self,
        local_node: u64,
        peers: &BTreeMap<u64, PeerRaftStatus>,
    ) -> Result<(), RecoveryCheckError> {
        let generation = self.state().generation;
        let newer = peers
            .iter()
            .find(|(_, status)| status.generation > generation);
        if let Some((node, _)) = newer {
            return Err(RecoveryCheckError::NewerGeneration(*node));
        }
        let can_vote = |voter: &&u64| match **voter == local_node {
            true => self.can_vote,
            false => peers.get(voter).is_some_and(|status| status.can_vote),
        };
        let (last, members) = self.machine.last_applied();
        if members.voter_ids().next().is_none() {
            return Err(RecoveryCheckError::NoLocalState);
        }
        let is_majority =
            |voters: &BTreeSet<u64>| 2 * voters.iter().filter(can_vote).count() > voters.len();
        if members.get_joint_config().iter().all(is_majority) {
            return Err(RecoveryCheckError::QuorumAvailable);
        }
        let ahead = peers.iter().find(|(_, status)| status.last > last);
        ahead.map_or(Ok(()), |(node, _)| {
            Err(RecoveryCheckError::PeerAhead(*node))
        })
    }

    /// Begins a ledger with this state, whose one member is node `me` until it takes in others. Its generation is
    /// above `used`, that of the state, and that of the ledger before. Durable on return; what is cut off on the way is
    /// to be done again.
    pub fn force_new_cluster(
        self,
        local_node: u64,
        state: State,
        highest_used: u16,
    ) -> BoxFuture<'static, Result<u16, Error>> {
        Box::pin(self.force_new_cluster_inner(local_node, state, highest_used))
    }

    async fn force_new_cluster_inner(
        mut self,
        local_node: u64,
        mut state: State,
        highest_used: u16,
    ) -> Result<u16, Error> {
        let known = self.state().generation.max(state.generation);
        let generation = next_generation(known.max(highest_used), local_node)
            .ok_or(Error::GenerationsExhausted)?;
        state.generation = generation;
        let previous_keys = self.state().keys.clone();
        state
            .keys
            .make_mut()
            .merge_versions(&previous_keys.versions);
        // Some that were revoked may not be known to be.
        let epoch = Epoch::new(generation, 0).as_u64();
        state.identities.make_mut().revoke_all_sessions(epoch);
        // Nobody that held a slot, or looked through a bucket, goes on with it.
        state.leases.clear();
        state.root_votes.reset_after_recovery();
        state.buckets.update_all(|bucket| bucket.deleting = false);
        let first = u64::from(generation) << GENERATION_SHIFT;
        let last = LogId::new(CommittedLeaderId::new(first, local_node), first);
        let members = Membership::new(
            vec![BTreeSet::from([local_node])],
            BTreeMap::from([(local_node, BasicNode::default())]),
        );
        self.machine.advance_to_generation(generation).await;
        // A vote alone changes nothing; with the snapshot the log of before is over.
        let vote = Vote::new(first, local_node);
        self.log.save_vote(&vote).await.map_err(raft_error)?;
        let result = self.machine.reset_to(state, last, members).await;
        result.map_err(raft_error)?;
        self.log.purge(last).await.map_err(raft_error)?;
        self.machine.save_joining(false).await?;
        Ok(generation)
    }
}

/// The generation of a ledger that node `me` begins after one of generation `after`.
fn next_generation(after: u16, local_node: u64) -> Option<u16> {
    let is_own = |generation: &u16| {
        u64::from(generation % GENERATION_STRIDE) == local_node % u64::from(GENERATION_STRIDE)
    };
    (after.checked_add(1)?..=u16::MAX).find(is_own)
}

impl State {
    /// The state that this backup gives back on a node that knows `known`, which may be nothing. Buckets that were
    /// made since, drives that took seats, versions of keys and the homes of slots are kept: objects hang on them.
    pub fn merge_for_restore(mut self, local: &Self) -> Self {
        if local.deployment == self.deployment {
            self.assignments.clone_from(&local.assignments);
            let backed_up = std::mem::replace(&mut self.keys, local.keys.clone());
            self.keys.make_mut().merge_versions(&backed_up.versions);
            for (name, current) in &local.buckets {
                let bucket = match self
                    .buckets
                    .get(name)
                    .filter(|saved| saved.id() == current.id())
                {
                    Some(saved) => {
                        // Versions that were made since must stay within reach.
                        let mut saved = saved.clone();
                        saved.versioning = current.versioning;
                        saved
                    }
                    None => current.clone(),
                };
                self.buckets.insert(name.clone(), bucket.into());
            }
            self.pools.clone_from(&local.pools);
            return self;
        }
        for assignment in self.assignments.values_mut() {
            // Some may have been replaced since: each drive knows of itself whether it votes.
            assignment.drive.clear();
            (assignment.in_quorum, assignment.accept_stale) = (true, false);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Versioning;
    use crate::command::Command;
    use crate::state::DriveAssignment;

    #[test]
    fn generations_increase_and_differ_between_nodes() {
        let table = [
            (0, 1, Some(1)),
            (0, 3, Some(3)),
            (1, 3, Some(3)),
            (3, 1, Some(65)),
            (3, 3, Some(67)),
            (0, 64, Some(64)),
            (u16::MAX, 1, None),
            (u16::MAX - 1, 1, None),
        ];
        for (after, node, next) in table {
            assert_eq!(next_generation(after, node), next, "{after} {node}");
        }
    }

    fn state(buckets: &[(&str, u64)], drive: &str) -> State {
        let mut state = State {
            deployment: "a".to_owned(),
            ..State::default()
        };
        for (name, index) in buckets {
            let (name, created_ms) = ((*name).to_owned(), 1);
            let create = Command::CreateBucket { name, created_ms };
            state.apply(*index, &create).unwrap();
        }
        let assignment = DriveAssignment {
            drive: drive.to_owned(),
            admitted_epoch: 1,
            in_quorum: true,
            accept_stale: true,
        };
        state.assignments.insert((0, 0, 0), assignment);
        state
    }

    #[test]
    fn restore_reverts_bucket_settings_except_versioning() {
        let mut backup = state(&[("same", 2)], "drive");
        let mut known = backup.clone();
        backup
            .update_bucket("same", |it| it.quota = Some(9))
            .unwrap();
        let enabled = Versioning::Enabled;
        known
            .update_bucket("same", |it| it.versioning = enabled)
            .unwrap();
        let bucket = &backup.merge_for_restore(&known).buckets["same"];
        assert_eq!((bucket.quota, bucket.versioning), (Some(9), enabled));
    }

    #[test]
    fn restore_keeps_built_in_key_versions_of_the_backup_and_of_the_node() {
        let rotated = || {
            let mut state = state(&[], "drive");
            let material = crate::KeyMaterial::generate().unwrap();
            let change = crate::KeysChange::RotateBuiltIn("key".to_owned(), material);
            state.apply(5, &Command::Keys(change)).unwrap();
            state
        };
        assert_eq!(
            rotated().merge_for_restore(&rotated()).keys.versions.len(),
            2
        );
    }

    #[test]
    fn restore_keeps_newer_buckets_and_drive_assignments() {
        let backup = state(&[("gone", 2), ("again", 3)], "old");
        let known = state(&[("again", 7), ("new", 8)], "new");
        let restored = backup.clone().merge_for_restore(&known);
        let ids = restored.buckets.values().map(|bucket| bucket.id().as_u64());
        assert_eq!(ids.collect::<Vec<_>>(), [7, 2, 8], "again, gone, new");
        assert_eq!(restored.assignments, known.assignments);
        let restored = backup.clone().merge_for_restore(&State::default());
        assert_eq!(restored.buckets, backup.buckets);
        assert_eq!(restored.assignments[&(0, 0, 0)].drive, "", "nobody knows");
        assert!(
            !restored.assignments[&(0, 0, 0)].accept_stale,
            "that was said long ago"
        );
    }
}
