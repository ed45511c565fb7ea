//! Forced recovery: one node starts a new Raft group without a quorum, after the majority is
//! permanently lost or from a backup.
//!
//! The new group's generation, terms and log indexes are above all earlier ones. A node of the old
//! group therefore sees an ordinary newer leader that sends a snapshot. Its own requests carry the
//! old generation and are rejected (see `request_handler.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use drive::Drive;
use futures_util::future::{BoxFuture, join_all};
use openraft::RaftLogReader;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use types::{Epoch, NodeId};

use crate::error::Error;
use crate::member::{MemberId, is_quorum};
use crate::mirror::{Mirror, MirrorScan, PeerFallback};
use crate::raft::{Installation, LogStore, Membership, StateMachine, Vote, log_id, open};
use crate::record_cipher::StateCipher;
use crate::replication::Replication;
use crate::state::State;
use crate::transport::{
    GenerationTransport, PeerRaftStatus, RaftClient, RaftRequest, RaftResponse, RaftTransport,
};

/// A node picks a generation equal to its ID modulo this value, so that this many nodes can recover
/// independently without picking the same one.
const GENERATION_STRIDE: u16 = 64;
/// The terms and log indexes of a generation start at its number shifted left by this many bits.
const GENERATION_SHIFT: u32 = 32;

/// The reason why a forced recovery must not run on this node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryCheckError {
    /// The Raft group can continue without a recovery.
    #[error(
        "recovery is not needed: this node and the running nodes form a Raft quorum; start this \
         node normally"
    )]
    QuorumAvailable,
    /// The given node is already in a newer generation.
    #[error(
        "the peer has a newer generation of the cluster state; start this node normally to fetch it"
    )]
    NewerGeneration(NodeId),
    /// The given node has a more recent log, so recovering there loses less.
    #[error("the peer has a more recent Raft log; stop that node and run the recovery there")]
    PeerAhead(NodeId),
    /// This node has no state to recover from.
    #[error(
        "this node has no cluster state; run the recovery on a node that does, or restore a \
         backup"
    )]
    NoLocalState,
}

/// Returns the status of `member`, unless its node did not respond or is another installation.
pub(crate) fn status_of(
    nodes: &BTreeMap<NodeId, PeerRaftStatus>,
    member: MemberId,
) -> Option<&PeerRaftStatus> {
    nodes
        .get(&member.node())
        .filter(|status| status.member == member)
}

/// Whether these peers can elect a leader, which can then add an empty node.
pub(crate) fn can_supply_state(peers: &BTreeMap<NodeId, PeerRaftStatus>) -> bool {
    let can_vote = |voter| status_of(peers, voter).is_some_and(|status| status.can_vote);
    peers
        .values()
        .any(|status| status.can_vote && is_quorum(&status.voters, can_vote))
}

/// Requests the Raft status of `nodes` concurrently. Nodes that do not respond in time are omitted.
pub fn query_raft_status(
    transport: Arc<dyn RaftTransport>,
    nodes: &[NodeId],
    time_limit: Duration,
) -> BoxFuture<'_, BTreeMap<NodeId, PeerRaftStatus>> {
    Box::pin(async move {
        let transport: Arc<dyn RaftTransport> = Arc::new(GenerationTransport::new(transport, || 0));
        let requests = nodes.iter().map(|node| {
            let transport = Arc::clone(&transport);
            let to = *node;
            async move {
                let reply = RaftClient { transport, to }
                    .call(&RaftRequest::Status, time_limit)
                    .await
                    .ok()?;
                match reply {
                    RaftResponse::Status(status) if status.member.node() == to => {
                        Some((to, status))
                    }
                    _ => None,
                }
            }
        });
        join_all(requests).await.into_iter().flatten().collect()
    })
}

/// The Raft log and state machine of a stopped node, opened for recovery.
pub struct LocalRaftState {
    log: LogStore,
    machine: StateMachine,
    installation: Installation,
}

