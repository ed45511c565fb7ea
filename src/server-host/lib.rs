//! The server's interface to the operating system: host metrics, resource limits, signals and
//! memory.
//!
//! # Invariants
//!
//! - Reading a metric or limit never fails: a value that the host does not provide has a default.
//! - The `Debug` output of a [`secret::Secret`] never shows its value.
//!
//! # Examples
//!
//! ```no_run
//! let budget_bytes = server_host::memory_max() / 4;
//! let connections_max = server_host::descriptors_max() / 2;
//! ```

pub mod allocator;
pub mod fs_check;
pub mod profile;
pub mod secret;
pub mod shutdown;

use std::ffi::CStr;
use std::fs::read_to_string;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread::available_parallelism;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use admin_api::{HostMemory, HostMetrics};
use rustix::fs::{major, minor};
use rustix::process::{Resource, getrlimit};
use rustix::system::{sysinfo, uname};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

/// The fixed-point scale of load averages in sysinfo(2).
const LOAD_UNIT: u64 = 1 << 16;
/// Milliseconds per tick in `/proc`, regardless of the kernel's timer frequency. See time(7).
pub(crate) const TICK_MS: u64 = 10;

/// Keeps one of tokio's blocking threads from exiting after ten idle seconds. Never returns.
///
/// If the pool is empty and the system cannot create a thread, `spawn_blocking` panics in its
/// caller, which may be a task that is never restarted.
pub async fn keep_blocking_thread_alive() {
    loop {
        // Use a separate task to contain that panic.
        tokio::spawn(async { spawn_blocking(|| ()).await });
        sleep(Duration::from_secs(4)).await;
    }
}

/// Reads the host's metrics. The fields that describe the node keep their defaults.
pub fn host_metrics() -> HostMetrics {
    let (system, info) = (uname(), sysinfo());
    let text = |text: &CStr| text.to_string_lossy().into_owned();
    // Unavailable values are reported as zero.
    let read_file = |path: &str| read_to_string(path).unwrap_or_default();
    HostMetrics {
        processors: available_parallelism().map_or(1, usize::from),
        cpu_time_ms: parse_cpu_ms(&read_file("/proc/stat")),
        load: info.loads.map(|load| load * 100 / LOAD_UNIT),
        memory: parse_meminfo(&read_file("/proc/meminfo")),
        traffic: parse_net_bytes(&read_file("/proc/net/dev")),
        system: [
            text(system.sysname()),
            text(system.release()),
            text(system.machine()),
        ],
        uptime_secs: u64::try_from(info.uptime).unwrap_or(0),
        ..HostMetrics::default()
    }
}

/// Returns this process's limit on open file descriptors.
pub fn descriptors_max() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Returns the memory available in bytes: physical memory or the lowest cgroup limit. See
/// cgroups(7).
pub fn memory_max() -> u64 {
    memory_max_with(|path| read_to_string(path).unwrap_or_default())
}

fn memory_max_with(read_file: impl Fn(&str) -> String) -> u64 {
    let groups = read_file("/proc/self/cgroup");
    let group_path = groups.lines().find_map(|line| line.strip_prefix("0::"));
    let file = |group: &Path| format!("/sys/fs/cgroup{}/memory.max", group.display());
    let files = Path::new(group_path.unwrap_or("/")).ancestors().map(file);
    let cgroup_v1 = "/sys/fs/cgroup/memory/memory.limit_in_bytes".to_owned();
    let limits = files.chain([cgroup_v1]);
    let limits = limits.filter_map(|file| read_file(&file).trim().parse().ok());
    let physical =
        Some(parse_meminfo(&read_file("/proc/meminfo")).total).filter(|total| *total > 0);
    limits.chain(physical).min().unwrap_or(u64::MAX)
}

/// Returns the I/O counters of a directory's block device, or `None` on an error or timeout.
pub async fn device_counters(directory: PathBuf) -> Option<Vec<u64>> {
    let found = timeout(
        Duration::from_secs(1),
        spawn_blocking(move || directory.metadata()),
    );
    let device = found.await.ok()?.ok()?.ok()?.dev();
    let stat = read_to_string(format!(
        "/sys/dev/block/{}:{}/stat",
        major(device),
        minor(device)
    ))
    .ok()?;
    Some(stat.split_whitespace().flat_map(str::parse).collect())
}

