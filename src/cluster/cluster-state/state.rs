//! The replicated state, and how commands change it.
//!
//! This code must be deterministic: no clock, no randomness and only ordered maps.

use std::collections::BTreeMap;

use drive::FormatLevel;
use layout::{Layout, LayoutChange};
use rollout::RolloutState;
use serde::{Deserialize, Serialize};
use stored_types::tenants::{RateLimit, RateLimits, Scope};
use types::{DriveNumber, Epoch, NodeId, Slot};

use crate::buckets::Bucket;
use crate::bulk_jobs::BulkJobs;
use crate::command::{Command, LeaseGrant};
use crate::command_error::CommandError;
use crate::credential::Credential;
use crate::identities::{Identities, IdentityChange};
use crate::import::ImportRecord;
use crate::indexed_map::IndexedMap;
use crate::jobs::Jobs;
use crate::keys::MasterKeyState;
use crate::node_ca::NodeCa;
use crate::nodes::RegistryUpdate;
use crate::retained_quotas::RetainedQuota;
use crate::root::RootVotes;
use crate::secret_rotation::SecretState;
use crate::session_keys::SessionKeys;
use crate::settings::Settings;
use crate::setup::SetupRecord;
use crate::shared::Shared;
use crate::sites::Sites;
use crate::tag_quotas::TagQuotas;

/// A drive's ID together with its position in the deployment.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PositionedDrive {
    /// The drive's number in the layout.
    pub number: DriveNumber,
    /// The drive's id, in UUID form.
    pub drive: String,
}

/// The drive that is assigned to a position, and its quorum status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriveAssignment {
    /// The drive's ID, in UUID form. Empty after a restore, until the drive at this position is
    /// activated.
    pub drive: String,
    /// The epoch of the drive's admission. The highest one is the membership epoch (commit rule 10,
    /// drive admission).
    pub admitted_epoch: Epoch,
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
    /// The leaseholder's node, or [`NodeId::NONE`] if the slot is unassigned.
    pub node: NodeId,
    /// The random ID of the leaseholder's process.
    pub incarnation: u64,
    /// The epoch of the grant.
    pub grant_epoch: Epoch,
}

