//! The replicated state, and how commands change it.
//!
//! This code must be deterministic: no clock, no randomness and only ordered maps.

use std::collections::{BTreeMap, BTreeSet};

use admin_types::tenants::{RateLimit, RateLimits, Scope};
use drive::FormatLevel;
use layout::Layout;
use rollout::RolloutState;
use serde::{Deserialize, Serialize};
use types::{Epoch, Slot};

use crate::buckets::Bucket;
use crate::bulk_jobs::BulkJobs;
use crate::command::{Command, LeaseGrant, PoolChange};
use crate::command_error::CommandError;
use crate::credential::Credential;
use crate::identities::{Identities, IdentityChange};
use crate::indexed_map::IndexedMap;
use crate::jobs::Jobs;
use crate::keys::MasterKeyState;
use crate::node_ca::NodeCa;
use crate::pools::Pools;
use crate::retained_quotas::RetainedQuota;
use crate::root::RootVotes;
use crate::session_keys::SessionKeys;
use crate::settings::Settings;
use crate::setup::SetupRecord;
use crate::shared::Shared;
use crate::sites::Sites;

/// A drive's ID together with its position in the deployment.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PositionedDrive {
    /// The pool, from 0.
    pub pool: u16,
    /// The set within the pool.
    pub set: u16,
    /// The drive's index within the set.
    pub index: u8,
    /// The drive's id, in UUID form.
    pub drive: String,
}

/// The drive that is assigned to a position, and its quorum status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriveAssignment {
    /// The drive's ID, in UUID form. Empty after a restore, until the drive at this position is
    /// activated.
    pub drive: String,
    /// The epoch of the drive's admission. The highest one in a pool is the pool's membership epoch
    /// (commit rule 10, drive admission).
    pub admitted_epoch: u64,
    /// Whether the drive counts toward quorum. `false` while it is being rebuilt.
    pub in_quorum: bool,
    /// Whether an operator accepted the drive although it lost acknowledged writes. Applies only to
    /// the next start of its node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_stale: bool,
}

/// The lease of a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// The leaseholder's node, or 0 if the slot is unassigned.
    pub node: u64,
    /// The random ID of the leaseholder's process.
    pub incarnation: u64,
    /// The packed epoch of the grant.
    grant_epoch: u64,
}

impl Lease {
    /// Returns the epoch of the grant.
    pub fn epoch(&self) -> Epoch {
        Epoch::from_u64(self.grant_epoch)
    }
}

/// Serialises the assignments as a list of pairs, because JSON map keys must be strings.
mod assignment_pairs {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Deserializer, Serializer};

    use super::DriveAssignment;

    type Assignments = BTreeMap<(u16, u16, u8), DriveAssignment>;

    pub(super) fn serialize<S: Serializer>(
        assignments: &Assignments,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(assignments)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Assignments, D::Error> {
        let pairs = Vec::<((u16, u16, u8), DriveAssignment)>::deserialize(deserializer)?;
        Ok(pairs.into_iter().collect())
    }
}