/// Parses user, system and idle CPU time from proc_stat(5).
fn parse_cpu_ms(stat: &str) -> [u64; 3] {
    let all = stat.lines().next().unwrap_or_default();
    let ticks = all.split_whitespace().skip(1).flat_map(str::parse::<u64>);
    let ticks: Vec<u64> = ticks.collect();
    let sum = |fields: &[usize]| {
        let ticks = fields.iter().filter_map(|field| ticks.get(*field));
        ticks.sum::<u64>() * TICK_MS
    };
    // User and nice; system, irq and softirq; idle and iowait.
    [sum(&[0, 1]), sum(&[2, 5, 6]), sum(&[3, 4])]
}

/// See proc_meminfo(5).
fn parse_meminfo(info: &str) -> HostMemory {
    let bytes = |name: &str| {
        let line = info.lines().find_map(|line| line.strip_prefix(name));
        let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
        kib.unwrap_or(0) * 1024
    };
    HostMemory {
        total: bytes("MemTotal:"),
        free: bytes("MemFree:"),
        available: bytes("MemAvailable:"),
        cached: bytes("Cached:"),
    }
}

/// Parses the bytes received and sent, excluding loopback, from proc_pid_net(5).
fn parse_net_bytes(devices: &str) -> [u64; 2] {
    let devices = devices.lines().filter_map(|line| line.split_once(':'));
    let external = devices.filter(|(name, _)| name.trim() != "lo");
    external.fold([0, 0], |[received, sent], (_, counts)| {
        let count = |field| {
            let count = counts.split_whitespace().nth(field);
            count
                .and_then(|count| count.parse::<u64>().ok())
                .unwrap_or(0)
        };
        [received + count(0), sent + count(8)]
    })
}

/// Returns the wall-clock time in milliseconds since the Unix epoch.
pub fn clock_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    u64::try_from(now.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

/// Returns this machine's IP addresses, except link-local ones.
pub fn interfaces() -> Vec<IpAddr> {
    let found = if_addrs::get_if_addrs().unwrap_or_default();
    let mut addresses: Vec<IpAddr> = found
        .into_iter()
        .filter(|interface| !interface.is_link_local())
        .map(|interface| interface.ip())
        .collect();
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_cpu_memory_and_network_counters() {
        let stat = "cpu  200 100 30 4000 1000 10 10 0 0 0\ncpu0 1 1 1 1\n";
        assert_eq!(parse_cpu_ms(stat), [3000, 500, 50_000]);
        let info = "MemTotal:  10 kB\nMemFree:    2 kB\nMemAvailable:  7 kB\nBuffers: 1 kB\nCached:  4 kB\nSwapCached: 9 kB\n";
        let memory = parse_meminfo(info);
        assert_eq!(
            [memory.total, memory.free, memory.available, memory.cached],
            [10, 2, 7, 4].map(|kib| kib * 1024)
        );
        let devices = "Inter-|   Receive |  Transmit\n face |bytes packets|bytes\n    lo: 9 9 9 9 9 9 9 9 9 9\n  eth0: 5 1 0 0 0 0 0 0 7 1\n  eth1:1 1 0 0 0 0 0 0 2 1\n";
        assert_eq!(parse_net_bytes(devices), [6, 9]);
    }

    #[test]
    fn memory_limit_is_lowest_of_all_ancestor_cgroups() {
        let read_file = |path: &str| match path {
            "/proc/self/cgroup" => "0::/slice/unit\n",
            "/sys/fs/cgroup/slice/unit/memory.max" => "max\n",
            "/sys/fs/cgroup/slice/memory.max" => "4096\n",
            "/proc/meminfo" => "MemTotal: 8 kB\n",
            _ => "",
        };
        assert_eq!(memory_max_with(|path| read_file(path).to_owned()), 4096);
        assert_eq!(memory_max_with(|_| String::new()), u64::MAX);
    }

    #[test]
    fn reads_plausible_metrics_from_this_host() {
        let metrics = host_metrics();
        assert!(metrics.processors > 0 && metrics.cpu_time_ms[2] > 0);
        assert!(metrics.memory.total > metrics.memory.free);
        assert!(metrics.system.iter().all(|text| !text.is_empty()));
    }
}
