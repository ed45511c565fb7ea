//! Enforces the quotas of buckets and of their tags.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use admin_types::tenants::TagQuota;
use cluster_state::Bucket;
use parking_lot::Mutex;
use s3_types::{ErrorCode, S3Error};
use tokio::time::Instant;
use types::{BucketId, QuotaCharge};

/// Writes are summed per interval of this length, to bound memory while usage is not updated,
/// for example because an erasure set is offline.
const INTERVAL: Duration = Duration::from_millis(50);

/// Returns a bucket's usage according to the drives' counters.
pub type UsageSource = Box<dyn Fn(BucketId) -> ScannedUsage + Send + Sync>;
/// Returns each tag of a bucket that has a quota, the quota, and the usage of all its buckets.
pub type TagSource = Box<dyn Fn(&Bucket) -> Vec<(String, TagQuota, ScannedUsage)> + Send + Sync>;

/// A bucket's usage when the drives' counters were last read.
#[derive(Clone, Copy, Default)]
pub struct ScannedUsage {
    /// Bytes of all object versions.
    pub version_bytes: u64,
    /// Everything that counts against the quota.
    pub charged: QuotaCharge,
    /// Writes until this time are included. `None` if the usage is from an earlier run.
    pub until: Option<Instant>,
}

/// Estimates the usage of buckets with a quota: the last scan, plus this node's writes since.
pub struct Quotas {
    usage: UsageSource,
    tags: TagSource,
    unscanned: Mutex<BTreeMap<QuotaScope, UnscannedUsage>>,
}

/// What a quota covers.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum QuotaScope {
    Bucket(BucketId),
    /// The buckets with this tag.
    Tag(String),
}

/// One of the quotas that a write must fit.
struct Limit {
    scope: QuotaScope,
    bytes: Option<u64>,
    objects: Option<u64>,
    usage: ScannedUsage,
}

impl Limit {
    fn size_error(&self) -> S3Error {
        let code = ErrorCode::XMinioAdminBucketQuotaExceeded;
        let QuotaScope::Tag(tag) = &self.scope else {
            return code.into();
        };
        let message = format!(
            "The buckets with the tag {tag} have reached their shared size limit. Remove versions \
             or incomplete uploads, or raise the tag's quota."
        );
        S3Error::new(code, message)
    }

    fn object_error(&self) -> S3Error {
        let cause = match &self.scope {
            QuotaScope::Bucket(_) => "The bucket has reached its".to_owned(),
            QuotaScope::Tag(tag) => {
                format!("The buckets with the tag {tag} have reached their shared")
            }
        };
        let message = format!(
            "{cause} object limit. Remove versions, delete markers or incomplete uploads, or raise \
             the quota."
        );
        S3Error::new(ErrorCode::XMinioAdminBucketQuotaExceeded, message)
    }
}

#[derive(Default)]
struct UnscannedUsage {
    /// Reserved by writes in progress.
    in_flight: QuotaCharge,
    /// Written since the last scan, by the end of their interval.
    written: BTreeMap<Instant, QuotaCharge>,
}

/// Quota reserved for one write. Dropping it frees the quota, unless the write may have committed.
pub(crate) struct QuotaReservation<'a> {
    quotas: &'a Quotas,
    /// The quotas in which `charge` is reserved.
    scopes: Vec<QuotaScope>,
    charge: QuotaCharge,
    /// What the write frees when it commits.
    freed: QuotaCharge,
    /// Whether a write without a body has started.
    is_committing: bool,
    body_complete: Option<&'a AtomicBool>,
}

/// What a write adds to a bucket.
#[derive(Clone, Copy)]
pub(crate) enum WriteCharge {
    /// A version, which frees the one that it replaces.
    Version(QuotaCharge),
    /// An upload or one of its parts, which frees nothing until the upload is completed.
    Upload(QuotaCharge),
}

impl Quotas {
    /// Creates the accounting, with no writes since the last scan.
    pub fn new(usage: UsageSource) -> Self {
        Self {
            usage,
            tags: Box::new(|_| Vec::new()),
            unscanned: Mutex::default(),
        }
    }

    /// Also enforces the quotas of tags.
    #[must_use]
    pub fn with_tags(self, tags: TagSource) -> Self {
        Self { tags, ..self }
    }

    /// Returns the bucket's own quota, then those of its tags.
    fn limits(&self, bucket: &Bucket) -> Vec<Limit> {
        let own = bucket.has_quota().then(|| Limit {
            scope: QuotaScope::Bucket(bucket.id()),
            bytes: bucket.quota,
            objects: bucket.object_quota,
            usage: (self.usage)(bucket.id()),
        });
        let shared = (self.tags)(bucket).into_iter();
        let shared = shared.map(|(tag, quota, usage)| Limit {
            scope: QuotaScope::Tag(tag),
            bytes: quota.size.map(u64::from),
            objects: quota.objects.map(u64::from),
            usage,
        });
        own.into_iter().chain(shared).collect()
    }