/// The complete replicated state of a deployment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct State {
    /// The deployment's ID, or empty before bootstrap.
    pub deployment: String,
    /// The generation, which increases with every restore or forced recovery.
    pub generation: u16,
    /// The drive assignments, by pool, set and drive index.
    #[serde(with = "assignment_pairs")]
    pub assignments: BTreeMap<(u16, u16, u8), DriveAssignment>,
    /// The root credential.
    pub root: Option<Credential>,
    /// Root credentials that a rotation revoked. The environment cannot reinstate them.
    pub revoked_roots: Vec<Credential>,
    /// The root credentials in the nodes' environments.
    pub root_votes: RootVotes,
    /// The buckets, by name.
    pub buckets: IndexedMap<Bucket>,
    /// The leases, indexed by slot. Empty before the first grant.
    pub leases: Vec<Lease>,
    /// Slot ownership and relocations between pools.
    pub pools: Pools,
    /// The drives and rows of each pool.
    pub layouts: BTreeMap<u16, Shared<Layout>>,
    /// Users, groups and policies.
    pub identities: Shared<Identities>,
    /// The keys that sign session tokens.
    pub session_keys: Shared<SessionKeys>,
    /// Cluster-wide runtime settings.
    pub settings: Shared<Settings>,
    /// Rotations of master keys, and re-wraps.
    pub keys: Shared<MasterKeyState>,
    /// The serialised numbers and endpoints of nodes, pools and drives. Opaque to this crate.
    pub registry: String,
    /// The CA of the node certificates.
    #[serde(default, skip_serializing_if = "NodeCa::is_initial")]
    pub node_ca: NodeCa,
    /// The highest level of the formats that nodes may write. It never decreases.
    pub format_level: FormatLevel,
    /// The rolling update or restart, and the drained nodes.
    #[serde(default, skip_serializing_if = "RolloutState::is_initial")]
    pub rollouts: RolloutState,
    /// The primary or standby site.
    #[serde(default, skip_serializing_if = "Sites::is_initial")]
    pub sites: Sites,
    /// The rate limits of users and buckets.
    #[serde(default, skip_serializing_if = "RateLimits::is_empty")]
    pub rate_limits: Shared<RateLimits>,
    /// The quotas of deleted buckets, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retained_quotas: Shared<Vec<RetainedQuota>>,
    /// The controls and checkpoints of background jobs.
    #[serde(default, skip_serializing_if = "Jobs::is_initial")]
    pub jobs: Shared<Jobs>,
    /// The running and recent bulk jobs.
    #[serde(default, skip_serializing_if = "BulkJobs::is_empty")]
    pub bulk_jobs: Shared<BulkJobs>,
    /// Which setup files have been applied.
    #[serde(default, skip_serializing_if = "SetupRecord::is_initial")]
    pub setup: Shared<SetupRecord>,
}

