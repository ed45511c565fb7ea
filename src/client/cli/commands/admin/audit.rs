//! `admin audit`: searches and verifies the history of changes and denials.

use admin_types::audit::{AuditCoverage, AuditRecord, AuditStatus, AuditVerification};
use admin_types::routes::{GetAuditStatus, SearchAudit, VerifyAudit};
use clap::builder::NonEmptyStringValueParser as NonEmpty;
use clap::{Args, Subcommand};
use s3_types::iso8601;
use serde_json::json;
use types::Timestamp;

use crate::commands::undo::{parse_start_time, parse_time};
use crate::error::Error;
use crate::output::{Output, format_size, format_table, one_line};
use crate::session::Session;

const PAGE_LEN_MAX: u64 = 1000;

/// Subcommands of `admin audit`.
#[derive(Subcommand)]
pub(crate) enum AuditCommand {
    /// Show who changed or was denied what, on all nodes, newest first.
    Search(Box<SearchArgs>),
    /// Show the covered period, the space in use and any lost records.
    Status {
        /// Server alias.
        alias: String,
    },
    /// Check all records against their hash chains. Fails unless they are intact.
    Verify {
        /// Server alias.
        alias: String,
    },
}

/// Arguments of `admin audit search`.
#[derive(Args)]
pub(crate) struct SearchArgs {
    /// ALIAS, ALIAS/BUCKET or ALIAS/BUCKET/KEY. A key that ends with a slash is a prefix.
    target: String,
    /// Treat the key as a prefix.
    #[arg(long, short)]
    recursive: bool,
    /// A user with all their access keys and sessions, a login name, or one access key.
    #[arg(long, value_parser = NonEmpty::new())]
    user: Option<String>,
    /// The client's IP address.
    #[arg(long, value_parser = NonEmpty::new())]
    address: Option<String>,
    /// The x-amz-request-id of a response.
    #[arg(long, value_name = "ID", value_parser = NonEmpty::new())]
    request_id: Option<String>,
    /// Only records of this kind.
    #[arg(long, value_parser = ["write", "delete", "bucket", "admin", "session", "denied"])]
    kind: Option<String>,
    /// The earliest time: 2027-01-31 or 2027-01-31T12:00 in UTC, or a duration ago such as 7d.
    #[arg(long, value_name = "TIME", value_parser = parse_start_time)]
    since: Option<Timestamp>,
    /// The latest time. A date includes its whole day.
    #[arg(long, value_name = "TIME", value_parser = parse_end_time)]
    until: Option<Timestamp>,
    /// The most records to show; 0 shows all.
    #[arg(long, default_value_t = 100)]
    limit: u64,
    /// Continue after the record with this ID.
    #[arg(long, value_name = "ID", value_parser = NonEmpty::new())]
    marker: Option<String>,
}

fn parse_end_time(text: &str) -> Result<Timestamp, &'static str> {
    parse_time(&format!("{text}T23:59:59.999Z")).or_else(|_| parse_time(text))
}

impl AuditCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let connect = |alias: &str| session.client(&session.parse_remote(alias)?.alias);
        match self {
            Self::Search(search) => search.run(session).await,
            Self::Status { alias } => {
                let status = connect(&alias)?.call(GetAuditStatus).await?;
                let text = format_status(&status);
                session.output.print(json!(status), text)?;
                check_readable(&status.coverage.unreadable, session)
            }
            Self::Verify { alias } => {
                let mut lines = connect(&alias)?.call(VerifyAudit).lines().await?;
                let line = lines.next().await?;
                let result = line.and_then(|line| serde_json::from_value(line).ok());
                let result: AuditVerification = result.ok_or(Error::InvalidResponse(alias))?;
                let mut record = json!(result);
                record["status"] = if result.is_intact { "success" } else { "error" }.into();
                session.output.print(record, format_verification(&result))?;
                let count = result.problems.len() + result.unchecked.len();
                (result.is_intact.then_some(())).ok_or(Error::PartialFailure(count))
            }
        }
    }
}

