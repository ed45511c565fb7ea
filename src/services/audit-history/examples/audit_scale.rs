//! Stores realistic audit records of four nodes in memory, and measures their size and searches.
//!
//! `cargo run --release -p audit-history --example audit_scale [RECORDS]`

#![expect(clippy::print_stdout, reason = "it prints its results")]

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use audit_history::{History, Kind, MemoryStorage, NodeReports, Query, Record, Recorder, Settings};
use twox_hash::XxHash3_64;

const NODES: u64 = 4;
const USERS: u64 = 50;
/// The records of all nodes between two seals: 2,000 requests per second.
const BATCH_RECORDS: u64 = 4000;

fn random(number: u64, seed: u64) -> u64 {
    XxHash3_64::oneshot_with_seed(seed, &number.to_le_bytes())
}

fn key_of(number: u64) -> String {
    let (day, name) = (number / 500_000, random(number, 1));
    format!("events/2027/{day:03}/part-{name:016x}.parquet")
}

/// Adds a write or deletion in a versioned bucket, or a denial. Returns the time that took.
fn record(recorder: &Recorder, number: u64) -> Duration {
    // Low numbers are the busy users.
    let user = random(number, 2) % USERS * (random(number, 3) % USERS) / USERS;
    let (kind, operation, status, error) = match random(number, 4) % 20 {
        0 => (Kind::Denied, "GetObject", 403, "AccessDenied"),
        1..4 => (Kind::Delete, "DeleteObject", 204, ""),
        _ => (Kind::Write, "PutObject", 200, ""),
    };
    let record = Record {
        kind,
        operation,
        status,
        error,
        request_id: random(number, 5),
        size: random(number, 6) % (1 << 20),
        user: &format!("user{user}"),
        access_key: &format!("KEY{:017X}", random(user, number % 3)),
        address: &format!("10.0.{user}.{}", random(number, 7) % 8),
        bucket: &format!("team-{user}"),
        key: &key_of(number),
        version: &format!("{:016x}{:016x}", random(number, 8), random(number, 9)),
        ..Record::default()
    };
    let started = Instant::now();
    recorder.record(record);
    started.elapsed()
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let count = std::env::args().nth(1);
    let count: u64 = count.map_or(Ok(10_000_000), |text| text.parse())?;
    let storage = Arc::new(MemoryStorage::default());
    let progress = Arc::new(AtomicU64::new(0));
    let start_node = |node: u64| {
        let progress = Arc::clone(&progress);
        let clock = move || 1_800_000_000_000 + progress.load(Relaxed) / 2;
        let recorder = Arc::new(Recorder::new(Box::new(clock)));
        recorder.configure(Settings {
            is_enabled: true,
            retention: Duration::from_hours(24 * 90),
            size: None,
        });
        let (name, address) = (node.to_string(), format!("node{node}:9000"));
        let storage = Arc::clone(&storage);
        let history = History::new(Arc::clone(&recorder), storage, name, address);
        (recorder, history)
    };
    let nodes = Vec::from_iter((0..NODES).map(start_node));
    let (mut recording, mut sealing) = (Duration::ZERO, Duration::ZERO);
    for number in 0..count {
        progress.store(number, Relaxed);
        recording += record(&nodes[(number % NODES) as usize].0, number);
        if (number + 1) % BATCH_RECORDS == 0 || number + 1 == count {
            let started = Instant::now();
            for (_, history) in &nodes {
                history.seal().await?;
            }
            sealing += started.elapsed();
        }
    }
    let history = &nodes[0].1;
    let segments = history.status(NodeReports::new()).await.segments;
    let bytes: usize = storage.objects.lock().values().map(|data| data.len()).sum();
    let each = |total: f64| total / count as f64;
    println!("{count} records in {segments} segments");
    println!("{:.1} bytes per record, without parity", each(bytes as f64));
    for (name, time) in [("record", recording), ("seal and merge", sealing)] {
        println!(
            "{name}: {:.2} µs per record",
            each(time.as_secs_f64() * 1e6)
        );
    }

    let mut queries = vec![Query::default(); 6];
    queries[0].key = Some(key_of(1));
    queries[1].request_id = Some(random(1, 5));
    queries[2].user = Some("user0".to_owned());
    queries[3].user = Some("nobody".to_owned());
    queries[4].prefix = Some("events/2027/000/".to_owned());
    queries[5].prefix = Some("unindexed".to_owned());
    let names = [
        "key",
        "request ID",
        "busy user",
        "unknown user",
        "oldest folder",
        "full scan",
    ];
    for (name, mut query) in names.into_iter().zip(queries) {
        query.limit = 100;
        let started = Instant::now();
        let found = history
            .search(query, NodeReports::new())
            .await
            .records
            .len();
        println!(
            "search by {name}: {found} found in {:.0?}",
            started.elapsed()
        );
    }
    let started = Instant::now();
    let is_intact = history.verify(NodeReports::new()).await.is_intact;
    println!(
        "verify: intact is {is_intact}, in {:.0?}",
        started.elapsed()
    );
    Ok(())
}
