//! [`S3Handler`]: the services and settings that all operations share.

use std::sync::Arc;
use std::time::Duration;

use auth::Endpoint;
use bytes::Bytes;
use cluster_state::ClusterState;
use crypto::EtagCipher;
use iam::Iam;
use kms::Keyring;
use notify::{ListenRequest, Notifier};
use replication::Replicator;
use s3_types::{Domains, ErrorCode, Owner, S3Error, WebsiteEndpoint};
use store::{Store, Upload};
use tokio::sync::{Semaphore, mpsc};
use types::{BucketId, BucketName, ObjectKey, SequenceNumber};

use crate::error::map_store_error;
use crate::ignored_acls::IgnoredAcls;
use crate::quota::Quotas;
use crate::upload_id::UploadIds;

/// How many requests may copy several parts at once. Admission control counts the memory of only one
/// part for each.
const CONCURRENT_COPIES_MAX: usize = 2;

/// Streams the selected events of all nodes as JSON lines, until the receiver is dropped or this
/// node stops.
pub type EventSubscriber = Box<dyn Fn(ListenRequest) -> mpsc::Receiver<Bytes> + Send + Sync>;

/// The dependencies and settings of an [`S3Handler`].
pub struct S3HandlerConfig {
    /// The object store.
    pub store: Arc<Store>,
    /// The cluster state, which holds buckets and their configuration.
    pub cluster_state: Arc<ClusterState>,
    /// Checks remote targets, and reports their status.
    pub replicator: Arc<Replicator>,
    /// Authenticates and authorizes requests.
    pub iam: Arc<Iam>,
    /// The region that signatures must use; `None` accepts any.
    pub region: Option<String>,
    /// The base domains for virtual-hosted-style requests.
    pub domains: Domains,
    /// How visitors reach websites; `None` if this node does not serve them.
    pub website: Option<WebsiteEndpoint>,
    /// Provides bucket keys for SSE-S3 and SSE-KMS.
    pub keyring: Arc<Keyring>,
    /// The encryption to use if neither the request nor the bucket specifies one.
    pub encryption: Option<s3_types::Encryption>,
    /// How long a client may make little or no progress sending a body.
    pub body_idle_timeout: Duration,
    /// Bucket quota accounting.
    pub quotas: Arc<Quotas>,
    /// Returns how many more bytes of objects the drives can hold.
    pub free_space: Box<dyn Fn() -> u64 + Send + Sync>,
    /// Receives the buckets in which a public ACL had no effect.
    pub ignored_acls: Arc<IgnoredAcls>,
    /// Receives the events of reads and buckets, and knows the notification targets.
    pub notifier: Arc<Notifier>,
    /// Subscribes to the events of all nodes.
    pub subscribe: EventSubscriber,
}

/// Serves the S3 API.
pub struct S3Handler {
    pub(crate) store: Arc<Store>,
    pub(crate) cluster_state: Arc<ClusterState>,
    pub(crate) keyring: Arc<Keyring>,
    pub(crate) replicator: Arc<Replicator>,
    pub(crate) etag_cipher: EtagCipher,
    pub(crate) upload_ids: UploadIds,
    pub(crate) encryption: Option<s3_types::Encryption>,
    region: Option<String>,
    pub(crate) domains: Domains,
    pub(crate) website: Option<WebsiteEndpoint>,
    pub(crate) body_idle_timeout: Duration,
    pub(crate) iam: Arc<Iam>,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) free_space: Box<dyn Fn() -> u64 + Send + Sync>,
    pub(crate) ignored_acls: Arc<IgnoredAcls>,
    pub(crate) notifier: Arc<Notifier>,
    pub(crate) subscribe: EventSubscriber,
    pub(crate) owner: Owner,
    /// Admits the copies of multipart objects that may copy several parts at once.
    pub(crate) concurrent_copies: Semaphore,
}

impl S3Handler {
    /// Creates a handler.
    pub fn new(config: S3HandlerConfig) -> Self {
        Self {
            etag_cipher: EtagCipher::new(config.cluster_state.keyring_root()),
            upload_ids: UploadIds::new(config.cluster_state.keyring_root()),
            store: config.store,
            cluster_state: config.cluster_state,
            keyring: config.keyring,
            replicator: config.replicator,
            encryption: config.encryption,
            region: config.region,
            domains: config.domains,
            website: config.website,
            body_idle_timeout: config.body_idle_timeout,
            iam: config.iam,
            quotas: config.quotas,
            free_space: config.free_space,
            ignored_acls: config.ignored_acls,
            notifier: config.notifier,
            subscribe: config.subscribe,
            owner: Owner::of_deployment(),
            concurrent_copies: Semaphore::new(CONCURRENT_COPIES_MAX),
        }
    }

    /// Returns the region reported to clients.
    pub(crate) fn region(&self) -> &str {
        self.region.as_deref().unwrap_or("us-east-1")
    }

    /// Returns whether a bucket can be created with this location constraint. Any is accepted if no
    /// region is configured.
    pub(crate) fn accepts_region(&self, region: &str) -> bool {
        region == "us-east-1" || self.region.as_ref().is_none_or(|own| own == region)
    }

    /// Returns the service and region that signatures must match.
    pub(crate) fn endpoint(&self) -> Endpoint<'_> {
        Endpoint::s3(self.region.as_deref())
    }

    /// Checks that a bucket still exists and is not being deleted.
    ///
    /// Call this after registering the write with the store. A concurrent bucket deletion is then
    /// either visible here, or waits for the write.
    pub(crate) fn check_bucket_writable(
        &self,
        name: &BucketName,
        id: BucketId,
    ) -> Result<(), S3Error> {
        let state = self.cluster_state.view();
        let bucket = state
            .buckets
            .get(name.as_str())
            .filter(|bucket| bucket.id() == id);
        if bucket.ok_or(ErrorCode::NoSuchBucket)?.deleting {
            Err(ErrorCode::OperationAborted.into())
        } else {
            Ok(())
        }
    }
}

/// A bucket deletion needs confirmation from every leaseholder, and gossip never declares one dead
/// after a shorter silence than this. A node with fresher state therefore knows of every deletion
/// that has started.
pub(crate) const STALE_AFTER: Duration = Duration::from_secs(1);

/// Returns whether the next cluster state view might have missed an entire bucket deletion.
pub(crate) fn is_stale(cluster_state: &ClusterState) -> bool {
    cluster_state.staleness() >= STALE_AFTER
}

/// Verifies an upload ID and loads the upload.
pub(crate) async fn find_upload(
    handler: &S3Handler,
    bucket: BucketId,
    key: &ObjectKey,
    id: &str,
) -> Result<(SequenceNumber, Upload), S3Error> {
    let id = handler.upload_ids.parse(bucket, key.as_str(), id)?;
    let upload = handler.store.multipart().find(bucket, key, id).await;
    let upload = upload.map_err(|error| map_store_error(&error))?;
    Ok((id, upload))
}
