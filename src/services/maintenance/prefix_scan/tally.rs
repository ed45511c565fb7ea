//! Sums sorted keys by prefix, and keeps the first prefixes in some order.
//!
//! The keys of a prefix are adjacent, so its sum is final when another prefix begins. It then
//! either becomes a row, or is added to the sum of all others.

use std::collections::BTreeMap;
use std::mem::take;

use admin_types::prefixes::{AGE_LIMITS_DAYS, OLD_AGE_DAYS, PrefixReport, PrefixRow, PrefixUsage};
use admin_types::routes::parameters::PrefixOrder;
use types::Timestamp;

use super::PrefixQuery;

/// The sums of the keys so far. Keys must start with the query's prefix, and be added in order.
pub(super) struct Tally {
    query: PrefixQuery,
    day_ms: u64,
    /// The last prefix, whose sum can still grow. Its name is empty before the first.
    open: PrefixRow,
    /// The number of prefixes before that one.
    closed: u64,
    /// At most `limit` rows, by rank and then by their position in the listing.
    rows: BTreeMap<(u64, u64), PrefixRow>,
    other: PrefixUsage,
    direct: PrefixUsage,
    entries: u64,
}

impl Tally {
    pub(super) fn new(query: PrefixQuery) -> Self {
        Self {
            day_ms: u64::try_from(query.day.as_millis()).map_or(u64::MAX, |day| day.max(1)),
            query,
            open: PrefixRow::default(),
            closed: 0,
            rows: BTreeMap::new(),
            other: PrefixUsage::default(),
            direct: PrefixUsage::default(),
            entries: 0,
        }
    }

    pub(super) fn entries(&self) -> u64 {
        self.entries
    }

    pub(super) fn add_version(
        &mut self,
        key: &str,
        size: u64,
        modified: Timestamp,
        is_current: bool,
    ) {
        let time = modified.as_millis();
        let days = self.query.now.as_millis().saturating_sub(time) / self.day_ms;
        let age_range = AGE_LIMITS_DAYS.partition_point(|limit| u64::from(*limit) <= days);
        let usage = self.count_entry(key);
        if is_current {
            usage.objects += 1;
            usage.current_bytes += size;
        } else {
            usage.noncurrent_versions += 1;
            usage.noncurrent_bytes += size;
        }
        usage.bytes += size;
        usage.bytes_by_age[age_range] += size;
        if days >= u64::from(OLD_AGE_DAYS) {
            usage.old_bytes += size;
        }
        usage.oldest_ms = Some(usage.oldest_ms.map_or(time, |oldest| oldest.min(time)));
        usage.newest_ms = usage.newest_ms.max(Some(time));
    }

    pub(super) fn add_delete_marker(&mut self, key: &str) {
        self.count_entry(key).delete_markers += 1;
    }

    pub(super) fn add_upload(&mut self, key: &str) {
        self.count_entry(key).uploads += 1;
    }

    /// Returns the sum to which an entry of `key` belongs.
    fn count_entry(&mut self, key: &str) -> &mut PrefixUsage {
        self.entries += 1;
        if self.open.prefix.is_empty() || !key.starts_with(&self.open.prefix) {
            let start = self.query.prefix.len();
            let Some(slash) = key.get(start..).and_then(|rest| rest.find('/')) else {
                return &mut self.direct;
            };
            self.close_prefix();
            self.open.prefix.push_str(&key[..=start + slash]);
        }
        &mut self.open.usage
    }

    fn close_prefix(&mut self) {
        if self.open.prefix.is_empty() {
            return;
        }
        let usage = take(&mut self.open.usage);
        let place = (self.rank(&usage), self.closed);
        self.closed += 1;
        let has_room = self.rows.len() < self.query.limit;
        if has_room || self.rows.keys().next_back() > Some(&place) {
            let prefix = self.open.prefix.clone();
            self.rows.insert(place, PrefixRow { prefix, usage });
            if !has_room && let Some((_, displaced)) = self.rows.pop_last() {
                self.other += &displaced.usage;
            }
        } else {
            self.other += &usage;
        }
        self.open.prefix.clear();
    }

    /// Returns a number that is lower for earlier rows. A prefix without a time is always last.
    fn rank(&self, usage: &PrefixUsage) -> u64 {
        let (value, is_descending) = match self.query.order {
            PrefixOrder::Size => (Some(usage.bytes), true),
            PrefixOrder::Current => (Some(usage.current_bytes), true),
            PrefixOrder::Objects => (Some(usage.objects), true),
            PrefixOrder::Noncurrent => (Some(usage.noncurrent_bytes), true),
            PrefixOrder::Versions => (Some(usage.noncurrent_versions), true),
            PrefixOrder::Markers => (Some(usage.delete_markers), true),
            PrefixOrder::Uploads => (Some(usage.uploads), true),
            PrefixOrder::Old => (Some(usage.old_bytes), true),
            PrefixOrder::Oldest => (usage.oldest_ms, false),
            PrefixOrder::Newest => (usage.newest_ms, true),
            PrefixOrder::Name => (Some(self.closed), false),
        };
        match value {
            Some(value) if is_descending == self.query.is_reversed => value,
            Some(value) => u64::MAX - value,
            None => u64::MAX,
        }
    }

    /// Returns the report. No key may be added afterwards.
    pub(super) fn finish(&mut self) -> PrefixReport {
        self.close_prefix();
        let prefixes = Vec::from_iter(take(&mut self.rows).into_values());
        let mut total = self.direct;
        total += &self.other;
        for row in &prefixes {
            total += &row.usage;
        }
        PrefixReport {
            prefix: self.query.prefix.clone(),
            other_prefixes: self.closed - prefixes.len() as u64,
            prefixes,
            other: self.other,
            direct: self.direct,
            total,
            age_limits_days: AGE_LIMITS_DAYS.to_vec(),
            started_ms: self.query.now.as_millis(),
            includes_versions: self.query.includes_versions,
            includes_uploads: self.query.includes_uploads,
        }
    }
}
