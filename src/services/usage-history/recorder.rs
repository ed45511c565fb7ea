//! Saves this node's requests and, on the Raft leader, the samples of what is stored.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use admin_types::usage::StoredUsage;
use admission::{BucketLabels, UsageCounters};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster_state::{ClusterState, State};
use futures_util::future::BoxFuture;
use internal_bucket::InternalBucket;
use metrics_page::{Page, Scope};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use support::{IoOwner, tick};
use tokio::time::{Instant, timeout};
use types::{BucketId, Timestamp};

use crate::record::{BucketRow, DayRecord, RECORD_LEN_MAX, stored_figures};
use crate::unsaved::Unsaved;
use crate::{Day, Error, storage};

/// The pause between two samples. It bounds the age of a day's last one.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// The longest pause between two saves. Up to a sixth is left out at random, so that the nodes
/// seldom write at once.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// The time limit of a save at shutdown.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// The buckets, and what they store, at one instant. Creating it must be cheap: few are saved.
pub struct Sample {
    /// The instant.
    pub time: Timestamp,
    /// Has the buckets, with their owners and tags.
    pub state: Arc<State>,
    /// Returns what a bucket stores.
    pub stored: Box<dyn Fn(BucketId) -> StoredUsage + Send + Sync>,
}

impl Sample {
    fn to_record(&self) -> DayRecord {
        let rows = self.state.buckets.iter().map(|(name, bucket)| {
            let labels = BucketLabels {
                name: name.clone(),
                owner: bucket.owner().map(|(name, id)| (name.to_owned(), id)),
                tags: bucket.tags.clone(),
                time: Timestamp::default(),
            };
            BucketRow {
                stored: stored_figures((self.stored)(bucket.id())),
                ..BucketRow::new(bucket.id(), labels)
            }
        });
        let mut record = DayRecord {
            sampled_ms: self.time.as_millis(),
            buckets: rows.collect(),
            ..DayRecord::new(Day::of(self.time))
        };
        record.shrink(RECORD_LEN_MAX);
        record
    }
}

/// One node's part of a query. It is part of the node protocol.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    /// The unsaved batches and samples, compressed and in Base64.
    parts: Vec<String>,
    /// Why the last save failed.
    pub(crate) error: Option<String>,
    /// Whether the node records nothing.
    pub(crate) is_off: bool,
}

impl NodeReport {
    pub(crate) fn parts(&self) -> Result<Vec<DayRecord>, Error> {
        let decode =
            |text| DayRecord::decompress(&STANDARD.decode(text).map_err(|_| Error::Malformed)?);
        self.parts.iter().map(decode).collect()
    }
}

/// A node's writer of the history.
pub struct Recorder {
    internal: Arc<InternalBucket>,
    cluster_state: Arc<ClusterState>,
    counters: Arc<UsageCounters>,
    progress: Mutex<Progress>,
    failed_saves: AtomicU64,
}

#[derive(Default)]
struct Progress {
    unsaved: Unsaved,
    /// The newest sample, until it is moved to `unsaved`.
    sample: Option<Sample>,
    /// A hash of the last sample that was moved there. An equal one is not saved again.
    sample_hash: Option<u64>,
    error: Option<String>,
}

impl Progress {
    fn queue_sample(&mut self) {
        let Some(record) = self.sample.take().map(|sample| sample.to_record()) else {
            return;
        };
        let mut hasher = DefaultHasher::new();
        (record.day, &record.buckets).hash(&mut hasher);
        if self.sample_hash.replace(hasher.finish()) != Some(hasher.finish()) {
            self.unsaved.set_sample(record);
        }
    }

    /// Replaces the newest sample. The last one of a day, or before a gap, is kept.
    fn observe(&mut self, sample: Option<Sample>) {
        let day_of = |sample: &Option<Sample>| sample.as_ref().map(|it| Day::of(it.time));
        if day_of(&sample) != day_of(&self.sample) {
            self.queue_sample();
        }
        if sample.is_none() {
            // Another leader may save samples meanwhile.
            self.sample_hash = None;
        }
        self.sample = sample;
    }
}

impl Recorder {
    /// Creates a recorder. Performs no I/O.
    pub fn new(
        internal: &Arc<InternalBucket>,
        cluster_state: &Arc<ClusterState>,
        counters: &Arc<UsageCounters>,
    ) -> Self {
        let progress = Progress {
            unsaved: Unsaved::new(storage::random()),
            ..Progress::default()
        };
        Self {
            internal: Arc::clone(internal),
            cluster_state: Arc::clone(cluster_state),
            counters: Arc::clone(counters),
            progress: Mutex::new(progress),
            failed_saves: AtomicU64::new(0),
        }
    }

    /// Starts or stops counting, sampling, saving and deleting. Queries keep working.
    pub fn set_enabled(&self, is_enabled: bool) {
        self.counters.set_enabled(is_enabled);
    }

