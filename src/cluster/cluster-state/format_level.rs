//! The cluster's format level: which commands it allows, how it rises, and how a node recognises
//! the log entries of a newer release (`docs/internals/updates.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use drive::{FormatLevel, TooNew};
use futures_util::future::BoxFuture;
use openraft::EntryPayload;
use serde::{Deserialize, Deserializer, Serialize, de};
use types::{Epoch, NodeId};

use crate::command::Command;
use crate::command_error::CommandError;
use crate::credential::Credential;
use crate::error::ProposeError;
use crate::handle::ClusterState;
use crate::identities::IdentityChange;
use crate::keys::KeysChange;
use crate::raft::Entry;
use crate::settings::SettingsChange;
use crate::sites::SiteChange;
use crate::state::State;

/// The highest level that this node reads. Unit tests get one more, so that they can raise it.
pub(crate) const SUPPORTED_LEVEL: FormatLevel =
    FormatLevel(FormatLevel::NEWEST.0 + cfg!(test) as u8);

/// A command with its format level. Every release can decode this, whatever the command is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LeveledCommand {
    level: FormatLevel,
    /// `None` if this release does not support the level.
    command: Option<Box<Command>>,
}

impl LeveledCommand {
    pub(crate) fn command(&self) -> Result<&Command, CommandError> {
        self.command
            .as_deref()
            .ok_or(CommandError::FormatLevelTooLow)
    }
}

impl<'de> Deserialize<'de> for LeveledCommand {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct RawLeveledCommand {
            level: FormatLevel,
            command: serde_json::Value,
        }
        let RawLeveledCommand { level, command } = RawLeveledCommand::deserialize(deserializer)?;
        // Decoding from the `Value` would compile a second decoder for every command.
        let decode = || serde_json::from_slice(command.to_string().as_bytes());
        let command = (level <= SUPPORTED_LEVEL).then(decode).transpose();
        let command = command.map_err(de::Error::custom)?;
        Ok(Self { level, command })
    }
}

impl Command {
    /// Returns the level that the cluster must have reached before this command is proposed.
    ///
    /// The match is exhaustive on purpose. A new variant needs a new level. So does a new field
    /// whenever it is set, because older releases would ignore it and diverge.
    pub(crate) fn required_level(&self) -> FormatLevel {
        match self {
            Self::AtFormatLevel(leveled) => leveled.level,
            Self::Deduplicated { command, .. }
            | Self::Limited { command, .. }
            | Self::ForBucket { command, .. } => command.required_level(),
            Self::IfUnchanged { command, .. } => command.required_level().max(FormatLevel::V10),
            Self::Identity { change, .. } => change.required_level(),
            Self::BulkJob { change, .. } => change.required_level(),
            Self::SetBucketSetting { setting, .. } => setting.required_level(),
            Self::SetRoot { credential, .. } => credential.required_level(),
            Self::IdentityBatch { .. } | Self::Sites(SiteChange::ConfirmAccess { .. }) => {
                FormatLevel::V10
            }
            Self::Sites(SiteChange::LinkToPrimary { .. } | SiteChange::FailOver { .. })
            | Self::SetImport(_)
            | Self::SetTagQuota { .. }
            | Self::RotateSecret(_) => FormatLevel::V10,
            Self::SetRegistry(_)
            | Self::ChangeDrives { .. }
            | Self::Keys(
                KeysChange::Rotated(..)
                | KeysChange::Start(..)
                | KeysChange::Advance(..)
                | KeysChange::Cancel(..)
                | KeysChange::CreateBuiltIn(..)
                | KeysChange::RotateBuiltIn(..)
                | KeysChange::Reinstate(..),
            )
            | Self::Settings {
                change: SettingsChange::Set(_) | SettingsChange::ClearHistory(_),
                ..
            }
            | Self::Bootstrap { .. }
            | Self::Layout { .. }
            | Self::GrantAllSlots { .. }
            | Self::GrantLeases { .. }
            | Self::AdmitDrive { .. }
            | Self::ActivateDrive { .. }
            | Self::PresentRoot { .. }
            | Self::CreateBucket { .. }
            | Self::BeginDeleteBucket { .. }
            | Self::EndDeleteBucket { .. }
            | Self::SetVersioning { .. }
            | Self::SetBucketTags { .. }
            | Self::SetBucketPolicy { .. }
            | Self::SetBucketEncryption { .. }
            | Self::SetBucketQuota { .. }
            | Self::AddSessionKey { .. }
            | Self::RevokeSessionKeys
            | Self::SetNodeCa(..)
            | Self::SetRollouts(_)
            | Self::Sites(_)
            | Self::Jobs(_)
            | Self::RecordSetup { .. }
            | Self::SetRateLimit { .. }
            | Self::RaiseFormatLevel { .. } => FormatLevel::BASELINE,
        }
    }

    /// Wraps the command in [`Command::AtFormatLevel`], unless every release knows it.
    pub(crate) fn with_level(self) -> Self {
        match self.required_level() {
            FormatLevel::BASELINE => self,
            level => Self::AtFormatLevel(LeveledCommand {
                level,
                command: Some(Box::new(self)),
            }),
        }
    }

    /// Fails if the command needs, or raises the cluster to, a level that this release lacks.
    pub(crate) fn check_supported(&self) -> Result<(), TooNew> {
        if let Self::RaiseFormatLevel { level } = self.innermost() {
            TooNew::check(*level, SUPPORTED_LEVEL)?;
        }
        TooNew::check(self.required_level(), SUPPORTED_LEVEL)
    }
}

