//! Connects the admin API's damage routes to the store.

use std::sync::Arc;

use admin_api::{AdminFuture, DamageControl, DamagedVersion};
use server_node::cluster::ServingStatus;
use store::{DamageKind, HealDepth, Resolution};
use types::{BucketId, ObjectKey, RecordHeader};

use super::ClusterAdmin;

impl DamageControl for ClusterAdmin {
    fn damaged_count(&self) -> u64 {
        let mut peers = self.node_reports();
        peers.retain(|node, (is_alive, _)| *is_alive && *node != self.node.topology.node_id);
        let all = peers
            .values()
            .map(|(_, status)| status.heal)
            .chain([self.node.heal_status()]);
        all.flat_map(|heal| [heal.lost, heal.undecidable])
            .fold(0, u64::saturating_add)
    }

    fn unhealed_keys(
        &self,
        bucket: BucketId,
        after: String,
    ) -> AdminFuture<Result<Vec<(BucketId, ObjectKey)>, String>> {
        let store = Arc::clone(&self.node.store);
        Box::pin(async move {
            store
                .healer()
                .unhealed_keys(bucket, &after)
                .await
                .map_err(describe)
        })
    }

    fn damaged_versions(
        &self,
        bucket: BucketId,
        key: ObjectKey,
    ) -> AdminFuture<Result<Vec<DamagedVersion>, String>> {
        let store = Arc::clone(&self.node.store);
        Box::pin(async move {
            let found = store
                .healer()
                .damaged_versions(bucket, &key, HealDepth::Shards)
                .await;
            let convert = |version: store::DamagedVersion| DamagedVersion {
                header: version.header,
                is_undecidable: version.kind == DamageKind::Undecidable,
                previous: version.previous,
            };
            Ok(found.map_err(describe)?.into_iter().map(convert).collect())
        })
    }

    fn resolve_damage(
        &self,
        bucket: BucketId,
        key: ObjectKey,
        damaged: RecordHeader,
        revert_to: Option<RecordHeader>,
    ) -> AdminFuture<Result<(), String>> {
        let store = Arc::clone(&self.node.store);
        let resolution = Resolution {
            damaged,
            revert_to,
            now: self.node.cluster_state.now(),
        };
        Box::pin(async move {
            store
                .healer()
                .resolve_damage(bucket, &key, resolution)
                .await
                .map_err(describe)
        })
    }
}

fn describe(error: store::Error) -> String {
    match error {
        store::Error::PreconditionFailed => "The version changed during the request. Retry.".into(),
        error => error.to_string(),
    }
}
