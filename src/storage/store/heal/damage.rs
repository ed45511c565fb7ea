//! Finds and resolves lost and undecidable versions (decision 0033).

use std::sync::Arc;

use drive::VersionSelector;

use crate::commit::recovery::{RecoveredKey, WaitFor, recover_key_presuming};
use crate::error::Error;
use crate::object::lock::Removal;
use crate::protocol::UNEXPECTED_MESSAGE;
use crate::protocol::heal::{DamagedVersion, HealDepth, Resolution};
use crate::protocol::messages::{ForwardedResponse, KeyOp};
use crate::record::location::KeyLocation;
use crate::record::metadata::ObjectMetadata;
use crate::set::ErasureSet;

pub(crate) async fn damaged_versions(
    set: &Arc<ErasureSet>,
    loc: &KeyLocation,
    depth: HealDepth,
) -> Result<Vec<DamagedVersion>, Error> {
    match set.dispatch(loc, KeyOp::FindDamage(depth)).await? {
        ForwardedResponse::Damage(versions) => Ok(versions),
        _ => Err(UNEXPECTED_MESSAGE),
    }
}

/// Supersedes a damaged record, by the record that it replaced or by a tombstone. Neither removes a
/// version that object lock protects, or reverts its lock.
pub(crate) async fn resolve_damage(
    set: &Arc<ErasureSet>,
    loc: &KeyLocation,
    resolution: &Resolution,
) -> Result<(), Error> {
    let record_key = &loc.record_key;
    let damaged = &resolution.damaged;
    let guard = set.leaseholder.lock(record_key).await?;
    let RecoveredKey {
        lease,
        history,
        responses,
        ..
    } = recover_key_presuming(
        set,
        &guard,
        record_key,
        loc.slot,
        VersionSelector::All,
        WaitFor::Quorum,
    )
    .await?;
    if !history
        .versions
        .iter()
        .any(|version| version.header == *damaged)
    {
        return Err(Error::PreconditionFailed);
    }
    let replaced = resolution
        .revert_to
        .filter(|older| older.version == damaged.version);
    let keeps_version = replaced.is_some_and(|older| older.created_seq == damaged.created_seq);
    if !keeps_version {
        set.check_removable(loc, damaged, &responses, Removal::OfDamagedVersion)
            .await?;
    }
    if let Some(replaced) = replaced {
        let mut payload = set
            .prepare_recommit(loc, &replaced, &responses, true)
            .await?;
        if keeps_version && set.lock_config(loc).is_some() {
            match set.read_lock(loc, damaged, &responses).await {
                Err(Error::Damaged) => {}
                lock => {
                    let record = Arc::make_mut(&mut payload.record);
                    let mut metadata = ObjectMetadata::decode(&record.metadata)?;
                    metadata.lock = lock?;
                    record.metadata = metadata.encode();
                }
            }
        }
        set.commit(guard, lease, payload).await?;
    } else {
        let tombstone = set.tombstone_header(damaged, resolution.now);
        set.commit_shardless(loc, guard, lease, tombstone, &ObjectMetadata::default())
            .await?;
    }
    Ok(())
}