    /// Returns the bytes that the tightest size limit left at the last scan, if there is a limit.
    pub(crate) fn free_bytes(&self, bucket: &Bucket) -> Option<u64> {
        let free = |limit: Limit| Some(limit.bytes?.saturating_sub(limit.usage.charged.bytes));
        self.limits(bucket).into_iter().filter_map(free).min()
    }

    /// Reserves quota for a write. Takes no lock if the bucket has no quota.
    ///
    /// The `replaced` version does not count against this write. It still counts against others,
    /// because a client could delete it and reuse its quota while this write is in progress.
    ///
    /// # Errors
    ///
    /// `XMinioAdminBucketQuotaExceeded` if the write does not fit.
    pub(crate) fn reserve(
        &self,
        bucket: &Bucket,
        write: WriteCharge,
        replaced: QuotaCharge,
    ) -> Result<QuotaReservation<'_>, S3Error> {
        let (charge, freed) = match write {
            WriteCharge::Version(charge) => (charge, replaced),
            WriteCharge::Upload(charge) => (charge, QuotaCharge::default()),
        };
        let growth = charge - freed;
        let limits = self.limits(bucket);
        if !limits.is_empty() {
            let mut all = self.unscanned.lock();
            for limit in &limits {
                let unscanned = all.entry(limit.scope.clone()).or_default();
                if let Some(until) = limit.usage.until {
                    unscanned.written = unscanned.written.split_off(&until);
                }
                let written = unscanned.written.values();
                let stored = written.fold(limit.usage.charged, |sum, charge| sum + *charge);
                let total = (stored + unscanned.in_flight - replaced) + charge;
                if growth.bytes > 0 && limit.bytes.is_some_and(|max| total.bytes > max) {
                    return Err(limit.size_error());
                }
                if growth.objects > 0 && limit.objects.is_some_and(|max| total.objects > max) {
                    return Err(limit.object_error());
                }
            }
            for limit in &limits {
                if let Some(unscanned) = all.get_mut(&limit.scope) {
                    unscanned.in_flight = unscanned.in_flight + charge;
                }
            }
        }
        Ok(QuotaReservation {
            quotas: self,
            scopes: limits.into_iter().map(|limit| limit.scope).collect(),
            charge,
            is_committing: false,
            freed,
            body_complete: None,
        })
    }

    /// Returns the bytes that counted against a bucket's quota at the last scan or, without a
    /// quota, the size of its versions.
    pub(crate) fn used_bytes(&self, bucket: &Bucket) -> u64 {
        let usage = (self.usage)(bucket.id());
        bucket
            .quota
            .map_or(usage.version_bytes, |_| usage.charged.bytes)
    }

    /// Checks that a completed upload fits beside the bucket's objects.
    ///
    /// Its parts already count, so this reserves nothing. It fails if several nodes together
    /// accepted too many parts, or if the quota was lowered.
    pub(crate) fn check_completion(&self, bucket: &Bucket, size: u64) -> Result<(), S3Error> {
        let is_exceeded = |limit: &Limit| {
            let free = |quota: u64| quota.saturating_sub(limit.usage.version_bytes);
            limit.bytes.is_some_and(|quota| size > free(quota))
        };
        let exceeded = self.limits(bucket).into_iter().find(is_exceeded);
        exceeded.map_or(Ok(()), |limit| Err(limit.size_error()))
    }
}

impl<'a> QuotaReservation<'a> {
    /// Marks the start of the write. Once `body_complete` is set, the write can commit even if the
    /// client disconnects, so dropping the reservation then counts it as used.
    pub(crate) fn start_write(mut self, body_complete: &'a AtomicBool) -> Self {
        self.body_complete = Some(body_complete);
        self
    }

    /// Runs a write that has no body. It counts as used unless it fails, even if it is cancelled.
    pub(crate) async fn commit<T, E>(
        mut self,
        write: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        self.is_committing = true;
        let result = write.await;
        self.finish(result.is_ok());
        result
    }

    /// Ends the reservation, and counts it as usage if the write succeeded.
    pub(crate) fn finish(mut self, is_used: bool) {
        self.release(is_used);
    }