impl LocalRaftState {
    /// Reads the local records and applies the whole log.
    ///
    /// This includes entries not known to be committed. A new leader would commit them too, and the
    /// last acknowledged change is usually among them.
    ///
    /// # Errors
    ///
    /// Fails if too few drives are intact, or the records cannot be decrypted or are incomplete.
    pub fn read(
        drives: Vec<Arc<dyn Drive>>,
        cipher: &StateCipher,
    ) -> BoxFuture<'_, Result<Self, Error>> {
        Box::pin(async move { Self::read_with_fallback(drives, cipher, PeerFallback::None).await })
    }

    /// Like [`Self::read`], but succeeds even if too many drives lost acknowledged writes.
    pub fn read_accepting_stale(
        drives: Vec<Arc<dyn Drive>>,
        cipher: &StateCipher,
    ) -> BoxFuture<'_, Result<Self, Error>> {
        Box::pin(async move {
            Self::read_with_fallback(drives, cipher, PeerFallback::AcceptStale).await
        })
    }

    async fn read_with_fallback(
        drives: Vec<Arc<dyn Drive>>,
        cipher: &StateCipher,
        fallback: PeerFallback,
    ) -> Result<Self, Error> {
        let scan = MirrorScan::read(drives, cipher.clone(), fallback, 0).await?;
        let (mirror, records) = scan.open().await?;
        let (mut log, mut machine) = open(mirror, &records)?;
        let (last, _) = machine.applied_state().await.map_err(Error::raft)?;
        let next = last.map_or(0, |last| last.index + 1);
        let entries = log.try_get_log_entries(next..).await.map_err(Error::raft)?;
        machine.apply_entries(&entries);
        Ok(Self {
            log,
            machine,
            installation: Installation::read(&records)?,
        })
    }

    /// Removes all local records, readable or not, before a backup is restored.
    ///
    /// # Errors
    ///
    /// [`Error::TooFewDrives`] if no majority of the drives responds, or one cannot be cleared.
    pub fn clear(
        drives: Vec<Arc<dyn Drive>>,
        cipher: &StateCipher,
    ) -> BoxFuture<'_, Result<Self, Error>> {
        Box::pin(async move {
            let mirror = Mirror::clear(drives, cipher.clone()).await?;
            let (log, machine) = open(mirror, &BTreeMap::new())?;
            Ok(Self {
                log,
                machine,
                installation: Installation::default(),
            })
        })
    }

    /// Returns the state after the whole local log.
    pub fn state(&self) -> Arc<State> {
        self.machine.view.state()
    }

    /// Returns the index of the last entry. Indexes of newer generations are higher.
    pub fn last_index(&self) -> u64 {
        self.machine.last_applied().0.map_or(0, |last| last.index)
    }

    /// Checks that this node may force a recovery, given the status of the reachable peers.
    ///
    /// # Errors
    ///
    /// Fails if recovery is unnecessary, or should run on another node.
    pub fn check_recovery(
        &self,
        local_node: NodeId,
        peers: &BTreeMap<NodeId, PeerRaftStatus>,
    ) -> Result<(), RecoveryCheckError> {
        let generation = self.state().generation;
        let newer = peers
            .iter()
            .find(|(_, status)| status.generation > generation);
        if let Some((node, _)) = newer {
            return Err(RecoveryCheckError::NewerGeneration(*node));
        }
        let local = self
            .installation
            .member(local_node)
            .filter(|_| !self.installation.is_rejoining);
        let can_vote = |voter| {
            Some(voter) == local || status_of(peers, voter).is_some_and(|status| status.can_vote)
        };
        let (last, members) = self.machine.last_applied();
        if members.voter_ids().next().is_none() {
            return Err(RecoveryCheckError::NoLocalState);
        }
        if is_quorum(members.get_joint_config(), can_vote) {
            return Err(RecoveryCheckError::QuorumAvailable);
        }
        let ahead = peers.iter().find(|(_, status)| status.last > last);
        ahead.map_or(Ok(()), |(node, _)| {
            Err(RecoveryCheckError::PeerAhead(*node))
        })
    }

    /// Durably starts a new Raft group from `state`, with this node as its only member.
    ///
    /// Returns the new generation, which is above `highest_used` and those of `state` and the local
    /// records. An interrupted call must be repeated.
    ///
    /// # Errors
    ///
    /// Fails if no generation number is left, or the drives cannot be written.
    pub fn force_new_cluster(
        self,
        local_node: NodeId,
        state: State,
        highest_used: u16,
    ) -> BoxFuture<'static, Result<u16, Error>> {
        Box::pin(self.force_new_cluster_inner(local_node, state, highest_used))
    }

    async fn force_new_cluster_inner(
        mut self,
        local_node: NodeId,
        mut state: State,
        highest_used: u16,
    ) -> Result<u16, Error> {
        let known = self.state().generation.max(state.generation);
        let generation = next_generation(known.max(highest_used), local_node)
            .ok_or(Error::GenerationsExhausted)?;
        state.generation = generation;
        // The drives may hold records of a level that was reached after the backup.
        state.raise_level(self.state().format_level);
        let previous_keys = self.state().keys.clone();
        state
            .keys
            .make_mut()
            .merge_versions(&previous_keys.versions);
        let held = self.machine.view.cipher.history().version();
        state.keep_secret_rotation(&self.state(), held);
        // Revocations may have been lost, so revoke all sessions.
        let epoch = Epoch::new(generation, 0);
        state.identities.make_mut().revoke_all_sessions(epoch);
        // Rollouts, leases and unfinished bucket deletions must not continue in the new generation.
        state.rollouts.current = None;
        state.rollouts.drained.clear();
        state.leases.clear();
        state.layout.make_mut().after_restore();
        state.root_votes.reset_after_recovery();
        state.buckets.update_all(|bucket| {
            bucket.deleting = false;
            // A lost entry may have disabled a rule, requested a scan or recorded a missed version.
            bucket.update_replication(Replication::repeat_scans);
        });
        let first = u64::from(generation) << GENERATION_SHIFT;
        self.machine.advance_to_generation(generation).await;
        let member = match self.installation.member(local_node) {
            Some(member) => member,
            None => self.machine.create_member(local_node).await?,
        };
        let last = log_id(first, member.0, first);
        let members = Membership::new_with_defaults(vec![BTreeSet::from([member])], []);
        // Storing the vote alone is harmless. The snapshot is what supersedes the old log.
        let vote = Vote::new(first, member);
        self.log.replace_vote(&vote).await.map_err(Error::raft)?;
        let result = self.machine.reset_to(state, last, members).await;
        result.map_err(Error::raft)?;
        self.log.purge(last).await.map_err(Error::raft)?;
        self.machine.save_rejoining(false).await?;
        Ok(generation)
    }
}

