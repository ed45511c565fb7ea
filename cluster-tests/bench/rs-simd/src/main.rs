//! Prints the throughput of reed-solomon-erasure with `simd-accel`, in the format of
//! `cargo bench -p erasure`. One binary cannot link both this build and the portable one.

#[path = "../../../../src/storage/erasure/benches/measure/mod.rs"]
mod measure;

use reed_solomon_erasure::galois_8::ReedSolomon;

use crate::measure::{Coder, GEOMETRIES, header, line, measure};

struct ReferenceCoder(ReedSolomon);

impl Coder for ReferenceCoder {
    fn encode(&self, shards: &mut [&mut [u8]]) {
        self.0.encode(shards).expect("stripe has all shards");
    }

    fn rebuild(&self, shards: &mut [&mut [u8]]) {
        let mut flagged: Vec<(&mut [u8], bool)> = shards
            .iter_mut()
            .enumerate()
            .map(|(index, shard)| (&mut **shard, index >= 2))
            .collect();
        self.0
            .reconstruct_data(&mut flagged)
            .expect("two shards are recoverable");
    }
}

fn main() {
    println!("{}", header());
    for (data, parity) in GEOMETRIES {
        let coder = ReferenceCoder(ReedSolomon::new(data, parity).expect("geometry is valid"));
        let speed = measure(&coder, data, parity);
        println!("{}", line("simd-accel", data, parity, &speed));
    }
}
