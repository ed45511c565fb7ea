//! The samples from which the forecast takes its rate.
//!
//! The history is stored as JSON, keyed by the field names. Its values are absolute, so the samples
//! of different nodes can be joined, and a gap loses only detail.

use serde::{Deserialize, Serialize};

use crate::space::UsableSpace;

pub(crate) const MINUTE: u64 = 60;
pub(crate) const HOUR: u64 = 60 * MINUTE;
pub(crate) const DAY: u64 = 24 * HOUR;
/// The shortest history that gives a rate, in seconds.
pub(crate) const SPAN_MIN: u64 = 3 * MINUTE;
/// The longest period that a rate comes from, in seconds.
pub(crate) const SPAN_MAX: u64 = 28 * DAY;
/// One sample is kept for each such fraction (1/N) of its age, which makes about 350.
const AGE_DIVISOR: u64 = 16;

/// The use of the deployment at one time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// Cluster time, in Unix seconds.
    pub time_secs: u64,
    /// The size of the users' objects and parts. Changes of the hardware do not affect it.
    pub stored_bytes: u64,
    /// `None` while data is moved, rebuilt or re-encoded.
    pub space: Option<UsableSpace>,
}

/// Samples in order of time. Older ones are further apart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    pub(crate) samples: Vec<Sample>,
}

impl History {
    /// Adds the newest sample. If the clock was set back, this drops the samples from its future.
    pub fn record(&mut self, sample: Sample) {
        let now = sample.time_secs;
        self.samples.retain(|old| old.time_secs < now);
        self.samples.push(sample);
        // The last expired sample gives the value at the start of the longest period.
        let is_expired = |old: &Sample| now - old.time_secs > SPAN_MAX;
        let expired = self.samples.partition_point(is_expired);
        self.samples.drain(..expired.saturating_sub(1));
        self.samples.dedup_by(|later, earlier| {
            let width = 1 << ((now - later.time_secs) / AGE_DIVISOR).max(1).ilog2();
            later.time_secs / width == earlier.time_secs / width
        });
    }

    /// Adds the samples of a stored history that precede this one.
    pub fn prepend(&mut self, mut stored: Self) {
        let start = self.samples.first().map_or(u64::MAX, |it| it.time_secs);
        stored.samples.retain(|old| old.time_secs < start);
        stored.samples.sort_by_key(|old| old.time_secs);
        stored.samples.dedup_by_key(|old| old.time_secs);
        self.samples.splice(..0, stored.samples);
    }

    /// Returns the newest sample.
    pub fn newest(&self) -> Option<Sample> {
        self.samples.last().copied()
    }

    /// Returns the seconds between the oldest and the newest sample.
    pub(crate) fn span_secs(&self) -> u64 {
        let ends = self.samples.first().zip(self.samples.last());
        ends.map_or(0, |(first, last)| last.time_secs - first.time_secs)
    }

    /// Returns whether to store the history, given the newest sample that is stored.
    ///
    /// That needs a change of the objects, or of 1% of the space. It is due hourly, and sooner while
    /// the history is so short that a restart would lose more than an eighth of it.
    pub fn needs_saving(&self, saved: Option<Sample>) -> bool {
        let base = saved.or(self.samples.first().copied());
        let Some((base, newest)) = base.zip(self.newest()) else {
            return false;
        };
        let (span, spaces) = (self.span_secs(), base.space.zip(newest.space));
        let has_changed = base.stored_bytes != newest.stored_bytes
            || spaces.is_some_and(|(old, new)| old.free.abs_diff(new.free) > new.total / 100);
        let elapsed = newest.time_secs.abs_diff(base.time_secs);
        has_changed && span >= SPAN_MIN && elapsed >= (span / 8).clamp(MINUTE, HOUR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(time_secs: u64, stored_bytes: u64) -> Sample {
        Sample {
            time_secs,
            stored_bytes,
            space: None,
        }
    }

    fn history(times: impl IntoIterator<Item = u64>) -> History {
        let mut history = History::default();
        for time in times {
            history.record(sample(time, time));
        }
        history
    }

    #[test]
    fn long_history_is_small_and_has_no_gap_above_an_eighth_of_its_age() {
        let history = history((0..=60 * DAY).step_by(600));
        assert!(history.samples.len() < 400);
        assert!((SPAN_MAX..SPAN_MAX + 4 * DAY).contains(&history.span_secs()));
        for pair in history.samples.windows(2) {
            let age = 60 * DAY - pair[0].time_secs;
            assert!(pair[1].time_secs - pair[0].time_secs <= (age / 8).max(600));
        }
    }

    #[test]
    fn clock_that_is_set_back_drops_only_later_samples() {
        assert_eq!(history([10, 20, 30, 40, 25]), history([10, 20, 25]));
    }

    #[test]
    fn stored_samples_fill_the_time_before_a_start() {
        let mut own = history([30, 40]);
        own.prepend(history([10, 20, 30, 35]));
        assert_eq!(own, history([10, 20, 30, 40]));
    }

    #[test]
    fn saves_are_rare_and_need_a_change() {
        let saves = |growth: u64, end: u64| {
            let (mut history, mut saved, mut count) = (History::default(), None, 0);
            for time in (0..=end).step_by(60) {
                history.record(sample(time, growth * time));
                if history.needs_saving(saved) {
                    (saved, count) = (history.newest(), count + 1);
                }
            }
            count
        };
        assert_eq!(saves(0, DAY), 0);
        assert_eq!((saves(1, 2 * MINUTE), saves(1, 3 * MINUTE)), (0, 1));
        assert_eq!(saves(1, 2 * DAY) - saves(1, DAY), 24);
    }
}
