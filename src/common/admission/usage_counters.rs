//! Counts the requests and traffic of each bucket and user, until the usage history takes them.
//!
//! Only authorized requests are counted, and only for buckets that exist. Invented names and keys
//! therefore get no counters.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use parking_lot::RwLock;
use types::{BucketId, Timestamp};

const SECS_PER_DAY: u64 = 86_400;

/// Reads, writes, listings, deletions, received bytes and sent bytes.
pub type RequestCounts = [u64; 6];
const READS: usize = 0;
const WRITES: usize = 1;
const LISTS: usize = 2;
const DELETES: usize = 3;
const RECEIVED_BYTES: usize = 4;
const SENT_BYTES: usize = 5;

type Counters = Arc<[AtomicU64; 6]>;

/// What a bucket's usage is summed under.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BucketLabels {
    /// The bucket's name.
    pub name: String,
    /// The name and ID of its owner.
    pub owner: Option<(String, u64)>,
    /// Its tags.
    pub tags: Vec<(String, String)>,
    /// When it had these labels.
    pub time: Timestamp,
}

/// One request, and who pays for it.
pub struct UsageCharge<'a> {
    /// The name of the S3 operation.
    pub operation: &'a str,
    /// When it started. All its bytes count on that day.
    pub time: Timestamp,
    /// The name and ID of the user.
    pub user: (&'a str, u64),
    /// The bucket, if it exists. Its labels are built only when they are needed.
    pub bucket: Option<(BucketId, &'a dyn Fn() -> BucketLabels)>,
}

/// What has been counted for one day since the last [`UsageCounters::take`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DayCounts {
    /// By bucket.
    pub buckets: Vec<(BucketId, BucketLabels, RequestCounts)>,
    /// By the name and ID of the user.
    pub users: Vec<(String, u64, RequestCounts)>,
}

/// The counters of this node. They count nothing until they are enabled.
#[derive(Debug, Default)]
pub struct UsageCounters {
    is_enabled: AtomicBool,
    /// By days since the Unix epoch.
    days: RwLock<BTreeMap<u64, DayTable>>,
}

#[derive(Debug, Default)]
struct DayTable {
    buckets: BTreeMap<BucketId, (BucketLabels, Counters)>,
    /// By name, then by ID.
    users: HashMap<String, BTreeMap<u64, Counters>>,
}

/// The counters of one request.
pub(crate) struct ChargedRequest {
    user: Counters,
    bucket: Option<Counters>,
}

impl ChargedRequest {
    fn add(&self, index: usize, amount: u64) {
        for counters in self.bucket.iter().chain([&self.user]) {
            counters[index].fetch_add(amount, Relaxed);
        }
    }

    pub(crate) fn record_received(&self, bytes: u64) {
        self.add(RECEIVED_BYTES, bytes);
    }

    pub(crate) fn record_sent(&self, bytes: u64) {
        self.add(SENT_BYTES, bytes);
    }
}

