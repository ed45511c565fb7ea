//! `du --top` and `du --sort`: the prefixes that take the most space, as the server computes them.

use admin_types::prefixes::{PrefixReport, PrefixScanUpdate, PrefixUsage};
use admin_types::routes::GetPrefixUsage;
use admin_types::routes::parameters::PrefixOrder;
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use s3_client::S3Client;
use serde_json::json;
use types::Timestamp;

use crate::commands::job::progress_bar;
use crate::error::Error;
use crate::output::{Output, format_size, format_table, format_time};
use crate::session::Session;

const DEFAULT_ROWS: u16 = 20;

/// The arguments of `du` that select a ranking.
#[derive(Args)]
#[group(id = "ranking", multiple = true, conflicts_with_all = ["depth", "recursive", "rewind"])]
pub(super) struct RankingArgs {
    /// Show the N largest prefixes of a folder, with their noncurrent versions and ages. The server
    /// computes them.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1000))]
    top: Option<u16>,
    /// Select and sort the prefixes by this column instead of their size. Implies --top 20.
    #[arg(long, value_name = "COLUMN", value_parser = order_parser())]
    sort: Option<PrefixOrder>,
    /// Reverse the order of the prefixes. Implies --top 20.
    #[arg(long)]
    reverse: bool,
}

fn order_parser() -> impl TypedValueParser<Value = PrefixOrder> {
    let orders = || PrefixOrder::ALL.iter().copied();
    PossibleValuesParser::new(orders().map(PrefixOrder::as_str)).map(move |word| {
        let order = orders().find(|order| order.as_str() == word);
        order.unwrap_or_default()
    })
}

impl RankingArgs {
    pub(super) fn is_requested(&self) -> bool {
        self.top.is_some() || self.sort.is_some() || self.reverse
    }

    pub(super) async fn run(&self, session: &Session, path: &str) -> Result<(), Error> {
        let (client, remote) = session.resolve_bucket(path)?;
        let mut prefix = remote.key;
        if !prefix.is_empty() && !prefix.ends_with('/') {
            prefix.push('/');
        }
        let request = GetPrefixUsage {
            bucket: remote.bucket,
            prefix,
            sort: self.sort.unwrap_or_default(),
            reverse: self.reverse,
            limit: Some(self.top.unwrap_or(DEFAULT_ROWS).into()),
        };
        let report = fetch_report(&client, request, session.output).await?;
        let mut record = json!(report);
        record["target"] = path.into();
        session.output.print(record, format_report(&report))
    }
}

async fn fetch_report(
    client: &S3Client,
    request: GetPrefixUsage,
    output: Output,
) -> Result<PrefixReport, Error> {
    let mut lines = client.call(request).lines().await?;
    // Dropping the bar clears it.
    let bar = progress_bar(output, "Scanning: {human_pos} versions in {elapsed}");
    while let Some(line) = lines.next().await? {
        let update: PrefixScanUpdate = serde_json::from_value(line)
            .map_err(|_| Error::InvalidResponse("prefix-usage".to_owned()))?;
        bar.set_position(update.scanned);
        if let Some(error) = update.error {
            let (code, message) = (error.code, error.message);
            return Err(Error::Usage(format!("the scan failed: {message} ({code})")));
        }
        if let Some(report) = update.report {
            return Ok(report);
        }
    }
    let message = "the scan was interrupted: run the command again";
    Err(Error::Usage(message.to_owned()))
}

fn format_report(report: &PrefixReport) -> String {
    let row = |usage: &PrefixUsage, name: String| format_row(report, usage, name);
    let prefixes = report.prefixes.iter();
    let mut rows = Vec::from_iter(prefixes.map(|it| row(&it.usage, it.prefix.clone())));
    match report.other_prefixes {
        0 => {}
        1 => rows.push(row(&report.other, "(1 other prefix)".to_owned())),
        count => rows.push(row(&report.other, format!("({count} other prefixes)"))),
    }
    if report.direct.entries() > 0 {
        rows.push(row(&report.direct, "(directly in this folder)".to_owned()));
    }
    rows.push(row(&report.total, "(total)".to_owned()));
    let heading = [
        "SIZE",
        "CURRENT",
        "OBJECTS",
        "NONCURRENT",
        "VERSIONS",
        "MARKERS",
        "UPLOADS",
        "OLD (90d+)",
        "OLDEST",
        "NEWEST",
        "PREFIX",
    ];
    let mut sections = if report.total.entries() == 0 {
        vec!["This folder is empty or does not exist.".to_owned()]
    } else {
        vec![format_table(heading, rows), format_ages(report)]
    };
    if !report.includes_versions {
        let note = "Noncurrent versions and delete markers are not counted: that needs s3:ListBucketVersions.";
        sections.push(note.to_owned());
    }
    if !report.includes_uploads {
        let note = "Incomplete uploads are not counted: that needs s3:ListBucketMultipartUploads.";
        sections.push(note.to_owned());
    }
    sections.join("\n\n")
}

fn format_row(report: &PrefixReport, usage: &PrefixUsage, name: String) -> [String; 11] {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let of_versions = |text: String| or_dash(report.includes_versions.then_some(text));
    let date = |millis: Option<u64>| {
        let time = millis.map(|millis| format_time(Timestamp::from_millis(millis)));
        or_dash(time.and_then(|time| Some(time.split_once(' ')?.0.to_owned())))
    };
    [
        format_size(usage.bytes),
        format_size(usage.current_bytes),
        usage.objects.to_string(),
        of_versions(format_size(usage.noncurrent_bytes)),
        of_versions(usage.noncurrent_versions.to_string()),
        of_versions(usage.delete_markers.to_string()),
        or_dash(report.includes_uploads.then(|| usage.uploads.to_string())),
        format_size(usage.old_bytes),
        date(usage.oldest_ms),
        date(usage.newest_ms),
        name,
    ]
}

fn format_ages(report: &PrefixReport) -> String {
    let mut start = 0;
    let mut limits = report.age_limits_days.iter();
    let rows = report.total.bytes_by_age.iter().map(|bytes| {
        let range = match limits.next() {
            Some(end) => format!("{}-{end}", std::mem::replace(&mut start, *end)),
            None => format!("{start}+"),
        };
        [range, format_size(*bytes)]
    });
    format_table(["AGE (DAYS)", "SIZE"], rows.collect())
}

#[cfg(test)]
mod tests {
    use admin_types::prefixes::{AGE_LIMITS_DAYS, PrefixRow};

    use super::*;

    #[test]
    fn report_keeps_names_on_one_line_and_names_what_is_not_counted() {
        let usage = PrefixUsage {
            bytes: 5,
            objects: 1,
            bytes_by_age: [0, 0, 0, 0, 0, 5],
            oldest_ms: Some(0),
            ..PrefixUsage::default()
        };
        let prefix = "a\nb/".to_owned();
        let text = format_report(&PrefixReport {
            prefixes: vec![PrefixRow { prefix, usage }],
            other_prefixes: 2,
            total: usage,
            age_limits_days: AGE_LIMITS_DAYS.to_vec(),
            includes_uploads: true,
            ..PrefixReport::default()
        });
        for part in [
            "a\\u000ab/",
            "1970-01-01",
            "(2 other prefixes)",
            "90-365",
            "365+",
            "s3:ListBucketVersions",
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
        assert!(!text.contains("directly") && !text.contains("Incomplete"));
    }
}
