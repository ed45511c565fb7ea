//! The server's interface to the operating system: host metrics, resource limits, signals, memory,
//! certificate files and background tasks.
//!
//! # Invariants
//!
//! - Reading a metric or limit never fails: a value that the host does not provide has a default.
//! - The `Debug` output of a [`secret::Secret`] never shows its value.

pub mod allocator;
pub mod certs;
pub mod cpu;
pub mod disks;
pub mod fs_check;
pub mod host_gauges;
pub mod metrics;
pub mod panics;
pub mod process_stats;
pub mod profile;
pub mod secret;
pub mod shutdown;
pub mod space;
pub mod tasks;

use std::ffi::CStr;
use std::fs::read_to_string;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread::available_parallelism;
use std::time::{Duration, SystemTime};

use procfs::net::InterfaceDeviceStatus;
use procfs::{Current, CurrentSI, FromBufRead, KernelStats, ProcessCGroup, ProcessCGroups};
use rustix::fs::{major, minor};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::system::{sysinfo, uname};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use types::Timestamp;

use crate::metrics::{HostMemory, HostMetrics};

/// The fixed-point scale of load averages in sysinfo(2).
const LOAD_UNIT: u64 = 1 << 16;
/// An open file limit below this is logged, because clients may have to wait for a connection.
const LOW_FILE_LIMIT: u64 = 4096;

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
    let system = uname();
    let info = sysinfo();
    let text = |text: &CStr| text.to_string_lossy().into_owned();
    // Unavailable values are reported as zero.
    HostMetrics {
        processors: available_parallelism().map_or(1, usize::from),
        cpu_time_ms: KernelStats::current().map_or([0; 3], cpu_time_ms),
        load: info.loads.map(|load| load * 100 / LOAD_UNIT),
        memory: host_memory(),
        traffic: InterfaceDeviceStatus::current().map_or([0; 2], external_traffic),
        system: [
            text(system.sysname()),
            text(system.release()),
            text(system.machine()),
        ],
        uptime_secs: u64::try_from(info.uptime).unwrap_or(0),
        ..HostMetrics::default()
    }
}

/// Raises the open file limit to the hard limit.
pub fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!(%error, "failed to raise the open file limit");
    }
    if let Some(files) = limit.maximum.filter(|files| *files < LOW_FILE_LIMIT) {
        tracing::warn!(
            files,
            "the open file limit is low; connections are limited to half of it"
        );
    }
}

/// Returns this process's limit on open file descriptors.
pub fn descriptors_max() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Returns the memory available in bytes: physical memory or the lowest cgroup limit. See
/// cgroups(7).
pub fn memory_max() -> u64 {
    let physical = Some(host_memory().total);
    memory_max_with(physical, |path| read_to_string(path).unwrap_or_default())
}