impl State {
    /// Applies the command of the log entry at `index`.
    ///
    /// # Errors
    ///
    /// Returns the reason if the command is invalid in this state.
    pub fn apply(&mut self, index: u64, command: &Command) -> Result<(), CommandError> {
        self.check_level(command)?;
        let epoch = Epoch::new(self.generation, index);
        let revision = epoch.as_u64();
        match command {
            Command::Bootstrap {
                deployment,
                drives,
                slot_owners,
                layouts,
            } => {
                self.bootstrap(epoch, deployment, drives, slot_owners)?;
                self.insert_layouts(layouts, epoch);
            }
            Command::Layout { pool, change } => self.change_layout(epoch, *pool, change)?,
            Command::Pools(change) => self.apply_pool_change(epoch, change)?,
            Command::GrantAllSlots { node, incarnation } => {
                self.grant_all(epoch, *node, *incarnation)
            }
            Command::GrantLeases { grants } => self.grant_leases(epoch, grants),
            Command::AdmitDrive { drive } => self.admit_drive(epoch, drive)?,
            Command::ActivateDrive { drive } => self.activate_drive(drive)?,
            Command::SetRoot {
                credential,
                replaces,
            } => self.change_root(epoch, credential, replaces.as_ref())?,
            Command::PresentRoot {
                node,
                credential,
                electorate,
            } => self.present_root(epoch, *node, credential, electorate)?,
            Command::CreateBucket {
                name,
                id,
                created_ms,
                object_lock,
            } => {
                self.create_bucket(epoch, *id, name, *created_ms)?;
                if *object_lock {
                    self.update_bucket(name, Bucket::enable_object_lock)?;
                }
            }
            Command::BeginDeleteBucket { name, id } => self.close_bucket(epoch, name, *id)?,
            Command::EndDeleteBucket {
                name,
                id,
                empty,
                since,
            } => self.finish_bucket_deletion(name, *id, *empty, *since)?,
            Command::SetVersioning { name, .. }
            | Command::SetBucketTags { name, .. }
            | Command::SetBucketPolicy { name, .. }
            | Command::SetBucketEncryption { name, .. }
            | Command::SetBucketQuota { name, .. }
            | Command::SetBucketSetting { name, .. } => {
                self.update_bucket(name, |bucket| bucket.configure(command))?
            }
            Command::ForBucket { name, id, command } => self.apply_to(name, *id, index, command)?,
            Command::Identity { change, now_ms } => {
                self.apply_identity_change(epoch, change, *now_ms)?
            }
            Command::Settings { change, now_ms } => {
                self.settings.make_mut().apply(change, revision, *now_ms)?
            }
            Command::Keys(change) => self.keys.make_mut().apply(change, revision)?,
            Command::AddSessionKey { key, now_ms } => {
                self.session_keys.make_mut().add(key, revision, *now_ms)?
            }
            Command::RevokeSessionKeys => self.session_keys.make_mut().revoke_all()?,
            Command::SetNodeCa(next) => self.node_ca.advance_to(next)?,
            Command::SetRollouts(next) => self.set_rollouts(next)?,
            Command::Sites(change) => self.apply_site_change(change)?,
            Command::Jobs(change) => self.jobs.make_mut().apply(change, self.generation),
            Command::BulkJob { id, change, now_ms } => {
                self.change_bulk_job(*id, change, *now_ms)?
            }
            Command::RecordSetup {
                node,
                digest,
                progress,
            } => self.setup.make_mut().record(*node, digest, *progress),
            Command::SetRateLimit { scope, name, limit } => {
                self.set_rate_limit(*scope, name, *limit)
            }
            Command::RaiseFormatLevel { level } => self.raise_level(*level),
            Command::AtFormatLevel(leveled) => self.apply(index, leveled.command()?)?,
            Command::Deduplicated { command, .. } => self.apply(index, command)?,
            Command::Limited {
                principal,
                limits,
                command,
            } => {
                self.apply_within_limits(index, command, principal, limits)?;
                self.inherit_quota(command, principal);
            }
        }
        Ok(())
    }

    /// Applies a command only if the bucket `name` still has the ID `id`.
    fn apply_to(
        &mut self,
        name: &str,
        id: u64,
        index: u64,
        command: &Command,
    ) -> Result<(), CommandError> {
        match self.buckets.get(name) {
            Some(bucket) if bucket.id().as_u64() == id => self.apply(index, command),
            _ => Err(CommandError::NoSuchBucket),
        }
    }

    fn set_rate_limit(&mut self, scope: Scope, name: &str, limit: Option<RateLimit>) {
        let entries = match scope {
            Scope::User => &mut self.rate_limits.make_mut().users,
            Scope::Bucket => &mut self.rate_limits.make_mut().buckets,
        };
        match limit {
            Some(limit) => entries.insert(name.to_owned(), limit),
            None => entries.remove(name),
        };
    }

    fn set_rollouts(&mut self, next: &RolloutState) -> Result<(), CommandError> {
        if next.revision.checked_sub(1) != Some(self.rollouts.revision) {
            return Err(CommandError::Conflict);
        }
        self.rollouts.clone_from(next);
        Ok(())
    }

    fn grant_all(&mut self, epoch: Epoch, node: u64, incarnation: u64) {
        let grant_epoch = epoch.as_u64();
        self.leases = vec![
            Lease {
                node,
                incarnation,
                grant_epoch
            };
            usize::from(Slot::COUNT)
        ];
    }

