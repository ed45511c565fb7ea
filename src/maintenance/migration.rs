//! Keys follow their slots to other pools (decision 0010).

use cluster_state::{ClusterState, Command, PoolChange, Pools, ProposeError};
use futures_util::future::BoxFuture;
use store::{SlotPool, Store};

/// Where the keys of each slot are, in the store's words.
pub fn slot_owners(pools: &Pools) -> Vec<SlotPool> {
    let owner = |(slot, pool): (u16, &u16)| SlotPool {
        pool: *pool,
        migrating_from: pools.migrations.get(&slot).copied(),
    };
    (0..).zip(&pools.slot_owners).map(owner).collect()
}

/// Moves the keys of the slots that this process holds, and ends the moves that are through. Says whether
/// something was moved.
pub fn migrate_keys<'a>(
    cluster_state: &'a ClusterState,
    store: &'a Store,
) -> BoxFuture<'a, Result<bool, ProposeError>> {
    Box::pin(async move {
        let moves = store
            .run_migration_pass(&|| !cluster_state.view().pools.is_migration_paused())
            .await;
        if moves.moved + moves.remaining > 0 {
            tracing::info!(
                moved = moves.moved,
                left = moves.remaining,
                "keys move to other pools"
            );
        }
        if moves.finished_slots.is_empty() {
            return Ok(moves.moved > 0);
        }
        let finished = moves
            .finished_slots
            .iter()
            .map(|(slot, grant)| (slot.number(), grant.as_u64()));
        let slots: Vec<(u16, u64)> = finished.collect();
        let count = slots.len();
        let change = PoolChange::FinishMigration { slots };
        cluster_state.propose(Command::Pools(change)).await?;
        tracing::info!(slots = count, "slots have left their old pools");
        Ok(true)
    })
}