impl SearchArgs {
    async fn run(self, session: &Session) -> Result<(), Error> {
        let remote = session.parse_remote(&self.target)?;
        let client = session.client(&remote.alias)?;
        let is_prefix = self.recursive || remote.key.ends_with('/');
        let key = Some(remote.key).filter(|key| !key.is_empty());
        let mut request = SearchAudit {
            bucket: Some(remote.bucket).filter(|bucket| !bucket.is_empty()),
            prefix: key.clone().filter(|_| is_prefix),
            key: key.filter(|_| !is_prefix),
            user: self.user,
            address: self.address,
            request_id: self.request_id,
            kind: self.kind,
            since: self.since.map(iso8601),
            until: self.until.map(iso8601),
            marker: self.marker,
            limit: None,
        };
        let limit = if self.limit == 0 {
            u64::MAX
        } else {
            self.limit
        };
        let (mut shown, mut unreadable, mut unreachable) = (0, Vec::new(), Vec::new());
        let mut coverage = loop {
            request.limit = u32::try_from(PAGE_LEN_MAX.min(limit - shown)).ok();
            let mut page = client.call(request.clone()).await?;
            for record in &page.records {
                let line = one_line(format_record(record));
                session.output.print(json!(record), line)?;
            }
            shown = limit.min(shown + page.records.len() as u64);
            for (all, more) in [
                (&mut unreadable, &mut page.coverage.unreadable),
                (&mut unreachable, &mut page.coverage.unreachable_nodes),
            ] {
                all.append(more);
                all.sort_unstable();
                all.dedup();
            }
            request.marker = page.next_marker;
            if request.marker.is_none() || shown == limit {
                break page.coverage;
            }
        };
        coverage.unreachable_nodes = unreachable;
        let mut warnings = describe_omissions(&coverage);
        warnings.extend(request.marker.map(|marker| {
            format!("there may be older records: add `--marker {marker}`, or `--limit 0` for all")
        }));
        for warning in warnings {
            Output::print_warning(&session.program, &warning);
        }
        if !session.output.json {
            let summary = format!("Found: {shown}. {}", describe_period(&coverage));
            session.output.print_line(summary)?;
            if shown == 0 && request.key.is_some() {
                let hint = "Only this exact key was searched. For a prefix, add --recursive.";
                session.output.print_line(hint)?;
            }
        }
        check_readable(&unreadable, session)
    }
}

/// Fails if stored records could not be read, because the result is then incomplete.
fn check_readable(unreadable: &[String], session: &Session) -> Result<(), Error> {
    for part in unreadable {
        Output::print_warning(&session.program, &format!("cannot read {part}"));
    }
    match unreadable.len() {
        0 => Ok(()),
        count => Err(Error::PartialFailure(count)),
    }
}

fn describe_period(coverage: &AuditCoverage) -> String {
    match &coverage.since {
        Some(since) => format!("The history starts at {since}."),
        None => "The history is empty.".to_owned(),
    }
}

fn describe_omissions(coverage: &AuditCoverage) -> Vec<String> {
    let mut lines = coverage.gaps.clone();
    for share in &coverage.shortened {
        let (name, since) = (&share.name, share.since.as_deref().unwrap_or_default());
        lines.push(format!(
            "the records of `{name}` before {since} were removed"
        ));
    }
    if !coverage.disabled_nodes.is_empty() {
        let nodes = coverage.disabled_nodes.join(", ");
        lines.push(format!(
            "recording is off on {nodes}: see the setting `audit history`"
        ));
    }
    for node in &coverage.unreachable_nodes {
        lines.push(format!(
            "{node} is unreachable: the records of its last seconds may be missing"
        ));
    }
    lines
}