    fn apply_identity_change(
        &mut self,
        epoch: Epoch,
        change: &IdentityChange,
        now_ms: u64,
    ) -> Result<(), CommandError> {
        let name = match change {
            IdentityChange::SetUser { credential, .. } => Some(&credential.access_key),
            IdentityChange::SetServiceAccount { key, .. } => Some(&key.credential.access_key),
            _ => None,
        };
        let root = self.root.as_ref().map(|root| &root.access_key);
        if name.is_some() && name == root {
            return Err(CommandError::NameUsedByRoot);
        }
        let identities = self.identities.make_mut();
        identities.apply(change, epoch.as_u64(), now_ms)?;
        if let IdentityChange::RemoveUser { name } = change {
            self.orphan_bulk_jobs(name);
        }
        Ok(())
    }

    fn apply_pool_change(&mut self, epoch: Epoch, change: &PoolChange) -> Result<(), CommandError> {
        match change {
            PoolChange::Expand {
                drives,
                used,
                layouts,
            } => {
                self.pools.check_not_abandoned(drives)?;
                // Work on a copy, so that no drive is assigned if one of them is rejected.
                let mut expanded = self.clone();
                expanded.add_pools(epoch, drives)?;
                *self = expanded;
                // After a restore, the drives of a used pool may have a newer layout.
                let may_be_outdated = *used && self.generation > 0;
                self.insert_layouts(
                    layouts,
                    if may_be_outdated {
                        Epoch::default()
                    } else {
                        epoch
                    },
                );
                self.pools.stopped = false;
                if *used {
                    let pools = &self.pool_numbers() - &self.pools.abandoned;
                    self.pools.search_both_pools(&pools);
                    self.renew_leases(epoch, &Vec::from_iter(0..Slot::COUNT));
                }
            }
            PoolChange::Drain {
                pool,
                drain,
                now_ms,
            } => {
                let known = self.pool_numbers();
                let is_new_drain = !self.pools.drained.contains(pool);
                let reversed = self.pools.drain(&known, *pool, *drain)?;
                if *drain && is_new_drain {
                    self.pools.drained_since_ms.insert(*pool, *now_ms);
                }
                self.pools.stopped = false;
                self.renew_leases(epoch, &reversed);
            }
            PoolChange::StartRelocation { slots, balanced } => {
                let started = self.pools.start_relocations(slots, *balanced);
                self.renew_leases(epoch, &started);
            }
            PoolChange::FinishRelocation { slots } => {
                let is_current = |(slot, grant_epoch): &&(u16, u64)| {
                    let lease = self.leases.get(usize::from(*slot));
                    lease.is_some_and(|lease| lease.grant_epoch == *grant_epoch)
                };
                let finished = slots.iter().filter(is_current);
                self.pools
                    .finish_relocations(finished.map(|(slot, _)| *slot));
            }
            PoolChange::Rebalance => {
                self.pools.needs_rebalance = true;
                self.pools.stopped = false;
                self.pools.requested = self.pool_numbers();
            }
            PoolChange::Abandon { pool, successors } => {
                let reassigned = self.abandon_pool(*pool, successors)?;
                self.renew_leases(epoch, &reassigned);
            }
            PoolChange::Progress { pool, moved } => self.pools.record_progress(*pool, *moved),
            PoolChange::Stop => self.pools.stopped = true,
            PoolChange::ChangeDrives {
                registry,
                pool,
                change,
            } => {
                let registry = registry.check(self)?;
                self.change_layout(epoch, *pool, change)?;
                self.registry = registry;
            }
            PoolChange::SetRegistry { registry, pools } => {
                self.registry = registry.check(self)?;
                self.remove_unconfigured_pools(pools);
            }
        }
        Ok(())
    }

    /// Returns the epoch at which the drive at `(pool, set, index)` was last admitted.
    pub fn admission_epoch(&self, address: (u16, u16, u8)) -> Epoch {
        Epoch::from_u64(
            self.assignments
                .get(&address)
                .map_or(0, |assigned| assigned.admitted_epoch),
        )
    }