/// The complete replicated state of a deployment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct State {
    /// The deployment's ID, or empty before bootstrap.
    pub deployment: String,
    /// The generation, which increases with every restore or forced recovery.
    pub generation: u16,
    /// The drive assignments, by drive number.
    pub assignments: BTreeMap<DriveNumber, DriveAssignment>,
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
    /// The drives, and the row of each slot.
    pub layout: Shared<Layout>,
    /// Users, groups and policies.
    pub identities: Shared<Identities>,
    /// The keys that sign session tokens.
    pub session_keys: Shared<SessionKeys>,
    /// Cluster-wide runtime settings.
    pub settings: Shared<Settings>,
    /// Rotations of master keys, and re-wraps.
    pub keys: Shared<MasterKeyState>,
    /// The serialised numbers and endpoints of nodes and drives. Opaque to this crate.
    pub registry: String,
    /// The CA of the node certificates.
    #[serde(default, skip_serializing_if = "NodeCa::is_initial")]
    pub node_ca: NodeCa,
    /// The rotations of the cluster secret.
    #[serde(default, skip_serializing_if = "SecretState::is_initial")]
    pub secret: Shared<SecretState>,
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
    /// The quotas that span the buckets with one tag.
    #[serde(default, skip_serializing_if = "TagQuotas::is_empty")]
    pub tag_quotas: Shared<TagQuotas>,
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
    /// The import of MinIO's drives.
    #[serde(default, skip_serializing_if = "ImportRecord::is_initial")]
    pub import: Shared<ImportRecord>,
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
                layout,
            } => self.bootstrap(epoch, deployment, drives, layout)?,
            Command::Layout(change) => self.change_layout(epoch, change)?,
            Command::SetRegistry(registry) => self.registry = registry.check(self)?,
            Command::ChangeDrives { registry, change } => {
                self.change_drives(epoch, registry, change)?
            }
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
            Command::IfUnchanged { revision, command } => {
                self.check_revision(command, revision)?;
                self.apply(index, command)?
            }
            Command::Identity { change, now_ms } => {
                self.apply_identity_change(epoch, change, *now_ms)?
            }
            Command::IdentityBatch { changes, now_ms } => {
                self.apply_together(changes, *now_ms, &|state, part| state.apply(index, part))?
            }
            Command::Settings { change, now_ms } => {
                self.settings
                    .make_mut()
                    .apply(change, revision, *now_ms, self.format_level)?
            }
            Command::Keys(change) => self.keys.make_mut().apply(change, revision)?,
            Command::AddSessionKey { key, now_ms } => {
                self.session_keys.make_mut().add(key, revision, *now_ms)?
            }
            Command::RevokeSessionKeys => self.session_keys.make_mut().revoke_all()?,
            Command::SetNodeCa(next) => self.node_ca.advance_to(next)?,
            Command::RotateSecret(rotation) => self.rotate_secret(epoch, rotation)?,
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
            Command::SetImport(next) => self.set_import(next)?,
            Command::SetRateLimit { scope, name, limit } => {
                self.set_rate_limit(*scope, name, *limit)
            }
            Command::SetTagQuota { tag, quota } => self.tag_quotas.make_mut().set(tag, *quota),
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
        self.note_access_change(command, epoch);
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

    pub(crate) fn set_rate_limit(&mut self, scope: Scope, name: &str, limit: Option<RateLimit>) {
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

    fn grant_all(&mut self, epoch: Epoch, node: NodeId, incarnation: u64) {
        self.leases = vec![
            Lease {
                node,
                incarnation,
                grant_epoch: epoch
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
        self.change_identities(epoch, change, now_ms)
    }

    fn change_drives(
        &mut self,
        epoch: Epoch,
        registry: &RegistryUpdate,
        change: &LayoutChange,
    ) -> Result<(), CommandError> {
        let registry = registry.check(self)?;
        self.change_layout(epoch, change)?;
        self.registry = registry;
        Ok(())
    }

    /// Returns the epoch at which a drive was last admitted.
    pub fn admission_epoch(&self, number: DriveNumber) -> Epoch {
        let assignment = self.assignments.get(&number);
        assignment.map_or(Epoch::ZERO, |assigned| assigned.admitted_epoch)
    }

    /// Returns the epoch of the latest drive admission.
    pub fn membership_epoch(&self) -> Epoch {
        let epochs = self
            .assignments
            .values()
            .map(|assigned| assigned.admitted_epoch);
        epochs.max().unwrap_or_default()
    }

    fn bootstrap(
        &mut self,
        epoch: Epoch,
        deployment: &str,
        drives: &[PositionedDrive],
        layout: &Layout,
    ) -> Result<(), CommandError> {
        if !self.deployment.is_empty() {
            return Err(CommandError::AlreadyBootstrapped);
        }
        deployment.clone_into(&mut self.deployment);
        self.layout = layout.clone().into();
        self.layout.make_mut().revision = epoch;
        for positioned in drives {
            let assignment = DriveAssignment {
                drive: positioned.drive.clone(),
                admitted_epoch: epoch,
                in_quorum: true,
                accept_stale: false,
            };
            self.assignments.insert(positioned.number, assignment);
        }
        Ok(())
    }

    /// Gives the leases of `slots` a new epoch without changing the leaseholders.
    pub(crate) fn renew_leases(&mut self, epoch: Epoch, slots: &[Slot]) {
        for slot in slots {
            if let Some(lease) = self.leases.get_mut(slot.stored_index()) {
                lease.grant_epoch = epoch;
            }
        }
    }

    fn grant_leases(&mut self, epoch: Epoch, grants: &[LeaseGrant]) {
        let unassigned = Lease {
            node: NodeId::NONE,
            incarnation: 0,
            grant_epoch: Epoch::ZERO,
        };
        self.leases.resize(usize::from(Slot::COUNT), unassigned);
        for grant in grants {
            for slot in &grant.slots {
                if let Some(lease) = self.leases.get_mut(slot.stored_index()) {
                    *lease = Lease {
                        node: grant.node,
                        incarnation: grant.incarnation,
                        grant_epoch: epoch,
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
        let number = positioned.number;
        let is_elsewhere = |(other, assignment): (&DriveNumber, &DriveAssignment)| {
            *other != number && assignment.drive == positioned.drive
        };
        if self.assignments.iter().any(is_elsewhere) {
            return Err(CommandError::PositionConflict);
        }
        let assignment = DriveAssignment {
            drive: positioned.drive.clone(),
            admitted_epoch: epoch,
            in_quorum: false,
            accept_stale: false,
        };
        self.assignments.insert(number, assignment);
        Ok(())
    }

    fn activate_drive(&mut self, positioned: &PositionedDrive) -> Result<(), CommandError> {
        let number = positioned.number;
        if self.may_lack_drives() {
            self.assignments.entry(number).or_insert(DriveAssignment {
                drive: String::new(),
                admitted_epoch: Epoch::ZERO,
                in_quorum: true,
                accept_stale: false,
            });
        }
        let assignment = self.assignments.get_mut(&number);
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

    #[test]
    fn state_with_drive_assignments_round_trips_through_json() {
        let mut state = State::default();
        let assignment = DriveAssignment {
            drive: "a".to_owned(),
            admitted_epoch: Epoch::from_u64(7),
            in_quorum: true,
            accept_stale: true,
        };
        state.assignments.insert(DriveNumber::new(2), assignment);
        let image = serde_json::to_vec(&state).unwrap();
        assert_eq!(serde_json::from_slice::<State>(&image).unwrap(), state);
    }

    #[test]
    fn lease_changes_only_listed_slots() {
        let lease = |node, slots: &[u16]| Command::GrantLeases {
            grants: vec![LeaseGrant {
                node: NodeId::new(node),
                incarnation: node + 100,
                slots: slots.iter().copied().map(Slot::from_stored).collect(),
            }],
        };
        let mut state = State::default();
        state.apply(5, &lease(1, &[0, 3])).unwrap();
        state.apply(6, &lease(2, &[3, 1023, 1024])).unwrap();
        let lease_of = |slot: usize| {
            let lease = state.leases[slot];
            (lease.node.as_u64(), lease.incarnation, lease.grant_epoch)
        };
        assert_eq!(state.leases.len(), usize::from(Slot::COUNT));
        assert_eq!(lease_of(0), (1, 101, Epoch::new(0, 5)));
        assert_eq!(lease_of(3), (2, 102, Epoch::new(0, 6)));
        assert_eq!(lease_of(1023), (2, 102, Epoch::new(0, 6)));
        assert_eq!(lease_of(1).0, 0, "slot must stay unassigned");
    }

    #[test]
    fn admission_raises_membership_epoch() {
        let positioned = |number, drive: &str| PositionedDrive {
            number: DriveNumber::new(number),
            drive: drive.into(),
        };
        let drives = vec![positioned(0, "a"), positioned(1, "b"), positioned(2, "c")];
        let mut state = State::default();
        state
            .apply(
                1,
                &Command::Bootstrap {
                    deployment: "d".into(),
                    drives,
                    layout: Box::default(),
                },
            )
            .unwrap();
        state
            .apply(
                9,
                &Command::AdmitDrive {
                    drive: positioned(1, "e"),
                },
            )
            .unwrap();
        assert_eq!(state.membership_epoch(), Epoch::new(0, 9));
        assert_eq!(state.admission_epoch(DriveNumber::new(2)), Epoch::new(0, 1));
        assert!(!state.assignments[&DriveNumber::new(1)].in_quorum);
        assert_eq!(
            state.apply(
                10,
                &Command::AdmitDrive {
                    drive: positioned(0, "c")
                }
            ),
            Err(CommandError::PositionConflict)
        );
        state
            .apply(
                11,
                &Command::ActivateDrive {
                    drive: positioned(1, "e"),
                },
            )
            .unwrap();
        assert!(state.assignments[&DriveNumber::new(1)].in_quorum);
        assert_eq!(
            state.apply(
                12,
                &Command::ActivateDrive {
                    drive: positioned(1, "b")
                }
            ),
            Err(CommandError::PositionConflict)
        );
    }
}
