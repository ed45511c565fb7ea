//! `support perf`: measures object, drive and network throughput.

use std::time::Duration;

use admin_types::routes::body::{Either, Lines};
use admin_types::routes::{TestDrives, TestNetwork, TestObjects};
use admin_types::speed_test::{
    DriveSpeed, NetworkSpeed, NodeDriveSpeed, NodeNetworkSpeed, ObjectRates, ObjectSpeed,
    SpeedTestError,
};
use clap::{Args, Subcommand};
use s3_client::{Call, parse_document};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::commands::find::parse_size;
use crate::commands::parse_duration;
use crate::error::Error;
use crate::output::format_size;
use crate::session::Session;

/// Subcommands of `support perf`.
#[derive(Subcommand)]
pub(crate) enum PerfCommand {
    /// Measure PUT and GET throughput with test objects on all nodes.
    Object(ObjectPerfArgs),
    /// Measure the write and read throughput of every drive.
    Drive(DrivePerfArgs),
    /// Measure network throughput between nodes.
    Net {
        /// Server alias.
        alias: String,
        /// Test duration.
        #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
        duration: Duration,
    },
}

/// Arguments of `support perf object`.
#[derive(Args)]
pub(crate) struct ObjectPerfArgs {
    /// Server alias.
    alias: String,
    /// Duration of the write phase and of the read phase.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    duration: Duration,
    /// Object size.
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = parse_size)]
    size: u64,
    /// Concurrent requests per node. Tuned automatically if omitted.
    #[arg(long, value_name = "COUNT")]
    concurrent: Option<u32>,
}

/// Arguments of `support perf drive`.
#[derive(Args)]
pub(crate) struct DrivePerfArgs {
    /// Server alias.
    alias: String,
    /// Test file size.
    #[arg(long, value_name = "SIZE", default_value = "1GiB", value_parser = parse_size)]
    filesize: u64,
    /// Size of each read and write.
    #[arg(long, value_name = "SIZE", default_value = "4MiB", value_parser = parse_size)]
    blocksize: u64,
    /// Test each node's drives one at a time instead of in parallel.
    #[arg(long)]
    serial: bool,
}

fn whole_seconds(time: Duration) -> Duration {
    Duration::from_secs(time.as_secs())
}

impl PerfCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::Object(objects) => objects.run(session).await,
            Self::Drive(drives) => drives.run(session).await,
            Self::Net { alias, duration } => {
                let client = session.client(&session.parse_remote(&alias)?.alias)?;
                let duration = Some(whole_seconds(duration));
                let results = measure(client.call(TestNetwork { duration })).await?;
                print_results("net", results, format_network, session)
            }
        }
    }
}

/// Runs a speed test and collects its results, each with its original JSON.
async fn measure<T: DeserializeOwned + Default>(
    call: Call<'_, Lines<Either<T, SpeedTestError>>>,
) -> Result<Vec<(T, Value)>, Error> {
    let mut stream = call.lines().await?;
    let mut results = Vec::new();
    while let Some(result) = stream.next().await? {
        // An error from a single node is not fatal; it is printed with the other results.
        let SpeedTestError { error, endpoint } = parse_document("speedtest", &result)?;
        if endpoint.is_none() && !error.is_empty() {
            return Err(Error::Usage(format!("the measurement failed: {error}")));
        }
        results.push((parse_document("speedtest", &result)?, result));
    }
    if results.is_empty() {
        Err(Error::InvalidResponse("speedtest".to_owned()))
    } else {
        Ok(results)
    }
}

fn print_results<T>(
    kind: &str,
    results: Vec<(T, Value)>,
    line: fn(&T) -> String,
    session: &Session,
) -> Result<(), Error> {
    results.into_iter().try_for_each(|(result, json)| {
        let line = line(&result);
        let record = json!({ "type": kind, "result": json, "final": true });
        session.output.print(record, line)
    })
}

