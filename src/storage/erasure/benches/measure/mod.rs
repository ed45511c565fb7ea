//! The throughput measurement shared by all codecs.
//!
//! The *256 KiB* and *1 MiB* columns process one block repeatedly, as if it had just been received;
//! the smaller one fits into an L2 cache with its parity. *Cold* cycles through 192 blocks of 1
//! MiB, more than any cache holds. Results are GiB/s of object data on one core. The best round is
//! reported, because interference can only slow a round down.

use std::array;
use std::hint::black_box;
use std::time::{Duration, Instant};

const BLOCK_LEN: usize = 1 << 20;
const SMALL_LEN: usize = 256 << 10;
const RING_BLOCKS: usize = 192;
const PAGE_LEN: usize = 4096;
const ROUNDS: usize = 8;
const ROUND_DURATION: Duration = Duration::from_millis(10);

/// The geometries that are measured.
pub(crate) const GEOMETRIES: [(usize, usize); 5] = [(2, 2), (4, 2), (8, 4), (12, 4), (8, 8)];

/// A codec of one geometry.
pub(crate) trait Coder {
    /// Computes the parity shards of a stripe, given all its shards.
    fn encode(&self, shards: &mut [&mut [u8]]);
    /// Computes data shards 0 and 1 from the others.
    fn rebuild(&self, shards: &mut [&mut [u8]]);
}

/// The throughput of one codec for one geometry, in GiB/s.
pub(crate) struct Speed {
    encode: [f64; 3],
    rebuild: [f64; 3],
}

/// Measures one codec.
pub(crate) fn measure(coder: &dyn Coder, data: usize, parity: usize) -> Speed {
    let encode = |shards: &mut [&mut [u8]]| coder.encode(shards);
    let rebuild = |shards: &mut [&mut [u8]]| coder.rebuild(shards);
    let settings = [(1, SMALL_LEN), (1, BLOCK_LEN), (RING_BLOCKS, BLOCK_LEN)];
    Speed {
        encode: settings.map(|(blocks, len)| best_throughput(data, parity, blocks, len, &encode)),
        rebuild: settings.map(|(blocks, len)| best_throughput(data, parity, blocks, len, &rebuild)),
    }
}

/// Formats one line of the table.
pub(crate) fn line(name: &str, data: usize, parity: usize, speed: &Speed) -> String {
    let figures: Vec<String> = speed
        .encode
        .iter()
        .chain(&speed.rebuild)
        .map(|speed| format!("{speed:>8.1}"))
        .collect();
    format!(
        "{name:<21} {:>5} {}",
        format!("{data}+{parity}"),
        figures.join(" ")
    )
}

/// Formats the table header.
pub(crate) fn header() -> String {
    let columns = ["256 KiB", "1 MiB", "cold"]
        .map(|column| format!("{column:>8}"))
        .join(" ");
    format!(
        "{:<27} {:>26} {:>26}\n{:<27} {columns} {columns}",
        "GiB/s of data, one core", "encode", "rebuild two", ""
    )
}

fn fill(memory: &mut [u8]) {
    let mut state = 0x9e37_79b9_7f4a_7c15u64;
    for word in memory.as_chunks_mut().0 {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        *word = state.to_le_bytes();
    }
}

fn best_throughput(
    data: usize,
    parity: usize,
    blocks: usize,
    len: usize,
    work: &dyn Fn(&mut [&mut [u8]]),
) -> f64 {
    let shard_len = len.div_ceil(data);
    let block_len = (shard_len * (data + parity)).next_multiple_of(PAGE_LEN);
    let mut memory = vec![0u8; blocks * block_len + PAGE_LEN];
    fill(&mut memory);
    // Lay each block out like a received one: page-aligned, with contiguous shards.
    let skip = memory.as_ptr().align_offset(PAGE_LEN);
    let mut ring: Vec<Vec<&mut [u8]>> = memory[skip..]
        .chunks_exact_mut(block_len)
        .map(|block| {
            block
                .chunks_exact_mut(shard_len)
                .take(data + parity)
                .collect()
        })
        .collect();
    let rounds: [f64; ROUNDS] = array::from_fn(|_| {
        let start = Instant::now();
        let mut done = 0usize;
        loop {
            for block in &mut ring {
                work(black_box(block));
                done += 1;
            }
            let elapsed = start.elapsed();
            if elapsed >= ROUND_DURATION {
                return (done * len) as f64 / elapsed.as_secs_f64() / f64::from(1u32 << 30);
            }
        }
    });
    rounds.into_iter().fold(0.0, f64::max)
}
