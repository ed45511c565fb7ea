//! Deletes the replica of a version that a client has deleted.

use s3_client::{ForeignVersion, NULL_VERSION};
use types::{Retention, RetentionMode, Timestamp};

use crate::consumer::bypass_headers;
use crate::export::identify;
use crate::failure::Failure;
use crate::link::Link;
use crate::task::Deletion;

impl Link {
    /// Returns whether a rule still replicates the deletions of a key. Disabling it must stop those
    /// that are queued.
    pub(crate) fn replicates_deletes(&self, key: &str) -> bool {
        let state = self.services.cluster_state.view();
        let has_rule = self.resolve(&state).is_some_and(|(bucket, target)| {
            let replication = bucket.replication.iter();
            let mut rules = replication.flat_map(|it| it.rules_of(&target.arn));
            rules.any(|it| it.rule.deletes && key.starts_with(&it.rule.prefix))
        });
        has_rule && !self.config.is_plain_s3
    }

    pub(crate) async fn delete_replica(
        &self,
        key: &str,
        id: &str,
        deletion: Deletion,
    ) -> Result<(), Failure> {
        if self.remote.alters_key(key).await? {
            return Ok(());
        }
        let replica = identify(id.to_owned(), deletion.modified_ns);
        // The target may have a null version of its own, and MinIO does not compare the times.
        if id == NULL_VERSION
            && let Some(stored) = self.remote.head(key, Some(id)).await?
        {
            let modified = s3_types::parse_http_date(stored.header("last-modified"));
            if modified.map(Timestamp::as_secs) != Some(deletion.modified_ns / 1_000_000_000) {
                return Ok(());
            }
        }
        let remote = self.remote_key(key);
        let mut result = remote
            .delete_version(&replica, &bypass_headers(false))
            .await;
        if result
            .as_ref()
            .is_err_and(s3_client::Error::is_object_locked)
        {
            let may_bypass = self.catch_up_lock(key, &replica, deletion).await?;
            result = remote
                .delete_version(&replica, &bypass_headers(may_bypass))
                .await;
        }
        match result {
            // A retry would block the later changes of the key for as long as the lock lasts.
            Err(error) if error.is_object_locked() => Err(Failure::Rejected(error.to_string())),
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
        let (remote, id) = (self.remote_key(key), Some(replica.id.as_str()));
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
                ..replica.clone()
            };
            (update.changed.legal_hold, update.changed.retention) =
                (deletion.hold_lifted_ns, deletion.retention_changed_ns);
            let (lock, mode) = (&mut update.attributes.lock, RetentionMode::Governance);
            if deletion.hold_lifted_ns.is_some() {
                lock.legal_hold = Some(false);
            }
            if deletion.retention_changed_ns.is_some() {
                lock.retention = until.map(|until| Retention { mode, until });
            }
            self.update_metadata(key, &update).await?;
            stored = remote.describe(id).await?;
        }
        Ok(stored.attributes.lock.retention.map(|it| it.until) <= until)
    }
}
