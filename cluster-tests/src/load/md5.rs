//! The rate of one MD5 stream, which bounds a single PUT whose ETag is the MD5.

use std::hint::black_box;
use std::time::{Duration, Instant};

use md5::{Digest, Md5};

use super::body::Bodies;

/// Measures single-stream MD5 throughput in MiB/s for at least `duration`.
pub fn rate(duration: Duration) -> f64 {
    let bodies = Bodies::new();
    let mut hash = Md5::new();
    let started = Instant::now();
    let mut hashed = 0;
    while started.elapsed() < duration {
        let chunk = bodies.chunk(0, hashed, u64::MAX);
        hash.update(&chunk);
        hashed += chunk.len() as u64;
    }
    black_box(hash.finalize());
    hashed as f64 / (1 << 20) as f64 / started.elapsed().as_secs_f64()
}
