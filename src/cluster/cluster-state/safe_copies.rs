//! What keeps a copy of the identities from granting more than its source: changes that apply
//! together, and the record of which restrictions a standby site has.

use drive::FormatLevel;
use serde::{Deserialize, Serialize};
use types::Epoch;

use crate::buckets::BucketSetting;
use crate::command::Command;
use crate::command_error::CommandError;
use crate::identities::IdentityChange;
use crate::sites::SiteChange;
use crate::state::State;

/// How current the users and access settings of a standby site are. Kept from format level 10.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyAccess {
    /// The epoch of the latest change that may have taken access away.
    pub changed: Epoch,
    /// The latest copy.
    pub copied: AccessCopy,
}

/// A copy after which the standby granted no more than the primary did at its start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessCopy {
    /// [`StandbyAccess::changed`] at its start.
    pub epoch: Epoch,
    /// When it started, in Unix milliseconds.
    pub started_ms: u64,
    /// Whether the primary has turned on the standby's `limits block_public_access`.
    pub has_blocked: bool,
}

impl StandbyAccess {
    pub(crate) fn is_initial(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether the standby may lack a restriction.
    pub fn is_behind(&self) -> bool {
        self.changed > self.copied.epoch
    }
}

impl Command {
    /// Returns whether the command is small enough for one Raft entry, with room for its wrappers.
    pub fn fits_in_entry(&self) -> bool {
        let len_max = crate::transport::MESSAGE_LEN_MAX - (64 << 10);
        serde_json::to_vec(self).is_ok_and(|text| text.len() <= len_max)
    }
}

impl State {
    /// Passes each change to `apply`, and undoes all of them if one fails.
    pub(crate) fn apply_together(
        &mut self,
        changes: &[IdentityChange],
        now_ms: u64,
        apply: &dyn Fn(&mut Self, &Command) -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        let mut draft = self.clone();
        for change in changes.iter().cloned() {
            apply(&mut draft, &Command::Identity { change, now_ms })?;
        }
        *self = draft;
        Ok(())
    }

    /// Updates [`StandbyAccess::changed`] after `command` was applied.
    pub(crate) fn note_access_change(&mut self, command: &Command, epoch: Epoch) {
        let is_kept = self.format_level >= FormatLevel::V10;
        let Some(site) = self.sites.standby.as_mut().filter(|_| is_kept) else {
            return;
        };
        match command {
            Command::Identity {
                change: IdentityChange::RecordLdapLookups { .. },
                ..
            } => {}
            // The former primary is the origin of everything so far.
            Command::Sites(SiteChange::LinkToPrimary { .. }) if site.was_equal => {
                site.access.changed = epoch;
                site.access.copied.epoch = epoch;
            }
            Command::Identity { .. }
            | Command::Settings { .. }
            | Command::SetBucketPolicy { .. }
            | Command::SetBucketSetting {
                setting:
                    BucketSetting::PublicAccessBlock(_)
                    | BucketSetting::Ownership(_)
                    | BucketSetting::PublicAcl(_),
                ..
            }
            | Command::SetRoot { .. }
            | Command::RotateSecret(_)
            | Command::RaiseFormatLevel { .. }
            | Command::Sites(SiteChange::SetStandby(_) | SiteChange::LinkToPrimary { .. }) => {
                site.access.changed = epoch;
            }
            _ => {}
        }
    }

    pub(crate) fn confirm_access(
        &mut self,
        standby: u64,
        copied: AccessCopy,
    ) -> Result<(), CommandError> {
        let site = self.sites.standby.as_mut();
        let site =
            site.filter(|site| site.id == standby && site.access.copied.epoch <= copied.epoch);
        site.ok_or(CommandError::Conflict)?.access.copied = copied;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::credential::Credential;
    use crate::limits::{Limits, Principal};

    fn add_user(name: &str) -> IdentityChange {
        let credential = Credential {
            access_key: name.to_owned(),
            secret_key: "secret".to_owned(),
        };
        let enabled = true;
        IdentityChange::SetUser {
            credential,
            enabled,
        }
    }

    fn apply(state: &mut State, changes: Vec<IdentityChange>, state_bytes: u64) -> bool {
        let command = Command::IdentityBatch { changes, now_ms: 1 };
        let command = Command::Limited {
            principal: Principal::Administrator,
            limits: Limits {
                state_bytes,
                ..Limits::default()
            },
            command: Box::new(command.with_level()),
        };
        state.apply(5, &command).is_ok()
    }

    #[test]
    fn batch_applies_completely_or_not_at_all() {
        let mut state = State::default();
        let users = || vec![add_user("ann"), add_user("bob")];
        assert!(!apply(&mut state, users(), u64::MAX), "below level 10");
        state.raise_level(FormatLevel::V10);
        let before = state.clone();
        let mut failing = users();
        failing.push(IdentityChange::RemoveUser { name: "cy".into() });
        assert!(!apply(&mut state, failing, u64::MAX));
        assert_eq!(state, before);

        assert!(apply(&mut state, users(), u64::MAX));
        let size = state.size();
        assert_eq!(state.identities.users.len(), 2);
        state = before.clone();
        assert!(!apply(&mut state, users(), size - 1), "over the limit");
        assert_eq!(state, before);
    }
}
