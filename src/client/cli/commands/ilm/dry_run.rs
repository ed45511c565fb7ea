//! `--dry-run`: asks the server what lifecycle rules would change now.

use admin_types::lifecycle::DryRunReport;
use serde_json::{Value, json};

use super::document::rules_to_xml;
use crate::error::Error;
use crate::output::{format_size, format_table};
use crate::session::Session;

/// Evaluates `rules` against the whole bucket, and prints the result.
pub(super) async fn run(session: &Session, path: &str, rules: &[Value]) -> Result<(), Error> {
    let (client, remote) = session.resolve_bucket(path)?;
    let report = client
        .dry_run_lifecycle(&remote.bucket, &rules_to_xml(rules)?)
        .await?;
    session.output.print(
        json!({ "target": path, "dryRun": report }),
        format_report(&report),
    )
}

fn format_report(report: &DryRunReport) -> String {
    let due: u64 = report.totals.values().map(|total| total.count).sum();
    let mut sections = Vec::new();
    if due > 0 {
        let examples = report.examples.iter().map(|example| {
            let version = example.version_id.as_deref().filter(|id| *id != "null");
            let version = version.map(|id| format!(" ({id})")).unwrap_or_default();
            let name = format!("{}{version}", example.key.escape_debug());
            [
                example.action.clone(),
                example.last_modified.clone(),
                format_size(example.size),
                name,
            ]
        });
        let mut table = format_table(["ACTION", "MODIFIED", "SIZE", "KEY"], examples.collect());
        if let more @ 1.. = due.saturating_sub(report.examples.len() as u64) {
            table += &format!("\n... and {more} more");
        }
        let totals = report.totals.iter().map(|(action, total)| {
            [
                action.clone(),
                total.count.to_string(),
                format_size(total.bytes),
            ]
        });
        sections = vec![
            table,
            format_table(["TOTAL", "COUNT", "SIZE"], totals.collect()),
        ];
    }
    let scanned = report.scanned;
    sections.push(format!(
        "{due} of {scanned} versions and uploads are due now. Nothing was saved or deleted."
    ));
    sections.join("\n\n")
}