    /// Returns the membership epoch of a pool: the epoch of its latest drive admission.
    pub fn membership_epoch(&self, pool: u16) -> Epoch {
        let assignments = self
            .assignments
            .range((pool, 0, 0)..=(pool, u16::MAX, u8::MAX));
        Epoch::from_u64(
            assignments
                .map(|(_, assignment)| assignment.admitted_epoch)
                .max()
                .unwrap_or(0),
        )
    }

    fn bootstrap(
        &mut self,
        epoch: Epoch,
        deployment: &str,
        drives: &[PositionedDrive],
        slot_owners: &[u16],
    ) -> Result<(), CommandError> {
        if !self.deployment.is_empty() {
            return Err(CommandError::AlreadyBootstrapped);
        }
        deployment.clone_into(&mut self.deployment);
        self.pools.slot_owners = slot_owners.to_vec();
        for positioned in drives {
            let assignment = DriveAssignment {
                drive: positioned.drive.clone(),
                admitted_epoch: epoch.as_u64(),
                in_quorum: true,
                accept_stale: false,
            };
            self.assignments.insert(
                (positioned.pool, positioned.set, positioned.index),
                assignment,
            );
        }
        Ok(())
    }

    /// Gives the leases of `slots` a new epoch without changing the leaseholders.
    fn renew_leases(&mut self, epoch: Epoch, slots: &[u16]) {
        for slot in slots {
            if let Some(lease) = self.leases.get_mut(usize::from(*slot)) {
                lease.grant_epoch = epoch.as_u64();
            }
        }
    }

    fn add_pools(&mut self, epoch: Epoch, drives: &[PositionedDrive]) -> Result<(), CommandError> {
        let new: BTreeSet<u16> = drives.iter().map(|positioned| positioned.pool).collect();
        let mut known = self.assignments.keys().map(|(pool, ..)| *pool);
        if known.any(|pool| new.contains(&pool) && !self.pools.is_decommissioned(pool)) {
            return Err(CommandError::PoolExists);
        }
        self.assignments.retain(|(pool, ..), _| !new.contains(pool));
        self.pools.drained.retain(|pool| !new.contains(pool));
        self.pools.abandoned.retain(|pool| !new.contains(pool));
        self.pools.requested.retain(|pool| !new.contains(pool));
        self.pools.transfers.retain(|pool, _| !new.contains(pool));
        for positioned in drives {
            self.admit_drive(epoch, positioned)?;
            self.activate_drive(positioned)?;
        }
        self.pools.needs_rebalance = true;
        Ok(())
    }

    fn grant_leases(&mut self, epoch: Epoch, grants: &[LeaseGrant]) {
        let unassigned = Lease {
            node: 0,
            incarnation: 0,
            grant_epoch: 0,
        };
        self.leases.resize(usize::from(Slot::COUNT), unassigned);
        for grant in grants {
            for slot in &grant.slots {
                if let Some(lease) = self.leases.get_mut(usize::from(*slot)) {
                    *lease = Lease {
                        node: grant.node,
                        incarnation: grant.incarnation,
                        grant_epoch: epoch.as_u64(),
                    };
                }
            }
        }
    }

    fn admit_drive(
        &mut self,
        epoch: Epoch,
        positioned: &PositionedDrive,
    ) -> Result<(), CommandError> {
        let pos = (positioned.pool, positioned.set, positioned.index);
        let is_elsewhere = |(other_pos, assignment): (&(u16, u16, u8), &DriveAssignment)| {
            *other_pos != pos && assignment.drive == positioned.drive
        };
        if self.assignments.iter().any(is_elsewhere) {
            return Err(CommandError::PositionConflict);
        }
        let assignment = DriveAssignment {
            drive: positioned.drive.clone(),
            admitted_epoch: epoch.as_u64(),
            in_quorum: false,
            accept_stale: false,
        };
        self.assignments.insert(pos, assignment);
        Ok(())
    }