/// Returns the first generation above `after` that is reserved for `local_node`.
fn next_generation(after: u16, local_node: NodeId) -> Option<u16> {
    let is_own = |generation: &u16| {
        u64::from(generation % GENERATION_STRIDE)
            == local_node.as_u64() % u64::from(GENERATION_STRIDE)
    };
    (after.checked_add(1)?..=u16::MAX).find(is_own)
}

impl State {
    /// Merges this state from a backup with the node's `local` state, which may be empty.
    ///
    /// Newer buckets, drive assignments, key versions and the layout are kept, because stored
    /// objects depend on them.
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
                        // Object versions created since the backup must stay accessible, and a
                        // restore must not disable object lock or shorten the default retention.
                        let mut saved = saved.clone();
                        saved.versioning = current.versioning;
                        // A rule that was removed since must not delete objects again.
                        saved.lifecycle.clone_from(&current.lifecycle);
                        saved.object_lock = current.object_lock.or(saved.object_lock);
                        saved
                            .versioning_exclusions
                            .clone_from(&current.versioning_exclusions);
                        if saved.object_lock.is_some() {
                            saved.enable_object_lock();
                        }
                        saved
                    }
                    None => current.clone(),
                };
                self.buckets.insert(name.clone(), bucket.into());
            }
            self.layout.clone_from(&local.layout);
            self.registry.clone_from(&local.registry);
            return self;
        }
        for assignment in self.assignments.values_mut() {
            // Drives may have been replaced since the backup. Each drive records for itself whether
            // it counts toward quorum.
            assignment.drive.clear();
            assignment.in_quorum = true;
            assignment.accept_stale = false;
        }
        self
    }

    /// Disables every lifecycle rule that expires versions, and returns their IDs by bucket.
    ///
    /// Neither a backup nor the replica of one node proves that a rule has not been removed since.
    pub fn disable_expiry(&mut self) -> BTreeMap<String, Vec<String>> {
        let expires = |rule: &lifecycle::Rule| rule.enabled && rule.expires_versions();
        let mut disabled = BTreeMap::new();
        for (name, bucket) in &self.buckets.clone() {
            let mut rules = bucket.lifecycle.as_deref().unwrap_or_default().to_vec();
            let mut ids = Vec::new();
            for rule in rules.iter_mut().filter(|rule| expires(rule)) {
                rule.enabled = false;
                ids.push(rule.id.clone());
            }
            if !ids.is_empty()
                && let Some(mut bucket) = self.buckets.get_mut(name)
            {
                bucket.lifecycle = Some(rules.into());
                disabled.insert(name.clone(), ids);
            }
        }
        disabled
    }
}

