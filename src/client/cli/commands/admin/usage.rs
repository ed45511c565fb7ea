//! `admin usage`: the monthly report and the daily history of usage.

use admin_types::routes::parameters::UsageGrouping;
use admin_types::routes::{GetUsageCsv, GetUsageHistory, GetUsageReport};
use admin_types::usage::{RequestUsage, UsageCoverage, UsageDay, UsageReport, UsageRow};
use clap::{Args, Subcommand, ValueEnum};
use serde_json::json;

use crate::commands::quota::parse_tag;
use crate::error::Error;
use crate::output::{Output, format_size, format_table};
use crate::session::Session;

/// Subcommands of `admin usage`.
#[derive(Subcommand)]
pub(crate) enum UsageCommand {
    /// Sum a month by bucket, bucket tag or user.
    Report(ReportArgs),
    /// Show each day of all buckets, or of one bucket, tag or user.
    History(HistoryArgs),
}

/// Arguments of `admin usage report`.
#[derive(Args)]
pub(crate) struct ReportArgs {
    /// Server alias.
    alias: String,
    /// The month in UTC, if not the current one.
    #[arg(long, value_name = "YYYY-MM")]
    month: Option<String>,
    /// What to sum by.
    #[arg(long, default_value = "bucket")]
    by: Grouping,
    /// Sum by the values of this tag, with one more row for the buckets without it.
    #[arg(long, value_name = "KEY", conflicts_with = "by")]
    tag: Option<String>,
    /// Print CSV, with exact numbers.
    #[arg(long)]
    csv: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Grouping {
    Bucket,
    Tag,
    User,
}

/// Arguments of `admin usage history`.
#[derive(Args)]
pub(crate) struct HistoryArgs {
    /// Server alias.
    alias: String,
    /// Show one bucket.
    #[arg(long, conflicts_with_all = ["tag", "user"])]
    bucket: Option<String>,
    /// Show the buckets that had this tag on each day.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_tag, conflicts_with = "user")]
    tag: Option<String>,
    /// Show one user's requests, and the buckets that they owned.
    #[arg(long)]
    user: Option<String>,
    /// Show an earlier bucket or user of that name, by its ID in a report.
    #[arg(long, conflicts_with = "tag")]
    id: Option<String>,
    /// The first day. Without it, 31 days are shown.
    #[arg(long, value_name = "YYYY-MM-DD")]
    from: Option<String>,
    /// The last day, if not today.
    #[arg(long, value_name = "YYYY-MM-DD")]
    to: Option<String>,
}

impl UsageCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::Report(args) => args.run(session).await,
            Self::History(args) => args.run(session).await,
        }
    }
}

impl ReportArgs {
    async fn run(self, session: &Session) -> Result<(), Error> {
        let Self {
            alias,
            month,
            by,
            tag,
            csv,
        } = self;
        let client = session.client(&session.parse_remote(&alias)?.alias)?;
        let by = match (by, &tag) {
            (Grouping::Tag, _) | (_, Some(_)) => UsageGrouping::Tag,
            (Grouping::Bucket, None) => UsageGrouping::Bucket,
            (Grouping::User, None) => UsageGrouping::User,
        };
        if csv && session.output.json {
            return Err(Error::Usage("use either --csv or --json".to_owned()));
        } else if csv {
            let text = client.call(GetUsageCsv { month, by, tag }).await?;
            return session.output.print_line(text.trim_end());
        }
        let report = client.call(GetUsageReport { month, by, tag }).await?;
        warn(&report.coverage, session);
        session.output.print(json!(report), format_report(&report))
    }
}

