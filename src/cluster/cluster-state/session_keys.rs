//! The keys that sign session tokens. A new key is added when a session is requested and the newest
//! key is a day old.

use std::collections::BTreeMap;
use std::sync::Arc;

use auth::SessionKey;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use types::Timestamp;

use crate::command::Command;
use crate::command_error::CommandError;
use crate::error::ProposeError;
use crate::handle::ClusterState;

const DAY_MS: u64 = 86_400_000;
/// Number of keys that are kept. Keys are at least a day apart, so an evicted key has signed
/// nothing for a year, the maximum session duration. Eviction is by count instead of age, so that a
/// clock that is far ahead cannot invalidate sessions.
const KEYS_MAX: usize = 368;

/// The valid session signing keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionKeys {
    /// Keys by ID, which is the epoch of the entry that added the key.
    keys: BTreeMap<u64, SessionKey>,
    /// When the next key is due, in Unix milliseconds.
    due_ms: u64,
}

impl SessionKeys {
    /// Returns the key with this ID.
    pub fn get(&self, id: u64) -> Option<&SessionKey> {
        self.keys.get(&id)
    }

    /// Whether `id` is newer than all known keys, so that this node may not have applied it yet.
    pub fn may_be_unreplicated(&self, id: u64) -> bool {
        self.keys.range(id..).next().is_none()
    }

    fn newest(&self) -> Option<(u64, SessionKey)> {
        let (id, key) = self.keys.last_key_value()?;
        Some((*id, key.clone()))
    }

    /// Discards all keys. The next request for a session adds a new one.
    pub(crate) fn revoke_all(&mut self) -> Result<(), CommandError> {
        *self = Self::default();
        Ok(())
    }

    /// Adds a key if one is due. Of several concurrent proposals, the first wins.
    pub(crate) fn add(
        &mut self,
        key: &SessionKey,
        epoch: u64,
        now_ms: u64,
    ) -> Result<(), CommandError> {
        if now_ms < self.due_ms {
            return Err(CommandError::Conflict);
        }
        self.keys.insert(epoch, key.clone());
        self.due_ms = now_ms.saturating_add(DAY_MS);
        if self.keys.len() > KEYS_MAX {
            self.keys.pop_first();
        }
        Ok(())
    }
}

impl ClusterState {
    /// Returns the current signing key and its ID.
    ///
    /// Only the first key is awaited. Later rotations run in the background, so sessions can be
    /// issued without a Raft quorum.
    ///
    /// # Errors
    ///
    /// Fails if no key exists and none can be committed.
    pub fn session_key(
        self: &Arc<Self>,
        now: Timestamp,
    ) -> BoxFuture<'_, Result<(u64, SessionKey), ProposeError>> {
        Box::pin(async move {
            let keys = self.view().session_keys.clone();
            let Some(newest) = keys.newest() else {
                self.add_session_key(now).await?;
                let first = self.view().session_keys.newest();
                return first.ok_or(CommandError::Conflict.into());
            };
            if now.as_millis() >= keys.due_ms
                && let Ok(permit) = Arc::clone(&self.session_key_rotation).try_acquire_owned()
            {
                let cluster_state = Arc::clone(self);
                tokio::spawn(async move {
                    if let Err(error) = cluster_state.add_session_key(now).await {
                        tracing::warn!(%error, "failed to rotate the session signing key");
                    }
                    drop(permit);
                });
            }
            Ok(newest)
        })
    }

    async fn add_session_key(&self, now: Timestamp) -> Result<(), ProposeError> {
        let mut bytes = zeroize::Zeroizing::new([0; 32]);
        let filled = getrandom::fill(&mut *bytes);
        filled.map_err(|error| ProposeError::Unavailable(error.to_string()))?;
        let command = Command::AddSessionKey {
            key: SessionKey::new(*bytes),
            now_ms: now.as_millis(),
        };
        match self.propose(command).await {
            Ok(_) | Err(ProposeError::Rejected(CommandError::Conflict)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_one_key_per_day_and_evicts_after_a_year() {
        let mut keys = SessionKeys::default();
        let key = SessionKey::new([1; 32]);
        for day in 0..=367 {
            assert!(keys.may_be_unreplicated(day));
            keys.add(&key, day, day * DAY_MS).unwrap();
            let early = keys.add(&key, 1000, (day + 1) * DAY_MS - 1);
            assert_eq!(early, Err(CommandError::Conflict));
        }
        assert!(keys.get(0).is_some());
        keys.add(&key, 368, u64::MAX).unwrap();
        assert!(keys.get(0).is_none() && !keys.may_be_unreplicated(0));
        assert!(
            keys.get(1).is_some(),
            "a clock jump must not evict more keys"
        );
    }
}
