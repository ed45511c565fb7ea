//! Cluster-wide runtime settings and their history. The text is opaque to this crate.

use std::fmt;

use drive::FormatLevel;
use serde::{Deserialize, Serialize};

use crate::command_error::CommandError;

/// Number of revisions kept in the history.
const HISTORY_MAX: usize = 20;
/// Maximum size of the history's texts in bytes. Below format level 10, it is never reached.
const HISTORY_LEN_MAX: usize = 4 << 20;

/// The current settings and their history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct Settings {
    /// The revision in effect.
    pub current: Revision,
    /// Recent revisions, oldest first.
    pub history: Vec<Revision>,
}

/// One revision of the settings. `Debug` omits the text, which may contain secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct Revision {
    /// The epoch of the entry that created the revision, or 0 if nothing was ever set.
    pub id: u64,
    /// The creation time in Unix milliseconds. Informational only.
    pub since_ms: u64,
    /// The settings in their text format.
    pub text: String,
}

impl fmt::Debug for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Revision")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

/// A change of settings. Variants are only ever added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettingsChange {
    /// Replaces the settings. The `id` must be that of the current revision (compare-and-swap).
    Set(Revision),
    /// Removes one revision from the history, or all if `None`.
    ClearHistory(Option<u64>),
}

impl Settings {
    /// Returns the maximum size of one revision in bytes. A revision is one log entry.
    pub fn text_len_max(level: FormatLevel) -> usize {
        if level >= FormatLevel::V10 {
            1 << 20
        } else {
            16 << 10
        }
    }

    pub(crate) fn apply(
        &mut self,
        change: &SettingsChange,
        id: u64,
        now_ms: u64,
        level: FormatLevel,
    ) -> Result<(), CommandError> {
        match change {
            SettingsChange::Set(new) if new.id != self.current.id => Err(CommandError::Conflict),
            SettingsChange::Set(new) if new.text.len() > Self::text_len_max(level) => {
                Err(CommandError::Full)
            }
            SettingsChange::Set(new) => {
                self.current = Revision {
                    id,
                    since_ms: now_ms,
                    text: new.text.clone(),
                };
                self.history.push(self.current.clone());
                let mut len = 0;
                let newest = self.history.iter().rev().take(HISTORY_MAX);
                let kept = newest.take_while(|revision| {
                    len += revision.text.len();
                    len <= HISTORY_LEN_MAX
                });
                let extra = self.history.len() - kept.count();
                self.history.drain(..extra);
                Ok(())
            }
            SettingsChange::ClearHistory(None) => {
                self.history.clear();
                Ok(())
            }
            SettingsChange::ClearHistory(Some(id)) => {
                let len_before = self.history.len();
                self.history.retain(|revision| revision.id != *id);
                let removed = self.history.len() < len_before;
                removed.then_some(()).ok_or(CommandError::NoSuchRevision)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEVEL: FormatLevel = FormatLevel::V10;

    fn set(replaces: u64, text: &str) -> SettingsChange {
        SettingsChange::Set(Revision {
            id: replaces,
            since_ms: 0,
            text: text.to_owned(),
        })
    }

    #[test]
    fn only_one_of_two_concurrent_changes_applies() {
        let mut settings = Settings::default();
        settings.apply(&set(0, "a"), 7, 1, LEVEL).unwrap();
        assert_eq!(
            settings.apply(&set(0, "b"), 8, 2, LEVEL),
            Err(CommandError::Conflict)
        );
        settings.apply(&set(7, "b"), 9, 3, LEVEL).unwrap();
        assert_eq!(
            (settings.current.text.as_str(), settings.current.since_ms),
            ("b", 3)
        );
    }

    #[test]
    fn size_limit_depends_on_the_format_level() {
        for (level, max) in [(FormatLevel::BASELINE, 16 << 10), (LEVEL, 1 << 20)] {
            let apply = |len| Settings::default().apply(&set(0, &"x".repeat(len)), 1, 1, level);
            assert_eq!(apply(max), Ok(()));
            assert_eq!(apply(max + 1), Err(CommandError::Full));
        }
    }

    #[test]
    fn history_keeps_recent_revisions_until_cleared() {
        let mut settings = Settings::default();
        for id in 1..=HISTORY_MAX as u64 + 5 {
            settings.apply(&set(id - 1, "a"), id, 1, LEVEL).unwrap();
        }
        let history_ids = |settings: &Settings| -> Vec<u64> {
            settings
                .history
                .iter()
                .map(|revision| revision.id)
                .collect()
        };
        assert_eq!(history_ids(&settings), (6..=25).collect::<Vec<_>>());
        let clear = SettingsChange::ClearHistory(Some(6));
        settings.apply(&clear, 30, 1, LEVEL).unwrap();
        let again = settings.apply(&clear, 31, 1, LEVEL);
        assert_eq!(again, Err(CommandError::NoSuchRevision));
        settings
            .apply(&SettingsChange::ClearHistory(None), 32, 1, LEVEL)
            .unwrap();
        assert_eq!((history_ids(&settings), settings.current.id), (vec![], 25));
    }

    #[test]
    fn debug_output_omits_settings_text() {
        let output = format!("{:?}", set(1, "client_secret=hush"));
        assert!(!output.contains("hush"), "{output}");
    }
}