#[cfg(test)]
mod tests {
    use types::DriveNumber;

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
            assert_eq!(
                next_generation(after, NodeId::new(node)),
                next,
                "{after} {node}"
            );
        }
    }

    fn state(buckets: &[(&str, u64)], drive: &str) -> State {
        let mut state = State {
            deployment: "a".to_owned(),
            ..State::default()
        };
        for (name, index) in buckets {
            let name = (*name).to_owned();
            let created_ms = 1;
            let create = Command::CreateBucket {
                name,
                id: *index,
                created_ms,
                object_lock: false,
            };
            state.apply(*index, &create).unwrap();
        }
        let assignment = DriveAssignment {
            drive: drive.to_owned(),
            admitted_epoch: Epoch::from_u64(1),
            in_quorum: true,
            accept_stale: true,
        };
        state.assignments.insert(DriveNumber::new(0), assignment);
        state
    }

    #[test]
    fn restore_reverts_bucket_settings_except_versioning() {
        let mut backup = state(&[("same", 2)], "drive");
        let mut known = backup.clone();
        backup
            .update_bucket("same", |bucket| bucket.quota = Some(9))
            .unwrap();
        let enabled = Versioning::Enabled;
        known
            .update_bucket("same", |bucket| bucket.versioning = enabled)
            .unwrap();
        let bucket = &backup.merge_for_restore(&known).buckets["same"];
        assert_eq!((bucket.quota, bucket.versioning), (Some(9), enabled));
    }

    #[test]
    fn restore_keeps_object_lock_of_the_backup_or_of_the_node() {
        let unlocked = state(&[("same", 2)], "drive");
        let mut locked = unlocked.clone();
        locked
            .update_bucket("same", crate::Bucket::enable_object_lock)
            .unwrap();
        for (backup, known) in [(&unlocked, &locked), (&locked, &unlocked)] {
            let restored = backup.clone().merge_for_restore(known);
            assert_eq!(restored.buckets["same"], locked.buckets["same"]);
        }
    }

    #[test]
    fn restore_drops_versioning_exclusions_of_a_bucket_with_object_lock() {
        let mut backup = state(&[("same", 2)], "drive");
        let mut known = backup.clone();
        backup
            .update_bucket("same", crate::Bucket::enable_object_lock)
            .unwrap();
        let exclusions = s3_types::VersioningExclusions::default();
        known
            .update_bucket("same", |bucket| {
                bucket.versioning_exclusions = Some(exclusions.into())
            })
            .unwrap();
        let restored = backup.clone().merge_for_restore(&known);
        assert_eq!(restored.buckets["same"], backup.buckets["same"]);
    }

    #[test]
    fn disabling_expiry_keeps_rules_that_only_abort_uploads() {
        let mut state = state(&[("logs", 2), ("plain", 3)], "drive");
        let expiration = Some(lifecycle::Expiration::Days(1));
        let rule = |id: &str, enabled, expiration| lifecycle::Rule {
            id: id.to_owned(),
            enabled,
            expiration,
            abort_upload_days: Some(7),
            ..lifecycle::Rule::default()
        };
        let rules = |enabled| {
            let others = [rule("off", false, expiration), rule("uploads", true, None)];
            Some(
                [&[rule("old", enabled, expiration)], &others[..]]
                    .concat()
                    .into(),
            )
        };
        state
            .update_bucket("logs", |bucket| bucket.lifecycle = rules(true))
            .unwrap();
        let expected = [("logs".to_owned(), vec!["old".to_owned()])];
        assert_eq!(state.disable_expiry(), BTreeMap::from(expected));
        assert_eq!(state.buckets["logs"].lifecycle, rules(false));
    }

    #[test]
    fn restore_does_not_bring_back_removed_lifecycle_rules() {
        let known = state(&[("same", 2)], "drive");
        let mut backup = known.clone();
        let rules = vec![lifecycle::Rule::default()];
        backup
            .update_bucket("same", |bucket| bucket.lifecycle = Some(rules.into()))
            .unwrap();
        let restored = backup.merge_for_restore(&known);
        assert_eq!(restored.buckets["same"].lifecycle, None);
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
        assert_eq!(
            restored.assignments[&DriveNumber::new(0)].drive,
            "",
            "drive ID must be cleared"
        );
        assert!(
            !restored.assignments[&DriveNumber::new(0)].accept_stale,
            "acceptance of stale drives must not be restored"
        );
    }
}
