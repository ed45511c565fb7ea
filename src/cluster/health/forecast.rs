//! Predicts when the first drive is full (`docs/monitor/capacity.md`).
//!
//! There are two measures of growth. The size of the objects is exact, and independent of the
//! hardware. The free space also shows overhead and other programs' files, but is noisy.

use admin_types::capacity::{Forecast, ForecastState};
use types::format_size;

use crate::history::{DAY, HOUR, History, MINUTE, SPAN_MAX, SPAN_MIN, Sample};
use crate::space::UsableSpace;

#[cfg(test)]
mod tests;

/// The longest time left that is reported as such, in seconds.
pub const TIME_LEFT_MAX_SECS: u64 = 10 * YEAR;

const YEAR: u64 = 365 * DAY;
/// The usual period of the rate.
const USUAL_PERIOD: u64 = 7 * DAY;
/// The periods in which faster growth replaces that rate, if it needs attention.
const SHORT_PERIODS: [u64; 3] = [DAY, HOUR, 5 * MINUTE];
/// The least length of a period, and the time left from which its rate needs attention.
const HORIZONS: [(u64, u64); 5] = [
    (3 * DAY, 30 * DAY),
    (DAY, 14 * DAY),
    (6 * HOUR, 3 * DAY),
    (HOUR, DAY),
    (0, 12 * HOUR),
];
/// A period is divided into this many intervals, so that those of a week are days.
const INTERVALS: usize = 7;

/// The rate of one period.
#[derive(Debug, Clone, Copy)]
struct Estimate {
    period_secs: u64,
    bytes_per_sec: f64,
    is_other_data: bool,
}

impl Estimate {
    /// Infinite without growth.
    fn secs_left(self, space: UsableSpace) -> f64 {
        space.free as f64 / self.bytes_per_sec
    }

    /// Whether this extrapolates a few hours of other files, which need not keep growing.
    fn is_speculative(self, space: UsableSpace) -> bool {
        self.is_other_data
            && self.period_secs < DAY
            && !is_imminent(self.secs_left(space), self.period_secs)
    }

    fn is_running_out(self, space: UsableSpace) -> bool {
        let horizon = HORIZONS.iter().find(|(min, _)| self.period_secs >= *min);
        horizon.is_some_and(|(_, horizon)| self.secs_left(space) < *horizon as f64)
    }
}

/// Whether the period has taken at least a third of the space that was free at its start.
fn is_imminent(secs_left: f64, period_secs: u64) -> bool {
    secs_left <= 2.0 * period_secs as f64
}

/// Returns whether a forecast rests on other programs' files that have grown too briefly to justify
/// a warning. A build or a download ends. A disk that `is_shared` by several drives is usually a
/// workstation's, where that can take hours.
pub fn is_tentative(forecast: &Forecast, is_shared: bool) -> bool {
    let secs_left = forecast.days_left.unwrap_or(f64::INFINITY) * DAY as f64;
    let period_min = if is_shared { DAY } else { HOUR };
    forecast.is_other_data
        && forecast.period_secs < period_min
        && !is_imminent(secs_left, forecast.period_secs)
}

/// Returns for how long the free `space` lasts at the rate in `history`.
pub fn forecast(history: &History, space: UsableSpace) -> Forecast {
    let without_rate = |state, summary: String| Forecast {
        state,
        summary,
        ..Forecast::default()
    };
    if space.free == 0 {
        return Forecast {
            days_left: Some(0.0),
            ..without_rate(ForecastState::Full, "No space is left.".to_owned())
        };
    }
    if history.span_secs() < SPAN_MIN {
        let needed = describe_time(SPAN_MIN);
        let summary = format!("Too little history for a forecast, which needs {needed}.");
        return without_rate(ForecastState::TooLittleHistory, summary);
    }
    let estimate = choose_estimate(history, space);
    let (period_secs, period) = (estimate.period_secs, describe_time(estimate.period_secs));
    let bytes_per_day = (estimate.bytes_per_sec * DAY as f64).round() as u64;
    if bytes_per_day == 0 {
        let summary = format!("No growth in the last {period}, apart from any single burst.");
        return Forecast {
            period_secs,
            ..without_rate(ForecastState::NoGrowth, summary)
        };
    }
    let secs_left = estimate.secs_left(space);
    let left = match secs_left as u64 {
        TIME_LEFT_MAX_SECS.. => format!("More than {}", describe_time(TIME_LEFT_MAX_SECS)),
        secs => format!("About {}", describe_time(secs)),
    };
    let rate = if period_secs < DAY {
        format!("{} per hour", format_size(bytes_per_day.div_ceil(24)))
    } else {
        format!("{} per day", format_size(bytes_per_day))
    };
    let cause = if estimate.is_other_data {
        ", mostly from other files or overhead"
    } else {
        ""
    };
    Forecast {
        state: ForecastState::Growing,
        summary: format!("{left} left at the rate of the last {period} ({rate}{cause})."),
        days_left: Some(secs_left / DAY as f64),
        bytes_per_day,
        period_secs,
        is_running_out: estimate.is_running_out(space),
        is_other_data: estimate.is_other_data,
    }
}

