//! A node that was cut off may know a bucket that was deleted since, and made again. It looks into the old one, where nothing is.

use std::pin::pin;
use std::time::Duration;

use cluster_state::{ClusterState, State};
use futures_util::future::{Either, select};
use s3_types::{ErrorCode, Op, S3Error};
use tokio::time::sleep;
use types::BucketId;

use crate::handler::S3Handler;
use crate::response::S3Response;

/// A deletion needs the word of every holder, and gossip gives none up that was silent for less than this. So a node
/// that heard of the ledger so lately knows of each deletion that has begun.
const STALE_AFTER: Duration = Duration::from_secs(1);

/// Whether the view that is taken next may lack a whole deletion.
pub(crate) fn is_stale(cluster_state: &ClusterState) -> bool {
    cluster_state.staleness() >= STALE_AFTER
}

/// The buckets of a request that may be gone.
pub(crate) struct StaleBucketCheck {
    buckets: Vec<(String, BucketId)>,
    is_listing: bool,
}

impl StaleBucketCheck {
    /// `None` unless the state `is_stale`, or a bucket is being deleted.
    pub(crate) fn for_op(op: &Op, state: &State, is_stale: bool) -> Option<Self> {
        let (source, is_listing) = match op {
            Op::CopyObject(op) => (Some(&op.source.bucket), false),
            Op::UploadPartCopy(op) => (Some(&op.source.bucket), false),
            Op::ListObjects(_)
            | Op::ListObjectsV2(_)
            | Op::ListObjectVersions(_)
            | Op::ListMultipartUploads(_) => (None, true),
            _ => (None, false),
        };
        let names = op.bucket().into_iter().chain(source);
        let buckets: Vec<_> = names
            .filter_map(|name| state.buckets.get_key_value(name.as_str()))
            .filter(|(_, bucket)| is_stale || bucket.deleting)
            .map(|(name, bucket)| (name.clone(), bucket.id()))
            .collect();
        (!buckets.is_empty()).then_some(Self {
            buckets,
            is_listing,
        })
    }

    /// Refuses an answer which says that something is not there, unless its buckets are.
    pub(crate) async fn verify(
        self,
        handler: &S3Handler,
        result: Result<S3Response, S3Error>,
    ) -> Result<S3Response, S3Error> {
        let reports_absence = match &result {
            Ok(_) => self.is_listing,
            Err(error) => matches!(
                error.code,
                ErrorCode::NoSuchKey | ErrorCode::NoSuchVersion | ErrorCode::NoSuchUpload
            ),
        };
        if !reports_absence {
            return result;
        }
        for (name, id) in &self.buckets {
            if !is_current(handler, name, *id).await {
                tracing::warn!(
                    bucket = name,
                    "a bucket may have been deleted and made again"
                );
                return Err(ErrorCode::ServiceUnavailable.into());
            }
        }
        result
    }
}

/// Whether it is sure that no other bucket has its name. The ledger tells, and so do the drives where that has no majority:
/// a bucket that holds anything was not deleted.
async fn is_current(handler: &S3Handler, name: &str, id: BucketId) -> bool {
    let by_raft = async {
        let is_same = |state: &State| {
            state
                .buckets
                .get(name)
                .is_none_or(|bucket| bucket.id() == id)
        };
        handler.cluster_state.barrier().await.is_ok() && is_same(&handler.cluster_state.view())
    };
    let by_drives = async {
        // That asks every set, and most often the ledger answers at once.
        sleep((2 * STALE_AFTER).saturating_sub(handler.cluster_state.staleness())).await;
        maintenance::is_bucket_empty(&handler.store, id).await == Ok(false)
    };
    match select(pin!(by_raft), pin!(by_drives)).await {
        Either::Left((confirmed, other)) => confirmed || other.await,
        Either::Right((confirmed, other)) => confirmed || other.await,
    }
}