impl UsageCounters {
    /// Returns whether requests are counted.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Relaxed)
    }

    /// Starts or stops counting.
    pub fn set_enabled(&self, is_enabled: bool) {
        self.is_enabled.store(is_enabled, Relaxed);
    }

    /// Counts a request, and returns the counters for its bytes.
    pub(crate) fn charge(&self, charge: &UsageCharge<'_>) -> ChargedRequest {
        let day = charge.time.as_secs() / SECS_PER_DAY;
        // No later sample can record the last labels of a bucket that is deleted.
        let is_last = charge.operation == "DeleteBucket";
        let found = self.find(day, charge).filter(|_| !is_last);
        let request = found.unwrap_or_else(|| self.insert(day, charge));
        request.add(class_of(charge.operation), 1);
        request
    }

    fn find(&self, day: u64, charge: &UsageCharge<'_>) -> Option<ChargedRequest> {
        let days = self.days.read();
        let table = days.get(&day)?;
        let (name, id) = charge.user;
        Some(ChargedRequest {
            user: Arc::clone(table.users.get(name)?.get(&id)?),
            bucket: match charge.bucket {
                Some((id, _)) => Some(Arc::clone(&table.buckets.get(&id)?.1)),
                None => None,
            },
        })
    }

    fn insert(&self, day: u64, charge: &UsageCharge<'_>) -> ChargedRequest {
        let bucket = charge.bucket.map(|(id, labels)| (id, labels()));
        let mut days = self.days.write();
        let table = days.entry(day).or_default();
        let (name, id) = charge.user;
        let holders = table.users.entry(name.to_owned()).or_default();
        ChargedRequest {
            user: Arc::clone(holders.entry(id).or_default()),
            bucket: bucket.map(|(id, labels)| {
                let entry = table.buckets.entry(id).or_default();
                entry.0 = labels;
                Arc::clone(&entry.1)
            }),
        }
    }

    /// Returns the counts by day, and resets them. Only the counters of running requests remain.
    pub fn take(&self) -> BTreeMap<u64, DayCounts> {
        let mut taken = BTreeMap::<u64, DayCounts>::new();
        self.days.write().retain(|day, table| {
            let mut counts = DayCounts::default();
            table.buckets.retain(|id, (labels, counters)| {
                reset(counters, |values| {
                    counts.buckets.push((*id, labels.clone(), values));
                })
            });
            table.users.retain(|name, holders| {
                holders.retain(|id, counters| {
                    reset(counters, |values| {
                        counts.users.push((name.clone(), *id, values))
                    })
                });
                !holders.is_empty()
            });
            taken.extend((counts != DayCounts::default()).then_some((*day, counts)));
            !table.users.is_empty() || !table.buckets.is_empty()
        });
        taken
    }
}

/// Passes nonzero values to `take`, and returns whether a request can still add to the counters.
fn reset(counters: &mut Counters, take: impl FnOnce(RequestCounts)) -> bool {
    // Checked first, because a request could otherwise add bytes and end after the swap.
    let is_in_use = Arc::get_mut(counters).is_none();
    let values = counters.each_ref().map(|counter| counter.swap(0, Relaxed));
    if values != RequestCounts::default() {
        take(values);
    }
    is_in_use
}

fn class_of(operation: &str) -> usize {
    let starts = |prefixes: &[&str]| prefixes.iter().any(|start| operation.starts_with(start));
    if starts(&["Get", "Head", "Listen", "Check"]) {
        READS
    } else if starts(&["List"]) {
        LISTS
    } else if starts(&["Delete", "Abort"]) {
        DELETES
    } else {
        WRITES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn charge(counters: &UsageCounters, operation: &str, day: u64, user_id: u64) -> ChargedRequest {
        counters.charge(&UsageCharge {
            operation,
            time: Timestamp::from_millis(day * SECS_PER_DAY * 1000),
            user: ("ann", user_id),
            bucket: Some((BucketId::from_u64(1), &BucketLabels::default)),
        })
    }

    #[test]
    fn requests_are_counted_by_class_day_and_holder_of_a_name() {
        let counters = UsageCounters::default();
        for operation in [
            "HeadObject",
            "UploadPart",
            "CopyObject",
            "ListParts",
            "DeleteBucket",
        ] {
            charge(&counters, operation, 1, 1).record_received(2);
        }
        charge(&counters, "GetObject", 1, 2);
        charge(&counters, "GetObject", 2, 2);
        let taken = counters.take();
        assert_eq!(taken[&1].buckets[0].2, [2, 2, 1, 1, 10, 0]);
        assert_eq!(
            taken[&1].users[1],
            ("ann".to_owned(), 2, [1, 0, 0, 0, 0, 0])
        );
        assert_eq!(taken[&2].buckets[0].2, [1, 0, 0, 0, 0, 0]);
        assert!(counters.days.read().is_empty());
    }

    #[test]
    fn running_transfer_keeps_its_counters_and_is_taken_once() {
        let counters = UsageCounters::default();
        let download = charge(&counters, "GetObject", 1, 1);
        download.record_sent(5);
        assert_eq!(counters.take()[&1].users[0].2, [1, 0, 0, 0, 0, 5]);
        assert!(counters.take().is_empty());
        download.record_sent(7);
        drop(download);
        assert_eq!(counters.take()[&1].buckets[0].2, [0, 0, 0, 0, 0, 7]);
        assert!(counters.days.read().is_empty());
    }
}
