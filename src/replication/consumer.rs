//! Executes queued tasks: makes the target match the present state of a version.

use std::sync::Arc;

use admin_types::replication::RecentFailure;
use cluster_state::{RemoteTarget, ReplicationChange};
use futures_util::future::{BoxFuture, join_all};
use http::{HeaderMap, HeaderValue};
use s3_client::{ForeignVersion, NULL_VERSION, VersionEncryption};
use store::{
    DeliveryLimits, DeliveryOutcome, QueueConsumer, QueuedEntry, Receipt, ReceiptState,
    StoredVersion,
};
use types::{ObjectKey, Timestamp, VersionId};

use crate::export::{Plaintext, describe, identify};
use crate::failure::Failure;
use crate::link::Link;
use crate::status::{Status, Version};
use crate::task::{Cause, Deletion, Task};

/// The number of keys that a node sends to one target concurrently.
const CONCURRENCY: u64 = 16;
/// The bandwidth limit that one concurrent key needs, in bytes per second. Slower uploads risk the
/// target's timeouts.
const BANDWIDTH_PER_KEY: u64 = 1 << 20;
/// The size above which a new version is looked up at the target first, in case it is a duplicate.
const LOOKUP_SIZE_MIN: u64 = 1 << 20;
const LATER_NULL_VERSION: &str = "the target has a later null version of the key";

impl QueueConsumer for Link {
    fn limits(&self) -> DeliveryLimits {
        let keys = self.config.bandwidth.unwrap_or(u64::MAX) / BANDWIDTH_PER_KEY;
        DeliveryLimits {
            batch_len: 1,
            concurrency: usize::try_from(keys.clamp(2, CONCURRENCY)).unwrap_or(1),
        }
    }

    fn deliver<'a>(&'a self, entries: &'a [QueuedEntry]) -> BoxFuture<'a, Vec<DeliveryOutcome>> {
        Box::pin(join_all(
            entries.iter().map(|entry| self.deliver_one(entry)),
        ))
    }

    fn handle_overflow(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let request = ReplicationChange::RequestScan {
                target: self.target,
                now_ms: self.services.cluster_state.now().as_millis(),
            };
            self.propose(request).await.is_ok()
        })
    }
}

/// A source version that is being replicated.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    pub(crate) key: &'a ObjectKey,
    pub(crate) found: &'a Arc<StoredVersion>,
    pub(crate) bucket: &'a cluster_state::Bucket,
    pub(crate) target: &'a RemoteTarget,
    /// How often its queue entry has failed.
    pub(crate) attempts: u32,
}

impl<'a> Source<'a> {
    /// Returns whether the target once acknowledged the version, and no resync has started since.
    pub(crate) fn was_delivered(self) -> bool {
        let version = self.version();
        let receipt = version.receipt(self.target);
        receipt.is_some_and(|it| it.digest != 0 && version.is_current(it, self.target))
    }

    pub(crate) fn version(self) -> Version<'a> {
        let StoredVersion {
            header, metadata, ..
        } = &**self.found;
        Version::new(self.bucket, self.key.as_str(), header, metadata)
    }
}

impl Link {
    async fn deliver_one(&self, entry: &QueuedEntry) -> DeliveryOutcome {
        let task = serde_json::from_slice::<Task>(&entry.payload).ok();
        let task = task.and_then(|task| Some((VersionId::parse(&task.version).ok()?, task)));
        let Some((version, task)) = task else {
            return DeliveryOutcome::Retry("the entry needs a newer release".to_owned());
        };
        let mut size = 0;
        let result = match self.load(&entry.key, version).await {
            Ok(found) => {
                size = found.as_ref().map_or(0, |found| found.header.size);
                self.execute(entry, &task, found).await
            }
            Err(error) => Err(error.into()),
        };
        let Err(failure) = result else {
            return DeliveryOutcome::Delivered;
        };
        let failure = self.escalate(failure, entry.attempts);
        let recent = RecentFailure {
            node_name: self.services.node.clone(),
            bucket: self.bucket_name.clone(),
            object: entry.key.as_str().to_owned(),
            version_id: task.version,
            retry_count: entry.attempts.into(),
            reason: failure.to_string(),
        };
        self.meter.counters.lock().record_failure(recent, size);
        failure.into()
    }

