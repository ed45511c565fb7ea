//! Every change of intent, one variant each.

use std::collections::BTreeSet;

use auth::SessionKey;
use serde::{Deserialize, Serialize};
use types::BucketId;

use crate::buckets::{Encryption, Versioning};
use crate::command_error::CommandError;
use crate::credential::Credential;
use crate::identities::{AssignMode, IdentityChange};
use crate::keys::KeysChange;
use crate::limits::{Limits, Principal};
use crate::node_ca::NodeCa;
use crate::pools::MigrationStats;
use crate::settings::SettingsChange;
use crate::state::PositionedDrive;
use crate::transport::MESSAGE_LEN_MAX;

/// A change of intent, as it stands in the log. Variants are only ever added: an entry written
/// by an older release must always be readable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// The first entry of a deployment: what was formed.
    #[serde(rename = "Form")]
    Bootstrap {
        /// The deployment's id, in UUID form.
        deployment: String,
        /// Every drive of every set.
        drives: Vec<PositionedDrive>,
        /// The home of each slot, a pool by its number; empty if there is but one.
        #[serde(default)]
        #[serde(rename = "homes")]
        slot_owners: Vec<u16>,
    },
    /// Something changes about pools.
    Pools(PoolChange),
    /// A process asks for all slots that no other living process holds. With one node: all.
    #[serde(rename = "Grant")]
    GrantAllSlots {
        /// The node.
        node: u64,
        /// The process's start: random, new at each start.
        #[serde(rename = "start")]
        incarnation: u64,
    },
    /// Slots change hands: each that is named goes to the process beside it, with this entry as its
    /// epoch.
    #[serde(rename = "Lease")]
    GrantLeases {
        /// Who gets what.
        grants: Vec<LeaseGrant>,
    },
    /// A drive takes (or takes again, empty) a place in a set.
    #[serde(rename = "Admit")]
    AdmitDrive {
        /// Who and where.
        #[serde(rename = "seat")]
        drive: PositionedDrive,
    },
    /// A drive's rebuild is complete: it votes. Or it did before a backup was restored that does not know it.
    #[serde(rename = "Activate")]
    ActivateDrive {
        /// Who and where.
        #[serde(rename = "seat")]
        drive: PositionedDrive,
    },
    /// The root credential becomes this one.
    SetRoot {
        /// The new credential.
        credential: Credential,
        /// Set only in entries of earlier builds, which had no [`Command::PresentRoot`].
        from_environment: bool,
        /// What it must be until then.
        #[serde(default)]
        replaces: Option<Credential>,
    },
    /// A node started with this root credential in its environment.
    PresentRoot {
        /// The node.
        node: u64,
        /// Its configured credential.
        credential: Credential,
        /// The nodes of which a majority must present the same credential.
        electorate: BTreeSet<u64>,
    },
    /// Applies a [`Command::SetRoot`] or [`Command::PresentRoot`], and revokes root's sessions if
    /// it replaces the credential. Entries of earlier builds lack this wrapper and keep them.
    RotateRoot(Box<Command>),
    /// A new bucket.
    CreateBucket {
        /// Its name, already parsed.
        name: String,
        /// When, in milliseconds; for people.
        created_ms: u64,
    },
    /// No new object may begin in the bucket: it is about to be looked through and deleted.
    BeginDeleteBucket {
        /// Its name.
        name: String,
        /// Its incarnation.
        id: u64,
    },
    /// The bucket was found empty: it is gone. Or it was not: it is back.
    EndDeleteBucket {
        /// Its name.
        name: String,
        /// Its incarnation.
        id: u64,
        /// Whether it was empty.
        empty: bool,
        /// The entry after which it was looked through, packed. Old entries do not say.
        #[serde(default)]
        since: Option<u64>,
    },
    /// Versioning is switched on or suspended.
    SetVersioning {
        /// The bucket's name.
        name: String,
        /// The new state.
        versioning: Versioning,
    },
    /// The bucket's tags are replaced.
    SetBucketTags {
        /// The bucket's name.
        name: String,
        /// The tags; empty removes them.
        tags: Vec<(String, String)>,
    },
    /// The bucket's policy is replaced.
    SetBucketPolicy {
        /// The bucket's name.
        name: String,
        /// The policy; `None` removes it.
        policy: Option<String>,
    },
    /// The encryption of new objects in a bucket is replaced, for those whose clients say nothing.
    SetBucketEncryption {
        /// The bucket's name.
        name: String,
        /// The encryption; `None` removes it.
        encryption: Option<Encryption>,
        /// See [`Bucket::bucket_key`](crate::Bucket::bucket_key).
        #[serde(default)]
        bucket_key: Option<bool>,
    },
    /// How much a bucket may hold is set.
    SetBucketQuota {
        /// The bucket's name.
        name: String,
        /// Bytes; `None` lets it hold as much as there is room.
        quota: Option<u64>,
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
    /// Something changes about users, groups or policies.
    Identity {
        /// What.
        change: IdentityChange,
        /// When, in milliseconds; for people.
        now_ms: u64,
    },
    /// Something changes about settings.
    Settings {
        /// What.
        change: SettingsChange,
        /// When, in milliseconds; for people.
        now_ms: u64,
    },
    /// Something changes about master keys, or a re-wrap.
    Keys(KeysChange),
    /// Sessions are signed by a new key.
    AddSessionKey {
        /// The key.
        key: SessionKey,
        /// When, in milliseconds: it is refused within a day of the last one.
        now_ms: u64,
    },
    /// Discards all keys that sign sessions, which ends every session.
    RevokeSessionKeys,
    /// Replaces the node CA with a newer one.
    SetNodeCa(NodeCa),
    /// A change that is made once, however often it is sent: between nodes an answer may be lost.
    /// [`Ledger::propose`](crate::Ledger::propose) makes it of the others.
    #[serde(rename = "Once")]
    Deduplicated {
        /// Its own number: random.
        id: u64,
        /// The last entry that its sender had applied before it sent it first.
        since: u64,
        /// The change.
        command: Box<Command>,
    },
    /// A change with the limits that apply to it. [`Ledger::propose`](crate::Ledger::propose) wraps
    /// every command in this; a log entry without it gets the small limits of earlier builds.
    Limited {
        /// The caller.
        #[serde(rename = "by")]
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
    pub(crate) fn innermost(&self) -> &Self {
        match self {
            Self::Deduplicated { command, .. }
            | Self::Limited { command, .. }
            | Self::ForBucket { command, .. }
            | Self::RotateRoot(command) => command.innermost(),
            Self::Bootstrap { .. }
            | Self::Pools(_)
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
            | Self::Identity { .. }
            | Self::Settings { .. }
            | Self::Keys(_)
            | Self::RevokeSessionKeys
            | Self::SetNodeCa(_)
            | Self::AddSessionKey { .. } => self,
        }
    }

    /// Returns the name of the bucket that this command creates or configures.
    pub(crate) fn configured_bucket(&self) -> Option<&str> {
        match self {
            Self::CreateBucket { name, .. }
            | Self::SetVersioning { name, .. }
            | Self::SetBucketTags { name, .. }
            | Self::SetBucketPolicy { name, .. }
            | Self::SetBucketEncryption { name, .. }
            | Self::SetBucketQuota { name, .. } => Some(name),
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
            Self::SetBucketTags { tags, .. } => tags.is_empty(),
            Self::SetBucketPolicy { policy, .. } => policy.is_none(),
            Self::SetBucketEncryption { encryption, .. } => encryption.is_none(),
            Self::SetBucketQuota { quota, .. } => quota.is_none(),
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

    /// Fails for one that fits no message. The log would take it, and nothing behind it for good.
    pub(crate) fn check_len(&self) -> Result<(), CommandError> {
        let fits = serde_json::to_vec(self).is_ok_and(|text| text.len() <= MESSAGE_LEN_MAX);
        fits.then_some(()).ok_or(CommandError::Full)
    }
}

/// A change of which pools there are, or of what is where. Variants are only ever added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PoolChange {
    /// Pools begin that were not known: nothing was ever stored there, so all their drives vote. They get
    /// their part of the slots as soon as homes are given anew.
    #[serde(rename = "Grow")]
    Expand {
        /// Every drive of every set of theirs.
        drives: Vec<PositionedDrive>,
        /// Whether they may hold keys all the same: a ledger that was restored does not know.
        used: bool,
    },
    /// A pool gives up all its slots, or takes some again. It asks for homes to be given anew.
    Drain {
        /// The pool.
        pool: u16,
        /// Whether it is to be emptied.
        drain: bool,
        /// When this is wanted, in milliseconds; for people.
        #[serde(default)]
        now_ms: u64,
    },
    /// Homes are to be given anew, as pools have space.
    #[serde(rename = "Balance")]
    Rebalance,
    /// Keys stay where they are, until the next of the changes above.
    Stop,
    /// All nodes were started with the same drives. An empty pool that is not named any more is forgotten: if it is named
    /// again, it begins anew.
    #[serde(rename = "Name")]
    SetLayout {
        /// The numbers of nodes and pools.
        layout: String,
        /// The pools that are named.
        pools: BTreeSet<u16>,
    },
    /// Slots get new homes, and so do their keys, one by one. For each slot this is a new grant to its holder.
    #[serde(rename = "Move")]
    StartMigration {
        /// Slots, and the pool of each.
        slots: Vec<(u16, u16)>,
        /// Whether homes are given as they should be by that.
        balanced: bool,
    },
    /// Nothing is left of some slots in their old homes, as their holders found.
    #[serde(rename = "EndMove")]
    FinishMigration {
        /// Slots, and the grant under which that was found, packed.
        slots: Vec<(u16, u64)>,
    },
    /// Gives up all objects of a lost pool, and reassigns its slots without moving anything.
    Abandon {
        /// The lost pool.
        pool: u16,
        /// The pools that take over its slots in turn.
        successors: Vec<u16>,
    },
    /// A node reports what it moved out of a pool since its last report.
    Progress {
        /// The source pool.
        pool: u16,
        /// The amounts, and the period that they cover.
        moved: MigrationStats,
    },
}

/// Slots for one process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseGrant {
    /// The node; 0 means nobody.
    pub node: u64,
    /// The process's start.
    #[serde(rename = "start")]
    pub incarnation: u64,
    /// The slots.
    pub slots: Vec<u16>,
}
