//! What the cluster state shows about the data that a rebuilding position may have lost (commit
//! rule 3c, recovery read).

use drive::{Drive, Fence, FormatLevel, Status};
use quorum::{AbsenceProof, Sources};
use types::Epoch;

use crate::set::ErasureSet;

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
        let drive = &row.members[drive_index];
        let admission = drive.admission();
        // A response to an outdated request may precede a merge, or come from an earlier drive.
        if row.status(drive_index) != Status::Rebuilding
            || row.fence.max(admission.epoch) > fence.epoch
        {
            return AbsenceProof::changing();
        }
        if drive.status() == Status::Rebuilding
            && (admission.in_quorum || admission.epoch == Epoch::ZERO)
        {
            // The cluster state does not know of this loss yet.
            return AbsenceProof::NONE;
        }
        // A restored cluster state lacks the admissions and moves that followed its backup.
        let generation = Epoch::new(fence.epoch.generation(), 0);
        let admitted = admission.epoch.max(generation);
        let Some(handover) = row.handovers.get(&drive_index) else {
            return AbsenceProof::admitted(admitted);
        };
        let intact_since = handover
            .sources
            .iter()
            .try_fold(Epoch::default(), |all, source| {
                Some(all.max(self.member(*source).intact_since()?))
            });
        let sources = match intact_since {
            Some(since) if handover.is_merged => Sources::Merged(since),
            Some(since) if handover.can_merge => Sources::Awaited(since),
            _ => Sources::Gone,
        };
        AbsenceProof::moved(admitted, handover.since, sources)
    }
}
