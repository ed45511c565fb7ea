//! What the cluster state shows about the data that a rebuilding position may have lost (commit
//! rule 3c, recovery read).

use drive::{Drive, Fence, FormatLevel, Status};
use layout::Admission;
use quorum::{AbsenceProof, Sources};
use types::Epoch;

use crate::set::ErasureSet;
use crate::set::gate::GatedDrive;

impl ErasureSet {
    /// Returns what a position's response to a read with this fence proves, if it is not a vote.
    /// Call it after the response has arrived.
    pub(super) fn absence_proof(&self, drive_index: usize, fence: Option<Fence>) -> AbsenceProof {
        // A node at a lower level may merge without fencing, or serve reads after a further loss.
        let is_supported = || self.services.bucket_state.format_level() >= FormatLevel::V10;
        let Some(fence) = fence.filter(|_| is_supported()) else {
            return AbsenceProof::NONE;
        };
        let row = self.row();
        let drive = &row.members[drive_index].drive;
        let admission = *drive.admission.lock();
        // A response to an outdated request may precede a merge, or come from an earlier drive.
        if row.status(drive_index) != Status::Rebuilding
            || row.fence.max(Epoch::from_u64(admission.epoch)) > fence.epoch
        {
            return AbsenceProof::changing();
        }
        if drive.status() == Status::Rebuilding && (admission.in_quorum || admission.epoch == 0) {
            // The cluster state does not know of this loss yet.
            return AbsenceProof::NONE;
        }
        // A restored cluster state lacks the admissions and moves that followed its backup.
        let generation = Epoch::new(fence.epoch.generation(), 0);
        let admitted = Epoch::from_u64(admission.epoch).max(generation);
        let Some(handover) = row.handovers.get(&drive_index) else {
            return AbsenceProof::admitted(admitted);
        };
        let intact_since = handover
            .sources
            .iter()
            .try_fold(Epoch::default(), |all, source| {
                Some(all.max(self.member(*source).drive.intact_since()?))
            });
        let sources = match intact_since {
            Some(since) if handover.is_merged => Sources::Merged(since),
            Some(since) if handover.can_merge => Sources::Awaited(since),
            _ => Sources::Gone,
        };
        AbsenceProof::moved(admitted, handover.since, sources)
    }
}

impl GatedDrive {
    /// Records the drive's admission, unless a later one is known.
    pub(crate) fn set_admission(&self, admission: Admission) {
        let mut known = self.admission.lock();
        if admission.epoch >= known.epoch {
            *known = admission;
        }
    }

    /// Returns whether the drive has lost data that no admission covers yet.
    pub(crate) fn awaits_admission(&self) -> bool {
        self.status() == Status::Rebuilding && self.admission.lock().in_quorum
    }

    /// Returns the epoch since which the drive has lost no data. A rebuilding drive has none, since
    /// a further loss would not change its status.
    fn intact_since(&self) -> Option<Epoch> {
        let admission = *self.admission.lock();
        (admission.in_quorum && self.status() != Status::Rebuilding)
            .then_some(Epoch::from_u64(admission.epoch))
    }
}
