//! Heals a key on the node that holds its lease.

use std::sync::Arc;

use drive::RecordKey;
use types::Slot;

use crate::error::Error;
use crate::heal::{HealMode, heal};
use crate::protocol::UNEXPECTED_MESSAGE;
use crate::protocol::heal::{HealDepth, HealRequest, KeyHealReport};
use crate::protocol::messages::{ForwardedResponse, KeyOp};
use crate::record::location::KeyLocation;
use crate::set::ErasureSet;
use crate::set::leaseholder::NOT_LEASEHOLDER;
use crate::set::slow_heals::HealKind;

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
    let mut request = HealRequest {
        depth,
        membership: set.leaseholder.membership(loc.slot),
        is_resumed: false,
    };
    loop {
        let op = match mode {
            HealMode::Repair => KeyOp::Heal(request),
            HealMode::DryRun => KeyOp::HealDryRun(depth),
        };
        match set.dispatch(loc, op).await? {
            ForwardedResponse::HealReport(report) => return Ok(report),
            ForwardedResponse::HealRunning => request.is_resumed = true,
            _ => return Err(UNEXPECTED_MESSAGE),
        }
    }
}

/// Executes a forwarded heal.
pub(crate) async fn serve_heal(
    set: &Arc<ErasureSet>,
    record_key: &Arc<RecordKey>,
    slot: Slot,
    request: HealRequest,
) -> Result<ForwardedResponse, Error> {
    if set.leaseholder.membership(slot) < request.membership {
        // The sender retries, while this node applies the admission.
        return Err(NOT_LEASEHOLDER);
    }
    let (healed_set, healed_key) = (Arc::clone(set), Arc::clone(record_key));
    let heal = Box::pin(async move {
        let report = heal(
            &healed_set,
            &healed_key,
            slot,
            request.depth,
            HealMode::Repair,
        )
        .await?;
        if !report.clean {
            healed_set.heal_queue.request_scan();
        }
        Ok(ForwardedResponse::HealReport(report))
    });
    let id = (Arc::clone(record_key), HealKind::Repair(request.depth));
    let response = set.await_heal(id, request.is_resumed, heal).await;
    response.unwrap_or(Ok(ForwardedResponse::HealRunning))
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
