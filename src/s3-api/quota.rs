//! Enforces bucket quotas.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cluster_state::Bucket;
use parking_lot::Mutex;
use s3_types::{ErrorCode, S3Error};
use tokio::time::Instant;
use types::BucketId;

/// Writes are summed per interval of this length, to bound memory while usage is not updated,
/// for example because an erasure set is offline.
const INTERVAL: Duration = Duration::from_millis(50);

/// Returns a bucket's usage according to the drives' counters.
pub type UsageSource = Box<dyn Fn(BucketId) -> ScannedUsage + Send + Sync>;

/// A bucket's usage when the drives' counters were last read.
pub struct ScannedUsage {
    /// Bytes of all object versions.
    pub version_bytes: u64,
    /// Bytes in the parts of open multipart uploads.
    pub part_bytes: u64,
    /// Writes until this time are included. `None` if the usage is from an earlier run.
    pub until: Option<Instant>,
}

/// Estimates the usage of buckets with a quota: the last scan, plus this node's writes since.
pub struct Quotas {
    usage: UsageSource,
    unscanned: Mutex<BTreeMap<BucketId, UnscannedUsage>>,
}

#[derive(Default)]
struct UnscannedUsage {
    /// Bytes reserved by writes in progress.
    in_flight: u64,
    /// Bytes written since the last scan, by the end of their interval.
    written: BTreeMap<Instant, u64>,
}

/// Quota reserved for one write. Dropping it frees the quota, unless the write may have committed.
pub(crate) struct QuotaReservation<'a> {
    quotas: &'a Quotas,
    /// `None` where a bucket has no quota.
    reserved: Option<(BucketId, u64)>,
    /// The bytes that the write frees when it commits.
    freed: u64,
    body_complete: Option<&'a AtomicBool>,
}

/// The size of a write, in bytes.
#[derive(Clone, Copy)]
pub(crate) enum WriteSize {
    /// An object, which frees the version that it replaces.
    Object(u64),
    /// A part, which frees nothing until its upload is completed.
    Part(u64),
}

impl Quotas {
    /// Creates the accounting, with no writes since the last scan.
    pub fn new(usage: UsageSource) -> Self {
        Self {
            usage,
            unscanned: Mutex::default(),
        }
    }

    /// Reserves quota for an object or part. Takes no lock if the bucket has no quota.
    ///
    /// The `replaced` bytes do not count against this write. They still count against others,
    /// because a client could delete them and reuse their quota while this write is in progress.
    ///
    /// # Errors
    ///
    /// `XMinioAdminBucketQuotaExceeded` if the write does not fit.
    pub(crate) fn reserve(
        &self,
        bucket: &Bucket,
        write: WriteSize,
        replaced: u64,
    ) -> Result<QuotaReservation<'_>, S3Error> {
        let Some(quota) = bucket.quota else {
            return Ok(QuotaReservation {
                quotas: self,
                reserved: None,
                freed: 0,
                body_complete: None,
            });
        };
        let usage = (self.usage)(bucket.id());
        let scanned = usage.version_bytes + usage.part_bytes;
        let mut unscanned = self.unscanned.lock();
        let unscanned = unscanned.entry(bucket.id()).or_default();
        if let Some(until) = usage.until {
            unscanned.written = unscanned.written.split_off(&until);
        }
        let written: u64 = unscanned.written.values().sum();
        let used = (scanned + written + unscanned.in_flight).saturating_sub(replaced);
        let (size, freed) = match write {
            WriteSize::Object(size) => (size, replaced),
            WriteSize::Part(size) => (size, 0),
        };
        if size > freed && size > quota.saturating_sub(used) {
            return Err(ErrorCode::XMinioAdminBucketQuotaExceeded.into());
        }
        unscanned.in_flight += size;
        Ok(QuotaReservation {
            quotas: self,
            reserved: Some((bucket.id(), size)),
            freed,
            body_complete: None,
        })
    }

    /// Checks that a completed upload fits beside the bucket's objects.
    ///
    /// Its parts already count, so this reserves nothing. It fails if several nodes together
    /// accepted too many parts, or if the quota was lowered.
    pub(crate) fn check_completion(&self, bucket: &Bucket, size: u64) -> Result<(), S3Error> {
        let free = |quota: u64| quota.saturating_sub((self.usage)(bucket.id()).version_bytes);
        match bucket.quota.is_some_and(|quota| size > free(quota)) {
            true => Err(ErrorCode::XMinioAdminBucketQuotaExceeded.into()),
            false => Ok(()),
        }
    }
}

impl<'a> QuotaReservation<'a> {
    /// Marks the start of the write. Once `body_complete` is set, the write can commit even if the
    /// client disconnects, so dropping the reservation then counts it as used.
    pub(crate) fn start_write(mut self, body_complete: &'a AtomicBool) -> Self {
        self.body_complete = Some(body_complete);
        self
    }