fn memory_max_with(physical: Option<u64>, read_file: impl Fn(&str) -> String) -> u64 {
    let groups = ProcessCGroups::from_buf_read(read_file("/proc/self/cgroup").as_bytes());
    let limit_files = |group: &ProcessCGroup| {
        let (mount, names): (&str, &[&str]) = match group.hierarchy {
            // Above `memory.high`, the kernel throttles the process.
            0 => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            _ if group.controllers.iter().any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => return Vec::new(),
        };
        // In a container, the mount can begin at the process's own group.
        let directories = Path::new(&group.pathname).ancestors();
        directories
            .map(|path| Path::new(mount).join(path.strip_prefix("/").unwrap_or(path)))
            .flat_map(|directory| names.iter().map(move |name| directory.join(name)))
            .collect()
    };
    let limits = groups.iter().flatten().flat_map(limit_files);
    let limits = limits.filter_map(|file| read_file(&file.to_string_lossy()).trim().parse().ok());
    let physical = physical.filter(|total| *total > 0);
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

/// Sums the time of all processors into user, system and idle time.
fn cpu_time_ms(KernelStats { total, .. }: KernelStats) -> [u64; 3] {
    let interrupts = total.irq_ms().unwrap_or(0) + total.softirq_ms().unwrap_or(0);
    [
        total.user_ms() + total.nice_ms(),
        total.system_ms() + interrupts,
        total.idle_ms() + total.iowait_ms().unwrap_or(0),
    ]
}

fn host_memory() -> HostMemory {
    parse_meminfo(&read_to_string("/proc/meminfo").unwrap_or_default())
}

fn parse_meminfo(text: &str) -> HostMemory {
    HostMemory {
        total: parse_proc_size(text, "MemTotal"),
        free: parse_proc_size(text, "MemFree"),
        available: parse_proc_size(text, "MemAvailable"),
        cached: parse_proc_size(text, "Cached"),
    }
}

/// Returns the bytes in the line `NAME: N kB` of a file in `/proc`, or 0 if there is none.
///
/// The parsers of `procfs` reject a file that lacks any standard field, as a sandbox's may.
pub(crate) fn parse_proc_size(text: &str, name: &str) -> u64 {
    let kib = text.lines().find_map(|line| {
        let value = line.strip_prefix(name)?.strip_prefix(':')?;
        value.split_whitespace().next()?.parse::<u64>().ok()
    });
    kib.unwrap_or(0).saturating_mul(1024)
}

/// Sums the bytes received and sent, excluding loopback.
fn external_traffic(devices: InterfaceDeviceStatus) -> [u64; 2] {
    let external = devices.0.values().filter(|device| device.name != "lo");
    external.fold([0, 0], |[received, sent], device| {
        [received + device.recv_bytes, sent + device.sent_bytes]
    })
}

/// Returns the wall-clock time in milliseconds since the Unix epoch.
pub fn clock_ms() -> u64 {
    Timestamp::from(SystemTime::now()).as_millis()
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
    use procfs::{FromBufReadSI, current_system_info};

    use super::*;

    #[test]
    fn parses_cpu_memory_and_network_counters() {
        let stat =
            "cpu  200 100 30 4000 1000 10 10 0 0 0\ncpu0 1 1 1 1\nctxt 1\nbtime 1\nprocesses 1\n";
        let stat = KernelStats::from_buf_read(stat.as_bytes(), current_system_info()).unwrap();
        assert_eq!(cpu_time_ms(stat), [3000, 500, 50_000]);
        let info = "MemTotal:  10 kB\nMemFree:    2 kB\nMemAvailable:  7 kB\nBuffers: 1 kB\nCached:  4 kB\nSwapCached: 9 kB\n";
        let memory = parse_meminfo(info);
        assert_eq!(
            [memory.total, memory.free, memory.available, memory.cached],
            [10, 2, 7, 4].map(|kib| kib * 1024)
        );
        let devices = "Inter-|   Receive |  Transmit\n face |bytes packets|bytes\n    \
                       lo: 9 9 9 9 9 9 9 9 9 9 9 9 9 9 9 9\n  \
                       eth0: 5 1 0 0 0 0 0 0 7 1 0 0 0 0 0 0\n  \
                       eth1: 1 1 0 0 0 0 0 0 2 1 0 0 0 0 0 0\n";
        let devices = InterfaceDeviceStatus::from_buf_read(devices.as_bytes()).unwrap();
        assert_eq!(external_traffic(devices), [6, 9]);
    }

    #[test]
    fn memory_limit_is_lowest_of_all_ancestor_cgroups() {
        let read_file = |path: &str| match path {
            "/proc/self/cgroup" => "0::/slice/unit\n",
            "/sys/fs/cgroup/slice/unit/memory.max" => "max\n",
            "/sys/fs/cgroup/slice/memory.max" => "4096\n",
            _ => "",
        };
        let read_file = |path: &str| read_file(path).to_owned();
        assert_eq!(memory_max_with(Some(8192), read_file), 4096);
        assert_eq!(memory_max_with(Some(1024), read_file), 1024);
        assert_eq!(memory_max_with(None, |_| String::new()), u64::MAX);
    }

    #[test]
    fn memory_limit_includes_the_throttle_and_nested_version_1_groups() {
        for (groups, file) in [
            ("0::/slice/unit\n", "slice/unit/memory.high"),
            ("0::/\n", "memory.high"),
            (
                "4:memory:/slice/unit\n0::/\n",
                "memory/slice/unit/memory.limit_in_bytes",
            ),
            (
                "5:pids:/other\n4:memory:/docker/1\n",
                "memory/memory.limit_in_bytes",
            ),
        ] {
            let read_file = |path: &str| match path.strip_prefix("/sys/fs/cgroup/") {
                Some(path) if path == file => "4096\n".to_owned(),
                Some(_) => "max\n".to_owned(),
                None => groups.to_owned(),
            };
            assert_eq!(memory_max_with(Some(8192), read_file), 4096, "{file}");
        }
    }

    #[test]
    fn reads_plausible_metrics_from_this_host() {
        let metrics = host_metrics();
        assert!(metrics.processors > 0 && metrics.cpu_time_ms[2] > 0);
        assert!(metrics.memory.total > metrics.memory.free);
        assert!(memory_max() <= metrics.memory.total);
        assert!(metrics.system.iter().all(|text| !text.is_empty()));
    }
}