impl ObjectPerfArgs {
    async fn run(self, session: &Session) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        let request = TestObjects {
            size: Some(self.size),
            concurrency: self.concurrent.map(u64::from),
            duration: Some(whole_seconds(self.duration)),
            autotune: self.concurrent.is_none(),
        };
        let results = measure(client.call(request)).await?;
        let sum = |(result, _): &(ObjectSpeed, Value)| result.total_throughput();
        let best = results.into_iter().max_by_key(sum);
        print_results(
            "object",
            best.into_iter().collect(),
            format_objects,
            session,
        )
    }
}

impl DrivePerfArgs {
    async fn run(self, session: &Session) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        let request = TestDrives {
            size: Some(self.filesize),
            block_size: Some(self.blocksize),
            serial: self.serial,
        };
        let results = measure(client.call(request).or_query("serial", "false")).await?;
        print_results("drive", results, format_drives, session)
    }
}

fn format_objects(result: &ObjectSpeed) -> String {
    let line = |name: &str, rates: &ObjectRates| {
        let bytes = format_size(rates.throughput_per_sec);
        format!("{name}  {bytes}/s  {} objects/s", rates.objects_per_sec)
    };
    let parameters = format!(
        "{} nodes, {} drives, {} objects, {} concurrent requests per node",
        result.servers,
        result.disks,
        format_size(result.size),
        result.concurrent,
    );
    let put = line("PUT", &result.put);
    let get = line("GET", &result.get);
    [put, get, parameters].join("\n")
}

/// Formats one node's results, one line per drive.
fn format_drives(result: &NodeDriveSpeed) -> String {
    let node = &result.endpoint;
    let Some(drives) = &result.drive_perf else {
        return format!("{node}: {}", result.error.as_deref().unwrap_or_default());
    };
    let drive = |drive: &DriveSpeed| {
        let path = &drive.path;
        let error = drive.error.as_deref().unwrap_or_default();
        match [drive.write_throughput, drive.read_throughput].map(|rate| rate.map(format_size)) {
            [Some(write), Some(read)] => format!("{node}{path}  write {write}/s  read {read}/s"),
            _ => format!("{node}{path}: {error}"),
        }
    };
    drives.iter().map(drive).collect::<Vec<_>>().join("\n")
}

/// Formats network results, one line per node.
fn format_network(result: &NetworkSpeed) -> String {
    let node = |result: &NodeNetworkSpeed| {
        let node = &result.endpoint;
        match (result.rx.map(format_size), result.tx.map(format_size)) {
            (Some(received), Some(sent)) => format!("{node}  ↓ {received}/s  ↑ {sent}/s"),
            _ => format!("{node}: {}", result.error.as_deref().unwrap_or_default()),
        }
    };
    let lines: Vec<String> = result.node_results.iter().map(node).collect();
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse<T: DeserializeOwned + Default>(json: &Value) -> T {
        parse_document("speedtest", json).unwrap()
    }

    #[test]
    fn formats_speed_test_results() {
        let stats = |bytes: u64, objects: u64| json!({ "throughputPerSec": bytes, "objectsPerSec": objects });
        let result = json!({
            "servers": 4, "disks": 16, "size": 64 << 20, "concurrent": 32,
            "PUTStats": stats(3 << 20, 7), "GETStats": stats(9 << 30, 11),
        });
        let lines = "PUT  3MiB/s  7 objects/s\nGET  9GiB/s  11 objects/s\n4 nodes, 16 drives, 64MiB \
             objects, 32 concurrent requests per node";
        assert_eq!(format_objects(&parse(&result)), lines);
        let result = json!({ "endpoint": "a:1", "drivePerf": [
            { "path": "/d1", "writeThroughput": 1 << 20, "readThroughput": 2 << 20 },
            { "path": "/d2", "error": "gone" },
        ] });
        assert_eq!(
            format_drives(&parse(&result)),
            "a:1/d1  write 1MiB/s  read 2MiB/s\na:1/d2: gone"
        );
        let result = json!({ "nodeResults": [{ "endpoint": "a:1", "rx": 1024, "tx": 0 }, { "endpoint": "b:1", "error": "gone" }] });
        assert_eq!(
            format_network(&parse(&result)),
            "a:1  ↓ 1KiB/s  ↑ 0B/s\nb:1: gone"
        );
    }
}
