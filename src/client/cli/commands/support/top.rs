//! `support top`: shows the oldest locks and live network traffic.

use std::collections::BTreeMap;
use std::time::Duration;

use admin_types::diagnostics::LockEntry;
use admin_types::routes::{ListLocks, StreamMetrics};
use clap::Subcommand;
use s3_client::parse_document;
use serde_json::Value;

use crate::error::Error;
use crate::output::format_size;
use crate::session::Session;

/// Subcommands of `support top`.
#[derive(Subcommand)]
pub(crate) enum TopCommand {
    /// List the object keys that writes have kept locked the longest.
    Locks {
        /// Server alias.
        alias: String,
        /// Maximum number of locks to show.
        #[arg(long, default_value_t = 10)]
        count: usize,
    },
    /// Show each node's network throughput every second.
    Net {
        /// Server alias.
        alias: String,
        /// Number of one-second samples (default: until interrupted).
        #[arg(short = 'n', value_name = "COUNT")]
        count: Option<u32>,
    },
}

impl TopCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::Locks { alias, count } => locks(&alias, count, session).await,
            Self::Net { alias, count } => network(&alias, count, session).await,
        }
    }
}

async fn locks(alias: &str, count: usize, session: &Session) -> Result<(), Error> {
    let client = session.client(&session.parse_remote(alias)?.alias)?;
    let count = Some(count);
    let locks: Vec<Value> = client.call(ListLocks { count }).read_as().await?;
    locks.into_iter().try_for_each(|json| {
        let lock: LockEntry = parse_document("top/locks", &json)?;
        let elapsed = Duration::from_nanos(lock.elapsed);
        let line = format!("{elapsed:.1?} {} {}", lock.owner, lock.resource);
        session.output.print(json, line)
    })
}

/// Cumulative bytes received and sent, by node.
type Traffic = BTreeMap<String, [u64; 2]>;

async fn network(alias: &str, count: Option<u32>, session: &Session) -> Result<(), Error> {
    let client = session.client(&session.parse_remote(alias)?.alias)?;
    // Request one extra sample as the baseline.
    let samples = count.map_or(0, |count| count.saturating_add(1));
    let request = StreamMetrics {
        types: Some(32),
        interval: Some(Duration::from_secs(1)),
        count: Some(samples),
        by_node: true,
        ..Default::default()
    };
    let call = client
        .call(request)
        .without(&["hosts", "disks", "by-jobID"]);
    let mut samples = call.lines().await?;
    let mut before = Traffic::new();
    while let Some(sample) = samples.next().await? {
        let now = parse_traffic(&sample);
        if !before.is_empty() {
            let line = format_rates(&before, &now).join("\n");
            session.output.print(sample, line)?;
        }
        before = now;
    }
    Ok(())
}

fn parse_traffic(sample: &Value) -> Traffic {
    let nodes = sample["by_host"].as_object().into_iter().flatten();
    let bytes =
        |metrics: &Value, name: &str| metrics["net"]["netstats"][name].as_u64().unwrap_or(0);
    let node = |(node, metrics): (&String, &Value)| {
        (
            node.clone(),
            ["rx_bytes", "tx_bytes"].map(|name| bytes(metrics, name)),
        )
    };
    nodes.map(node).collect()
}

fn format_rates(before: &Traffic, now: &Traffic) -> Vec<String> {
    let line = |(node, [received, sent]): (&String, &[u64; 2])| {
        // A new node has no baseline until the next sample.
        let [received_before, sent_before] = before.get(node)?;
        let received = received.saturating_sub(*received_before);
        let sent = sent.saturating_sub(*sent_before);
        Some(format!(
            "{node}  ↓ {}/s  ↑ {}/s",
            format_size(received),
            format_size(sent)
        ))
    };
    now.iter().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rates_are_differences_between_samples() {
        let sample = |received, sent| {
            let net = json!({ "netstats": { "rx_bytes": received, "tx_bytes": sent } });
            parse_traffic(&json!({ "by_host": { "a:1": { "net": net } } }))
        };
        let lines = format_rates(&sample(1000, 5), &sample(3048, 5));
        assert_eq!(lines, ["a:1  ↓ 2KiB/s  ↑ 0B/s"]);
    }
}