    async fn execute(
        &self,
        QueuedEntry { key, attempts, .. }: &QueuedEntry,
        task: &Task,
        found: Option<Arc<StoredVersion>>,
    ) -> Result<(), Failure> {
        let state = self.services.cluster_state.view();
        let Some((bucket, target)) = self.resolve(&state) else {
            return Ok(());
        };
        let (found, cause) = match (&found, task.cause) {
            (None, Cause::Deleted(deletion)) if self.replicates_deletes(key.as_str()) => {
                self.delete_replica(key.as_str(), &task.version, deletion)
                    .await?;
                self.count_success(key, &task.version, 0);
                return Ok(());
            }
            // A version can exist despite its entry if the deletion failed, or a resync restored it.
            (None, _) | (Some(_), Cause::Deleted(_)) => {
                self.meter
                    .counters
                    .lock()
                    .remove_failure(key.as_str(), &task.version);
                return Ok(());
            }
            (Some(found), cause) => (found, cause),
        };
        let source = Source {
            key,
            found,
            bucket,
            target,
            attempts: *attempts,
        };
        let version = source.version();
        match (version.status_at(target), cause) {
            _ if version.rule(target).is_none() => Ok(()),
            (None | Some(Status::Completed), Cause::Changed) if found.header.is_replica() => {
                self.update_original(source).await
            }
            // A new version has no status if its clock, or its import, dates it before the rule.
            (Some(Status::Completed), _) | (None, Cause::Changed | Cause::Scanned) => Ok(()),
            _ if self.config.is_plain_s3 => self.send_in_order(source).await,
            _ => self.settle(source, self.send(source, cause).await).await,
        }
    }

    /// Limits the retries of a change, unless the target as a whole is at fault.
    fn escalate(&self, failure: Failure, attempts: u32) -> Failure {
        failure.escalate(attempts, self.meter.counters.lock().is_online())
    }

    pub(crate) fn count_success(&self, key: &ObjectKey, version: &str, bytes: u64) {
        let mut counters = self.meter.counters.lock();
        counters.record_success(key.as_str(), version, bytes);
    }

    /// Stores the receipt for an attempt that returned the ID of the version at a plain S3 target.
    pub(crate) async fn settle(
        &self,
        source: Source<'_>,
        result: Result<String, Failure>,
    ) -> Result<(), Failure> {
        let (version, id) = (source.version(), source.found.header.version);
        let (status, key) = (version.status_at(source.target), source.key.as_str());
        let is_marked = status == Some(Status::Failed);
        match result.map_err(|failure| self.escalate(failure, source.attempts)) {
            Ok(remote_version) => {
                let receipt = version.completed(source.target, remote_version);
                let exists = self.record(source.key, id, receipt).await?;
                // A deletion that arrived from another site during the upload has queued nothing.
                // Lifecycle rules cannot have removed a version that had a status.
                if !exists && status.is_some() && self.replicates_deletes(key) {
                    let deletion = Deletion::of(&source.found.header, &source.found.metadata);
                    self.delete_replica(key, &id.to_string(), deletion).await?;
                }
                Ok(())
            }
            Err(failure @ (Failure::Denied(_) | Failure::Rejected(_))) if !is_marked => {
                let receipt = Receipt::new(self.target, ReceiptState::Failed);
                self.record(source.key, id, receipt).await?;
                Err(failure)
            }
            Err(failure) => Err(failure),
        }
    }

    pub(crate) async fn export(
        &self,
        source: Source<'_>,
    ) -> Result<(ForeignVersion, Plaintext), Failure> {
        let decryptor = &self.services.decryptor;
        let plaintext = decryptor
            .open(self.bucket, source.key, source.found)
            .await?;
        let rule = source.version().rule(source.target);
        let class = rule.and_then(|active| active.rule.storage_class.as_deref());
        let mut version = describe(source.found, &plaintext, class)?;
        match &version.attributes.encryption {
            // The server encrypts every object by default, which many targets cannot. Only the
            // bucket's own setting makes SSE-S3 a requirement.
            Some(VersionEncryption::S3) if source.bucket.encryption.is_none() => {
                let is_supported = self.remote.supports_encryption().await?;
                version.attributes.encryption = is_supported.then_some(VersionEncryption::S3);
            }
            Some(_) if !self.remote.is_private => {
                let reason = "the version requires encryption, but the target does not use HTTPS";
                return Err(Failure::Rejected(reason.to_owned()));
            }
            _ => {}
        }
        Ok((version, plaintext))
    }

