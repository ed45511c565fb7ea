//! The stored form of a day: a Protocol Buffers message, compressed with Zstandard.
//!
//! The same message carries what is to be added to a day: a batch of one node's requests, or a
//! sample of what is stored. Field numbers and the order of the figures are frozen.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use admin_types::usage::{RequestUsage, StoredUsage};
use admission::{BucketLabels, DayCounts};
use prost::Message;
use types::BucketId;

use crate::{Day, Error};

/// The longest record before compression, in bytes. It holds about 100,000 buckets and users.
pub(crate) const RECORD_LEN_MAX: usize = 12 << 20;
/// Room for the field numbers and lengths of a row or tag.
const FRAMING_LEN: usize = 4;
/// The name of the row that sums the smallest buckets or users of a full record. No bucket or user
/// can have it.
pub(crate) const OTHERS: &str = "+";

#[derive(Clone, PartialEq, Message)]
pub(crate) struct DayRecord {
    /// Days since the Unix epoch.
    #[prost(uint64, tag = "1")]
    pub(crate) day: u64,
    /// The number of the last included batch, by the random ID of the process that counted it.
    #[prost(btree_map = "fixed64, uint64", tag = "2")]
    pub(crate) batches: BTreeMap<u64, u64>,
    /// When [`BucketRow::stored`] was sampled, in Unix milliseconds. Zero if it was not.
    #[prost(uint64, tag = "3")]
    pub(crate) sampled_ms: u64,
    #[prost(message, repeated, tag = "4")]
    pub(crate) buckets: Vec<BucketRow>,
    #[prost(message, repeated, tag = "5")]
    pub(crate) users: Vec<UserRow>,
    /// Whether [`Self::shrink`] has dropped tags or merged rows.
    #[prost(bool, tag = "6")]
    pub(crate) is_shrunk: bool,
}

#[derive(Clone, PartialEq, Hash, Message)]
pub(crate) struct BucketRow {
    #[prost(fixed64, tag = "1")]
    pub(crate) id: u64,
    #[prost(string, tag = "2")]
    pub(crate) name: String,
    #[prost(string, optional, tag = "3")]
    pub(crate) owner: Option<String>,
    #[prost(uint64, tag = "4")]
    pub(crate) owner_id: u64,
    #[prost(message, repeated, tag = "5")]
    pub(crate) tags: Vec<Tag>,
    /// When a request saw this owner and these tags, in Unix milliseconds. Zero if the sample did.
    #[prost(uint64, tag = "6")]
    pub(crate) labeled_ms: u64,
    /// See [`stored_usage`]. Missing figures are zero.
    #[prost(uint64, repeated, tag = "7")]
    pub(crate) stored: Vec<u64>,
    /// See [`request_usage`]. Missing figures are zero.
    #[prost(uint64, repeated, tag = "8")]
    pub(crate) requests: Vec<u64>,
}

#[derive(Clone, PartialEq, Hash, Message)]
pub(crate) struct Tag {
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    #[prost(string, tag = "2")]
    pub(crate) value: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct UserRow {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(uint64, tag = "2")]
    pub(crate) id: u64,
    #[prost(uint64, repeated, tag = "3")]
    pub(crate) requests: Vec<u64>,
}

/// Adds figures of the same order.
pub(crate) fn add(sums: &mut Vec<u64>, figures: &[u64]) {
    sums.resize(sums.len().max(figures.len()), 0);
    for (sum, figure) in sums.iter_mut().zip(figures) {
        *sum = sum.saturating_add(*figure);
    }
}

fn to_array<const LEN: usize>(figures: &[u64]) -> [u64; LEN] {
    std::array::from_fn(|index| figures.get(index).copied().unwrap_or(0))
}

pub(crate) fn request_usage(figures: &[u64]) -> RequestUsage {
    let [reads, writes, lists, deletes, received_bytes, sent_bytes] = to_array(figures);
    RequestUsage {
        reads,
        writes,
        lists,
        deletes,
        received_bytes,
        sent_bytes,
    }
}

