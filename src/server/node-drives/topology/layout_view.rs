//! Joins the rows of the layout with the handles of its drives.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_state::{ChangeToken, Shared, State};
use drive::{Drive, Status};
use health::{DriveState, LayoutRows};
use layout::Layout;
use parking_lot::Mutex;
use placement::{ConfiguredParity, StorageClasses};
use types::DriveNumber;

use crate::drive_handle::DriveHandle;
use crate::topology::Topology;

/// The rows of the last layout, so that a probe does not derive them again.
#[derive(Default)]
pub(crate) struct RowCache(Mutex<Option<(CacheKey, Arc<LayoutRows>)>>);

type CacheKey = (ChangeToken<Layout>, ConfiguredParity);

impl RowCache {
    fn get(&self, layout: &Shared<Layout>, parity: ConfiguredParity) -> Arc<LayoutRows> {
        let key = (layout.change_token(), parity);
        if let Some((_, rows)) = self.0.lock().as_ref().filter(|cached| cached.0 == key) {
            return Arc::clone(rows);
        }
        let rows = Arc::new(LayoutRows::new(layout, parity));
        *self.0.lock() = Some((key, Arc::clone(&rows)));
        rows
    }
}

/// The rows and drives of the deployment.
pub struct LayoutView {
    /// The erasure geometry of each storage class at the current width.
    pub classes: StorageClasses,
    /// The rows.
    pub rows: Arc<LayoutRows>,
    handles: BTreeMap<DriveNumber, Arc<DriveHandle>>,
}

impl Topology {
    /// Returns the layout in `state`, with the handles of its drives.
    pub fn layout_view(&self, state: &State, parity: ConfiguredParity) -> LayoutView {
        LayoutView {
            classes: state.layout.classes(parity),
            rows: self.row_cache.get(&state.layout, parity),
            handles: self
                .handles()
                .map(|handle| (handle.number(), Arc::clone(handle)))
                .collect(),
        }
    }
}

impl LayoutView {
    /// Returns the drives that have not been removed, with their numbers.
    pub fn drives(&self) -> impl Iterator<Item = (DriveNumber, &DriveHandle)> {
        self.handles
            .iter()
            .map(|(drive, handle)| (*drive, &**handle))
    }

    /// Returns the drives that are expected to be online.
    pub fn undrained_drives(&self) -> impl Iterator<Item = (DriveNumber, &DriveHandle)> {
        self.drives()
            .filter(|(drive, _)| !self.rows.is_drained(*drive))
    }

    /// Returns the state of each drive, by number. Removed drives are offline.
    pub fn states(&self) -> Vec<DriveState> {
        let mut states = Vec::new();
        for (drive, handle) in self.drives() {
            states.resize(drive.index(), DriveState::Offline);
            states.push(match handle.status() {
                Status::Online => DriveState::Online,
                Status::Rebuilding => DriveState::Rebuilding,
                Status::Full => DriveState::Full,
                Status::ReadOnly => DriveState::ReadOnly,
                Status::Offline(_) => DriveState::Offline,
            });
        }
        states
    }

    /// Returns whether every row can be read.
    pub(crate) fn is_readable(&self) -> bool {
        self.rows.is_readable(&self.states())
    }

    /// Returns whether every row of a drive can be read without it.
    pub(crate) fn can_rebuild(&self, drive: DriveNumber) -> bool {
        self.rows.can_rebuild(&self.states(), drive)
    }
}