impl HistoryArgs {
    async fn run(self, session: &Session) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        let tag = self.tag.as_ref().and_then(|tag| tag.split_once('='));
        let (by, name, value) = match (tag, self.user) {
            (Some((key, value)), _) => (
                UsageGrouping::Tag,
                Some(key.to_owned()),
                Some(value.to_owned()),
            ),
            (None, Some(user)) => (UsageGrouping::User, Some(user), None),
            (None, None) => (UsageGrouping::Bucket, self.bucket, None),
        };
        let (from, to, id) = (self.from, self.to, self.id);
        let history = client
            .call(GetUsageHistory {
                from,
                to,
                by,
                name,
                value,
                id,
            })
            .await?;
        warn(&history.coverage, session);
        let heading = [
            "DAY",
            "CURRENT",
            "NONCURRENT",
            "UPLOADS",
            "OBJECTS",
            "READS",
            "WRITES",
            "LISTS",
            "DELETES",
            "IN",
            "OUT",
        ];
        let table = format_table(heading, history.days.iter().map(day_cells).collect());
        session.output.print(json!(history), table)
    }
}

fn warn(coverage: &UsageCoverage, session: &Session) {
    for warning in &coverage.warnings {
        Output::print_warning(&session.program, warning);
    }
}

fn missing() -> String {
    "-".to_owned()
}

fn request_cells(requests: RequestUsage) -> [String; 6] {
    [
        requests.reads.to_string(),
        requests.writes.to_string(),
        requests.lists.to_string(),
        requests.deletes.to_string(),
        format_size(requests.received_bytes),
        format_size(requests.sent_bytes),
    ]
}

/// Puts the cells of the requests after five others.
fn with_requests(first: [String; 5], requests: Option<RequestUsage>) -> [String; 11] {
    let mut cells = first
        .into_iter()
        .chain(requests.into_iter().flat_map(request_cells));
    std::array::from_fn(|_| cells.next().unwrap_or_else(missing))
}

fn day_cells(day: &UsageDay) -> [String; 11] {
    let stored = day.stored;
    let first = [
        day.day.clone(),
        stored.map_or_else(missing, |it| format_size(it.current_bytes)),
        stored.map_or_else(missing, |it| format_size(it.noncurrent_bytes)),
        stored.map_or_else(missing, |it| format_size(it.upload_bytes)),
        stored.map_or_else(missing, |it| it.current_objects.to_string()),
    ];
    with_requests(first, day.requests)
}

fn row_cells(row: &UsageRow) -> [String; 11] {
    let name = match &row.value {
        Some(value) => format!("{}={value}", row.name),
        None if row.id.is_empty() => format!("(without {})", row.name),
        None if row.deleted => format!("{} (deleted, ID {})", row.name, row.id),
        None => row.name.clone(),
    };
    let first = [
        name,
        row.average_bytes.map_or_else(missing, format_size),
        row.last.map_or_else(missing, |it| format_size(it.bytes)),
        row.last
            .map_or_else(missing, |it| format_size(it.noncurrent_bytes)),
        row.last
            .map_or_else(missing, |it| it.current_objects.to_string()),
    ];
    with_requests(first, Some(row.requests))
}

fn format_report(report: &UsageReport) -> String {
    let UsageCoverage {
        first_day,
        last_day,
        missing_days,
        ..
    } = &report.coverage;
    let mut text = format!("Usage from {first_day} to {last_day} (UTC).");
    if !missing_days.is_empty() {
        let days = Vec::from_iter(missing_days.iter().filter_map(|day| day.rsplit('-').next()));
        text += &format!(
            " The averages omit the days without a sample: {}.",
            days.join(", ")
        );
    }
    if report.rows.is_empty() {
        return text + "\nNothing was recorded.";
    }
    let title = report.by.to_uppercase();
    let heading = [
        &*title,
        "AVERAGE",
        "LAST",
        "NONCURRENT",
        "OBJECTS",
        "READS",
        "WRITES",
        "LISTS",
        "DELETES",
        "IN",
        "OUT",
    ];
    let table = format_table(heading, report.rows.iter().map(row_cells).collect());
    format!("{text}\n{table}")
}
