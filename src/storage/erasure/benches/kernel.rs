//! Benchmarks each available kernel against the portable code of reed-solomon-erasure, and measures
//! the cost of encoding and checksumming a small object.
//!
//! `cluster-tests/bench/rs-simd` prints the same table for that crate's `simd-accel` build,
//! which cannot be linked together with the portable one.
#![expect(clippy::print_stdout, reason = "a program that prints a table")]

mod measure;

use std::env;
use std::hint::black_box;
use std::time::Instant;

use erasure::{Codec, FrameFormat, FrameId, Kernel, Md5, ShardKey};
use md5::Digest;
use reed_solomon_erasure::galois_8::ReedSolomon;
use types::{DataId, DeploymentId, Geometry};

use crate::measure::{Coder, GEOMETRIES, header, line, measure};

struct SarsenCoder(Codec);

impl Coder for SarsenCoder {
    fn encode(&self, shards: &mut [&mut [u8]]) {
        let (data, parity) = shards.split_at_mut(self.0.geometry().data());
        let data: Vec<&[u8]> = data.iter().map(|shard| &**shard).collect();
        let mut parity: Vec<&mut [u8]> = parity.iter_mut().map(|shard| &mut **shard).collect();
        self.0.encode(&data, &mut parity).expect("a whole stripe");
    }

    fn rebuild(&self, shards: &mut [&mut [u8]]) {
        let (lost, rest) = shards.split_at_mut(2);
        let mut present: Vec<Option<&[u8]>> = vec![None, None];
        present.extend(rest.iter().map(|shard| Some(&**shard)));
        let mut lost: Vec<&mut [u8]> = lost.iter_mut().map(|shard| &mut **shard).collect();
        self.0
            .rebuild(&present, &[0, 1], &mut lost)
            .expect("a stripe that lost two shards");
    }
}

struct ReferenceCoder(ReedSolomon);

impl Coder for ReferenceCoder {
    fn encode(&self, shards: &mut [&mut [u8]]) {
        self.0.encode(shards).expect("a whole stripe");
    }

    fn rebuild(&self, shards: &mut [&mut [u8]]) {
        let mut flagged: Vec<(&mut [u8], bool)> = shards
            .iter_mut()
            .enumerate()
            .map(|(index, shard)| (&mut **shard, index >= 2))
            .collect();
        self.0
            .reconstruct_data(&mut flagged)
            .expect("a stripe that lost two shards");
    }
}

/// A memory bandwidth baseline that copies as many shards as a codec would compute. A 2+2 code
/// reads and writes the same amount.
struct CopyBaseline(usize);

impl Coder for CopyBaseline {
    fn encode(&self, shards: &mut [&mut [u8]]) {
        let (data, parity) = shards.split_at_mut(self.0);
        for (from, to) in data.iter().cycle().zip(parity) {
            to.copy_from_slice(from);
        }
    }

    fn rebuild(&self, shards: &mut [&mut [u8]]) {
        let (lost, rest) = shards.split_at_mut(2);
        for (from, to) in rest.iter().zip(lost) {
            to.copy_from_slice(from);
        }
    }
}

fn main() {
    // `cargo bench -p erasure --bench kernel -- NAME` measures only the codecs whose name contains
    // NAME.
    let filter = env::args()
        .skip(1)
        .find(|argument| !argument.starts_with("--"));
    let is_selected = |name: &str| filter.as_ref().is_none_or(|filter| name.contains(filter));
    println!("{}", header());
    for (data, parity) in GEOMETRIES {
        let geometry = geometry(data, parity);
        for kernel in Kernel::available()
            .into_iter()
            .filter(|kernel| is_selected(kernel.name()))
        {
            let coder = SarsenCoder(Codec::with_kernel(geometry, kernel));
            let speed = measure(&coder, data, parity);
            println!("{}", line(kernel.name(), data, parity, &speed));
        }
        if is_selected("copying") {
            let speed = measure(&CopyBaseline(data), data, parity);
            println!("{}", line("copying", data, parity, &speed));
        }
        if is_selected("reed-solomon-erasure") {
            let oracle = ReferenceCoder(ReedSolomon::new(data, parity).expect("a legal geometry"));
            let speed = measure(&oracle, data, parity);
            println!("{}", line("reed-solomon-erasure", data, parity, &speed));
        }
    }
    bench_small_object();
    bench_md5();
}

/// Measures the cost of a 4 KiB object: parity for two 2 KiB shards, and the frame checksums.
fn bench_small_object() {
    let codec = Codec::new(geometry(2, 2));
    let block = [7u8; 4096];
    let (first, second) = block.split_at(2048);
    let mut p = [0u8; 2048];
    let mut q = [0u8; 2048];
    let encode = best_micros(|| {
        let outputs: &mut [&mut [u8]] = &mut [&mut p, &mut q];
        codec
            .encode(black_box(&[first, second]), outputs)
            .expect("equal halves");
    });
    let key = || {
        ShardKey::new(
            FrameFormat::Crc64,
            DeploymentId::from_bytes([1; 16]),
            DataId::from_bytes([2; 16]),
            1,
        )
    };
    let derive = best_micros(|| _ = black_box(key()));
    let part = key();
    let id = FrameId {
        stripe: 0,
        shard: 1,
        geometry: geometry(2, 2),
    };
    println!();
    println!("encode 4 KiB, 2+2        {encode:.3} us");
    println!("key of a part            {derive:.3} us");
    for len in [512, 1024, 2048, 16 << 10, 64 << 10, 512 << 10] {
        let shard = vec![3u8; len];
        let checksum = best_micros(|| _ = black_box(part.checksum(id, black_box(&shard))));
        let speed = len as f64 / checksum / 1e-6 / f64::from(1u32 << 30);
        println!("frame of {len:>7} bytes   {checksum:.3} us  {speed:.2} GiB/s");
    }
}

/// Measures the total throughput of multi-buffer MD5 for various numbers of streams.
fn bench_md5() {
    println!();
    for count in [1, 2, 4, 8, 16, 32] {
        let inputs = vec![vec![5u8; 256 << 10]; count];
        let mut streams = vec![Md5::new(); count];
        let elapsed = best_micros(|| Md5::update_many(streams.iter_mut().zip(inputs.chunks(1))));
        let speed = (count * (256 << 10)) as f64 / elapsed / 1e-6 / f64::from(1u32 << 30);
        println!("MD5 of {count:>2} streams       {speed:.2} GiB/s in all");
    }
    let input = vec![5u8; 256 << 10];
    let elapsed = best_micros(|| _ = black_box(md5::Md5::digest(black_box(&input))));
    let speed = input.len() as f64 / elapsed / 1e-6 / f64::from(1u32 << 30);
    println!("MD5, the md-5 crate      {speed:.2} GiB/s");
}

fn best_micros(mut work: impl FnMut()) -> f64 {
    let mut best = f64::MAX;
    for _ in 0..20 {
        let start = Instant::now();
        for _ in 0..20 {
            work();
        }
        best = best.min(start.elapsed().as_secs_f64() * 1e6 / 20.0);
    }
    best
}

fn geometry(data: usize, parity: usize) -> Geometry {
    let count = |shards| u8::try_from(shards).expect("few shards");
    Geometry::new(count(data), count(parity)).expect("a legal geometry")
}
