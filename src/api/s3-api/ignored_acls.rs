//! Tracks the buckets in which `public-read` has no effect, for the advisor.

use std::collections::BTreeMap;

use cluster_state::State;
use parking_lot::Mutex;
use types::Timestamp;

/// The most buckets that are tracked. Beyond it, the least recent one is dropped.
const BUCKETS_MAX: usize = 256;
/// How long a bucket is reported after the last such request.
const REPORT_TTL_MS: u64 = 24 * 60 * 60 * 1000;

/// When this node last received `public-read` for each bucket that has ACLs disabled.
#[derive(Default)]
pub struct IgnoredAcls(Mutex<BTreeMap<String, Timestamp>>);

impl IgnoredAcls {
    pub(crate) fn record(&self, bucket: &str, now: Timestamp) {
        let mut buckets = self.0.lock();
        buckets.insert(bucket.to_owned(), now);
        if buckets.len() > BUCKETS_MAX {
            let oldest = buckets.iter().min_by_key(|(_, time)| **time);
            let oldest = oldest.map(|(name, _)| name.clone()).unwrap_or_default();
            buckets.remove(&oldest);
        }
    }

    /// Returns the buckets of the last 24 hours that still exist and have ACLs disabled.
    pub fn buckets(&self, state: &State, now: Timestamp) -> Vec<String> {
        let mut buckets = self.0.lock();
        buckets.retain(|_, time| now.as_millis().saturating_sub(time.as_millis()) < REPORT_TTL_MS);
        let lacks_acls = |name: &&String| {
            let bucket = state.buckets.get(name.as_str());
            bucket.is_some_and(|bucket| !bucket.has_acls())
        };
        buckets.keys().filter(lacks_acls).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_a_bounded_number_of_recent_buckets() {
        let ignored = IgnoredAcls::default();
        for time in 0..1000 {
            ignored.record(&time.to_string(), Timestamp::from_millis(time));
        }
        assert_eq!(ignored.0.lock().len(), BUCKETS_MAX);
        ignored.buckets(
            &State::default(),
            Timestamp::from_millis(REPORT_TTL_MS + 998),
        );
        assert_eq!(Vec::from_iter(ignored.0.into_inner().into_keys()), ["999"]);
    }
}
