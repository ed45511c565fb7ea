//! [`Link`]: this node's connection from one bucket to one remote target.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{Bucket, ClusterState, Command, RemoteTarget, ReplicationChange, State};
use cluster_state::{BucketSetting, ProposeError, TargetConfig};
use futures_util::future::{BoxFuture, ready};
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use s3_client::{ByteStream, RemoteKey};
use store::{Receipt, Store, StoredVersion};
use tokio::time::{Instant, sleep};
use types::{BucketId, ByteRange, ObjectKey, VersionId};

use crate::counters::Counters;
use crate::export::{Plaintext, VersionDecryptor};
use crate::failure::Failure;
use crate::remote::Remote;
use crate::throttle::Throttle;

/// The time between the health checks of a target that is offline.
const OFFLINE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The services of the node that replication uses.
pub(crate) struct Services {
    pub(crate) store: Arc<Store>,
    pub(crate) cluster_state: Arc<ClusterState>,
    pub(crate) decryptor: Box<dyn VersionDecryptor>,
    /// The node's address.
    pub(crate) node: String,
}

/// The state of a link that survives changes of the target's settings.
#[derive(Default)]
pub(crate) struct Meter {
    pub(crate) throttle: Throttle,
    pub(crate) counters: Mutex<Counters>,
}

/// The connection to a remote target. It is replaced when the target's settings change.
pub(crate) struct Link {
    pub(crate) services: Arc<Services>,
    pub(crate) bucket: BucketId,
    pub(crate) bucket_name: String,
    pub(crate) target: u64,
    pub(crate) config: TargetConfig,
    pub(crate) remote: Remote,
    pub(crate) meter: Arc<Meter>,
}

impl Link {
    /// Returns the bucket and target in `state`, unless either was removed.
    pub(crate) fn resolve<'a>(&self, state: &'a State) -> Option<(&'a Bucket, &'a RemoteTarget)> {
        let (_, bucket) = state.buckets.by_id(self.bucket)?;
        Some((bucket, bucket.replication.as_ref()?.target(self.target)?))
    }

    pub(crate) fn remote_key<'a>(&'a self, key: &'a str) -> RemoteKey<'a> {
        RemoteKey {
            client: &self.remote.client,
            bucket: &self.remote.bucket,
            key,
        }
    }

    /// Reads a source version or delete marker. Returns `None` if it no longer exists.
    pub(crate) async fn load(
        &self,
        key: &ObjectKey,
        version: VersionId,
    ) -> Result<Option<Arc<StoredVersion>>, store::Error> {
        let found = self
            .services
            .store
            .find_with_markers(self.bucket, key, version);
        Ok(if_present(found.await)?.map(Arc::new))
    }

    /// Stores a receipt. Returns `false` if the version no longer exists.
    pub(crate) async fn record(
        &self,
        key: &ObjectKey,
        version: VersionId,
        receipt: Receipt,
    ) -> Result<bool, store::Error> {
        let stored = self
            .services
            .store
            .set_receipt(self.bucket, key, version, receipt);
        Ok(if_present(stored.await)?.is_some())
    }

    pub(crate) async fn propose(&self, change: ReplicationChange) -> Result<(), ProposeError> {
        let command = Command::SetBucketSetting {
            name: self.bucket_name.clone(),
            setting: BucketSetting::Replication(change),
        };
        let command = command.for_bucket(&self.bucket_name, self.bucket);
        self.services.cluster_state.propose(command).await.map(drop)
    }

    /// Streams a range of a version within the bandwidth limit.
    pub(crate) fn read<'a>(
        &self,
        plaintext: &Plaintext,
        Range { start, end }: Range<u64>,
    ) -> BoxFuture<'a, Result<ByteStream, s3_client::Error>> {
        let (meter, chunk_len) = (Arc::clone(&self.meter), self.meter.throttle.chunk_len());
        let split = move |mut bytes: bytes::Bytes| {
            let next =
                move || (!bytes.is_empty()).then(|| bytes.split_to(chunk_len.min(bytes.len())));
            stream::iter(std::iter::from_fn(next).map(Ok))
        };
        let admit = move |chunk: bytes::Bytes| {
            let meter = Arc::clone(&meter);
            async move {
                meter.throttle.admit(chunk.len()).await;
                meter.counters.lock().record_traffic(chunk.len());
                Ok(chunk)
            }
        };
        let data = (plaintext.read)(ByteRange { start, end }).map_err(std::io::Error::other);
        let chunks = data.map_ok(split).try_flatten().and_then(admit);
        Box::pin(ready(Ok(chunks.boxed())))
    }

    /// Measures the target's availability and response time. Never returns.
    pub(crate) async fn run_health_checks(self: Arc<Self>) {
        let interval = Duration::from_secs(self.config.health_check_secs);
        loop {
            let started = Instant::now();
            let result = match self.remote.fetch_versioning().await {
                Ok((true, _)) => Ok(started.elapsed()),
                Ok(_) => Err("the versioning of the target bucket is not enabled".to_owned()),
                Err(error) => Err(Failure::from(error).to_string()),
            };
            let pause = match result {
                Ok(_) => interval,
                Err(_) => interval.min(OFFLINE_CHECK_INTERVAL),
            };
            self.meter.counters.lock().record_health(result);
            sleep(pause).await;
        }
    }
}

pub(crate) fn if_present<T>(result: Result<T, store::Error>) -> Result<Option<T>, store::Error> {
    match result {
        Err(store::Error::NoSuchKey | store::Error::NoSuchVersion) => Ok(None),
        result => result.map(Some),
    }
}