    /// Samples, saves and deletes old days. Never returns, and may be cancelled at any time.
    ///
    /// `sample` returns `None` unless this node is the Raft leader and knows the current usage.
    pub fn run<'a>(&'a self, sample: &'a (dyn Fn() -> Option<Sample> + Sync)) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let next_save =
                || Instant::now() + (SAVE_INTERVAL - storage::jitter(SAVE_INTERVAL / 6));
            let mut due = next_save();
            let mut today = Day::of(self.cluster_state.now());
            let mut expired_on = None;
            loop {
                tick(SAMPLE_INTERVAL).await;
                let is_enabled = self.counters.is_enabled();
                let sample = is_enabled.then(sample).flatten();
                let is_leader = sample.is_some();
                self.progress.lock().observe(sample);
                let previous = std::mem::replace(&mut today, Day::of(self.cluster_state.now()));
                if !is_enabled || previous == today && Instant::now() < due {
                    continue;
                }
                self.save().await;
                due = next_save();
                // One wrong clock must not delete the history.
                let agreed = self.cluster_state.time().majority_time().map(Day::of);
                if let Some(day) = agreed.filter(|_| is_leader && agreed != expired_on) {
                    match storage::expire(&self.internal, day).await {
                        Ok(()) => expired_on = agreed,
                        Err(error) => tracing::debug!(%error, "failed to delete old usage"),
                    }
                }
            }
        })
    }

    /// Saves what is unsaved, within a short time limit. For the shutdown.
    pub fn flush(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.counters.is_enabled() && timeout(FLUSH_TIMEOUT, self.save()).await.is_err() {
                tracing::warn!("timed out saving the usage history");
            }
        })
    }

    /// Moves the counted requests and the newest sample to the unsaved parts.
    fn collect(&self) {
        // The lock covers the counters too, so that a concurrent query misses no request.
        let mut progress = self.progress.lock();
        for (day, counts) in self.counters.take() {
            let requests = DayRecord::from_counts(Day(day), counts);
            progress.unsaved.add_requests(&requests);
        }
        progress.queue_sample();
        while let Some(day) = progress.unsaved.discard_excess() {
            tracing::warn!(%day, "discarded usage that could not be saved");
        }
    }

    async fn save(&self) {
        self.collect();
        if self.internal.check_available().is_err() {
            return;
        }
        let days = self.progress.lock().unsaved.days();
        let mut failure = None;
        for day in days {
            if let Err(error) = IoOwner::BACKGROUND.scope(self.save_day(day)).await {
                self.failed_saves.fetch_add(1, Relaxed);
                failure = Some(error.to_string());
            }
        }
        let previous = std::mem::replace(&mut self.progress.lock().error, failure.clone());
        if let (None, Some(error)) = (previous, failure) {
            tracing::warn!(error, "failed to save the usage history; will retry");
        }
    }

    async fn save_day(&self, day: Day) -> Result<(), Error> {
        // After a failure, the batch of that attempt comes before the current one.
        for _ in 0..2 {
            let (parts, has_more) = self.progress.lock().unsaved.begin_save(day);
            let sampled_ms = storage::update(&self.internal, day, &parts).await?;
            let mut progress = self.progress.lock();
            progress.unsaved.finish_save(day, &parts);
            if parts
                .iter()
                .any(|part| (1..sampled_ms).contains(&part.sampled_ms))
            {
                // The day has a later sample, so the next one must be saved even if it is equal.
                progress.sample_hash = None;
            }
            if !has_more {
                break;
            }
        }
        Ok(())
    }

    /// Returns what this node has not saved about the days from `first` to `last`.
    ///
    /// # Errors
    ///
    /// Fails if a part cannot be encoded.
    pub fn report(&self, first: Day, last: Day) -> Result<NodeReport, Error> {
        self.collect();
        let progress = self.progress.lock();
        let (parts, error) = (progress.unsaved.parts(first, last), progress.error.clone());
        drop(progress);
        let parts = parts
            .iter()
            .map(|part| Ok(STANDARD.encode(part.compress()?)));
        Ok(NodeReport {
            parts: parts.collect::<Result<_, Error>>()?,
            error,
            is_off: !self.counters.is_enabled(),
        })
    }

    /// Writes this node's state of the history.
    pub fn write_metrics(&self, page: &mut Page) {
        if !page.covers(&[Scope::Node]) {
            return;
        }
        let help = "Failed attempts of this node to save a day of the usage history.";
        let name = "sarsen_usage_history_save_failures_total";
        page.counter(name, help, self.failed_saves.load(Relaxed));
        let help = "1 if this node's last save of the usage history failed.";
        let is_failing = self.progress.lock().error.is_some();
        page.gauge("sarsen_usage_history_failing", help, is_failing);
    }
}

#[cfg(test)]
mod tests {
    use cluster_state::Command;

    use super::*;

    fn sample(day: u64, current_bytes: u64) -> Option<Sample> {
        let mut state = State::default();
        let create = Command::CreateBucket {
            name: "abc".into(),
            id: 1,
            created_ms: 1,
            object_lock: false,
        };
        state.apply(1, &create).unwrap();
        Some(Sample {
            time: Timestamp::from_millis(day * 86_400_000 + 1),
            state: Arc::new(state),
            stored: Box::new(move |_| StoredUsage {
                current_bytes,
                ..StoredUsage::default()
            }),
        })
    }

    /// Returns the day and the bytes of each sample that a save would write.
    fn save(progress: &mut Progress) -> Vec<(u64, u64)> {
        progress.queue_sample();
        let parts = std::mem::take(&mut progress.unsaved).parts(Day(0), Day(9));
        parts
            .iter()
            .map(|part| (part.day, part.buckets[0].stored[0]))
            .collect()
    }

    #[test]
    fn sample_is_saved_only_after_a_change_a_new_day_or_a_gap() {
        let mut progress = Progress::default();
        let mut saved_after = |samples: Vec<Option<Sample>>| {
            samples.into_iter().for_each(|it| progress.observe(it));
            save(&mut progress)
        };
        assert_eq!(saved_after(vec![sample(1, 4), sample(1, 5)]), [(1, 5)]);
        assert!(saved_after(vec![sample(1, 5)]).is_empty());
        assert_eq!(
            saved_after(vec![sample(1, 6), sample(3, 6)]),
            [(1, 6), (3, 6)]
        );
        assert!(saved_after(vec![sample(3, 6), None]).is_empty());
        assert_eq!(saved_after(vec![sample(3, 6)]), [(3, 6)]);
    }
}
