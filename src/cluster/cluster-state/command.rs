//! The commands that change the cluster state.

use std::collections::BTreeSet;

use auth::SessionKey;
use drive::FormatLevel;
use layout::{Layout, LayoutChange};
use rollout::RolloutState;
use serde::{Deserialize, Serialize};
use stored_types::tenants::{RateLimit, Scope, TagQuota};
use types::{BucketId, Epoch, NodeId, Slot};

use crate::buckets::{BucketSetting, Encryption, Versioning};
use crate::bulk_jobs::BulkChange;
use crate::command_error::CommandError;
use crate::credential::Credential;
use crate::format_level::LeveledCommand;
use crate::identities::{AssignMode, IdentityChange};
use crate::import::ImportRecord;
use crate::jobs::JobsChange;
use crate::keys::KeysChange;
use crate::limits::{Limits, Principal};
use crate::node_ca::NodeCa;
use crate::nodes::RegistryUpdate;
use crate::secret_rotation::SecretRotation;
use crate::settings::SettingsChange;
use crate::setup::SetupProgress;
use crate::sites::SiteChange;
use crate::state::PositionedDrive;
use crate::transport::MESSAGE_LEN_MAX;

/// A change to the cluster state, as stored in the Raft log.
///
/// Variants are only ever added, because entries written by older releases must stay readable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Initialises a new deployment.
    Bootstrap {
        /// The deployment's id, in UUID form.
        deployment: String,
        /// All drives.
        drives: Vec<PositionedDrive>,
        /// The first layout.
        layout: Box<Layout>,
    },
    /// Changes the roles of drives, or the rows of slots.
    Layout(LayoutChange),
    /// Replaces the registry.
    SetRegistry(RegistryUpdate),
    /// Changes both the registry and the layout, or neither.
    ChangeDrives {
        /// The new registry.
        registry: RegistryUpdate,
        /// The change of the layout.
        change: LayoutChange,
    },
    /// Leases all slots to one process.
    GrantAllSlots {
        /// The node.
        node: NodeId,
        /// The random ID of the process, which changes with every start.
        incarnation: u64,
    },
    /// Leases slots to processes, with the epoch of this entry.
    GrantLeases {
        /// The slots for each process.
        grants: Vec<LeaseGrant>,
    },
    /// Assigns a new or erased drive to a position. It must be rebuilt before it counts toward
    /// quorum.
    AdmitDrive {
        /// The drive and its position.
        drive: PositionedDrive,
    },
    /// Makes a drive count toward quorum, after its rebuild or after a restore cleared its
    /// assignment.
    ActivateDrive {
        /// The drive and its position.
        drive: PositionedDrive,
    },
    /// Replaces the root credential, and revokes root's sessions.
    SetRoot {
        /// The new credential.
        credential: Credential,
        /// If set, the command is rejected unless this is the current credential.
        replaces: Option<Credential>,
    },
    /// A node started with this root credential in its environment. Revokes root's sessions if
    /// that replaces the credential.
    PresentRoot {
        /// The node.
        node: NodeId,
        /// Its configured credential.
        credential: Credential,
        /// The nodes of which a majority must present the same credential.
        electorate: BTreeSet<NodeId>,
    },
    /// Creates a bucket.
    CreateBucket {
        /// The bucket's name.
        name: String,
        /// A random ID, so that diverged copies of the cluster state never share one.
        id: u64,
        /// The creation time in Unix milliseconds.
        created_ms: u64,
        /// Whether to enable versioning and object lock.
        object_lock: bool,
    },
    /// Closes a bucket to new writes, so that it can be checked for emptiness and deleted.
    BeginDeleteBucket {
        /// The bucket's name.
        name: String,
        /// The bucket's ID.
        id: u64,
    },
    /// Deletes a closed bucket if it was found empty, and reopens it otherwise.
    EndDeleteBucket {
        /// The bucket's name.
        name: String,
        /// The bucket's ID.
        id: u64,
        /// Whether it was empty.
        empty: bool,
        /// The epoch after which the emptiness check started.
        since: Epoch,
    },
    /// Enables or suspends versioning.
    SetVersioning {
        /// The bucket's name.
        name: String,
        /// The new state.
        versioning: Versioning,
    },
    /// Replaces a bucket's tags.
    SetBucketTags {
        /// The bucket's name.
        name: String,
        /// The tags; empty removes them.
        tags: Vec<(String, String)>,
    },
    /// Replaces a bucket's policy.
    SetBucketPolicy {
        /// The bucket's name.
        name: String,
        /// The policy; `None` removes it.
        policy: Option<String>,
    },
    /// Replaces a bucket's default encryption.
    SetBucketEncryption {
        /// The bucket's name.
        name: String,
        /// The encryption; `None` removes it.
        encryption: Option<Encryption>,
        /// See [`Bucket::bucket_key`](crate::Bucket::bucket_key).
        bucket_key: Option<bool>,
    },
    /// Sets a bucket's quota.
    SetBucketQuota {
        /// The bucket's name.
        name: String,
        /// The quota in bytes; `None` removes it.
        quota: Option<u64>,
    },
    /// Replaces or removes one setting of a bucket.
    SetBucketSetting {
        /// The bucket's name.
        name: String,
        /// The setting and its new value.
        setting: BucketSetting,
    },
    /// Applies a change to a bucket's settings, unless the bucket was deleted and created again.
    ForBucket {
        /// The bucket's name.
        name: String,
        /// The ID of the bucket that the change was authorized for.
        id: u64,
        /// The change.
        command: Box<Command>,
    },
    /// Applies a change, unless its [subject](Command::subject) has another revision by now.
    IfUnchanged {
        /// The revision that the sender has read.
        revision: String,
        /// The change.
        command: Box<Command>,
    },
    /// Changes users, groups, policies or service accounts.
    Identity {
        /// The change.
        change: IdentityChange,
        /// The proposer's time in Unix milliseconds. Informational only.
        now_ms: u64,
    },
    /// Makes several changes of identities, or none if one is rejected.
    IdentityBatch {
        /// The changes, in order.
        changes: Vec<IdentityChange>,
        /// The proposer's time in Unix milliseconds.
        now_ms: u64,
    },
    /// Changes the runtime settings.
    Settings {
        /// The change.
        change: SettingsChange,
        /// The proposer's time in Unix milliseconds. Informational only.
        now_ms: u64,
    },
    /// Changes master keys or re-wrap jobs.
    Keys(KeysChange),
    /// Adds a key for signing session tokens.
    AddSessionKey {
        /// The key.
        key: SessionKey,
        /// The proposer's time in Unix milliseconds. A key is rejected within a day of the previous
        /// one.
        now_ms: u64,
    },
    /// Discards all keys that sign sessions, which ends every session.
    RevokeSessionKeys,
    /// Replaces the node CA with a newer one.
    SetNodeCa(NodeCa),
    /// Replaces the root credential, node CA, session keys and built-in master keys, after the nodes
    /// have stored a new cluster secret.
    RotateSecret(Box<SecretRotation>),
    /// Replaces the rollout state with its direct successor.
    SetRollouts(Box<RolloutState>),
    /// Changes the primary or the standby site.
    Sites(SiteChange),
    /// Changes a control or checkpoint of background jobs.
    Jobs(JobsChange),
    /// Creates or changes a bulk job.
    BulkJob {
        /// The job's random ID.
        id: u64,
        /// The change.
        change: Box<BulkChange>,
        /// The current time, in Unix milliseconds.
        now_ms: u64,
    },
    /// Records a node's progress with its setup file.
    RecordSetup {
        /// The node.
        node: NodeId,
        /// The keyed digest of the file's content.
        digest: String,
        /// How far the node is.
        progress: SetupProgress,
    },
    /// Replaces the record of the import with its direct successor.
    SetImport(Box<ImportRecord>),
    /// Sets or removes the rate limit of a user or bucket.
    SetRateLimit {
        /// Whether `name` is a user or a bucket.
        scope: Scope,
        /// The name, or `*` for the default.
        name: String,
        /// `None` removes the entry.
        limit: Option<RateLimit>,
    },
    /// Sets or removes the quota that the buckets with a tag share.
    SetTagQuota {
        /// The tag, as `KEY=VALUE`.
        tag: String,
        /// A quota without limits removes the entry.
        quota: TagQuota,
    },
    /// Raises the format level; see
    /// [`ClusterState::raise_format_level`](crate::ClusterState::raise_format_level).
    #[non_exhaustive]
    RaiseFormatLevel {
        /// The new level.
        level: FormatLevel,
    },
    /// A command above the baseline format level.
    /// [`ClusterState::propose`](crate::ClusterState::propose) adds this wrapper.
    AtFormatLevel(LeveledCommand),
    /// Applies a command at most once, even if it is resent after a lost response.
    /// [`ClusterState::propose`](crate::ClusterState::propose) adds this wrapper.
    Deduplicated {
        /// A random request ID.
        id: u64,
        /// The proposer's applied index when it first sent the command.
        since: u64,
        /// The change.
        command: Box<Command>,
    },
    /// A change with the limits that apply to it. [`crate::ClusterState::propose`] wraps
    /// every command in this.
    Limited {
        /// The caller.
        principal: Principal,
        /// The limits configured on the proposing node.
        limits: Limits,
        /// The change.
        command: Box<Command>,
    },
}

