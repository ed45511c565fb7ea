//! Joins the rows of each pool with the handles of its drives.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_state::{ChangeToken, Shared, State};
use drive::{Drive, Status};
use layout::Layout;
use membership::NodeDriveStatus;
use parking_lot::Mutex;
use placement::StorageClasses;
use server_telemetry::health::SetHealth;
use store::Store;

use crate::drives::discovery::Topology;
use crate::drives::drive_handle::DriveHandle;
use crate::drives::rows::{DistinctRow, PoolRows, drives_to_read};
use crate::drives::status::reported_status;

/// The rows of each pool's last layout, so that a probe does not derive them again.
#[derive(Default)]
pub(crate) struct RowCache(Mutex<BTreeMap<u16, CachedRows>>);

/// The token is `None` for a pool that has no layout yet.
type CachedRows = (Option<ChangeToken<Layout>>, Arc<PoolRows>);

impl RowCache {
    fn get(
        &self,
        pool: u16,
        layout: Option<&Shared<Layout>>,
        initial: impl FnOnce() -> Layout,
    ) -> Arc<PoolRows> {
        let token = layout.map(Shared::change_token);
        if let Some((_, rows)) = self.0.lock().get(&pool).filter(|cached| cached.0 == token) {
            return Arc::clone(rows);
        }
        let rows = Arc::new(match layout {
            Some(layout) => PoolRows::new(layout),
            None => PoolRows::new(&initial()),
        });
        self.0.lock().insert(pool, (token, Arc::clone(&rows)));
        rows
    }
}

/// The rows and drives of a pool.
pub struct PoolView {
    /// The pool number.
    pub number: u16,
    /// The erasure geometry of each storage class.
    pub classes: StorageClasses,
    /// The rows. A pending pool has those of a new layout.
    pub rows: Arc<PoolRows>,
    handles: BTreeMap<u16, Arc<DriveHandle>>,
}

impl Topology {
    /// Returns all listed pools, with the storage classes of the startup configuration.
    pub fn pool_views(&self, state: &State) -> Vec<PoolView> {
        let first_sets = self.sets().iter().filter(|set| set.id.1 == 0);
        let views = first_sets.map(|set| {
            let (number, classes) = (set.id.0, set.classes);
            let members = || self.pool_drives(number);
            let rows = self.row_cache.get(number, state.layouts.get(&number), || {
                let width = u8::try_from(classes.standard.drives()).unwrap_or(u8::MAX);
                Layout::new(width, members().map(|(_, handle)| handle.node().as_u64()))
            });
            let handles = members().map(|(drive, handle)| (drive, Arc::clone(handle)));
            PoolView {
                number,
                classes,
                handles: handles.collect(),
                rows,
            }
        });
        views.collect()
    }

    /// Like [`Self::pool_views`], but with the current storage class settings.
    pub(crate) fn current_pool_views(&self, state: &State, store: &Store) -> Vec<PoolView> {
        let mut pools = self.pool_views(state);
        for pool in &mut pools {
            pool.classes = store.classes(pool.number).unwrap_or(pool.classes);
        }
        pools
    }
}

impl PoolView {
    /// Returns the drives that have not been removed, with their numbers.
    pub fn drives(&self) -> impl Iterator<Item = (u16, &DriveHandle)> {
        self.handles
            .iter()
            .map(|(drive, handle)| (*drive, &**handle))
    }

    /// Returns the drives that are expected to be online.
    pub fn undrained_drives(&self) -> impl Iterator<Item = (u16, &DriveHandle)> {
        self.drives()
            .filter(|(drive, _)| !self.rows.is_drained(*drive))
    }

    /// Returns the drives that have a position in any row.
    pub fn data_drives(&self) -> impl Iterator<Item = &DriveHandle> {
        self.drives()
            .filter_map(|(drive, handle)| self.rows.holds_data(drive).then_some(handle))
    }

    /// Returns the status of each drive, by number.
    pub(crate) fn statuses(&self, status: impl Fn(&DriveHandle) -> Status) -> Vec<Status> {
        index_by_number(self.drives().map(|(drive, handle)| (drive, status(handle))))
    }

    /// Selects this pool's drives from `reports`, by number.
    pub fn reports<'a>(
        &self,
        reports: &'a [NodeDriveStatus],
    ) -> BTreeMap<u16, &'a NodeDriveStatus> {
        let members = reports.iter().filter(|report| report.pool == self.number);
        members
            .map(|report| (self.rows.number_of(report.set, report.index), report))
            .collect()
    }

    /// Returns the health of the rows as the nodes that own their drives report it, whether or not
    /// this node can reach them. Ignores free space, and counts no drive as local.
    pub fn reported_health(&self, reports: &[NodeDriveStatus]) -> Vec<SetHealth> {
        let reports = self.reports(reports).into_iter();
        let statuses =
            index_by_number(reports.map(|(drive, report)| (drive, reported_status(report))));
        self.rows
            .health(self.number, self.classes.standard, &statuses, None)
    }

    /// Returns whether every row can be read.
    pub(crate) fn is_readable(&self) -> bool {
        self.can_read(self.rows.iter(), None)
    }

    /// Returns whether every row of a drive can be read without it.
    pub(crate) fn can_rebuild(&self, drive: u16) -> bool {
        let rows = self
            .rows
            .iter()
            .filter(|row| row.drives().any(|member| member == drive));
        self.can_read(rows, Some(drive))
    }

    fn can_read<'a>(
        &self,
        mut rows: impl Iterator<Item = &'a DistinctRow>,
        without: Option<u16>,
    ) -> bool {
        let statuses = self.statuses(DriveHandle::status);
        let votes = |drive| {
            let status = statuses.get(usize::from(drive));
            Some(drive) != without
                && matches!(
                    status,
                    Some(Status::Online | Status::Full | Status::ReadOnly)
                )
        };
        rows.all(|row| row.count_voters(votes) >= drives_to_read(self.classes.standard))
    }

    /// Returns a pool without handles.
    #[cfg(test)]
    pub(crate) fn of_layout(number: u16, layout: &Layout) -> Self {
        Self {
            number,
            classes: StorageClasses::new(layout.width.into(), None, None).unwrap(),
            rows: Arc::new(PoolRows::new(layout)),
            handles: BTreeMap::new(),
        }
    }
}

/// Lists statuses that are ordered by drive number, and marks the gaps as offline.
fn index_by_number(drives: impl Iterator<Item = (u16, Status)>) -> Vec<Status> {
    let mut statuses = Vec::new();
    for (drive, status) in drives {
        statuses.resize_with(drive.into(), || Status::Offline("unknown".into()));
        statuses.push(status);
    }
    statuses
}