    fn activate_drive(&mut self, positioned: &PositionedDrive) -> Result<(), CommandError> {
        let position = (positioned.pool, positioned.set, positioned.index);
        if self.may_lack_drives(positioned.pool) {
            self.assignments.entry(position).or_insert(DriveAssignment {
                drive: String::new(),
                admitted_epoch: 0,
                in_quorum: true,
                accept_stale: false,
            });
        }
        let assignment = self.assignments.get_mut(&position);
        let assignment = assignment
            .filter(|assignment| {
                assignment.drive == positioned.drive || assignment.drive.is_empty()
            })
            .ok_or(CommandError::PositionConflict)?;
        assignment.drive.clone_from(&positioned.drive);
        assignment.in_quorum = true;
        assignment.accept_stale = false;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tuple keys need a custom encoding. Without it, no snapshot could be written.
    #[test]
    fn state_with_drive_assignments_round_trips_through_json() {
        let mut state = State::default();
        let assignment = DriveAssignment {
            drive: "a".to_owned(),
            admitted_epoch: 7,
            in_quorum: true,
            accept_stale: true,
        };
        state.assignments.insert((0, 1, 2), assignment);
        let image = serde_json::to_vec(&state).unwrap();
        assert_eq!(serde_json::from_slice::<State>(&image).unwrap(), state);
    }

    #[test]
    fn lease_changes_only_listed_slots() {
        let lease = |node, slots: &[u16]| Command::GrantLeases {
            grants: vec![LeaseGrant {
                node,
                incarnation: node + 100,
                slots: slots.to_vec(),
            }],
        };
        let mut state = State::default();
        state.apply(5, &lease(1, &[0, 3])).unwrap();
        state.apply(6, &lease(2, &[3, 1023, 1024])).unwrap();
        let lease_of = |slot: usize| {
            let lease = state.leases[slot];
            (lease.node, lease.incarnation, lease.epoch())
        };
        assert_eq!(state.leases.len(), usize::from(Slot::COUNT));
        assert_eq!(lease_of(0), (1, 101, Epoch::new(0, 5)));
        assert_eq!(lease_of(3), (2, 102, Epoch::new(0, 6)));
        assert_eq!(lease_of(1023), (2, 102, Epoch::new(0, 6)));
        assert_eq!(lease_of(1).0, 0, "slot must stay unassigned");
    }

    #[test]
    fn admission_raises_membership_epoch_of_its_set_only() {
        let positioned = |set, index, drive: &str| PositionedDrive {
            pool: 0,
            set,
            index,
            drive: drive.into(),
        };
        let drives = vec![
            positioned(0, 0, "a"),
            positioned(0, 1, "b"),
            positioned(1, 0, "c"),
        ];
        let mut state = State::default();
        state
            .apply(
                1,
                &Command::Bootstrap {
                    deployment: "d".into(),
                    drives,
                    slot_owners: Vec::new(),
                    layouts: BTreeMap::new(),
                },
            )
            .unwrap();
        state
            .apply(
                9,
                &Command::AdmitDrive {
                    drive: positioned(0, 1, "e"),
                },
            )
            .unwrap();
        assert_eq!(state.membership_epoch(0), Epoch::new(0, 9));
        assert_eq!(state.admission_epoch((0, 1, 0)), Epoch::new(0, 1));
        assert!(!state.assignments[&(0, 0, 1)].in_quorum);
        assert_eq!(
            state.apply(
                10,
                &Command::AdmitDrive {
                    drive: positioned(0, 0, "c")
                }
            ),
            Err(CommandError::PositionConflict)
        );
        state
            .apply(
                11,
                &Command::ActivateDrive {
                    drive: positioned(0, 1, "e"),
                },
            )
            .unwrap();
        assert!(state.assignments[&(0, 0, 1)].in_quorum);
        assert_eq!(
            state.apply(
                12,
                &Command::ActivateDrive {
                    drive: positioned(0, 1, "b")
                }
            ),
            Err(CommandError::PositionConflict)
        );
    }
}
