//! Connects the layout to the drive assignments and the leases (`docs/internals/layout.md`).

use drive::FormatLevel;
use layout::{Admission, Context, Layout, LayoutChange};
use types::{DriveNumber, Epoch, Slot};

use crate::command_error::CommandError;
use crate::replication::Replication;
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
        DriveNumber::all()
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
            grants: &Vec::from_iter(self.leases.iter().map(|lease| lease.grant_epoch)),
        };
        let namespaces = |layout: &Layout| (layout.namespace, layout.owning_namespace());
        let before = namespaces(&self.layout);
        let old_rows = |layout: &Layout| Some(layout.previous.as_ref()?.remaining.len());
        let old_rows_before = old_rows(&self.layout);
        self.layout.make_mut().apply(change, &context)?;
        // Every other row keeps a read quorum, and so its queue entries. Those of an abandoned row
        // may belong to keys that had left it.
        if matches!(change, LayoutChange::Remove { .. })
            && old_rows(&self.layout) < old_rows_before
            && self.format_level >= FormatLevel::V10
        {
            let record = Replication::record_lost_entries;
            (self.buckets).update_all(|bucket| bucket.update_replication(record));
        }
        let is_adopted = matches!(change, LayoutChange::Adopt(_));
        if is_adopted {
            // As after any restore, each drive records for itself whether it counts toward quorum.
            for drive in self.layout.holders() {
                self.assignments.entry(drive).or_insert(DriveAssignment {
                    drive: String::new(),
                    admitted_epoch: Epoch::ZERO,
                    in_quorum: true,
                    accept_stale: false,
                });
            }
        }
        // No lease spans a change in where its keys may be.
        if is_adopted || namespaces(&self.layout) != before {
            self.renew_leases(epoch, &Vec::from_iter(Slot::all()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use layout::Previous;
    use types::{NamespaceId, NodeId};

    use super::*;
    use crate::Command;
    use crate::replication::RemoteTarget;

    #[test]
    fn abandoning_an_old_row_marks_the_standby_as_incomplete() {
        let mut layout = Layout::new(2, 1, [1, 1, 2, 2].map(NodeId::new));
        layout.previous = Some(Previous {
            namespace: NamespaceId::new(1),
            width: 2,
            parity: 1,
            partitions: 1,
            rows: vec![layout.rows[1].clone(); layout.rows.len()],
            since: Epoch::ZERO,
            is_started: true,
            is_cancelled: false,
            remaining: [Slot::new(0)].into(),
            given_up: [].into(),
            moved: Default::default(),
        });
        let drives = layout.rows[1].drives.iter().copied().collect();
        layout.rows = vec![layout.rows[0].clone(); layout.rows.len()];
        let mut state = State {
            layout: layout.into(),
            format_level: FormatLevel::V10,
            ..State::default()
        };
        let create = Command::CreateBucket {
            name: "bucket".to_owned(),
            id: 7,
            created_ms: 0,
            object_lock: false,
        };
        state.apply(1, &create).unwrap();
        let config = r#"{"endpoint":"h","secure":true,"bucket":"b","health_check_secs":1,
            "credential":{"access_key":"a","secret_key":"s"},"is_plain_s3":false}"#;
        let standby = RemoteTarget::for_standby(1, serde_json::from_str(config).unwrap(), 0);
        let attach = |it: &mut Replication| it.standby = Some(standby.clone());
        (state.buckets).update_all(|bucket| bucket.update_replication(attach));
        let removal = LayoutChange::Remove {
            drives,
            are_destroyed: true,
        };
        state.change_layout(Epoch::new(0, 2), &removal).unwrap();
        let (_, bucket) = state.buckets.iter().next().unwrap();
        let standby = bucket.replication.as_ref().unwrap().target(1).unwrap();
        assert!(standby.scan.as_ref().unwrap().repeats && standby.missed.deletions);
    }
}
