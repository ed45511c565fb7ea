//! Prevents false "not found" results on a node with stale cluster state.
//!
//! A partitioned node may miss that a bucket was deleted and created again. It would then look for
//! objects under the old bucket ID, and find none.

use std::pin::pin;

use cluster_state::State;
use futures_util::future::{Either, select};
use s3_types::{ErrorCode, Op, S3Error};
use tokio::time::sleep;
use types::BucketId;

use crate::handler::{S3Handler, STALE_AFTER};
use crate::response::S3Response;

/// The buckets of a request that may have been replaced.
pub(crate) struct StaleBucketCheck {
    buckets: Vec<(String, BucketId)>,
    is_listing: bool,
}

impl StaleBucketCheck {
    /// Returns a check if the state is stale or one of the operation's buckets is being deleted.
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

    /// Replaces a listing or a "not found" error with `ServiceUnavailable`, unless its buckets are
    /// confirmed to be current.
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
                    "failed to confirm that bucket was not deleted and recreated"
                );
                return Err(ErrorCode::ServiceUnavailable.into());
            }
        }
        result
    }
}

/// Returns whether the bucket has certainly not been replaced by another of the same name.
///
/// A Raft read barrier can confirm that. Without a Raft quorum the drives can: a bucket that still
/// has data was not deleted.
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
        // Delay this check: it queries every erasure set, and Raft usually responds at once.
        sleep((2 * STALE_AFTER).saturating_sub(handler.cluster_state.staleness())).await;
        maintenance::is_bucket_empty(&handler.store, id).await == Ok(false)
    };
    match select(pin!(by_raft), pin!(by_drives)).await {
        Either::Left((confirmed, other)) => confirmed || other.await,
        Either::Right((confirmed, other)) => confirmed || other.await,
    }
}
