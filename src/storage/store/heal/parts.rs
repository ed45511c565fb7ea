//! Heals multipart versions. Each part was committed separately, so parts can differ in their
//! geometry and in the drives that lack them.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorum::{DecidedRecord, DriveMask, HealPlan, ShardHealth};
use types::{DataLocation, Geometry, RecordKind};

use crate::commit::rewrite::rebuild_shard_files;
use crate::commit::{CommitPayload, replicate_record};
use crate::error::Error;
use crate::heal::{HealMode, HealTarget};
use crate::record::metadata::{Extent, ObjectMetadata};
use crate::set::DriveResponses;
use crate::set::leaseholder::Lease;
use crate::set::repair_budget::OPEN_EXTENTS;
use crate::shards::unstage::UnsentFiles;

/// The result of checking and repairing one version.
#[derive(Default)]
pub(crate) struct VersionRepair {
    /// All drives have the record and a valid shard of each part.
    pub(crate) healthy: bool,
    /// Some part has fewer good shards than needed, even if all offline drives return.
    pub(crate) lost: bool,
    /// Too few shards are readable now, but offline drives may hold enough.
    pub(crate) unavailable: bool,
    /// The number of replicas that were rewritten.
    pub(crate) repaired: u64,
    /// The drives that lack the record or a recoverable part.
    pub(crate) stale: DriveMask,
}

impl VersionRepair {
    pub(crate) fn is_readable(&self) -> bool {
        !self.lost && !self.unavailable
    }
}

/// The state that the concurrent repairs of a version's parts share.
#[derive(Default)]
struct PartsProgress {
    /// Held while a part is checked, which reads from all drives.
    check_turn: tokio::sync::Mutex<()>,
    /// The drives that failed to stage a part. No sources are read for their later parts.
    failed: Mutex<DriveMask>,
}

/// The result of checking one part and staging its missing files.
struct PartRepair {
    extent: Extent,
    /// Its shards before the repair, by drive index.
    state: Vec<ShardHealth>,
    plan: HealPlan,
    /// The drives on which its file is now staged.
    rebuilt: DriveMask,
}

/// Whether fewer shards are known to be good than a read needs.
pub(crate) fn too_few_valid_shards(shards: &[ShardHealth], geometry: Geometry) -> bool {
    shards
        .iter()
        .filter(|shard| **shard == ShardHealth::Good)
        .count()
        < geometry.data()
}

impl HealTarget<'_> {
    /// Checks the record and every part. Stages the missing files, then commits the record so that
    /// the drives adopt them.
    pub(crate) async fn heal_parts(
        &self,
        lease: Lease,
        responses: &DriveResponses,
        version: &DecidedRecord,
        targets: DriveMask,
    ) -> Result<VersionRepair, Error> {
        let set = self.set;
        let key_ref = &self.key_ref;
        let record = responses.record_or_fetch(set, key_ref, &version.header);
        let record = record.await?;
        let metadata = ObjectMetadata::decode(&record.metadata)?;
        let plan = quorum::plan_heal(&responses.votes, version, &[]);
        let mut unsent = UnsentFiles::new(set);
        let mut repair = VersionRepair {
            healthy: plan == HealPlan::Healthy,
            ..VersionRepair::default()
        };
        let without_record = match plan {
            HealPlan::Repair { targets: stale, .. } => stale.intersection(targets),
            _ => DriveMask::NONE,
        };
        let mut ready = without_record;
        // A drive that received the record while lacking a part would look healthy to the next heal
        // scan.
        let mut incomplete = DriveMask::NONE;
        let progress = PartsProgress::default();
        let mut extents = metadata.extents;
        extents.retain(|extent| extent.data_location == DataLocation::File);
        let mut extents = extents.into_iter();
        // The parts are staged concurrently, so that their files share syncs.
        let mut parts = FuturesUnordered::new();
        loop {
            while parts.len() < OPEN_EXTENTS
                && let Some(extent) = extents.next()
            {
                parts.push(self.heal_part(extent, responses, targets, &progress));
            }
            let Some(part) = parts.next().await else {
                break;
            };
            let PartRepair {
                extent,
                state,
                plan,
                rebuilt,
            } = part?;
            repair.healthy &= plan == HealPlan::Healthy;
            match plan {
                HealPlan::Repair { targets: stale, .. } => {
                    let stale = stale.intersection(targets);
                    repair.stale = repair.stale.union(stale);
                    unsent.add(extent.data, rebuilt);
                    ready = ready.union(rebuilt);
                    incomplete = incomplete.union(stale.without(rebuilt));
                }
                HealPlan::Unrecoverable { .. } => repair.lost = true,
                HealPlan::Wait { unknown } => {
                    repair.unavailable |= too_few_valid_shards(&state, extent.geometry);
                    let good = state.iter().enumerate();
                    let good = good.filter(|(_, state)| **state == ShardHealth::Good);
                    let known = unknown.union(good.map(|(drive_index, _)| drive_index).collect());
                    incomplete = incomplete.union(DriveMask::all(set.len()).without(known));
                }
                HealPlan::Healthy => {}
            }
        }
        let with_record = responses.votes.drives_with(&version.header);
        let rest = responses.votes.responded().without(with_record);
        repair.stale = repair.stale.union(rest).union(incomplete);
        let ready = ready.without(without_record.intersection(incomplete));
        if ready != DriveMask::NONE && self.mode == HealMode::Repair {
            let sent = unsent.files_on(ready);
            unsent.keep_on(ready);
            let payload = CommitPayload {
                record_key: std::sync::Arc::clone(&key_ref.record_key),
                record,
                inline: vec![None; set.len()],
                ready,
            };
            let (stored, full) = replicate_record(set, lease, payload).await;
            repair.repaired = stored;
            // After other failures the commit may still take effect, and would then lack its files.
            for (data, drives) in sent {
                unsent.add(data, drives.intersection(full));
            }
        }
        if repair.healthy {
            set.leaseholder
                .mark_fully_replicated(key_ref.slot, version.header.seq);
        }
        Ok(repair)
    }

    /// Checks a part, and stages its files on those of `targets` that lack them.
    async fn heal_part(
        &self,
        extent: Extent,
        responses: &DriveResponses,
        targets: DriveMask,
        progress: &PartsProgress,
    ) -> Result<PartRepair, Error> {
        let set = self.set;
        let turn = progress.check_turn.lock().await;
        let state = self.check_file_shards(&extent, responses).await;
        drop(turn);
        let plan = quorum::plan_part_heal(&responses.votes, extent.geometry, &state);
        let mut rebuilt = DriveMask::NONE;
        if let HealPlan::Repair {
            sources,
            targets: stale,
        } = plan
        {
            let failed = *progress.failed.lock();
            let writable = set.writable_drives(RecordKind::Object).without(failed);
            let stale = stale.intersection(targets).intersection(writable);
            if self.mode == HealMode::Repair && !stale.is_empty() {
                let budget = Some(&set.repair_budget);
                rebuilt = rebuild_shard_files(set, &self.key_ref, &extent, sources, stale, budget)
                    .await?;
                let mut failed = progress.failed.lock();
                *failed = failed.union(stale.without(rebuilt));
            }
        }
        Ok(PartRepair {
            extent,
            state,
            plan,
            rebuilt,
        })
    }
}
