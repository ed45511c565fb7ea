//! The controls of background jobs, and the checkpoints of those that move between nodes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use stored_types::jobs::{ControlChange, JobControls};
use types::NamespaceId;

use crate::parity::{ParityChange, StoredParity};

/// The replicated state of background jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Jobs {
    /// The operators' settings.
    pub controls: JobControls,
    /// The positions of unfinished passes: at most one per kind of job and erasure set. Names and
    /// values are opaque to this crate.
    pub checkpoints: BTreeMap<String, String>,
    /// The parity of stored versions, by namespace.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parity: BTreeMap<NamespaceId, StoredParity>,
}

/// A change to [`Jobs`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobsChange {
    /// Changes a control.
    Control(ControlChange),
    /// Changes the stored parity of a namespace.
    Parity(NamespaceId, ParityChange),
    /// Replaces a checkpoint.
    Checkpoint {
        /// Its name.
        name: String,
        /// The new value, or `None` to remove it.
        value: Option<String>,
    },
}

impl Jobs {
    pub(crate) fn is_initial(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn apply(&mut self, change: &JobsChange, generation: u16) {
        match change {
            JobsChange::Control(change) => self.controls.apply(*change),
            JobsChange::Parity(namespace, change) => self
                .parity
                .entry(*namespace)
                .or_default()
                .apply(*change, generation),
            JobsChange::Checkpoint { name, value } => {
                match value {
                    Some(value) => self.checkpoints.insert(name.clone(), value.clone()),
                    None => self.checkpoints.remove(name),
                };
            }
        }
    }
}