    fn release(&mut self, is_used: bool) {
        let charge = self.charge;
        for scope in std::mem::take(&mut self.scopes) {
            let now = Instant::now();
            let mut unscanned = self.quotas.unscanned.lock();
            let unscanned = unscanned.entry(scope).or_default();
            unscanned.in_flight = unscanned.in_flight - charge;
            if is_used {
                let current = unscanned.written.range(now..).next();
                let end = current.map_or(now + INTERVAL, |(end, _)| *end);
                let written = unscanned.written.entry(end).or_default();
                *written = *written + (charge - self.freed);
            }
        }
    }
}

impl Drop for QuotaReservation<'_> {
    fn drop(&mut self) {
        self.release(
            self.is_committing
                || self
                    .body_complete
                    .is_some_and(|flag| flag.load(Ordering::Relaxed)),
        );
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;

    use cluster_state::{Command, State};
    use futures_util::FutureExt;

    use super::*;

    const QUOTA: u64 = 100;
    const NOTHING: QuotaCharge = QuotaCharge {
        bytes: 0,
        objects: 0,
    };

    fn version(bytes: u64) -> QuotaCharge {
        QuotaCharge { bytes, objects: 1 }
    }

    fn object(bytes: u64) -> WriteCharge {
        WriteCharge::Version(version(bytes))
    }

    fn part(bytes: u64) -> WriteCharge {
        WriteCharge::Upload(QuotaCharge::from_bytes(bytes))
    }

    fn bucket(quota: Option<u64>) -> Bucket {
        let mut state = State::default();
        let name = || "abc".to_owned();
        let create = Command::CreateBucket {
            name: name(),
            id: 1,
            created_ms: 1,
            object_lock: false,
        };
        let set = Command::SetBucketQuota {
            name: name(),
            quota,
        };
        state.apply(1, &create).unwrap();
        state.apply(2, &set).unwrap();
        state.buckets["abc"].clone()
    }

    /// Returns quotas and handles to set the scanned bytes and the scan time, in seconds from now.
    fn quotas() -> (Quotas, Arc<AtomicU64>, Arc<AtomicU64>) {
        let scanned = Arc::<AtomicU64>::default();
        let until = Arc::<AtomicU64>::default();
        let count = Arc::clone(&scanned);
        let scan_secs = Arc::clone(&until);
        let started = Instant::now();
        let usage = move |_| {
            let until = Some(started + Duration::from_secs(scan_secs.load(Ordering::Relaxed)));
            ScannedUsage {
                version_bytes: count.load(Ordering::Relaxed),
                charged: QuotaCharge::from_bytes(count.load(Ordering::Relaxed)),
                until,
            }
        };
        (Quotas::new(Box::new(usage)), scanned, until)
    }

    fn fits(quotas: &Quotas, bucket: &Bucket, size: u64) -> bool {
        match quotas.reserve(bucket, object(size), NOTHING) {
            Ok(_) => true,
            Err(error) => {
                assert_eq!(error.code, ErrorCode::XMinioAdminBucketQuotaExceeded);
                false
            }
        }
    }

    #[test]
    fn accepts_writes_up_to_exact_quota() {
        let (quotas, scanned, _) = quotas();
        let bucket = bucket(Some(QUOTA));
        assert!(fits(&quotas, &bucket, QUOTA), "the exact quota fits");
        assert!(!fits(&quotas, &bucket, QUOTA + 1));
        let first = quotas.reserve(&bucket, object(60), NOTHING).unwrap();
        assert!(!fits(&quotas, &bucket, 41), "in-flight writes count");
        drop(first);
        assert!(
            fits(&quotas, &bucket, QUOTA),
            "a failed write frees its reservation"
        );
        scanned.store(70, Ordering::Relaxed);
        assert!(fits(&quotas, &bucket, 30) && !fits(&quotas, &bucket, 31));
    }

    #[test]
    fn recent_write_counts_until_scanned() {
        let (quotas, scanned, until) = quotas();
        let bucket = bucket(Some(QUOTA));
        quotas
            .reserve(&bucket, object(80), NOTHING)
            .unwrap()
            .finish(true);
        assert!(!fits(&quotas, &bucket, 21));
        scanned.store(80, Ordering::Relaxed);
        until.store(51, Ordering::Relaxed);
        assert!(fits(&quotas, &bucket, 20) && !fits(&quotas, &bucket, 21));
    }

    #[test]
    fn cancelled_write_counts_if_body_was_complete() {
        let (quotas, ..) = quotas();
        let bucket = bucket(Some(QUOTA));
        let body_complete = AtomicBool::new(false);
        let start = || {
            quotas
                .reserve(&bucket, object(60), NOTHING)
                .unwrap()
                .start_write(&body_complete)
        };
        drop(start());
        body_complete.store(true, Ordering::Relaxed);
        start().finish(false);
        drop(start());
        assert!(fits(&quotas, &bucket, 40) && !fits(&quotas, &bucket, 41));
    }

    #[test]
    fn scanned_parts_count_for_writes_but_not_again_for_their_completion() {
        let quotas = Quotas::new(Box::new(|_| ScannedUsage {
            version_bytes: 30,
            charged: version(90),
            until: None,
        }));
        let bucket = bucket(Some(QUOTA));
        assert!(fits(&quotas, &bucket, 10) && !fits(&quotas, &bucket, 11));
        assert!(quotas.check_completion(&bucket, 70).is_ok());
        assert!(quotas.check_completion(&bucket, 71).is_err());
    }

    #[test]
    fn overwrite_is_charged_only_for_its_growth() {
        let (quotas, scanned, _) = quotas();
        let bucket = bucket(Some(QUOTA));
        scanned.store(70, Ordering::Relaxed);
        assert!(quotas.reserve(&bucket, object(91), version(60)).is_err());
        let overwrite = quotas.reserve(&bucket, object(80), version(60)).unwrap();
        assert!(!fits(&quotas, &bucket, 1), "both count until the commit");
        overwrite.finish(true);
        assert!(fits(&quotas, &bucket, 10) && !fits(&quotas, &bucket, 11));
        scanned.store(2 * QUOTA, Ordering::Relaxed);
        assert!(quotas.reserve(&bucket, object(80), version(80)).is_ok());
        assert!(quotas.reserve(&bucket, object(81), version(80)).is_err());
    }

    #[test]
    fn parts_share_the_quota_of_the_replaced_object() {
        let (quotas, scanned, _) = quotas();
        let bucket = bucket(Some(QUOTA));
        scanned.store(70, Ordering::Relaxed);
        for _ in 0..2 {
            quotas
                .reserve(&bucket, part(45), version(60))
                .unwrap()
                .finish(true);
        }
        assert!(quotas.reserve(&bucket, part(1), version(60)).is_err());
    }

    #[test]
    fn object_limit_rejects_only_writes_that_add_an_object() {
        let (quotas, ..) = quotas();
        let mut bucket = bucket(None);
        bucket.object_quota = Some(2);
        quotas
            .reserve(&bucket, object(1), NOTHING)
            .unwrap()
            .finish(true);
        let _in_flight = quotas.reserve(&bucket, object(1), NOTHING).unwrap();
        assert!(!fits(&quotas, &bucket, 1));
        bucket.object_quota = Some(1);
        assert!(quotas.reserve(&bucket, object(9), version(1)).is_ok());
        assert!(quotas.reserve(&bucket, part(9), NOTHING).is_ok());
    }

    #[test]
    fn write_without_body_counts_if_cancelled_but_not_if_failed() {
        let (quotas, ..) = quotas();
        let bucket = bucket(Some(QUOTA));
        let reserve = || quotas.reserve(&bucket, object(60), NOTHING).unwrap();
        reserve().commit(async { Err::<(), ()>(()) }).now_or_never();
        reserve()
            .commit(std::future::pending::<Result<(), ()>>())
            .now_or_never();
        assert!(fits(&quotas, &bucket, 40) && !fits(&quotas, &bucket, 41));
    }

    #[test]
    fn buckets_share_the_quota_of_their_tag_and_the_error_names_it() {
        let quota = TagQuota {
            size: std::num::NonZeroU64::new(QUOTA),
            objects: None,
        };
        let scanned = ScannedUsage {
            version_bytes: 20,
            charged: version(20),
            until: None,
        };
        let tags = move |_: &Bucket| vec![("team=web".to_owned(), quota, scanned)];
        let quotas = quotas().0.with_tags(Box::new(tags));
        let (small, other) = (bucket(Some(50)), bucket(None));
        assert!(!fits(&quotas, &small, 51), "its own quota still applies");
        let first = quotas.reserve(&small, object(50), NOTHING).unwrap();
        let error = quotas.reserve(&other, object(31), NOTHING).err().unwrap();
        assert!(error.message.contains("team=web"), "{}", error.message);
        first.finish(true);
        assert!(fits(&quotas, &other, 30) && !fits(&quotas, &other, 31));
        assert!(quotas.check_completion(&other, 81).is_err());
        assert_eq!(quotas.free_bytes(&other), Some(80));
    }

    #[test]
    fn bucket_without_quota_is_unlimited() {
        let (quotas, ..) = quotas();
        assert!(fits(&quotas, &bucket(None), u64::MAX));
        assert!(quotas.unscanned.lock().is_empty());
    }
}
