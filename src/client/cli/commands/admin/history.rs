//! `admin metrics-history`: prints the recent metrics that the nodes keep in memory.

use std::time::Duration;

use admin_types::history::MetricsHistory;
use admin_types::routes::GetMetricsHistory;
use clap::Args;
use types::Timestamp;

use crate::commands::parse_duration;
use crate::error::Error;
use crate::output::{Output, format_size, format_time};
use crate::session::Session;

/// The heading and series name of each column.
const COLUMNS: [(&str, &str); 8] = [
    ("REQ/S", "requests"),
    ("4XX/S", "clientErrors"),
    ("5XX/S", "serverErrors"),
    ("TTFB MS", "ttfbMs"),
    ("IN/S", "receivedBytes"),
    ("OUT/S", "sentBytes"),
    ("CPUS", "cpuCores"),
    ("MEMORY", "memoryBytes"),
];

/// Arguments of `admin metrics-history`.
#[derive(Args)]
pub(crate) struct HistoryArgs {
    /// Server alias.
    alias: String,
    /// The period to show, from 1m to 24h.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "5m")]
    last: Duration,
    /// Show one node instead of the sum of all.
    #[arg(long, value_name = "HOST:PORT")]
    node: Option<String>,
}

impl HistoryArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        let seconds = Some(self.last.as_secs());
        let node = Some(self.node.unwrap_or_default());
        let history = client.call(GetMetricsHistory { seconds, node }).await?;
        for node in &history.unreachable {
            Output::print_warning(
                &session.program,
                &format!("{node} is unreachable and not included"),
            );
        }
        for (node, secs) in &history.started {
            let time = format_time(Timestamp::from_millis(secs.saturating_mul(1000)));
            let warning = format!("{node} is not included before {time}, when it started");
            Output::print_warning(&session.program, &warning);
        }
        let headings = COLUMNS.map(|(heading, _)| format!("{heading:>9}"));
        let mut lines = vec![format!("{:23}{}", "TIME", headings.concat())];
        for (index, secs) in history.times.iter().enumerate() {
            let cells =
                COLUMNS.map(|(_, name)| format!("{:>9}", format_cell(&history, name, index)));
            let time = format_time(Timestamp::from_millis(secs.saturating_mul(1000)));
            lines.push(format!("{time}{}", cells.concat()));
        }
        session
            .output
            .print(serde_json::json!(history), lines.join("\n"))
    }
}

fn format_cell(history: &MetricsHistory, name: &str, index: usize) -> String {
    match history
        .series
        .get(name)
        .and_then(|values| *values.get(index)?)
    {
        None => "-".to_owned(),
        Some(bytes) if name.ends_with("Bytes") => format_size(bytes as u64),
        Some(value) => format!("{value:.1}"),
    }
}
