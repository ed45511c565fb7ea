//! What this process has counted or sampled, but not saved yet.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::Day;
use crate::record::DayRecord;

/// How many days are held while they cannot be saved.
const DAYS_MAX: usize = 35;

#[derive(Default)]
pub(crate) struct Unsaved {
    /// The random ID of this process.
    process: u64,
    last_batch: u64,
    days: BTreeMap<Day, UnsavedDay>,
}

#[derive(Default)]
struct UnsavedDay {
    /// The batch that a save has tried to add. It must not grow, because it may have been added.
    sealed: Option<Arc<DayRecord>>,
    /// The next batch.
    open: Option<Arc<DayRecord>>,
    sample: Option<Arc<DayRecord>>,
}

impl Unsaved {
    pub(crate) fn new(process: u64) -> Self {
        Self {
            process,
            ..Self::default()
        }
    }

    /// Adds requests to the open batch of their day.
    pub(crate) fn add_requests(&mut self, requests: &DayRecord) {
        let day = Day(requests.day);
        let open = self
            .days
            .entry(day)
            .or_default()
            .open
            .get_or_insert_with(|| {
                self.last_batch += 1;
                let batches = [(self.process, self.last_batch)].into();
                Arc::new(DayRecord {
                    batches,
                    ..DayRecord::new(day)
                })
            });
        Arc::make_mut(open).add(requests);
    }

    /// Replaces the sample of its day.
    pub(crate) fn set_sample(&mut self, sample: DayRecord) {
        let day = Day(sample.day);
        self.days.entry(day).or_default().sample = Some(Arc::new(sample));
    }

    /// Discards the oldest day if there are too many, and returns it.
    pub(crate) fn discard_excess(&mut self) -> Option<Day> {
        let is_full = self.days.len() > DAYS_MAX;
        Some(is_full.then(|| self.days.pop_first())??.0)
    }

    pub(crate) fn days(&self) -> Vec<Day> {
        self.days.keys().copied().collect()
    }

    /// Returns everything about the days from `first` to `last`, in the order in which to add it.
    pub(crate) fn parts(&self, first: Day, last: Day) -> Vec<Arc<DayRecord>> {
        let days = self
            .days
            .iter()
            .filter(|(day, _)| (first..=last).contains(*day));
        let parts = days.flat_map(|(_, day)| [&day.sealed, &day.open, &day.sample]);
        parts.flatten().cloned().collect()
    }

    /// Returns what a save must add to a day, and whether that leaves a batch for another save.
    pub(crate) fn begin_save(&mut self, day: Day) -> (Vec<Arc<DayRecord>>, bool) {
        let Some(day) = self.days.get_mut(&day) else {
            return (Vec::new(), false);
        };
        day.sealed = day.sealed.take().or_else(|| day.open.take());
        let parts = [&day.sealed, &day.sample].into_iter().flatten();
        (parts.cloned().collect(), day.open.is_some())
    }

    /// Removes the parts that the stored day is known to have.
    pub(crate) fn finish_save(&mut self, day: Day, saved: &[Arc<DayRecord>]) {
        if let Some(day) = self.days.get_mut(&day) {
            for part in [&mut day.sealed, &mut day.sample] {
                part.take_if(|part| saved.iter().any(|saved| Arc::ptr_eq(saved, part)));
            }
        }
        self.days
            .retain(|_, day| day.sealed.is_some() || day.open.is_some() || day.sample.is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::{bucket, sample};

    fn reads(day: u64, count: u64) -> DayRecord {
        DayRecord {
            day,
            ..sample(0, vec![bucket(1, "ann", "a", 0, count)])
        }
    }

    fn add_all(stored: &mut DayRecord, parts: &[Arc<DayRecord>]) -> u64 {
        for part in parts {
            stored.add(part);
        }
        stored.buckets[0].requests[0]
    }

    #[test]
    fn save_whose_response_was_lost_counts_nothing_twice() {
        let (mut unsaved, mut stored, day) = (Unsaved::new(7), DayRecord::default(), Day(0));
        unsaved.add_requests(&reads(0, 1));
        assert_eq!(add_all(&mut stored, &unsaved.begin_save(day).0), 1);
        unsaved.add_requests(&reads(0, 10));
        unsaved.add_requests(&reads(0, 100));
        let seen_by_query = unsaved.parts(day, day);
        assert_eq!(add_all(&mut stored.clone(), &seen_by_query), 111);
        for (total, leaves_batch) in [(1, true), (111, false)] {
            let (parts, has_more) = unsaved.begin_save(day);
            assert_eq!(
                (add_all(&mut stored, &parts), has_more),
                (total, leaves_batch)
            );
            unsaved.finish_save(day, &parts);
        }
        assert!(unsaved.days().is_empty());
        assert_eq!(add_all(&mut stored, &seen_by_query), 111);
    }

    #[test]
    fn sample_taken_during_a_save_stays_unsaved() {
        let mut unsaved = Unsaved::new(7);
        unsaved.set_sample(sample(1, Vec::new()));
        let (parts, _) = unsaved.begin_save(Day(0));
        unsaved.set_sample(sample(2, Vec::new()));
        unsaved.finish_save(Day(0), &parts);
        assert_eq!(unsaved.parts(Day(0), Day(0))[0].sampled_ms, 2);
    }

    #[test]
    fn only_the_newest_days_are_held() {
        let mut unsaved = Unsaved::new(7);
        (0..=DAYS_MAX as u64).for_each(|day| unsaved.add_requests(&reads(day, 1)));
        assert_eq!(
            [(); 2].map(|()| unsaved.discard_excess()),
            [Some(Day(0)), None]
        );
    }
}