    /// Ends the reservation, and counts it as usage if the write succeeded.
    pub(crate) fn finish(mut self, is_used: bool) {
        self.release(is_used);
    }

    fn release(&mut self, is_used: bool) {
        if let Some((bucket, size)) = self.reserved.take() {
            let now = Instant::now();
            let mut unscanned = self.quotas.unscanned.lock();
            let unscanned = unscanned.entry(bucket).or_default();
            unscanned.in_flight -= size;
            if is_used {
                let current = unscanned.written.range(now..).next();
                let end = current.map_or(now + INTERVAL, |(end, _)| *end);
                *unscanned.written.entry(end).or_default() += size.saturating_sub(self.freed);
            }
        }
    }
}

impl Drop for QuotaReservation<'_> {
    fn drop(&mut self) {
        self.release(
            self.body_complete
                .is_some_and(|it| it.load(Ordering::Relaxed)),
        );
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;

    use cluster_state::{Command, State};

    use super::WriteSize::{Object, Part};
    use super::*;

    const QUOTA: u64 = 100;

    fn bucket(quota: Option<u64>) -> Bucket {
        let mut state = State::default();
        let name = || "abc".to_owned();
        let create = Command::CreateBucket {
            name: name(),
            created_ms: 1,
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
        let (scanned, until) = (Arc::<AtomicU64>::default(), Arc::<AtomicU64>::default());
        let (count, scan_secs) = (Arc::clone(&scanned), Arc::clone(&until));
        let started = Instant::now();
        let usage = move |_| {
            let until = Some(started + Duration::from_secs(scan_secs.load(Ordering::Relaxed)));
            ScannedUsage {
                version_bytes: count.load(Ordering::Relaxed),
                part_bytes: 0,
                until,
            }
        };
        (Quotas::new(Box::new(usage)), scanned, until)
    }

    fn fits(quotas: &Quotas, bucket: &Bucket, size: u64) -> bool {
        match quotas.reserve(bucket, Object(size), 0) {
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
        let first = quotas.reserve(&bucket, Object(60), 0).unwrap();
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
        quotas.reserve(&bucket, Object(80), 0).unwrap().finish(true);
        assert!(!fits(&quotas, &bucket, 21));
        scanned.store(80, Ordering::Relaxed);
        until.store(51, Ordering::Relaxed);
        assert!(fits(&quotas, &bucket, 20) && !fits(&quotas, &bucket, 21));
    }

    #[test]
    fn cancelled_write_counts_if_body_was_complete() {
        let (quotas, ..) = quotas();
        let (bucket, body_complete) = (bucket(Some(QUOTA)), AtomicBool::new(false));
        let start = || {
            quotas
                .reserve(&bucket, Object(60), 0)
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
            part_bytes: 60,
            until: None,
        }));
        let bucket = bucket(Some(QUOTA));
        assert!(fits(&quotas, &bucket, 10) && !fits(&quotas, &bucket, 11));
        assert!(quotas.check_completion(&bucket, 70).is_ok());
        assert!(quotas.check_completion(&bucket, 71).is_err());
    }

    #[test]
    fn overwrite_is_charged_only_for_its_growth() {
        let ((quotas, scanned, _), bucket) = (quotas(), bucket(Some(QUOTA)));
        scanned.store(70, Ordering::Relaxed);
        assert!(quotas.reserve(&bucket, Object(91), 60).is_err());
        let overwrite = quotas.reserve(&bucket, Object(80), 60).unwrap();
        assert!(!fits(&quotas, &bucket, 1), "both count until the commit");
        overwrite.finish(true);
        assert!(fits(&quotas, &bucket, 10) && !fits(&quotas, &bucket, 11));
        scanned.store(2 * QUOTA, Ordering::Relaxed);
        assert!(quotas.reserve(&bucket, Object(80), 80).is_ok());
        assert!(quotas.reserve(&bucket, Object(81), 80).is_err());
    }

    #[test]
    fn parts_share_the_quota_of_the_replaced_object() {
        let ((quotas, scanned, _), bucket) = (quotas(), bucket(Some(QUOTA)));
        scanned.store(70, Ordering::Relaxed);
        for _ in 0..2 {
            quotas.reserve(&bucket, Part(45), 60).unwrap().finish(true);
        }
        assert!(quotas.reserve(&bucket, Part(1), 60).is_err());
    }

    #[test]
    fn bucket_without_quota_is_unlimited() {
        let (quotas, ..) = quotas();
        assert!(fits(&quotas, &bucket(None), u64::MAX));
        assert!(quotas.unscanned.lock().is_empty());
    }
}
