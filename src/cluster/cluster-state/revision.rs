//! Revisions of records, which make a change conditional on what its sender has read.
//!
//! A revision is derived from its record, so nothing more is stored. The state machine compares
//! revisions, so every release must derive the same ones: `golden/level-10/revisions.jsonl` pins
//! them. Clients see revisions, so none may depend on a secret. If a revision has a dot, the
//! part before it differs for a record that has replaced another one of the same name.

use drive::FormatLevel;
use s3_types::ABSENT_REVISION;
use serde::Serialize;
use stored_types::tenants::Scope;
use types::Epoch;

use crate::buckets::Bucket;
use crate::command::Command;
use crate::command_error::CommandError;
use crate::identities::{IdentityChange, PolicyTarget};
use crate::state::State;

/// A part of the state that has a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject<'a> {
    /// All settings of a bucket.
    Bucket(&'a str),
    /// A user, with their policies and groups.
    User(&'a str),
    /// A group, with its policies and members.
    Group(&'a str),
    /// An IAM policy.
    Policy(&'a str),
    /// A service account, by its access key.
    ServiceAccount(&'a str),
    /// The rate limit of a user or bucket.
    RateLimit(Scope, &'a str),
    /// The quota of a bucket tag.
    TagQuota(&'a str),
    /// The runtime settings.
    Settings,
    /// The roles of the drives, and the planned moves.
    Layout,
}

fn digest(value: &impl Serialize) -> String {
    let mut hasher = blake3::Hasher::new();
    // Fails only for values that no snapshot could hold either: the hasher accepts every write.
    let _ = serde_json::to_writer(&mut hasher, value);
    hex::encode(&hasher.finalize().as_bytes()[..12])
}

/// Returns `CREATION.SETTINGS`. Progress that the server records for the bucket has no effect.
fn bucket_revision(bucket: &Bucket) -> String {
    let mut settings = bucket.clone();
    settings.deleting = false;
    settings.closed_epoch = Epoch::ZERO;
    settings.charged_to = None;
    settings.charged_to_id = 0;
    let replication = settings.replication.take().unwrap_or_default();
    let targets = Vec::from_iter(replication.targets.iter().map(|target| {
        let config = &target.config;
        let address = (&config.endpoint, config.secure, &config.bucket);
        let access_key = &config.credential.access_key;
        (
            &target.arn,
            address,
            access_key,
            config.bandwidth,
            &config.kms_key,
        )
    }));
    let digest = digest(&(&settings, &replication.rules, targets));
    format!("{:x}.{digest}", bucket.created_epoch().as_u64())
}

impl State {
    /// Returns the current revision of `subject`, or [`ABSENT_REVISION`] if it does not exist.
    pub fn revision(&self, subject: Subject<'_>) -> String {
        let identities = &self.identities;
        let revision = match subject {
            Subject::Bucket(name) => self.buckets.get(name).map(bucket_revision),
            Subject::User(name) => identities.users.get(name).map(|user| {
                let access = (user.enabled, &user.policies, &user.groups);
                let digest = digest(&(access, user.changed_ms));
                format!("{:x}.{digest}", user.sessions_since.as_u64())
            }),
            Subject::Group(name) => identities.groups.get(name).map(|group| {
                let members = Vec::from_iter(identities.members(name));
                digest(&(group.enabled, &group.policies, members, group.changed_ms))
            }),
            Subject::Policy(name) => {
                let stored = identities.policies.get(name).map(|policy| policy.revision);
                let revision = stored.or_else(|| auth::built_in(name).map(|_| Epoch::ZERO));
                revision.map(|revision| digest(&revision))
            }
            Subject::ServiceAccount(name) => {
                let account = identities.service_accounts.get(name);
                account.map(|account| digest(&account.revision))
            }
            Subject::RateLimit(scope, name) => {
                self.rate_limits.entries(scope).get(name).map(digest)
            }
            Subject::TagQuota(tag) => self.tag_quotas.all().get(tag).map(digest),
            Subject::Settings => Some(digest(&self.settings.current.id)),
            Subject::Layout => Some(digest(&self.layout.plan_revision)),
        };
        revision.unwrap_or_else(|| ABSENT_REVISION.to_owned())
    }

    /// Returns whether `subject` has this revision. A final `*` matches the rest of the revision of
    /// an existing record, for a change that only needs the record not to be replaced.
    pub fn has_revision(&self, subject: Subject<'_>, expected: &str) -> bool {
        let current = self.revision(subject);
        match expected.strip_suffix('*') {
            Some(start) => current != ABSENT_REVISION && current.starts_with(start),
            None => current == expected,
        }
    }

    /// Fails unless the subject of `command` has this revision.
    pub(crate) fn check_revision(
        &self,
        command: &Command,
        revision: &str,
    ) -> Result<(), CommandError> {
        match command.subject() {
            Some(subject) if self.has_revision(subject, revision) => Ok(()),
            _ => Err(CommandError::RevisionChanged),
        }
    }
}

impl Command {
    /// Returns what the command changes, if that has a revision.
    pub fn subject(&self) -> Option<Subject<'_>> {
        match self.innermost() {
            Self::Identity { change, .. } => change.subject(),
            Self::SetRateLimit { scope, name, .. } => Some(Subject::RateLimit(*scope, name)),
            Self::SetTagQuota { tag, .. } => Some(Subject::TagQuota(tag)),
            Self::Settings { .. } => Some(Subject::Settings),
            Self::Layout(_) => Some(Subject::Layout),
            command => command.configured_bucket().map(Subject::Bucket),
        }
    }

    /// Makes the command conditional on the revision of its subject; see
    /// [`Command::IfUnchanged`]. Below format level 10, only `current` is checked.
    ///
    /// # Errors
    ///
    /// [`CommandError::RevisionChanged`] if `current` already has another revision.
    pub fn if_unchanged(self, revision: &str, current: &State) -> Result<Self, CommandError> {
        current.check_revision(&self, revision)?;
        if current.format_level < FormatLevel::V10 {
            return Ok(self);
        }
        Ok(Self::IfUnchanged {
            revision: revision.to_owned(),
            command: Box::new(self),
        })
    }
}

impl IdentityChange {
    fn subject(&self) -> Option<Subject<'_>> {
        Some(match self {
            Self::SetUser { credential, .. } | Self::SetSecret { credential, .. } => {
                Subject::User(&credential.access_key)
            }
            Self::SetLdapUser { name, .. }
            | Self::EnableUser { name, .. }
            | Self::RemoveUser { name }
            | Self::RevokeSessions { owner: Some(name) }
            | Self::AssignPolicies {
                target: PolicyTarget::User(name),
                ..
            } => Subject::User(name),
            Self::AddGroupMembers { group: name, .. }
            | Self::RemoveGroupMembers { group: name, .. }
            | Self::BindLdapGroup { name, .. }
            | Self::EnableGroup { name, .. }
            | Self::RemoveGroup { name }
            | Self::AssignPolicies {
                target: PolicyTarget::Group(name),
                ..
            } => Subject::Group(name),
            Self::SetPolicy { name, .. } | Self::RemovePolicy { name } => Subject::Policy(name),
            Self::SetServiceAccount { key, .. } => {
                Subject::ServiceAccount(&key.credential.access_key)
            }
            Self::RemoveServiceAccount { name } => Subject::ServiceAccount(name),
            _ => return None,
        })
    }
}
