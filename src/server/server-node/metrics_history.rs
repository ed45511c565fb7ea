//! Keeps the last day of this node's main metrics in memory, for charts without Prometheus.

use std::array;
use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use admin_types::history::MetricsSample;
use parking_lot::Mutex;

/// Values in the order of [`MetricsSample::NAMES`].
pub(crate) type Values = [f64; MetricsSample::NAMES.len()];

/// How many of the first values are counters. The others are gauges.
const COUNTERS: usize = 11;
/// Maximum number of samples, which take 200 bytes each.
const SAMPLES_MAX: usize = (MetricsSample::RETENTION_SECS / MetricsSample::INTERVAL_SECS) as usize;

/// The values of the counters and gauges at one moment.
pub(crate) struct MetricsReading {
    pub(crate) taken_at: Instant,
    pub(crate) values: Values,
}

/// A ring buffer of samples, each with its start in Unix seconds.
#[derive(Default)]
pub struct SampleBuffer(Mutex<VecDeque<(u64, Values)>>);

impl SampleBuffer {
    /// Stores the rates between two readings, and the gauges of the later one.
    pub(crate) fn record(&self, time_secs: u64, earlier: &MetricsReading, later: &MetricsReading) {
        // The first interval after startup is shorter. The node served nothing in the rest of it.
        let elapsed = (later.taken_at - earlier.taken_at).as_secs_f64();
        let elapsed = elapsed.max(MetricsSample::INTERVAL_SECS as f64);
        let values = array::from_fn(|index| {
            if index < COUNTERS {
                (later.values[index] - earlier.values[index]).max(0.0) / elapsed
            } else {
                later.values[index]
            }
        });
        let mut samples = self.0.lock();
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        // Growth by doubling would allocate almost twice the maximum.
        let missing = SAMPLES_MAX - samples.len();
        samples.reserve_exact(missing);
        samples.push_back((time_secs, values));
    }

    /// Returns the increase of the counter `name` in the last `intervals` samples.
    pub fn recent_count(&self, name: &str, intervals: usize) -> u64 {
        let index = MetricsSample::NAMES.iter().position(|known| *known == name);
        let samples = self.0.lock();
        let recent = samples.iter().rev().take(intervals);
        let rates: f64 = recent.filter_map(|(_, values)| values.get(index?)).sum();
        (rates * MetricsSample::INTERVAL_SECS as f64).round() as u64
    }

    /// Returns the means over intervals of `step_secs`, starting at Unix time `since_secs`.
    pub fn downsample(&self, since_secs: u64, step_secs: u64) -> Vec<MetricsSample> {
        let mut intervals: BTreeMap<u64, (f64, Values)> = BTreeMap::new();
        for (time, values) in self.0.lock().iter().filter(|(time, _)| *time >= since_secs) {
            let (count, sums) = intervals.entry(time - time % step_secs.max(1)).or_default();
            *count += 1.0;
            *sums = array::from_fn(|index| sums[index] + values[index]);
        }
        let to_sample = |(time_secs, (count, sums)): (u64, (f64, Values))| {
            let names = MetricsSample::NAMES.map(str::to_owned).into_iter();
            let values = names.zip(sums.map(|sum| sum / count)).collect();
            MetricsSample { time_secs, values }
        };
        intervals.into_iter().map(to_sample).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn keeps_one_day_of_rates_and_gauges_within_two_mebibytes() {
        let buffer = SampleBuffer::default();
        let start = Instant::now();
        let reading = |secs: u64| MetricsReading {
            taken_at: start + Duration::from_secs(secs),
            values: [3.0 * secs as f64; _],
        };
        for secs in (0..86_400 + 100).step_by(10) {
            buffer.record(secs, &reading(secs), &reading(secs + 10));
        }
        let samples = buffer.downsample(0, 20);
        assert_eq!((samples.len(), samples[0].time_secs), (4320, 100));
        assert_eq!(samples[0].values["cpuCores"], 3.0);
        assert_eq!(samples[0].values["memoryBytes"], 345.0);
        assert!(buffer.0.lock().capacity() * size_of::<(u64, Values)>() <= 2 << 20);
    }
}
