//! Heals a key on the node that holds its lease.

use std::sync::Arc;

use drive::RecordKey;
use types::Slot;

use crate::error::Error;
use crate::heal::{HealMode, heal};
use crate::protocol::UNEXPECTED_MESSAGE;
use crate::protocol::heal::{HealDepth, KeyHealReport};
use crate::protocol::messages::{ForwardedResponse, KeyOp};
use crate::record::location::KeyLocation;
use crate::set::ErasureSet;

/// Heals a key locally, or forwards the request to the slot's leaseholder.
pub(crate) async fn heal_on_leaseholder(
    set: &Arc<ErasureSet>,
    loc: &KeyLocation,
    depth: HealDepth,
    mode: HealMode,
) -> Result<KeyHealReport, Error> {
    if set.leaseholder.holds(loc.slot) {
        let result = heal(set, &loc.record_key, loc.slot, depth, mode).await;
        if set.is_final_result(loc.slot, &result) {
            return result;
        }
    }
    let op = match mode {
        HealMode::Repair => KeyOp::Heal(depth),
        HealMode::DryRun => KeyOp::HealDryRun(depth),
    };
    match set.dispatch(loc, op).await? {
        ForwardedResponse::HealReport(report) => Ok(report),
        _ => Err(UNEXPECTED_MESSAGE),
    }
}

/// Heals a key on its current leaseholder and updates the under-replicated list.
pub(crate) async fn heal_tracked(
    set: &Arc<ErasureSet>,
    record_key: &Arc<RecordKey>,
    slot: Slot,
    depth: HealDepth,
) -> Result<KeyHealReport, Error> {
    let loc = KeyLocation::without_rotation(Arc::clone(record_key), slot);
    let heal = heal_on_leaseholder(set, &loc, depth, HealMode::Repair);
    set.under_replicated
        .track_heal(record_key, set.len(), heal)
        .await
}
