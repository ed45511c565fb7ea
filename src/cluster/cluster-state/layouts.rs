//! Connects the layouts of the pools to the drive assignments (decision 0103).

use std::collections::BTreeMap;

use layout::{Admission, Context, Layout, LayoutChange, LayoutError};
use types::Epoch;

use crate::command_error::CommandError;
use crate::state::{DriveAssignment, State};

impl State {
    /// Returns the admission of each drive in a pool's layout. A drive that has never been
    /// admitted does not vote.
    pub fn admissions(&self, pool: u16) -> Vec<Admission> {
        let Some(layout) = self.layouts.get(&pool) else {
            return Vec::new();
        };
        let admission = |drive| {
            let (set, index) = layout.address_of(drive);
            let assigned = self.assignments.get(&(pool, set, index));
            assigned.map_or_else(Admission::default, |assigned| Admission {
                epoch: assigned.admitted_epoch,
                in_quorum: assigned.in_quorum,
            })
        };
        (0..).take(layout.drives.len()).map(admission).collect()
    }

    pub(crate) fn insert_layouts(&mut self, layouts: &BTreeMap<u16, Layout>, revision: Epoch) {
        for (pool, layout) in layouts {
            let layout = Layout {
                revision: revision.as_u64(),
                ..layout.clone()
            };
            self.layouts.insert(*pool, layout.into());
        }
    }

    pub(crate) fn change_layout(
        &mut self,
        epoch: Epoch,
        pool: u16,
        change: &LayoutChange,
    ) -> Result<(), CommandError> {
        let admissions = &self.admissions(pool);
        let layout = self
            .layouts
            .get_mut(&pool)
            .ok_or(LayoutError::Malformed)?
            .make_mut();
        layout.apply(change, &Context { epoch, admissions })?;
        if matches!(change, LayoutChange::Adopt(_)) {
            // As after any restore, each drive records for itself whether it counts toward quorum.
            let counts = (0..).zip(layout.position_counts());
            for (drive, _) in counts.filter(|(_, count)| *count > 0) {
                let (set, index) = layout.address_of(drive);
                self.assignments
                    .entry((pool, set, index))
                    .or_insert(DriveAssignment {
                        drive: String::new(),
                        admitted_epoch: 0,
                        in_quorum: true,
                        accept_stale: false,
                    });
            }
        }
        Ok(())
    }
}
