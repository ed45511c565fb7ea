//! Process statistics from `/proc`.

use std::fs;
use std::path::Path;

use procfs::process::{Io, LimitValue, Limits, Stat};
use procfs::{FromRead, ticks_per_second};
use server_host::parse_proc_size;

/// The resource usage of a process. Unavailable values are zero.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ProcessStats {
    pub(crate) cpu_seconds: f64,
    pub(crate) resident_bytes: u64,
    pub(crate) virtual_bytes: u64,
    pub(crate) files_open: u64,
    pub(crate) files_max: u64,
    pub(crate) read_bytes: u64,
    pub(crate) written_bytes: u64,
    pub(crate) storage_read_bytes: u64,
    pub(crate) storage_written_bytes: u64,
    pub(crate) read_calls: u64,
    pub(crate) write_calls: u64,
}

impl ProcessStats {
    /// Reads a directory such as `/proc/self`.
    pub(crate) fn read(directory: &Path) -> Self {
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

#[cfg(test)]
mod tests {
    use super::*;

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
