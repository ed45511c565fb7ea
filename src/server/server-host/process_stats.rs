//! Process statistics from `/proc`.

use std::fs;
use std::path::Path;

use metrics_page::{Page, Scope, labels};
use procfs::process::{Io, LimitValue, Limits, Stat};
use procfs::{FromRead, ticks_per_second};

use crate::parse_proc_size;

/// The resource usage of a process. Unavailable values are zero.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ProcessStats {
    /// CPU time in user and kernel mode.
    pub cpu_seconds: f64,
    /// Resident memory.
    pub resident_bytes: u64,
    virtual_bytes: u64,
    files_open: u64,
    files_max: u64,
    read_bytes: u64,
    written_bytes: u64,
    storage_read_bytes: u64,
    storage_written_bytes: u64,
    read_calls: u64,
    write_calls: u64,
}

impl ProcessStats {
    /// Reads the statistics of this process.
    pub fn current() -> Self {
        Self::read(Path::new("/proc/self"))
    }

    /// Reads a directory such as `/proc/self`.
    fn read(directory: &Path) -> Self {
        let mut stats = Self::default();
        if let Ok(stat) = Stat::from_file(directory.join("stat")) {
            stats.cpu_seconds = (stat.utime + stat.stime) as f64 / ticks_per_second() as f64;
        }
        if let Ok(status) = fs::read_to_string(directory.join("status")) {
            stats.resident_bytes = parse_proc_size(&status, "VmRSS");
            stats.virtual_bytes = parse_proc_size(&status, "VmSize");
        }
        // Before Linux 6.2, `Process::fd_count` also counts `.`, `..` and its own descriptors.
        stats.files_open = fs::read_dir(directory.join("fd")).map_or(0, Iterator::count) as u64;
        if let Ok(limits) = Limits::from_file(directory.join("limits"))
            && let LimitValue::Value(limit) = limits.max_open_files.soft_limit
        {
            stats.files_max = limit;
        }
        if let Ok(io) = Io::from_file(directory.join("io")) {
            stats.read_bytes = io.rchar;
            stats.written_bytes = io.wchar;
            stats.storage_read_bytes = io.read_bytes;
            stats.storage_written_bytes = io.write_bytes;
            stats.read_calls = io.syscr;
            stats.write_calls = io.syscw;
        }
        stats
    }
}

/// Writes the version and the resource usage of this process.
pub fn write_metrics(page: &mut Page) {
    if page.covers(&[Scope::Cluster, Scope::Node, Scope::Bucket]) {
        let mut info = page.rows([release::VERSION], |text| labels(&[("version", text)]));
        let help = "Version of the server.";
        info.gauge("minio_software_version_info", help, |_| true);
    }
    if !page.covers(&[Scope::Cluster, Scope::Node]) {
        return;
    }
    let stats = ProcessStats::current();
    let name = "minio_node_process_cpu_total_seconds";
    page.counter(name, "CPU time used.", stats.cpu_seconds);
    let name = "minio_node_process_resident_memory_bytes";
    page.gauge(name, "Resident memory.", stats.resident_bytes);
    let name = "minio_node_process_virtual_memory_bytes";
    page.gauge(name, "Virtual memory.", stats.virtual_bytes);
    let name = "minio_node_file_descriptor_open_total";
    page.gauge(name, "Open files.", stats.files_open);
    let name = "minio_node_file_descriptor_limit_total";
    page.gauge(name, "Open files allowed.", stats.files_max);
    let help = "Bytes read by the process.";
    page.counter("minio_node_io_rchar_bytes", help, stats.read_bytes);
    let help = "Bytes written by the process.";
    page.counter("minio_node_io_wchar_bytes", help, stats.written_bytes);
    let help = "Bytes that the process read from storage.";
    page.counter("minio_node_io_read_bytes", help, stats.storage_read_bytes);
    let name = "minio_node_io_write_bytes";
    let help = "Bytes that the process wrote to storage.";
    page.counter(name, help, stats.storage_written_bytes);
    let name = "minio_node_syscall_read_total";
    page.counter(name, "Read calls.", stats.read_calls);
    let name = "minio_node_syscall_write_total";
    page.counter(name, "Write calls.", stats.write_calls);
}

#[cfg(test)]
mod tests {
    use metrics_page::Endpoint;

    use super::*;

    #[test]
    fn node_page_reports_resident_memory() {
        let mut page = Page::new(Endpoint::V2(Scope::Node), "a:1");
        write_metrics(&mut page);
        let resident = page.value("minio_node_process_resident_memory_bytes", &[]);
        assert!(resident > Some(0.0));
    }

    #[test]
    fn parses_stat_with_parentheses_in_command_name() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
        let stat = "7 (a) b (c)) S 1 2 3 4 5 6 7 8 9 10 250 50";
        write("stat", &format!("{stat}{}\n", " 0".repeat(37)));
        // The parser of `limits` requires a complete file, and uses the last line with each name.
        let amend = |name: &str, lines: &str| {
            let real = fs::read_to_string(Path::new("/proc/self").join(name)).unwrap();
            write(name, &(real + lines));
        };
        // As under gVisor, this file lacks standard fields.
        write("status", "VmSize:\t    2048 kB\nVmRSS:\t    1024 kB\n");
        amend("limits", "Max open files   1024   4096   files\n");
        let storage = "read_bytes: 3\nwrite_bytes: 4\ncancelled_write_bytes: 0\n";
        write(
            "io",
            &format!("rchar: 5\nwchar: 6\nsyscr: 7\nsyscw: 8\n{storage}"),
        );
        fs::create_dir(dir.path().join("fd")).unwrap();
        fs::write(dir.path().join("fd/0"), "").unwrap();
        let expected = ProcessStats {
            cpu_seconds: 3.0,
            resident_bytes: 1 << 20,
            virtual_bytes: 2 << 20,
            files_open: 1,
            files_max: 1024,
            read_bytes: 5,
            written_bytes: 6,
            storage_read_bytes: 3,
            storage_written_bytes: 4,
            read_calls: 7,
            write_calls: 8,
        };
        assert_eq!(ProcessStats::read(dir.path()), expected);
        assert_eq!(
            ProcessStats::read(Path::new("/nowhere")),
            ProcessStats::default()
        );
    }
}