impl Command {
    /// Returns the change inside any wrapping commands, by which limits are chosen.
    ///
    /// The match is exhaustive on purpose: a wrapper that is not opened here would let its content
    /// escape the per-user limits. A new bucket setting also belongs in `configured_bucket`.
    pub fn innermost(&self) -> &Self {
        match self {
            Self::Deduplicated { command, .. }
            | Self::Limited { command, .. }
            | Self::IfUnchanged { command, .. }
            | Self::ForBucket { command, .. } => command.innermost(),
            Self::AtFormatLevel(encoded) => encoded.command().map_or(self, Self::innermost),
            Self::Bootstrap { .. }
            | Self::SetRegistry(_)
            | Self::ChangeDrives { .. }
            | Self::Layout(_)
            | Self::GrantAllSlots { .. }
            | Self::GrantLeases { .. }
            | Self::AdmitDrive { .. }
            | Self::ActivateDrive { .. }
            | Self::SetRoot { .. }
            | Self::PresentRoot { .. }
            | Self::CreateBucket { .. }
            | Self::BeginDeleteBucket { .. }
            | Self::EndDeleteBucket { .. }
            | Self::SetVersioning { .. }
            | Self::SetBucketTags { .. }
            | Self::SetBucketPolicy { .. }
            | Self::SetBucketEncryption { .. }
            | Self::SetBucketQuota { .. }
            | Self::SetBucketSetting { .. }
            | Self::Identity { .. }
            | Self::IdentityBatch { .. }
            | Self::Settings { .. }
            | Self::Keys(_)
            | Self::RevokeSessionKeys
            | Self::SetNodeCa(_)
            | Self::RotateSecret(_)
            | Self::SetRollouts(_)
            | Self::Sites(_)
            | Self::Jobs(_)
            | Self::BulkJob { .. }
            | Self::RecordSetup { .. }
            | Self::SetImport(_)
            | Self::SetRateLimit { .. }
            | Self::SetTagQuota { .. }
            | Self::RaiseFormatLevel { .. }
            | Self::AddSessionKey { .. } => self,
        }
    }