    /// Sends a version with MinIO's protocol.
    async fn send(&self, source: Source<'_>, cause: Cause) -> Result<String, Failure> {
        let (header, key) = (&source.found.header, source.key.as_str());
        if self.remote.alters_key(key).await? {
            let reason = "MinIO cannot store a key that starts with a slash";
            return Err(Failure::Rejected(reason.to_owned()));
        }
        let (remote, id, mut sent) = (self.remote_key(key), header.version.to_string(), 0);
        if id == NULL_VERSION {
            self.check_null_replaceable(key, header.modified).await?;
        }
        if source.version().is_marker() {
            let marker = identify(id.clone(), header.precise_modified().as_nanos());
            self.send_marker(key, &marker).await?;
        } else {
            let (version, plaintext) = self.export(source).await?;
            // The target may have another null version.
            let is_stored = async || {
                let stored = self.remote.head(key, Some(&id)).await?;
                let etag = stored
                    .as_ref()
                    .map(|it| it.header("etag").trim_matches('"'));
                Ok::<_, Failure>(etag == Some(&version.etag))
            };
            let is_likely_new = cause == Cause::Created && header.size < LOOKUP_SIZE_MIN;
            if is_likely_new || !is_stored().await? {
                // Its deletion at the other site of a pair may be on its way here.
                if cause == Cause::Changed && source.was_delivered() {
                    let reason = "the replica was deleted at the target";
                    return Err(Failure::Rejected(reason.to_owned()));
                }
                let read = |range| self.read(&plaintext, range);
                remote.put_version(&version, &read).await?;
                sent = header.size;
                if id == NULL_VERSION && !is_stored().await? {
                    return Err(Failure::Rejected(LATER_NULL_VERSION.to_owned()));
                }
            }
            // A target that had the version already has ignored the metadata of the upload.
            if !source.found.metadata.changed.is_empty() {
                self.update_metadata(key, &version).await?;
            }
        }
        self.count_success(source.key, &id, sent);
        Ok(String::new())
    }

    /// Fails if the target has a later null version, which MinIO would overwrite.
    async fn check_null_replaceable(&self, key: &str, modified: Timestamp) -> Result<(), Failure> {
        let stored = self.remote.head(key, Some(NULL_VERSION)).await?;
        let time = stored.and_then(|it| s3_types::parse_http_date(it.header("last-modified")));
        match time > Some(modified) {
            true => Err(Failure::Rejected(LATER_NULL_VERSION.to_owned())),
            false => Ok(()),
        }
    }

    /// Sends a delete marker unless the target has it.
    ///
    /// MinIO removes a marker that it receives a second time. The request may have been repeated
    /// after a lost response, so its effect is checked too.
    async fn send_marker(&self, key: &str, marker: &ForeignVersion) -> Result<(), Failure> {
        if self.remote.has_marker(key, &marker.id).await? {
            return Ok(());
        }
        self.remote_key(key).put_delete_marker(marker).await?;
        // A later null version takes the place of a null marker.
        if marker.id == NULL_VERSION || self.remote.has_marker(key, &marker.id).await? {
            return Ok(());
        }
        let reason = "the target did not keep the delete marker";
        Err(Failure::Transient(reason.to_owned()))
    }

    /// Sends the tags and lock. The source has authorized any weakening of the retention already.
    pub(crate) async fn update_metadata(
        &self,
        key: &str,
        version: &ForeignVersion,
    ) -> Result<(), s3_client::Error> {
        let remote = self.remote_key(key);
        // MinIO's protocol would rewrite an encrypted version, without its encryption or its ETag.
        // MinIO sends ordinary updates back in a two-way pair, so equal values are left out.
        if !self.remote.is_sarsen().await? {
            let stored = remote.describe(Some(&version.id)).await?.attributes;
            if stored.encryption.is_some() {
                return self
                    .remote
                    .put_attributes(
                        key,
                        &version.id,
                        version,
                        Some(&stored),
                        self.services.cluster_state.now(),
                    )
                    .await;
            }
        }
        let headers = bypass_headers(version.changed.retention.is_some());
        remote.update_metadata(version, &headers).await
    }

    /// Sends the tags and lock of a replica back. Its source is not restored if it was deleted.
    async fn update_original(&self, source: Source<'_>) -> Result<(), Failure> {
        if self.config.is_plain_s3 {
            return Ok(());
        }
        let (version, _) = self.export(source).await?;
        match self.update_metadata(source.key.as_str(), &version).await {
            Err(error) if error.status() == Some(404) && error.code() != "NoSuchBucket" => {}
            result => result?,
        }
        self.count_success(source.key, &version.id, 0);
        Ok(())
    }
}

pub(crate) fn bypass_headers(bypass_governance: bool) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if bypass_governance {
        let name = "x-amz-bypass-governance-retention";
        headers.insert(name, HeaderValue::from_static("true"));
    }
    headers
}
