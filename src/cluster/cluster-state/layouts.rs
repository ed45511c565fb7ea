//! Connects the layout to the drive assignments and the leases (decisions 0103 and 0106).

use layout::{Admission, Context, Layout, LayoutChange};
use types::{Epoch, Slot};

use crate::command_error::CommandError;
use crate::state::{DriveAssignment, State};

impl State {
    /// Returns the admission of each drive. A drive that has never been admitted does not vote.
    pub fn admissions(&self) -> Vec<Admission> {
        let admission = |drive| {
            let assigned = self.assignments.get(&drive);
            assigned.map_or_else(Admission::default, |assigned| Admission {
                epoch: assigned.admitted_epoch,
                in_quorum: assigned.in_quorum,
            })
        };
        (0..)
            .take(self.layout.drives.len())
            .map(admission)
            .collect()
    }

    pub(crate) fn change_layout(
        &mut self,
        epoch: Epoch,
        change: &LayoutChange,
    ) -> Result<(), CommandError> {
        let context = Context {
            epoch,
            admissions: &self.admissions(),
            grants: &Vec::from_iter(self.leases.iter().map(|lease| lease.epoch().as_u64())),
        };
        let namespaces = |layout: &Layout| (layout.namespace, layout.owning_namespace());
        let before = namespaces(&self.layout);
        self.layout.make_mut().apply(change, &context)?;
        let is_adopted = matches!(change, LayoutChange::Adopt(_));
        if is_adopted {
            // As after any restore, each drive records for itself whether it counts toward quorum.
            for drive in self.layout.holders() {
                self.assignments.entry(drive).or_insert(DriveAssignment {
                    drive: String::new(),
                    admitted_epoch: 0,
                    in_quorum: true,
                    accept_stale: false,
                });
            }
        }
        // No lease spans a change in where its keys may be (decision 0010).
        if is_adopted || namespaces(&self.layout) != before {
            self.renew_leases(epoch, &Vec::from_iter(0..Slot::COUNT));
        }
        Ok(())
    }
}