impl IdentityChange {
    fn required_level(&self) -> FormatLevel {
        match self {
            Self::SetLdapUser { id, spelling, .. } if id.is_some() || spelling.is_some() => {
                FormatLevel::V10
            }
            Self::RevokeSession { .. }
            | Self::BindLdapGroup { .. }
            | Self::BindIssuer { .. }
            | Self::ConfirmIssuer { .. } => FormatLevel::V10,
            Self::SetUser { credential, .. } => credential.required_level(),
            Self::SetServiceAccount { key, .. } => key.credential.required_level(),
            Self::SetSecret { .. }
            | Self::SetLdapUser { .. }
            | Self::RecordLdapLookups { .. }
            | Self::EnableUser { .. }
            | Self::RemoveUser { .. }
            | Self::RevokeSessions { .. }
            | Self::RevokeFederatedSessions { .. }
            | Self::RevokeSessionsOfKind { .. }
            | Self::RemoveServiceAccount { .. }
            | Self::SetPolicy { .. }
            | Self::RemovePolicy { .. }
            | Self::AssignPolicies { .. }
            | Self::AddGroupMembers { .. }
            | Self::RemoveGroupMembers { .. }
            | Self::EnableGroup { .. }
            | Self::RemoveGroup { .. } => FormatLevel::BASELINE,
        }
    }
}

impl Credential {
    /// A node of level 9 cannot authenticate an access key that has a space.
    fn required_level(&self) -> FormatLevel {
        if self.access_key.contains(' ') {
            FormatLevel::V10
        } else {
            FormatLevel::BASELINE
        }
    }
}

/// Fails if this release must neither store nor apply an entry.
pub(crate) fn check_entry(entry: &Entry) -> Result<(), TooNew> {
    match &entry.payload {
        EntryPayload::Normal(command) => command.check_supported(),
        EntryPayload::Blank | EntryPayload::Membership(_) => Ok(()),
    }
}

impl State {
    pub(crate) fn raise_level(&mut self, level: FormatLevel) {
        if self.format_level < FormatLevel::V10 && level >= FormatLevel::V10 {
            self.end_unrecorded_grants();
        }
        self.format_level = self.format_level.max(level);
    }

    /// Rejects a command that the cluster's format level does not allow yet.
    pub(crate) fn check_level(&self, command: &Command) -> Result<(), CommandError> {
        let is_allowed = command.required_level() <= self.format_level;
        is_allowed
            .then_some(())
            .ok_or(CommandError::FormatLevelTooLow)
    }
}

/// The reason why the format level was not raised.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaiseLevelError {
    /// The nodes with these addresses are not known to support the level.
    #[error("some nodes are offline or do not support the format level; start or upgrade them: {}", .0.join(", "))]
    Unsupported(Vec<String>),
    /// The change was not confirmed.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

impl ClusterState {
    /// Raises the format level, after which older releases cannot run. This cannot be undone.
    ///
    /// `peer_levels` has the levels that each live peer supports, as published through gossip.
    /// Nothing changes if the cluster has already reached `level`.
    ///
    /// # Errors
    ///
    /// [`RaiseLevelError::Unsupported`] unless every configured node and every Raft member supports
    /// the level. Removed nodes do not count.
    pub fn raise_format_level(
        &self,
        level: FormatLevel,
        peer_levels: BTreeMap<NodeId, RangeInclusive<u8>>,
    ) -> BoxFuture<'_, Result<(), RaiseLevelError>> {
        Box::pin(async move {
            if level <= self.view().format_level {
                return Ok(());
            }
            let (_, members) = self.machine.last_applied();
            let mut lacking: BTreeSet<NodeId> =
                members.nodes().map(|(node, _)| node.node()).collect();
            lacking.extend(self.nodes().keys());
            let supports = |node: &NodeId| {
                if *node == self.node {
                    level <= SUPPORTED_LEVEL
                } else {
                    peer_levels
                        .get(node)
                        .is_some_and(|levels| levels.contains(&level.0))
                }
            };
            lacking.retain(|node| {
                !supports(node) && !self.is_removed(*node) && !self.is_absent(*node)
            });
            if !lacking.is_empty() {
                return Err(RaiseLevelError::Unsupported(self.node_addresses(&lacking)));
            }
            self.propose(Command::RaiseFormatLevel { level }).await?;
            tracing::info!(%level, "raised the cluster's format level");
            Ok(())
        })
    }

    /// Starts a new deployment at the highest level that this node and all live peers support. Call
    /// this before proposing [`Command::Bootstrap`].
    ///
    /// # Errors
    ///
    /// Fails if the change was not confirmed.
    pub fn set_initial_format_level(
        &self,
        peer_levels: &BTreeMap<NodeId, RangeInclusive<u8>>,
    ) -> BoxFuture<'_, Result<Epoch, ProposeError>> {
        let newest = peer_levels
            .values()
            .map(|levels| FormatLevel(*levels.end()));
        let level = newest.fold(FormatLevel::NEWEST, Ord::min);
        self.propose(Command::RaiseFormatLevel { level })
    }

    /// Waits until a peer sends a log entry or snapshot that this release cannot read. It was not
    /// stored, and the view can never be current again, so the caller must stop the node.
    pub fn wait_too_new(&self) -> BoxFuture<'static, TooNew> {
        let mut too_new = self.machine.view.too_new.subscribe();
        Box::pin(async move {
            match too_new.wait_for(Option::is_some).await.map(|found| *found) {
                Ok(Some(error)) => error,
                _ => std::future::pending().await,
            }
        })
    }
}

#[cfg(test)]
mod tests;
