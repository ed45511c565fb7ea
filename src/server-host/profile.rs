//! CPU and memory profiles from `/proc`, taken without pausing any thread.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs::{DirEntry, read_dir, read_to_string};
use std::time::{Duration, Instant};

use admin_api::{Profile, ProfileRequest};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::TICK_MS;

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
        let now = (Instant::now(), sample_threads());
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
                describe(&before, &sample_threads(), started.elapsed()),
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

/// Lists each thread with the kernel function that it is blocked in. See proc_pid_wchan(5).
fn wait_channels() -> String {
    let threads = read_dir("/proc/self/task").into_iter().flatten().flatten();
    let line = |thread: DirEntry| {
        let read_file = |name| read_to_string(thread.path().join(name)).unwrap_or_default();
        format!("{:<16} {}\n", read_file("comm").trim(), read_file("wchan"))
    };
    threads.map(line).collect()
}

fn sample_threads() -> BTreeMap<String, CpuUsage> {
    let mut all: BTreeMap<String, CpuUsage> = BTreeMap::new();
    for thread in read_dir("/proc/self/task").into_iter().flatten().flatten() {
        // Threads that have just exited are skipped.
        let stat = read_to_string(thread.path().join("stat")).unwrap_or_default();
        if let Some((name, user_ms, system_ms)) = parse_stat(&stat) {
            let usage = all.entry(group_name(name)).or_default();
            usage.threads += 1;
            usage.user_ms += user_ms;
            usage.system_ms += system_ms;
        }
    }
    all
}

/// Parses a thread's name and its user and system milliseconds from proc_pid_stat(5).
fn parse_stat(stat: &str) -> Option<(&str, u64, u64)> {
    let (_, rest) = stat.split_once('(')?;
    let (name, rest) = rest.rsplit_once(')')?;
    let mut fields = rest.split_whitespace().skip(11);
    let mut ms = || Some(fields.next()?.parse::<u64>().ok()? * TICK_MS);
    Some((name, ms()?, ms()?))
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
    use super::*;

    #[test]
    fn reports_thread_groups_sorted_by_cpu_time() {
        let stat = "7 (drive (a)-12) S 1 1 1 0 -1 0 0 0 0 0 25 4 0 0 20 0 1 0 5";
        assert_eq!(parse_stat(stat), Some(("drive (a)-12", 250, 40)));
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
        assert!(!sample_threads().is_empty());
    }
}
