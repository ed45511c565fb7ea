//! CPU and memory profiles from `/proc`, taken without pausing any thread.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs::read_to_string;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use procfs::process::{Process, Stat};
use procfs::ticks_per_second;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

/// Controls the profiler of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProfileRequest {
    /// Profiles for the given duration.
    Timed(Duration),
    /// Starts profiling. Clients from before 2022 start and stop it separately.
    Start,
    /// Stops profiling and returns the profile.
    Stop,
}

/// A node's text reports by profile type. They are cheap, so all are returned regardless of the
/// requested types.
pub type Profile = BTreeMap<String, String>;

/// The count and CPU time of the threads that share a name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct CpuUsage {
    threads: u64,
    user_ms: u64,
    system_ms: u64,
}

/// Profiles this process. Holds the baseline of a profile that has been started.
#[derive(Default)]
pub struct Profiler(Mutex<Option<(Instant, BTreeMap<String, CpuUsage>)>>);

impl Profiler {
    /// Starts or stops a profile, or takes one of a fixed duration. Starting returns an empty
    /// profile.
    ///
    /// # Errors
    ///
    /// Fails if there is no profile to stop.
    pub async fn run(&self, mode: ProfileRequest) -> Result<Profile, String> {
        let now = (Instant::now(), group_usage(threads()));
        let (started, before) = match mode {
            ProfileRequest::Timed(time) => {
                sleep(time).await;
                now
            }
            ProfileRequest::Start => {
                *self.0.lock() = Some(now);
                return Ok(Profile::new());
            }
            ProfileRequest::Stop => self.0.lock().take().ok_or("no profile was started")?,
        };
        let texts = [
            (
                "cpu",
                describe(&before, &group_usage(threads()), started.elapsed()),
            ),
            (
                "mem",
                read_to_string("/proc/self/status").unwrap_or_default(),
            ),
            ("threads", wait_channels()),
        ];
        Ok(texts.map(|(kind, text)| (kind.to_owned(), text)).into())
    }
}

/// Reads the statistics of this process's threads. Threads that have just exited are skipped.
fn threads() -> impl Iterator<Item = Stat> {
    let tasks = Process::myself().and_then(|process| process.tasks());
    tasks.into_iter().flatten().flat_map(|task| task?.stat())
}

/// Lists each thread with the kernel function that it is blocked in. See proc_pid_wchan(5).
fn wait_channels() -> String {
    let line = |thread: Stat| {
        let channel = read_to_string(format!("/proc/self/task/{}/wchan", thread.pid));
        format!(
            "{:<16} {}\n",
            thread.comm.trim(),
            channel.unwrap_or_default()
        )
    };
    threads().map(line).collect()
}

/// Sums the CPU time of `threads` by name.
fn group_usage(threads: impl IntoIterator<Item = Stat>) -> BTreeMap<String, CpuUsage> {
    let mut all: BTreeMap<String, CpuUsage> = BTreeMap::new();
    for thread in threads {
        let usage = all.entry(group_name(&thread.comm)).or_default();
        usage.threads += 1;
        usage.user_ms += thread.utime * 1000 / ticks_per_second();
        usage.system_ms += thread.stime * 1000 / ticks_per_second();
    }
    all
}

/// Strips the numeric suffix from a thread name.
fn group_name(name: &str) -> String {
    name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '-')
        .to_owned()
}

fn describe(
    before: &BTreeMap<String, CpuUsage>,
    now: &BTreeMap<String, CpuUsage>,
    time: Duration,
) -> String {
    let mut spent: Vec<(&String, CpuUsage)> = Vec::new();
    for (name, usage) in now {
        let before = before.get(name).copied().unwrap_or_default();
        let usage = CpuUsage {
            threads: usage.threads,
            // The totals shrink when threads exit.
            user_ms: usage.user_ms.saturating_sub(before.user_ms),
            system_ms: usage.system_ms.saturating_sub(before.system_ms),
        };
        spent.push((name, usage));
    }
    spent.sort_by_key(|(_, usage)| std::cmp::Reverse(usage.user_ms + usage.system_ms));
    let mut text = format!("CPU milliseconds in {time:?}\n   user   system  threads  name\n");
    for (name, usage) in spent {
        // Writing to a `String` cannot fail.
        let _ = writeln!(
            text,
            "{:>7}  {:>7}  {:>7}  {name}",
            usage.user_ms, usage.system_ms, usage.threads
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use procfs::FromRead;

    use super::*;

    #[test]
    fn reports_thread_groups_sorted_by_cpu_time() {
        let stat = "7 (drive (a)-12) S 1 1 1 0 -1 0 0 0 0 0 25 4".to_owned() + &" 0".repeat(37);
        let group = group_usage([Stat::from_read(stat.as_bytes()).unwrap()])["drive (a)"];
        assert_eq!((group.user_ms, group.system_ms), (250, 40));
        assert_eq!(group_name("drive (a)-12"), "drive (a)");
        let usage = |user_ms, system_ms| CpuUsage {
            threads: 2,
            user_ms,
            system_ms,
        };
        let sample = |a, b| BTreeMap::from([("a".to_owned(), a), ("b".to_owned(), b)]);
        let text = describe(
            &sample(usage(5, 5), usage(0, 0)),
            &sample(usage(6, 5), usage(10, 20)),
            Duration::from_secs(1),
        );
        let lines: Vec<&str> = text.lines().skip(2).collect();
        assert_eq!(
            lines,
            [
                "     10       20        2  b",
                "      1        0        2  a"
            ]
        );
        assert!(!group_usage(threads()).is_empty());
        assert!(!wait_channels().is_empty());
    }
}
