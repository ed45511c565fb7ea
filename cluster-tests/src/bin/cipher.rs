//! Benchmarks raw AES-256-GCM throughput of both linked libraries, on one core with cached data.

#![expect(clippy::print_stdout, reason = "a benchmark prints its table")]

use std::hint::black_box;
use std::time::Instant;

use aes_gcm::Aes256Gcm;
use aes_gcm::aead::{AeadInOut, KeyInit};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

/// Number of 64 KiB packages per round, for a total of 64 MiB.
const PACKAGES: usize = 1024;

fn main() {
    let (key, nonce) = ([1; 32], [0; 12]);
    let portable = Aes256Gcm::new(&key.into());
    let aws_lc =
        LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &key).expect("the key is 32 bytes"));
    println!("| cipher only | MiB/s | CPU ms for 64 MiB |\n|---|---:|---:|");
    print_row("AWS-LC", |buffer| {
        let nonce = Nonce::assume_unique_for_key(nonce);
        aws_lc.seal_in_place_separate_tag(nonce, Aad::empty(), buffer)
    });
    print_row("aes-gcm", |buffer| {
        portable.encrypt_inout_detached(&nonce.into(), &[], buffer.into())
    });
}

fn print_row<T>(name: &str, encrypt: impl Fn(&mut [u8]) -> T) {
    let mut package = vec![0; 64 << 10];
    let round = |_| {
        let started = Instant::now();
        for _ in 0..PACKAGES {
            black_box(encrypt(&mut package));
        }
        started.elapsed()
    };
    let best = (0..20).map(round).min().unwrap_or_default().as_secs_f64();
    println!("| {name} | {:.0} | {:.1} |", 64.0 / best, best * 1e3);
}
