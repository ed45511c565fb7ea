//! `support perf`: measures object, drive and network throughput.

use std::time::Duration;

use clap::{Args, Subcommand};
use http::Method;
use serde_json::{Value, json};

use crate::admin::AdminRequest;
use crate::commands::find::parse_size;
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

fn parse_duration(text: &str) -> Result<Duration, String> {
    types::parse_duration(text).ok_or_else(|| "expected a duration such as 10s or 1m".to_owned())
}

fn format_seconds(time: Duration) -> String {
    format!("{}s", time.as_secs())
}

impl PerfCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::Object(objects) => objects.run(session).await,
            Self::Drive(drives) => drives.run(session).await,
            Self::Net { alias, duration } => {
                let query = [("duration", format_seconds(duration))];
                let results = measure(&alias, "net", &query, session).await?;
                print_results("net", results, format_network, session)
            }
        }
    }
}

/// Runs a speed test and collects its results.
async fn measure(
    alias: &str,
    kind: &str,
    query: &[(&str, String)],
    session: &Session,
) -> Result<Vec<Value>, Error> {
    let client = session.client(&session.parse_remote(alias)?.alias)?;
    let request = AdminRequest::new(&client, Method::POST, &format!("speedtest/{kind}"));
    let request = query
        .iter()
        .fold(request, |request, (name, value)| request.query(name, value));
    let (mut stream, mut results) = (request.stream_json().await?, Vec::new());
    while let Some(result) = stream.next().await? {
        // An error from a single node is not fatal; it is printed with the other results.
        let reason = result["error"]
            .as_str()
            .filter(|_| result["endpoint"].is_null());
        if let Some(reason) = reason.filter(|reason| !reason.is_empty()) {
            return Err(Error::Usage(format!("the measurement failed: {reason}")));
        }
        results.push(result);
    }
    match results.is_empty() {
        true => Err(Error::InvalidResponse("speedtest".to_owned())),
        false => Ok(results),
    }
}

fn print_results(
    kind: &str,
    results: Vec<Value>,
    line: fn(&Value) -> String,
    session: &Session,
) -> Result<(), Error> {
    results.into_iter().try_for_each(|result| {
        let line = line(&result);
        let record = json!({ "type": kind, "result": result, "final": true });
        session.output.print(record, line)
    })
}

impl ObjectPerfArgs {
    async fn run(self, session: &Session) -> Result<(), Error> {
        let parameters = match self.concurrent {
            Some(count) => ("concurrent", count.to_string()),
            None => ("autotune", "true".to_owned()),
        };
        let size = ("size", self.size.to_string());
        let query = [
            size,
            ("duration", format_seconds(self.duration)),
            parameters,
        ];
        let results = measure(&self.alias, "object", &query, session).await?;
        let sum = |result: &Value| throughput(result, "PUTStats") + throughput(result, "GETStats");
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
        let query = [
            ("filesize", self.filesize.to_string()),
            ("blocksize", self.blocksize.to_string()),
            ("serial", self.serial.to_string()),
        ];
        let results = measure(&self.alias, "drive", &query, session).await?;
        print_results("drive", results, format_drives, session)
    }
}

fn throughput(result: &Value, field: &str) -> u64 {
    result[field]["throughputPerSec"].as_u64().unwrap_or(0)
}

fn str_field<'a>(value: &'a Value, name: &str) -> &'a str {
    value[name].as_str().unwrap_or_default()
}

fn format_objects(result: &Value) -> String {
    let line = |name: &str, field: &str| {
        let objects = &result[field]["objectsPerSec"];
        format!(
            "{name}  {}/s  {objects} objects/s",
            format_size(throughput(result, field))
        )
    };
    let parameters = format!(
        "{} nodes, {} drives, {} objects, {} concurrent requests per node",
        result["servers"],
        result["disks"],
        format_size(result["size"].as_u64().unwrap_or(0)),
        result["concurrent"],
    );
    [line("PUT", "PUTStats"), line("GET", "GETStats"), parameters].join("\n")
}

/// Formats one node's results, one line per drive.
fn format_drives(result: &Value) -> String {
    let node = str_field(result, "endpoint");
    let Some(drives) = result["drivePerf"].as_array() else {
        return format!("{node}: {}", str_field(result, "error"));
    };
    let drive = |drive: &Value| {
        let rate = |field: &str| drive[field].as_u64().map(format_size);
        let path = str_field(drive, "path");
        match (rate("writeThroughput"), rate("readThroughput")) {
            (Some(write), Some(read)) => format!("{node}{path}  write {write}/s  read {read}/s"),
            _ => format!("{node}{path}: {}", str_field(drive, "error")),
        }
    };
    drives.iter().map(drive).collect::<Vec<_>>().join("\n")
}

/// Formats network results, one line per node.
fn format_network(result: &Value) -> String {
    let node = |result: &Value| {
        let node = str_field(result, "endpoint");
        match (result["rx"].as_u64(), result["tx"].as_u64()) {
            (Some(received), Some(sent)) => format!(
                "{node}  ↓ {}/s  ↑ {}/s",
                format_size(received),
                format_size(sent)
            ),
            _ => format!("{node}: {}", str_field(result, "error")),
        }
    };
    let nodes = result["nodeResults"].as_array().into_iter().flatten();
    nodes.map(node).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_speed_test_results() {
        let stats = |bytes: u64, objects: u64| json!({ "throughputPerSec": bytes, "objectsPerSec": objects });
        let result = json!({
            "servers": 4, "disks": 16, "size": 64 << 20, "concurrent": 32,
            "PUTStats": stats(3 << 20, 7), "GETStats": stats(9 << 30, 11),
        });
        let lines = "PUT  3MiB/s  7 objects/s\nGET  9GiB/s  11 objects/s\n4 nodes, 16 drives, 64MiB \
             objects, 32 concurrent requests per node";
        assert_eq!(format_objects(&result), lines);
        let result = json!({ "endpoint": "a:1", "drivePerf": [
            { "path": "/d1", "writeThroughput": 1 << 20, "readThroughput": 2 << 20 },
            { "path": "/d2", "error": "gone" },
        ] });
        assert_eq!(
            format_drives(&result),
            "a:1/d1  write 1MiB/s  read 2MiB/s\na:1/d2: gone"
        );
        let result = json!({ "nodeResults": [{ "endpoint": "a:1", "rx": 1024, "tx": 0 }, { "endpoint": "b:1", "error": "gone" }] });
        assert_eq!(format_network(&result), "a:1  ↓ 1KiB/s  ↑ 0B/s\nb:1: gone");
    }
}