pub(crate) fn stored_usage(figures: &[u64]) -> StoredUsage {
    let [
        current_bytes,
        current_objects,
        noncurrent_bytes,
        noncurrent_objects,
        upload_bytes,
        uploads,
        delete_markers,
    ] = to_array(figures);
    StoredUsage {
        bytes: current_bytes
            .saturating_add(noncurrent_bytes)
            .saturating_add(upload_bytes),
        current_bytes,
        current_objects,
        noncurrent_bytes,
        noncurrent_objects,
        upload_bytes,
        uploads,
        delete_markers,
    }
}

/// The inverse of [`stored_usage`].
pub(crate) fn stored_figures(usage: StoredUsage) -> Vec<u64> {
    vec![
        usage.current_bytes,
        usage.current_objects,
        usage.noncurrent_bytes,
        usage.noncurrent_objects,
        usage.upload_bytes,
        usage.uploads,
        usage.delete_markers,
    ]
}

impl BucketRow {
    /// Creates a row without figures.
    pub(crate) fn new(id: BucketId, labels: BucketLabels) -> Self {
        let (owner, owner_id) = labels.owner.unzip();
        let tags = labels.tags.into_iter();
        Self {
            id: id.as_u64(),
            name: labels.name,
            owner,
            owner_id: owner_id.unwrap_or(0),
            tags: tags.map(|(key, value)| Tag { key, value }).collect(),
            labeled_ms: labels.time.as_millis(),
            ..Self::default()
        }
    }

    fn tags_len(&self) -> usize {
        self.tags
            .iter()
            .map(|tag| tag.encoded_len() + FRAMING_LEN)
            .sum()
    }
}

impl DayRecord {
    pub(crate) fn new(day: Day) -> Self {
        Self {
            day: day.0,
            ..Self::default()
        }
    }

    /// Returns requests that belong to no batch yet.
    pub(crate) fn from_counts(day: Day, counts: DayCounts) -> Self {
        let buckets = counts
            .buckets
            .into_iter()
            .map(|(id, labels, requests)| BucketRow {
                requests: requests.into(),
                ..BucketRow::new(id, labels)
            });
        let users = counts
            .users
            .into_iter()
            .map(|(name, id, requests)| UserRow {
                name,
                id,
                requests: requests.into(),
            });
        Self {
            buckets: buckets.collect(),
            users: users.collect(),
            ..Self::new(day)
        }
    }

    pub(crate) fn compress(&self) -> Result<Vec<u8>, Error> {
        zstd::bulk::compress(&self.encode_to_vec(), 1).map_err(|_| Error::Malformed)
    }

    pub(crate) fn decompress(data: &[u8]) -> Result<Self, Error> {
        let encoded = zstd::decode_all(data).map_err(|_| Error::Malformed)?;
        Self::decode(&encoded[..]).map_err(|_| Error::Malformed)
    }

    /// Adds a batch or a sample. Returns `false`, and changes nothing, if the record already has
    /// that batch, or a sample that is at least as new.
    pub(crate) fn add(&mut self, part: &Self) -> bool {
        let has_batch = |(process, number)| self.batches.get(process) >= Some(number);
        let is_sample = part.sampled_ms > 0;
        if part.batches.iter().any(has_batch) || is_sample && part.sampled_ms <= self.sampled_ms {
            return false;
        }
        self.batches.extend(&part.batches);
        self.is_shrunk |= part.is_shrunk;
        let previous_sample_ms = self.sampled_ms;
        if is_sample {
            self.sampled_ms = part.sampled_ms;
            // A bucket that the sample lacks has been deleted.
            self.buckets.iter_mut().for_each(|row| row.stored.clear());
        }
        let ids = self.buckets.iter().map(|row| row.id);
        let positions: HashMap<u64, usize> = ids.zip(0..).collect();
        for new in &part.buckets {
            let Some(row) = positions
                .get(&new.id)
                .map(|index| &mut self.buckets[*index])
            else {
                self.buckets.push(new.clone());
                continue;
            };
            let labeled_ms = |row: &BucketRow, sampled_ms| match row.labeled_ms {
                0 => sampled_ms,
                requested_ms => requested_ms,
            };
            if labeled_ms(new, part.sampled_ms) >= labeled_ms(row, previous_sample_ms) {
                row.owner.clone_from(&new.owner);
                row.owner_id = new.owner_id;
                row.tags.clone_from(&new.tags);
                row.labeled_ms = new.labeled_ms;
            }
            add(&mut row.stored, &new.stored);
            add(&mut row.requests, &new.requests);
        }
        if is_sample {
            // The labels of deleted buckets are those of the previous sample, not of this one.
            let is_left_out = |row: &&mut BucketRow| row.labeled_ms == 0 && row.stored.is_empty();
            for row in self.buckets.iter_mut().filter(is_left_out) {
                row.labeled_ms = previous_sample_ms;
            }
        }
        self.add_users(&part.users);
        self.shrink(RECORD_LEN_MAX);
        true
    }

