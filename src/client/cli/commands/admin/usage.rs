//! `admin usage`: the monthly report and the daily history of usage.

use std::cmp::Reverse;
use std::sync::Arc;

use admin_types::routes::parameters::UsageGrouping;
use admin_types::routes::{GetUsageCsv, GetUsageHistory, GetUsageReport};
use admin_types::usage::{
    RequestUsage, StoredUsage, UsageCoverage, UsageDay, UsageHistory, UsageReport, UsageRow,
};
use clap::{Args, Subcommand, ValueEnum};
use s3_client::S3Client;
use serde_json::json;

use crate::commands::quota::parse_tag;
use crate::error::Error;
use crate::output::{Output, format_size, format_table};
use crate::session::Session;

/// Subcommands of `admin usage`.
#[derive(Subcommand)]
pub(crate) enum UsageCommand {
    /// Sum a month by bucket, bucket tag or user, largest first.
    ///
    /// AVERAGE and LATEST are stored bytes, with noncurrent versions and open uploads. IN and OUT
    /// are the traffic.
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
    /// What to sum by, if not by bucket.
    #[arg(long)]
    by: Option<Grouping>,
    /// Sum by the values of this tag, with one more row for the buckets without it.
    #[arg(long, value_name = "KEY", value_parser = parse_tag_key)]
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

fn parse_tag_key(text: &str) -> Result<String, String> {
    match text.split_once('=') {
        Some((key, _)) => Err(format!(
            "give only the key, `{key}`: each of its values gets a row"
        )),
        None => Ok(text.to_owned()),
    }
}

/// Returns the client of an alias. A bucket is rejected, because the figures would not be its own.
fn connect(alias: &str, session: &Session) -> Result<Arc<S3Client>, Error> {
    let remote = session.parse_remote(alias)?;
    if !remote.bucket.is_empty() {
        let message = "give only the alias; `admin usage history --bucket` selects one bucket";
        return Err(Error::Usage(message.to_owned()));
    }
    session.client(&remote.alias)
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
        let client = connect(&alias, session)?;
        let by = match (by, &tag) {
            (Some(Grouping::Tag), _) | (None, Some(_)) => UsageGrouping::Tag,
            (Some(Grouping::Bucket) | None, None) => UsageGrouping::Bucket,
            (Some(Grouping::User), None) => UsageGrouping::User,
            (Some(_), Some(_)) => {
                return Err(Error::Usage("--tag sums by tag; omit --by".to_owned()));
            }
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
        let client = connect(&self.alias, session)?;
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
        session
            .output
            .print(json!(history), format_history(&history))
    }
}

/// Lists the days from the first one that has a record.
fn format_history(history: &UsageHistory) -> String {
    let (first_day, last_day) = (&history.coverage.first_day, &history.coverage.last_day);
    let is_zero = |day: &UsageDay| {
        day.stored.unwrap_or_default() == StoredUsage::default()
            && day.requests.unwrap_or_default() == RequestUsage::default()
    };
    if history.days.iter().all(is_zero) {
        return format!("No usage was recorded from {first_day} to {last_day} (UTC).");
    }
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
    let days = history.days.iter().skip_while(|day| day.requests.is_none());
    format_table(heading, days.map(day_cells).collect())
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
    if report.rows.is_empty() {
        return text + "\nNothing was recorded.";
    }
    if !missing_days.is_empty() {
        let days = format_days(missing_days);
        text += &format!(" The averages omit the days without a sample: {days}.");
    }
    let title = report.by.to_uppercase();
    let heading = [
        &*title,
        "AVERAGE",
        "LATEST",
        "NONCURRENT",
        "OBJECTS",
        "READS",
        "WRITES",
        "LISTS",
        "DELETES",
        "IN",
        "OUT",
    ];
    let mut rows = Vec::from_iter(&report.rows);
    rows.sort_by_key(|row| Reverse(row.average_bytes));
    let cells = rows.iter().map(|row| row_cells(row));
    let table = if report.by == "bucket" {
        let owners = rows
            .iter()
            .map(|row| row.owner.clone().unwrap_or_else(missing));
        let cells = cells.zip(owners).map(|(cells, owner)| append(cells, owner));
        format_table(append(heading, "OWNER"), cells.collect())
    } else {
        format_table(heading, cells.collect())
    };
    text += &format!("\n{table}");
    if report.by == "user" && rows.iter().any(|row| row.name == "(no owner)") {
        text += "\nBuckets that an administrator created have no owner. Tag them, and use --tag.";
    }
    text
}

fn append<T: Clone>(cells: [T; 11], last: T) -> [T; 12] {
    std::array::from_fn(|index| cells.get(index).unwrap_or(&last).clone())
}

/// Lists days of one month by their numbers, with a range for consecutive ones.
fn format_days(days: &[String]) -> String {
    let numbers = days
        .iter()
        .filter_map(|day| day.rsplit('-').next()?.parse().ok());
    let numbers: Vec<u32> = numbers.collect();
    let ranges = numbers.chunk_by(|day, next| day + 1 == *next);
    let ranges = ranges.map(|range| match range {
        [first, .., last] => format!("{first} to {last}"),
        single => single.iter().map(u32::to_string).collect(),
    });
    Vec::from_iter(ranges).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_days_become_a_range() {
        let days = [1, 2, 3, 7, 9, 10].map(|day| format!("2027-01-{day:02}"));
        assert_eq!(format_days(&days), "1 to 3, 7, 9 to 10");
    }
}
