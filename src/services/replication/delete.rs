//! Deletes the replica of a version that a client has deleted.

use s3_client::{ForeignVersion, NULL_VERSION};
use store::{QueuedEntry, TargetId};
use types::{DeploymentId, NanoTimestamp, Retention, RetentionMode, Timestamp};

use crate::decide::{Leftover, hiding_time};
use crate::export::identify;
use crate::failure::Failure;
use crate::link::Link;
use crate::status::matching_rule;
use crate::task::Deletion;

impl Link {
    /// Returns whether a rule still replicates the deletions of a key, or of any key. Disabling the
    /// rule also stops queued deletions.
    pub(crate) fn replicates_deletes(&self, key: Option<&str>) -> bool {
        let state = self.services.cluster_state.view();
        let has_rule = self.resolve(&state).is_some_and(|(bucket, target)| {
            let replication = bucket.replication.iter();
            let mut rules = replication.flat_map(|replication| replication.rules_of(&target.arn));
            rules.any(|active| {
                active.rule.deletes && key.is_none_or(|key| key.starts_with(&active.rule.prefix))
            })
        });
        has_rule && !self.config.is_plain_s3
    }

    pub(crate) async fn replicate_deletion(
        &self,
        entry: &QueuedEntry,
        id: &str,
        deletion: Deletion,
    ) -> Result<(), Failure> {
        if self
            .remote
            .kind()
            .await?
            .key_obstacle(entry.key.as_str())
            .is_some()
        {
            return Ok(());
        }
        let result = self.delete_replica(entry.key.as_str(), id, deletion).await;
        if matches!(
            result,
            Ok(()) | Err(Failure::Rejected(_) | Failure::Locked(_))
        ) && !self.is_standby
        {
            self.hide_leftover(entry, id, deletion).await?;
        }
        result.map(|()| self.count_success(&entry.key, id, 0))
    }

    /// Adds a delete marker if the target would serve a key that a client has erased here.
    async fn hide_leftover(
        &self,
        entry: &QueuedEntry,
        id: &str,
        deletion: Deletion,
    ) -> Result<(), Failure> {
        let store = &self.services.store;
        let key = entry.key.as_str();
        match store.find_metadata(self.bucket, &entry.key, None).await {
            Err(store::Error::NoSuchKey) => {}
            Ok(_) | Err(store::Error::DeleteMarker { .. }) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
        let state = self.services.cluster_state.view();
        let Some((bucket, target)) = self.resolve(&state) else {
            return Ok(());
        };
        let sends_markers = matching_rule(bucket, target, key, &[])
            .is_some_and(|active| active.rule.delete_markers);
        if !sends_markers
            || !store
                .is_last_queue_entry(TargetId(self.target), entry)
                .await?
        {
            return Ok(());
        }
        let has_other_targets = bucket
            .replication
            .as_ref()
            .is_some_and(|replication| replication.targets.len() > 1);
        let time = self.remote_key(key).head(None).await?.and_then(|current| {
            let leftover = Leftover {
                is_replica: current.header("x-amz-replication-status") == "REPLICA",
                modified: current.last_modified()?,
            };
            hiding_time(&leftover, deletion, entry.queued_at, has_other_targets)
        });
        let Some(time) = time else { return Ok(()) };
        // A retry derives the same ID.
        let mut uuid = [0; 16];
        blake3::Hasher::new()
            .update(format!("{id} {}", time.as_millis()).as_bytes())
            .finalize_xof()
            .fill(&mut uuid);
        let marker = identify(
            DeploymentId::from_bytes(uuid).to_string(),
            NanoTimestamp::from(time).as_nanos(),
        );
        Ok(self
            .remote_key(key)
            .put_delete_marker(&marker, self.remote.kind().await?)
            .await?)
    }

    pub(crate) async fn delete_replica(
        &self,
        key: &str,
        id: &str,
        deletion: Deletion,
    ) -> Result<(), Failure> {
        let remote = self.remote_key(key);
        let mut replica = identify(id.to_owned(), deletion.modified_ns);
        // MinIO would delete a replica despite its lock.
        replica.is_replica =
            !self.is_standby && !self.remote.bucket_defaults().await?.is_locked_minio;
        // The target may have a null version of its own, and MinIO does not compare the times.
        if id == NULL_VERSION
            && !self.is_standby
            && let Some(stored) = remote.head(Some(id)).await?
            && stored.last_modified().map(Timestamp::as_secs)
                != Some(deletion.modified_ns / 1_000_000_000)
        {
            return Ok(());
        }
        let mut result = remote.delete_version(&replica, false).await;
        // A standby keeps an earlier null version if its successor was deleted before it was sent.
        if id == NULL_VERSION
            && self.is_standby
            && result.is_ok()
            && remote.is_marker(id).await?.is_some()
        {
            let any = ForeignVersion {
                modified_nanos: 0,
                ..replica.clone()
            };
            result = remote.delete_version(&any, false).await;
        }
        if result
            .as_ref()
            .is_err_and(s3_client::Error::is_object_locked)
        {
            let may_bypass = self.catch_up_lock(key, &replica, deletion).await?;
            result = remote.delete_version(&replica, may_bypass).await;
        }
        match result {
            // A standby has no locks of its own, so a later attempt can succeed.
            Err(error) if error.is_object_locked() && self.is_standby => {
                Err(Failure::Rejected(error.to_string()))
            }
            Err(error) if error.is_object_locked() => Err(Failure::Locked(error.to_string())),
            result => Ok(result?),
        }
    }

    /// Sends the last lock changes of a deleted version, whose own tasks found it gone. Later changes
    /// at the target win.
    ///
    /// Returns whether the replica's retention is no longer than the one that the client bypassed.
    async fn catch_up_lock(
        &self,
        key: &str,
        replica: &ForeignVersion,
        deletion: Deletion,
    ) -> Result<bool, Failure> {
        let remote = self.remote_key(key);
        let id = Some(replica.id.as_str());
        let until = deletion.governed_until_ms.map(Timestamp::from_millis);
        let mut stored = remote.describe(id).await?;
        if deletion
            .hold_lifted_ns
            .or(deletion.retention_changed_ns)
            .is_some()
        {
            let mut update = ForeignVersion {
                attributes: stored.attributes,
                etag: stored.etag,
                is_replica: !self.is_standby,
                ..replica.clone()
            };
            update.changed.legal_hold = deletion.hold_lifted_ns;
            update.changed.retention = deletion.retention_changed_ns;
            let lock = &mut update.attributes.lock;
            let mode = RetentionMode::Governance;
            if deletion.hold_lifted_ns.is_some() {
                lock.legal_hold = Some(false);
            }
            if deletion.retention_changed_ns.is_some() {
                lock.retention = until.map(|until| Retention { mode, until });
            }
            self.update_metadata(key, &update).await?;
            stored = remote.describe(id).await?;
        }
        Ok(stored
            .attributes
            .lock
            .retention
            .map(|retention| retention.until)
            <= until)
    }
}