fn format_record(record: &AuditRecord) -> String {
    let result = match record.error.as_str() {
        "" if record.kind == "denied" => "denied",
        "" => "OK",
        error => error,
    };
    let mut line = format!("{}  {}  {result}", record.time, record.operation);
    if !record.bucket.is_empty() {
        line += &format!("  {}/{}", record.bucket, record.key);
    }
    let (user, key) = match (record.user.as_str(), record.access_key.as_str()) {
        ("", "") if record.status_code > 0 => ("(anonymous)", ""),
        ("", "") => ("", ""),
        ("", key) => ("(unauthenticated)", key),
        (user, key) => (user, if key == user { "" } else { key }),
    };
    let version = if record.delete_marker {
        "delete-marker"
    } else {
        "version"
    };
    for (name, value) in [
        ("user", user),
        ("login", &record.login),
        ("access-key", key),
        ("address", &record.address),
        ("via", &record.via),
        (version, &record.version_id),
        ("source", &record.source),
        ("action", &record.action),
        ("request", &record.request_id),
    ] {
        if !value.is_empty() {
            line += &format!("  {name}={value}");
        }
    }
    if !record.detail.is_empty() {
        line += &format!("  {}", record.detail);
    }
    line
}

fn format_status(status: &AuditStatus) -> String {
    let (size, size_max) = (format_size(status.bytes), format_size(status.bytes_max));
    let retention = match status.retention_secs {
        secs if secs.is_multiple_of(86_400) => format!("{}d", secs / 86_400),
        secs => format!("{secs}s"),
    };
    let mut lines = vec![
        describe_period(&status.coverage),
        format!("Stored records: {}", status.records),
        format!("Size: {size} of at most {size_max}, without parity"),
        format!("Retention: {retention}"),
    ];
    let nodes = status.nodes.iter().map(|node| {
        let state = if node.is_enabled { "recording" } else { "off" };
        let state = node.error.as_deref().unwrap_or(state).to_owned();
        let [pending, dropped] = [node.pending, node.dropped].map(|count| count.to_string());
        [node.node.clone(), pending, dropped, state]
    });
    let heading = ["NODE", "IN MEMORY", "DROPPED", "STATE"];
    lines.extend([String::new(), format_table(heading, nodes.collect())]);
    let shares = status.shares.iter().map(|share| {
        let (records, size) = (share.records.to_string(), format_size(share.bytes));
        [share.name.clone(), records, size]
    });
    if !status.shares.is_empty() {
        let heading = ["SHARE", "RECORDS", "SIZE"];
        lines.extend([String::new(), format_table(heading, shares.collect())]);
    }
    let omissions = describe_omissions(&status.coverage).into_iter();
    lines.extend(omissions.map(|line| format!("Warning: {}", one_line(line))));
    lines.join("\n")
}

fn format_verification(result: &AuditVerification) -> String {
    let mut lines = Vec::new();
    for (label, texts) in [
        ("Problem", &result.problems),
        ("Not checked", &result.unchecked),
        ("Note", &result.notes),
    ] {
        lines.extend(texts.iter().map(|text| format!("{label}: {text}")));
    }
    let verdict = match () {
        () if result.is_intact => "The audit history is intact.",
        () if result.problems.is_empty() => "The audit history could not be verified completely.",
        () => "The audit history is NOT intact.",
    };
    lines.push(format!(
        "{verdict} Verified records: {}. Segments: {}. Removed by the retention: {}.",
        result.records, result.segments, result.expired
    ));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn end_of_a_period_includes_its_whole_day() {
        let end = |text| iso8601(parse_end_time(text).unwrap());
        assert_eq!(end("2027-01-05"), "2027-01-05T23:59:59.999Z");
        assert_eq!(end("2027.01.05T12:00"), "2027-01-05T12:00:00.000Z");
        assert!(parse_end_time("7d").is_ok() && parse_end_time("tuesday").is_err());
    }

    #[test]
    fn claimed_access_key_is_not_shown_as_a_user() {
        let mut record = AuditRecord {
            access_key: "alice".to_owned(),
            status_code: 403,
            ..AuditRecord::default()
        };
        assert!(format_record(&record).ends_with("user=(unauthenticated)  access-key=alice"));
        record.user = "alice".to_owned();
        assert!(format_record(&record).ends_with("user=alice"));
    }
}