    /// Returns the name of the bucket that this command creates or configures.
    pub fn configured_bucket(&self) -> Option<&str> {
        match self {
            Self::CreateBucket { name, .. }
            | Self::SetVersioning { name, .. }
            | Self::SetBucketTags { name, .. }
            | Self::SetBucketPolicy { name, .. }
            | Self::SetBucketEncryption { name, .. }
            | Self::SetBucketQuota { name, .. }
            | Self::SetBucketSetting { name, .. } => Some(name),
            _ => None,
        }
    }

    /// Restricts a change to the bucket with this name and ID; see [`Command::ForBucket`].
    #[must_use]
    pub fn for_bucket(self, name: &str, id: BucketId) -> Self {
        Self::ForBucket {
            name: name.to_owned(),
            id: id.as_u64(),
            command: Box::new(self),
        }
    }

    /// Whether this command only removes, detaches, disables or revokes something.
    pub(crate) fn is_removal(&self) -> bool {
        match self {
            Self::BeginDeleteBucket { .. } | Self::EndDeleteBucket { .. } => true,
            // These add a bounded amount per bucket, and a full state must not stop a failover.
            Self::Sites(_) => true,
            Self::BulkJob { change, .. } => **change == BulkChange::Cancel,
            Self::SetBucketTags { tags, .. } => tags.is_empty(),
            Self::SetBucketPolicy { policy, .. } => policy.is_none(),
            Self::SetBucketEncryption { encryption, .. } => encryption.is_none(),
            Self::SetBucketQuota { quota, .. } => quota.is_none(),
            Self::SetTagQuota { quota, .. } => quota.is_unlimited(),
            Self::SetBucketSetting { setting, .. } => setting.is_removal(),
            Self::Identity { change, .. } => matches!(
                change,
                IdentityChange::RemoveUser { .. }
                    | IdentityChange::RemoveServiceAccount { .. }
                    | IdentityChange::RemovePolicy { .. }
                    | IdentityChange::RemoveGroup { .. }
                    | IdentityChange::RemoveGroupMembers { .. }
                    | IdentityChange::RevokeSessions { .. }
                    | IdentityChange::RevokeFederatedSessions { .. }
                    | IdentityChange::RevokeSessionsOfKind { .. }
                    | IdentityChange::RevokeSession { .. }
                    | IdentityChange::RecordLdapLookups { .. }
                    | IdentityChange::EnableUser { enabled: false, .. }
                    | IdentityChange::EnableGroup { enabled: false, .. }
                    | IdentityChange::AssignPolicies {
                        mode: AssignMode::Detach,
                        ..
                    }
            ),
            _ => false,
        }
    }

    /// Rejects a command that does not fit in one Raft message. It could be appended but never
    /// replicated, and would block the log permanently.
    pub(crate) fn check_len(&self) -> Result<(), CommandError> {
        let fits = serde_json::to_vec(self).is_ok_and(|text| text.len() <= MESSAGE_LEN_MAX);
        fits.then_some(()).ok_or(CommandError::Full)
    }
}

/// The slots that are leased to one process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseGrant {
    /// The node, or [`NodeId::NONE`] to leave the slots unassigned.
    pub node: NodeId,
    /// The random ID of the process.
    pub incarnation: u64,
    /// The slots.
    pub slots: Vec<Slot>,
}
