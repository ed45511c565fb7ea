//! Measures the CPU cost (both ends together) and throughput of shard transfers, compared with
//! HTTP/1.1 and a plain tonic stream over the same TLS.
//!
//! The optional argument is the duration of each measurement in seconds.
#![expect(clippy::print_stdout, reason = "a program that prints a table")]

mod memory;
mod plain;
mod transports;

use std::time::{Duration, Instant};

use tikv_jemallocator::Jemalloc;
use tokio::runtime::Builder;

use crate::transports::{Direction, Http, SarsenRpc, Tonic, Transport};

/// The allocator that the server uses.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// Frame sizes of a 1 MiB block with twelve and with two data shards.
const FRAME_LENS: [usize; 2] = [87_414, 524_320];
const ROUNDS: usize = 3;

/// Nanoseconds of CPU that this process has used.
fn cpu_time_ns() -> u64 {
    let tasks = std::fs::read_dir("/proc/self/task").expect("Linux lists its threads");
    let thread_time = |task: std::io::Result<std::fs::DirEntry>| {
        let stat = std::fs::read_to_string(task.ok()?.path().join("schedstat")).ok()?;
        stat.split(' ').next()?.parse::<u64>().ok()
    };
    tasks.filter_map(thread_time).sum()
}

/// Returns the CPU time in ms per GiB, and the throughput in MiB/s.
async fn measure(transport: &dyn Transport, direction: Direction, seconds: f64) -> (f64, f64) {
    transport.transfer(direction).await;
    let before = cpu_time_ns();
    let started = Instant::now();
    let mut bytes = 0;
    while started.elapsed() < Duration::from_secs_f64(seconds) {
        bytes += transport.transfer(direction).await;
    }
    let mib = bytes as f64 / f64::from(1 << 20);
    let cpu = (cpu_time_ns() - before) as f64 / 1e6 / (mib / 1024.0);
    (cpu, mib / started.elapsed().as_secs_f64())
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

async fn print_table(seconds: f64) {
    println!(
        "| | frame | transport | CPU ms/GiB | / HTTP/1.1 | MiB/s |\n|---|---:|---|---:|---:|---:|"
    );
    for len in FRAME_LENS {
        let transports: [(&str, Box<dyn Transport>); 3] = [
            ("HTTP/1.1", Box::new(Http::new(len).await)),
            ("tonic", Box::new(Tonic::new(len).await)),
            ("sarsen", Box::new(SarsenRpc::new(len).await)),
        ];
        for direction in [Direction::Read, Direction::Stage] {
            let mut results = vec![(Vec::new(), Vec::new()); transports.len()];
            for _ in 0..ROUNDS {
                for ((_, transport), (costs, speeds)) in transports.iter().zip(&mut results) {
                    let (cost, speed) = measure(&**transport, direction, seconds).await;
                    costs.push(cost);
                    speeds.push(speed);
                }
            }
            let results = results.into_iter();
            let results: Vec<_> = results.map(|(c, s)| (median(c), median(s))).collect();
            for ((name, _), (cost, speed)) in transports.iter().zip(&results) {
                let ratio = cost / results[0].0;
                println!(
                    "| {direction:?} | {len} | {name} | {cost:.0} | {ratio:.2} | {speed:.0} |"
                );
            }
        }
    }
}

fn main() {
    // `cargo bench` adds a flag of its own.
    let seconds = std::env::args().find_map(|arg| arg.parse().ok());
    let runtime = Builder::new_multi_thread().enable_all().build();
    runtime
        .expect("a runtime")
        .block_on(print_table(seconds.unwrap_or(1.0)));
}
