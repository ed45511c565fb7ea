//! Migrates keys after their slots are reassigned to another pool (decision 0010).

use cluster_state::{ClusterState, Command, PoolChange, Pools, ProposeError};
use futures_util::future::BoxFuture;
use store::{SlotPool, Store};

/// Returns each slot's owning pool and, during a migration, its previous pool.
pub fn slot_owners(pools: &Pools) -> Vec<SlotPool> {
    let owner = |(slot, pool): (u16, &u16)| SlotPool {
        pool: *pool,
        migrating_from: pools.migrations.get(&slot).copied(),
    };
    (0..).zip(&pools.slot_owners).map(owner).collect()
}

/// Runs one migration pass over this process's slots, and records finished slots in the cluster
/// state. Returns whether it made progress.
///
/// # Errors
///
/// Fails if the finished slots cannot be recorded.
pub fn migrate_keys<'a>(
    cluster_state: &'a ClusterState,
    store: &'a Store,
) -> BoxFuture<'a, Result<bool, ProposeError>> {
    Box::pin(async move {
        let moves = store
            .migrator()
            .run_pass(&|| !cluster_state.view().pools.is_migration_paused())
            .await;
        if moves.moved + moves.remaining > 0 {
            tracing::info!(
                moved = moves.moved,
                remaining = moves.remaining,
                "migrating keys between pools"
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
        tracing::info!(slots = count, "finished migrating slots");
        Ok(true)
    })
}
