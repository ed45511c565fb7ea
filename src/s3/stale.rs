//! A node that was cut off may know a bucket that was deleted since, and made again. It looks into the old one, where nothing is.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use ledger::{Ledger, State};
use s3wire::{ErrorCode, Op, S3Error};
use tokio::time::sleep;
use types::BucketId;

use crate::answer::Answer;
use crate::door::Door;

/// A deletion needs the word of every holder, and gossip gives none up that was silent for less than this. So a node
/// that heard of the ledger so lately knows of each deletion that has begun.
const UNHEARD: Duration = Duration::from_secs(1);

/// Whether the view that is taken next may lack a whole deletion.
pub(crate) fn is_stale(ledger: &Ledger) -> bool {
    ledger.age() >= UNHEARD
}

/// The buckets of a request that may be gone.
pub(crate) struct Doubt {
    buckets: Vec<(String, BucketId)>,
    lists: bool,
}

impl Doubt {
    /// `None` unless the state `is_stale`, or a bucket is being deleted.
    pub(crate) fn about(op: &Op, state: &State, is_stale: bool) -> Option<Self> {
        let (source, lists) = match op {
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
        (!buckets.is_empty()).then_some(Self { buckets, lists })
    }

    /// Refuses an answer which says that something is not there, unless its buckets are.
    pub(crate) async fn clear(
        self,
        door: &Door,
        done: Result<Answer, S3Error>,
    ) -> Result<Answer, S3Error> {
        let denies = match &done {
            Ok(_) => self.lists,
            Err(error) => matches!(
                error.code,
                ErrorCode::NoSuchKey | ErrorCode::NoSuchVersion | ErrorCode::NoSuchUpload
            ),
        };
        if !denies {
            return done;
        }
        for (name, id) in &self.buckets {
            if !is_current(door, name, *id).await {
                tracing::warn!(
                    bucket = name,
                    "a bucket may have been deleted and made again"
                );
                return Err(ErrorCode::ServiceUnavailable.into());
            }
        }
        done
    }
}

/// Whether it is sure that no other bucket has its name. The ledger tells, and so do the drives where that has no majority:
/// a bucket that holds anything was not deleted.
async fn is_current(door: &Door, name: &str, id: BucketId) -> bool {
    let by_ledger = async {
        let is_it = |state: &State| state.buckets.get(name).is_none_or(|now| now.id() == id);
        door.ledger.barrier().await.is_ok() && is_it(&door.ledger.view())
    };
    let by_drives = async {
        // That asks every set, and most often the ledger answers at once.
        sleep((2 * UNHEARD).saturating_sub(door.ledger.age())).await;
        upkeep::is_empty(&door.store, id).await == Ok(false)
    };
    match select(pin!(by_ledger), pin!(by_drives)).await {
        Either::Left((is_sure, other)) => is_sure || other.await,
        Either::Right((is_sure, other)) => is_sure || other.await,
    }
}