fn choose_estimate(history: &History, space: UsableSpace) -> Estimate {
    let (samples, span) = (&history.samples[..], history.span_secs());
    let mut chosen = estimate(samples, span.min(USUAL_PERIOD), space);
    // Within one week, a weekly backup is a single burst.
    let longest = estimate(samples, span.min(SPAN_MAX), space);
    if longest.bytes_per_sec > 10.0 * chosen.bytes_per_sec {
        chosen = longest;
    }
    for period in SHORT_PERIODS {
        if period < span && !has_long_gap(samples, period) {
            let recent = estimate(samples, period, space);
            // A longer period is more reliable, so a similar or speculative rate does not replace it.
            let margin = match (chosen.is_running_out(space), recent.is_speculative(space)) {
                (true, true) => continue,
                (true, false) => 1.5,
                (false, _) => 1.0,
            };
            if recent.is_running_out(space) && recent.bytes_per_sec > margin * chosen.bytes_per_sec
            {
                chosen = recent;
            }
        }
    }
    chosen
}

/// Returns whether half of the last `period` passed without a sample. A burst in that time would
/// look like steady growth.
fn has_long_gap(samples: &[Sample], period: u64) -> bool {
    let end = samples.last().map_or(0, |last| last.time_secs);
    samples.array_windows().any(|[earlier, later]| {
        let gap = later.time_secs - earlier.time_secs;
        end - later.time_secs < period && gap > period / 2
    })
}

fn estimate(samples: &[Sample], period_secs: u64, space: UsableSpace) -> Estimate {
    let rate = |growth| steady_rate(by_interval(samples, period_secs, growth), period_secs);
    let (objects, all) = (rate(growth_of_objects), rate(loss_of_free_space));
    let of_all = Estimate {
        period_secs,
        bytes_per_sec: all,
        is_other_data: all > 2.0 * objects,
    };
    // Logs are preallocated in steps, and other programs' files come and go.
    let exceeds_noise = (all - objects) * period_secs as f64 > space.total as f64 / 1000.0
        && (period_secs >= DAY || of_all.is_running_out(space));
    if exceeds_noise {
        return of_all;
    }
    Estimate {
        period_secs,
        bytes_per_sec: objects,
        is_other_data: false,
    }
}

fn growth_of_objects(earlier: &Sample, later: &Sample) -> f64 {
    later.stored_bytes as f64 - earlier.stored_bytes as f64
}

/// Across a change of the hardware or the parity, this is the growth of the objects.
fn loss_of_free_space(earlier: &Sample, later: &Sample) -> f64 {
    match earlier.space.zip(later.space) {
        // The size of some file systems varies a little.
        Some((old, new)) if old.total.abs_diff(new.total) <= new.total / 200 => {
            old.free as f64 - new.free as f64
        }
        _ => growth_of_objects(earlier, later),
    }
}

/// Returns the growth in each interval of the last `period_secs`, newest first. Growth between two
/// samples is spread evenly over that time.
fn by_interval(
    samples: &[Sample],
    period_secs: u64,
    growth: fn(&Sample, &Sample) -> f64,
) -> [f64; INTERVALS] {
    let end = samples.last().map_or(0, |last| last.time_secs);
    let len = period_secs as f64 / INTERVALS as f64;
    let mut intervals = [0.0; INTERVALS];
    for [earlier, later] in samples.array_windows() {
        let [oldest, newest] = [earlier, later].map(|sample| (end - sample.time_secs) as f64);
        let rate = growth(earlier, later) / (oldest - newest);
        for (index, sum) in intervals.iter_mut().enumerate() {
            let start = index as f64 * len;
            *sum += rate * (oldest.min(start + len) - newest.max(start)).max(0.0);
        }
    }
    intervals
}

/// Returns the bytes per second, without the largest burst of writes and that of deletions. The
/// result is 0 for growth that has ended, or that covers less than half of a period of up to a day.
fn steady_rate(mut intervals: [f64; INTERVALS], period_secs: u64) -> f64 {
    let mean = |values: &[f64]| values.iter().sum::<f64>() / values.len() as f64;
    let mut sorted = intervals;
    sorted.sort_by(f64::total_cmp);
    let ongoing = mean(&intervals[..2]).min(sorted[INTERVALS / 2]);
    for _ in ["writes", "deletions"] {
        flatten_peak(&mut intervals);
        intervals = intervals.map(|growth| -growth);
    }
    // Three intervals of a week are longer than a weekend.
    let recent = mean(&intervals[..3]);
    let limit = if period_secs <= DAY { ongoing } else { recent };
    let growth = mean(&intervals).min(2.0 * limit);
    if growth > 0.0 {
        growth * INTERVALS as f64 / period_secs as f64
    } else {
        0.0
    }
}

/// Lowers the highest interval and its higher neighbor to the highest of the others. A burst can
/// span the boundary between two.
fn flatten_peak(intervals: &mut [f64; INTERVALS]) {
    let highest = |indexes: &mut dyn Iterator<Item = usize>| {
        let found = indexes.max_by(|a, b| intervals[*a].total_cmp(&intervals[*b]));
        found.unwrap_or(0)
    };
    let peak = highest(&mut (0..INTERVALS));
    let neighbor = highest(&mut (0..INTERVALS).filter(|at| at.abs_diff(peak) == 1));
    let next = highest(&mut (0..INTERVALS).filter(|at| ![peak, neighbor].contains(at)));
    let ceiling = intervals[next];
    *intervals = intervals.map(|growth| growth.min(ceiling));
}

/// Rounds a time to the largest unit of which it has at least two.
fn describe_time(secs: u64) -> String {
    let units = [(YEAR, "years"), (DAY, "days"), (HOUR, "hours")];
    let unit = units.into_iter().find(|(len, _)| secs >= 2 * len);
    let (len, name) = unit.unwrap_or((MINUTE, "minutes"));
    match (secs + len / 2) / len {
        0 | 1 => "1 minute".to_owned(),
        count => format!("{count} {name}"),
    }
}