    fn add_users(&mut self, users: &[UserRow]) {
        let keys = self.users.iter().map(|row| (row.name.as_str(), row.id));
        let positions: HashMap<_, usize> = keys.zip(0..).collect();
        let position = |row: &UserRow| positions.get(&(row.name.as_str(), row.id)).copied();
        let positions = Vec::from_iter(users.iter().map(position));
        for (new, position) in users.iter().zip(positions) {
            match position {
                Some(index) => add(&mut self.users[index].requests, &new.requests),
                None => self.users.push(new.clone()),
            }
        }
    }

    /// Makes the record fit in `len_max` bytes, and keeps its totals. It first drops the longest
    /// sets of tags, then merges the smallest rows, so a tenant who fills it loses detail first.
    pub(crate) fn shrink(&mut self, len_max: usize) {
        if self.encoded_len() <= len_max {
            return;
        }
        self.is_shrunk = true;
        self.buckets.sort_by_cached_key(BucketRow::tags_len);
        let mut tags_len = 0;
        for row in &mut self.buckets {
            tags_len += row.tags_len();
            if tags_len > len_max / 3 {
                row.tags = Vec::new();
            }
        }
        let total = |figures: &[u64]| figures.iter().copied().fold(0, u64::saturating_add);
        // The row of the others sorts last, so that it is merged instead of repeated.
        self.buckets.sort_by_cached_key(|row| {
            let size = total(&row.stored).saturating_add(total(&row.requests));
            (row.name == OTHERS, Reverse(size))
        });
        self.users
            .sort_by_cached_key(|row| (row.name == OTHERS, Reverse(total(&row.requests))));
        while self.encoded_len() > len_max && self.buckets.len().max(self.users.len()) > 1 {
            let mut others = BucketRow {
                name: OTHERS.to_owned(),
                owner: Some(OTHERS.to_owned()),
                ..BucketRow::default()
            };
            for row in split_off_smallest(&mut self.buckets) {
                add(&mut others.stored, &row.stored);
                add(&mut others.requests, &row.requests);
            }
            self.buckets.push(others);
            let mut others = UserRow {
                name: OTHERS.to_owned(),
                ..UserRow::default()
            };
            for row in split_off_smallest(&mut self.users) {
                add(&mut others.requests, &row.requests);
            }
            self.users.push(others);
        }
    }
}

