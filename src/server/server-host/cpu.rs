//! Measures how much of the CPU time that this process can get is in use.

use std::thread::available_parallelism;
use std::time::{Duration, Instant};

use procfs::{CurrentSI, KernelStats};
use rustix::time::{ClockId, clock_gettime};

/// The CPU time that has been used up to one moment.
#[derive(Debug, Clone, Copy)]
pub struct CpuSample {
    at: Instant,
    process: Duration,
    /// The CPUs that the affinity and the cgroup of the process allow.
    processors: usize,
    /// The busy and the idle time of all CPUs of the host.
    host_ms: [u64; 2],
}

impl CpuSample {
    /// Reads the counters.
    pub fn now() -> Self {
        let [user, system, idle] = KernelStats::current().map_or([0; 3], crate::cpu_time_ms);
        let process = clock_gettime(ClockId::ProcessCPUTime);
        Self {
            at: Instant::now(),
            process: process.try_into().unwrap_or_default(),
            processors: available_parallelism().map_or(1, usize::from),
            host_ms: [user + system, idle],
        }
    }

    /// Returns the use of the host's CPUs since `earlier`, or that of the process's own allowance
    /// if it is higher.
    pub fn busy_percent_since(&self, earlier: &Self) -> u32 {
        let [busy, idle] = [0, 1].map(|at| self.host_ms[at].saturating_sub(earlier.host_ms[at]));
        let host = 100 * u128::from(busy) / u128::from(busy + idle).max(1);
        let allowance = (self.at - earlier.at).as_micros() * self.processors as u128;
        let process = 100 * self.process.saturating_sub(earlier.process).as_micros();
        host.max(process / allowance.max(1)).min(100) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_the_busier_of_the_host_and_the_process() {
        let start = CpuSample::now();
        let after_a_second = |process_ms, [busy, idle]: [u64; 2]| {
            let sample = CpuSample {
                at: start.at + Duration::from_secs(1),
                process: start.process + Duration::from_millis(process_ms),
                processors: 2,
                host_ms: [start.host_ms[0] + busy, start.host_ms[1] + idle],
            };
            sample.busy_percent_since(&start)
        };
        assert_eq!(after_a_second(200, [6_000, 2_000]), 75);
        assert_eq!(after_a_second(1_800, [2_000, 6_000]), 90);
        assert_eq!(start.busy_percent_since(&start), 0);
    }
}
