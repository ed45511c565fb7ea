//! Stores the positions of jobs as JSON.
//!
//! A checkpoint may be lost, unreadable or outdated. The job then starts with the default value or
//! repeats work.

use admin_types::jobs::JobKind;
use cluster_state::{ClusterState, Command, JobsChange};
use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use store::{PartitionId, Store};

use crate::runner::JobError;

/// How far a pass over the drives' indexes has come. The default means that none is unfinished.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct IndexPosition {
    pub(crate) position: Option<Vec<u8>>,
    pub(crate) done: u64,
}

impl IndexPosition {
    /// `position` is `None` between passes.
    pub(crate) fn new(position: Option<Vec<u8>>, done: u64) -> Self {
        match done {
            1.. if position.is_some() => Self { position, done },
            _ => Self::default(),
        }
    }
}

/// A checkpoint on this node's drives, for work that stays on the node. It needs no Raft quorum.
pub struct LocalCheckpoint<T> {
    key: String,
    value: T,
    /// Counts the writes. A drive that was offline or full has a lower number.
    sequence: u64,
    /// Whether no drive stored the last write.
    is_unsaved: bool,
}

impl<T: Default + PartialEq + Serialize + DeserializeOwned + Send> LocalCheckpoint<T> {
    /// Reads the checkpoint with this metadata key, which must not be a prefix of another.
    pub fn load<'a>(store: &'a Store, key: &'a str) -> BoxFuture<'a, Self> {
        Box::pin(async move {
            let copies = store.load_checkpoint_copies(key).await;
            let (sequence, value) = copies
                .iter()
                .filter_map(|json| serde_json::from_slice::<(u64, T)>(json).ok())
                .max_by_key(|(sequence, _)| *sequence)
                .unwrap_or_default();
            Self {
                key: key.to_owned(),
                value,
                sequence,
                is_unsaved: false,
            }
        })
    }

    /// Returns the value that was last loaded or saved.
    pub fn get(&self) -> &T {
        &self.value
    }

    /// Writes `value`, unless it is unchanged.
    ///
    /// # Errors
    ///
    /// Fails if no drive stored it. [`Self::get`] returns it nevertheless.
    pub fn save<'a>(
        &'a mut self,
        store: &'a Store,
        value: T,
    ) -> BoxFuture<'a, Result<(), JobError>> {
        Box::pin(async move {
            if value == self.value && !self.is_unsaved {
                return Ok(());
            }
            self.sequence += 1;
            let json = serde_json::to_vec(&(self.sequence, &value))?;
            self.value = value;
            // The caller may cancel the write.
            self.is_unsaved = true;
            self.is_unsaved = !store.save_checkpoint(&self.key, json).await;
            if self.is_unsaved {
                return Err("all drives of this node are offline or full".into());
            }
            Ok(())
        })
    }
}

/// A checkpoint in the cluster state, for work on an erasure set that any node can take over.
pub(crate) struct SetCheckpoint<'a> {
    cluster_state: &'a ClusterState,
    name: String,
}

impl<'a> SetCheckpoint<'a> {
    /// `set` is one of [`store::Expirer::assigned_sets`].
    pub(crate) fn new(cluster_state: &'a ClusterState, kind: JobKind, set: PartitionId) -> Self {
        Self {
            cluster_state,
            name: format!("{kind}/{}", u32::from(set)),
        }
    }

    pub(crate) fn load<T: Default + DeserializeOwned>(&self) -> T {
        let value = self
            .stored()
            .and_then(|json| serde_json::from_str(&json).ok());
        value.unwrap_or_default()
    }

    /// Replaces the value, unless it is unchanged. The default value is not stored.
    pub(crate) async fn save<T: Default + PartialEq + Serialize>(
        self,
        value: &T,
    ) -> Result<(), JobError> {
        let value = (*value != T::default())
            .then(|| serde_json::to_string(value))
            .transpose()?;
        if value != self.stored() {
            let change = JobsChange::Checkpoint {
                name: self.name,
                value,
            };
            self.cluster_state.propose(Command::Jobs(change)).await?;
        }
        Ok(())
    }

    fn stored(&self) -> Option<String> {
        self.cluster_state
            .view()
            .jobs
            .checkpoints
            .get(&self.name)
            .cloned()
    }
}