/// Removes the last tenth of the rows, and at least two.
fn split_off_smallest<T>(rows: &mut Vec<T>) -> Vec<T> {
    rows.split_off((rows.len() * 9 / 10).saturating_sub(1))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns a bucket of the user `owner`, whose ID is 1, with the tag `team`.
    pub(crate) fn bucket(id: u64, owner: &str, team: &str, bytes: u64, reads: u64) -> BucketRow {
        BucketRow {
            id,
            name: format!("bucket-{id}"),
            owner: Some(owner.to_owned()).filter(|name| !name.is_empty()),
            owner_id: 1,
            tags: vec![Tag {
                key: "team".into(),
                value: team.into(),
            }],
            labeled_ms: 0,
            stored: vec![bytes],
            requests: vec![reads],
        }
    }

    pub(crate) fn sample(sampled_ms: u64, buckets: Vec<BucketRow>) -> DayRecord {
        DayRecord {
            sampled_ms,
            buckets,
            ..DayRecord::default()
        }
    }

    fn batch(process: u64, number: u64, team: &str, labeled_ms: u64) -> DayRecord {
        DayRecord {
            batches: [(process, number)].into(),
            buckets: vec![BucketRow {
                labeled_ms,
                stored: Vec::new(),
                ..bucket(1, "ann", team, 0, 1)
            }],
            users: vec![UserRow {
                name: "ann".into(),
                id: 1,
                requests: vec![1],
            }],
            ..DayRecord::default()
        }
    }

    #[test]
    fn batch_counts_once_however_often_it_is_added() {
        let mut day = DayRecord::default();
        for (process, number, is_new) in [
            (7, 1, true),
            (7, 1, false),
            (8, 1, true),
            (7, 4, true),
            (7, 1, false),
        ] {
            assert_eq!(day.add(&batch(process, number, "a", 1)), is_new);
        }
        assert_eq!(day.buckets[0].requests, [3]);
        assert_eq!((day.users.len(), &day.users[0].requests[..]), (1, &[3][..]));
    }

    #[test]
    fn newest_sample_and_labels_win_and_a_deleted_bucket_keeps_its_requests() {
        let mut day = DayRecord::default();
        day.add(&sample(10, vec![bucket(1, "ann", "a", 5, 0)]));
        day.add(&sample(20, vec![bucket(1, "ann", "b", 6, 0)]));
        assert!(!day.add(&sample(15, vec![bucket(1, "ann", "c", 7, 0)])));
        day.add(&batch(7, 1, "a", 12));
        let row = &day.buckets[0];
        assert_eq!((row.stored[0], &*row.tags[0].value), (6, "b"));
        day.add(&sample(30, Vec::new()));
        day.add(&batch(7, 2, "last", 25));
        let row = &day.buckets[0];
        assert_eq!(stored_usage(&row.stored).bytes, 0);
        assert_eq!((row.requests[0], &*row.tags[0].value), (2, "last"));
    }

    #[test]
    fn full_record_keeps_its_totals_and_its_largest_buckets() {
        let long = "x".repeat(200);
        let mut day = sample(
            1,
            (2..500).map(|id| bucket(id, "eve", &long, 1, 1)).collect(),
        );
        day.buckets.push(bucket(1, "ann", "a", 1000, 0));
        for _ in 0..2 {
            day.shrink(4000);
            assert!(day.is_shrunk && day.encoded_len() <= 4000);
            assert_eq!(day.buckets[0], bucket(1, "ann", "a", 1000, 0));
            let stored = day.buckets.iter().map(|row| row.stored[0]);
            assert_eq!(stored.sum::<u64>(), 1498);
        }
        assert_eq!(day.buckets.iter().filter(|row| row.id == 0).count(), 1);
    }

    /// Never change these bytes: they are the format of level 10.
    #[test]
    fn stored_record_keeps_its_meaning() {
        let golden = b"\x08\x05\x12\x0b\x09\x07\0\0\0\0\0\0\0\x10\x02\x18\x09\
            \x22\x2c\x09\x01\0\0\0\0\0\0\0\x12\x01b\x1a\x01u\x20\x03\x2a\x06\x0a\x01k\x12\x01v\x30\x08\
            \x3a\x07\x01\x02\x03\x04\x05\x06\x07\x42\x06\x01\x02\x03\x04\x05\x06\
            \x2a\x08\x0a\x01u\x10\x03\x1a\x01\x04\x30\x01";
        let day = DayRecord::decompress(&zstd::encode_all(&golden[..], 1).unwrap()).unwrap();
        assert_eq!(day.encode_to_vec(), golden);
        assert_eq!((day.day, day.batches[&7], day.sampled_ms), (5, 2, 9));
        let row = &day.buckets[0];
        assert_eq!(
            (&*row.name, row.owner.as_deref(), row.owner_id),
            ("b", Some("u"), 3)
        );
        assert_eq!((&*row.tags[0].key, row.labeled_ms), ("k", 8));
        let stored = serde_json::json!({
            "bytes": 9, "currentBytes": 1, "currentObjects": 2, "noncurrentBytes": 3,
            "noncurrentObjects": 4, "uploadBytes": 5, "uploads": 6, "deleteMarkers": 7,
        });
        assert_eq!(serde_json::json!(stored_usage(&row.stored)), stored);
        assert_eq!(stored_figures(stored_usage(&row.stored)), row.stored);
        let requests = serde_json::json!({
            "reads": 1, "writes": 2, "lists": 3, "deletes": 4, "receivedBytes": 5, "sentBytes": 6,
        });
        assert_eq!(serde_json::json!(request_usage(&row.requests)), requests);
        assert_eq!(
            DayRecord::decompress(&day.compress().unwrap()).unwrap(),
            day
        );
    }
}
