//! CPU and memory metrics of the host. Values that `/proc` does not provide are omitted.

use std::thread::available_parallelism;

use metrics_page::{Page, Scope};
use procfs::{Current, CurrentSI, KernelStats, LoadAverage, Meminfo};

/// Writes the load, CPU time and memory of the host.
pub fn write_metrics(page: &mut Page) {
    if !page.covers(&[Scope::Resource]) {
        return;
    }
    let mut gauge = |suffix: &str, help: &str, value: f64| {
        page.gauge(&format!("minio_node_{suffix}"), help, value);
    };
    let percent = |part: u64, all: u64| 100.0 * part as f64 / all.max(1) as f64;
    if let Ok(load) = LoadAverage::current() {
        let cpus = available_parallelism().map_or(1, usize::from) as f64;
        for (minutes, load) in [(1, load.one), (5, load.five), (15, load.fifteen)] {
            // The kernel reports hundredths, which an `f32` does not hold exactly.
            let hundredths = (f64::from(load) * 100.0).round();
            let name = format!("cpu_avg_load{minutes}");
            let help = format!("{minutes}-minute load average");
            gauge(&name, &format!("{help}."), hundredths / 100.0);
            let help = format!("{help}, in percent of the available CPUs.");
            gauge(&format!("{name}_perc"), &help, hundredths / cpus);
        }
    }
    if let Ok(KernelStats { total, .. }) = KernelStats::current() {
        let interrupts = total.irq.unwrap_or(0) + total.softirq.unwrap_or(0);
        let modes = [
            ("user", total.user),
            ("nice", total.nice),
            ("system", total.system + interrupts),
            ("idle", total.idle),
            ("iowait", total.iowait.unwrap_or(0)),
            ("steal", total.steal.unwrap_or(0)),
        ];
        let all = modes.iter().map(|(_, ticks)| ticks).sum();
        for (mode, ticks) in modes {
            let help = format!("Percentage of CPU time in the mode {mode} since the host started.");
            gauge(&format!("cpu_avg_{mode}"), &help, percent(ticks, all));
        }
    }
    if let Ok(memory) = Meminfo::current() {
        let available = memory.mem_available.unwrap_or(memory.mem_free);
        let used = memory.mem_total.saturating_sub(available);
        for (name, help, bytes) in [
            ("mem_total", "Memory of the host.", memory.mem_total),
            ("mem_used", "Memory that cannot be reclaimed.", used),
            ("mem_free", "Unused memory.", memory.mem_free),
            ("mem_available", "Unused and reclaimable memory.", available),
            (
                "mem_buffers",
                "Memory in block device buffers.",
                memory.buffers,
            ),
            ("mem_cache", "Memory in the page cache.", memory.cached),
            ("mem_shared", "Shared memory.", memory.shmem.unwrap_or(0)),
        ] {
            gauge(name, help, bytes as f64);
        }
        let help = "Percentage of memory that cannot be reclaimed.";
        gauge("mem_used_perc", help, percent(used, memory.mem_total));
    }
}
